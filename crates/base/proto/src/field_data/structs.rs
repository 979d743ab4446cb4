//! Arrays of structs in requests, and the arrays of vectors in them.

use std::sync::Arc;

use arrow_array::{Array, ArrayRef, ListArray, cast::AsArray};
use arrow_buffer::OffsetBuffer;
use arrow_schema::DataType as Arrow;
use holdfast_types::{
    CollectionSchema, Failure, FieldId, FieldSchema, StructSchema, VectorType, columns::arrow_type,
};

use super::{
    bad_row, check_size, presence::Presence, to_column, valid_data, vector, wrong_payload,
};
use crate::milvus::schema::{
    ArrayArray, DataType as Wire, FieldData, FloatArray, ScalarField, StructArrayField,
    StructArrayFieldSchema, VectorArray, VectorField, field_data::Field, scalar_field,
    vector_field::Data,
};

/// Converts a request's struct data to one column of `rows` rows for each of the struct's fields.
/// Returns no columns if the data is empty, which is how some clients omit a struct.
///
/// # Errors
/// As [`to_column`], and if the fields are not those of the struct, or differ in which rows are null
/// or in the number of elements of a row.
pub fn struct_to_columns(
    data: FieldData,
    parent: &StructSchema,
    schema: &CollectionSchema,
    rows: usize,
) -> Result<Vec<(FieldId, ArrayRef)>, Failure> {
    let name = &parent.name;
    let Some(Field::StructArrays(given)) = data.field else {
        return Err(Failure::invalid(format!(
            "field {name}: the data is not that of ArrayOfStruct"
        )));
    };
    let fields = schema.fields_of(parent.id);
    let found = given.fields.len();
    let expected = fields.clone().count();
    if found != expected {
        return Err(Failure::invalid(format!(
            "length of fields of struct field mismatch length of the fields in schema, fieldName: {name}, fieldData fields length:{found}, schema fields length:{expected}"
        )));
    }
    let is_empty = |child: &FieldData| child.field.is_none() && child.valid_data.is_empty();
    if data.valid_data.is_empty() && given.fields.iter().all(is_empty) {
        return Ok(Vec::new());
    }
    let mut columns: Vec<(&FieldSchema, ArrayRef)> = Vec::with_capacity(found);
    for mut child in given.fields {
        let short = &child.field_name;
        let mut named = fields.clone();
        let Some(field) = named.find(|f| f.short_name() == short || f.name == *short) else {
            return Err(Failure::invalid(format!(
                "sub-field '{short}' not found in struct schema '{name}'"
            )));
        };
        if columns.iter().any(|(other, _)| other.id == field.id) {
            return Err(Failure::invalid(format!(
                "duplicated sub-field '{short}' in struct '{name}'"
            )));
        }
        child.valid_data = valid_data(field, &data.valid_data, &child.valid_data)?.to_vec();
        let column = to_column(child, field, rows)?;
        if let Some((first, of_first)) = columns.first() {
            check_same_shape((*first, of_first.as_list()), (field, column.as_list()))?;
        }
        columns.push((field, column));
    }
    Ok(columns.into_iter().map(|(f, c)| (f.id, c)).collect())
}

/// Builds the request data of a struct. `values` has one list per field of the struct, with the
/// elements of each row that is `valid`.
#[must_use]
pub fn struct_data(
    parent: &StructArrayFieldSchema,
    values: Vec<Vec<Field>>,
    valid: &[bool],
) -> FieldData {
    let valid = if valid.contains(&false) { valid } else { &[] };
    let fields = parent.fields.iter().zip(values).map(|(field, rows)| {
        let mut scalars = Vec::new();
        let mut vectors = Vec::new();
        for row in rows {
            match row {
                Field::Scalars(elements) => scalars.push(elements),
                Field::Vectors(elements) => vectors.push(elements),
                // Structs can't be nested. The check of the row count rejects this later.
                Field::StructArrays(_) => {}
            }
        }
        let element_type = field.element_type;
        let payload = if field.data_type() == Wire::ArrayOfVector {
            Field::Vectors(VectorField {
                data: Some(Data::VectorArray(VectorArray {
                    dim: 0,
                    data: vectors,
                    element_type,
                })),
                ..VectorField::default()
            })
        } else {
            Field::Scalars(ScalarField {
                data: Some(scalar_field::Data::ArrayData(ArrayArray {
                    data: scalars,
                    element_type,
                })),
                valid_data: Vec::new(),
            })
        };
        FieldData {
            r#type: field.data_type,
            field_name: field.name.clone(),
            field_id: field.field_id,
            is_dynamic: false,
            valid_data: valid.to_vec(),
            field: Some(payload),
        }
    });
    FieldData {
        r#type: Wire::ArrayOfStruct.into(),
        field_name: parent.name.clone(),
        field_id: parent.field_id,
        field: Some(Field::StructArrays(StructArrayField {
            fields: fields.collect(),
        })),
        ..FieldData::default()
    }
}

/// Checks that two fields of a struct are null in the same rows, and equally long in the others.
fn check_same_shape(
    (a, of_a): (&FieldSchema, &ListArray),
    (b, of_b): (&FieldSchema, &ListArray),
) -> Result<(), Failure> {
    let name = a.top_name();
    let a = a.short_name();
    let b = b.short_name();
    for row in 0..of_a.len() {
        let x = of_a.is_valid(row);
        let y = of_b.is_valid(row);
        if x != y {
            return Err(Failure::invalid(format!(
                "sub-field ValidData mismatch in struct '{name}' at row {row}: '{a}'={x}, '{b}'={y}"
            )));
        }
        let x = of_a.value_length(row);
        let y = of_b.value_length(row);
        if x != y {
            return Err(Failure::invalid(format!(
                "inconsistent struct element count in struct '{name}' at row {row}: '{a}' has {x}, '{b}' has {y}"
            )));
        }
    }
    Ok(())
}

/// The column of an array of vectors of this type.
pub(super) fn vector_arrays(
    kind: VectorType,
    data: FieldData,
    field: &FieldSchema,
    rows: usize,
) -> Result<ArrayRef, Failure> {
    let (arrays, inner) = match data.field {
        None => (VectorArray::default(), Vec::new()),
        Some(Field::Vectors(given)) => match given.data {
            None => (VectorArray::default(), given.valid_data),
            Some(Data::VectorArray(arrays)) => (arrays, given.valid_data),
            Some(_) => return Err(wrong_payload(field)),
        },
        Some(Field::Scalars(_) | Field::StructArrays(_)) => return Err(wrong_payload(field)),
    };
    let presence = Presence::new(field, rows, valid_data(field, &data.valid_data, &inner)?)?;
    let layout = presence.layout(arrays.data.len())?;
    check_size(field, rows, size_of::<i32>())?;
    let mut elements = Elements {
        field,
        kind,
        floats: Vec::new(),
        bytes: Vec::new(),
    };
    let mut lengths = Vec::with_capacity(rows);
    for (row, position) in layout.iter().enumerate() {
        let added = position.map_or(Ok(0), |at| elements.add(&arrays.data[at], arrays.dim));
        lengths.push(added.map_err(|problem| bad_row(field, row, problem))?);
    }
    drop(arrays);
    // Offsets are 32-bit. The size limit also keeps them from overflowing.
    check_size(field, 1, lengths.iter().sum())?;
    let offsets = OffsetBuffer::from_lengths(lengths);
    let element = field.element();
    let flat = Presence::of_elements(&element, &offsets);
    let values = vector::to_column(kind, None, elements.into_payload(), &flat)?;
    let Arrow::List(item) = arrow_type(field) else {
        return Err(wrong_payload(field));
    };
    match ListArray::try_new(item, offsets, values, presence.nulls()) {
        Ok(column) => Ok(Arc::new(column)),
        Err(e) => Err(Failure::internal(format!("field {}: {e}", field.name))),
    }
}

/// The vectors of all rows, one after the other: either as floats or as bytes.
struct Elements<'a> {
    field: &'a FieldSchema,
    kind: VectorType,
    floats: Vec<f32>,
    bytes: Vec<u8>,
}

impl Elements<'_> {
    /// Adds the vectors of a row, and returns their number. `stated` is the dimension that the
    /// request states for all rows, or 0.
    fn add(&mut self, row: &VectorField, stated: i64) -> Result<usize, String> {
        let name = &self.field.name;
        let dim = self.field.dim.unwrap_or(0);
        let takes_floats = self.kind == VectorType::Float || self.kind.is_half();
        let (len, width) = match (self.kind, &row.data) {
            (_, None) => return Ok(0),
            (_, Some(Data::FloatVector(given))) if takes_floats => {
                self.floats.extend_from_slice(&given.data);
                (given.data.len(), dim as usize)
            }
            (VectorType::Float16, Some(Data::Float16Vector(given)))
            | (VectorType::BFloat16, Some(Data::Bfloat16Vector(given)))
            | (VectorType::Int8, Some(Data::Int8Vector(given)))
            | (VectorType::Binary, Some(Data::BinaryVector(given))) => {
                self.bytes.extend_from_slice(given);
                (given.len(), self.kind.bytes(dim).unwrap_or(0))
            }
            (
                VectorType::Float
                | VectorType::Float16
                | VectorType::BFloat16
                | VectorType::Int8
                | VectorType::Binary
                | VectorType::Sparse,
                Some(_),
            ) => {
                return Err(format!(
                    "array of vector field '{name}' is illegal, array type mismatch: need {} array",
                    self.kind
                ));
            }
        };
        if !self.floats.is_empty() && !self.bytes.is_empty() {
            return Err("some rows have their vectors as floats, and others as bytes".to_owned());
        }
        if len == 0 {
            return Ok(0);
        }
        let is_wrong = |given: &i64| *given != 0 && *given != i64::from(dim);
        if let Some(given) = [row.dim, stated].into_iter().find(is_wrong) {
            return Err(format!(
                "the dim ({given}) of field data({name}) is not equal to schema dim ({dim})"
            ));
        }
        if !len.is_multiple_of(width) {
            return Err(format!(
                "payload length {len} is not divisible by vector width {width}: the vectors must have dim {dim}"
            ));
        }
        let count = len / width;
        let max = self.field.max_capacity.unwrap_or(0);
        if count > max as usize {
            return Err(format!(
                "the length ({count}) of array of vector field {name} exceeds max capacity ({max})"
            ));
        }
        Ok(count)
    }

    fn into_payload(self) -> Option<Data> {
        if !self.floats.is_empty() {
            return Some(Data::FloatVector(FloatArray { data: self.floats }));
        }
        let bytes = self.bytes.into();
        match self.kind {
            VectorType::Float16 => Some(Data::Float16Vector(bytes)),
            VectorType::BFloat16 => Some(Data::Bfloat16Vector(bytes)),
            VectorType::Int8 => Some(Data::Int8Vector(bytes)),
            VectorType::Binary => Some(Data::BinaryVector(bytes)),
            VectorType::Float | VectorType::Sparse => None,
        }
    }
}

#[cfg(test)]
mod tests;
