//! When rows are divided, and how often each is written.

use super::*;
use crate::{
    merge_plans::tests::LATE,
    tests::fixtures::{SHARD, VEC, manifest, segment},
};

const FULL_ROWS: u64 = 4_096;

fn entry(id: i64, rows: u64) -> SegmentEntry {
    SegmentEntry {
        rows,
        bytes: rows * (Options::default().segment_bytes / FULL_ROWS),
        ..segment(SHARD, PartitionId(7), id)
    }
}

fn loaded(segments: i64) -> Manifest {
    manifest((0..segments).map(|id| entry(id, FULL_ROWS)).collect())
}

fn plan(manifest: &Manifest, recent: Timestamp, busy: &[SegmentId]) -> Vec<CompactionJob> {
    let limits = Limits {
        placement: Placement {
            by_namespace: false,
            by_vector: true,
        },
        ..LATE
    };
    let planner = Planner {
        manifest,
        options: &Options::default(),
        limits,
        key: &mixed::Key::default(),
        vector_field: Some(VEC),
        goal: None,
        rows_max: u64::MAX,
        recent,
    };
    planner.plan(&mut busy.iter().copied().collect())
}

/// Runs merges that divide evenly until none is planned. Returns the number of rows that they wrote.
fn settle(manifest: &mut Manifest, recent: Timestamp) -> u64 {
    let mut written = 0;
    while let jobs @ [_, ..] = &plan(manifest, recent, &[])[..] {
        for job in jobs {
            let run = manifest.segments.last().unwrap().id.0 + 1;
            let sources: Vec<_> = manifest
                .segments
                .extract_if(.., |it| job.sources.contains(&it.id))
                .collect();
            let rows: u64 = sources.iter().map(|it| it.rows).sum();
            let division = job.division.as_ref().unwrap();
            let sector = sources[0].sector;
            let sectors = if division.to_children {
                (0..Sector::CHILDREN).map(|it| sector.child(it)).collect()
            } else {
                vec![sector; rows.div_ceil(division.segment_rows) as usize]
            };
            for (id, &sector) in (run..).zip(&sectors) {
                let mut new = entry(id, rows / sectors.len() as u64);
                new.files[0].role = FileRole::Centroids;
                manifest.segments.push(SegmentEntry {
                    sector,
                    clustering_run: Some(SegmentId(run)),
                    ..new
                });
            }
            written += rows;
        }
    }
    written
}

#[test]
fn a_shard_of_few_segments_is_not_divided() {
    assert_eq!(plan(&loaded(64), Timestamp::MAX, &[]), []);
    assert_eq!(plan(&loaded(65), Timestamp::MAX, &[]).len(), 1);
}

#[test]
fn only_one_merge_chooses_the_children_of_a_sector() {
    assert_eq!(plan(&loaded(80), Timestamp::MAX, &[SegmentId(0)]), []);
}

#[test]
fn a_loaded_row_is_rewritten_once_for_each_level_and_once_in_its_leaf() {
    for (segments, depth) in [(67, 1), (384, 2)] {
        let mut manifest = loaded(segments);
        let rows = segments as u64 * FULL_ROWS;
        let during_load = settle(&mut manifest, Timestamp::ZERO);
        assert!(during_load <= u64::from(depth) * rows);
        let written = during_load + settle(&mut manifest, Timestamp::MAX);
        assert_eq!(written, u64::from(depth + 1) * rows);
        assert!(
            manifest
                .segments
                .iter()
                .all(|it| it.sector.depth() == depth)
        );
    }
}

#[test]
fn a_cluster_keeps_rows_that_are_few_beside_those_of_its_children() {
    // Each child of the root passes on eight segments twice, and is left with two.
    let mut manifest = loaded(288);
    let written = settle(&mut manifest, Timestamp::ZERO) + settle(&mut manifest, Timestamp::MAX);
    assert_eq!(written, (3 * 256 + 2 * 32) * FULL_ROWS);
    let kept = manifest.segments.iter().filter(|it| it.sector.depth() == 1);
    assert_eq!(kept.count(), 32);
}

#[test]
fn a_few_new_rows_do_not_rewrite_the_leaves() {
    let mut manifest = loaded(80);
    settle(&mut manifest, Timestamp::MAX);
    manifest.segments.push(entry(10_000, FULL_ROWS / 2));
    assert_eq!(settle(&mut manifest, Timestamp::MAX), 0);
    manifest.segments.push(entry(10_001, FULL_ROWS / 2));
    assert_eq!(settle(&mut manifest, Timestamp::MAX), FULL_ROWS);
}
