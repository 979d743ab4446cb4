//! Loads and releases collections.

use holdfast_proto::milvus::{common::LoadState, milvus};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    call::Call,
    collections::Collection,
    refusal::Refusal,
    reply::{Done, Nothing},
};

pub(crate) async fn load(call: Call, request: Collection) -> Result<Done<Nothing>, Refusal> {
    start(&call, request, false).await
}

pub(crate) async fn refresh(call: Call, request: Collection) -> Result<Done<Nothing>, Refusal> {
    start(&call, request, true).await
}

async fn start(call: &Call, request: Collection, refresh: bool) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::LoadCollectionRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        refresh,
        ..Default::default()
    })
    .await
}

pub(crate) async fn release(call: Call, request: Collection) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::ReleaseCollectionRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        ..Default::default()
    })
    .await
}

/// A collection, or some of its partitions.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "PartitionsToLoad")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Partitions {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    #[serde(default)]
    partition_names: Vec<String>,
}

/// The progress of a load.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "LoadState")]
#[serde(rename_all = "camelCase")]
pub(crate) struct State {
    /// `LoadStateNotLoad`, `LoadStateLoading` or `LoadStateLoaded`.
    load_state: &'static str,
    /// In percent, unless it is not loaded at all.
    #[serde(skip_serializing_if = "Option::is_none")]
    load_progress: Option<i64>,
}

pub(crate) async fn state(call: Call, request: Partitions) -> Result<Done<State>, Refusal> {
    let state = call.grpc(milvus::GetLoadStateRequest {
        db_name: request.db_name.clone(),
        collection_name: request.collection_name.clone(),
        partition_names: request.partition_names.clone(),
        ..Default::default()
    });
    let state = state.await?.state();
    if state == LoadState::NotLoad {
        return Ok(Done::new(State {
            load_state: state.as_str_name(),
            load_progress: None,
        }));
    }
    let progress = call.grpc(milvus::GetLoadingProgressRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        partition_names: request.partition_names,
        ..Default::default()
    });
    let progress = progress.await?.progress;
    let state = match progress {
        100.. => LoadState::Loaded,
        _ => LoadState::Loading,
    };
    Ok(Done::new(State {
        load_state: state.as_str_name(),
        load_progress: Some(progress),
    }))
}
