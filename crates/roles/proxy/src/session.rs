//! The calls that open a connection.

use std::collections::HashMap;

pub(crate) use holdfast_admission::Caller;
use holdfast_meta::{NameOf, check_name, database_not_found};
use holdfast_proto::{
    milvus::{common, milvus},
    status,
};
use holdfast_types::{Failure, Pk, Timestamp};

use crate::Proxy;

/// The Milvus version that clients see. They choose features by it.
///
/// Some clients parse it as a Python or semantic version. Others cut it at the first dash, or split
/// it at dots. All of them read 3.0.2.
pub const SERVER_VERSION: &str = concat!("v3.0.2-0+holdfast.", env!("CARGO_PKG_VERSION"));
/// The number of the only node of a standalone server.
pub(crate) const NODE: i64 = 1;

/// The number by which clients know a node of a cluster. It is derived from the node's name, so it
/// stays the same after a restart.
pub(crate) fn node_number(name: &str) -> i64 {
    if name.is_empty() {
        return NODE;
    }
    // 53 bits, because some clients read numbers as doubles.
    let hash = Pk::Str(name.into()).stable_hash() >> 11;
    i64::try_from(hash).expect("53 bits").max(NODE + 1)
}

/// The numbers of these nodes; without any, that of a standalone server.
pub(crate) fn node_numbers<S: AsRef<str>>(names: &[S]) -> Vec<i64> {
    match names {
        [] => vec![NODE],
        names => names.iter().map(|n| node_number(n.as_ref())).collect(),
    }
}

/// Opens a connection.
pub(crate) async fn connect(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::ConnectRequest,
) -> Result<milvus::ConnectResponse, Failure> {
    let database = caller.database("");
    check_name(NameOf::Database, database)?;
    if !caller.sees_database(database) {
        return Err(database_not_found(database));
    }
    proxy.snapshot().database(database)?;
    let info = request.client_info.unwrap_or_default();
    let sdk = short(&info.sdk_type);
    let version = short(&info.sdk_version);
    let host = short(&info.host);
    tracing::debug!(sdk, version, host, "client connected");
    let server_info = common::ServerInfo {
        build_tags: SERVER_VERSION.to_owned(),
        build_time: String::new(),
        git_commit: String::new(),
        go_version: String::new(),
        deploy_mode: proxy.deploy_mode().to_owned(),
        reserved: HashMap::new(),
    };
    Ok(milvus::ConnectResponse {
        status: Some(status::ok()),
        server_info: Some(server_info),
        identifier: proxy.client_id(),
    })
}

/// The beginning of a text from a client, short enough for a log.
fn short(text: &str) -> &str {
    const CHARS_MAX: usize = 64;
    text.char_indices()
        .nth(CHARS_MAX)
        .map_or(text, |(end, _)| &text[..end])
}

/// The version. Clients also use this call to see whether the server is alive.
pub(crate) async fn version(
    _proxy: &Proxy,
    _caller: &Caller,
    _request: milvus::GetVersionRequest,
) -> Result<milvus::GetVersionResponse, Failure> {
    Ok(milvus::GetVersionResponse {
        status: Some(status::ok()),
        version: SERVER_VERSION.to_owned(),
    })
}

/// Whether the server can answer, which means that the coordinator is reachable.
pub(crate) async fn check_health(
    proxy: &Proxy,
    _caller: &Caller,
    _request: milvus::CheckHealthRequest,
) -> Result<milvus::CheckHealthResponse, Failure> {
    let reached = proxy.coordinator.timestamp().await;
    Ok(milvus::CheckHealthResponse {
        status: Some(status::ok()),
        is_healthy: reached.is_ok(),
        reasons: reached
            .err()
            .map(|failure| format!("coordinator: {failure}"))
            .into_iter()
            .collect(),
        quota_states: Vec::new(),
    })
}

/// The current time as a timestamp, or that of the newest write if it is later.
pub(crate) async fn alloc_timestamp(
    proxy: &Proxy,
    _caller: &Caller,
    _request: milvus::AllocTimestampRequest,
) -> Result<milvus::AllocTimestampResponse, Failure> {
    let now = proxy.coordinator.timestamp().await?;
    let Timestamp(timestamp) = now.max(crate::timestamps::newest(proxy, Timestamp::MAX).await);
    Ok(milvus::AllocTimestampResponse {
        status: Some(status::ok()),
        timestamp,
    })
}
