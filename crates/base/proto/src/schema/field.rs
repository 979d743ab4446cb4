//! One field and its type parameters.

use std::{collections::HashSet, ops::RangeInclusive};

use holdfast_types::{
    Code, DataType, Failure, FieldId, FieldSchema, VectorType,
    limits::{MAX_ARRAY_CAPACITY, MAX_VARCHAR_LENGTH, MIN_DIM},
    stored_as::STORED_AS,
};

use super::{default_value, name::check_field_name, stored_as::stored_type};
use crate::{
    kv,
    milvus::{common::KeyValuePair, schema as wire, schema::DataType as Wire},
};

/// Converts and checks one field. [`super::check_fields`] checks the rules between fields.
///
/// # Errors
/// [`Code::InvalidArgument`] or [`Code::Unsupported`], with the field.
pub fn field_to_domain(field: &wire::FieldSchema, id: FieldId) -> Result<FieldSchema, Failure> {
    let name = &field.name;
    if field.data_type() == Wire::ArrayOfVector {
        return Err(Failure::invalid(format!(
            "array of vector can only be in the struct array field, field name: {name}"
        )));
    }
    if field.data_type() == Wire::ArrayOfStruct {
        return Err(Failure::invalid(format!(
            "Invalid field type, type:ArrayOfStruct, name:{name}: list it in struct_array_fields, or add it with AddCollectionStructField"
        )));
    }
    read_field(field, id)
}

/// Converts and checks a field of a collection or of a struct.
pub(super) fn read_field(field: &wire::FieldSchema, id: FieldId) -> Result<FieldSchema, Failure> {
    // Destructured, so that a new protobuf field does not compile until it is handled.
    let wire::FieldSchema {
        field_id: _, // the server assigns it
        name,
        is_primary_key,
        description,
        data_type,
        type_params,
        index_params: _, // superseded by CreateIndex; Milvus does not read them either
        auto_id,
        state: _, // only the server sets it
        element_type,
        default_value,
        is_dynamic,
        is_partition_key,
        is_clustering_key,
        nullable,
        is_function_output: _, // the functions of the schema say so
        external_field,
        type_schema,
        element_nullable,
    } = field;
    check_field_name(name)?;
    if *is_dynamic {
        return Err(Failure::invalid(format!(
            "field {name}: cannot explicitly set a field as a dynamic field"
        )));
    }
    if type_schema.is_some() {
        return Err(unsupported(name, "nested arrays"));
    }
    if *element_nullable {
        return Err(unsupported(
            name,
            "null elements of arrays (element_nullable)",
        ));
    }
    if !external_field.is_empty() {
        return Err(unsupported(name, "a field of an external source"));
    }

    type_name(name, "data_type", *data_type)?;
    check_distinct_keys(name, type_params)?;
    let Some(data_type) = DataType::from_wire(*data_type, *element_type) else {
        let element = type_name(name, "element_type", *element_type)?;
        return Err(Failure::invalid(format!(
            "field {name}: element type {element} is not supported"
        )));
    };
    let mut domain = FieldSchema {
        id,
        name: name.clone(),
        parent: None,
        description: description.clone(),
        dim: read_dim(name, data_type.element_or_self(), type_params)?,
        max_length: (*data_type.element_or_self() == DataType::VarChar)
            .then(|| read_max_length(name, type_params))
            .transpose()?,
        max_capacity: data_type
            .is_array()
            .then(|| read_max_capacity(name, type_params))
            .transpose()?,
        data_type: stored_type(name, data_type, type_params)?,
        is_primary: *is_primary_key,
        auto_id: *auto_id,
        is_partition_key: *is_partition_key,
        is_clustering_key: *is_clustering_key,
        nullable: *nullable,
        default: None,
        is_dynamic: false,
        type_params: kv::to_domain(type_params),
    };
    check_roles(&domain)?;
    check_text(&domain)?;
    if let Some(value) = default_value {
        domain.default = default_value::to_domain(value, &domain)?;
    }
    Ok(domain)
}

/// The field as clients see it.
#[must_use]
pub fn field_to_wire(field: &FieldSchema) -> wire::FieldSchema {
    // Releases up to 0.6.0 have stored this parameter like any unknown one, without an effect.
    let params = field.type_params.iter();
    let params = params.filter(|(key, _)| key != STORED_AS || field.is_rounded());
    wire::FieldSchema {
        field_id: field.id.0,
        name: field.name.clone(),
        is_primary_key: field.is_primary,
        description: field.description.clone(),
        data_type: field.declared_type().wire_number(),
        type_params: kv::to_wire(params.map(|(k, v)| (k.as_str(), v.as_str()))),
        auto_id: field.auto_id,
        element_type: field.data_type.element().map_or(0, DataType::wire_number),
        default_value: field
            .default
            .as_ref()
            .and_then(|value| default_value::to_wire(value, &field.data_type)),
        is_dynamic: field.is_dynamic,
        is_partition_key: field.is_partition_key,
        is_clustering_key: field.is_clustering_key,
        nullable: field.nullable,
        ..wire::FieldSchema::default()
    }
}

fn check_roles(field: &FieldSchema) -> Result<(), Failure> {
    let name = &field.name;
    let data_type = field.declared_type();
    let is_key_type = matches!(data_type, DataType::Int64 | DataType::VarChar);
    let problem = if field.is_primary && !is_key_type {
        format!(
            "the data type of primary key should be Int64 or VarChar, field {name} is {data_type}"
        )
    } else if field.is_primary && field.nullable {
        format!("primary field not support null, field name = {name}")
    } else if field.auto_id && !field.is_primary {
        format!("only primary field can specify AutoID with true, field name = {name}")
    } else if field.is_partition_key && field.is_primary {
        format!("the partition key field must not be primary field, field name = {name}")
    } else if field.is_partition_key && !is_key_type {
        format!(
            "the data type of partition key should be Int64 or VarChar, field {name} is {data_type}"
        )
    } else if field.is_partition_key && field.nullable {
        format!("partition key field not support nullable, field name = {name}")
    } else if field.is_clustering_key && !data_type.is_primitive() {
        format!("clustering key field {name} has unsupported data type {data_type}")
    } else {
        return Ok(());
    };
    Err(Failure::invalid(problem))
}

/// Checks the parameters that split texts into terms. Whether the analyzer itself is valid is for
/// the caller to check.
fn check_text(field: &FieldSchema) -> Result<(), Failure> {
    let name = &field.name;
    let data_type = field.declared_type();
    let has_several = field
        .type_params
        .iter()
        .any(|(key, _)| key == "multi_analyzer_params");
    let problem = if !field.enables_match() && !field.enables_analyzer() {
        return Ok(());
    } else if !data_type.is_text() {
        format!(
            "field {name}: enable_analyzer and enable_match are for VarChar, not for {data_type}: use VarChar or Text"
        )
    } else if !field.enables_analyzer() {
        format!(
            "field {name} which has enable_match or is input of BM25 function must also enable_analyzer"
        )
    } else if field.enables_match() && has_several {
        format!(
            "field {name}: enable_match needs one analyzer for all rows, not multi_analyzer_params (multi analyzer now only support for bm25, but now field {name} enable match)"
        )
    } else {
        return Ok(());
    };
    Err(Failure::invalid(problem))
}

/// The name of the type with this number, which must be supported.
fn type_name(name: &str, what: &str, number: i32) -> Result<&'static str, Failure> {
    /// The type `UUID`, which Milvus has added after the protocol in `proto/public`.
    const UUID: i32 = 31;
    if let Some(found) = DataType::name_of(number) {
        return Ok(found);
    }
    match Wire::try_from(number) {
        Err(_) if number == UUID => Err(unsupported(name, "UUID")),
        Ok(Wire::String) => Err(Failure::invalid(format!(
            "field {name}: string data type not supported yet, please use VarChar type instead"
        ))),
        Ok(Wire::None) if what == "element_type" => Err(Failure::invalid(format!(
            "field {name}: element data type None is not valid: {what} {number} is not a data type"
        ))),
        Ok(Wire::None) | Err(_) => Err(Failure::invalid(format!(
            "field {name}: {what} {number} is not a data type"
        ))),
        Ok(known) => Err(unsupported(name, known.as_str_name())),
    }
}

fn read_dim(
    name: &str,
    data_type: &DataType,
    params: &[KeyValuePair],
) -> Result<Option<u32>, Failure> {
    let given = kv::get(params, "dim");
    if *data_type == DataType::SPARSE_VECTOR && given.is_some() {
        return Err(Failure::invalid(format!(
            "dim should not be specified for sparse vector field {name}"
        )));
    }
    let Some(max) = data_type.vector().and_then(VectorType::dim_max) else {
        return Ok(None);
    };
    let Some(text) = given else {
        return Err(Failure::invalid(format!(
            "dimension is not defined in field type params of field {name}, check type param `dim` for vector field"
        )));
    };
    let is_binary = data_type.element_or_self() == &DataType::BINARY_VECTOR;
    let kind = if is_binary { "binary" } else { "float" };
    let refuse = |problem: String| Err(Failure::invalid(format!("invalid dimension: {problem}")));
    let dim = match text.trim().parse::<i64>() {
        Ok(dim) if dim < MIN_DIM.into() => {
            return refuse(format!(
                "{dim}. should be in range {MIN_DIM} ~ {max}[field={name}]"
            ));
        }
        Ok(dim) if is_binary && dim % 8 != 0 => {
            return refuse(format!(
                "{dim} of field {name}. binary vector dimension should be multiple of 8."
            ));
        }
        dim => dim.ok().and_then(|dim| u32::try_from(dim).ok()),
    };
    let Some(dim) = dim.filter(|dim| *dim <= max) else {
        return refuse(format!(
            "{text} of field {name}. {kind} vector dimension should be in range {MIN_DIM} ~ {max}"
        ));
    };
    Ok(Some(dim))
}

fn read_max_length(name: &str, params: &[KeyValuePair]) -> Result<u32, Failure> {
    bounded(
        name,
        "max_length",
        "the maximum length",
        ": invalid parameter; it counts bytes, not characters",
        params,
        1..=MAX_VARCHAR_LENGTH,
    )
}

fn read_max_capacity(name: &str, params: &[KeyValuePair]) -> Result<u32, Failure> {
    bounded(
        name,
        "max_capacity",
        "the maximum capacity",
        &format!(
            " (the maximum capacity specified for a Array should be in (0, {MAX_ARRAY_CAPACITY}])"
        ),
        params,
        1..=MAX_ARRAY_CAPACITY,
    )
}

fn bounded(
    name: &str,
    key: &str,
    what: &str,
    hint: &str,
    params: &[KeyValuePair],
    range: RangeInclusive<u32>,
) -> Result<u32, Failure> {
    let Some(text) = kv::get(params, key) else {
        return Err(Failure::invalid(match key {
            "max_capacity" => {
                format!("type param({key}) should be specified for array field {name}")
            }
            _ => format!("type param({key}) should be specified for the field({name})"),
        }));
    };
    text.trim()
        .parse::<u32>()
        .ok()
        .filter(|n| range.contains(n))
        .ok_or_else(|| {
            Failure::invalid(format!(
                "{what} specified for the field({name}) should be in ({}, {}], but got {text} instead{hint}",
                range.start() - 1,
                range.end()
            ))
        })
}

pub(super) fn check_distinct_keys(name: &str, params: &[KeyValuePair]) -> Result<(), Failure> {
    let mut seen = HashSet::new();
    for param in params {
        if !seen.insert(param.key.as_str()) {
            return Err(Failure::invalid(format!(
                "field {name}: duplicated type param key {}",
                param.key
            )));
        }
    }
    Ok(())
}

pub(super) fn unsupported(name: &str, what: &str) -> Failure {
    Failure::new(
        Code::Unsupported,
        format!("field {name}: {what} is not built"),
    )
}
