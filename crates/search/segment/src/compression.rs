//! Compressed columns of sealed segments. Each value is compressed alone, so a read decompresses
//! only the rows that it needs. `docs/formats/segment-files.md` has the formats.
//!
//! | module    | what it contains                                             |
//! |-----------|--------------------------------------------------------------|
//! | `texts`   | texts and JSON documents as Zstandard frames                 |
//! | `columns` | the compressed columns of one file, read in bounded windows  |
//! | `terms`   | the terms of BM25, delta-encoded and bit-packed              |

mod columns;
pub(crate) mod terms;
pub(crate) mod texts;

use arrow_schema::{DataType as Arrow, Field};

pub(crate) use self::columns::CompressedColumns;

/// The key in the metadata of an Arrow field that names the codec of its values.
const CODEC_KEY: &str = "holdfast.compression";

/// Whether the files of a new segment are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// No column is compressed.
    Off,
    /// Columns are compressed if that saves enough to pay for the slower reads.
    Auto,
    /// Every column that has a codec is compressed, however small it is. For tests and fuzzers.
    Always,
}

/// The codec that a field of a file names. `None` if its values are not compressed.
fn codec_of(stored: &Field) -> Option<&str> {
    stored.metadata().get(CODEC_KEY).map(String::as_str)
}

/// The field with more entries in its metadata, and with this type.
fn with_entries<const N: usize>(
    field: &Field,
    data_type: Arrow,
    entries: [(&str, String); N],
) -> Field {
    let mut metadata = field.metadata().clone();
    for (key, value) in entries {
        metadata.insert(key.to_owned(), value);
    }
    field
        .clone()
        .with_data_type(data_type)
        .with_metadata(metadata)
}
