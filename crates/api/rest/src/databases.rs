//! The REST routes for databases.

use holdfast_proto::milvus::milvus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    call::Call,
    json::{self, Raw},
    refusal::Refusal,
    reply::{Done, Nothing, Pair, pairs},
};

/// Nothing: the request has no parameters.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct Empty {}

/// The name of a database.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DatabaseName {
    db_name: String,
}

/// A database with properties.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DatabaseProperties {
    db_name: String,
    #[serde(default)]
    properties: Raw,
}

/// Names of properties of a database.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DatabasePropertyKeys {
    db_name: String,
    #[serde(default)]
    property_keys: Vec<String>,
}

/// A database.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DatabaseDescription {
    db_name: String,
    #[serde(rename = "dbID")]
    db_id: i64,
    properties: Vec<Pair>,
}

pub(crate) async fn list(call: Call, _: Empty) -> Result<Done<Vec<String>>, Refusal> {
    let found = call.grpc(milvus::ListDatabasesRequest::default());
    Ok(Done::new(found.await?.db_names))
}

pub(crate) async fn describe(
    call: Call,
    request: DatabaseName,
) -> Result<Done<DatabaseDescription>, Refusal> {
    let found = call.grpc(milvus::DescribeDatabaseRequest {
        db_name: request.db_name,
        ..Default::default()
    });
    let found = found.await?;
    Ok(Done::new(DatabaseDescription {
        db_name: found.db_name,
        db_id: found.db_id,
        properties: pairs(found.properties),
    }))
}

pub(crate) async fn create(
    call: Call,
    request: DatabaseProperties,
) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::CreateDatabaseRequest {
        db_name: request.db_name,
        properties: json::pairs("properties", &request.properties)?,
        ..Default::default()
    })
    .await
}

pub(crate) async fn drop(call: Call, request: DatabaseName) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::DropDatabaseRequest {
        db_name: request.db_name,
        ..Default::default()
    })
    .await
}

pub(crate) async fn alter(
    call: Call,
    request: DatabaseProperties,
) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::AlterDatabaseRequest {
        db_name: request.db_name,
        properties: json::pairs("properties", &request.properties)?,
        ..Default::default()
    })
    .await
}

pub(crate) async fn drop_properties(
    call: Call,
    request: DatabasePropertyKeys,
) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::AlterDatabaseRequest {
        db_name: request.db_name,
        delete_keys: request.property_keys,
        ..Default::default()
    })
    .await
}
