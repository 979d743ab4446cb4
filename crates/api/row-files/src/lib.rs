//! Reads rows from files, for bulk imports, and writes them, for exports.
//!
//! Files are read in pieces of about a megabyte, whatever their size. The columns of a piece are those
//! of an insert, so the checks of inserts apply to them.
//!
//! | module      | what it knows                                                     |
//! |-------------|-------------------------------------------------------------------|
//! | [`options`] | settings                                                          |
//! | [`files`]   | the files that may be imported                                    |
//! | [`place`]   | the folder or bucket that has them                                |
//! | [`source`]  | a file, read from any position                                    |
//! | [`memory`]  | the memory of one reader                                          |
//! | [`text`]    | the text of a file, decompressed and as UTF-8                     |
//! | [`stream`]  | that text in chunks, with a limit on the size of a row            |
//! | [`pieces`]  | the forms of files, and the pieces that their rows come in        |
//! | [`selection`] | the rows that one of several readers takes                      |
//! | [`names`]   | what the columns of a file are for                                |
//! | [`json`]    | rows as JSON                                                      |
//! | [`csv`]     | rows as text with separators                                      |
//! | [`spellings`] | vectors and arrays as other programs write them in a text       |
//! | [`table`]   | columns that have types                                           |
//! | [`parquet`] | Parquet files                                                     |
//! | [`numpy`]   | NumPy files                                                       |
//! | [`mod@survey`] | values without a schema, to infer one                          |
//! | [`mod@write`] | writes Parquet and JSON Lines                                   |
//!
//! Everything here blocks, so call it on a thread that may block.

mod csv;
mod files;
mod json;
mod memory;
mod names;
mod numpy;
mod options;
mod parquet;
mod pieces;
mod place;
mod selection;
mod source;
mod spellings;
mod stream;
mod survey;
mod table;
#[cfg(test)]
mod testing;
mod text;
mod write;

pub use self::parquet::exported_schema;
pub use csv::{
    CsvOptions, KeyType, header::UNNAMED, header_below_title, literal::as_json as literal_as_json,
    notation::Notation,
};
pub use files::Files;
pub use json::{json_text, members::JsonOptions};
pub use memory::Memory;
pub use options::Options;
pub use pieces::{Form, Piece, ROW_BYTES_MAX, groups, name_of, read};
pub use place::{NAME_BYTES_MAX, Place};
pub use selection::Selection;
pub use source::{ColumnMap, Source};
pub use spellings::vector_as_json;
pub use survey::{Cell, Position, Visit, survey};
pub use text::decompressed;
pub use write::{Format, Writer, answer_rows, json_rows};
