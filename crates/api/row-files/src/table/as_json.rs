//! Values of columns as JSON, for imports and exports, and the memory that they take.

use std::{fmt::Debug, ops::Range};

use arrow_array::{
    Array,
    cast::AsArray,
    types::{
        Date32Type, Decimal128Type, Decimal256Type, Float16Type, Float32Type, Float64Type,
        Int8Type, Int16Type, Int32Type, Int64Type, Time32MillisecondType, Time64MicrosecondType,
        Time64NanosecondType, TimestampMicrosecondType, TimestampMillisecondType,
        TimestampNanosecondType, TimestampSecondType, UInt8Type, UInt16Type, UInt32Type,
        UInt64Type,
    },
};
use arrow_schema::{
    DataType as Arrow,
    TimeUnit::{Microsecond, Millisecond, Nanosecond, Second},
};
use holdfast_proto::json::write::put;
use serde::Serialize;

/// What becomes of the members of an object that are null.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Nulls {
    Kept,
    LeftOut,
}

/// Adds a value to `out`. NaN is null, and dates are ISO 8601 text. It recurses as deep as the
/// column is nested, which the reader of the file has limited.
///
/// # Errors
/// Returns the problem, to be appended to an error message.
pub(crate) fn write(
    out: &mut Vec<u8>,
    column: &dyn Array,
    row: usize,
    nulls: Nulls,
) -> Result<(), String> {
    if is_null(column, row) {
        out.extend(b"null");
        return Ok(());
    }
    match column.data_type() {
        Arrow::List(_) => {
            let list = column.as_list::<i32>();
            let items = list.values().as_ref();
            let all = range(list.value_offsets(), row);
            separated(out, *b"[]", all, |out, at| write(out, items, at, nulls))
        }
        Arrow::Struct(fields) => {
            let members = fields.iter().zip(column.as_struct().columns());
            let members = members
                .filter(|(_, values)| nulls == Nulls::Kept || !is_null(values.as_ref(), row));
            separated(out, *b"{}", members, |out, (field, values)| {
                key(out, field.name());
                write(out, values, row, nulls)
            })
        }
        Arrow::Map(..) => {
            let map = column.as_map();
            separated(out, *b"{}", range(map.value_offsets(), row), |out, at| {
                let begin = out.len();
                single(out, map.keys(), at)?;
                if out[begin] != b'"' {
                    out.insert(begin, b'"');
                    out.push(b'"');
                }
                out.push(b':');
                write(out, map.values(), at, nulls)
            })
        }
        _ => single(out, column, row),
    }
}

/// Writes items between brackets, with commas between them.
pub(crate) fn separated<T>(
    out: &mut Vec<u8>,
    [open, close]: [u8; 2],
    items: impl IntoIterator<Item = T>,
    mut write: impl FnMut(&mut Vec<u8>, T) -> Result<(), String>,
) -> Result<(), String> {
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

/// Begins a member of an object.
pub(crate) fn key(out: &mut Vec<u8>, name: &str) {
    put(out, name);
    out.push(b':');
}

/// Whether a row has no value. Data frames have NaN for that.
pub(super) fn is_null(column: &dyn Array, row: usize) -> bool {
    column.is_null(row)
        || match column.data_type() {
            Arrow::Null => true,
            Arrow::Float16 => column.as_primitive::<Float16Type>().value(row).is_nan(),
            Arrow::Float32 => column.as_primitive::<Float32Type>().value(row).is_nan(),
            Arrow::Float64 => column.as_primitive::<Float64Type>().value(row).is_nan(),
            _ => false,
        }
}

/// Writes a scalar value as JSON.
fn single(out: &mut Vec<u8>, column: &dyn Array, row: usize) -> Result<(), String> {
    macro_rules! value {
        ($kind:ty) => {
            value!($kind, value)
        };
        ($kind:ty, $form:ident) => {
            column.as_primitive::<$kind>().$form(row)
        };
    }
    match column.data_type() {
        Arrow::Boolean => put(out, &column.as_boolean().value(row)),
        Arrow::Int8 => put(out, &value!(Int8Type)),
        Arrow::Int16 => put(out, &value!(Int16Type)),
        Arrow::Int32 => put(out, &value!(Int32Type)),
        Arrow::Int64 => put(out, &value!(Int64Type)),
        Arrow::UInt8 => put(out, &value!(UInt8Type)),
        Arrow::UInt16 => put(out, &value!(UInt16Type)),
        Arrow::UInt32 => put(out, &value!(UInt32Type)),
        Arrow::UInt64 => put(out, &value!(UInt64Type)),
        Arrow::Float16 => finite(out, value!(Float16Type).to_f64())?,
        Arrow::Float32 => finite(out, value!(Float32Type))?,
        Arrow::Float64 => finite(out, value!(Float64Type))?,
        Arrow::Decimal128(..) => out.extend(value!(Decimal128Type, value_as_string).bytes()),
        Arrow::Decimal256(..) => out.extend(value!(Decimal256Type, value_as_string).bytes()),
        Arrow::Utf8 => put(out, column.as_string::<i32>().value(row)),
        Arrow::Utf8View => put(out, column.as_string_view().value(row)),
        Arrow::Date32 => date(out, value!(Date32Type, value_as_date), "")?,
        Arrow::Time32(Millisecond) => date(out, value!(Time32MillisecondType, value_as_time), "")?,
        Arrow::Time64(Microsecond) => date(out, value!(Time64MicrosecondType, value_as_time), "")?,
        Arrow::Time64(Nanosecond) => date(out, value!(Time64NanosecondType, value_as_time), "")?,
        Arrow::Timestamp(unit, zone) => {
            let time = match unit {
                Second => value!(TimestampSecondType, value_as_datetime),
                Millisecond => value!(TimestampMillisecondType, value_as_datetime),
                Microsecond => value!(TimestampMicrosecondType, value_as_datetime),
                Nanosecond => value!(TimestampNanosecondType, value_as_datetime),
            };
            date(out, time, if zone.is_some() { "Z" } else { "" })?;
        }
        other => {
            return Err(format!(
                "values of the type {other} can't be stored there: write them as text or numbers"
            ));
        }
    }
    Ok(())
}

fn finite<N: Copy + Debug + Into<f64> + Serialize>(
    out: &mut Vec<u8>,
    number: N,
) -> Result<(), String> {
    if !number.into().is_finite() {
        return Err(format!("{number:?} is not a finite number"));
    }
    put(out, &number);
    Ok(())
}

/// The `Debug` output of dates and times is ISO 8601.
fn date(out: &mut Vec<u8>, date: Option<impl Debug>, zone: &str) -> Result<(), String> {
    let date = date.ok_or("the date is out of range")?;
    put(out, &format!("{date:?}{zone}"));
    Ok(())
}

fn range(offsets: &[i32], row: usize) -> Range<usize> {
    offsets[row] as usize..offsets[row + 1] as usize
}

/// About how much memory a value takes.
pub(super) fn bytes(column: &dyn Array, row: usize) -> usize {
    const NUMBER: usize = 8;
    let all = |values: &dyn Array, rows: Range<usize>| match values.data_type().primitive_width() {
        Some(width) => rows.len() * width,
        None => rows.map(|at| bytes(values, at).max(NUMBER)).sum(),
    };
    match column.data_type() {
        Arrow::Utf8View => NUMBER + column.as_string_view().value(row).len(),
        Arrow::BinaryView => NUMBER + column.as_binary_view().value(row).len(),
        Arrow::FixedSizeBinary(_) => column.as_fixed_size_binary().value(row).len(),
        Arrow::List(_) => {
            let list = column.as_list::<i32>();
            all(list.values(), range(list.value_offsets(), row))
        }
        Arrow::Map(..) => {
            let map = column.as_map();
            all(map.entries(), range(map.value_offsets(), row))
        }
        Arrow::Struct(fields) => {
            let members = fields.iter().zip(column.as_struct().columns());
            let members = members.map(|(field, values)| field.name().len() + bytes(values, row));
            members.sum()
        }
        _ => NUMBER,
    }
}
