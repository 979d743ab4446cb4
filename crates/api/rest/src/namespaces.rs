//! Namespaces of collections.

use holdfast_proto::milvus::milvus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    call::Call,
    refusal::Refusal,
    reply::{Done, Has, Nothing, RowCount},
};

/// A namespace.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Namespace {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    #[serde(alias = "namespace")]
    namespace_name: String,
}

/// Which namespaces to list.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "NamespaceListing")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Listing {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    /// Only names that begin with this text are listed.
    #[serde(default)]
    prefix: String,
    /// The most names of a page, up to 16,384. 0 means 1,000.
    #[serde(default)]
    page_size: i64,
    /// The `nextPageToken` of the page before.
    #[serde(default)]
    page_token: String,
}

/// One page of namespaces, in the order of their hashes.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "NamespacePage")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Page {
    namespaces: Vec<String>,
    /// The token is empty on the last page.
    next_page_token: String,
}

/// A namespace that has rows.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "NamespaceDescription")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Description {
    collection_name: String,
    namespace_name: String,
    row_count: i64,
}

pub(crate) async fn list(call: Call, request: Listing) -> Result<Done<Page>, Refusal> {
    let found = call.grpc(milvus::ListNamespacesRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        prefix: request.prefix,
        page_size: request.page_size,
        page_token: request.page_token,
        ..Default::default()
    });
    let found = found.await?;
    Ok(Done::new(Page {
        namespaces: found
            .namespaces
            .into_iter()
            .map(|it| it.namespace_name)
            .collect(),
        next_page_token: found.next_page_token,
    }))
}

pub(crate) async fn has(call: Call, request: Namespace) -> Result<Done<Has>, Refusal> {
    let found = call.grpc(milvus::HasNamespaceRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        namespace_name: request.namespace_name,
        ..Default::default()
    });
    Ok(Done::new(Has {
        has: found.await?.value,
    }))
}

pub(crate) async fn describe(call: Call, request: Namespace) -> Result<Done<Description>, Refusal> {
    let found = call.grpc(milvus::DescribeNamespaceRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        namespace_name: request.namespace_name,
        ..Default::default()
    });
    let found = found.await?.namespace.unwrap_or_default();
    Ok(Done::new(Description {
        collection_name: found.collection_name,
        namespace_name: found.namespace_name,
        row_count: found.stats.unwrap_or_default().entity_count,
    }))
}

pub(crate) async fn stats(call: Call, request: Namespace) -> Result<Done<RowCount>, Refusal> {
    let found = call.grpc(milvus::GetNamespaceStatsRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        namespace_name: request.namespace_name,
        ..Default::default()
    });
    let found = found.await?.stats.unwrap_or_default();
    Ok(Done::new(RowCount::of(&found.stats)))
}

pub(crate) async fn create(call: Call, request: Namespace) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::CreateNamespaceRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        namespace_name: request.namespace_name,
        ..Default::default()
    })
    .await
}

pub(crate) async fn drop(call: Call, request: Namespace) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::DropNamespaceRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        namespace_name: request.namespace_name,
        ..Default::default()
    })
    .await
}
