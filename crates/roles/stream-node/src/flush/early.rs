//! Flushes a shard before it is full, so that its new rows get an index.
//!
//! A search scans every row in memory. Flushing ends that, but small segments cost merges. So a
//! shard is flushed early only if its rows slow searches down noticeably, and if either its inserts
//! have paused or it is being searched. A bulk load that nobody searches fills whole segments.

use std::{collections::HashMap, time::Duration};

use holdfast_meta::{CollectionMeta, SegmentIndex};
use holdfast_scan::{GRAPH_ROWS_MIN, is_replaced_by_scans};
use holdfast_types::ShardId;

use super::Flusher;
use crate::{
    Options,
    shard::{Lifecycle, Shard},
};

/// Minimum average rows per segment for an early flush. Smaller segments gain little from an index.
const SEGMENT_ROWS_MIN: u64 = 5_000;
/// Comparing this many bytes of rows costs about a quarter of the search of an indexed segment. So
/// the more segments a shard has, the more rows in memory go unnoticed.
const BYTES_PER_SEGMENT: u64 = 1 << 20;
/// A search of a shard that is divided by vector or namespace seldom visits more segments than this.
const VISITED_SEGMENTS: u64 = 64;
/// Maximum number of shards flushed early in one round, so that full shards do not wait behind
/// thousands.
const ROUND_MAX: usize = 16;

/// The rows of a shard that are not flushed.
#[derive(Clone, Copy, Debug)]
pub struct FreshRows {
    /// The memory that the rows take.
    pub bytes: u64,
    /// The number of rows that are not deleted.
    pub live_rows: u64,
    /// Number of segments that a flush writes: one for each partition, unless it mixes them.
    pub partitions: u64,
    /// Number of segments that the shard has already.
    pub flushed_segments: u64,
    /// The time since the last insert.
    pub since_insert: Duration,
    /// Time since the last flush.
    pub since_flush: Duration,
    /// Whether a search has scanned the rows.
    pub is_searched: bool,
    /// Whether all indexes are graphs that only segments of [`GRAPH_ROWS_MIN`] rows get.
    pub needs_large_segments: bool,
}

impl FreshRows {
    /// Whether the rows should be flushed now, provided that their collection has an index.
    #[must_use]
    pub fn are_due(&self, options: &Options) -> bool {
        let unnoticed = self.flushed_segments.saturating_mul(BYTES_PER_SEGMENT);
        let waited = if self.is_searched {
            self.since_flush.max(self.since_insert)
        } else {
            self.since_insert
        };
        let segment_rows_min = if self.needs_large_segments {
            GRAPH_ROWS_MIN
        } else {
            SEGMENT_ROWS_MIN
        };
        self.bytes >= options.early_flush_bytes.max(unnoticed)
            && self.live_rows >= self.partitions.max(1) * segment_rows_min
            && waited >= options.early_flush_delay
    }
}

/// For each shard with many new rows: their number, and since when it has been the same.
pub(super) type LastInserts = HashMap<ShardId, (u64, Duration)>;

impl Flusher {
    /// The shards that should be flushed early, the largest first. Looks only at those whose new
    /// rows take [`Options::early_flush_bytes`].
    pub(super) fn shards_to_index(&self, inserts: &mut LastInserts) -> Vec<ShardId> {
        let state = &self.channel.state;
        let node = &self.channel.node;
        let catalog = node.components.catalog.snapshot();
        let now = self.clock().monotonic();
        let before = std::mem::take(inserts);
        let mut due = Vec::new();
        for id in state.large() {
            let meta = catalog.collection(id.collection);
            let meta = meta.filter(|meta| search_indexes(meta).next().is_some());
            let Some((meta, shard)) = meta.zip(state.shard(id)) else {
                continue;
            };
            let (rows, mut fresh) = self.fresh_rows(&shard, now);
            fresh.needs_large_segments = search_indexes(meta).all(|index| match index {
                SegmentIndex::Text(_) => false,
                SegmentIndex::Defined(index) => is_replaced_by_scans(index, &meta.schema),
            });
            if meta.mixes_partitions() {
                fresh.partitions = 1;
            }
            if meta.divides_by_vector() || meta.schema.has_namespaces() {
                fresh.flushed_segments = fresh.flushed_segments.min(VISITED_SEGMENTS);
            }
            // Each vector in an array counts as a row. Their bytes tell about how many there are.
            let arrays = meta
                .schema
                .vectors()
                .filter_map(holdfast_scan::element_bytes);
            if let Some(vectors) = fresh.bytes.checked_div(arrays.sum()) {
                fresh.live_rows *= (vectors / rows.max(1)).max(1);
            }
            let unchanged = before.get(&id).filter(|(known, _)| *known == rows);
            let inserted = unchanged.map_or(now, |(_, since)| *since);
            inserts.insert(id, (rows, inserted));
            fresh.since_insert = now.saturating_sub(inserted);
            if fresh.are_due(&node.options) {
                due.push((fresh.bytes, id));
            }
        }
        due.sort_unstable();
        let largest = due.into_iter().rev().take(ROUND_MAX);
        largest.map(|(_, id)| id).collect()
    }

    /// Returns a shard's number of unflushed rows, including dead ones, and their statistics with
    /// `since_insert` set to zero.
    fn fresh_rows(&self, shard: &Shard, now: Duration) -> (u64, FreshRows) {
        let mut segments = shard.all_segments();
        segments.retain(|(_, lifecycle)| *lifecycle != Lifecycle::Lingering);
        let segments = || segments.iter().map(|(segment, _)| segment);
        let rows: u64 = segments().map(|s| s.rows.len() as u64).sum();
        let deleted: u64 = segments().map(|s| s.rows.deleted() as u64).sum();
        let last = self.recent.last(shard.id);
        let fresh = FreshRows {
            bytes: segments().map(|s| s.bytes()).sum(),
            live_rows: rows.saturating_sub(deleted),
            partitions: shard.partitions().len() as u64,
            flushed_segments: last.map_or(0, |(_, segments)| segments),
            since_insert: Duration::ZERO,
            since_flush: last.map_or(Duration::MAX, |(at, _)| now.saturating_sub(at)),
            is_searched: segments().any(|s| s.is_searched()),
            needs_large_segments: false,
        };
        (rows, fresh)
    }
}

/// The indexes over vectors or texts that flushed segments get.
fn search_indexes(meta: &CollectionMeta) -> impl Iterator<Item = SegmentIndex<'_>> {
    meta.segment_indexes().filter(|index| match index {
        SegmentIndex::Text(_) => true,
        SegmentIndex::Defined(index) => index.metric.is_some() && index.kind.has_files(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_due_when_they_are_many_and_their_inserts_pause_or_they_are_searched() {
        const LONG: Duration = Duration::from_secs(3);
        const SHORT: Duration = Duration::from_millis(2_999);
        type Change = fn(&mut FreshRows);
        let cases: [(Change, bool); 12] = [
            (|_| {}, true),
            (|f| f.bytes -= 1, false),
            (|f| f.live_rows -= 1, false),
            (|f| f.partitions += 1, false),
            (
                |f| (f.needs_large_segments, f.live_rows) = (true, 39_999),
                false,
            ),
            (
                |f| (f.needs_large_segments, f.live_rows) = (true, 40_000),
                true,
            ),
            (|f| f.flushed_segments += 1, false),
            (|f| f.since_insert = SHORT, false),
            (
                |f| (f.since_insert, f.bytes, f.live_rows) = (SHORT, 400 << 20, 300_000),
                false,
            ),
            (|f| (f.since_insert, f.is_searched) = (SHORT, true), true),
            (|f| f.since_flush = SHORT, true),
            (
                |f| (f.since_insert, f.since_flush, f.is_searched) = (SHORT, SHORT, true),
                false,
            ),
        ];
        for (change, is_due) in cases {
            let mut fresh = FreshRows {
                bytes: 8 << 20,
                live_rows: 10_000,
                partitions: 2,
                flushed_segments: 8,
                since_insert: LONG,
                since_flush: LONG,
                is_searched: false,
                needs_large_segments: false,
            };
            change(&mut fresh);
            assert_eq!(fresh.are_due(&Options::default()), is_due, "{fresh:?}");
        }
    }
}
