//! The traits of the roles, generated from proto/internal.
#![allow(
    clippy::missing_errors_doc,
    clippy::needless_question_mark,
    reason = "generated code; the comment of a service names the errors that its calls share"
)]

use std::sync::Arc;

use crate::{calls::*, signatures::*};

/// What this process knows about the nodes behind a [`Reader`]. Makes no call. The defaults are
/// those of a single node that knows of no other.
pub trait Topology: Send + Sync {
    /// Name of the stream-node that owns a channel.
    fn owner(&self, _: ChannelId) -> Option<Arc<str>> {
        None
    }

    /// Names of the query-nodes.
    fn nodes(&self) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// The memory budget of each query-node, or 0 if it is not known. Empty in a standalone server.
    fn memory_budgets(&self) -> Vec<u64> {
        Vec::new()
    }
}

include!(concat!(env!("OUT_DIR"), "/traits.rs"));
