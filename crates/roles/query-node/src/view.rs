//! One manifest version, and the segments that are opened for it.

use std::sync::Arc;

use holdfast_node_api::placement::{SegmentFilter, Selections};
use holdfast_segment::SealedSegment;
use holdfast_storage::{Manifest, SegmentEntry};
use holdfast_types::{Code, Failure, IndexId, Lsn, ManifestVersion, PartitionId, Timestamp};

/// One open segment.
#[derive(Debug)]
pub(crate) struct OpenSegment {
    pub(crate) entry: SegmentEntry,
    /// Version of the schema with which it was opened.
    pub(crate) schema_version: i32,
    pub(crate) segment: Arc<SealedSegment>,
}

impl OpenSegment {
    /// Whether it has the index files that `entry` lists.
    pub(crate) fn has_indexes_of(&self, entry: &SegmentEntry) -> bool {
        let builds = |entry: &SegmentEntry| -> Vec<(IndexId, u64)> {
            entry.indexes.iter().map(|i| (i.index, i.build)).collect()
        };
        builds(&self.entry) == builds(entry)
    }
}

/// A manifest version.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) version: ManifestVersion,
    /// Absent before the first manifest of the shard.
    pub(crate) manifest: Option<Arc<Manifest>>,
    /// Version of the schema with which its segments are opened.
    pub(crate) schema_version: i32,
    /// See [`ServedShard::reset`].
    pub(crate) generation: u64,
    pub(crate) selections: Selections,
}

impl View {
    pub(crate) fn covers(&self) -> Lsn {
        self.manifest.as_ref().map_or(Lsn(0), |m| m.covers_lsn)
    }

    /// Checks that the view has every row that a read at `at` should see.
    ///
    /// # Errors
    /// `SnapshotTooOld`: such rows may have been deleted.
    pub(crate) fn check_read(&self, at: Timestamp) -> Result<(), Failure> {
        let Some(manifest) = self.manifest.as_ref().filter(|m| at < m.oldest_read()) else {
            return Ok(());
        };
        let why = match manifest.truncated.filter(|&ts| at < ts) {
            Some(ts) => format!("rows from before the truncation at {ts} were deleted"),
            None => format!(
                "rows that were changed or deleted between timestamp {at} and {} are gone, so a \
                 read at {at} would miss them. Start the iterator again. To keep such rows for \
                 longer, raise coordinator.dead_rows_retention, or for iterators in use \
                 coordinator.iterator_pause_max and coordinator.iterator_age_max",
                manifest.complete_from
            ),
        };
        let shard = manifest.shard;
        Err(Failure::new(
            Code::SnapshotTooOld,
            format!("snapshot too old[shard={shard}]: {why}"),
        ))
    }

    /// The segments of these partitions that a node answers for.
    pub(crate) fn share(
        &self,
        share: &SegmentFilter,
        partitions: &[PartitionId],
    ) -> Vec<&SegmentEntry> {
        let entries = self.entries();
        let is_wanted = |entry: &&SegmentEntry| partitions.contains(&entry.partition);
        if share.choices.is_empty() {
            return entries.iter().filter(is_wanted).collect();
        }
        let places = self.selections.of(share, entries.iter().map(|e| e.id));
        let selected = places.iter().map(|place| &entries[*place]);
        selected.filter(is_wanted).collect()
    }

    pub(crate) fn entries(&self) -> &[SegmentEntry] {
        self.manifest.as_ref().map_or(&[], |m| &m.segments)
    }
}
