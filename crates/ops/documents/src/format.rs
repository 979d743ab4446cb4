//! The formats of documents, and the endings of their files.

use std::path::Path;

use anyhow::ensure;

use crate::Reading;

/// Maximum size of a text or HTML file, and of the text in a PDF or Word file.
pub(crate) const TEXT_BYTES_MAX: u64 = 16 << 20;

/// The format of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Text without markup.
    Text,
    /// CommonMark with GitHub's extensions.
    Markdown,
    /// Markdown with JSX components.
    Mdx,
    /// reStructuredText, with Sphinx's directives.
    Rst,
    /// HTML or XHTML.
    Html,
    /// PDF.
    Pdf,
    /// Word's Office Open XML.
    Word,
}

impl Format {
    /// The usual ending of each format, for messages.
    pub const ENDINGS: &str = ".txt, .md, .mdx, .rst, .html, .pdf or .docx";

    /// The format of the file of this name, if it is a document.
    pub fn of(file: &Path) -> Option<Self> {
        match &*file.extension()?.to_str()?.to_lowercase() {
            "txt" | "text" => Some(Self::Text),
            "md" | "markdown" => Some(Self::Markdown),
            "mdx" => Some(Self::Mdx),
            "rst" => Some(Self::Rst),
            "html" | "htm" => Some(Self::Html),
            "pdf" => Some(Self::Pdf),
            "docx" => Some(Self::Word),
            _ => None,
        }
    }

    /// The earliest reading that has this format.
    pub fn since(self) -> Reading {
        match self {
            Self::Text | Self::Markdown | Self::Html | Self::Pdf => Reading::First,
            Self::Mdx | Self::Rst | Self::Word => Reading::Second,
        }
    }

    /// Maximum size of a file.
    pub fn bytes_max(self) -> u64 {
        match self {
            Self::Text | Self::Html => TEXT_BYTES_MAX,
            // The parsers build a tree, which can take a hundred times as much.
            Self::Markdown | Self::Mdx | Self::Rst => 4 << 20,
            Self::Pdf | Self::Word => 128 << 20,
        }
    }
}

/// Refuses a PDF or Word file that has this many bytes of text, if they are too many.
pub(crate) fn check_text_size(bytes: usize) -> anyhow::Result<()> {
    ensure!(
        bytes as u64 <= TEXT_BYTES_MAX,
        "it has more than {} MiB of text: divide it",
        TEXT_BYTES_MAX >> 20
    );
    Ok(())
}
