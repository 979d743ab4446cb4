//! Decides which segments are worth merging. Does no I/O and reads no clock.
//!
//! A segment is rewritten for one of two reasons: it **must** be, because too many of its rows are
//! dead or expired or because it is older than a function of the collection, or it is **small**,
//! and so are others of its shard and partition. A plan never leaves work that would produce the
//! same plan again: dead rows count only once they are old enough to be dropped for good.
//!
//! A collection is **churning** while its rows are replaced so quickly that these rules would copy
//! each several times. Its segments then wait until half of their rows are dead, so a merge copies at
//! most one row for each that was replaced. The dead rows stay behind in retired segments.
//!
//! [`large`] merges the segments that are not small. [`mixed`] decides which partitions of a
//! partition key are merged together. [`sectors`] divides rows by partition, namespace or vector.
//! [`updates`] folds updated values into the columns.

use std::collections::{BTreeMap, HashSet};

use holdfast_node_api::worker::CompactionJob;
use holdfast_segment::{RetiredSource, SegmentSize, growing::DEAD_ROWS_MIN};
use holdfast_storage::{Manifest, SegmentEntry, StoredBounds};
use holdfast_types::{FieldId, FileRole, SegmentId, Timestamp, TtlCutoff};

use crate::{Options, functions};

pub(crate) mod large;
pub(crate) mod mixed;
pub(crate) mod sectors;
pub(crate) mod updates;

/// Maximum segments of one merge, because each is held open.
const SOURCES_MAX: usize = 256;
/// Segments up to this size are merged regardless of the size of the others. Every few flushes of
/// a single row rewrite this much.
const TINY_BYTES: u64 = 1 << 20;
/// Replaces [`TINY_BYTES`] if a client asks for merges.
const TINY_BYTES_REQUESTED: u64 = 16 << 20;
/// Maximum number of delete logs of a shard, because every load reads all unfolded logs. Beyond it,
/// logs are folded into the segments. The segments are rewritten only if folding is impossible.
const DELETE_LOGS_MAX: usize = 64;
/// Maximum bytes of sparse vectors of one field that segments are merged to. Building an index over more takes
/// too much memory for most workers, and earlier releases cannot read such a file.
const SPARSE_BYTES_MAX: u64 = i32::MAX as u64;
/// The output of a BM25 function takes at most about this much for each byte of its texts.
const OUTPUT_PER_TEXT: u64 = 4;

/// A shard is churning if recent delete logs have this many keys, and one for every
/// [`CHURN_DIVISOR`] rows.
const CHURN_DELETES_MIN: u64 = 4_096;
const CHURN_DIVISOR: u64 = 10;
/// In a churning collection, small segments are merged anyway once there are this many times the
/// usual number.
const CHURN_SEGMENTS_FACTOR: usize = 3;

/// Why a plan is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The merge loop looks for worthwhile merges.
    Automatic,
    /// For a client that wants worthwhile merges. Two small segments are enough.
    Requested,
    /// For a client that wants as few segments as possible, with each one merged at least once.
    Forced,
}

/// What limits a merge: the rows that it drops, and the size of its result.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Rows deleted at or before this are dropped for good.
    pub(crate) drop_deleted_before: Timestamp,
    /// The cutoff for expired rows, if rows expire.
    pub(crate) expired_before: Option<TtlCutoff>,
    /// Whether the TTL field's default value has expired. Rows that predate the field have that
    /// value.
    pub(crate) has_default_expired: bool,
    /// The largest merged segment that the workers' memory allows.
    pub(crate) size_max: SegmentSize,
    /// Whether the merges are planned for a churning collection.
    pub(crate) is_churning: bool,
    /// By what the rows are placed, which a merge must not undo.
    pub(crate) placement: sectors::Placement,
}

impl Limits {
    /// How many whole tenths of a segment's rows have expired by their field. `None` if no row has.
    pub(crate) fn expired_tenths(&self, entry: &SegmentEntry) -> Option<usize> {
        let (field, now) = self.expired_before?.field?;
        // `manifests_to_plan` has decrypted the bounds.
        let StoredBounds::Plain(bounds) = &entry.bounds else {
            return None;
        };
        match bounds.times.iter().find(|times| times.field == field) {
            Some(times) => times.tenths_up_to(now),
            None => self.has_default_expired.then_some(10),
        }
    }
}

/// The fields of a collection that matter for its merges.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fields {
    /// The fields that BM25 functions fill. A segment that lacks one is rewritten, which adds it.
    pub(crate) outputs: Vec<FieldId>,
    /// The sparse vector fields, including function outputs.
    pub(crate) sparse: Vec<FieldId>,
    /// The partitions of the partition key.
    pub(crate) key: mixed::Key,
}

/// A segment that may be merged.
struct Candidate<'a> {
    entry: &'a SegmentEntry,
    /// Bytes of each of [`Fields::sparse`].
    sparse_bytes: Vec<u64>,
    /// The estimated size of the segment's live rows.
    live_bytes: u64,
    live_rows: u64,
    /// Whether the segment is worth rewriting by itself.
    must_rewrite: bool,
}

/// Plans the merges of one shard. Leaves out the segments in `busy`.
pub(crate) fn plan(
    manifest: &Manifest,
    options: &Options,
    mode: Mode,
    limits: Limits,
    fields: &Fields,
    busy: &HashSet<SegmentId>,
) -> Vec<CompactionJob> {
    let bytes_max = match mode {
        Mode::Automatic | Mode::Requested => options.segment_bytes,
        Mode::Forced => options.forced_segment_bytes,
    };
    let bytes_max = bytes_max.min(limits.size_max.bytes);
    let job = |sources| CompactionJob {
        shard: manifest.shard,
        sources,
        drop_deleted_before: limits.drop_deleted_before,
        expired_before: limits.expired_before,
        parts: 1,
        retires_sources: limits.is_churning,
        division: None,
        only_folds_updates: false,
    };
    let mut jobs = Vec::new();
    let many_pending_deletes = has_many_pending_deletes(manifest, options, mode, limits);
    let ranges = mixed::Ranges::new(manifest, options, limits, &fields.key);
    let mut partitions: BTreeMap<_, Vec<Candidate<'_>>> = BTreeMap::new();
    for entry in manifest.segments.iter().filter(|s| !busy.contains(&s.id)) {
        let live_bytes = live_bytes(entry);
        let lacks_output = functions::lacks(entry, &fields.outputs);
        let must_rewrite = lacks_output
            || match mode {
                Mode::Forced => is_unfinished(entry, manifest, options, limits),
                _ if entry.retired_at.is_some() => entry.is_retired_by(limits.drop_deleted_before),
                Mode::Automatic | Mode::Requested => {
                    (!limits.is_churning && has_many_dead_rows(entry, options, limits))
                        || is_expired(entry, options, limits)
                        || (many_pending_deletes && has_pending_deletes(entry, manifest))
                }
            };
        let is_half_dead = limits.is_churning && are_half_dead([entry], options);
        // If these dead rows were merged with live ones, they would be indexed. So they wait until
        // they can be dropped.
        let is_dead = entry.live_rows() == 0 && entry.rows >= DEAD_ROWS_MIN as u64;
        if is_dead || sectors::is_placed(entry, limits) {
            jobs.extend((must_rewrite || is_half_dead).then(|| job(vec![entry.id])));
            continue;
        }
        // Merging a clustered segment with others would widen its range of the clustering key.
        let divisor = if entry.clustering_run.is_some() { 4 } else { 2 };
        let small = mode == Mode::Forced || live_bytes < bytes_max / divisor;
        if must_rewrite || is_half_dead || small {
            let of_partition = partitions
                .entry((ranges.of(entry), sectors::owner(entry, options, limits)))
                .or_default();
            of_partition.push(Candidate {
                entry,
                sparse_bytes: sparse_bytes(entry, fields),
                live_bytes,
                live_rows: entry.live_rows(),
                must_rewrite,
            });
        }
    }
    let group_size_min = match mode {
        Mode::Automatic => options.small_segments_min,
        Mode::Requested | Mode::Forced => 2,
    };
    for candidates in partitions.into_values() {
        for Group {
            group,
            is_cut,
            is_complete,
        } in pack(candidates, bytes_max, limits.size_max.rows, mode)
        {
            let entries = || group.iter().map(|c| c.entry);
            let size_min =
                if limits.is_churning && dead_fraction(entries()) > options.dead_fraction_max {
                    group_size_min.saturating_mul(CHURN_SEGMENTS_FACTOR)
                } else if is_complete {
                    // With segments above a quarter of the maximum size, the usual minimum number
                    // would never fit into one.
                    2
                } else {
                    group_size_min
                };
            if group.len() >= size_min
                || (limits.is_churning && are_half_dead(entries(), options))
                || group.iter().any(|c| c.must_rewrite)
            {
                if is_cut {
                    tracing::info!(
                        shard = %manifest.shard,
                        segments = group.len(),
                        "a merge leaves out segments, so that none has more than 2 GiB of terms or sparse vectors of a field"
                    );
                }
                jobs.push(job(group.iter().map(|c| c.entry.id).collect()));
            }
        }
    }
    jobs
}

/// Whether the delete logs of a shard should be folded into its segments before merges are planned:
/// they are too many, or have a delete at or before `old`.
pub(crate) fn needs_folding(manifest: &Manifest, old: Timestamp) -> bool {
    let logs = &manifest.delete_logs;
    logs.len() > DELETE_LOGS_MAX || logs.first().is_some_and(|log| log.min_ts <= old)
}

/// If a shard is churning, returns the timestamp of its last delete. Only deletes after `droppable`
/// count.
pub(crate) fn churn(manifest: &Manifest, droppable: Timestamp) -> Option<Timestamp> {
    let last = manifest.delete_logs.last()?.max_ts;
    let recent = manifest
        .delete_logs
        .iter()
        .filter(|log| log.max_ts > droppable);
    let deletes = recent.map(|log| log.count).fold(0, u64::saturating_add);
    let rows = manifest
        .segments
        .iter()
        .map(SegmentEntry::live_rows)
        .fold(0, u64::saturating_add);
    (deletes >= CHURN_DELETES_MIN.max(rows / CHURN_DIVISOR)).then_some(last)
}

/// The fraction of these segments' rows that a merge leaves behind if it retires its sources.
fn dead_fraction<'e>(entries: impl IntoIterator<Item = &'e SegmentEntry>) -> f64 {
    let mut dead = 0;
    let mut rows = 0;
    for entry in entries {
        rows += entry.rows;
        if entry.retired_at.is_none() && RetiredSource::pays_off(entry.deleted_rows, entry.rows) {
            dead += entry.deleted_rows;
        }
    }
    fraction(dead, rows)
}

fn are_half_dead<'e>(
    entries: impl IntoIterator<Item = &'e SegmentEntry>,
    options: &Options,
) -> bool {
    let dead = dead_fraction(entries);
    dead >= 0.5 && dead > options.dead_fraction_max
}

/// Segments that are merged together.
struct Group<'a> {
    group: Vec<Candidate<'a>>,
    /// Whether the limit on sparse vectors kept further segments out of the group.
    is_cut: bool,
    /// Whether the next segment would exceed the size limit, so that the group's result is never
    /// merged again.
    is_complete: bool,
}

/// Groups segments so that each group has up to this many live bytes and rows, and not too many sparse
/// vectors. Begins with the smallest.
fn pack(
    mut candidates: Vec<Candidate<'_>>,
    bytes_max: u64,
    rows_max: u64,
    mode: Mode,
) -> Vec<Group<'_>> {
    candidates.sort_by_key(|c| (c.live_bytes, c.entry.id));
    let tiny = match mode {
        Mode::Automatic => TINY_BYTES,
        Mode::Requested => TINY_BYTES_REQUESTED,
        Mode::Forced => u64::MAX,
    };
    let mut groups = Vec::new();
    let mut group: Vec<Candidate<'_>> = Vec::new();
    let mut bytes = 0u64;
    let mut rows = 0u64;
    let mut sparse: Vec<u64> = Vec::new();
    for candidate in candidates {
        sparse.resize(candidate.sparse_bytes.len(), 0);
        let mut together = sparse.iter().zip(&candidate.sparse_bytes);
        let is_cut = together.any(|(all, more)| all.saturating_add(*more) > SPARSE_BYTES_MAX);
        let is_complete = bytes.saturating_add(candidate.live_bytes) > bytes_max;
        let is_full = is_complete
            || rows.saturating_add(candidate.live_rows) > rows_max
            || group.len() >= SOURCES_MAX;
        // This segment is much larger than all previous ones together, so rewriting it to absorb
        // them is not worthwhile.
        let outgrows = candidate.live_bytes > tiny.max(bytes.saturating_mul(2));
        if !group.is_empty() && (is_full || is_cut || outgrows) {
            groups.push(Group {
                group: std::mem::take(&mut group),
                is_cut: is_cut && !is_full && !outgrows,
                is_complete: is_complete && bytes >= bytes_max / 2,
            });
            bytes = 0;
            rows = 0;
            sparse.fill(0);
        }
        for (all, more) in sparse.iter_mut().zip(&candidate.sparse_bytes) {
            *all = all.saturating_add(*more);
        }
        bytes = bytes.saturating_add(candidate.live_bytes);
        rows = rows.saturating_add(candidate.live_rows);
        group.push(candidate);
    }
    if !group.is_empty() {
        groups.push(Group {
            group,
            is_cut: false,
            is_complete: false,
        });
    }
    groups
}

/// The bytes of each field with sparse vectors. A segment that lacks the output of a function gets
/// it when it is rewritten.
fn sparse_bytes(entry: &SegmentEntry, fields: &Fields) -> Vec<u64> {
    let file = |role: FileRole| {
        entry
            .file(role)
            .map(|_| entry.uncompressed_file_bytes(role))
    };
    let bytes = |field: &FieldId| match file(FileRole::Vector(*field)) {
        Some(bytes) => bytes,
        None if fields.outputs.contains(field) => {
            let texts = file(FileRole::Columns).unwrap_or(0);
            texts.saturating_mul(OUTPUT_PER_TEXT)
        }
        None => 0,
    };
    fields.sparse.iter().map(bytes).collect()
}

fn live_bytes(entry: &SegmentEntry) -> u64 {
    let live = u128::from(entry.live_rows());
    let bytes = u128::from(entry.uncompressed_bytes()) * live / u128::from(entry.rows.max(1));
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a part of a whole, to be compared with a setting"
)]
fn fraction(of: u64, whole: u64) -> f64 {
    of as f64 / whole.max(1) as f64
}

fn has_pending_deletes(entry: &SegmentEntry, manifest: &Manifest) -> bool {
    let newest = manifest.delete_logs.last();
    newest.is_some_and(|log| log.last_lsn > entry.deletes_lsn)
}

/// Whether a forced compaction rewrites this segment even by itself. It merges every flushed
/// segment once, so that a client can tell when all are done.
fn is_unfinished(
    entry: &SegmentEntry,
    manifest: &Manifest,
    options: &Options,
    limits: Limits,
) -> bool {
    entry.level == 0
        || entry.deleted_rows > 0
        || entry.updates.is_some()
        || has_pending_deletes(entry, manifest)
        || limits.expired_tenths(entry).is_some()
        || is_expired(entry, options, limits)
}

/// Whether too many rows are dead, and all of them can be dropped. A segment's own deletes are
/// older than the segment, so its age decides. Those that were folded into it may be younger: then
/// it is rewritten once too early.
fn has_many_dead_rows(entry: &SegmentEntry, options: &Options, limits: Limits) -> bool {
    entry.created <= limits.drop_deleted_before
        && fraction(entry.deleted_rows, entry.rows) > options.dead_fraction_max
}

/// Whether too many rows have expired. Assumes that their timestamps are spread evenly.
fn is_expired(entry: &SegmentEntry, options: &Options, limits: Limits) -> bool {
    if updates::hide_expiry(entry, limits.drop_deleted_before) {
        return false;
    }
    if let Some(tenths) = limits.expired_tenths(entry) {
        return fraction(tenths as u64, 10) >= options.dead_fraction_max;
    }
    let Some(expired) = limits.expired_before.and_then(|cutoff| cutoff.written) else {
        return false;
    };
    if entry.max_ts <= expired {
        return true;
    }
    let span = entry.max_ts.0.saturating_sub(entry.min_ts.0);
    entry.min_ts <= expired
        && fraction(expired.0.saturating_sub(entry.min_ts.0), span) > options.dead_fraction_max
}

/// Whether there are too many deletes that are not in the segments yet, compared with the number of
/// rows, or too many logs of them. Only deletes that are old enough to be dropped for good count.
fn has_many_pending_deletes(
    manifest: &Manifest,
    options: &Options,
    mode: Mode,
    limits: Limits,
) -> bool {
    if mode == Mode::Automatic && manifest.delete_logs.len() > DELETE_LOGS_MAX {
        return true;
    }
    let old = manifest.delete_logs.iter();
    let old = old.filter(|l| l.max_ts <= limits.drop_deleted_before);
    let deletes = old.map(|l| l.count).fold(0, u64::saturating_add);
    let rows = manifest.active_segments().map(|s| s.rows);
    let rows = rows.fold(0, u64::saturating_add);
    fraction(deletes, rows) > options.dead_fraction_max
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
