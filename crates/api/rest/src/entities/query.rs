//! The REST routes that fetch rows by filter or by primary key.

use std::collections::HashMap;

use holdfast_proto::{
    kv::pair,
    milvus::{milvus, schema::TemplateValue},
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    call::Call,
    entities::{consistency, primary, rows::RowsReply, schema, templates},
    grpc::Encoded,
    json::Raw,
    refusal::Refusal,
};

/// The output field that asks for the number of rows.
const COUNT: &str = "count(*)";

fn default_limit() -> i64 {
    100
}

fn all_fields() -> Vec<String> {
    vec!["*".to_owned()]
}

/// Which rows to return, and what of them.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Query {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    /// The tenant, in a collection with namespaces.
    #[serde(default)]
    #[serde(alias = "namespaceName")]
    namespace: Option<String>,
    #[serde(default)]
    partition_names: Vec<String>,
    #[serde(default)]
    filter: String,
    /// Values for the placeholders of the filter.
    #[serde(default)]
    expr_params: Raw,
    /// Fields, or aggregates such as `count(*)` and `sum(price)`.
    #[serde(default = "all_fields")]
    output_fields: Vec<String>,
    /// 0 for no limit.
    #[serde(default = "default_limit")]
    limit: i64,
    #[serde(default)]
    offset: i64,
    /// What rows are sorted by, each like `price:desc`.
    #[serde(default)]
    order_by_fields: Vec<String>,
    /// The fields whose values are the groups of the aggregates.
    #[serde(default)]
    group_by_fields: Vec<String>,
    /// `Strong`, `Session`, `Bounded` or `Eventually`.
    #[serde(default)]
    consistency_level: Option<String>,
}

/// Returns the rows that pass a filter.
pub(crate) async fn query(call: Call, request: Query) -> Result<RowsReply, Refusal> {
    // The default limit would make the count of all rows an error.
    let is_count = |name: &String| name.trim().eq_ignore_ascii_case(COUNT);
    let counts = request.group_by_fields.is_empty() && request.output_fields.iter().any(is_count);
    let mut params = Vec::new();
    for (key, fields) in [
        ("order_by_fields", &request.order_by_fields),
        ("group_by_fields", &request.group_by_fields),
    ] {
        if !fields.is_empty() {
            params.push(pair(key, fields.join(",")));
        }
    }
    if request.offset != 0 {
        params.push(pair("offset", request.offset.to_string()));
    }
    if request.limit != 0 && !counts {
        params.push(pair("limit", request.limit.to_string()));
    }
    let (level, is_default) = consistency(request.consistency_level.as_deref())?;
    let values = templates::templates(&request.expr_params)?;
    answer(
        &call,
        &milvus::QueryRequest {
            db_name: request.db_name,
            collection_name: request.collection_name,
            namespace: request.namespace,
            partition_names: request.partition_names,
            expr: request.filter,
            expr_template_values: values,
            output_fields: request.output_fields,
            query_params: params,
            consistency_level: level.into(),
            use_default_consistency: is_default,
            ..Default::default()
        },
    )
    .await
}

/// Which rows to return, by their primary keys.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Get {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    /// The tenant, in a collection with namespaces.
    #[serde(default)]
    #[serde(alias = "namespaceName")]
    namespace: Option<String>,
    #[serde(default)]
    partition_names: Vec<String>,
    /// One more partition.
    #[serde(default)]
    partition_name: String,
    /// One primary key, or a list.
    #[schemars(with = "serde_json::Value")]
    id: Box<serde_json::value::RawValue>,
    #[serde(default = "all_fields")]
    output_fields: Vec<String>,
    /// `Strong`, `Session`, `Bounded` or `Eventually`.
    #[serde(default)]
    consistency_level: Option<String>,
}

/// Returns the rows with these keys.
pub(crate) async fn get(call: Call, mut request: Get) -> Result<RowsReply, Refusal> {
    if !request.partition_name.is_empty() {
        request.partition_names.push(request.partition_name);
    }
    let schema = schema(&call, &request.db_name, &request.collection_name).await?;
    let (expr, values): (String, HashMap<String, TemplateValue>) =
        templates::by_key(primary(&schema)?, request.id.get())?;
    let (level, is_default) = consistency(request.consistency_level.as_deref())?;
    answer(
        &call,
        &milvus::QueryRequest {
            db_name: request.db_name,
            collection_name: request.collection_name,
            namespace: request.namespace,
            partition_names: request.partition_names,
            expr,
            expr_template_values: values,
            output_fields: request.output_fields,
            consistency_level: level.into(),
            use_default_consistency: is_default,
            ..Default::default()
        },
    )
    .await
}

async fn answer(call: &Call, request: &milvus::QueryRequest) -> Result<RowsReply, Refusal> {
    let (found, memory) = call.fetch(Encoded::new(request)?).await?;
    RowsReply::of_query(call, found, memory).await
}
