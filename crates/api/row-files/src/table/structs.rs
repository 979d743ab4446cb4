//! Converts Arrow lists of structs, whose members match their fields' types, directly into the
//! columns of an insert.

use arrow_array::{Array, ArrayRef, ListArray, cast::AsArray};
use holdfast_proto::{
    field_data::struct_data,
    milvus::schema::{FieldData, ScalarField, VectorField, field_data::Field},
    schema::struct_to_wire,
};
use holdfast_types::{CollectionSchema, FieldSchema, StructSchema};

use super::column::{self, WrongValue, items, wrong};
use crate::names::shown;

/// The values of a struct. `None` for a column that can't be copied.
pub(super) fn convert(
    parent: &StructSchema,
    schema: &CollectionSchema,
    column: &ArrayRef,
) -> Option<Result<FieldData, WrongValue>> {
    let lists = column.as_list_opt::<i32>()?;
    let members = lists.values().as_struct_opt()?.column_names();
    let fields = schema.fields_of(parent.id);
    let known: Vec<&str> = fields.clone().map(FieldSchema::short_name).collect();
    if let Some(other) = members.iter().find(|name| !known.contains(name)) {
        let problem = format!("the struct has no field {}", shown(other));
        return Some(Err(wrong(0, problem)));
    }
    if let Some(missing) = known.iter().find(|name| !members.contains(name)) {
        return Some(Err(wrong(0, format!("field {missing} is missing"))));
    }
    if members.len() > known.len() {
        return Some(Err(wrong(0, "a field of the struct is there twice")));
    }
    let valid: Vec<bool> = (0..lists.len()).map(|row| lists.is_valid(row)).collect();
    if let (false, Some(row)) = (parent.nullable, valid.iter().position(|valid| !valid)) {
        return Some(Err(wrong(row, "it can't be null")));
    }
    let values = fields.map(|field| elements(&field.element(), lists).transpose());
    let values: Result<Vec<_>, WrongValue> = values.collect::<Option<_>>()?;
    Some(values.map(|values| struct_data(&struct_to_wire(parent, schema), values, &valid)))
}

/// The elements of one struct member, for each non-null row. `None` if they can't be copied
/// directly.
fn elements(field: &FieldSchema, lists: &ListArray) -> Result<Option<Vec<Field>>, WrongValue> {
    let mut rows = Vec::with_capacity(lists.len());
    for row in (0..lists.len()).filter(|row| lists.is_valid(*row)) {
        let structs = items(lists, row)?;
        if structs.is_empty() {
            rows.push(if field.data_type.is_vector() {
                Field::Vectors(VectorField::default())
            } else {
                Field::Scalars(ScalarField::default())
            });
            continue;
        }
        let member = structs.as_struct().column_by_name(field.short_name());
        let Some(copied) = member.and_then(|member| column::convert(field, member, false)) else {
            return Ok(None);
        };
        let copied = copied.map_err(|WrongValue { row: at, problem }| {
            wrong(
                row,
                format!("element {at}: {}: {problem}", field.short_name()),
            )
        })?;
        rows.extend(copied.field);
    }
    Ok(Some(rows))
}
