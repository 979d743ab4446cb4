//! Clients for the roles of other processes.

use std::sync::Arc;

use crate::{Coordinator, QueryNode, StreamNode, Worker};

/// Returns a client for the service at an address, `host:port` as its process registered it. Makes
/// no call: if the service cannot be reached, the call through the client fails, with `Unavailable`
/// if it certainly had no effect, otherwise with `OutcomeUnknown`.
pub trait NodeClients: Send + Sync {
    /// The stream-node at this address.
    fn stream_node(&self, address: &str) -> Arc<dyn StreamNode>;
    /// The query-node at this address.
    fn query_node(&self, address: &str) -> Arc<dyn QueryNode>;
    /// The coordinator at this address.
    fn coordinator(&self, address: &str) -> Arc<dyn Coordinator>;
    /// The worker at this address.
    fn worker(&self, address: &str) -> Arc<dyn Worker>;
}
