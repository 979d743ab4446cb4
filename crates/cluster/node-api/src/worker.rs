//! Index builds and compaction. Jobs are idempotent: their result is one manifest commit.

pub use holdfast_proto::internal::node::{
    CheckedRows, ImportBatch, ImportFileName, ImportFileVersion, ImportTask, ImportTaskId,
};
use holdfast_types::{IndexId, SegmentId, ShardId, Timestamp, TtlCutoff};

/// A request to build one index of one segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexJob {
    /// The shard of the segment.
    pub shard: ShardId,
    /// The segment.
    pub segment: SegmentId,
    /// The index definition in the catalog.
    pub index: IndexId,
    /// The encoded `IndexKind` to build, which replaces a file of another kind. `None` means that of
    /// the definition.
    pub kind: Option<String>,
}

/// A request to merge segments of one shard and partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactionJob {
    /// The shard.
    pub shard: ShardId,
    /// The segments, all of one partition unless the collection has a partition key. Without any, the
    /// shard's delete logs are folded into the Deletes files of its segments.
    pub sources: Vec<SegmentId>,
    /// Rows that were deleted at or before this timestamp are dropped permanently.
    pub drop_deleted_before: Timestamp,
    /// The rows that have expired. They are dropped too.
    pub expired_before: Option<TtlCutoff>,
    /// With more than 1, the rows are divided into this many segments by the clustering key. Rows of
    /// several partitions are divided by those, into segments with at most one in this many of them.
    pub parts: u32,
    /// Whether a source with many deleted rows that can't be dropped yet stays for reads of the past,
    /// so that these are not copied.
    pub retires_sources: bool,
}

/// The outcome of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// The manifest has the result.
    Done,
    /// The job's target no longer exists (segment merged, index or collection dropped): there is
    /// nothing to do.
    Obsolete,
}

/// The result of a compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compacted {
    /// Whether it was done.
    pub outcome: JobOutcome,
    /// The merged segment, or the first of several; `None` when no row was left.
    pub target: Option<SegmentId>,
}
