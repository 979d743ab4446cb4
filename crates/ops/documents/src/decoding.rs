//! Finds the encoding of a text file, and decodes it.

use anyhow::Context;
use encoding_rs::{Encoding, ISO_2022_JP, UTF_8};

/// How far into a file a browser looks for the declaration of its encoding.
const DECLARATION_BYTES: usize = 1_024;

/// Decodes a file by its byte order mark, or else as UTF-8, or else with the `fallback`. All its lines
/// then end alike.
pub(crate) fn decode(bytes: &[u8], fallback: Option<&'static Encoding>) -> anyhow::Result<String> {
    let as_text = |encoding: &'static Encoding, start: usize| {
        let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[start..]);
        text.filter(|it| !it.contains('\0'))
    };
    let text = match Encoding::for_bom(bytes) {
        Some((encoding, start)) => as_text(encoding, start),
        // It uses only 7 bits, so it is always valid UTF-8.
        None if fallback == Some(ISO_2022_JP) => {
            as_text(ISO_2022_JP, 0).or_else(|| as_text(UTF_8, 0))
        }
        None => as_text(UTF_8, 0).or_else(|| as_text(fallback?, 0)),
    };
    let text = text.context("it is binary, or not UTF-8: if it is text, give its --encoding")?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// The encoding that a page names in a `meta` element or in its XML declaration.
pub(crate) fn declared_in_html(bytes: &[u8]) -> Option<&'static Encoding> {
    let start = String::from_utf8_lossy(&bytes[..bytes.len().min(DECLARATION_BYTES)]);
    let start = start.to_ascii_lowercase();
    ["charset=", "encoding="].into_iter().find_map(|key| {
        let (_, rest) = start.split_once(key)?;
        let mut words = rest.split(['"', '\'', ' ', ';', '/', '>']);
        Encoding::for_label_no_replacement(words.find(|it| !it.is_empty())?.as_bytes())
    })
}
