//! Aliases: create, describe, list, move, drop.

use holdfast_meta::{NameOf, check_name};
use holdfast_node_api::coordinator::CollectionName;
use holdfast_proto::{
    milvus::{common::Status, milvus},
    status,
};
use holdfast_types::{Code, Failure};

use super::collection::known_collections;
use crate::{Proxy, resolve, session::Caller};

/// Gives a collection another name.
pub(crate) async fn create(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::CreateAliasRequest,
) -> Result<Status, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    check_name(NameOf::Alias, &request.alias)?;
    let alias = &request.alias;
    let created = proxy.coordinator.create_alias(&name, alias).await;
    created.map_err(|failure| without_owner(proxy, caller, &name, alias, failure))?;
    Ok(status::ok())
}

/// Removes the collection's name from an "alias exists" failure if that collection is hidden from
/// the caller.
fn without_owner(
    proxy: &Proxy,
    caller: &Caller,
    asked: &CollectionName,
    alias: &str,
    failure: Failure,
) -> Failure {
    let database = &asked.database;
    let may_know = || resolve::collection(proxy, caller, database, alias).is_ok();
    if failure.code != Code::AliasExists || caller.is_admin() || may_know() {
        return failure;
    }
    Failure::new(
        Code::AliasExists,
        format!("alias already exist[database={database}][alias={alias}]"),
    )
}

/// Points an alias at another collection.
pub(crate) async fn alter(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::AlterAliasRequest,
) -> Result<Status, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    check_name(NameOf::Alias, &request.alias)?;
    proxy.coordinator.alter_alias(&name, &request.alias).await?;
    Ok(status::ok())
}

/// Drops an alias.
pub(crate) async fn drop(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::DropAliasRequest,
) -> Result<Status, Failure> {
    let database = caller.database(&request.db_name);
    check_name(NameOf::Database, database)?;
    check_name(NameOf::Alias, &request.alias)?;
    proxy
        .coordinator
        .drop_alias(database, &request.alias)
        .await?;
    Ok(status::ok())
}

/// The collection that an alias stands for.
pub(crate) async fn describe(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::DescribeAliasRequest,
) -> Result<milvus::DescribeAliasResponse, Failure> {
    let database = caller.database(&request.db_name);
    check_name(NameOf::Database, database)?;
    check_name(NameOf::Alias, &request.alias)?;
    let found = proxy.snapshot().alias(database, &request.alias)?;
    Ok(milvus::DescribeAliasResponse {
        status: Some(status::ok()),
        db_name: database.to_owned(),
        alias: found.name,
        collection: found.collection_name,
    })
}

/// The aliases of a collection, or of all collections of a database that the caller may know.
pub(crate) async fn list(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::ListAliasesRequest,
) -> Result<milvus::ListAliasesResponse, Failure> {
    let database = caller.database(&request.db_name);
    check_name(NameOf::Database, database)?;
    let aliases = if request.collection_name.is_empty() {
        let known = known_collections(proxy, caller, database)?;
        let mut aliases: Vec<String> = known.iter().flat_map(|c| c.aliases.clone()).collect();
        aliases.sort();
        aliases
    } else {
        resolve::collection(proxy, caller, database, &request.collection_name)?
            .aliases
            .clone()
    };
    Ok(milvus::ListAliasesResponse {
        status: Some(status::ok()),
        db_name: database.to_owned(),
        collection_name: request.collection_name,
        aliases,
    })
}
