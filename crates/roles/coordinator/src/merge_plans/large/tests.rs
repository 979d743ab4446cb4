//! Which full segments are merged, and how often a row is rewritten.

use super::*;
use crate::{
    merge_plans::tests::LATE,
    tests::fixtures::{SHARD, VEC, manifest, segment},
};
use holdfast_types::PartitionId;

const MB: u64 = 1 << 20;
const RANGES: Goal = Goal::Ranges { rows_max: u64::MAX };

fn one_segment(rows: u64) -> Goal {
    Goal::OneSegment {
        size_max: SegmentSize { rows, bytes: MB },
        dense: vec![VEC],
    }
}

fn entry(id: i64, bytes: u64) -> SegmentEntry {
    SegmentEntry {
        bytes,
        level: 1,
        ..segment(SHARD, PartitionId(7), id)
    }
}

/// Segments with these sizes in megabytes, numbered from 1.
fn sized(megabytes: &[u64]) -> Manifest {
    let entries = (1..).zip(megabytes).map(|(id, mb)| entry(id, mb * MB));
    manifest(entries.collect())
}

/// The sources of each merge, and the number of its results.
fn plans(manifest: &Manifest, mode: Mode, goal: &Goal) -> Vec<(Vec<i64>, u32)> {
    let options = Options::default();
    let busy = HashSet::new();
    let jobs = plan(manifest, &options, mode, LATE, goal, &busy).into_iter();
    jobs.map(|job| (job.sources.iter().map(|id| id.0).collect(), job.parts))
        .collect()
}

#[test]
fn full_segments_are_merged_when_there_are_enough_and_their_index_fits() {
    let check = |megabytes: &[u64], rows_max, expected: &[&[i64]]| {
        let found = plans(&sized(megabytes), Mode::Automatic, &one_segment(rows_max));
        let expected: Vec<_> = expected.iter().map(|ids| (ids.to_vec(), 1)).collect();
        assert_eq!(found, expected, "{megabytes:?}");
    };
    check(&[500, 500, 500, 200], u64::MAX, &[]);
    check(&[500; 6], u64::MAX, &[&[1, 2, 3, 4, 5, 6]]);
    check(&[500; 10], u64::MAX, &[&[1, 2, 3, 4, 5, 6, 7, 8]]);
    check(&[300, 300, 300, 2_000], u64::MAX, &[]);
    check(&[500, 500, 500, 2_100], u64::MAX, &[]);
    check(&[2_000, 2_000], u64::MAX, &[&[1, 2]]);
    // Each segment has 2,000 rows.
    check(&[500; 4], 7_000, &[&[1, 2, 3]]);
    check(&[500; 4], 3_000, &[]);
}

#[test]
fn columns_are_no_larger_than_an_index_over_them_allows() {
    let mut manifest = sized(&[500; 4]);
    for entry in &mut manifest.segments {
        entry.files[0].object.size = MB;
    }
    let goal = one_segment(u64::MAX);
    assert_eq!(plans(&manifest, Mode::Automatic, &goal).len(), 1);
    for entry in &mut manifest.segments {
        entry.files[0].role = FileRole::Columns;
    }
    assert!(plans(&manifest, Mode::Automatic, &goal).is_empty());
}

#[test]
fn a_run_is_divided_again_only_with_other_rows() {
    let mut manifest = sized(&[400; 4]);
    let all = vec![1, 2, 3, 4];
    assert_eq!(plans(&manifest, Mode::Automatic, &RANGES), [(all, 4)]);
    for entry in &mut manifest.segments {
        entry.clustering_run = Some(SegmentId(1));
    }
    assert!(plans(&manifest, Mode::Automatic, &RANGES).is_empty());
    assert!(plans(&manifest, Mode::Forced, &RANGES).is_empty());
    manifest.segments.push(entry(5, MB));
    assert!(plans(&manifest, Mode::Automatic, &RANGES).is_empty());
    let all = vec![5, 1, 2, 3, 4];
    assert_eq!(plans(&manifest, Mode::Forced, &RANGES), [(all, 4)]);
    assert_eq!(
        plans(&sized(&[1_100]), Mode::Forced, &RANGES),
        [(vec![1], 3)]
    );
}

#[test]
fn full_segments_that_arrive_one_by_one_are_rewritten_twice_on_average() {
    for goal in [one_segment(u64::MAX), RANGES] {
        for megabytes in [256, 300, 400, 512] {
            let mut manifest = sized(&[]);
            let mut ids = 1..;
            let mut written = 0;
            for _ in 0..100 {
                let flushed = entry(ids.next().unwrap(), megabytes * MB);
                manifest.segments.push(flushed);
                while let Some((sources, parts)) = plans(&manifest, Mode::Automatic, &goal).pop() {
                    let segments = &mut manifest.segments;
                    let merged = segments.extract_if(.., |s| sources.contains(&s.id.0));
                    let bytes: u64 = merged.map(|s| s.bytes).sum();
                    let run = (parts > 1).then_some(SegmentId(ids.start));
                    let new = ids.by_ref().take(parts as usize).map(|id| SegmentEntry {
                        clustering_run: run,
                        ..entry(id, bytes / u64::from(parts))
                    });
                    segments.extend(new);
                    written += bytes;
                    assert!(written <= 2 * 100 * megabytes * MB, "{goal:?} {megabytes}");
                }
            }
            let runs = manifest.segments.iter();
            let runs: HashSet<_> = runs.map(|s| s.clustering_run.unwrap_or(s.id)).collect();
            assert!(
                runs.len() as u64 <= 100 * megabytes / 2_048 + 3,
                "{goal:?} {megabytes}"
            );
        }
    }
}

#[test]
fn a_refinement_merges_unequal_segments_unless_the_small_ones_add_too_little() {
    let check = |thousands: &[u64], expected: &[&[i64]]| {
        let sized = |(id, thousands)| SegmentEntry {
            rows: thousands * 1_000,
            ..entry(id, MB)
        };
        let manifest = manifest((1..).zip(thousands.iter().copied()).map(sized).collect());
        let goal = Goal::OneSegment {
            size_max: SegmentSize {
                rows: 2_000_000,
                bytes: u64::MAX,
            },
            dense: vec![VEC],
        };
        let jobs = plan_refinement(&manifest, &Options::default(), LATE, &goal, &HashSet::new());
        let sources = |job: &CompactionJob| Vec::from_iter(job.sources.iter().map(|id| id.0));
        assert_eq!(
            Vec::from_iter(jobs.iter().map(sources)),
            expected,
            "{thousands:?}"
        );
    };
    check(&[920], &[]);
    check(&[920, 80], &[&[2, 1]]);
    check(&[920, 50], &[]);
    check(&[1_900, 40, 20], &[&[3, 2]]);
    check(&[1_500, 600, 300], &[&[3, 2]]);
    check(&[30, 10], &[]);
}
