//! The owner of channels: orders writes and gives them timestamps, keeps fresh rows in memory,
//! flushes.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
pub use holdfast_proto::internal::node::{
    ChannelCheck, ChannelHealth, CountShardRequest, FlushChannelRequest, FlushedChannel,
    FollowedEnd, FollowedRecords, LaterTerm, PositionsReply, PositionsRequest, ReadReport,
    ShardRows,
};
use holdfast_types::{ChannelId, CollectionId, Failure, Lsn, PartitionId, SegmentId, Timestamp};

use crate::StreamNode;

/// The sum of [`StreamNode::count_shard`] over the shards of a collection, which are on `channels`.
///
/// # Errors
/// Those of that call.
pub async fn count_shards(
    streams: &dyn StreamNode,
    collection: CollectionId,
    channels: &[ChannelId],
    partition: Option<PartitionId>,
    reads_files: bool,
) -> Result<Option<u64>, Failure> {
    let mut counting = Vec::new();
    for (shard, channel) in (0..).zip(channels) {
        let request = CountShardRequest {
            channel: channel.0,
            collection: collection.0,
            shard,
            partition: partition.map(|id| id.0),
            reads_files,
        };
        counting.push(async move { streams.count_shard(&request).await });
    }
    let counted = try_join_all(counting).await?;
    Ok(counted.iter().map(|it| it.rows).sum())
}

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

/// The shards of one collection that a call applies to.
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
