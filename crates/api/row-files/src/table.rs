//! Converts the typed columns of Parquet and NumPy files into pieces.
//!
//! A column whose type is that of its field is copied. All others are written as JSON and read as
//! the rows of a JSON file are, so a value means the same in every file format.
//!
//! | module    | what it knows                                   |
//! |-----------|-------------------------------------------------|
//! | `column`  | columns that are copied                         |
//! | `structs` | lists of structs that are copied                |
//! | `encoded` | WKB, and the vectors of Spark ML                |
//! | `cells`   | single values, for a survey                     |
//! | `as_json` | any value as JSON, and the memory that it takes |

pub(crate) mod as_json;
mod cells;
mod column;
mod encoded;
mod structs;

use std::{io, ops::Range};

use arrow_array::{Array, ArrayRef, cast::AsArray};
use holdfast_proto::{
    json::rows::{JsonRows, RowForm},
    milvus::schema::{self as wire, FieldData},
    schema::to_wire,
};
use holdfast_types::{Category, CollectionSchema, DataType, Failure, schema::DYNAMIC_FIELD};
use serde_json::Value;

use crate::{
    Position, Visit,
    json::{checked, of_field},
    names::Target,
    pieces::{Each, PIECE_BYTES, Piece, ROW_BYTES_MAX, ROW_COPIES, rows_max},
    place,
};
use column::WrongValue;

/// A column of a file.
#[derive(Clone, Debug)]
pub(crate) struct Column<'s> {
    pub(crate) name: String,
    pub(crate) target: Target<'s>,
    /// Whether the file says that its texts are JSON.
    pub(crate) is_json: bool,
    /// Whether the column's bytes are WKB geometries.
    pub(crate) is_wkb: bool,
}

/// A callback that reserves this many bytes on top of the file reader's memory, replacing its
/// previous amount.
pub(crate) type Cover<'c> = &'c mut dyn FnMut(u64) -> io::Result<()>;

/// The consumer of the decoded rows.
pub(crate) enum Sink<'e> {
    Pieces(Each<'e>),
    Values(Visit<'e>),
}

/// The columns of a file.
pub(crate) struct Table<'s> {
    file: &'s str,
    columns: Vec<Column<'s>>,
    schema: wire::CollectionSchema,
    rows_max: usize,
}

impl<'s> Table<'s> {
    pub(crate) fn new(file: &'s str, columns: Vec<Column<'s>>, schema: &CollectionSchema) -> Self {
        Self {
            file,
            columns,
            schema: to_wire(schema, ""),
            rows_max: rows_max(schema),
        }
    }

    /// Divides rows into pieces. `values` has an array for each column, and begins at row `first`.
    pub(crate) fn divide(
        &self,
        values: &[ArrayRef],
        first: u64,
        cover: Cover<'_>,
        sink: &mut Sink<'_>,
    ) -> Result<(), Failure> {
        let rows = values.first().map_or(0, |values| values.len());
        let used = self.columns.iter().zip(values);
        let used: Vec<_> = used.filter(|(c, _)| c.target != Target::Nothing).collect();
        let keys = used.iter().filter(|(c, _)| c.target == Target::DynamicKey);
        let key_bytes: usize = keys.map(|(column, _)| column.name.len()).sum();
        let mut begin = 0;
        while begin < rows {
            let mut end = begin;
            let mut bytes = 0;
            while end < rows && bytes < PIECE_BYTES && end - begin < self.rows_max {
                let values = used.iter().map(|(_, values)| as_json::bytes(values, end));
                bytes += key_bytes + values.sum::<usize>();
                end += 1;
            }
            // Only the last row can make a piece larger than usual.
            let beyond = bytes.saturating_sub(2 * PIECE_BYTES) as u64;
            if beyond > ROW_BYTES_MAX {
                let problem = format!("it has more than {ROW_BYTES_MAX} bytes");
                return Err(self.wrong(first + end as u64 - 1, &problem));
            }
            cover(ROW_COPIES * beyond).map_err(|error| place::failure(self.file, &error))?;
            let each = match sink {
                Sink::Pieces(each) => each,
                Sink::Values(visit) => {
                    self.survey(values, first, begin..end, *visit)?;
                    begin = end;
                    continue;
                }
            };
            let piece = used.iter().map(|(c, v)| (*c, v.slice(begin, end - begin)));
            let first = first + begin as u64;
            each(Piece {
                first,
                rows: u32::try_from(end - begin).expect("a piece has few rows"),
                columns: self.convert(piece.collect(), first, end - begin)?,
                lines: Vec::new(),
            })?;
            begin = end;
        }
        Ok(())
    }

    fn survey(
        &self,
        values: &[ArrayRef],
        first: u64,
        rows: Range<usize>,
        visit: Visit<'_>,
    ) -> Result<(), Failure> {
        let mut json = Vec::new();
        for at in rows {
            let row = first + at as u64;
            for (column, values) in self.columns.iter().zip(values) {
                let cell = cells::cell(column, values, at, &mut json);
                let cell = cell.map_err(|problem| {
                    self.wrong(row, &format!("column {:?}: {problem}", column.name))
                })?;
                visit(Position { row, line: None }, &column.name, cell)?;
            }
        }
        Ok(())
    }

    /// The columns of an insert, in the order of the fields.
    fn convert(
        &self,
        piece: Vec<(&Column, ArrayRef)>,
        first: u64,
        rows: usize,
    ) -> Result<Vec<FieldData>, Failure> {
        let has_keys = piece.iter().any(|(c, _)| c.target == Target::DynamicKey);
        let mut columns = Vec::new();
        let mut others = Vec::new();
        for (column, values) in piece {
            let wrong = |WrongValue { row, problem }| {
                self.wrong(
                    first + row as u64,
                    &format!("field {}: {problem}", column.name),
                )
            };
            let values = match values.as_binary_view_opt().filter(|_| column.is_wkb) {
                Some(bytes) => encoded::geometries(bytes).map_err(wrong)?,
                None => values,
            };
            let copied = match column.target {
                Target::Field(field) if !(field.is_dynamic && has_keys) => {
                    column::convert(field, &values, column.is_json)
                }
                Target::Struct(parent, schema) => structs::convert(parent, schema, &values),
                _ => None,
            };
            match copied {
                None => others.push((column, values)),
                Some(data) => columns.push(data.map_err(wrong)?),
            }
        }
        if !others.is_empty() {
            columns.extend(self.through_json(&others, first, rows)?);
        }
        columns.sort_by_key(|data| (data.is_dynamic, data.field_id));
        Ok(columns)
    }

    fn through_json(
        &self,
        piece: &[(&Column, ArrayRef)],
        first: u64,
        rows: usize,
    ) -> Result<Vec<FieldData>, Failure> {
        let mut read = JsonRows::new(&self.schema, RowForm::File);
        // The names were checked for the whole file, so dynamic keys are marked as such.
        let around = piece.iter().map(|(column, _)| {
            let key = Value::from(&*column.name);
            match column.target {
                Target::DynamicKey => (format!("\"{DYNAMIC_FIELD}\":{{{key}:"), "}"),
                _ => (format!("{key}:"), ""),
            }
        });
        let around: Vec<(String, &str)> = around.collect();
        let mut text = Vec::<u8>::new();
        for row in 0..rows {
            let wrong = |problem: String| self.wrong(first + row as u64, &problem);
            text.clear();
            for ((column, values), (before, after)) in piece.iter().zip(&around) {
                text.push(if text.is_empty() { b'{' } else { b',' });
                text.extend(before.bytes());
                write_value(&mut text, column, values, row)
                    .map_err(|problem| wrong(format!("field {}: {problem}", column.name)))?;
                text.extend(after.bytes());
            }
            text.push(b'}');
            let added = read.add(row, &String::from_utf8_lossy(&text));
            added.map_err(|problem| wrong(of_field(problem)))?;
        }
        let columns = read.finish(rows);
        columns.map_err(|problem| self.wrong(first, &format!("field {problem}")))
    }

    fn wrong(&self, row: u64, problem: &str) -> Failure {
        Failure::invalid(format!("file {}, row {row}: {problem}", self.file))
    }
}

fn write_value(
    out: &mut Vec<u8>,
    column: &Column,
    values: &dyn Array,
    row: usize,
) -> Result<(), String> {
    let data_type = match column.target {
        Target::Field(field) => Some(&field.data_type),
        Target::Struct(..) | Target::DynamicKey | Target::Nothing => None,
    };
    if let Some(kind) = data_type.and_then(DataType::vector)
        && let Some(vectors) = encoded::spark_vectors(values)
        && vectors.is_valid(row)
    {
        return encoded::write_spark_vector(out, vectors, row, kind);
    }
    let is_json = match data_type.map(DataType::category) {
        Some(Category::Json | Category::Array | Category::Vector) => true,
        Some(
            Category::Bool
            | Category::Integer
            | Category::Floating
            | Category::Text
            | Category::Timestamp
            | Category::Geometry,
        ) => false,
        None => column.is_json || matches!(column.target, Target::Struct(..)),
    };
    match values.as_string_view_opt() {
        Some(texts) if is_json && texts.is_valid(row) => match texts.value(row).trim() {
            "" => out.extend(b"null"),
            text => out.extend(checked(text)?.bytes()),
        },
        // A sparse vector stored as a struct has a member for each index that any row uses.
        _ if data_type == Some(&DataType::SPARSE_VECTOR) => {
            as_json::write(out, values, row, as_json::Nulls::LeftOut)?;
        }
        _ => as_json::write(out, values, row, as_json::Nulls::Kept)?,
    }
    Ok(())
}
