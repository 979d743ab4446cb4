//! Clients for the roles of other processes.

use std::sync::Arc;

use crate::{Coordinator, QueryNode, StreamNode, Worker};

/// Returns a client for the service at an address, `host:port` as its process registered it. Makes
/// no call: if the service cannot be reached, the call through the client fails, with `Unavailable`
/// if it certainly had no effect, otherwise with `OutcomeUnknown`.
pub trait NodeClients: Send + Sync {
    /// Returns a client for the stream-node at `address`.
    fn stream_node(&self, address: &str) -> Arc<dyn StreamNode>;
    /// Returns a client for the query-node at `address`.
    fn query_node(&self, address: &str) -> Arc<dyn QueryNode>;
    /// Returns a client for the coordinator at `address`.
    fn coordinator(&self, address: &str) -> Arc<dyn Coordinator>;
    /// Returns a client for the worker at `address`.
    fn worker(&self, address: &str) -> Arc<dyn Worker>;
}
