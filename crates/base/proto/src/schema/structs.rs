//! Arrays of structs. Each field of one becomes an array among the fields of the collection.

use holdfast_types::{
    CollectionSchema, DataType, Failure, FieldId, FieldSchema, StructSchema, limits::MAX_FIELDS,
    schema::struct_field_name, stored_as::STORED_AS,
};

use super::{
    field::{check_distinct_keys, field_to_wire, read_field},
    name::check_field_name,
    stored_as,
};
use crate::{
    kv,
    milvus::{schema as wire, schema::DataType as Wire},
};

/// Converts and checks a struct. Its fields get the ids that follow `id`.
///
/// # Errors
/// `InvalidArgument`, with the struct or its field.
pub fn struct_to_domain(
    given: &wire::StructArrayFieldSchema,
    id: FieldId,
) -> Result<(StructSchema, Vec<FieldSchema>), Failure> {
    // Destructured, so that a new protobuf field does not compile until it is handled.
    let wire::StructArrayFieldSchema {
        field_id: _, // the server assigns it
        name,
        description,
        fields,
        type_params,
        nullable,
        external_field,
    } = given;
    if !external_field.is_empty() {
        return Err(super::field::unsupported(
            name,
            "a field of an external source",
        ));
    }
    check_field_name(name)?;
    check_distinct_keys(name, type_params)?;
    if kv::get(type_params, STORED_AS).is_some() {
        return Err(stored_as::in_struct(name));
    }
    if fields.is_empty() {
        return Err(Failure::invalid(format!(
            "struct array field {name} has no sub-fields"
        )));
    }
    if fields.len() >= MAX_FIELDS {
        return Err(Failure::invalid(format!(
            "maximum field's number should be limited to {MAX_FIELDS}, struct {name} has {}",
            fields.len()
        )));
    }
    let parent = StructSchema {
        id,
        name: name.clone(),
        description: description.clone(),
        nullable: *nullable,
        type_params: kv::to_domain(type_params),
    };
    let mut checked: Vec<FieldSchema> = Vec::with_capacity(fields.len());
    for (field, id) in fields.iter().zip(id.0 + 1..) {
        check_field_name(&field.name)?;
        check_type(field)?;
        check_roles(field, &parent)?;
        let field = FieldSchema {
            name: struct_field_name(name, &field.name),
            parent: Some(parent.id),
            nullable: *nullable,
            ..read_field(field, FieldId(id))?
        };
        check_against(&checked, &field)?;
        checked.push(field);
    }
    Ok((parent, checked))
}

/// The struct as clients see it: its fields have their short names.
#[must_use]
pub fn struct_to_wire(
    parent: &StructSchema,
    schema: &CollectionSchema,
) -> wire::StructArrayFieldSchema {
    let fields = schema.fields_of(parent.id).map(|field| wire::FieldSchema {
        name: field.short_name().to_owned(),
        ..field_to_wire(field)
    });
    let params = parent.type_params.iter();
    wire::StructArrayFieldSchema {
        field_id: parent.id.0,
        name: parent.name.clone(),
        description: parent.description.clone(),
        fields: fields.collect(),
        type_params: kv::to_wire(params.map(|(k, v)| (k.as_str(), v.as_str()))),
        nullable: parent.nullable,
        external_field: String::new(),
    }
}

fn check_type(field: &wire::FieldSchema) -> Result<(), Failure> {
    let name = &field.name;
    let given = field.data_type();
    let element = field.element_type();
    let problem = if ![Wire::Array, Wire::ArrayOfVector].contains(&given) {
        format!(
            "fields in StructArrayField must be Array or ArrayOfVector, field name = {name}, field type = {}",
            given.as_str_name()
        )
    } else if [Wire::Array, Wire::ArrayOfVector, Wire::ArrayOfStruct].contains(&element) {
        format!("nested array is not supported {name}")
    } else if DataType::from_wire(field.data_type, field.element_type).is_some() {
        return Ok(());
    } else if given == Wire::ArrayOfVector {
        format!(
            "Unsupported element type {} of ArrayOfVector field {name}, only fixed dimension vector types are supported",
            element.as_str_name()
        )
    } else if element == Wire::String {
        format!("field {name}: string data type not supported yet, please use VarChar type instead")
    } else {
        format!(
            "field {name}: element type {} is not supported",
            element.as_str_name()
        )
    };
    Err(Failure::invalid(problem))
}

fn check_roles(field: &wire::FieldSchema, parent: &StructSchema) -> Result<(), Failure> {
    let name = &field.name;
    let has_default = field.default_value.as_ref();
    for (is_asked, what) in [
        (field.is_primary_key, "primary key"),
        (field.auto_id, "autoID"),
        (field.is_partition_key, "partition key"),
        (field.is_clustering_key, "clustering key"),
        (field.is_function_output, "function output"),
        (
            has_default.is_some_and(|v| v.data.is_some()),
            "default value",
        ),
    ] {
        if is_asked {
            return Err(Failure::invalid(format!(
                "{what} is not supported for struct field, field name = {name}"
            )));
        }
    }
    if field.nullable && !parent.nullable {
        return Err(Failure::invalid(format!(
            "sub-field in non-nullable struct cannot be nullable individually, set nullable on the struct instead: structName={}, subFieldName={name}",
            parent.name
        )));
    }
    Ok(())
}

/// Checks a field against those of its struct that come before it.
fn check_against(before: &[FieldSchema], field: &FieldSchema) -> Result<(), Failure> {
    let name = field.short_name();
    if before.iter().any(|other| other.name == field.name) {
        return Err(Failure::invalid(format!(
            "duplicated field name {name} found in struct {}",
            field.top_name()
        )));
    }
    let expected = before.first().and_then(|first| first.max_capacity);
    match (field.max_capacity, expected) {
        (Some(own), Some(expected)) if own != expected => Err(Failure::invalid(format!(
            "all sub-fields in struct array field must have the same max_capacity: structName={}, subFieldName={name}, max_capacity={own}, expected={expected}",
            field.top_name()
        ))),
        _ => Ok(()),
    }
}
