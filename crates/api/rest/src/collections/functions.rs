//! Functions that fill fields, or rank the hits of a search.

use holdfast_proto::milvus::{
    milvus,
    schema::{self, FunctionType},
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    call::Call,
    json::{self, Raw},
    refusal::Refusal,
    reply::{Done, Nothing},
};

/// A function.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Function {
    name: String,
    #[serde(default)]
    description: String,
    /// `BM25`, `TextEmbedding`, `Rerank` or `MinHash`, or its number.
    #[serde(rename = "type")]
    #[schemars(with = "serde_json::Value")]
    function_type: Box<serde_json::value::RawValue>,
    #[serde(default)]
    input_field_names: Vec<String>,
    #[serde(default)]
    pub(super) output_field_names: Vec<String>,
    #[serde(default)]
    params: Raw,
    /// The server assigns it.
    #[serde(default, rename = "id")]
    _id: Raw,
}

/// Functions that rank the hits of a search.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct FunctionScore {
    #[serde(default)]
    functions: Vec<Function>,
    #[serde(default)]
    params: Raw,
}

/// A function in gRPC form.
pub(super) fn function(function: &Function) -> Result<schema::FunctionSchema, Refusal> {
    let name = json::plain(function.function_type.get())?;
    let by_number = || FunctionType::try_from(name.parse::<i32>().ok()?).ok();
    let kind = FunctionType::from_str_name(&name).or_else(by_number);
    let kind = kind.ok_or_else(|| {
        Refusal::invalid(format!(
            "function {}: Unsupported function type: {name}",
            function.name
        ))
    })?;
    let params = json::pairs("params", &function.params);
    Ok(schema::FunctionSchema {
        name: function.name.clone(),
        description: function.description.clone(),
        r#type: kind.into(),
        input_field_names: function.input_field_names.clone(),
        output_field_names: function.output_field_names.clone(),
        params: params
            .map_err(|refusal| refusal.within(format_args!("function {}", function.name)))?,
        ..Default::default()
    })
}

/// Ranking functions in gRPC form.
pub(crate) fn function_score(score: &FunctionScore) -> Result<schema::FunctionScore, Refusal> {
    Ok(schema::FunctionScore {
        functions: score
            .functions
            .iter()
            .map(function)
            .collect::<Result<_, _>>()?,
        params: json::pairs("functionScore.params", &score.params)?,
    })
}

/// A function of a collection.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "CollectionFunction")]
#[serde(rename_all = "camelCase")]
pub(crate) struct OfCollection {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    /// The function that is changed, if its name changes too.
    #[serde(default)]
    function_name: String,
    function: Function,
}

pub(crate) async fn add(call: Call, request: OfCollection) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::AddCollectionFunctionRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        function_schema: Some(function(&request.function)?),
        ..Default::default()
    })
    .await
}

pub(crate) async fn alter(call: Call, request: OfCollection) -> Result<Done<Nothing>, Refusal> {
    let function = function(&request.function)?;
    let name = match request.function_name {
        name if name.is_empty() => function.name.clone(),
        name => name,
    };
    call.execute(milvus::AlterCollectionFunctionRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        function_name: name,
        function_schema: Some(function),
        ..Default::default()
    })
    .await
}

/// The name of a function of a collection.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "FunctionName")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Name {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    #[serde(alias = "FunctionName")]
    function_name: String,
}

pub(crate) async fn drop(call: Call, request: Name) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::DropCollectionFunctionRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        function_name: request.function_name,
        ..Default::default()
    })
    .await
}
