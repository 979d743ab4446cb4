//! Tests how the segments of a partition key evolve, with simulated merges that only track row
//! counts.

use std::collections::{BTreeMap, HashSet};

use holdfast_node_api::worker::CompactionJob;
use holdfast_types::Timestamp;

use super::*;
use crate::{
    merge_plans::{self, Fields, Mode, sectors::Planner, tests::LATE},
    tests::fixtures::{SHARD, manifest, segment},
};

const ROW_BYTES: u64 = 1 << 10;
/// The rows of a segment of the largest size.
const SEGMENT_ROWS: u64 = 512 << 10;

struct Shard {
    manifest: Manifest,
    fields: Fields,
    next_id: i64,
    rewritten: u64,
}

impl Shard {
    fn new(partitions: i64, mixes: bool) -> Self {
        let partitions = (0..partitions).map(PartitionId).collect();
        Self {
            manifest: manifest(Vec::new()),
            fields: Fields {
                key: Key { partitions, mixes },
                ..Fields::default()
            },
            next_id: 1,
            rewritten: 0,
        }
    }

    fn add(&mut self, rows: impl IntoIterator<Item = (PartitionId, u64)>) {
        let partitions: BTreeMap<_, _> = rows.into_iter().collect();
        let rows: u64 = partitions.values().sum();
        let entry = SegmentEntry {
            rows,
            bytes: rows * ROW_BYTES,
            ..segment(SHARD, PartitionId(0), self.next_id)
        };
        self.next_id += 1;
        self.manifest.segments.push(entry.in_partitions(partitions));
    }

    /// Adds a mixed segment, and runs all merges.
    fn flush(&mut self, rows_of: impl Fn(PartitionId) -> u64) {
        let all = self.fields.key.partitions.clone();
        self.add(all.into_iter().map(|id| (id, rows_of(id))));
        self.merge();
    }

    fn merge(&mut self) {
        let options = Options::default();
        let busy = HashSet::new();
        for _ in 0..200 {
            let manifest = &self.manifest;
            let fields = &self.fields;
            let mut jobs =
                merge_plans::plan(manifest, &options, Mode::Automatic, LATE, fields, &busy);
            let planner = Planner {
                manifest,
                options: &options,
                limits: LATE,
                key: &fields.key,
                vector_field: None,
                goal: None,
                rows_max: u64::MAX,
                recent: Timestamp::MAX,
            };
            jobs.extend(planner.plan(&mut HashSet::new()));
            let Some(job) = jobs.first() else { return };
            self.run(job);
        }
        panic!("the merges do not end");
    }

    fn run(&mut self, job: &CompactionJob) {
        let mut rows: BTreeMap<PartitionId, u64> = BTreeMap::new();
        let segments = &mut self.manifest.segments;
        for source in segments.extract_if(.., |s| job.sources.contains(&s.id)) {
            self.rewritten += source.rows;
            for (partition, own) in source.by_partition(source.rows) {
                *rows.entry(partition).or_default() += own;
            }
        }
        if job.parts == 1 {
            return self.add(rows);
        }
        let all = self.fields.key.partitions.clone();
        let span = ends(&Vec::from_iter(rows.keys().copied())).unwrap();
        for part in quarters(narrowest(&all, span, |_| true)) {
            let own: Vec<_> = part.iter().filter_map(|id| rows.remove_entry(id)).collect();
            if !own.is_empty() {
                self.add(own);
            }
        }
    }

    /// The rows in the segments that a search of one partition visits.
    fn visited(&self, partition: i64) -> u64 {
        let segments = self.manifest.segments.iter();
        let own = segments.filter(|s| s.has_any_of(&[PartitionId(partition)]));
        own.map(|s| s.rows).sum()
    }
}

#[test]
fn small_partitions_come_together_unless_the_collection_does_not_mix_them() {
    for (partitions, rows, mixes, segments) in [
        (16, 5_000, true, 1),
        (64, 1_000, true, 1),
        (16, 5_000, false, 16),
        // Each quarter would fill a segment.
        (16, SEGMENT_ROWS / 5, true, 4),
        (16, SEGMENT_ROWS / 2, true, 16),
    ] {
        let mut shard = Shard::new(partitions, mixes);
        (0..partitions).for_each(|id| shard.add([(PartitionId(id), rows)]));
        shard.merge();
        assert_eq!(
            shard.manifest.segments.len(),
            segments,
            "{partitions} x {rows}"
        );
    }
}

#[test]
fn segments_follow_the_bytes_and_a_partition_is_in_few_of_them() {
    for (partitions, levels) in [(16, 2), (50, 3), (256, 4)] {
        let mut shard = Shard::new(partitions, true);
        let own = SEGMENT_ROWS * 3 / 4 / partitions as u64;
        for flushes in 1..=63 {
            shard.flush(|_| own);
            assert!(shard.manifest.segments.len() <= 2 * flushes, "{partitions}");
        }
        let all = 63 * own * partitions as u64;
        let others = shard.visited(5) - 63 * own;
        assert!(others <= all / 5, "{partitions}: {others} of {all}");
        assert!(shard.rewritten <= levels * all, "{partitions}");
    }
}

#[test]
fn merges_end_if_one_partition_has_most_rows() {
    let mut shard = Shard::new(16, true);
    let large = SEGMENT_ROWS / 2;
    for _ in 0..40 {
        shard.flush(|id| if id.0 == 5 { large } else { 1_000 });
    }
    let segments = shard.manifest.segments.iter();
    let alone: u64 = segments.filter(|s| !s.is_mixed()).map(|s| s.rows).sum();
    assert!(alone >= 20 * large, "{alone}");
}
