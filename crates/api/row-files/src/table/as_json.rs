//! Values of columns as JSON, and the memory that they take.

use std::{fmt::Debug, ops::Range};

use arrow_array::{
    Array,
    cast::AsArray,
    temporal_conversions::as_datetime,
    types::{
        ArrowTimestampType, Date32Type, Decimal128Type, Decimal256Type, Float16Type, Float32Type,
        Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, TimestampMicrosecondType,
        TimestampMillisecondType, TimestampNanosecondType, TimestampSecondType, UInt8Type,
        UInt16Type, UInt32Type, UInt64Type,
    },
};
use arrow_schema::{DataType as Arrow, TimeUnit};
use serde_json::Value;

/// What becomes of the members of an object that are null.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Nulls {
    Kept,
    LeftOut,
}

/// Adds a value to `out`. NaN is null, and dates are ISO 8601 text. It recurses as deep as the
/// column is nested, which the reader of the file has limited.
///
/// # Errors
/// The end of an error message.
pub(super) fn write(
    out: &mut String,
    column: &dyn Array,
    row: usize,
    nulls: Nulls,
) -> Result<(), String> {
    if is_null(column, row) {
        out.push_str("null");
        return Ok(());
    }
    let separate = |out: &mut String| {
        if !out.ends_with(['[', '{']) {
            out.push(',');
        }
    };
    match column.data_type() {
        Arrow::List(_) => {
            let list = column.as_list::<i32>();
            out.push('[');
            for at in range(list.value_offsets(), row) {
                separate(out);
                write(out, list.values(), at, nulls)?;
            }
            out.push(']');
        }
        Arrow::Struct(fields) => {
            out.push('{');
            for (field, values) in fields.iter().zip(column.as_struct().columns()) {
                if nulls == Nulls::Kept || !is_null(values, row) {
                    separate(out);
                    out.extend([&*quoted(field.name()), ":"]);
                    write(out, values, row, nulls)?;
                }
            }
            out.push('}');
        }
        Arrow::Map(..) => {
            let map = column.as_map();
            out.push('{');
            for at in range(map.value_offsets(), row) {
                separate(out);
                let key = single(map.keys(), at)?;
                let key = if key.starts_with('"') {
                    key
                } else {
                    quoted(&key)
                };
                out.extend([&*key, ":"]);
                write(out, map.values(), at, nulls)?;
            }
            out.push('}');
        }
        _ => out.push_str(&single(column, row)?),
    }
    Ok(())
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

/// A value that is neither a list nor an object.
fn single(column: &dyn Array, row: usize) -> Result<String, String> {
    macro_rules! value {
        ($kind:ty) => {
            column.as_primitive::<$kind>().value(row)
        };
    }
    Ok(match column.data_type() {
        Arrow::Boolean => column.as_boolean().value(row).to_string(),
        Arrow::Int8 => value!(Int8Type).to_string(),
        Arrow::Int16 => value!(Int16Type).to_string(),
        Arrow::Int32 => value!(Int32Type).to_string(),
        Arrow::Int64 => value!(Int64Type).to_string(),
        Arrow::UInt8 => value!(UInt8Type).to_string(),
        Arrow::UInt16 => value!(UInt16Type).to_string(),
        Arrow::UInt32 => value!(UInt32Type).to_string(),
        Arrow::UInt64 => value!(UInt64Type).to_string(),
        Arrow::Float16 => finite(value!(Float16Type).to_f64())?,
        Arrow::Float32 => finite(value!(Float32Type))?,
        Arrow::Float64 => finite(value!(Float64Type))?,
        Arrow::Decimal128(..) => column.as_primitive::<Decimal128Type>().value_as_string(row),
        Arrow::Decimal256(..) => column.as_primitive::<Decimal256Type>().value_as_string(row),
        Arrow::Utf8View => quoted(column.as_string_view().value(row)),
        Arrow::Date32 => date(column.as_primitive::<Date32Type>().value_as_date(row), "")?,
        Arrow::Timestamp(unit, zone) => {
            let zone = if zone.is_some() { "Z" } else { "" };
            match unit {
                TimeUnit::Second => time::<TimestampSecondType>(column, row, zone),
                TimeUnit::Millisecond => time::<TimestampMillisecondType>(column, row, zone),
                TimeUnit::Microsecond => time::<TimestampMicrosecondType>(column, row, zone),
                TimeUnit::Nanosecond => time::<TimestampNanosecondType>(column, row, zone),
            }?
        }
        other => {
            return Err(format!(
                "values of the type {other} can't be stored there: write them as text or numbers"
            ));
        }
    })
}

fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

fn finite<N: Copy + Debug + Into<f64>>(number: N) -> Result<String, String> {
    match number.into().is_finite() {
        true => Ok(format!("{number:?}")),
        false => Err(format!("{number:?} is not a finite number")),
    }
}

fn time<T: ArrowTimestampType>(
    column: &dyn Array,
    row: usize,
    zone: &str,
) -> Result<String, String> {
    date(
        as_datetime::<T>(column.as_primitive::<T>().value(row)),
        zone,
    )
}

/// The `Debug` output of dates and times is ISO 8601.
fn date(date: Option<impl Debug>, zone: &str) -> Result<String, String> {
    let date = date.ok_or("the date is out of range")?;
    Ok(format!("\"{date:?}{zone}\""))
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
