//! Finds the columns of a batch by field. Fills fields that were added after the rows were written.

use std::sync::Arc;

use arrow_array::{
    Array, ArrayRef, BinaryArray, BooleanArray, Float32Array, Float64Array, Int8Array, Int16Array,
    Int32Array, Int64Array, RecordBatch, StringArray, new_null_array,
};
use holdfast_types::{CollectionSchema, DataType, FieldId, FieldSchema, Value, columns};

use parking_lot::RwLock;

use crate::SegmentError;

/// The schema by which a segment answers reads: the newest that it knows. It also serves reads with
/// an older schema, because fields are only added and dropped, and no field id is used twice.
#[derive(Debug)]
pub(crate) struct ReadSchema(RwLock<Arc<CollectionSchema>>);

impl ReadSchema {
    pub(crate) fn new(schema: Arc<CollectionSchema>) -> Self {
        Self(RwLock::new(schema))
    }

    pub(crate) fn get(&self) -> Arc<CollectionSchema> {
        self.0.read().clone()
    }

    pub(crate) fn update(&self, schema: &Arc<CollectionSchema>) {
        if self.0.read().version >= schema.version {
            return;
        }
        let mut newest = self.0.write();
        if newest.version < schema.version {
            *newest = Arc::clone(schema);
        }
    }
}

/// The column of a field. In rows that were written before the field existed, it has the default
/// value, or null.
pub(crate) fn column(
    batch: &RecordBatch,
    schema: &CollectionSchema,
    id: FieldId,
) -> Result<ArrayRef, SegmentError> {
    if let Some(column) = columns::column(batch, id) {
        return Ok(column.clone());
    }
    let field = schema
        .field_by_id(id)
        .ok_or(SegmentError::UnknownField(id))?;
    Ok(default_column(field, batch.num_rows()))
}

/// The column of a field that was added after these rows were written: its default value, or null.
#[must_use]
pub fn default_column(field: &FieldSchema, rows: usize) -> ArrayRef {
    let column = field
        .default
        .as_ref()
        .and_then(|value| repeated(&field.data_type, value, rows));
    column.unwrap_or_else(|| new_null_array(&columns::arrow_type(field), rows))
}

fn repeated(data_type: &DataType, value: &Value, rows: usize) -> Option<ArrayRef> {
    let column: ArrayRef = match data_type {
        DataType::Bool => Arc::new(BooleanArray::from(vec![value.as_bool()?; rows])),
        DataType::Int8 => Arc::new(Int8Array::from_value(value.as_int()?, rows)),
        DataType::Int16 => Arc::new(Int16Array::from_value(value.as_int()?, rows)),
        DataType::Int32 => Arc::new(Int32Array::from_value(value.as_int()?, rows)),
        DataType::Int64 | DataType::Timestamptz => {
            Arc::new(Int64Array::from_value(value.as_int()?, rows))
        }
        DataType::Float => Arc::new(Float32Array::from_value(value.as_float()? as f32, rows)),
        DataType::Double => Arc::new(Float64Array::from_value(value.as_float()?, rows)),
        DataType::Geometry => {
            let shape = holdfast_geometry::wkt_to_wkb(value.as_str()?).ok()?;
            Arc::new(BinaryArray::from_iter_values(std::iter::repeat_n(
                &shape, rows,
            )))
        }
        DataType::VarChar | DataType::Text | DataType::Json => {
            let texts = std::iter::repeat_n(value.as_str()?, rows);
            Arc::new(StringArray::from_iter_values(texts))
        }
        DataType::Array(_) | DataType::Vector(_) => return None,
    };
    Some(column)
}

/// The column as its concrete array type.
pub(crate) fn downcast<T: 'static>(column: &dyn Array) -> Result<&T, SegmentError> {
    column.as_any().downcast_ref::<T>().ok_or_else(|| {
        SegmentError::Internal(format!(
            "a column has type {}, which is not that of its field",
            column.data_type()
        ))
    })
}
