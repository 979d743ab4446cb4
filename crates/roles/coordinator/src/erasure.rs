//! Makes sure that dead and expired rows leave their segments, however few they are.
//!
//! A segment with such rows is rewritten when it is as old as [`crate::Options::erase_after`], so
//! at most once in that time. Deletes in delete logs count once they are folded, because only that
//! shows which segments they concern.

use std::collections::HashSet;

use holdfast_meta::CollectionMeta;
use holdfast_node_api::worker::CompactionJob;
use holdfast_storage::{Manifest, SegmentEntry};
use holdfast_types::{SegmentId, Timestamp};

use crate::{CoordinatorService, merge_plans::Limits};

impl CoordinatorService {
    /// A merge for each segment of a shard that is due. Leaves out the segments in `busy`.
    pub(crate) fn erasures(
        &self,
        meta: &CollectionMeta,
        manifest: &Manifest,
        limits: Limits,
        busy: &HashSet<SegmentId>,
    ) -> Vec<CompactionJob> {
        let old = self.restore.start_of_window(self.options.erase_after);
        // A new branch has old segments, and should share them for a while.
        if meta.created > old {
            return Vec::new();
        }
        let segments = manifest.segments.iter();
        let due = segments.filter(|entry| !busy.contains(&entry.id) && is_due(entry, limits, old));
        let job = |entry: &SegmentEntry| CompactionJob {
            shard: manifest.shard,
            sources: vec![entry.id],
            drop_deleted_before: limits.drop_deleted_before,
            expired_before: limits.expired_before,
            parts: 1,
            retires_sources: false,
        };
        due.map(job).collect()
    }
}

/// Whether a segment was written at or before `old`, and has rows that must go.
fn is_due(entry: &SegmentEntry, limits: Limits, old: Timestamp) -> bool {
    let has_dead = entry.deleted_rows > 0 && entry.created <= limits.drop_deleted_before;
    let written = limits.expired_before.and_then(|cutoff| cutoff.written);
    let has_expired =
        written.is_some_and(|ts| entry.min_ts <= ts) || limits.expired_tenths(entry).is_some();
    entry.created <= old && (has_dead || has_expired)
}

#[cfg(test)]
mod tests {
    use holdfast_segment::SegmentSize;
    use holdfast_types::{CollectionId, PartitionId, ShardId};

    use super::*;
    use crate::tests::fixtures;

    #[test]
    fn an_old_segment_is_due_for_a_single_dead_or_expired_row() {
        let shard = ShardId {
            collection: CollectionId(1),
            index: 0,
        };
        let due = |deleted_rows, droppable, expired: Option<u64>, old| {
            let entry = SegmentEntry {
                deleted_rows,
                min_ts: Timestamp(50),
                created: Timestamp(100),
                ..fixtures::segment(shard, PartitionId(2), 3)
            };
            let limits = Limits {
                drop_deleted_before: Timestamp(droppable),
                expired_before: expired.map(|ts| Timestamp(ts).into()),
                has_default_expired: false,
                is_churning: false,
                size_max: SegmentSize { rows: 1, bytes: 1 },
            };
            is_due(&entry, limits, Timestamp(old))
        };
        assert!(due(1, 100, None, 100));
        assert!(due(0, 0, Some(50), 100));
        assert!(!due(0, 100, Some(49), 100), "it has no such row");
        assert!(!due(1, 100, Some(50), 99), "it was written recently");
        assert!(!due(1, 99, None, 100), "an iterator still reads its rows");
    }
}
