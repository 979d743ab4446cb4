//! The values of typed columns, for a survey.

use arrow_array::{Array, cast::AsArray};
use arrow_schema::DataType as Arrow;
use holdfast_types::DataType;

use super::{
    Column,
    as_json::{self, Nulls, is_null},
    encoded::spark_vectors,
};
use crate::{Cell, names::Target};

/// Returns one value of a column, using `json` as the buffer if it must be rendered as JSON.
///
/// # Errors
/// Returns the problem, to be appended to an error message.
pub(super) fn cell<'a>(
    column: &Column,
    values: &'a dyn Array,
    row: usize,
    json: &'a mut Vec<u8>,
) -> Result<Cell<'a>, String> {
    if column.target == Target::Nothing || is_null(values, row) {
        return Ok(Cell::Null);
    }
    if let Some(vectors) = spark_vectors(values) {
        return if is_null(vectors.column(2), row) {
            cell(column, vectors.column(3), row, json)
        } else {
            Ok(Cell::Typed(DataType::SPARSE_VECTOR))
        };
    }
    Ok(match values.data_type() {
        _ if column.is_wkb => Cell::Typed(DataType::Geometry),
        _ if column.is_json => Cell::Typed(DataType::Json),
        Arrow::Float16 | Arrow::Float32 => Cell::Typed(DataType::Float),
        Arrow::Float64 => Cell::Typed(DataType::Double),
        Arrow::Date32 => Cell::Time { has_zone: false },
        Arrow::Timestamp(_, zone) => Cell::Time {
            has_zone: zone.is_some(),
        },
        Arrow::Utf8View => Cell::Text(values.as_string_view().value(row)),
        Arrow::FixedSizeBinary(length) => Cell::Bytes(length.unsigned_abs() as usize),
        // Old writers do not mark their text.
        Arrow::BinaryView => {
            let bytes = values.as_binary_view().value(row);
            let text = str::from_utf8(bytes).ok();
            let text =
                text.filter(|it| !it.contains(|c: char| c.is_control() && !c.is_whitespace()));
            text.map_or(Cell::Bytes(bytes.len()), Cell::Text)
        }
        Arrow::List(item) if item.data_type().is_floating() => {
            Cell::Floats(values.as_list::<i32>().value_length(row).unsigned_abs() as usize)
        }
        _ => {
            json.clear();
            as_json::write(json, values, row, Nulls::Kept).map_err(|problem| {
                format!("{problem}. To do without the column, give it to --exclude")
            })?;
            Cell::Json(str::from_utf8(json).map_err(|error| error.to_string())?)
        }
    })
}
