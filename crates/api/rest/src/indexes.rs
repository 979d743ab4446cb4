//! The REST routes for indexes.

use holdfast_proto::{
    kv::{self, pair},
    milvus::{common::KeyValuePair, milvus, schema::FieldSchema},
};
use holdfast_types::{Metric, VectorType};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    call::Call,
    collections::Collection,
    json::{self, Raw},
    refusal::Refusal,
    reply::{Done, Nothing},
};

/// Milvus's error code for an index that is not found.
const NOT_FOUND: i32 = 700;

/// An index to be created.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Index {
    pub(crate) field_name: String,
    #[serde(default)]
    index_name: String,
    #[serde(default)]
    metric_type: String,
    #[serde(default, alias = "index_type")]
    index_type: String,
    /// Parameters of the index type, like `{"M": 16, "efConstruction": 200}`.
    #[serde(default)]
    params: Raw,
}

impl Index {
    /// The default index on a vector field.
    pub(crate) fn on_vectors(field: &str) -> Self {
        Self {
            field_name: field.to_owned(),
            index_name: field.to_owned(),
            metric_type: String::new(),
            index_type: String::new(),
            params: None,
        }
    }

    /// Sets the metric, unless the index names one.
    pub(crate) fn default_metric(&mut self, metric: &str) -> Result<(), Refusal> {
        let inner = json::pairs("params", &self.params)?;
        if self.metric_type.is_empty() && kv::get(&inner, "metric_type").is_none() {
            metric.clone_into(&mut self.metric_type);
        }
        Ok(())
    }

    /// Refuses what is invalid for any index type, before anything is created.
    pub(crate) fn check(&self, field: &FieldSchema) -> Result<(), Refusal> {
        json::pairs("params", &self.params)?;
        let vectors = VectorType::from_wire(field.data_type);
        let Some(data_type) = vectors.filter(|_| !self.metric_type.is_empty()) else {
            return Ok(());
        };
        let metric = self.metric_type.parse::<Metric>();
        match metric.map_err(|unknown| Refusal::invalid(unknown.to_string()))? {
            metric if metric.applies_to(data_type) => Ok(()),
            metric => Err(Refusal::invalid(format!(
                "metricType: {metric} does not apply to field {} of type {data_type}",
                field.name
            ))),
        }
    }

    /// Builds the gRPC request that creates the index.
    pub(crate) fn to_request(
        &self,
        database: &str,
        collection: &str,
    ) -> Result<milvus::CreateIndexRequest, Refusal> {
        let mut params = Vec::new();
        let inner = json::pairs("params", &self.params)?;
        let index_type = match &*self.index_type {
            "" => kv::get(&inner, "index_type").unwrap_or_default(),
            named => named,
        };
        for (key, value) in [
            ("index_type", index_type),
            ("metric_type", &*self.metric_type),
        ] {
            if !value.is_empty() {
                params.push(pair(key, value));
            }
        }
        if let Some(inner) = &self.params {
            params.push(pair("params", inner.get()));
        }
        Ok(milvus::CreateIndexRequest {
            db_name: database.to_owned(),
            collection_name: collection.to_owned(),
            field_name: self.field_name.clone(),
            index_name: self.index_name.clone(),
            extra_params: params,
            ..Default::default()
        })
    }
}

/// Indexes to be created.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "NewIndexes")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Create {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    index_params: Vec<Index>,
}

/// Creates indexes. If one is refused, those before it are dropped again.
pub(crate) async fn create(call: Call, request: Create) -> Result<Done<Nothing>, Refusal> {
    let database = &request.db_name;
    let collection = &request.collection_name;
    let before = match request.index_params.len() {
        0 | 1 => None,
        _ => all(&call, database, collection).await.ok(),
    };
    for (i, index) in request.index_params.iter().enumerate() {
        let created = async { call.grpc(index.to_request(database, collection)?).await };
        let Err(refusal) = created.await else {
            continue;
        };
        let refusal = refusal.within(format_args!("indexParams[{i}]"));
        let is_undone = match &before {
            _ if i == 0 => true,
            Some(before) => undo(&call, &request, i, before).await.is_ok(),
            None => false,
        };
        return Err(if is_undone {
            refusal
        } else {
            refusal.within(format_args!("the first {i} indexes were created"))
        });
    }
    Ok(Done::nothing())
}

/// Rolls back the first `count` indexes of a request, except those that already existed in
/// `before`.
async fn undo(
    call: &Call,
    request: &Create,
    count: usize,
    before: &[milvus::IndexDescription],
) -> Result<(), Refusal> {
    for index in all(call, &request.db_name, &request.collection_name).await? {
        let is_asked = |asked: &Index| match &*asked.index_name {
            "" => asked.field_name == index.field_name,
            name => name == index.index_name,
        };
        let is_new = !before.iter().any(|old| old.index_name == index.index_name);
        if is_new && request.index_params[..count].iter().any(is_asked) {
            call.grpc(milvus::DropIndexRequest {
                db_name: request.db_name.clone(),
                collection_name: request.collection_name.clone(),
                index_name: index.index_name,
                ..Default::default()
            })
            .await?;
        }
    }
    Ok(())
}

/// All indexes of a collection.
pub(crate) async fn all(
    call: &Call,
    database: &str,
    collection: &str,
) -> Result<Vec<milvus::IndexDescription>, Refusal> {
    let found = call.grpc(milvus::DescribeIndexRequest {
        db_name: database.to_owned(),
        collection_name: collection.to_owned(),
        ..Default::default()
    });
    match found.await {
        Err(refusal) if refusal.code == NOT_FOUND => Ok(Vec::new()),
        found => Ok(found?.index_descriptions),
    }
}

/// A parameter of an index, or empty text.
pub(crate) fn param(index: &milvus::IndexDescription, key: &str) -> String {
    kv::get(&index.params, key).unwrap_or_default().to_owned()
}

pub(crate) async fn list(call: Call, request: Collection) -> Result<Done<Vec<String>>, Refusal> {
    let indexes = all(&call, &request.db_name, &request.collection_name).await?;
    let names = indexes.into_iter().map(|index| index.index_name);
    Ok(Done::new(names.collect()))
}

/// An index.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "IndexName")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Name {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    index_name: String,
    /// For a description: the time up to which rows are counted.
    #[serde(default)]
    timestamp: u64,
}

/// An index, and its build progress.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "IndexDescription")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Description {
    index_name: String,
    field_name: String,
    index_type: String,
    metric_type: String,
    total_rows: i64,
    pending_rows: i64,
    indexed_rows: i64,
    /// `Unissued`, `InProgress`, `Finished` or `Failed`.
    index_state: &'static str,
    fail_reason: String,
    /// The kinds of index that the segments have, and the builds that remain. Absent if that is just
    /// `indexType`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    served_by: String,
}

pub(crate) async fn describe(call: Call, request: Name) -> Result<Done<Vec<Description>>, Refusal> {
    let found = call.grpc(milvus::DescribeIndexRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        index_name: request.index_name,
        timestamp: request.timestamp,
        ..Default::default()
    });
    let indexes = found.await?.index_descriptions.into_iter();
    let indexes = indexes.map(|index| Description {
        index_type: param(&index, "index_type"),
        metric_type: param(&index, "metric_type"),
        served_by: param(&index, "served_by"),
        index_state: index.state().as_str_name(),
        index_name: index.index_name,
        field_name: index.field_name,
        total_rows: index.total_rows,
        pending_rows: index.pending_index_rows,
        indexed_rows: index.indexed_rows,
        fail_reason: index.index_state_fail_reason,
    });
    Ok(Done::new(indexes.collect()))
}

pub(crate) async fn drop(call: Call, request: Name) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::DropIndexRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        index_name: request.index_name,
        ..Default::default()
    })
    .await
}

/// Properties of an index.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "IndexProperties")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Properties {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    index_name: String,
    #[serde(default)]
    properties: Raw,
}

pub(crate) async fn alter(call: Call, request: Properties) -> Result<Done<Nothing>, Refusal> {
    let properties: Vec<KeyValuePair> = json::pairs("properties", &request.properties)?;
    call.execute(milvus::AlterIndexRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        index_name: request.index_name,
        extra_params: properties,
        ..Default::default()
    })
    .await
}

/// Names of properties of an index.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "IndexPropertyKeys")]
#[serde(rename_all = "camelCase")]
pub(crate) struct PropertyKeys {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    index_name: String,
    #[serde(default)]
    property_keys: Vec<String>,
}

pub(crate) async fn drop_properties(
    call: Call,
    request: PropertyKeys,
) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::AlterIndexRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        index_name: request.index_name,
        delete_keys: request.property_keys,
        ..Default::default()
    })
    .await
}
