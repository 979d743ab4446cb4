//! A day of inserts into one shard, with the default rules of flushes and merges: what is written,
//! and how many segments a search visits.

use std::time::Duration;

use holdfast_stream_node::FreshRows;
use holdfast_types::PartitionId;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::tests::fixtures::{SHARD, manifest, segment};

const DAY: u64 = 24 * 3_600;
/// A row with 384 dimensions.
const ROW_BYTES: u64 = 1_600;
/// The worker's merge throughput, including building the graph.
const MERGED_ROWS_PER_SECOND: u64 = 20_000;

/// Inserts that come in bursts.
#[derive(Clone, Copy, Debug)]
struct Stream {
    /// The average during a burst.
    rows_per_second: u64,
    /// The chance that a pause of up to a minute follows a second of inserts.
    pauses: f64,
    is_searched: bool,
}

#[derive(Debug, Default)]
struct Shard {
    /// Segments that may still be merged.
    small: Vec<SegmentEntry>,
    /// The number of segments that are not small.
    large: u64,
    small_max: usize,
    /// The sources of the running merge, and the second in which it ends.
    merge: Option<(Vec<SegmentId>, u64)>,
    flushes: u64,
    merges: u64,
    flushed_rows: u64,
    written_rows: u64,
}

impl Shard {
    fn segments(&self) -> u64 {
        self.large + self.small.len() as u64
    }

    fn write(&mut self, rows: u64) {
        self.written_rows += rows;
        let bytes = rows * ROW_BYTES;
        if bytes >= Options::default().segment_bytes / 2 {
            self.large += 1;
            return;
        }
        let id = self.written_rows.cast_signed();
        self.small.push(SegmentEntry {
            rows,
            bytes,
            ..segment(SHARD, PartitionId(1), id)
        });
        self.small_max = self.small_max.max(self.small.len());
    }

    fn rows_of(&self, sources: &[SegmentId]) -> u64 {
        let merged = self.small.iter().filter(|s| sources.contains(&s.id));
        merged.map(|s| s.rows).sum()
    }

    /// Ends the running merge if its time has come, and begins the next one.
    fn run_merges(&mut self, now: u64, has_changed: bool) {
        if let Some((sources, _)) = self.merge.take_if(|(_, end)| *end <= now) {
            let rows = self.rows_of(&sources);
            self.small.retain(|s| !sources.contains(&s.id));
            self.write(rows);
            self.merges += 1;
        } else if self.merge.is_some() || !has_changed {
            return;
        }
        let jobs = plan(
            &manifest(self.small.clone()),
            &Options::default(),
            Mode::Automatic,
            super::tests::LATE,
            &Fields::default(),
            &HashSet::new(),
        );
        self.merge = jobs.into_iter().next().map(|job| {
            let seconds = self.rows_of(&job.sources) / MERGED_ROWS_PER_SECOND;
            (job.sources, now + seconds)
        });
    }
}

fn simulate(stream: Stream) -> Shard {
    let options = holdfast_stream_node::Options::default();
    let mut rng = StdRng::seed_from_u64(stream.rows_per_second);
    let mut shard = Shard::default();
    let mut rows = 0;
    let mut inserted = 0;
    let mut flushed = 0;
    let mut resumes = 0;
    for now in 0..DAY {
        if now >= resumes {
            rows += rng.random_range(1..2 * stream.rows_per_second);
            inserted = now;
            if rng.random_bool(stream.pauses) {
                resumes = now + rng.random_range(1..=60);
            }
        }
        let fresh = FreshRows {
            bytes: rows * ROW_BYTES,
            live_rows: rows,
            partitions: 1,
            flushed_segments: shard.segments(),
            since_insert: Duration::from_secs(now - inserted),
            since_flush: Duration::from_secs(now - flushed),
            is_searched: stream.is_searched,
            needs_large_segments: false,
        };
        let is_due = fresh.are_due(&options)
            || fresh.bytes >= options.segment_bytes_max
            || (rows > 0 && fresh.since_flush >= options.unflushed_age_max);
        if is_due {
            shard.write(rows);
            shard.flushes += 1;
            shard.flushed_rows += std::mem::take(&mut rows);
            flushed = now;
        }
        shard.run_merges(now, is_due);
    }
    shard
}

#[test]
fn a_day_of_inserts_is_written_a_few_times_and_leaves_few_small_segments() {
    println!("rows/s pauses searched flushes merges written segments small at most");
    for rows_per_second in [1, 10, 100, 1_000, 10_000] {
        for (pauses, is_searched) in [(0.0, true), (0.1, false), (0.0, false)] {
            let stream = Stream {
                rows_per_second,
                pauses,
                is_searched,
            };
            let shard = simulate(stream);
            let written = fraction(shard.written_rows, shard.flushed_rows);
            println!(
                "{rows_per_second:6} {pauses:6} {is_searched:8} {:7} {:6} {written:7.1} {:8} {:13}",
                shard.flushes,
                shard.merges,
                shard.segments(),
                shard.small_max
            );
            let is_bulk_load = rows_per_second >= 100 && pauses == 0.0 && !is_searched;
            let written_max = if is_bulk_load { 1.0 } else { 5.0 };
            assert!(written <= written_max, "{stream:?}");
            assert!(shard.small_max <= 12, "{stream:?}");
            // Full segments are not counted against the limit.
            let full = shard.flushed_rows * ROW_BYTES / Options::default().segment_bytes;
            assert!(shard.flushes <= full + 1_500, "{stream:?}");
        }
    }
}
