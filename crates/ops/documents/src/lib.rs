//! Reads documents, and cuts them into passages. Start at [`Reader`].
//!
//! Documents are outside input: the time and the memory that one takes are bounded by its size, and that
//! has a limit. No reader opens another file or an address that a document names.
//!
//! The reader of a format writes to an `outline`, which `labels` and `cuts` turn into passages.
//!
//! | module          | responsibility                                          |
//! |-----------------|---------------------------------------------------------|
//! | `format`        | the formats, their endings and their sizes              |
//! | `decoding`      | the encoding of a text file                             |
//! | `html`          | the main content of a page                              |
//! | `markdown`      | Markdown, by way of HTML                                |
//! | `mdx`           | turns MDX into Markdown                                 |
//! | `front_matter`  | the title before Markdown                               |
//! | `rst`           | reStructuredText                                        |
//! | `word`          | Word                                                    |
//! | `pdf`           | the paragraphs, headings and tables of pages            |
//! | `pdftotext`     | runs that program within limits                         |
//! | `outline`       | collects sections with their code and tables            |
//! | `labels`        | the title and the headings of each passage              |
//! | `cuts`          | where a section is cut                                  |
//! | `tokens`        | estimates the tokens of a text                          |
//! | `scripts`       | facts about writing systems                             |
//! | `first_reading` | the unchanged readers and cuts of release 0.6.0         |

mod cuts;
mod decoding;
mod first_reading;
mod format;
mod front_matter;
mod html;
mod labels;
mod markdown;
mod mdx;
mod outline;
mod passage;
mod pdf;
mod pdftotext;
mod reader;
mod rst;
mod scripts;
#[cfg(test)]
mod testing;
mod tokens;
mod word;

pub use format::Format;
pub use passage::Passage;
pub use reader::{Contents, Reader, Reading};
pub use tokens::{TOKENS, exceeds_tokens};
