//! Converts columns between protobuf and Arrow.
//!
//! | module     | responsibility                             |
//! |------------|--------------------------------------------|
//! | `payload`  | the values of a column, by their type      |
//! | `presence` | which rows have a value, and where it is   |
//! | `scalar`   | all types but vectors in requests          |
//! | `vector`   | vectors in requests                        |
//! | `structs`  | arrays of structs in requests              |
//! | `output`   | all types in responses                     |
//! | `encoded`  | responses as bytes, piece by piece         |
//!
//! In requests, rows without a value may be missing from the payload, as clients send it, or may
//! have a placeholder there. In responses, scalars have placeholders, and vectors are left out.

mod encoded;
mod output;
pub mod payload;
mod presence;
mod scalar;
mod structs;
mod vector;

use std::collections::HashSet;

use arrow_array::{ArrayRef, new_null_array};
use holdfast_types::{
    CollectionSchema, DataType, Failure, FieldSchema, VectorType, Zone, columns::arrow_type,
    limits::MAX_MESSAGE_BYTES, namespace::NAMESPACE_COLUMN,
};

use crate::milvus::{
    common::MsgBase,
    schema::{FieldData, ScalarField, VectorField, field_data::Field, scalar_field, vector_field},
};
pub use encoded::{EncodedColumn, nested, struct_field};
pub use output::{as_texts, from_column, from_column_as};
use presence::Presence;
pub use structs::{struct_data, struct_to_columns};

/// Maximum size in bytes of a column from one request. Rows without a value take no bytes in the
/// request but take memory in the column. Without a limit, a small request could allocate any
/// amount of memory.
const MAX_COLUMN_BYTES: usize = 2 * MAX_MESSAGE_BYTES;

/// The property that [`restored_rows`] sets.
const RESTORED_ROWS: &str = "holdfast.restored_rows";

/// The `base` of an insert whose rows come from a collection or its export. As in a bulk import, they
/// may have dynamic keys with the names of fields that were added after them.
#[must_use]
pub fn restored_rows() -> MsgBase {
    MsgBase {
        properties: [(RESTORED_ROWS.to_owned(), "true".to_owned())].into(),
        ..MsgBase::default()
    }
}

/// Whether an insert has the `base` of [`restored_rows`].
#[must_use]
pub fn has_restored_rows(base: Option<&MsgBase>) -> bool {
    base.is_some_and(|base| base.properties.contains_key(RESTORED_ROWS))
}

/// Converts a request's data for `field` to an Arrow column of `rows` rows, laid out as
/// [`holdfast_types::columns`] describes. Rows without a value get the field's default, or null.
/// Float vectors are moved, not copied. Times without an offset are in UTC.
///
/// # Errors
/// [`holdfast_types::Code::InvalidArgument`] with the field and the row: a type other than the
/// field's, a different number of rows, values out of range, or missing values where they are
/// required.
pub fn to_column(data: FieldData, field: &FieldSchema, rows: usize) -> Result<ArrayRef, Failure> {
    to_column_in(data, field, rows, &Zone::UTC)
}

/// Like [`to_column`], but times without an offset are read in `zone`.
///
/// # Errors
/// As [`to_column`].
pub fn to_column_in(
    data: FieldData,
    field: &FieldSchema,
    rows: usize,
    zone: &Zone,
) -> Result<ArrayRef, Failure> {
    convert(data, field, rows, &HashSet::new(), zone)
}

/// Like [`to_column`], for the dynamic field. Its keys must not be names of declared fields.
///
/// # Errors
/// As [`to_column`], and if the schema has no dynamic field.
pub fn dynamic_to_column(
    data: FieldData,
    schema: &CollectionSchema,
    rows: usize,
) -> Result<ArrayRef, Failure> {
    let Some(field) = schema.dynamic() else {
        return Err(Failure::invalid(format!(
            "field {}: the collection has no dynamic field",
            data.field_name
        )));
    };
    // An export could not tell a dynamic key from the column of the namespace.
    let reserved = schema.has_namespaces().then_some(NAMESPACE_COLUMN);
    let declared = schema
        .visible_fields()
        .map(FieldSchema::top_name)
        .chain(reserved)
        .collect();
    convert(data, field, rows, &declared, &Zone::UTC)
}

/// The column of a field that the request does not contain: its default, or null.
///
/// # Errors
/// [`holdfast_types::Code::InvalidArgument`]: the field has no default and can't be null, or there
/// are too many rows.
pub fn absent_column(field: &FieldSchema, rows: usize) -> Result<ArrayRef, Failure> {
    if field.parent.is_some() && !field.nullable {
        return Err(Failure::invalid(format!(
            "required struct array field '{}' is missing in insert data",
            field.top_name()
        )));
    }
    if field.default.is_none() && !field.nullable {
        return Err(Failure::invalid(format!(
            "field {} is required, but the request has no data for it",
            field.name
        )));
    }
    let dim = field.dim.filter(|_| field.data_type.is_vector());
    check_size(field, rows, dim.map_or(8, vector_bytes_max))?;
    if field.default.is_none() {
        return Ok(new_null_array(&arrow_type(field), rows));
    }
    let nothing = vec![false; rows];
    scalar::to_column(
        None,
        &Presence::new(field, rows, &nothing)?,
        &HashSet::new(),
        &Zone::UTC,
    )
}

fn convert(
    data: FieldData,
    field: &FieldSchema,
    rows: usize,
    declared: &HashSet<&str>,
    zone: &Zone,
) -> Result<ArrayRef, Failure> {
    check_type(&data, field)?;
    check_no_null_elements(&data, field)?;
    if let Some(kind) = field.data_type.element().and_then(DataType::vector) {
        return structs::vector_arrays(kind, data, field, rows);
    }
    match (field.declared_type().vector(), data.field) {
        (None, Some(Field::Scalars(scalars))) => {
            let valid = valid_data(field, &data.valid_data, &scalars.valid_data)?;
            let presence = Presence::new(field, rows, valid)?;
            scalar::to_column(scalars.data.as_ref(), &presence, declared, zone)
        }
        (Some(kind), Some(Field::Vectors(vectors))) => {
            let valid = valid_data(field, &data.valid_data, &vectors.valid_data)?;
            let presence = Presence::new(field, rows, valid)?;
            vector::to_column(kind, Some(vectors.dim), vectors.data, &presence)
        }
        (kind, None) => {
            let presence = Presence::new(field, rows, &data.valid_data)?;
            match kind {
                None => scalar::to_column(None, &presence, declared, zone),
                Some(kind) => vector::to_column(kind, None, None, &presence),
            }
        }
        (_, Some(_)) => Err(wrong_payload(field)),
    }
}

/// Rejects arrays with null elements. The payload leaves such elements out, so they would silently
/// vanish.
fn check_no_null_elements(data: &FieldData, field: &FieldSchema) -> Result<(), Failure> {
    let row = match &data.field {
        Some(Field::Scalars(ScalarField {
            data: Some(scalar_field::Data::ArrayData(arrays)),
            ..
        })) => arrays
            .data
            .iter()
            .position(|it| it.valid_data.contains(&false)),
        Some(Field::Vectors(VectorField {
            data: Some(vector_field::Data::VectorArray(arrays)),
            ..
        })) => arrays
            .data
            .iter()
            .position(|it| it.valid_data.contains(&false)),
        _ => None,
    };
    row.map_or(Ok(()), |row| {
        Err(bad_row(field, row, "an element of an array can't be null"))
    })
}

/// Returns the validity flags of the rows. Clients send them in the outer message, the inner one,
/// or both.
fn valid_data<'a>(
    field: &FieldSchema,
    outer: &'a [bool],
    inner: &'a [bool],
) -> Result<&'a [bool], Failure> {
    match (outer, inner) {
        (valid, []) | ([], valid) => Ok(valid),
        (a, b) if a == b => Ok(a),
        _ => Err(Failure::invalid(format!(
            "field {}: valid_data is given twice and differs",
            field.name
        ))),
    }
}

fn check_type(data: &FieldData, field: &FieldSchema) -> Result<(), Failure> {
    let declared = field.declared_type();
    let narrows = data.r#type == DataType::FLOAT_VECTOR.wire_number()
        && declared.vector().is_some_and(VectorType::is_half);
    if data.r#type == declared.wire_number() || narrows {
        return Ok(());
    }
    let given =
        DataType::name_of(data.r#type).map_or_else(|| data.r#type.to_string(), String::from);
    Err(Failure::invalid(format!(
        "field {}: data type mismatch[expected={declared}][actual={given}]",
        field.name
    )))
}

/// Refuses columns larger than [`MAX_COLUMN_BYTES`] before they are allocated.
fn check_size(field: &FieldSchema, rows: usize, row_bytes: usize) -> Result<(), Failure> {
    match rows.checked_mul(row_bytes) {
        Some(bytes) if bytes <= MAX_COLUMN_BYTES => Ok(()),
        _ => Err(Failure::invalid(format!(
            "field {}: {rows} rows of {row_bytes} bytes are more than {MAX_COLUMN_BYTES} bytes in one request, send fewer rows",
            field.name
        ))),
    }
}

/// Size in bytes of the largest vector with this many dimensions.
fn vector_bytes_max(dim: u32) -> usize {
    dim as usize * size_of::<f32>()
}

fn wrong_payload(field: &FieldSchema) -> Failure {
    Failure::invalid(format!(
        "field {}: the data is not that of {}",
        field.name,
        field.declared_type()
    ))
}

fn bad_row(field: &FieldSchema, row: usize, problem: impl std::fmt::Display) -> Failure {
    Failure::invalid(format!("{problem}[field={}][row number={row}]", field.name))
}

#[cfg(test)]
mod tests;
