//! The collection of the tests, and its rows: a key, a number that tells the version of the row,
//! and a text and a vector that are derived from both.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use arrow_array::{
    Array, ArrayRef, FixedSizeListArray, Float32Array, Int64Array, RecordBatch, StringArray,
};
use arrow_schema::Field;
use holdfast_node_api::write::EncodedRows;
use holdfast_types::{CollectionSchema, DataType, FieldId, FieldSchema, Pk, columns};

/// The primary key.
pub const ID: FieldId = FieldId(100);
/// The version number of a row.
pub const NUMBER: FieldId = FieldId(101);
/// A text field.
pub const TEXT: FieldId = FieldId(102);
/// The vector field.
pub const VECTOR: FieldId = FieldId(103);
/// A field that is added later.
pub const LATER: FieldId = FieldId(104);
/// Dimensions of the vector.
pub const DIM: usize = 8;

/// One row per key, all with the same number.
#[must_use]
pub fn rows_of(keys: Range<i64>, number: i64) -> Vec<(i64, i64)> {
    keys.map(|key| (key, number)).collect()
}

/// Rows as a read shows them.
#[must_use]
pub fn map(rows: &[(i64, i64)]) -> BTreeMap<i64, i64> {
    rows.iter().copied().collect()
}

fn field(id: FieldId, name: &str, data_type: DataType) -> FieldSchema {
    FieldSchema {
        dim: (data_type == DataType::FLOAT_VECTOR).then_some(DIM as u32),
        max_length: (data_type == DataType::VarChar).then_some(64),
        is_primary: id == ID,
        nullable: id == LATER,
        ..FieldSchema::plain(id, name, data_type)
    }
}

/// The schema, with integer or string keys.
#[must_use]
pub fn schema(text_keys: bool) -> CollectionSchema {
    CollectionSchema {
        description: String::new(),
        fields: vec![
            field(
                ID,
                "id",
                if text_keys {
                    DataType::VarChar
                } else {
                    DataType::Int64
                },
            ),
            field(NUMBER, "number", DataType::Int64),
            field(TEXT, "text", DataType::VarChar),
            field(VECTOR, "vector", DataType::FLOAT_VECTOR),
        ],
        functions: Vec::new(),
        structs: Vec::new(),
        enable_dynamic_field: false,
        version: 1,
    }
}

/// The schema with one more field.
#[must_use]
pub fn later(schema: &CollectionSchema) -> CollectionSchema {
    let mut later = schema.clone();
    later.fields.push(field(LATER, "later", DataType::Int64));
    later.version += 1;
    later
}

/// A key in the type of the schema.
#[must_use]
pub fn pk(schema: &CollectionSchema, key: i64) -> Pk {
    match schema.primary().data_type {
        DataType::VarChar => Pk::Str(format!("key {key}").into()),
        _ => Pk::Int(key),
    }
}

/// The number that a key was made from.
///
/// # Panics
/// If [`pk`] did not make the key.
#[must_use]
pub fn number_of(key: &Pk) -> i64 {
    match key {
        Pk::Int(key) => *key,
        Pk::Str(key) => key
            .strip_prefix("key ")
            .and_then(|k| k.parse().ok())
            .expect("made by `pk`"),
    }
}

/// The vector of a row.
#[must_use]
pub fn vector(key: i64, number: i64) -> Vec<f32> {
    (0..DIM as i64)
        .map(|i| ((key * 31 + number * 17 + i * i * 7) % 101) as f32 / 50.0)
        .collect()
}

/// Rows from pairs of key and version number, as a proxy sends them.
///
/// # Panics
/// If the schema is not from this module.
#[must_use]
pub fn batch(schema: &CollectionSchema, rows: &[(i64, i64)]) -> EncodedRows {
    let arrays = schema
        .fields
        .iter()
        .map(|field| -> ArrayRef {
            match field.id {
                ID => match schema.primary().data_type {
                    DataType::VarChar => Arc::new(StringArray::from_iter_values(
                        rows.iter().map(|(k, _)| format!("key {k}")),
                    )),
                    _ => Arc::new(Int64Array::from_iter_values(rows.iter().map(|(k, _)| *k))),
                },
                TEXT => Arc::new(StringArray::from_iter_values(
                    rows.iter().map(|(k, n)| format!("{k}/{n}")),
                )),
                VECTOR => {
                    let values: Float32Array = rows
                        .iter()
                        .flat_map(|(k, n)| vector(*k, *n))
                        .collect::<Vec<_>>()
                        .into();
                    let item = Arc::new(Field::new("item", values.data_type().clone(), false));
                    Arc::new(FixedSizeListArray::new(
                        item,
                        DIM as i32,
                        Arc::new(values),
                        None,
                    ))
                }
                _ => Arc::new(Int64Array::from_iter_values(rows.iter().map(|(_, n)| *n))),
            }
        })
        .collect();
    let rows = RecordBatch::try_new(columns::row_schema(schema), arrays);
    EncodedRows::encode(rows.expect("columns of the schema")).expect("a type that Arrow can encode")
}
