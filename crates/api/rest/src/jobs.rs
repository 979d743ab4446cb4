//! Imports of files.

use holdfast_proto::{
    kv,
    milvus::{common::ImportState, milvus},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    call::Call,
    json::{self, Raw},
    refusal::Refusal,
    reply::Done,
};

/// Files to be imported.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Import {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    #[serde(default)]
    partition_name: String,
    /// The files of each batch: one, or one for each column.
    files: Vec<Vec<String>>,
    #[serde(default)]
    options: Raw,
}

/// An import.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ImportJob")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Job {
    job_id: String,
}

/// A database, or one collection of it.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "ImportJobsOf")]
#[serde(rename_all = "camelCase")]
pub(crate) struct JobsOf {
    #[serde(default)]
    db_name: String,
    #[serde(default)]
    collection_name: String,
}

/// How far an import is.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "ImportProgress")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Progress {
    job_id: String,
    collection_name: String,
    /// `Pending`, `Importing`, `Completed` or `Failed`.
    state: &'static str,
    /// In percent.
    progress: i64,
    /// The rows that are stored.
    imported_rows: i64,
    /// The rows of the files that were checked.
    total_rows: i64,
    /// The size of these files, in bytes.
    file_size: i64,
    #[serde(skip_serializing_if = "String::is_empty")]
    complete_time: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    reason: String,
}

/// Imports.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "ImportJobs")]
pub(crate) struct Jobs {
    records: Vec<Progress>,
}

pub(crate) async fn create(call: Call, request: Import) -> Result<Done<Job>, Refusal> {
    let started = call.grpc(milvus::ImportRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        partition_name: request.partition_name,
        files: request.files.into_iter().flatten().collect(),
        options: json::pairs("options", &request.options)?,
        ..Default::default()
    });
    let jobs = started.await?.tasks;
    let job = jobs.first().map(i64::to_string).unwrap_or_default();
    Ok(Done::new(Job { job_id: job }))
}

pub(crate) async fn list(call: Call, request: JobsOf) -> Result<Done<Jobs>, Refusal> {
    let found = call.grpc(milvus::ListImportTasksRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        ..Default::default()
    });
    let jobs = found.await?.tasks;
    Ok(Done::new(Jobs {
        records: jobs.iter().map(progress).collect(),
    }))
}

pub(crate) async fn describe(call: Call, request: Job) -> Result<Done<Progress>, Refusal> {
    let task = request.job_id.trim().parse().map_err(|_| {
        Refusal::invalid(format!(
            "jobId: {:?} is not the number of an import",
            request.job_id
        ))
    })?;
    let found = call.grpc(milvus::GetImportStateRequest { task });
    Ok(Done::new(progress(&found.await?)))
}

fn progress(job: &milvus::GetImportStateResponse) -> Progress {
    let info = |key: &str| kv::get(&job.infos, key).unwrap_or_default().to_owned();
    let number = |key: &str| info(key).parse().unwrap_or(0);
    let (state, share) = match job.state() {
        ImportState::ImportPending => ("Pending", 0),
        ImportState::ImportCompleted => ("Completed", 100),
        ImportState::ImportFailed | ImportState::ImportFailedAndCleaned => ("Failed", 0),
        ImportState::ImportStarted | ImportState::ImportPersisted | ImportState::ImportFlushed => {
            ("Importing", 0)
        }
    };
    Progress {
        job_id: job.id.to_string(),
        collection_name: info("collection"),
        state,
        progress: info("progress_percent").parse().unwrap_or(share),
        imported_rows: job.row_count,
        total_rows: number("total_rows"),
        file_size: number("file_size"),
        complete_time: info("complete_time"),
        reason: info("failed_reason"),
    }
}
