//! Databases: create, describe, list, alter, drop.

use holdfast_meta::{
    NameOf, check_name,
    keyring::{CIPHER_ENABLED, CIPHER_KEY},
    property::is_on,
};
use holdfast_node_api::coordinator::Pair;
use holdfast_proto::{
    kv::{self, Params},
    milvus::{common::Status, milvus},
    status,
};
use holdfast_types::{Failure, Timestamp, limits::MAX_NAME_LENGTH};

use super::change::change;
use crate::{Proxy, session::Caller};

/// Creates a database.
pub(crate) async fn create(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::CreateDatabaseRequest,
) -> Result<Status, Failure> {
    check_name(NameOf::Database, &request.db_name)?;
    Params::new("properties", &request.properties)?;
    let properties = Pair::list(kv::to_domain(&request.properties));
    check_choice_of_key(proxy, caller, &properties)?;
    proxy
        .coordinator
        .create_database(&request.db_name, &properties)
        .await?;
    Ok(status::ok())
}

/// Lets only an administrator choose how a database is encrypted. Other users could pick another
/// tenant's root key, or opt out of the server's encryption.
fn check_choice_of_key(proxy: &Proxy, caller: &Caller, set: &[Pair]) -> Result<(), Failure> {
    let opts_out = |it: &Pair| {
        it.key == CIPHER_ENABLED
            && !is_on(&it.value)
            && !proxy.catalog.default_root_keys().is_empty()
    };
    match set.iter().find(|it| it.key == CIPHER_KEY || opts_out(it)) {
        Some(Pair { key, .. }) if !caller.is_admin() => Err(Failure::invalid(format!(
            "property {key}: only a user with the role admin may choose how a database is encrypted"
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Drops an empty database. The request must name it: the connection's database is never used here.
pub(crate) async fn drop(
    proxy: &Proxy,
    _caller: &Caller,
    request: milvus::DropDatabaseRequest,
) -> Result<Status, Failure> {
    check_name(NameOf::Database, &request.db_name)?;
    proxy.coordinator.drop_database(&request.db_name).await?;
    Ok(status::ok())
}

/// All databases in which the caller has a privilege, by name.
pub(crate) async fn list(
    proxy: &Proxy,
    caller: &Caller,
    _request: milvus::ListDatabasesRequest,
) -> Result<milvus::ListDatabasesResponse, Failure> {
    let mut answer = milvus::ListDatabasesResponse {
        status: Some(status::ok()),
        ..Default::default()
    };
    let snapshot = proxy.snapshot();
    let known = snapshot.databases();
    for database in known.filter(|database| caller.principal().sees_database(&database.name)) {
        answer.db_names.push(database.name.clone());
        answer.db_ids.push(database.id.0);
        answer.created_timestamp.push(unix_ns(database.created));
    }
    Ok(answer)
}

/// Changes a database's properties.
pub(crate) async fn alter(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::AlterDatabaseRequest,
) -> Result<Status, Failure> {
    check_name(NameOf::Database, &request.db_name)?;
    let change = change("properties", &request.properties, request.delete_keys)?;
    check_choice_of_key(proxy, caller, &change.set)?;
    proxy
        .coordinator
        .alter_database(&request.db_name, &change)
        .await?;
    Ok(status::ok())
}

/// A database and its properties: the one of the connection when the request names none.
pub(crate) async fn describe(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::DescribeDatabaseRequest,
) -> Result<milvus::DescribeDatabaseResponse, Failure> {
    let name = caller.database(&request.db_name);
    // Any other name is not found, as in Milvus.
    if name.len() > MAX_NAME_LENGTH {
        check_name(NameOf::Database, name)?;
    }
    let snapshot = proxy.snapshot();
    let database = snapshot.database(name)?;
    Ok(milvus::DescribeDatabaseResponse {
        status: Some(status::ok()),
        db_name: database.name.clone(),
        db_id: database.id.0,
        created_timestamp: unix_ns(database.created),
        properties: kv::to_wire(
            database
                .properties
                .iter()
                .map(|(k, v)| (k.as_str(), v.as_str())),
        ),
    })
}

/// Converts a database's creation time to Unix nanoseconds. Clients expect that unit for databases,
/// unlike for collections.
fn unix_ns(created: Timestamp) -> u64 {
    created.unix_ms().saturating_mul(1_000_000)
}
