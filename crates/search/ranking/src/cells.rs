//! Conversions between single values and Arrow columns.

use std::sync::Arc;

use arrow_array::{
    Array, ArrayRef, BooleanArray, Float32Array, Float64Array, Int8Array, Int16Array, Int32Array,
    Int64Array, RecordBatch, StringArray,
};
use holdfast_segment::Cell;
use holdfast_types::{DataType, Failure, FieldId, columns};
use serde_json::Value as Json;

/// The column of a field that was asked for.
pub fn column(batch: &RecordBatch, field: FieldId) -> Result<&dyn Array, Failure> {
    let column = columns::column(batch, field);
    let column = column.ok_or_else(|| Failure::internal(format!("field {field} was not read")))?;
    Ok(&**column)
}

/// Builds an Arrow column of a scalar type or of JSON from `cells`.
pub(crate) fn to_column(cells: &[Cell], data_type: &DataType) -> Result<ArrayRef, Failure> {
    let ints = cells.iter().map(|cell| match cell {
        Cell::Int(int) => Some(*int),
        Cell::Null | Cell::Float(_) | Cell::Text(_) | Cell::Json(_) => None,
    });
    let floats = cells.iter().map(Cell::number);
    let texts = cells.iter().map(|cell| match cell {
        Cell::Text(text) | Cell::Json(text) => Some(&**text),
        Cell::Null | Cell::Int(_) | Cell::Float(_) => None,
    });
    // The values were read from columns of this type, so they fit.
    let column: ArrayRef = match data_type {
        DataType::Bool => Arc::new(BooleanArray::from_iter(ints.map(|i| Some(i? != 0)))),
        DataType::Int8 => Arc::new(Int8Array::from_iter(ints.map(|i| Some(i? as i8)))),
        DataType::Int16 => Arc::new(Int16Array::from_iter(ints.map(|i| Some(i? as i16)))),
        DataType::Int32 => Arc::new(Int32Array::from_iter(ints.map(|i| Some(i? as i32)))),
        DataType::Int64 | DataType::Timestamptz => Arc::new(Int64Array::from_iter(ints)),
        DataType::Float => Arc::new(Float32Array::from_iter(floats.map(|f| Some(f? as f32)))),
        DataType::Double => Arc::new(Float64Array::from_iter(floats)),
        DataType::VarChar | DataType::Text => Arc::new(StringArray::from_iter(texts)),
        DataType::Json => Arc::new(StringArray::from_iter(cells.iter().map(json_text))),
        DataType::Geometry | DataType::Array(_) | DataType::Vector(_) => {
            return Err(Failure::internal(format!("single values of {data_type}")));
        }
    };
    Ok(column)
}

fn json_text(cell: &Cell) -> Option<String> {
    Some(match cell {
        Cell::Null => return None,
        Cell::Int(int) => int.to_string(),
        Cell::Float(float) => Json::from(*float).to_string(),
        Cell::Text(text) => Json::from(&**text).to_string(),
        Cell::Json(text) => text.to_string(),
    })
}
