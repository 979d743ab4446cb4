//! Reads documents, and cuts them into passages.

mod first_reading;
mod format;
mod passage;
mod pdftotext;
mod reader;
mod tokens;

pub use format::Format;
pub use passage::Passage;
pub use reader::{Contents, Reader, Reading};
pub use tokens::{TOKENS, exceeds_tokens};
