//! Aliases of collections.

use holdfast_proto::milvus::milvus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    call::Call,
    refusal::Refusal,
    reply::{Done, Nothing},
};

/// A database, or one collection of it.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AliasesOf {
    #[serde(default)]
    db_name: String,
    #[serde(default)]
    collection_name: String,
}

/// An alias.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Alias {
    #[serde(default)]
    db_name: String,
    alias_name: String,
}

/// An alias with its collection.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CollectionAlias {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    alias_name: String,
}

pub(crate) async fn list(call: Call, request: AliasesOf) -> Result<Done<Vec<String>>, Refusal> {
    let found = call.grpc(milvus::ListAliasesRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        ..Default::default()
    });
    Ok(Done::new(found.await?.aliases))
}

pub(crate) async fn describe(call: Call, request: Alias) -> Result<Done<CollectionAlias>, Refusal> {
    let found = call.grpc(milvus::DescribeAliasRequest {
        db_name: request.db_name,
        alias: request.alias_name,
        ..Default::default()
    });
    let found = found.await?;
    Ok(Done::new(CollectionAlias {
        db_name: found.db_name,
        collection_name: found.collection,
        alias_name: found.alias,
    }))
}

pub(crate) async fn create(call: Call, request: CollectionAlias) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::CreateAliasRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        alias: request.alias_name,
        ..Default::default()
    })
    .await
}

pub(crate) async fn alter(call: Call, request: CollectionAlias) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::AlterAliasRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        alias: request.alias_name,
        ..Default::default()
    })
    .await
}

pub(crate) async fn drop(call: Call, request: Alias) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::DropAliasRequest {
        db_name: request.db_name,
        alias: request.alias_name,
        ..Default::default()
    })
    .await
}
