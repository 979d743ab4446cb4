//! The role that serves flushed segments.

use std::sync::Arc;

pub use holdfast_proto::internal::node::DamagedObject;
use holdfast_types::{PartitionId, SegmentId};

use crate::QueryNode;

/// How far a collection has been loaded, in segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadProgress {
    /// Number of segments that are ready for searches.
    pub loaded: usize,
    /// Number of segments in the newest manifests.
    pub total: usize,
}

/// A flushed segment that is loaded and ready for searches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedSegment {
    /// The segment.
    pub id: SegmentId,
    /// The segment's partition.
    pub partition: PartitionId,
    /// The segment's shard.
    pub shard: u32,
    /// Number of rows, including deleted and replaced rows.
    pub rows: u64,
    /// Bytes mapped or held in memory.
    pub bytes: u64,
    /// Names of the indexes that serve the segment.
    pub indexes: Vec<String>,
    /// Names of the nodes that serve the segment. Empty if the server has only one node.
    pub nodes: Vec<String>,
}

/// Returns the names of the query-nodes. Never empty: a single-node server yields one empty name.
#[must_use]
pub fn node_names(queries: &dyn QueryNode) -> Vec<Arc<str>> {
    let nodes = queries.nodes();
    if nodes.is_empty() {
        return vec!["".into()];
    }
    nodes
}
