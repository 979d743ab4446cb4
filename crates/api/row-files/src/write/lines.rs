//! Rows as JSON objects, one on each line.

use std::io::{self, Write};

use arrow_array::{Array, ArrayRef, cast::AsArray};
use holdfast_proto::json::write::put;
use holdfast_types::{DataType, FieldSchema};

use super::structs::{Member, by_key};
use crate::table::as_json::{self, Nulls, key, separated};

/// Writes rows. Each field has a column as [`super::columns::plain`] makes it.
pub(super) fn write(
    file: &mut impl Write,
    fields: &[FieldSchema],
    columns: &[ArrayRef],
    rows: usize,
) -> io::Result<()> {
    let keys = by_key(fields, columns);
    let mut line = Vec::new();
    for row in 0..rows {
        line.clear();
        let written = separated(&mut line, *b"{}", &keys, |out, members| {
            let (field, column) = members[0];
            key(out, field.top_name());
            if field.parent.is_some() && column.is_valid(row) {
                structs(out, members, row)
            } else {
                value(out, field, column, row)
            }
        });
        written.map_err(io::Error::other)?;
        line.push(b'\n');
        file.write_all(&line)?;
    }
    Ok(())
}

/// Writes the array of structs that has these fields.
fn structs(out: &mut Vec<u8>, members: &[Member<'_>], row: usize) -> Result<(), String> {
    let lists = members.iter();
    let lists = lists.map(|(field, column)| (*field, column.as_list::<i32>().value(row)));
    let lists: Vec<(&FieldSchema, ArrayRef)> = lists.collect();
    separated(out, *b"[]", 0..lists[0].1.len(), |out, at| {
        separated(out, *b"{}", &lists, |out, (field, elements)| {
            key(out, field.short_name());
            value(out, field, elements, at)
        })
    })
}

/// Writes one value as JSON. The column's type decides the format, except for text and bytes, which
/// depend on the field.
fn value(
    out: &mut Vec<u8>,
    field: &FieldSchema,
    column: &dyn Array,
    row: usize,
) -> Result<(), String> {
    let present = column.is_valid(row).then_some(column);
    let text = present.and_then(|column| Some(column.as_string_opt::<i32>()?.value(row)));
    let bits = present.and_then(|column| Some(column.as_fixed_size_binary_opt()?.value(row)));
    match (text, bits) {
        (Some(text), _) if field.data_type == DataType::Json => document(out, text),
        (Some(text), _) if field.data_type == DataType::SPARSE_VECTOR => out.extend(text.bytes()),
        (Some(text), _) if field.is_primary => text_key(out, text),
        (_, Some(bits)) => put(out, bits),
        (_, None) => as_json::write(out, column, row, Nulls::Kept)?,
    }
    Ok(())
}

/// Writes the value of a JSON field. An import takes a string for JSON that was written as text, and
/// `null` for no value, so these two are written as text.
fn document(out: &mut Vec<u8>, text: &str) {
    let text = text.trim();
    if text.starts_with('"') || text == "null" {
        put(out, text);
    } else {
        // JSON has line breaks only between its tokens.
        out.extend(text.bytes().filter(|byte| !matches!(byte, b'\n' | b'\r')));
    }
}

/// Writes a primary key. An import refuses one like `1.2E+15`, which a spreadsheet may have rounded,
/// unless its sign is escaped.
fn text_key(out: &mut Vec<u8>, key: &str) {
    let text = serde_json::Value::from(key).to_string();
    out.extend(
        text.replace("E+", "E\\u002b")
            .replace("e+", "e\\u002b")
            .bytes(),
    );
}
