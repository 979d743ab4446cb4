//! Plans merges of full segments: into one large segment, or into ranges of the clustering key.
//!
//! The unit is a **run**: the segments into which one merge has divided its rows, or any other
//! segment by itself. A run is merged again only with others that are together at least half its
//! size, so a row is rewritten, and indexed, a logarithmic number of times.

use std::collections::{BTreeMap, HashSet};

use holdfast_node_api::worker::CompactionJob;
use holdfast_segment::SegmentSize;
use holdfast_storage::{Manifest, SegmentEntry, store::OBJECT_BYTES_MAX};
use holdfast_types::{FieldId, FileRole, SegmentId};

use super::{Limits, Mode, SOURCES_MAX, fraction, is_unfinished, live_bytes, sectors};
use crate::{Options, refinement};

/// A segment whose [`size`] is at least this counts as full.
pub(super) const FULL: f64 = 0.5;

/// A refinement rewrites a segment only together with others that have its rows divided by this.
const REFINED_DIVISOR: u64 = 16;

/// The intended result of merging full segments.
#[derive(Clone, Debug)]
pub(crate) enum Goal {
    /// One segment, so that a search visits fewer.
    OneSegment {
        /// The largest segment whose indexes fit into memory. The bytes exclude the vectors of
        /// `dense`.
        size_max: SegmentSize,
        /// The fields with dense vectors.
        dense: Vec<FieldId>,
    },
    /// Full segments with separate ranges of the clustering key, so that a filter leaves out most.
    Ranges {
        /// The most rows that memory allows in one merge.
        rows_max: u64,
    },
}

/// Runs that are merged together.
#[derive(Default)]
struct Group<'a> {
    segments: Vec<&'a SegmentEntry>,
    runs: usize,
    /// The total size of the runs, as a fraction of the largest merge.
    fill: f64,
}

/// Plans the merges of one shard. Leaves out mixed segments and those in `busy`. Unless the mode is
/// [`Mode::Forced`], it also leaves out small segments and waits until a merge is worthwhile.
pub(crate) fn plan(
    manifest: &Manifest,
    options: &Options,
    mode: Mode,
    limits: Limits,
    goal: &Goal,
    busy: &HashSet<SegmentId>,
) -> Vec<CompactionJob> {
    let is_forced = mode == Mode::Forced;
    let mut partitions: BTreeMap<_, BTreeMap<SegmentId, Group<'_>>> = BTreeMap::new();
    for entry in &manifest.segments {
        let counts = is_forced || entry.clustering_run.is_some() || is_full(entry, options, limits);
        if counts && is_free(entry, limits, busy) {
            let runs = partitions
                .entry((entry.partition, sectors::owner(entry, options, limits)))
                .or_default();
            let run = runs.entry(entry.clustering_run.unwrap_or(entry.id));
            let run = run.or_default();
            run.segments.push(entry);
            run.runs = 1;
            run.fill += goal.fill(entry, options, mode);
        }
    }
    let mut jobs = Vec::new();
    for runs in partitions.into_values() {
        let runs = runs.into_values();
        let mut runs: Vec<_> = runs.filter(|run| is_forced || run.fill <= 0.5).collect();
        runs.sort_by(|a, b| a.fill.total_cmp(&b.fill));
        let mut runs = runs.into_iter().peekable();
        while let Some(mut group) = runs.next() {
            let fits = |run: &Group<'_>, fill: f64| {
                fill + run.fill <= 1.0 && (is_forced || run.fill <= 2.0 * fill)
            };
            while let Some(run) = runs.next_if(|run| fits(run, group.fill)) {
                group.segments.extend(run.segments);
                group.runs += 1;
                group.fill += run.fill;
            }
            let parts = match goal {
                Goal::OneSegment { .. } => 1,
                Goal::Ranges { .. } => {
                    let sizes = group.segments.iter().map(|s| size(s, options, limits));
                    (sizes.sum::<f64>().ceil() as u32).max(1)
                }
            };
            let is_worthwhile = if is_forced {
                let mut segments = group.segments.iter();
                group.runs > 1
                    || parts as usize > group.segments.len()
                    || segments.any(|s| is_unfinished(s, manifest, options, limits))
            } else {
                // Without room for another run of the same size, waiting for one gains nothing.
                let is_complete = group.fill + group.fill / group.runs as f64 > 1.0;
                group.runs >= options.small_segments_min || (group.runs > 1 && is_complete)
            };
            if is_worthwhile {
                jobs.push(job(manifest, &group.segments, parts, limits));
            }
        }
    }
    jobs
}

/// Plans the merges of a shard that is [refined](crate::refinement). Each graph costs every search a walk
/// of its own, so these also merge segments of very different sizes.
pub(crate) fn plan_refinement(
    manifest: &Manifest,
    options: &Options,
    limits: Limits,
    goal: &Goal,
    busy: &HashSet<SegmentId>,
) -> Vec<CompactionJob> {
    if !matches!(goal, Goal::OneSegment { .. }) {
        return Vec::new();
    }
    let mut partitions: BTreeMap<_, Vec<&SegmentEntry>> = BTreeMap::new();
    for entry in manifest
        .segments
        .iter()
        .filter(|it| is_free(it, limits, busy))
    {
        let owner = sectors::owner(entry, options, limits);
        let segments = partitions.entry((entry.partition, owner));
        segments.or_default().push(entry);
    }
    let mut jobs = Vec::new();
    for mut segments in partitions.into_values() {
        segments.sort_by_key(|it| (it.rows, it.id));
        let mut fill = 0.0;
        segments.retain(|entry| {
            fill += goal.fill(entry, options, Mode::Automatic);
            fill <= 1.0
        });
        // The largest segment stays as it is if the others are too small to be worth rewriting it.
        while let Some((largest, others)) = segments.split_last() {
            let other_rows: u64 = others.iter().map(|it| it.live_rows()).sum();
            if other_rows + largest.live_rows() < refinement::ROWS_MIN {
                break;
            }
            if other_rows > largest.rows / REFINED_DIVISOR {
                jobs.push(job(manifest, &segments, 1, limits));
                break;
            }
            segments.pop();
        }
    }
    jobs
}

/// Whether a segment can be merged with the others of its partition.
fn is_free(entry: &SegmentEntry, limits: Limits, busy: &HashSet<SegmentId>) -> bool {
    !sectors::is_placed(entry, limits)
        && !entry.is_mixed()
        && entry.live_rows() > 0
        && !busy.contains(&entry.id)
}

fn job(
    manifest: &Manifest,
    sources: &[&SegmentEntry],
    parts: u32,
    limits: Limits,
) -> CompactionJob {
    CompactionJob {
        shard: manifest.shard,
        sources: sources.iter().map(|it| it.id).collect(),
        drop_deleted_before: limits.drop_deleted_before,
        expired_before: limits.expired_before,
        parts,
        retires_sources: limits.is_churning,
        division: None,
        only_folds_updates: false,
    }
}

/// Whether a segment is too large to take part in merges of small segments.
pub(crate) fn is_full(entry: &SegmentEntry, options: &Options, limits: Limits) -> bool {
    size(entry, options, limits) >= FULL
}

/// The size of a segment, as a fraction of the largest that small ones are merged to.
pub(super) fn size(entry: &SegmentEntry, options: &Options, limits: Limits) -> f64 {
    let bytes_max = options.segment_bytes.min(limits.size_max.bytes);
    fraction(live_bytes(entry), bytes_max).max(fraction(entry.live_rows(), limits.size_max.rows))
}

impl Goal {
    /// The size of a segment, as a fraction of the largest merge. Dead rows count, because they may
    /// have to be kept.
    pub(super) fn fill(&self, entry: &SegmentEntry, options: &Options, mode: Mode) -> f64 {
        let fill = match self {
            Self::OneSegment { size_max, dense } => {
                let is_dense = |role| matches!(role, FileRole::Vector(id) if dense.contains(&id));
                let others = entry.files.iter().filter(|file| !is_dense(file.role));
                let others = others.map(|f| entry.uncompressed_file_bytes(f.role));
                let others = others.fold(0, u64::saturating_add);
                let bytes_max = options.large_segment_bytes.min(OBJECT_BYTES_MAX);
                fraction(entry.uncompressed_bytes(), bytes_max)
                    .max(fraction(entry.rows, size_max.rows))
                    .max(fraction(others, size_max.bytes))
            }
            Self::Ranges { rows_max } => {
                let bytes_max = match mode {
                    Mode::Forced => options.forced_segment_bytes,
                    Mode::Automatic | Mode::Requested => options.large_segment_bytes,
                };
                fraction(entry.uncompressed_bytes(), bytes_max).max(fraction(entry.rows, *rows_max))
            }
        };
        fill.max(1.0 / SOURCES_MAX as f64)
    }
}

#[cfg(test)]
mod tests;
