//! Writes the answers of queries to a file that an import reads as the same rows.
//!
//! | module    | what it knows                                  |
//! |-----------|------------------------------------------------|
//! | `columns` | the type that a field has in a file            |
//! | `structs` | the fields of a struct as one column           |
//! | `lines`   | rows as JSON, one on each line                 |

mod columns;
mod lines;
mod structs;

use std::{
    io::{self, BufWriter, Write},
    sync::Arc,
};

use ::parquet::{
    arrow::ArrowWriter,
    basic::{Compression, ZstdLevel},
    errors::ParquetError,
    file::{
        metadata::KeyValue,
        properties::{EnabledStatistics, WriterProperties},
    },
};
use arrow_array::{ArrayRef, RecordBatch, new_empty_array};
use arrow_schema::{Schema, SchemaRef};
use holdfast_proto::milvus::schema::{CollectionSchema, FieldData};
use holdfast_types::{FieldSchema, columns::arrow_type};
use prost::Message;

/// The key of the metadata that [`Writer::describe`] adds.
pub(crate) const SCHEMA_KEY: &str = "holdfast.schema";
/// A row group of Parquet is in memory until it has this many bytes.
const ROW_GROUP_BYTES: usize = 64 << 20;

/// A form of file that can be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Parquet, compressed with Zstandard.
    Parquet,
    /// A JSON object on each line.
    JsonLines,
}

impl Format {
    /// The format of files whose names have this extension.
    #[must_use]
    pub fn of_extension(extension: &str) -> Option<Self> {
        match &*extension.to_ascii_lowercase() {
            "parquet" => Some(Self::Parquet),
            "jsonl" | "ndjson" => Some(Self::JsonLines),
            _ => None,
        }
    }

    /// The usual extension, without a dot.
    #[must_use]
    pub fn extension(self) -> &'static str {
        match self {
            Self::Parquet => "parquet",
            Self::JsonLines => "jsonl",
        }
    }
}

/// A file that rows are added to. It is complete after [`Self::finish`].
pub struct Writer {
    fields: Vec<FieldSchema>,
    sink: Sink,
}

type File = Box<dyn Write + Send>;

enum Sink {
    Parquet(Box<ArrowWriter<File>>, SchemaRef),
    JsonLines(BufWriter<File>),
}

impl Writer {
    /// Begins a file with a column for each of these fields. Those of a struct must follow each other,
    /// and are one column together.
    ///
    /// # Errors
    /// Writing the file fails.
    pub fn new(
        file: impl Write + Send + 'static,
        format: Format,
        fields: Vec<FieldSchema>,
    ) -> io::Result<Self> {
        let file: File = Box::new(file);
        let sink = match format {
            Format::JsonLines => Sink::JsonLines(BufWriter::new(file)),
            Format::Parquet => {
                let schema = parquet_schema(&fields)?;
                // Page-level metadata would stay in memory until the end of the file.
                let properties = WriterProperties::builder()
                    .set_compression(Compression::ZSTD(ZstdLevel::default()))
                    .set_max_row_group_bytes(Some(ROW_GROUP_BYTES))
                    .set_statistics_enabled(EnabledStatistics::Chunk)
                    .set_offset_index_disabled(true);
                let writer =
                    ArrowWriter::try_new(file, Arc::clone(&schema), Some(properties.build()));
                Sink::Parquet(Box::new(writer.map_err(cause)?), schema)
            }
        };
        Ok(Self { fields, sink })
    }

    /// Stores the schema of the collection in a Parquet file, as its message in hexadecimal, so that an
    /// import can create the same one.
    pub fn describe(&mut self, schema: &CollectionSchema) {
        if let Sink::Parquet(writer, _) = &mut self.sink {
            let bytes = schema.encode_to_vec().into_iter();
            let text: String = bytes.map(|byte| format!("{byte:02x}")).collect();
            writer.append_key_value_metadata(KeyValue::new(SCHEMA_KEY.to_owned(), text));
        }
    }

    /// Adds the rows of an answer.
    ///
    /// # Errors
    /// Writing the file fails, or the answer lacks a field or has values of the wrong type.
    pub fn write(&mut self, answer: Vec<FieldData>, rows: usize) -> io::Result<()> {
        let mut answer = structs::unnested(answer);
        let columns = self.fields.iter();
        let columns = columns.map(|field| columns::take(&mut answer, field, rows));
        let columns: Vec<ArrayRef> = columns.collect::<io::Result<_>>()?;
        match &mut self.sink {
            Sink::JsonLines(out) => lines::write(out, &self.fields, &columns, rows),
            Sink::Parquet(writer, schema) => {
                let (_, columns) = structs::nested(&self.fields, &columns)?;
                let batch = RecordBatch::try_new(Arc::clone(schema), columns);
                let batch = batch.map_err(io::Error::other)?;
                writer.write(&batch).map_err(cause)
            }
        }
    }

    /// Passes the rows so far on to the file, which ends a row group.
    ///
    /// # Errors
    /// Writing the file fails.
    pub fn flush(&mut self) -> io::Result<()> {
        match &mut self.sink {
            Sink::JsonLines(out) => out.flush(),
            Sink::Parquet(writer, _) => writer.flush().map_err(cause),
        }
    }

    /// Writes what is still in memory. The caller syncs the file.
    ///
    /// # Errors
    /// Writing the file fails.
    pub fn finish(self) -> io::Result<()> {
        match self.sink {
            Sink::JsonLines(mut out) => out.flush(),
            Sink::Parquet(writer, _) => writer.close().map(drop).map_err(cause),
        }
    }
}

/// Each row as the JSON object that a file of JSON Lines has for it. The columns have the layout of
/// [`holdfast_types::columns`], and there is one for each field.
///
/// # Errors
/// A column's values do not match the type of its field.
pub fn json_rows(fields: &[FieldSchema], stored: &[ArrayRef]) -> io::Result<Vec<String>> {
    let plain = stored.iter().zip(fields);
    let plain = plain.map(|(column, field)| columns::plain(Arc::clone(column), field));
    let plain: Vec<ArrayRef> = plain.collect::<io::Result<_>>()?;
    as_lines(fields, &plain)
}

/// Like [`json_rows`], for an answer with this many rows.
///
/// # Errors
/// As [`Writer::write`].
pub fn answer_rows(
    fields: &[FieldSchema],
    answer: Vec<FieldData>,
    rows: usize,
) -> io::Result<Vec<String>> {
    let mut answer = structs::unnested(answer);
    let plain = fields
        .iter()
        .map(|field| columns::take(&mut answer, field, rows));
    as_lines(fields, &plain.collect::<io::Result<Vec<_>>>()?)
}

fn as_lines(fields: &[FieldSchema], plain: &[ArrayRef]) -> io::Result<Vec<String>> {
    let mut text = Vec::new();
    let rows = plain.first().map_or(0, |column| column.len());
    lines::write(&mut text, fields, plain, rows)?;
    let text = String::from_utf8(text).map_err(io::Error::other)?;
    Ok(text.lines().map(str::to_owned).collect())
}

fn parquet_schema(fields: &[FieldSchema]) -> io::Result<SchemaRef> {
    let empty = fields.iter();
    let empty = empty.map(|field| columns::plain(new_empty_array(&arrow_type(field)), field));
    let (fields, _) = structs::nested(fields, &empty.collect::<io::Result<Vec<_>>>()?)?;
    Ok(Arc::new(Schema::new(fields)))
}

/// Unwraps the I/O error behind a Parquet error, if there is one.
fn cause(error: ParquetError) -> io::Error {
    match error {
        ParquetError::External(inner) => inner.downcast().map_or_else(io::Error::other, |io| *io),
        other => other.into(),
    }
}
