//! Plans the merges that bring together the rows of a partition of a partition key, the rows of a
//! namespace, or rows with similar vectors.
//!
//! All use a tree of [`Sector`]s. New segments are in the root. When a sector has gathered
//! [`CAPACITY`] segments, a merge passes their rows on to its children. When the shard is **calm**,
//! which means that no bulk load is going on, smaller amounts are passed on too, and the runs within
//! each leaf are merged. So a loaded row is written once for each level of the tree, and once more in
//! its leaf. `docs/internals/large-shards.md` has the reasons.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet, HashSet},
};

use holdfast_meta::{CollectionMeta, IndexKind};
use holdfast_node_api::worker::{CompactionJob, Division};
use holdfast_storage::{Manifest, SegmentEntry, StoredBounds};
use holdfast_types::{
    FieldId, FileRole, Metric, Namespace, PartitionId, Sector, SegmentId, Timestamp,
};

use super::{
    Limits, Mode, SOURCES_MAX, fraction,
    large::{self, Goal},
    mixed,
};
use crate::Options;

/// The number of full segments that a sector holds, and that one merge reads.
const CAPACITY: f64 = 8.0;
/// A cluster keeps rows from its children until they are this fraction of what the children have.
const KEPT_SHARE: f64 = 0.25;
/// A namespace gets its own segments when it has this fraction of a full one.
const OWN_SIZE: f64 = 1.0 / 16.0;
/// A sector with more segments than this does not wait until the shard is calm.
const SEGMENTS_MAX: usize = 32;
/// Maximum number of segments below each child whose centroids decide which rows it gets.
const GUIDES_MAX: usize = 8;

/// By what a collection's rows are placed in segments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Placement {
    pub(crate) by_namespace: bool,
    pub(crate) by_vector: bool,
}

/// The namespace whose own segment this is. Such a segment is merged only with others of that namespace.
pub(super) fn owner(entry: &SegmentEntry, options: &Options, limits: Limits) -> Option<Namespace> {
    if !limits.placement.by_namespace || entry.file(FileRole::Namespaces).is_some() {
        return None;
    }
    // A small flush may have a single namespace by chance.
    let is_large = large::size(entry, options, limits) >= OWN_SIZE
        || (entry.level > 0 && entry.rows >= options.usual_index_rows_min());
    let is_own =
        entry.file(FileRole::Centroids).is_some() || (entry.clustering_run.is_none() && is_large);
    match &entry.bounds {
        StoredBounds::Plain(bounds) if is_own => Namespace::of_key(&bounds.pk_min),
        // `manifests_to_plan` has decrypted the bounds.
        _ => None,
    }
}

/// Whether only this module may merge a segment with others, because it has placed its rows.
pub(super) fn is_placed(entry: &SegmentEntry, limits: Limits) -> bool {
    match entry.file(FileRole::Centroids) {
        Some(_) => limits.placement.by_vector,
        None => limits.placement.by_namespace && entry.clustering_run.is_some(),
    }
}

/// The field by whose vectors rows can be divided: the first one with a graph or an IVF index.
pub(crate) fn vector_field(meta: &CollectionMeta) -> Option<FieldId> {
    let dense = meta
        .schema
        .vectors()
        .filter(|field| field.data_type.is_dense_vector());
    dense.map(|field| field.id).find(|field| {
        meta.indexes_on(*field).any(|index| {
            matches!(index.kind, IndexKind::Hnsw { .. } | IndexKind::Ivf { .. })
                && matches!(index.metric, Some(Metric::L2 | Metric::Ip | Metric::Cosine))
        })
    })
}

/// Plans for the sectors of one shard.
pub(crate) struct Planner<'a> {
    pub(crate) manifest: &'a Manifest,
    pub(crate) options: &'a Options,
    pub(crate) limits: Limits,
    /// The partitions of the partition key.
    pub(crate) key: &'a mixed::Key,
    /// The field by which large amounts of rows are divided, if any.
    pub(crate) vector_field: Option<FieldId>,
    /// What full segments are merged to where they are not divided.
    pub(crate) goal: Option<&'a Goal>,
    /// The most rows that memory allows in one merge.
    pub(crate) rows_max: u64,
    /// Rows that were written after this may belong to a load that goes on.
    pub(crate) recent: Timestamp,
}

/// By what a tree divides its rows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    /// A sector is a range of partitions, and its children are the quarters. The tree has only full
    /// mixed segments, because the merges of small ones keep to these ranges by themselves.
    Partition,
    /// A sector is a range of the hashes of namespaces.
    Namespace,
    /// A sector is a cluster of this field's vectors.
    Vector(FieldId),
}

/// The mixed segments of a shard, the segments of one partition, or those that one namespace owns.
struct Tree<'a> {
    planner: &'a Planner<'a>,
    by: By,
    sectors: BTreeMap<Sector, Vec<&'a SegmentEntry>>,
}

impl Planner<'_> {
    /// Plans merges, those nearest to a root first. Leaves out the segments in `busy`, and then adds
    /// to it all segments that are divided by namespace or by vector.
    pub(crate) fn plan(&self, busy: &mut HashSet<SegmentId>) -> Vec<CompactionJob> {
        let mut groups: BTreeMap<(PartitionId, Option<Namespace>), Vec<&SegmentEntry>> =
            BTreeMap::new();
        let mut recent_size = 0.0;
        for entry in self
            .manifest
            .segments
            .iter()
            .filter(|it| it.live_rows() > 0 && !it.is_mixed())
        {
            if entry.max_ts > self.recent {
                recent_size += large::size(entry, self.options, self.limits);
            }
            groups
                .entry((entry.partition, owner(entry, self.options, self.limits)))
                .or_default()
                .push(entry);
        }
        let is_calm = recent_size < large::FULL;
        let mut jobs = Vec::new();
        for ((_, owner), segments) in groups {
            let by = match self.vector_field {
                _ if self.limits.placement.by_namespace && owner.is_none() => By::Namespace,
                Some(field) if self.are_divided_by_vector(&segments) => By::Vector(field),
                _ => continue,
            };
            let tree = Tree::new(
                self,
                by,
                segments.iter().map(|entry| (entry.sector, *entry)),
            );
            jobs.extend(tree.plan(is_calm, busy));
            busy.extend(segments.iter().map(|entry| entry.id));
        }
        jobs.extend(self.tree_of_partitions().plan(is_calm, busy));
        jobs
    }

    fn tree_of_partitions(&self) -> Tree<'_> {
        let ranges = LazyCell::new(|| {
            mixed::Ranges::new(self.manifest, self.options, self.limits, self.key)
        });
        let segments = self
            .manifest
            .segments
            .iter()
            .filter(|entry| entry.is_mixed() && large::is_full(entry, self.options, self.limits))
            .filter_map(|entry| Some((ranges.sector_to_divide(entry)?, entry)));
        Tree::new(self, By::Partition, segments)
    }

    fn are_divided_by_vector(&self, segments: &[&SegmentEntry]) -> bool {
        let size: f64 = segments
            .iter()
            .map(|entry| self.size_among_large(entry, 1.0))
            .sum();
        size > f64::from(self.options.undivided_segments_max)
            || segments.iter().any(|entry| is_placed(entry, self.limits))
    }

    /// The size of a segment in units of this `part` of a large segment, or of a full one if that is more.
    fn size_among_large(&self, entry: &SegmentEntry, part: f64) -> f64 {
        let size = large::size(entry, self.options, self.limits);
        self.goal.map_or(size, |goal| {
            size.min(goal.fill(entry, self.options, Mode::Automatic) / part)
        })
    }

    /// Whether a segment's files belong to the collection from which this one was branched.
    fn is_inherited(&self, entry: &SegmentEntry) -> bool {
        entry
            .files
            .iter()
            .any(|file| file.object.path.name().collection() != self.manifest.shard.collection)
    }
}

impl<'a> Tree<'a> {
    fn new(
        planner: &'a Planner<'a>,
        by: By,
        segments: impl Iterator<Item = (Sector, &'a SegmentEntry)>,
    ) -> Self {
        let mut sectors: BTreeMap<Sector, Vec<&SegmentEntry>> = BTreeMap::new();
        for (sector, entry) in segments {
            sectors.entry(sector).or_default().push(entry);
        }
        Self {
            planner,
            by,
            sectors,
        }
    }

    fn plan(&self, is_calm: bool, busy: &HashSet<SegmentId>) -> Vec<CompactionJob> {
        let inner: BTreeSet<Sector> = self.sectors.keys().flat_map(|it| it.ancestors()).collect();
        let mut free = self.sectors.clone();
        let mut merges = BTreeMap::new();
        for (sector, segments) in &mut free {
            segments.retain(|entry| !busy.contains(&entry.id) && !self.planner.is_inherited(entry));
            merges.extend(
                self.runs_to_merge(*sector, segments)
                    .map(|sources| (*sector, sources)),
            );
        }
        // Rows that will end up in a leaf should arrive before it is rewritten.
        let above_merges: BTreeSet<Sector> = merges.keys().flat_map(|it| it.ancestors()).collect();
        let mut changing = BTreeSet::new();
        let mut jobs = Vec::new();
        for (&sector, segments) in &free {
            let is_busy = self.sectors[&sector]
                .iter()
                .any(|entry| busy.contains(&entry.id));
            let is_settled = is_calm && !sector.ancestors().any(|it| changing.contains(&it));
            let may_tidy = !is_busy && (is_settled || segments.len() > SEGMENTS_MAX);
            let weight = self.weight(segments);
            let passes_on = if self.by == By::Partition {
                segments.len() >= self.planner.options.small_segments_min
            } else if inner.contains(&sector) {
                weight >= CAPACITY
                    || (may_tidy
                        && weight > 0.0
                        && self.is_worth_passing_on(sector, weight, above_merges.contains(&sector)))
            } else {
                // Two merges at the same time would not agree on the new children.
                weight > CAPACITY && !is_busy && sector.depth() < Sector::DEPTH_MAX
            };
            let sources = if passes_on {
                Some(self.oldest(segments))
            } else {
                merges.remove(&sector).filter(|_| may_tidy)
            };
            if is_busy || passes_on {
                changing.insert(sector);
            }
            jobs.extend(sources.map(|sources| self.job(sector, &sources, passes_on)));
        }
        jobs
    }

    /// Whether an inner sector of a calm shard passes on rows that do not fill a merge.
    fn is_worth_passing_on(&self, sector: Sector, weight: f64, is_above_merge: bool) -> bool {
        if matches!(self.by, By::Vector(_)) && sector != Sector::ROOT {
            // These rows have centroids already. Cut into small segments, they would take more visits.
            let below = self
                .sectors
                .iter()
                .filter(|(other, _)| sector.child_towards(**other).is_some());
            let below: f64 = below.map(|(_, segments)| self.weight(segments)).sum();
            return weight >= KEPT_SHARE * below;
        }
        weight >= 1.0 || is_above_merge
    }

    /// The size of segments in units of those that the tree's merges write.
    fn size(&self, segments: &[&SegmentEntry]) -> f64 {
        let planner = self.planner;
        let size = |entry: &&SegmentEntry| match self.by {
            // A visit costs nearly the same in a large segment as in a small one.
            By::Vector(_) => planner.size_among_large(entry, 0.5),
            By::Partition | By::Namespace => large::size(entry, planner.options, planner.limits),
        };
        segments.iter().map(size).sum()
    }

    /// How much of a merge's [`CAPACITY`] these segments take.
    fn weight(&self, segments: &[&SegmentEntry]) -> f64 {
        let rows = segments.iter().map(|entry| entry.rows).sum();
        self.size(segments)
            .max(CAPACITY * fraction(rows, self.planner.rows_max))
    }

    /// The first segments that fill a merge.
    fn oldest(&self, segments: &[&'a SegmentEntry]) -> Vec<&'a SegmentEntry> {
        let count_max = segments.len().min(SOURCES_MAX);
        let options = self.planner.options;
        let count = (1..count_max).find(|&count| match self.by {
            By::Partition => {
                count >= options.small_segments_min
                    || bytes(&segments[..=count]) > options.large_segment_bytes
            }
            By::Namespace | By::Vector(_) => self.weight(&segments[..count]) >= CAPACITY,
        });
        segments[..count.unwrap_or(count_max)].to_vec()
    }

    /// The segments of a sector that are worth merging into one run. A run takes part only if the
    /// smaller ones have half its size together, so a row is rewritten a logarithmic number of times.
    fn runs_to_merge(
        &self,
        sector: Sector,
        segments: &[&'a SegmentEntry],
    ) -> Option<Vec<&'a SegmentEntry>> {
        if matches!(
            (self.by, sector),
            (By::Partition, _) | (By::Vector(_), Sector::ROOT)
        ) {
            return None;
        }
        let mut runs: BTreeMap<SegmentId, Vec<&SegmentEntry>> = BTreeMap::new();
        for entry in segments {
            runs.entry(entry.clustering_run.unwrap_or(entry.id))
                .or_default()
                .push(entry);
        }
        let mut runs: Vec<_> = runs
            .into_values()
            .map(|run| (self.weight(&run), run))
            .collect();
        runs.sort_by(|a, b| a.0.total_cmp(&b.0));
        let mut count = 0;
        let mut smaller = 0.0;
        for (at, (weight, _)) in runs.iter().enumerate().take(SOURCES_MAX) {
            if *weight <= 2.0 * smaller && smaller + weight <= CAPACITY {
                count = at + 1;
            }
            smaller += weight;
        }
        let sources: Vec<_> = runs[..count]
            .iter()
            .flat_map(|(_, run)| run)
            .copied()
            .collect();
        let is_all = count == runs.len() && self.size(&sources) >= OWN_SIZE;
        // Few new rows are left to the merges of small segments.
        let has_placed = sources.iter().any(|entry| entry.clustering_run.is_some());
        if is_all || (has_placed && count >= self.planner.options.small_segments_min) {
            return Some(sources);
        }
        // New rows may have a namespace that should get its own segments.
        let mut new = segments.to_vec();
        new.retain(|entry| entry.clustering_run.is_none());
        (self.size(&new) >= OWN_SIZE).then(|| self.oldest(&new))
    }

    fn job(&self, sector: Sector, sources: &[&SegmentEntry], to_children: bool) -> CompactionJob {
        let limits = self.planner.limits;
        let mut job = CompactionJob {
            shard: self.planner.manifest.shard,
            sources: sources.iter().map(|entry| entry.id).collect(),
            drop_deleted_before: limits.drop_deleted_before,
            expired_before: limits.expired_before,
            parts: 1,
            retires_sources: limits.is_churning,
            division: None,
            only_folds_updates: false,
        };
        let vector_field = match self.by {
            By::Partition => {
                // One quarter may have most of the rows, and its indexes must fit into memory.
                let rows = sources.iter().map(|entry| entry.rows).sum();
                let size = fraction(bytes(sources), limits.size_max.bytes)
                    .max(fraction(rows, limits.size_max.rows));
                job.parts = (size.ceil() as u32).max(2);
                return job;
            }
            By::Namespace => None,
            By::Vector(field) => Some(field.0),
        };
        let rows: u64 = sources.iter().map(|entry| entry.live_rows()).sum();
        let segment_rows = (rows as f64 / self.size(sources)).ceil();
        job.division = Some(Division {
            vector_field,
            to_children,
            segment_rows: segment_rows as u64,
            own_rows: self
                .planner
                .options
                .usual_index_rows_min()
                .max((segment_rows * OWN_SIZE) as u64),
            segments_below: if to_children && vector_field.is_some() {
                self.sample_below(sector)
            } else {
                Vec::new()
            },
        });
        job
    }

    /// The ids of a few segments below each child of a sector.
    fn sample_below(&self, sector: Sector) -> Vec<i64> {
        let mut children: BTreeMap<Sector, Vec<i64>> = BTreeMap::new();
        for (below, segments) in &self.sectors {
            if let Some(child) = sector.child_towards(*below) {
                children
                    .entry(child)
                    .or_default()
                    .extend(segments.iter().map(|entry| entry.id.0));
            }
        }
        let sample = |ids: Vec<i64>| {
            let count = ids.len().min(GUIDES_MAX);
            (0..count).map(move |at| ids[at * ids.len() / count])
        };
        children.into_values().flat_map(sample).collect()
    }
}

fn bytes(segments: &[&SegmentEntry]) -> u64 {
    segments
        .iter()
        .map(|entry| entry.uncompressed_bytes())
        .fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests;
