//! Decides when the updates of a segment are folded into its columns.
//!
//! Until then they take memory in every node that has the segment open. A fold rewrites the Columns
//! file, so it waits until the updates are a fair share of that, unless memory is short.

use std::collections::HashSet;

use holdfast_node_api::worker::CompactionJob;
use holdfast_segment::updates::UPDATED_VALUE_BYTES;
use holdfast_storage::{Manifest, SegmentEntry};
use holdfast_types::{FileRole, SegmentId, ShardId, Timestamp};

/// Fewer updated values than this are left to merges and to erasure.
const VALUES_MIN: u64 = 1_024;
/// An Updates file is large from the size of the Columns file divided by this.
const COLUMNS_DIVISOR: u64 = 4;
/// Updates are many from this number of values for each row.
const VALUES_PER_ROW: u64 = 4;
/// The updates of a shard may take the memory budget divided by this.
const BUDGET_DIVISOR: u64 = 16;
/// Delete logs are folded when they have one old update for this many rows.
const LOGGED_DIVISOR: u64 = 10;

/// A job for each segment whose updates are worth folding. Leaves out the segments in `busy`. Only
/// updates up to `droppable` can be folded, and `budget` is the memory of a node in bytes.
pub(crate) fn plan(
    manifest: &Manifest,
    droppable: Timestamp,
    budget: u64,
    busy: &HashSet<SegmentId>,
) -> Vec<CompactionJob> {
    let all = manifest.segments.iter().filter_map(|entry| entry.updates);
    let values: u64 = all.map(|updates| updates.count).sum();
    let fills_memory = values.saturating_mul(UPDATED_VALUE_BYTES) >= budget / BUDGET_DIVISOR;
    let is_due = |entry: &&SegmentEntry| {
        let Some(updates) = entry.updates.filter(|it| it.count >= VALUES_MIN) else {
            return false;
        };
        let file_bytes = |role| entry.file(role).map_or(0, |file| file.object.size);
        let are_many = updates.count / VALUES_PER_ROW >= entry.rows
            || file_bytes(FileRole::Updates) >= file_bytes(FileRole::Columns) / COLUMNS_DIVISOR;
        // Each fold halves the period that the remaining updates span, so it is not repeated in vain.
        let are_old = updates.first.0.midpoint(updates.last.0) <= droppable.0;
        (are_many || fills_memory) && are_old && !busy.contains(&entry.id)
    };
    let due = manifest.active_segments().filter(is_due);
    due.map(|entry| fold(manifest.shard, entry, droppable))
        .collect()
}

/// The job that folds the updates of one segment up to `droppable`.
pub(crate) fn fold(shard: ShardId, entry: &SegmentEntry, droppable: Timestamp) -> CompactionJob {
    CompactionJob {
        shard,
        sources: vec![entry.id],
        drop_deleted_before: droppable,
        expired_before: None,
        parts: 1,
        retires_sources: false,
        division: None,
        only_folds_updates: true,
    }
}

/// Whether the delete logs of a shard have so many updates up to `droppable` that it is worth finding
/// out which segments they change.
pub(crate) fn are_many_in_logs(manifest: &Manifest, droppable: Timestamp) -> bool {
    let old = manifest
        .delete_logs
        .iter()
        .filter(|log| log.max_ts <= droppable);
    let rows: u64 = manifest.segments.iter().map(SegmentEntry::live_rows).sum();
    old.map(|log| log.updates).sum::<u64>() >= VALUES_MIN.max(rows / LOGGED_DIVISOR)
}

/// Whether the bounds in a segment's entry may be outdated by updates that can't be folded yet. A
/// rewrite for its expired rows could then be repeated in vain.
pub(crate) fn hide_expiry(entry: &SegmentEntry, droppable: Timestamp) -> bool {
    entry
        .updates
        .is_some_and(|updates| updates.last > droppable)
        && entry.created > droppable
}

#[cfg(test)]
mod tests {
    use holdfast_storage::{UpdateSummary, paths};
    use holdfast_types::{Epoch, PartitionId};

    use super::*;
    use crate::tests::fixtures::{SHARD, manifest, object, segment};

    /// Whether a segment of 2,000 rows and 1 MB of columns is folded. Its updates have the timestamps
    /// 100 to 200.
    fn is_folded(count: u64, file_bytes: u64, droppable: u64, budget: u64) -> bool {
        let mut entry = segment(SHARD, PartitionId(1), 1);
        for (role, size) in [
            (FileRole::Columns, 1_000_000),
            (FileRole::Updates, file_bytes),
        ] {
            let mut file = object(paths::segment_file(SHARD, entry.id, Epoch(1), 0, role));
            file.size = size;
            entry.set_file(role, Some(file));
        }
        entry.updates = Some(UpdateSummary {
            count,
            first: Timestamp(100),
            last: Timestamp(200),
        });
        let busy = HashSet::from([entry.id]);
        let manifest = manifest(vec![entry]);
        assert_eq!(plan(&manifest, Timestamp(droppable), budget, &busy), []);
        !plan(&manifest, Timestamp(droppable), budget, &HashSet::new()).is_empty()
    }

    #[test]
    fn updates_are_folded_when_they_are_old_and_many_or_fill_the_memory() {
        const LARGE: u64 = 1 << 30;
        assert!(!is_folded(2_000, 40_000, 200, LARGE));
        assert!(is_folded(8_000, 160_000, 200, LARGE));
        assert!(is_folded(2_000, 250_000, 200, LARGE));
        assert!(is_folded(2_000, 40_000, 200, 2_000_000));
        assert!(!is_folded(1_000, 250_000, 200, 1));
        assert!(is_folded(8_000, 160_000, 150, LARGE));
        assert!(!is_folded(8_000, 160_000, 149, LARGE));
    }
}
