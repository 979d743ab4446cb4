//! The REST route that describes a collection.

use holdfast_proto::milvus::{
    common::ConsistencyLevel,
    milvus,
    schema::{
        DataType, FieldSchema, FunctionSchema, StructArrayFieldSchema, ValueField,
        value_field::Data,
    },
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    call::Call,
    collections::Collection,
    indexes,
    refusal::Refusal,
    reply::{Done, Pair, pairs},
};

/// A collection.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "CollectionDescription")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Description {
    collection_name: String,
    #[serde(rename = "collectionID")]
    collection_id: i64,
    description: String,
    /// Whether the server generates the primary keys.
    auto_id: bool,
    fields: Vec<Field>,
    struct_fields: Vec<Struct>,
    functions: Vec<Function>,
    aliases: Vec<String>,
    indexes: Vec<Index>,
    /// `LoadStateNotLoad`, `LoadStateLoading` or `LoadStateLoaded`.
    load: &'static str,
    /// In Unix milliseconds.
    created_time: u64,
    shards_num: i32,
    partitions_num: i64,
    consistency_level: &'static str,
    enable_dynamic_field: bool,
    /// Whether each row belongs to a namespace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    enable_namespace: bool,
    properties: Vec<Pair>,
}

/// A field of a collection.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "FieldDescription")]
#[serde(rename_all = "camelCase")]
struct Field {
    id: i64,
    name: String,
    description: String,
    #[serde(rename = "type")]
    data_type: &'static str,
    /// Of lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    element_type: Option<&'static str>,
    primary_key: bool,
    partition_key: bool,
    clustering_key: bool,
    auto_id: bool,
    nullable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    default_value: Option<Value>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_function_output: bool,
    params: Vec<Pair>,
}

/// An array of structs of a collection.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "StructFieldDescription")]
struct Struct {
    id: i64,
    name: String,
    description: String,
    /// `ArrayOfStruct`.
    #[serde(rename = "type")]
    data_type: &'static str,
    nullable: bool,
    fields: Vec<Field>,
    params: Vec<Pair>,
}

/// A function of a collection.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "FunctionDescription")]
#[serde(rename_all = "camelCase")]
struct Function {
    id: i64,
    name: String,
    description: String,
    #[serde(rename = "type")]
    function_type: i32,
    input_field_names: Vec<String>,
    output_field_names: Vec<String>,
    params: Vec<Pair>,
}

/// An index of a collection.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "IndexOfCollection")]
#[serde(rename_all = "camelCase")]
struct Index {
    index_name: String,
    field_name: String,
    metric_type: String,
}

/// Describes a collection.
pub(crate) async fn describe(
    call: Call,
    request: Collection,
) -> Result<Done<Description>, Refusal> {
    let found = call.grpc(milvus::DescribeCollectionRequest {
        db_name: request.db_name.clone(),
        collection_name: request.collection_name.clone(),
        ..Default::default()
    });
    let found = found.await?;
    let load = call.grpc(milvus::GetLoadStateRequest {
        db_name: request.db_name.clone(),
        collection_name: request.collection_name.clone(),
        ..Default::default()
    });
    // A past state, `name@time`, needs no loading, and only its schema is known.
    let mut state = "LoadStateLoaded";
    let mut indexes = Vec::new();
    if !request.collection_name.contains('@') {
        state = load.await?.state().as_str_name();
        indexes = indexes::all(&call, &request.db_name, &request.collection_name).await?;
    }
    let indexes = indexes.into_iter().map(|index| Index {
        metric_type: indexes::param(&index, "metric_type"),
        index_name: index.index_name,
        field_name: index.field_name,
    });
    let consistency_level = ConsistencyLevel::try_from(found.consistency_level);
    let schema = found.schema.unwrap_or_default();
    let auto_id = schema.fields.iter().any(|field| field.auto_id);
    let fields = schema.fields.into_iter().filter(|field| !field.is_dynamic);
    let structs = schema.struct_array_fields.into_iter();
    Ok(Done::new(Description {
        collection_name: found.collection_name,
        collection_id: found.collection_id,
        description: schema.description,
        auto_id,
        fields: fields.map(Field::from).collect(),
        struct_fields: structs.map(Struct::from).collect(),
        functions: schema.functions.into_iter().map(Function::from).collect(),
        aliases: found.aliases,
        indexes: indexes.collect(),
        load: state,
        created_time: found.created_utc_timestamp,
        shards_num: found.shards_num,
        partitions_num: found.num_partitions,
        consistency_level: consistency_level.map_or("", |level| level.as_str_name()),
        enable_dynamic_field: schema.enable_dynamic_field,
        enable_namespace: schema.enable_namespace,
        properties: pairs(found.properties),
    }))
}

impl From<FieldSchema> for Field {
    fn from(field: FieldSchema) -> Self {
        let data_type = field.data_type();
        Self {
            id: field.field_id,
            data_type: data_type.as_str_name(),
            element_type: [DataType::Array, DataType::ArrayOfVector]
                .contains(&data_type)
                .then(|| field.element_type().as_str_name()),
            name: field.name,
            description: field.description,
            primary_key: field.is_primary_key,
            partition_key: field.is_partition_key,
            clustering_key: field.is_clustering_key,
            auto_id: field.auto_id,
            nullable: field.nullable,
            default_value: field.default_value.and_then(default_value),
            is_function_output: field.is_function_output,
            params: pairs(field.type_params),
        }
    }
}

impl From<StructArrayFieldSchema> for Struct {
    fn from(parent: StructArrayFieldSchema) -> Self {
        Self {
            id: parent.field_id,
            name: parent.name,
            description: parent.description,
            data_type: DataType::ArrayOfStruct.as_str_name(),
            nullable: parent.nullable,
            fields: parent.fields.into_iter().map(Field::from).collect(),
            params: pairs(parent.type_params),
        }
    }
}

impl From<FunctionSchema> for Function {
    fn from(function: FunctionSchema) -> Self {
        Self {
            id: function.id,
            name: function.name,
            description: function.description,
            function_type: function.r#type,
            input_field_names: function.input_field_names,
            output_field_names: function.output_field_names,
            params: pairs(function.params),
        }
    }
}

/// A default value in the form in which Milvus shows it.
fn default_value(value: ValueField) -> Option<Value> {
    let (name, value) = match value.data? {
        Data::BoolData(value) => ("BoolData", json!(value)),
        Data::IntData(value) => ("IntData", json!(value)),
        Data::LongData(value) => ("LongData", json!(value)),
        Data::FloatData(value) => ("FloatData", json!(value)),
        Data::DoubleData(value) => ("DoubleData", json!(value)),
        Data::StringData(value) => ("StringData", json!(value)),
        _ => return None,
    };
    Some(json!({ "Data": { name: value } }))
}
