//! Reads one document within limits.

use std::{fs::File, io::Read, path::Path};

use anyhow::ensure;
use encoding_rs::Encoding;

use crate::{
    Format, Passage,
    cuts::Lines,
    decoding::{declared_in_html, decode},
    first_reading, html, labels,
    markdown::{self, Dialect},
    outline::Outline,
    pdf, rst, word,
};

/// A version of the rules by which documents become passages. The passages of a released reading never
/// change, because a sync would embed them all again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reading {
    /// The reading of release 0.6.0.
    First = 1,
    /// Keeps titles, tables and code, and leaves out navigation.
    Second = 2,
}

impl Reading {
    /// The reading of new collections.
    pub const LATEST: Self = Self::Second;

    /// The reading of this number, if this release has it.
    pub fn of(number: u32) -> Option<Self> {
        let all = [Self::First, Self::Second];
        all.into_iter().find(|it| it.number() == number)
    }

    /// The number by which collections and users name the reading.
    pub fn number(self) -> u32 {
        self as u32
    }
}

/// How documents are read.
#[derive(Clone, Copy, Debug)]
pub struct Reader {
    /// The rules. A format that they lack is read by the earliest reading that has it.
    pub reading: Reading,
    /// The maximum size of a passage with its context. It must be in [`TOKENS`](crate::TOKENS).
    pub tokens: usize,
    /// The encoding of the files that are not UTF-8.
    pub encoding: Option<&'static Encoding>,
}

/// What a document contains.
#[derive(Debug)]
pub struct Contents {
    /// The passages, in the order of the document.
    pub passages: Vec<Passage>,
    /// The number of pages of a PDF file that have no text.
    pub empty_pages: usize,
}

impl Reader {
    /// Reads a file. This blocks, and for a PDF file it needs a Tokio runtime on another thread.
    ///
    /// # Errors
    /// The file is unreadable, damaged or beyond a limit. The message calls it "it".
    pub fn read_file(&self, file: &Path, format: Format) -> anyhow::Result<Contents> {
        let file = File::open(file)?;
        check_size(file.metadata()?.len(), format)?;
        let mut bytes = Vec::new();
        // The file may be growing.
        file.take(format.bytes_max() + 1).read_to_end(&mut bytes)?;
        self.read(&bytes, format)
    }

    /// Reads the bytes of a file, as [`read_file`](Self::read_file) does.
    ///
    /// # Errors
    /// The file is damaged or beyond a limit.
    pub fn read(&self, bytes: &[u8], format: Format) -> anyhow::Result<Contents> {
        check_size(bytes.len() as u64, format)?;
        match self.reading.max(format.since()) {
            Reading::First => first_reading::read(self, bytes, format),
            Reading::Second => self.second_reading(bytes, format),
        }
    }

    fn second_reading(&self, bytes: &[u8], format: Format) -> anyhow::Result<Contents> {
        let text = || decode(bytes, self.encoding);
        let mut outline = Outline::default();
        let mut empty_pages = 0;
        match format {
            Format::Text => outline.add_verbatim(&text()?),
            Format::Markdown => markdown::read(&text()?, Dialect::GitHub, &mut outline)?,
            Format::Mdx => markdown::read(&text()?, Dialect::Mdx, &mut outline)?,
            Format::Rst => rst::read(&text()?, &mut outline)?,
            Format::Html => {
                let text = decode(bytes, declared_in_html(bytes).or(self.encoding))?;
                html::read(&text, html::Source::Page, &mut outline)?;
            }
            Format::Pdf => empty_pages = pdf::read(bytes, &mut outline)?,
            Format::Word => word::read(bytes, &mut outline)?,
        }
        let lines = if matches!(format, Format::Text | Format::Pdf) {
            Lines::Wrapped
        } else {
            Lines::Meant
        };
        Ok(Contents {
            passages: labels::passages(outline, self.tokens, lines)?,
            empty_pages,
        })
    }
}

fn check_size(bytes: u64, format: Format) -> anyhow::Result<()> {
    ensure!(
        bytes <= format.bytes_max(),
        "it has more than {} MiB: divide it",
        format.bytes_max() >> 20
    );
    Ok(())
}
