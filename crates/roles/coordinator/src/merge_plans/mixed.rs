//! The ranges of mixed segments, which have rows of several partitions of a partition key.
//!
//! A range of partitions **stands alone** once its rows in the shard would fill a segment. A small
//! segment is merged with the others of the narrowest such range that has its partitions. Full mixed
//! segments are divided into the quarters of their range when enough have gathered. So the number of
//! segments follows the bytes and not the partitions, and in a large shard most rows are in segments
//! of one partition or a few.
//!
//! Whether a range stands alone does not depend on which segments have its rows. So rows that have
//! moved into it stay there.

use holdfast_meta::{
    CollectionMeta,
    partition_key::{narrowest, quarters},
};
use holdfast_storage::{Manifest, SegmentEntry};
use holdfast_types::{PartitionId, Sector};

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

    /// The sector that stands for the range of a mixed segment. `None` if no quarter with rows of the
    /// segment stands alone, because the parts of a division would just be merged again.
    pub(super) fn sector_to_divide(&self, entry: &SegmentEntry) -> Option<Sector> {
        let own = narrowest(&self.key.partitions, entry.partition_span(), |_| true);
        let mut sector = Sector::ROOT;
        let mut range = &self.key.partitions[..];
        while range.len() > own.len() {
            let mut parts = quarters(range).enumerate();
            let (which, part) = parts.find(|(_, part)| part.last() >= own.last())?;
            sector = sector.child(which);
            range = part;
        }
        quarters(own)
            .any(|part| self.stands_alone(part) && entry.has_any_of(part))
            .then_some(sector)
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

#[cfg(test)]
mod tests;
