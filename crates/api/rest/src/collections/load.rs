//! Loads, prewarms and releases collections.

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

/// What to fetch in advance.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Prewarm {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    /// The only namespace whose rows are fetched.
    #[serde(alias = "namespaceName")]
    namespace: Option<String>,
    /// The fields to fetch. Without any, all are fetched.
    #[serde(default)]
    load_fields: Vec<String>,
    /// Whether the dynamic field is left out when `loadFields` names others.
    #[serde(default)]
    skip_load_dynamic_field: bool,
    /// How long the data is kept, up to 30 days. 0 means an hour.
    #[serde(default)]
    ttl_seconds: i64,
}

/// A prewarm that has begun.
#[derive(Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PrewarmTask {
    task_id: String,
}

/// The progress of a prewarm.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct PrewarmState {
    /// `PrewarmTaskStateWarming`, `PrewarmTaskStateCompleted` or `PrewarmTaskStateFailed`.
    state: &'static str,
    /// The progress in percent.
    progress: i32,
    /// Why the prewarm has failed. The text is empty in the other states.
    reason: String,
}

pub(crate) async fn prewarm(call: Call, request: Prewarm) -> Result<Done<PrewarmTask>, Refusal> {
    let started = call.grpc(milvus::PrewarmRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        namespace: request.namespace,
        load_fields: request.load_fields,
        skip_load_dynamic_field: request.skip_load_dynamic_field,
        ttl_seconds: request.ttl_seconds,
        ..Default::default()
    });
    Ok(Done::new(PrewarmTask {
        task_id: started.await?.task_id,
    }))
}

pub(crate) async fn prewarm_state(
    call: Call,
    request: PrewarmTask,
) -> Result<Done<PrewarmState>, Refusal> {
    let task = call.grpc(milvus::DescribePrewarmTaskRequest {
        task_id: request.task_id,
        ..Default::default()
    });
    let task = task.await?;
    Ok(Done::new(PrewarmState {
        state: task.state().as_str_name(),
        progress: task.progress,
        reason: task.error_message,
    }))
}
