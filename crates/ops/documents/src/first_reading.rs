//! The reading of release 0.6.0, which its collections keep until their owner chooses another.
//!
//! Nothing here may change a passage, not even to correct it: a sync would embed the text again.

mod cuts;
mod html;
mod markdown;
mod outline;

use std::borrow::Cow;

use anyhow::{Context, bail};
use encoding_rs::Encoding;

use crate::{Contents, Format, Reader, pdftotext};
use outline::Outline;

pub(crate) fn read(reader: &Reader, bytes: &[u8], format: Format) -> anyhow::Result<Contents> {
    let mut outline = Outline::new(reader.tokens);
    let mut empty_pages = 0;
    match format {
        Format::Text => outline.add(&decode(bytes, reader.encoding)?),
        Format::Markdown => {
            let text = decode(bytes, reader.encoding)?;
            crate::markdown::check_cells(&text)?;
            markdown::read(&text, &mut outline);
        }
        Format::Html => {
            let encoding = html::declared_encoding(bytes).or(reader.encoding);
            html::read(&decode(bytes, encoding)?, &mut outline);
        }
        Format::Pdf => {
            let text = pdftotext::text(bytes)?;
            for (number, page) in (1..).zip(text.split_terminator('\x0c')) {
                outline.begin_page(number);
                outline.add(page);
                empty_pages += usize::from(page.trim().is_empty());
            }
        }
        Format::Mdx | Format::Rst | Format::Word => bail!("the first reading lacks its format"),
    }
    Ok(Contents {
        passages: outline.finish()?,
        empty_pages,
    })
}

/// Decodes a file by its byte order mark, or else as UTF-8, or else with the `fallback`. All its lines
/// then end alike.
fn decode(bytes: &[u8], fallback: Option<&'static Encoding>) -> anyhow::Result<String> {
    let as_text = |encoding: &'static Encoding, start: usize| {
        let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[start..]);
        text.filter(|it: &Cow<'_, str>| !it.contains('\0'))
    };
    let text = match Encoding::for_bom(bytes) {
        Some((encoding, start)) => as_text(encoding, start),
        None => as_text(encoding_rs::UTF_8, 0).or_else(|| as_text(fallback?, 0)),
    };
    let text = text.context("it is binary, or not UTF-8: if it is text, give its --encoding")?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

#[cfg(test)]
mod tests;
