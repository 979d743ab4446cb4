//! The point in time of a read, and what each node reads for it.
//!
//! A proxy gets a [`ReadPoint`] from the owners of the collection's channels, chooses for each
//! shard a manifest version that the query-nodes serve, and sends the same [`ReadView`] to both
//! kinds of node. Stream-nodes answer with the rows that are not in that version, query-nodes with
//! those that are. Together they return every row exactly once.

use std::sync::Arc;

pub use holdfast_segment::TermStatistics;
use holdfast_segment::{
    AggregateSpec, Hit, PartialGroup, QuerySpec, RowRef, Rows, SearchSpec, SortKey, SortedRow,
    TermSpec,
};
use holdfast_types::{
    CollectionId, Failure, FieldId, Lsn, ManifestVersion, PartitionId, Timestamp,
};

use crate::placement::SegmentFilter;

/// What a read must see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guarantee {
    /// Every write acknowledged before the read began.
    Strong,
    /// Every write with a timestamp up to this one; later ones may be seen.
    AtLeast(Timestamp),
    /// The same for a timestamp that this cluster has issued. It is accepted even if it is ahead of
    /// the clock, and so are all up to it from then on.
    Issued(Timestamp),
    /// The state at exactly this timestamp: for the later pages of an iterator.
    Exactly(Timestamp),
}

/// The point of a read in one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardPoint {
    /// The shard, from 0.
    pub shard: u32,
    /// A node must apply the log's deletes up to here before it answers.
    pub lsn: Lsn,
    /// The oldest manifest version for which the stream-node still has the remaining rows.
    pub oldest: ManifestVersion,
    /// The newest manifest version.
    pub newest: ManifestVersion,
    /// From this version on, manifests have all rows of the point. `None` if some may be in none.
    pub flushed_in: Option<ManifestVersion>,
}

/// A point in time that satisfies a guarantee, in every shard that was asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadPoint {
    /// The read sees rows as of this timestamp.
    pub ts: Timestamp,
    /// One entry per shard, in shard order.
    pub shards: Vec<ShardPoint>,
}

/// A shard at one manifest version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardView {
    /// The shard, from 0.
    pub shard: u32,
    /// The manifest version that divides flushed rows from fresh ones.
    pub version: ManifestVersion,
    /// Deletes up to here must have been applied.
    pub lsn: Lsn,
}

/// What both kinds of node read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadView {
    /// The collection.
    pub collection: CollectionId,
    /// The shards to read, each at one version.
    pub shards: Arc<[ShardView]>,
    /// Only these partitions, if given.
    pub partitions: Option<Arc<[PartitionId]>>,
    /// Whether a stream-node answers for channels of which it is the standby. Only the router sets
    /// this, because it must fetch the fields of hits from the node that found them.
    pub allows_standby: bool,
}

/// A search of one node's part of a view. The timestamp is in `spec`.
#[derive(Clone, Debug)]
pub struct NodeSearch {
    /// What to read.
    pub view: ReadView,
    /// The flushed segments that the node answers for. Stream-nodes have none and ignore this.
    pub segment_filter: SegmentFilter,
    /// What to find.
    pub spec: Arc<SearchSpec>,
}

/// A query of one node's part of a view. The timestamp is in `spec`.
#[derive(Clone, Debug)]
pub struct NodeQuery {
    /// What to read.
    pub view: ReadView,
    /// The flushed segments that the node answers for. Stream-nodes have none and ignore this.
    pub segment_filter: SegmentFilter,
    /// What to find.
    pub spec: Arc<QuerySpec>,
    /// Beyond this size, the node may end its response and mark it as partial, instead of adding
    /// more rows. A node of an older version ignores this and returns everything.
    pub bytes_max: Option<u64>,
}

/// The first rows of a query in the order of some fields.
#[derive(Clone, Debug)]
pub struct NodeSort {
    /// The rows to sort, and how many of them to return.
    pub query: NodeQuery,
    /// The fields to sort by.
    pub keys: Arc<[SortKey]>,
}

/// Aggregates of the rows of a query.
#[derive(Clone, Debug)]
pub struct NodeAggregate {
    /// The rows to aggregate. Its limit has no effect.
    pub query: NodeQuery,
    /// What to compute.
    pub spec: Arc<AggregateSpec>,
}

/// The statistics of terms in one node's part of a view. The timestamp is in `spec`.
#[derive(Clone, Debug)]
pub struct NodeTerms {
    /// What to read.
    pub view: ReadView,
    /// The flushed segments that the node answers for. Stream-nodes have none and ignore this.
    pub segment_filter: SegmentFilter,
    /// What to count.
    pub spec: Arc<TermSpec>,
}

impl NodeTerms {
    /// Adds up the answers of several nodes.
    ///
    /// # Errors
    /// `Internal`: an answer is about other terms.
    pub fn add_up(
        &self,
        answers: impl IntoIterator<Item = TermStatistics>,
    ) -> Result<TermStatistics, Failure> {
        let terms = self.spec.terms.len();
        let mut sum = TermStatistics::of_no_rows(terms);
        for answer in answers {
            if answer.rows_with.len() != terms {
                return Err(Failure::internal(format!(
                    "a node counted {} terms, {terms} were asked for",
                    answer.rows_with.len()
                )));
            }
            sum.add(&answer);
        }
        Ok(sum)
    }
}

/// Fields of rows that a search of the same view returned.
#[derive(Clone, Debug)]
pub struct NodeFetch {
    /// The view that found the rows.
    pub view: ReadView,
    /// The rows, in the order of the answer.
    pub rows: Vec<RowRef>,
    /// The fields to return.
    pub fields: Vec<FieldId>,
}

/// The best hits of each query vector, best first.
pub type HitLists = Vec<Vec<Hit>>;

/// Matching rows in key order.
pub type RowSet = Rows;

/// The first rows that each node has, one list after the other.
pub type SortedRows = Vec<SortedRow>;

/// The groups that each node has, one list after the other.
pub type PartialGroups = Vec<PartialGroup>;
