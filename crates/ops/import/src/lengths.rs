//! Raises the `max_length` of an exported schema to that of its rows. An export has longer texts than
//! its schema allows if the limit was lowered after they were written.

use std::collections::HashMap;

use holdfast_proto::{
    kv,
    milvus::schema::{self as wire, FieldData, ScalarField, field_data::Field, scalar_field::Data},
};
use holdfast_types::{
    CollectionSchema, DataType,
    limits::MAX_VARCHAR_LENGTH,
    schema::{split_struct_field_name, struct_field_name},
};

const MAX_LENGTH: &str = "max_length";

/// The bytes of the longest text of each field.
#[derive(Default)]
pub(crate) struct Lengths(HashMap<String, usize>);

impl Lengths {
    pub(crate) fn measure(&mut self, columns: &[FieldData]) {
        for column in columns {
            let name = &column.field_name;
            if let Some(Field::StructArrays(members)) = &column.field {
                for member in &members.fields {
                    self.note(member_name(name, &member.field_name), member);
                }
            } else {
                self.note(name.clone(), column);
            }
        }
    }

    /// Raises the limits that are too low, and returns a note for each.
    pub(crate) fn make_room(&self, schema: &mut wire::CollectionSchema) -> Vec<String> {
        let mut notes = Vec::new();
        for field in &mut schema.fields {
            notes.extend(self.raise(&field.name.clone(), field));
        }
        for parent in &mut schema.struct_array_fields {
            for member in &mut parent.fields {
                notes.extend(self.raise(&member_name(&parent.name, &member.name), member));
            }
        }
        notes
    }

    fn note(&mut self, name: String, column: &FieldData) {
        if let Some(Field::Scalars(values)) = &column.field {
            let known = self.0.entry(name).or_default();
            *known = longest(values).max(*known);
        }
    }

    fn raise(&self, name: &str, field: &mut wire::FieldSchema) -> Option<String> {
        let data_type = DataType::from_wire(field.data_type, field.element_type)?;
        let longest = *self.0.get(name)?;
        let limit: usize = kv::get(&field.type_params, MAX_LENGTH)?.parse().ok()?;
        if *data_type.element_or_self() != DataType::VarChar || longest <= limit {
            return None;
        }
        field.type_params.retain(|it| it.key != MAX_LENGTH);
        let raised = kv::pair(MAX_LENGTH, longest.to_string());
        field.type_params.push(raised);
        Some(format!(
            "Field {name} gets the max_length {longest} instead of {limit}, because the export has longer texts. alter_collection_field can lower it again."
        ))
    }
}

/// The schema with the highest `max_length` for all fields that have one.
pub(crate) fn without_limits(schema: &CollectionSchema) -> CollectionSchema {
    let mut schema = schema.clone();
    for field in &mut schema.fields {
        if *field.data_type.element_or_self() == DataType::VarChar {
            field.max_length = Some(MAX_VARCHAR_LENGTH);
            field.type_params.retain(|(key, _)| key != MAX_LENGTH);
        }
    }
    schema
}

/// The name `STRUCT[FIELD]`, whether `member` has that form already or not.
fn member_name(parent: &str, member: &str) -> String {
    let own = split_struct_field_name(member).map_or(member, |(_, own)| own);
    struct_field_name(parent, own)
}

fn longest(values: &ScalarField) -> usize {
    let found = match &values.data {
        Some(Data::StringData(texts)) => texts.data.iter().map(String::len).max(),
        Some(Data::ArrayData(lists)) => lists.data.iter().map(longest).max(),
        _ => None,
    };
    found.unwrap_or(0)
}
