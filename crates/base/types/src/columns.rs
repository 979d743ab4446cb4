//! How a field is laid out as an Arrow column: the same in memory, in the log and in segment files.
//!
//! | field               | column                                                         |
//! |---------------------|----------------------------------------------------------------|
//! | Bool, Int8 … Double | the Arrow primitive of that width                              |
//! | VarChar, Text, JSON | `Utf8`                                                         |
//! | Timestamptz         | `Int64`: microseconds since the Unix epoch                     |
//! | Geometry            | `Binary`: WKB                                                  |
//! | Array of E          | `List<E>`, elements not null. E may be a dense vector          |
//! | FloatVector         | `FixedSizeList<Float32; dim>`                                  |
//! | Float16Vector       | `FixedSizeList<Float16; dim>`                                  |
//! | BFloat16Vector      | `FixedSizeBinary(2 * dim)`, little-endian (Arrow has no bf16)  |
//! | Int8Vector          | `FixedSizeList<Int8; dim>`                                     |
//! | BinaryVector        | `FixedSizeBinary(dim / 8)`                                     |
//! | SparseFloatVector   | `Binary`: ascending (u32 index, f32 value) little-endian pairs |
//!
//! Columns are found by field id, which is in the Arrow field's metadata under [`FIELD_ID_KEY`].
//! The Arrow name is the user's field name, so that other Arrow readers show meaningful columns.

use std::{collections::HashMap, sync::Arc};

use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::{DataType as Arrow, Field, Schema, SchemaRef};

use crate::{
    CollectionSchema, DataType, FieldId, FieldSchema, VectorType,
    schema::{TIMESTAMP_COLUMN, TIMESTAMP_FIELD},
};

/// Metadata key of an Arrow field that holds the Holdfast field id in decimal.
pub const FIELD_ID_KEY: &str = "holdfast.field_id";

/// The Arrow type of a field's column.
#[must_use]
pub fn arrow_type(field: &FieldSchema) -> Arrow {
    let dim = i32::try_from(field.dim.unwrap_or(0)).expect("dim is at most MAX_DIM");
    layout(&field.data_type, dim)
}

fn layout(data_type: &DataType, dim: i32) -> Arrow {
    let item = |item: Arrow| Arc::new(Field::new("item", item, false));
    match data_type {
        DataType::Bool => Arrow::Boolean,
        DataType::Int8 => Arrow::Int8,
        DataType::Int16 => Arrow::Int16,
        DataType::Int32 => Arrow::Int32,
        DataType::Int64 | DataType::Timestamptz => Arrow::Int64,
        DataType::Float => Arrow::Float32,
        DataType::Double => Arrow::Float64,
        DataType::VarChar | DataType::Text | DataType::Json => Arrow::Utf8,
        DataType::Geometry => Arrow::Binary,
        DataType::Array(element) => Arrow::List(item(layout(element, dim))),
        DataType::Vector(VectorType::Float) => Arrow::FixedSizeList(item(Arrow::Float32), dim),
        DataType::Vector(VectorType::Float16) => Arrow::FixedSizeList(item(Arrow::Float16), dim),
        DataType::Vector(VectorType::Int8) => Arrow::FixedSizeList(item(Arrow::Int8), dim),
        DataType::Vector(VectorType::BFloat16) => Arrow::FixedSizeBinary(dim * 2),
        DataType::Vector(VectorType::Binary) => Arrow::FixedSizeBinary(dim / 8),
        DataType::Vector(VectorType::Sparse) => Arrow::Binary,
    }
}

/// The Arrow field of a Holdfast field.
#[must_use]
pub fn arrow_field(field: &FieldSchema) -> Field {
    Field::new(&field.name, arrow_type(field), field.nullable).with_metadata(id_metadata(field.id))
}

/// A nullable Arrow field for a field of which only the id is known.
#[must_use]
pub fn field_with_id(id: FieldId, data_type: Arrow) -> Field {
    Field::new(id.to_string(), data_type, true).with_metadata(id_metadata(id))
}

/// The Arrow field of the rows' timestamps: `UInt64`.
#[must_use]
pub fn timestamp_field() -> Field {
    Field::new(TIMESTAMP_COLUMN, Arrow::UInt64, false).with_metadata(id_metadata(TIMESTAMP_FIELD))
}

/// The Arrow schema of rows as a client writes them: every field in schema order, without
/// timestamps.
#[must_use]
pub fn row_schema(schema: &CollectionSchema) -> SchemaRef {
    Arc::new(Schema::new(
        schema.fields.iter().map(arrow_field).collect::<Vec<_>>(),
    ))
}

/// The position of a field's column.
#[must_use]
pub fn position(schema: &Schema, id: FieldId) -> Option<usize> {
    schema.fields().iter().position(|f| field_id(f) == Some(id))
}

/// The column of a field.
#[must_use]
pub fn column(batch: &RecordBatch, id: FieldId) -> Option<&ArrayRef> {
    position(batch.schema_ref(), id).map(|i| batch.column(i))
}

/// The Holdfast field id of an Arrow field.
#[must_use]
pub fn field_id(field: &Field) -> Option<FieldId> {
    field
        .metadata()
        .get(FIELD_ID_KEY)?
        .parse()
        .ok()
        .map(FieldId)
}

fn id_metadata(id: FieldId) -> HashMap<String, String> {
    HashMap::from([(FIELD_ID_KEY.to_owned(), id.to_string())])
}
