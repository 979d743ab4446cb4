//! Makes sure that dead and expired rows leave their segments, however few they are, and so do the
//! values of dropped fields, and those that updates have overwritten.
//!
//! | module    | what it knows                                |
//! |-----------|----------------------------------------------|
//! | `at_once` | erases a collection's dead rows on request   |
//! | `costs`   | the bytes a day that the deadlines rewrite   |
//!
//! A segment is rewritten when its first delete and the segment itself are as old as its deadline, so
//! at most once in that time. Deletes in delete logs count once they are folded, because only that
//! shows which segments they concern.

mod at_once;
mod costs;
#[cfg(test)]
mod tests;

use std::{collections::HashSet, time::Duration};

use holdfast_meta::CollectionMeta;
use holdfast_node_api::worker::CompactionJob;
use holdfast_storage::{Manifest, SegmentEntry};
use holdfast_types::{FieldId, SegmentId, ShardId, Timestamp};

use crate::{
    CoordinatorService, Options,
    merge_plans::{Limits, updates},
};

/// The default of [`Options::erase_few_after`] where erasure is deferred.
const FEW_AFTER: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Dead rows are few while they are fewer than the segment's rows divided by this.
const FEW_DIVISOR: u64 = 100;
/// A segment is large from [`Options::segment_bytes`] divided by this. Merges that divide their rows,
/// or have little memory, leave segments far below the full size.
const LARGE_DIVISOR: u64 = 16;

/// How long the dead rows of a collection may stay in their segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Deadlines {
    usual: Duration,
    /// The deadline for a few dead rows in a large segment.
    few: Duration,
    large_bytes: u64,
}

impl CoordinatorService {
    /// A merge for each segment of a shard that is due. Leaves out the segments in `busy`.
    pub(crate) fn erasures(
        &self,
        meta: &CollectionMeta,
        manifest: &Manifest,
        limits: Limits,
        busy: &HashSet<SegmentId>,
    ) -> Vec<CompactionJob> {
        let deadlines = self.deadlines(meta);
        let ago = |age| self.restore.window.start_of_window(age);
        // A new branch has old segments, and should share them for a while.
        if meta.created > ago(deadlines.usual) {
            return Vec::new();
        }
        let dropped = Vec::from_iter(meta.dropped_fields());
        let droppable = limits.drop_deleted_before;
        let idle = manifest
            .segments
            .iter()
            .filter(|entry| !busy.contains(&entry.id));
        let jobs = idle.filter_map(|entry| {
            if deadlines.is_due(entry, &dropped, limits, ago) {
                return Some(rewrite(manifest.shard, entry, limits));
            }
            let is_due = deadlines.are_updates_due(entry, droppable, ago);
            is_due.then(|| updates::fold(manifest.shard, entry, droppable))
        });
        jobs.collect()
    }

    fn deadlines(&self, meta: &CollectionMeta) -> Deadlines {
        // A restored collection keeps the promises of both its former and its present store.
        let of_store = self.parts.catalog.snapshot().defaults();
        let is_deferred = meta.defaults.defers_erasure && of_store.defers_erasure;
        Deadlines::new(
            &self.options,
            meta.erase_after(),
            is_deferred.then_some(FEW_AFTER),
        )
    }
}

impl Deadlines {
    /// The collection's `own` deadline comes first, then the settings, then `default_few`.
    fn new(options: &Options, own: Option<Duration>, default_few: Option<Duration>) -> Self {
        let usual = own.unwrap_or(options.usual_erase_after());
        let few = own
            .or(options.erase_few_after)
            .or(options.erase_after)
            .or(default_few);
        Self {
            usual,
            few: few.unwrap_or(usual),
            large_bytes: options.segment_bytes / LARGE_DIVISOR,
        }
    }

    /// The deadline of a segment with so many dead rows.
    fn of(self, entry: &SegmentEntry, dead_rows: u64) -> Duration {
        if entry.bytes >= self.large_bytes && dead_rows.saturating_mul(FEW_DIVISOR) < entry.rows {
            self.few
        } else {
            self.usual
        }
    }

    /// Whether a segment has rows or `dropped` fields that must go now. `ago` gives the timestamp that
    /// has some age.
    fn is_due(
        self,
        entry: &SegmentEntry,
        dropped: &[FieldId],
        limits: Limits,
        ago: impl Fn(Duration) -> Timestamp,
    ) -> bool {
        // If the first delete is unknown, the segment counts as having had dead rows from its start.
        let since = entry.first_delete.unwrap_or_default().max(entry.created);
        let has_dead = entry.deleted_rows > 0 && since <= limits.drop_deleted_before;
        let is_outdated = has_expired_rows(entry, limits) || entry.may_have_any(dropped);
        (has_dead && since <= ago(self.of(entry, entry.deleted_rows)))
            || (is_outdated && entry.created <= ago(self.usual))
    }

    /// Whether a segment has values that were overwritten so long ago that they must go now.
    fn are_updates_due(
        self,
        entry: &SegmentEntry,
        droppable: Timestamp,
        ago: impl Fn(Duration) -> Timestamp,
    ) -> bool {
        let deadline = |count| ago(self.of(entry, count)).min(droppable);
        entry
            .updates
            .is_some_and(|it| it.first <= deadline(it.count))
    }
}

fn has_expired_rows(entry: &SegmentEntry, limits: Limits) -> bool {
    let written = limits.expired_before.and_then(|cutoff| cutoff.written);
    written.is_some_and(|ts| entry.min_ts <= ts) || limits.expired_tenths(entry).is_some()
}

/// The size of a segment with its indexes, which is about what its rewrite stores.
fn stored_bytes(entry: &SegmentEntry) -> u64 {
    let indexes = entry.indexes.iter().map(|index| index.object.size);
    indexes.fold(entry.bytes, u64::saturating_add)
}

/// The merge that rewrites one segment.
fn rewrite(shard: ShardId, entry: &SegmentEntry, limits: Limits) -> CompactionJob {
    CompactionJob {
        shard,
        sources: vec![entry.id],
        drop_deleted_before: limits.drop_deleted_before,
        expired_before: limits.expired_before,
        parts: 1,
        retires_sources: false,
        division: None,
        only_folds_updates: false,
    }
}
