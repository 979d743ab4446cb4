//! The partitions of a partition key: which partition a value belongs to, and which partitions may
//! share a segment.
//!
//! No call can name these partitions, and a read leaves some out only if its filter rules their rows
//! out anyway. So a **mixed** segment can have rows of several. The partitions form a tree of ranges,
//! each with up to four parts. Merges move rows down that tree as the collection grows.

use std::slice::Chunks;

use holdfast_types::{Failure, PartitionId, Pk};

use crate::{CollectionMeta, IndexKind, IndexMeta};

/// The partitions of a partition key have this name, followed by their number.
const NAME_PREFIX: &str = "_default_";

/// The partitions over which a partition key spreads rows, in the order of their numbers. There is
/// at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPartitions(Vec<PartitionId>);

impl KeyPartitions {
    /// Returns the partitions of a collection that has a partition key.
    ///
    /// # Errors
    /// `Internal` if a partition is missing, because values would then map to other partitions than
    /// before.
    pub fn of(meta: &CollectionMeta) -> Result<Self, Failure> {
        let number = |name: &str| name.strip_prefix(NAME_PREFIX)?.parse::<u32>().ok();
        let partitions = meta.partitions.iter();
        let mut numbered: Vec<(u32, PartitionId)> = partitions
            .filter_map(|p| Some((number(&p.name)?, p.id)))
            .collect();
        numbered.sort_unstable();
        let is_dense = (0u32..)
            .zip(&numbered)
            .all(|(expect, (number, _))| expect == *number);
        if numbered.is_empty() || !is_dense {
            return Err(Failure::internal(format!(
                "collection {}: its partitions are not numbered from {NAME_PREFIX}0 on",
                meta.name
            )));
        }
        Ok(Self(numbered.into_iter().map(|(_, id)| id).collect()))
    }

    /// The partition for a value of the key. This must never change, because stored rows were placed
    /// by it.
    #[must_use]
    pub fn partition_of(&self, value: &Pk) -> PartitionId {
        self.0[(value.stable_hash() % self.0.len() as u64) as usize]
    }
}

impl CollectionMeta {
    /// Whether flushes and merges write segments with rows of several partitions. That helps if
    /// each segment adds a fixed cost to a search of all rows. With a clustering key, its ranges
    /// group the rows instead.
    #[must_use]
    pub fn mixes_partitions(&self) -> bool {
        let is_approximate = |index: &IndexMeta| {
            matches!(index.kind, IndexKind::Hnsw { .. } | IndexKind::Ivf { .. })
        };
        self.schema.partition_key().is_some()
            && self.isolating_key().is_none()
            && !self.schema.fields.iter().any(|f| f.is_clustering_key)
            && self.indexes.iter().any(is_approximate)
    }

    /// The root of the tree of ranges: all partitions, in ascending order. Empty without a partition key.
    #[must_use]
    pub fn partition_range(&self) -> Vec<PartitionId> {
        let mut all = Vec::new();
        if self.schema.partition_key().is_some() {
            all.extend(self.partitions.iter().map(|p| p.id));
            all.sort_unstable();
        }
        all
    }
}

/// Splits a range of partitions into up to four parts.
pub fn quarters(range: &[PartitionId]) -> Chunks<'_, PartitionId> {
    range.chunks(range.len().div_ceil(4).max(1))
}

/// The narrowest range at or below `range` that has both partitions of `span`. Descends only into
/// ranges that `may_enter` accepts.
pub fn narrowest(
    mut range: &[PartitionId],
    span: (PartitionId, PartitionId),
    may_enter: impl Fn(&[PartitionId]) -> bool,
) -> &[PartitionId] {
    let has_span = |part: &&[PartitionId]| part[0] <= span.0 && span.1 <= part[part.len() - 1];
    while range.len() > 1
        && let Some(part) = quarters(range).find(has_span)
        && may_enter(part)
    {
        range = part;
    }
    range
}
