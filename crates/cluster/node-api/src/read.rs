//! The point in time of a read, and what each node reads for it.
//!
//! A proxy gets a [`ReadPoint`] from the owners of the collection's channels, chooses for each
//! shard a manifest version that the query-nodes serve, and sends the same [`ReadView`] to both
//! kinds of node. Stream-nodes answer with the rows that are not in that version, query-nodes with
//! those that are. Together they return every row exactly once.

use std::{sync::Arc, time::Duration};

pub use holdfast_segment::TermStatistics;
use holdfast_segment::{
    AggregateSpec, Hit, PartialGroup, QuerySpec, RowRef, Rows, SearchSpec, SortKey, SortedRow,
    TermSpec,
};
use holdfast_types::{
    CollectionId, Failure, FieldId, Lsn, ManifestVersion, Namespace, PartitionId, Timestamp,
};

use crate::placement::SegmentFilter;

/// What a read must see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guarantee {
    /// Every write acknowledged before the read began.
    Strong,
    /// Every write with a timestamp up to this one; later ones may be seen.
    AtLeast(Timestamp),
    /// Like [`Self::AtLeast`], for a timestamp that this cluster has issued. The timestamp is
    /// accepted even if it is ahead of the clock, and from then on so is every earlier timestamp.
    Issued(Timestamp),
    /// The state at exactly this timestamp: for the later pages of an iterator.
    Exactly(Timestamp),
}

impl Guarantee {
    /// Any state, however old. An owner answers with what it has applied, without asking the log-nodes.
    pub const ANY: Self = Self::AtLeast(Timestamp(1));
    /// Like [`Self::ANY`], and asks for a [read lease](ReadPoint::is_leased).
    pub const LEASED: Self = Self::AtLeast(Timestamp(2));
}

/// How long a read lease lasts. The proxy counts from its request and the owner from its answer, so their
/// clocks need not agree.
pub const READ_LEASE: Duration = Duration::from_millis(25);

/// The log position and manifest versions at which one shard can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardPoint {
    /// The shard, from 0.
    pub shard: u32,
    /// A node must apply the log's deletes up to this position before it answers.
    pub lsn: Lsn,
    /// The oldest manifest version that can be read: the stream-node still has all rows that it
    /// lacks.
    pub oldest: ManifestVersion,
    /// The newest manifest version.
    pub newest: ManifestVersion,
    /// Manifests from this version on contain every row of the read point. `None` if some rows may
    /// not be flushed yet.
    pub flushed_in: Option<ManifestVersion>,
}

/// A point in time that satisfies a guarantee, in every shard that was asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadPoint {
    /// The read sees rows as of this timestamp.
    pub ts: Timestamp,
    /// One entry per shard, in shard order.
    pub shards: Vec<ShardPoint>,
    /// Whether the owners acknowledge no write that the point lacks until [`READ_LEASE`] has passed since
    /// it was requested.
    pub is_leased: bool,
}

/// A shard at one manifest version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardView {
    /// The shard, from 0.
    pub shard: u32,
    /// The manifest version that divides flushed rows from fresh ones.
    pub version: ManifestVersion,
    /// The log position up to which deletes must have been applied.
    pub lsn: Lsn,
}

/// The shards, manifest versions and partitions that a read uses, on both stream-nodes and
/// query-nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadView {
    /// The collection.
    pub collection: CollectionId,
    /// The shards to read, each at one version.
    pub shards: Arc<[ShardView]>,
    /// The partitions to read; `None` means all.
    pub partitions: Option<Arc<[PartitionId]>>,
    /// The only namespace whose rows the read sees; `None` means all.
    pub namespace: Option<Namespace>,
    /// Whether a stream-node answers for channels of which it is the standby. Only the router sets
    /// this, because it must fetch the fields of hits from the node that found them.
    pub allows_standby: bool,
}

/// A search of one node's part of a view. The timestamp is in `spec`.
#[derive(Clone, Debug)]
pub struct NodeSearch {
    /// The shards and manifest versions to search.
    pub view: ReadView,
    /// The flushed segments that the node answers for. Stream-nodes have none and ignore this.
    pub segment_filter: SegmentFilter,
    /// The parameters of the search.
    pub spec: Arc<SearchSpec>,
}

/// A query of one node's part of a view. The timestamp is in `spec`.
#[derive(Clone, Debug)]
pub struct NodeQuery {
    /// The shards and manifest versions to query.
    pub view: ReadView,
    /// The flushed segments that the node answers for. Stream-nodes have none and ignore this.
    pub segment_filter: SegmentFilter,
    /// The parameters of the query.
    pub spec: Arc<QuerySpec>,
    /// Beyond this size, the node may end its response and mark it as partial, instead of adding
    /// more rows. A node of an older version ignores this and returns everything.
    pub bytes_max: Option<u64>,
}

/// A request for the first rows of a query, sorted by `keys`.
#[derive(Clone, Debug)]
pub struct NodeSort {
    /// The rows to sort, and how many of them to return.
    pub query: NodeQuery,
    /// The fields to sort by.
    pub keys: Arc<[SortKey]>,
}

/// A request to aggregate the rows of a query.
#[derive(Clone, Debug)]
pub struct NodeAggregate {
    /// The query that selects the rows to aggregate. Its limit is ignored.
    pub query: NodeQuery,
    /// The aggregates to compute.
    pub spec: Arc<AggregateSpec>,
}

/// A request for term statistics of one node's part of a view. The timestamp is in `spec`.
#[derive(Clone, Debug)]
pub struct NodeTerms {
    /// The shards and manifest versions to read.
    pub view: ReadView,
    /// The flushed segments that the node answers for. Stream-nodes have none and ignore this.
    pub segment_filter: SegmentFilter,
    /// The terms to count.
    pub spec: Arc<TermSpec>,
}

impl NodeTerms {
    /// Adds up the answers of several nodes.
    ///
    /// # Errors
    /// `Internal` if an answer does not match the requested terms.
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

/// A request for the output fields of rows that a search of the same view returned.
#[derive(Clone, Debug)]
pub struct NodeFetch {
    /// The view that found the rows.
    pub view: ReadView,
    /// The rows, in the order of the answer.
    pub rows: Vec<RowRef>,
    /// The fields to return.
    pub fields: Vec<FieldId>,
    /// The timestamp of the read that found the rows. Later updates are not seen.
    pub at: Timestamp,
}

/// The best hits of each query vector, best first.
pub type HitLists = Vec<Vec<Hit>>;

/// Matching rows in key order.
pub type RowSet = Rows;

/// The top sorted rows of each node, concatenated but not merged.
pub type SortedRows = Vec<SortedRow>;

/// The partially aggregated groups of each node, concatenated but not merged.
pub type PartialGroups = Vec<PartialGroup>;
