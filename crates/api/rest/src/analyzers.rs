//! Analyzers, and the file resources that they can name.

use holdfast_proto::milvus::milvus;
use holdfast_types::Failure;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    call::Call,
    databases::Empty,
    refusal::Refusal,
    reply::{Done, Nothing},
};

/// Texts, with the definition of an analyzer or a field that has one.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TextsToAnalyze {
    text: Vec<String>,
    /// The definition, as JSON text.
    #[serde(default)]
    analyzer_params: String,
    #[serde(default)]
    db_name: String,
    #[serde(default)]
    collection_name: String,
    #[serde(default)]
    field_name: String,
    #[serde(default)]
    analyzer_names: Vec<String>,
    #[serde(default)]
    with_detail: bool,
    #[serde(default)]
    with_hash: bool,
}

/// The tokens of each text.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct AnalyzedTexts {
    results: Vec<AnalyzedText>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct AnalyzedText {
    tokens: Vec<AnalyzedToken>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct AnalyzedToken {
    token: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    start_offset: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    end_offset: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    position_length: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hash: Option<u32>,
}

/// A file, and the name that it gets.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct NewFileResource {
    name: String,
    path: String,
}

/// The name of a file resource.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct FileResourceName {
    name: String,
}

/// A file resource.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct FileResource {
    id: i64,
    name: String,
    path: String,
}

/// Maximum size of the texts of a request. Their tokens are converted in memory, where they take a
/// hundred times the size of the text.
const TEXTS_BYTES_MAX: usize = 1 << 20;

pub(crate) async fn run(
    call: Call,
    request: TextsToAnalyze,
) -> Result<Done<AnalyzedTexts>, Refusal> {
    let bytes: usize = request.text.iter().map(String::len).sum();
    if bytes > TEXTS_BYTES_MAX {
        return Err(Refusal::from(Failure::invalid(format!(
            "text: the texts have {bytes} bytes, but {TEXTS_BYTES_MAX} are allowed: send fewer at a time"
        ))));
    }
    let with_detail = request.with_detail;
    let with_hash = request.with_hash;
    let found = call.grpc(milvus::RunAnalyzerRequest {
        base: None,
        analyzer_params: request.analyzer_params,
        placeholder: request.text.into_iter().map(Into::into).collect(),
        with_detail,
        with_hash,
        db_name: request.db_name,
        collection_name: request.collection_name,
        field_name: request.field_name,
        analyzer_names: request.analyzer_names,
    });
    let token = |token: milvus::AnalyzerToken| AnalyzedToken {
        token: token.token,
        start_offset: with_detail.then_some(token.start_offset),
        end_offset: with_detail.then_some(token.end_offset),
        position: with_detail.then_some(token.position),
        position_length: with_detail.then_some(token.position_length),
        hash: with_hash.then_some(token.hash),
    };
    let results = found.await?.results.into_iter().map(|result| AnalyzedText {
        tokens: result.tokens.into_iter().map(token).collect(),
    });
    Ok(Done::new(AnalyzedTexts {
        results: results.collect(),
    }))
}

pub(crate) async fn add_file(
    call: Call,
    request: NewFileResource,
) -> Result<Done<Nothing>, Refusal> {
    let NewFileResource { name, path } = request;
    call.execute(milvus::AddFileResourceRequest {
        base: None,
        name,
        path,
    })
    .await
}

pub(crate) async fn remove_file(
    call: Call,
    request: FileResourceName,
) -> Result<Done<Nothing>, Refusal> {
    let name = request.name;
    call.execute(milvus::RemoveFileResourceRequest { base: None, name })
        .await
}

pub(crate) async fn list_files(call: Call, _: Empty) -> Result<Done<Vec<FileResource>>, Refusal> {
    let found = call
        .grpc(milvus::ListFileResourcesRequest::default())
        .await?;
    let resource = |milvus::FileResourceInfo { id, name, path }| FileResource { id, name, path };
    Ok(Done::new(
        found.resources.into_iter().map(resource).collect(),
    ))
}
