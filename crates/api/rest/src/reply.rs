//! Answers to requests that succeeded: `{"code": 0, "data": …}`.

use axum::{
    Json,
    response::{IntoResponse, Response},
};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;

/// What a route answers with.
pub(crate) trait Reply: Send {
    fn respond(self) -> Response;
    /// Describes the answer in the OpenAPI document.
    fn schema(generator: &mut SchemaGenerator) -> Schema;
}

/// A small answer.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "AnswerWith{T}")]
pub(crate) struct Done<T> {
    /// 0 for success.
    code: i32,
    data: T,
    /// Always 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    cost: Option<i32>,
}

impl<T> Done<T> {
    pub(crate) fn new(data: T) -> Self {
        Self {
            code: 0,
            data,
            cost: None,
        }
    }

    /// An answer to a call that reads or writes rows.
    pub(crate) fn with_cost(data: T) -> Self {
        Self {
            cost: Some(0),
            ..Self::new(data)
        }
    }
}

impl<T: Serialize + JsonSchema + Send> Reply for Done<T> {
    fn respond(self) -> Response {
        Json(self).into_response()
    }

    fn schema(generator: &mut SchemaGenerator) -> Schema {
        generator.subschema_for::<Self>()
    }
}

/// No data: `{}`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Nothing {}

impl Done<Nothing> {
    pub(crate) fn nothing() -> Self {
        Self::new(Nothing {})
    }
}

/// Whether something exists.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Has {
    pub(crate) has: bool,
}

/// The number of rows.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RowCount {
    pub(crate) row_count: i64,
}

impl RowCount {
    /// Reads the row count from the statistics of a gRPC response.
    pub(crate) fn of(stats: &[holdfast_proto::milvus::common::KeyValuePair]) -> Self {
        let count = holdfast_proto::kv::get(stats, "row_count").unwrap_or("0");
        Self {
            row_count: count.parse().unwrap_or(0),
        }
    }
}

/// A key with its value, as answers list them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Pair {
    key: String,
    value: String,
}

/// Key-value pairs of a gRPC answer.
pub(crate) fn pairs(pairs: Vec<holdfast_proto::milvus::common::KeyValuePair>) -> Vec<Pair> {
    let pairs = pairs.into_iter();
    pairs
        .map(|p| Pair {
            key: p.key,
            value: p.value,
        })
        .collect()
}

/// The header of an answer that is written piece by piece.
pub(crate) const JSON: (&str, &str) = ("content-type", "application/json");
