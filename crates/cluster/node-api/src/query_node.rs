//! The role that serves flushed segments.

use std::sync::Arc;

pub use holdfast_proto::internal::node::DamagedObject;
use holdfast_types::{PartitionId, SegmentId};

use crate::QueryNode;

/// Progress of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadProgress {
    /// Segments that answer searches.
    pub loaded: usize,
    /// Segments of the newest manifests.
    pub total: usize,
}

/// A segment that answers searches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedSegment {
    /// The segment.
    pub id: SegmentId,
    /// Its partition.
    pub partition: PartitionId,
    /// Its shard.
    pub shard: u32,
    /// Rows, including dead ones.
    pub rows: u64,
    /// Bytes mapped or held in memory.
    pub bytes: u64,
    /// Names of the indexes that serve it.
    pub indexes: Vec<String>,
    /// Names of the nodes that have it open and serve it; empty where there is only one node.
    pub nodes: Vec<String>,
}

/// Names of the nodes that serve flushed rows, at least one: a single node has an empty name.
#[must_use]
pub fn node_names(queries: &dyn QueryNode) -> Vec<Arc<str>> {
    let nodes = queries.nodes();
    if nodes.is_empty() {
        return vec!["".into()];
    }
    nodes
}
