//! The owner of channels: orders writes and gives them timestamps, keeps fresh rows in memory,
//! flushes.

use std::sync::Arc;

use arrow_array::RecordBatch;
use async_trait::async_trait;
use bytes::Bytes;
use holdfast_types::{
    ChannelId, Code, CollectionId, Failure, Lsn, PartitionId, SegmentId, Timestamp,
};

use crate::{
    read::{
        Guarantee, HitLists, NodeFetch, NodeQuery, NodeSearch, NodeTerms, ReadPoint, RowSet,
        TermStatistics,
    },
    write::{WriteAck, WriteRequest},
};

/// The result of a flush.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flushed {
    /// Segments that it sealed and flushed.
    pub segments: Vec<SegmentId>,
    /// Every write with a timestamp up to this one is in a flushed segment.
    pub ts: Timestamp,
}

/// A segment that is still in memory and in no manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FreshSegment {
    /// The segment.
    pub id: SegmentId,
    /// Its partition.
    pub partition: PartitionId,
    /// Its shard.
    pub shard: u32,
    /// Rows, including dead ones.
    pub rows: u64,
    /// Bytes held in memory.
    pub bytes: u64,
    /// Whether it still takes rows.
    pub growing: bool,
    /// Timestamp of its oldest row; `None` while it is empty.
    pub oldest: Option<Timestamp>,
}

/// A point in a channel: every record up to this timestamp is at or before this position, and no
/// other will get such a timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChannelPoint {
    /// The position.
    pub lsn: Lsn,
    /// The timestamp.
    pub ts: Timestamp,
}

/// A shard as it was at a timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportedShard {
    /// Its number.
    pub shard: u32,
    /// A manifest of its rows, encoded as manifests are stored. `None` if it had no rows.
    pub manifest: Option<Bytes>,
}

/// The shards of one collection that a call is about.
///
/// A collection's shards may lie on channels of several owners. Each owner is asked for its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shards {
    /// The collection.
    pub collection: CollectionId,
    /// Only these shards, in ascending order; `None` means all.
    pub only: Option<Arc<[u32]>>,
}

impl Shards {
    /// Whether the call is about this shard.
    #[must_use]
    pub fn contains(&self, shard: u32) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(&shard))
    }
}

impl From<CollectionId> for Shards {
    fn from(collection: CollectionId) -> Self {
        Self {
            collection,
            only: None,
        }
    }
}

/// A stream-node, which owns channels. For a shard on a channel that it does not own, it answers
/// `NotOwner`.
#[async_trait]
pub trait StreamNode: Send + Sync {
    /// Name of the node that owns a channel, as far as this process knows; `None` for a single node
    /// that knows of no other. Makes no call.
    fn owner(&self, _: ChannelId) -> Option<Arc<str>> {
        None
    }

    /// Makes a write durable and visible.
    ///
    /// # Errors
    /// `QuotaExceeded` (memory or disk: nothing was written), `Conflict` (`unchanged_since` failed:
    /// nothing was written), `OutcomeUnknown`, `CollectionNotFound`.
    async fn write(&self, request: WriteRequest) -> Result<WriteAck, Failure>;

    /// A point that satisfies `guarantee` in each of the shards. Waits until there is one.
    ///
    /// # Errors
    /// `CollectionNotFound`; `InvalidArgument` for a guarantee too far in the future.
    async fn read_point(&self, shards: Shards, guarantee: Guarantee) -> Result<ReadPoint, Failure>;

    /// Searches the rows that are not in the view's manifest versions.
    ///
    /// # Errors
    /// `Conflict` when the node no longer has all rows that an old version lacks: take a new point.
    async fn search(&self, search: NodeSearch) -> Result<HitLists, Failure>;

    /// Matching rows that are not in the view's manifest versions, in key order.
    ///
    /// # Errors
    /// As [`Self::search`].
    async fn query(&self, query: NodeQuery) -> Result<RowSet, Failure>;

    /// Number of matching rows that are not in the view's manifest versions.
    ///
    /// # Errors
    /// As [`Self::search`].
    async fn count(&self, query: NodeQuery) -> Result<u64, Failure>;

    /// How many rows that are not in the view's manifest versions have each of some terms, and how
    /// long their texts are.
    ///
    /// # Errors
    /// As [`Self::search`].
    async fn term_statistics(&self, terms: NodeTerms) -> Result<TermStatistics, Failure>;

    /// Fields of rows that [`Self::search`] found, in the order of the request.
    ///
    /// # Errors
    /// `Conflict` when a row's segment is no longer in memory: search again.
    async fn fetch(&self, fetch: NodeFetch) -> Result<RecordBatch, Failure>;

    /// Flushes everything written so far, and waits until the manifests list it.
    ///
    /// # Errors
    /// `QuotaExceeded` (no space left in the object store), `Unavailable` (object store
    /// unreachable).
    async fn flush(&self, shards: Shards) -> Result<Flushed, Failure>;

    /// Removes every row written up to now, and returns the timestamp that ends that range.
    ///
    /// # Errors
    /// As [`Self::write`].
    async fn truncate(&self, shards: Shards) -> Result<Timestamp, Failure>;

    /// Removes the rows of a partition that is being dropped.
    ///
    /// # Errors
    /// As [`Self::write`].
    async fn drop_partition(&self, shards: Shards, partition: PartitionId) -> Result<(), Failure>;

    /// Removes everything of a collection that is being dropped.
    ///
    /// # Errors
    /// As [`Self::write`].
    async fn drop_collection(&self, collection: CollectionId) -> Result<(), Failure>;

    /// Segments that are in memory and in no manifest yet.
    ///
    /// # Errors
    /// `CollectionNotFound`.
    async fn fresh_segments(&self, shards: Shards) -> Result<Vec<FreshSegment>, Failure>;

    /// A point in a channel at or after `ts`, which is trusted like [`Guarantee::Issued`].
    ///
    /// # Errors
    /// `InvalidArgument` for a timestamp that no clock can have issued.
    async fn channel_point(&self, _: ChannelId, _: Timestamp) -> Result<ChannelPoint, Failure> {
        Err(no_backups())
    }

    /// The shards as they were at `at`. Flushes nothing, and no write waits. The manifests name
    /// objects that are deleted some time later, unless they are pinned.
    ///
    /// # Errors
    /// `Conflict` when rows that were visible then are gone; `QuotaExceeded` when there is no memory
    /// to write the new rows.
    async fn export(&self, _: Shards, _: Timestamp) -> Result<Vec<ExportedShard>, Failure> {
        Err(no_backups())
    }
}

fn no_backups() -> Failure {
    Failure::new(
        Code::Unsupported,
        "this stream-node takes no part in backups",
    )
}
