//! Index builds and compaction. Jobs are idempotent: their result is one manifest commit.

pub use holdfast_proto::internal::node::{
    CheckedRows, Division, ImportBatch, ImportFileName, ImportFileVersion, ImportTask, ImportTaskId,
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
    /// The encoded `IndexKind` to build, which replaces a file of another kind. `None` means the
    /// kind in the index definition.
    pub kind: Option<String>,
}

/// A request to merge segments of one shard and partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactionJob {
    /// The shard.
    pub shard: ShardId,
    /// The segments to merge, all of one partition unless the collection has a partition key. If
    /// empty, the job folds the shard's delete logs into its segments' Deletes and Updates files.
    pub sources: Vec<SegmentId>,
    /// Rows that were deleted at or before this timestamp are dropped permanently, and updates up to
    /// it are folded into the columns.
    pub drop_deleted_before: Timestamp,
    /// The cutoff for the time to live. Rows that have expired by it are dropped.
    pub expired_before: Option<TtlCutoff>,
    /// If above 1, the rows are split into this many segments by the clustering key. Rows of
    /// several partitions are split by partition instead, so that a segment has at most `1 / parts`
    /// of the rows.
    pub parts: u32,
    /// Whether to keep a source segment for reads of the past if it has many deleted rows that
    /// can't be dropped yet. That avoids copying those rows.
    pub retires_sources: bool,
    /// Divides the rows, which are all of one sector, by namespace or by vector. `parts` is then ignored.
    pub division: Option<Division>,
    /// Whether to keep all rows of the only source, so that its vectors and their indexes stay.
    pub only_folds_updates: bool,
}

/// The outcome of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// The job's result is committed to the manifest.
    Done,
    /// The job's target no longer exists (segment merged, index or collection dropped): there is
    /// nothing to do.
    Obsolete,
}

/// The result of a compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compacted {
    /// Whether the compaction was committed or had become obsolete.
    pub outcome: JobOutcome,
    /// The merged segment, or the first of several; `None` when no row was left.
    pub target: Option<SegmentId>,
}
