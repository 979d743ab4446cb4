//! Partitions of collections.

use holdfast_proto::milvus::milvus;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    call::Call,
    collections::Collection,
    refusal::Refusal,
    reply::{Done, Has, Nothing, RowCount},
};

/// A partition.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Partition {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    partition_name: String,
}

/// Partitions of one collection.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Partitions {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    partition_names: Vec<String>,
}

pub(crate) async fn list(call: Call, request: Collection) -> Result<Done<Vec<String>>, Refusal> {
    let shown = call.grpc(milvus::ShowPartitionsRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        ..Default::default()
    });
    Ok(Done::new(shown.await?.partition_names))
}

pub(crate) async fn has(call: Call, request: Partition) -> Result<Done<Has>, Refusal> {
    let found = call.grpc(milvus::HasPartitionRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        partition_name: request.partition_name,
        ..Default::default()
    });
    Ok(Done::new(Has {
        has: found.await?.value,
    }))
}

pub(crate) async fn stats(call: Call, request: Partition) -> Result<Done<RowCount>, Refusal> {
    let found = call.grpc(milvus::GetPartitionStatisticsRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        partition_name: request.partition_name,
        ..Default::default()
    });
    Ok(Done::new(RowCount::of(&found.await?.stats)))
}

pub(crate) async fn create(call: Call, request: Partition) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::CreatePartitionRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        partition_name: request.partition_name,
        ..Default::default()
    })
    .await
}

pub(crate) async fn drop(call: Call, request: Partition) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::DropPartitionRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        partition_name: request.partition_name,
        ..Default::default()
    })
    .await
}

pub(crate) async fn load(call: Call, request: Partitions) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::LoadPartitionsRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        partition_names: request.partition_names,
        ..Default::default()
    })
    .await
}

pub(crate) async fn release(call: Call, request: Partitions) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::ReleasePartitionsRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        partition_names: request.partition_names,
        ..Default::default()
    })
    .await
}
