//! Schemas, fields and default values.

use bytes::Bytes;
use holdfast_proto::persisted::catalog as pb;
use holdfast_types::{
    CollectionSchema, DataType, Failure, FieldId, FieldSchema, FunctionId, FunctionKind,
    FunctionSchema, StructSchema, Value,
};
use prost::Message;

use super::{InvalidField, items, pairs_from_wire, pairs_to_wire, positive};

/// Encodes a schema as the catalog stores it, for messages that contain one.
#[must_use]
pub fn schema_to_bytes(schema: &CollectionSchema) -> Bytes {
    to_wire(schema).encode_to_vec().into()
}

/// Decodes the result of [`schema_to_bytes`].
///
/// # Errors
/// `InvalidArgument` with the path of the field that can't be understood.
pub fn schema_from_bytes(bytes: &[u8]) -> Result<CollectionSchema, Failure> {
    let wire = pb::Schema::decode(bytes).map_err(|e| Failure::invalid(e.to_string()))?;
    from_wire(wire).map_err(|e| Failure::invalid(e.to_string()))
}

/// Encodes a field as the catalog stores it, for messages that contain one.
#[must_use]
pub fn field_to_bytes(field: &FieldSchema) -> Bytes {
    field_to_wire(field).encode_to_vec().into()
}

/// Decodes the result of [`field_to_bytes`]. The field must have an id.
///
/// # Errors
/// `InvalidArgument` with the path of the field that can't be understood.
pub fn field_from_bytes(bytes: &[u8]) -> Result<FieldSchema, Failure> {
    let wire = pb::Field::decode(bytes).map_err(|e| Failure::invalid(e.to_string()))?;
    field_from_wire(wire).map_err(|e| Failure::invalid(e.to_string()))
}

/// Encodes a struct and its fields as the catalog stores them, for messages that contain one.
#[must_use]
pub fn struct_to_bytes(parent: &StructSchema, fields: &[FieldSchema]) -> Bytes {
    let wire = pb::Schema {
        fields: fields.iter().map(field_to_wire).collect(),
        structs: vec![struct_to_wire(parent)],
        ..pb::Schema::default()
    };
    wire.encode_to_vec().into()
}

/// Decodes the result of [`struct_to_bytes`].
///
/// # Errors
/// `InvalidArgument` with the path of the field that can't be understood.
pub fn struct_from_bytes(bytes: &[u8]) -> Result<(StructSchema, Vec<FieldSchema>), Failure> {
    let wire = pb::Schema::decode(bytes).map_err(|e| Failure::invalid(e.to_string()))?;
    let read = fields_from_wire(wire.fields, wire.structs);
    let (fields, structs) = read.map_err(|e| Failure::invalid(e.to_string()))?;
    match <[StructSchema; 1]>::try_from(structs) {
        Ok([parent]) if fields.iter().all(|f| f.parent.is_some()) => Ok((parent, fields)),
        _ => Err(Failure::invalid("it is not one struct with its fields")),
    }
}

/// Encodes a function as the catalog stores it, for messages that contain one.
#[must_use]
pub fn function_to_bytes(function: &FunctionSchema) -> Bytes {
    function_to_wire(function).encode_to_vec().into()
}

/// Decodes the result of [`function_to_bytes`]. Its fields may not exist yet, and it may have no id.
///
/// # Errors
/// `InvalidArgument` with the path of the field that can't be understood.
pub fn function_from_bytes(bytes: &[u8]) -> Result<FunctionSchema, Failure> {
    let wire = pb::Function::decode(bytes).map_err(|e| Failure::invalid(e.to_string()))?;
    function_from_wire(wire).map_err(|e| Failure::invalid(e.to_string()))
}

pub(super) fn to_wire(schema: &CollectionSchema) -> pb::Schema {
    let CollectionSchema {
        description,
        fields,
        structs,
        functions,
        enable_dynamic_field,
        version,
    } = schema;
    pb::Schema {
        description: description.clone(),
        fields: fields.iter().map(field_to_wire).collect(),
        structs: structs.iter().map(struct_to_wire).collect(),
        functions: functions.iter().map(function_to_wire).collect(),
        enable_dynamic_field: *enable_dynamic_field,
        version: *version,
    }
}

pub(super) fn from_wire(wire: pb::Schema) -> Result<CollectionSchema, InvalidField> {
    let pb::Schema {
        description,
        fields,
        enable_dynamic_field,
        version,
        functions,
        structs,
    } = wire;
    let (fields, structs) = fields_from_wire(fields, structs)?;
    // `CollectionSchema::primary` relies on this check.
    let primaries = fields.iter().filter(|f| f.is_primary).count();
    if primaries != 1 {
        return Err(InvalidField::new(
            "fields",
            format!("{primaries} primary keys"),
        ));
    }
    let functions = items("functions", functions, |f| {
        function_from_wire(f).and_then(|f| check_function(f, &fields))
    })?;
    Ok(CollectionSchema {
        description,
        fields,
        structs,
        functions,
        enable_dynamic_field,
        version,
    })
}

/// Fields, and the structs that some of them belong to.
fn fields_from_wire(
    fields: Vec<pb::Field>,
    structs: Vec<pb::Struct>,
) -> Result<(Vec<FieldSchema>, Vec<StructSchema>), InvalidField> {
    let fields = items("fields", fields, field_from_wire)?;
    let structs = items("structs", structs, |s| struct_from_wire(s, &fields))?;
    let fits = |field: &FieldSchema| match field.parent {
        Some(parent) => field.data_type.is_array() && structs.iter().any(|s| s.id == parent),
        None => !field.data_type.is_vector_array(),
    };
    match fields.iter().position(|field| !fits(field)) {
        None => Ok((fields, structs)),
        Some(i) => {
            let problem = "it is no struct, or does not fit the type";
            Err(InvalidField::new("parent", problem).within_item("fields", i))
        }
    }
}

fn struct_to_wire(parent: &StructSchema) -> pb::Struct {
    let StructSchema {
        id,
        name,
        description,
        nullable,
        type_params,
    } = parent;
    pb::Struct {
        id: id.0,
        name: name.clone(),
        description: description.clone(),
        nullable: *nullable,
        type_params: pairs_to_wire(type_params.iter().map(|(k, v)| (k, v))),
    }
}

fn struct_from_wire(
    wire: pb::Struct,
    fields: &[FieldSchema],
) -> Result<StructSchema, InvalidField> {
    let pb::Struct {
        id,
        name,
        description,
        nullable,
        type_params,
    } = wire;
    let id = FieldId(positive("id", id)?);
    if fields.iter().all(|field| field.parent != Some(id)) {
        return Err(InvalidField::new("id", "no field belongs to it"));
    }
    Ok(StructSchema {
        id,
        name,
        description,
        nullable,
        type_params: pairs_from_wire(type_params),
    })
}

fn function_to_wire(function: &FunctionSchema) -> pb::Function {
    let FunctionSchema {
        id,
        name,
        description,
        kind,
        input,
        output,
        params,
    } = function;
    pb::Function {
        id: id.0,
        name: name.clone(),
        description: description.clone(),
        input: input.0,
        output: output.0,
        kind: Some(match kind {
            // BM25 has no parameters.
            FunctionKind::Bm25 => pb::function::Kind::Bm25(pb::Bm25 {}),
            FunctionKind::MinHash => pb::function::Kind::MinHash(pb::MinHashFunction {
                params: pairs_to_wire(params.iter().map(|(k, v)| (k, v))),
            }),
            FunctionKind::TextEmbedding => pb::function::Kind::TextEmbedding(pb::TextEmbedding {
                params: pairs_to_wire(params.iter().map(|(k, v)| (k, v))),
            }),
        }),
    }
}

fn function_from_wire(wire: pb::Function) -> Result<FunctionSchema, InvalidField> {
    let pb::Function {
        id,
        name,
        description,
        input,
        output,
        kind,
    } = wire;
    let (kind, params) = match kind {
        None => return Err(InvalidField::new("kind", "absent or not known")),
        Some(pb::function::Kind::Bm25(pb::Bm25 {})) => (FunctionKind::Bm25, Vec::new()),
        Some(pb::function::Kind::MinHash(pb::MinHashFunction { params })) => {
            (FunctionKind::MinHash, pairs_from_wire(params))
        }
        Some(pb::function::Kind::TextEmbedding(pb::TextEmbedding { params })) => {
            (FunctionKind::TextEmbedding, pairs_from_wire(params))
        }
    };
    Ok(FunctionSchema {
        id: FunctionId(id),
        name,
        description,
        kind,
        input: FieldId(input),
        output: FieldId(output),
        params,
    })
}

/// Checks the types of a function's input and output, on which writes and searches rely.
fn check_function(
    function: FunctionSchema,
    fields: &[FieldSchema],
) -> Result<FunctionSchema, InvalidField> {
    positive("id", function.id.0)?;
    let output = match function.kind {
        FunctionKind::Bm25 => DataType::SPARSE_VECTOR,
        FunctionKind::TextEmbedding => DataType::FLOAT_VECTOR,
        FunctionKind::MinHash => DataType::BINARY_VECTOR,
    };
    let input = fields
        .iter()
        .find(|f| f.id == function.input && f.data_type.is_text());
    let input = input.map_or(DataType::VarChar, |f| f.data_type.clone());
    for (path, id, data_type) in [
        ("input", function.input, input),
        ("output", function.output, output),
    ] {
        let mut fields = fields.iter();
        if !fields.any(|f| f.id == id && *f.declared_type() == data_type) {
            let problem = format!("there is no field {id} of type {data_type}");
            return Err(InvalidField::new(path, problem));
        }
    }
    Ok(function)
}

fn field_to_wire(field: &FieldSchema) -> pb::Field {
    let FieldSchema {
        id,
        name,
        parent,
        description,
        data_type,
        dim,
        max_length,
        max_capacity,
        is_primary,
        auto_id,
        is_partition_key,
        is_clustering_key,
        nullable,
        default,
        is_dynamic,
        type_params,
    } = field;
    pb::Field {
        id: id.0,
        name: name.clone(),
        parent: parent.map(|parent| parent.0),
        description: description.clone(),
        data_type: data_type.wire_number(),
        element_type: data_type.element().map(DataType::wire_number),
        dim: *dim,
        max_length: *max_length,
        max_capacity: *max_capacity,
        is_primary: *is_primary,
        auto_id: *auto_id,
        is_partition_key: *is_partition_key,
        is_clustering_key: *is_clustering_key,
        nullable: *nullable,
        default: default.as_ref().map(value_to_wire),
        is_dynamic: *is_dynamic,
        type_params: pairs_to_wire(type_params.iter().map(|(k, v)| (k, v))),
    }
}

fn field_from_wire(wire: pb::Field) -> Result<FieldSchema, InvalidField> {
    let pb::Field {
        id,
        name,
        parent,
        description,
        data_type,
        element_type,
        dim,
        max_length,
        max_capacity,
        is_primary,
        auto_id,
        is_partition_key,
        is_clustering_key,
        nullable,
        default,
        is_dynamic,
        type_params,
    } = wire;
    // The column layout relies on these checks.
    let data_type = data_type_from_wire("data_type", data_type, element_type)?;
    let dim_fits = match (dim, data_type.element_or_self().is_dense_vector()) {
        (Some(dim), true) => (1..=holdfast_types::limits::MAX_BINARY_DIM).contains(&dim),
        (dim, is_dense) => dim.is_some() == is_dense,
    };
    if !dim_fits {
        return Err(InvalidField::new(
            "dim",
            format!("{dim:?} does not fit the type {data_type}"),
        ));
    }
    Ok(FieldSchema {
        id: FieldId(positive("id", id)?),
        name,
        parent: parent.map(FieldId),
        description,
        data_type,
        dim,
        max_length,
        max_capacity,
        is_primary,
        auto_id,
        is_partition_key,
        is_clustering_key,
        nullable,
        default: default
            .map(value_from_wire)
            .transpose()
            .map_err(|e| e.within("default"))?,
        is_dynamic,
        type_params: pairs_from_wire(type_params),
    })
}

pub(super) fn data_type_from_wire(
    path: &str,
    number: i32,
    element: Option<i32>,
) -> Result<DataType, InvalidField> {
    let known = |path, number| {
        DataType::name_of(number)
            .ok_or_else(|| InvalidField::new(path, format!("data type {number} is not known")))
    };
    let name = known(path, number)?;
    element.map(|e| known("element_type", e)).transpose()?;
    let problem = match DataType::from_wire(number, element.unwrap_or(0)) {
        Some(found) if found.is_array() == element.is_some() => return Ok(found),
        None if element.is_some() => "not a scalar".to_owned(),
        Some(_) | None => format!("present or absent against the type {name}"),
    };
    Err(InvalidField::new("element_type", problem))
}

fn value_to_wire(value: &Value) -> pb::Value {
    use pb::value::Value as Wire;
    let value = match value {
        Value::Null => Wire::Null(pb::Null {}),
        Value::Bool(b) => Wire::Bool(*b),
        Value::Int(i) => Wire::Int(*i),
        Value::Float(x) => Wire::Float(*x),
        Value::Str(s) => Wire::Str(s.clone()),
        Value::List(values) => Wire::List(pb::List {
            values: values.iter().map(value_to_wire).collect(),
        }),
    };
    pb::Value { value: Some(value) }
}

/// The depth of nested lists is limited by the decoder, which accepts protobuf messages up to 100
/// deep.
fn value_from_wire(wire: pb::Value) -> Result<Value, InvalidField> {
    use pb::value::Value as Wire;
    let pb::Value { value } = wire;
    Ok(match value {
        None => return Err(InvalidField::new("value", "absent")),
        Some(Wire::Null(pb::Null {})) => Value::Null,
        Some(Wire::Bool(b)) => Value::Bool(b),
        Some(Wire::Int(i)) => Value::Int(i),
        Some(Wire::Float(x)) => Value::Float(x),
        Some(Wire::Str(s)) => Value::Str(s),
        Some(Wire::List(pb::List { values })) => Value::List(
            values
                .into_iter()
                .enumerate()
                .map(|(i, v)| value_from_wire(v).map_err(|e| e.within_item("list", i)))
                .collect::<Result<_, _>>()?,
        ),
    })
}
