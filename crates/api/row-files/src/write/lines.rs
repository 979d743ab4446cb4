//! Rows as JSON objects, one on each line.

use std::io::{self, Write};

use arrow_array::{
    Array, ArrayRef,
    cast::AsArray,
    types::{Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type},
};
use holdfast_types::{DataType, FieldSchema, VectorType};
use serde::Serialize;

use super::structs::{Member, by_key};

/// Writes rows. Each field has a column as [`super::columns::plain`] makes it.
pub(super) fn write(
    file: &mut impl Write,
    fields: &[FieldSchema],
    columns: &[ArrayRef],
    rows: usize,
) -> io::Result<()> {
    let (keys, mut line) = (by_key(fields, columns), Vec::new());
    for row in 0..rows {
        line.clear();
        separated(&mut line, *b"{}", &keys, |out, members| {
            let (field, column) = members[0];
            json(out, field.top_name())?;
            out.push(b':');
            if field.parent.is_some() {
                return structs(out, members, row);
            }
            match field.is_primary && field.data_type.is_text() {
                true => text_key(out, column.as_string::<i32>().value(row)),
                false => value(out, &field.data_type, column, row),
            }
        })?;
        line.push(b'\n');
        file.write_all(&line)?;
    }
    Ok(())
}

/// Writes the array of structs that has these fields.
fn structs(out: &mut Vec<u8>, members: &[Member<'_>], row: usize) -> io::Result<()> {
    let first = members[0].1.as_list::<i32>();
    if first.is_null(row) {
        return out.write_all(b"null");
    }
    let count = first.value(row).len();
    let lists = members.iter();
    let lists = lists.map(|(field, column)| (*field, column.as_list::<i32>().value(row)));
    let lists: Vec<(&FieldSchema, ArrayRef)> = lists.collect();
    separated(out, *b"[]", 0..count, |out, at| {
        separated(out, *b"{}", &lists, |out, (field, elements)| {
            json(out, field.short_name())?;
            out.push(b':');
            value(out, field.data_type.element_or_self(), elements, at)
        })
    })
}

/// Writes items between brackets, with commas between them.
pub(super) fn separated<T>(
    out: &mut Vec<u8>,
    [open, close]: [u8; 2],
    items: impl IntoIterator<Item = T>,
    mut write: impl FnMut(&mut Vec<u8>, T) -> io::Result<()>,
) -> io::Result<()> {
    out.push(open);
    for (at, item) in items.into_iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        write(out, item)?;
    }
    out.push(close);
    Ok(())
}

/// Writes the shortest text of a number. Readers round twice, to 64 bits and then to 32, so the few
/// numbers that this would change get all their digits.
pub(super) fn float(out: &mut Vec<u8>, number: f32) -> io::Result<()> {
    let begin = out.len();
    json(out, number)?;
    #[expect(clippy::cast_possible_truncation, reason = "as readers do")]
    let read = serde_json::from_slice::<f64>(&out[begin..])? as f32;
    if read == number {
        return Ok(());
    }
    out.truncate(begin);
    json(out, f64::from(number))
}

fn value(
    out: &mut Vec<u8>,
    data_type: &DataType,
    column: &dyn Array,
    row: usize,
) -> io::Result<()> {
    if column.is_null(row) {
        return out.write_all(b"null");
    }
    let text = || column.as_string::<i32>().value(row);
    let list = |out: &mut Vec<u8>, element: &DataType| {
        let items = column.as_list::<i32>().value(row);
        separated(out, *b"[]", 0..items.len(), |out, at| {
            value(out, element, &items, at)
        })
    };
    match data_type {
        DataType::Bool => json(out, column.as_boolean().value(row)),
        DataType::Int8 => json(out, column.as_primitive::<Int8Type>().value(row)),
        DataType::Int16 => json(out, column.as_primitive::<Int16Type>().value(row)),
        DataType::Int32 => json(out, column.as_primitive::<Int32Type>().value(row)),
        DataType::Int64 => json(out, column.as_primitive::<Int64Type>().value(row)),
        DataType::Float => float(out, column.as_primitive::<Float32Type>().value(row)),
        DataType::Double => json(out, column.as_primitive::<Float64Type>().value(row)),
        DataType::VarChar | DataType::Text | DataType::Timestamptz | DataType::Geometry => {
            json(out, text())
        }
        DataType::Json => document(out, text()),
        DataType::Array(element) => list(out, element),
        DataType::Vector(VectorType::Float | VectorType::Float16 | VectorType::BFloat16) => {
            list(out, &DataType::Float)
        }
        DataType::Vector(VectorType::Int8) => list(out, &DataType::Int8),
        DataType::Vector(VectorType::Binary) => json(out, column.as_fixed_size_binary().value(row)),
        DataType::Vector(VectorType::Sparse) => out.write_all(text().as_bytes()),
    }
}

/// Writes the value of a JSON field. An import takes a string for JSON that was written as text, and
/// `null` for no value, so these two are written as text.
fn document(out: &mut Vec<u8>, text: &str) -> io::Result<()> {
    let text = text.trim();
    if text.starts_with('"') || text == "null" {
        return json(out, text);
    }
    // JSON has line breaks only between its tokens.
    out.extend(text.bytes().filter(|byte| !matches!(byte, b'\n' | b'\r')));
    Ok(())
}

/// Writes a primary key. An import refuses one like `1.2E+15`, which a spreadsheet may have rounded,
/// unless its sign is escaped.
fn text_key(out: &mut Vec<u8>, key: &str) -> io::Result<()> {
    let text = serde_json::to_string(key)?;
    let text = text.replace("E+", "E\\u002b").replace("e+", "e\\u002b");
    out.write_all(text.as_bytes())
}

fn json(out: &mut Vec<u8>, value: impl Serialize) -> io::Result<()> {
    Ok(serde_json::to_writer(out, &value)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_float_that_rounding_twice_would_change_gets_all_digits() {
        for (number, expect) in [(0.1, "0.1"), (7.038_531e-26, "7.038530691851209e-26")] {
            let mut text = Vec::new();
            float(&mut text, number).unwrap();
            assert_eq!(String::from_utf8(text).unwrap(), expect);
        }
    }
}
