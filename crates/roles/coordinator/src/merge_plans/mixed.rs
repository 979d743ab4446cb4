//! Plans for mixed segments, which have rows of several partitions of a partition key.
//!
//! A range of partitions **stands alone** once its rows in the shard would fill a segment. A small
//! segment is merged with the others of the narrowest such range that has its partitions. Full mixed
//! segments are divided into the quarters of their range when enough have gathered. So the number of
//! segments follows the bytes and not the partitions, and in a large shard most rows are in segments
//! of one partition or a few.
//!
//! Whether a range stands alone does not depend on which segments have its rows. So rows that have
//! moved into it stay there.

use std::collections::{BTreeMap, HashSet};

use holdfast_meta::{
    CollectionMeta,
    partition_key::{narrowest, quarters},
};
use holdfast_node_api::worker::CompactionJob;
use holdfast_storage::{Manifest, SegmentEntry};
use holdfast_types::{PartitionId, SegmentId};

use super::{Limits, fraction, large};
use crate::Options;

/// The partitions of a partition key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Key {
    /// The partition ids in ascending order. Empty if the collection has no partition key.
    partitions: Vec<PartitionId>,
    /// Whether segments may mix partitions. If not, every range stands alone.
    mixes: bool,
}

impl Key {
    pub(crate) fn of(meta: &CollectionMeta) -> Self {
        Self {
            partitions: meta.partition_range(),
            mixes: meta.mixes_partitions(),
        }
    }
}

/// The ranges of partitions in one shard.
pub(super) struct Ranges<'a> {
    key: &'a Key,
    /// Prefix sums of the partitions' sizes, with the total last. See [`large::size`].
    before: Vec<f64>,
}

impl<'a> Ranges<'a> {
    pub(super) fn new(
        manifest: &Manifest,
        options: &Options,
        limits: Limits,
        key: &'a Key,
    ) -> Self {
        let mut before = Vec::new();
        if key.mixes {
            before.resize(key.partitions.len() + 1, 0.0);
            for entry in &manifest.segments {
                let size = large::size(entry, options, limits);
                let live = entry.live_rows();
                for (partition, rows) in entry.by_partition(live) {
                    if let Ok(at) = key.partitions.binary_search(&partition) {
                        before[at + 1] += size * fraction(rows, live);
                    }
                }
            }
            (1..before.len()).for_each(|at| before[at] += before[at - 1]);
        }
        Self { key, before }
    }

    /// The first and the last partition of the range within which a small segment is merged.
    pub(super) fn of(&self, entry: &SegmentEntry) -> (PartitionId, PartitionId) {
        let span = entry.partition_span();
        ends(narrowest(&self.key.partitions, span, |r| {
            self.stands_alone(r)
        }))
        .unwrap_or(span)
    }

    fn stands_alone(&self, range: &[PartitionId]) -> bool {
        if !self.key.mixes {
            return true;
        }
        let first = self.key.partitions.partition_point(|id| *id < range[0]);
        self.before[first + range.len()] - self.before[first] >= large::FULL
    }
}

fn ends(range: &[PartitionId]) -> Option<(PartitionId, PartitionId)> {
    Some((*range.first()?, *range.last()?))
}

/// Plans the merges that divide full mixed segments of one shard, the oldest first. Leaves out the
/// segments in `busy`.
pub(crate) fn plan(
    manifest: &Manifest,
    options: &Options,
    limits: Limits,
    key: &Key,
    busy: &HashSet<SegmentId>,
) -> Vec<CompactionJob> {
    let is_due = |s: &&SegmentEntry| {
        s.is_mixed() && large::is_full(s, options, limits) && !busy.contains(&s.id)
    };
    let full: Vec<_> = manifest.segments.iter().filter(is_due).collect();
    if full.len() < options.small_segments_min {
        return Vec::new();
    }
    let ranges = Ranges::new(manifest, options, limits, key);
    let mut groups: BTreeMap<_, Vec<&SegmentEntry>> = BTreeMap::new();
    for entry in full {
        let range = narrowest(&key.partitions, entry.partition_span(), |_| true);
        // Otherwise the resulting parts would just be merged again.
        if quarters(range).any(|part| ranges.stands_alone(part) && entry.has_any_of(part)) {
            groups.entry(ends(range)).or_default().push(entry);
        }
    }
    let mut jobs = Vec::new();
    for group in groups.into_values() {
        let Some(group) = group.get(..options.small_segments_min) else {
            continue;
        };
        let mut sources = Vec::new();
        let mut bytes = 0u64;
        let mut rows = 0u64;
        for entry in group {
            if !sources.is_empty()
                && bytes.saturating_add(entry.bytes) > options.large_segment_bytes
            {
                break;
            }
            sources.push(entry.id);
            bytes = bytes.saturating_add(entry.bytes);
            rows += entry.rows;
        }
        // One quarter may have most of the rows, and its indexes must fit into memory.
        let size = fraction(bytes, limits.size_max.bytes).max(fraction(rows, limits.size_max.rows));
        jobs.push(CompactionJob {
            shard: manifest.shard,
            sources,
            drop_deleted_before: limits.drop_deleted_before,
            expired_before: limits.expired_before,
            parts: (size.ceil() as u32).max(2),
            retires_sources: limits.is_churning,
            division: None,
        });
    }
    jobs
}

#[cfg(test)]
mod tests;
