//! Which segments are merged, computed from constructed manifests.

use holdfast_storage::{DeleteLogEntry, paths};
use holdfast_types::{Epoch, Lsn, PartitionId};

use super::*;
use crate::tests::fixtures::{SHARD, VEC, manifest, segment};

const MB: u64 = 1 << 20;
const P: PartitionId = PartitionId(7);

/// Segments with these sizes in megabytes, numbered from 1.
fn sized(megabytes: &[u64]) -> Manifest {
    let entries = (1i64..).zip(megabytes).map(|(id, mb)| {
        let mut entry = segment(SHARD, P, id);
        entry.bytes = mb * MB;
        entry
    });
    manifest(entries.collect())
}

fn options() -> Options {
    Options {
        segment_bytes: 100 * MB,
        forced_segment_bytes: 300 * MB,
        ..Options::default()
    }
}

/// No row expires, and all dead rows may be dropped.
pub(super) const LATE: Limits = Limits {
    placement: sectors::Placement {
        by_namespace: false,
        by_vector: false,
    },
    drop_deleted_before: Timestamp::MAX,
    expired_before: None,
    has_default_expired: false,
    is_churning: false,
    size_max: SegmentSize {
        rows: u64::MAX,
        bytes: u64::MAX,
    },
};

fn plans_at(manifest: &Manifest, mode: Mode, limits: Limits) -> Vec<Vec<i64>> {
    let jobs = plan(
        manifest,
        &options(),
        mode,
        limits,
        &Fields::default(),
        &HashSet::new(),
    );
    jobs.iter()
        .inspect(|job| assert_eq!(job.shard, SHARD))
        .map(|job| job.sources.iter().map(|s| s.0).collect())
        .collect()
}

fn plans(manifest: &Manifest, mode: Mode) -> Vec<Vec<i64>> {
    plans_at(manifest, mode, LATE)
}

#[test]
fn small_segments_are_merged_when_there_are_enough() {
    use Mode::{Automatic, Requested};
    let none: Vec<Vec<i64>> = Vec::new();
    assert_eq!(plans(&sized(&[]), Automatic), none);
    assert_eq!(plans(&sized(&[1, 1, 1]), Automatic), none);
    assert_eq!(plans(&sized(&[1, 1, 1]), Requested), [[1, 2, 3]]);
    assert_eq!(plans(&sized(&[1, 1, 1, 1]), Automatic), [[1, 2, 3, 4]]);
    assert_eq!(plans(&sized(&[1]), Requested), none);
    // Segments of at least half the target size are left alone.
    assert_eq!(plans(&sized(&[1, 1, 1, 50, 90]), Automatic), none);
    // Groups of up to the target size: 20 + 30 + 40, then 40 alone.
    assert_eq!(plans(&sized(&[40, 30, 20, 40]), Requested), [[3, 2, 1]]);
    // Fewer are enough if another one would not fit.
    assert_eq!(plans(&sized(&[40, 40]), Automatic), none);
    assert_eq!(plans(&sized(&[40, 40, 40]), Automatic), [[1, 2]]);
}

#[test]
fn a_large_segment_is_not_rewritten_for_a_few_tiny_ones() {
    assert_eq!(
        plans(&sized(&[1, 1, 1, 1, 45]), Mode::Automatic),
        [[1, 2, 3, 4]]
    );
    assert!(plans(&sized(&[1, 1, 1, 7]), Mode::Automatic).is_empty());
    assert_eq!(
        plans(&sized(&[10, 10, 10, 45]), Mode::Automatic),
        [[1, 2, 3, 4]]
    );
}

#[test]
fn partitions_are_never_mixed_and_busy_segments_left_alone() {
    let mut manifest = sized(&[1, 1, 1, 1]);
    manifest.segments[1].partition = PartitionId(8);
    manifest.segments[3].partition = PartitionId(8);
    assert_eq!(plans(&manifest, Mode::Requested), [[1, 3], [2, 4]]);
    let busy = HashSet::from([SegmentId(3)]);
    let jobs = plan(
        &manifest,
        &options(),
        Mode::Requested,
        LATE,
        &Fields::default(),
        &busy,
    );
    assert_eq!(jobs.len(), 1);
    assert_eq!(jobs[0].sources, [SegmentId(2), SegmentId(4)]);
}

#[test]
fn a_force_merges_every_flushed_segment_into_as_few_as_possible() {
    let none: Vec<Vec<i64>> = Vec::new();
    assert_eq!(plans(&sized(&[90]), Mode::Forced), [[1]]);
    assert_eq!(
        plans(&sized(&[90, 90, 90, 90]), Mode::Forced),
        [vec![1, 2, 3], vec![4]]
    );
    let mut merged = sized(&[90]);
    merged.segments[0].level = 1;
    assert_eq!(plans(&merged, Mode::Forced), none, "nothing to be gained");
    merged.segments[0].deleted_rows = 1;
    assert_eq!(plans(&merged, Mode::Forced), [[1]]);
    let mut two = sized(&[90, 80]);
    two.segments[0].level = 1;
    two.segments[1].level = 3;
    assert_eq!(plans(&two, Mode::Forced), [[2, 1]]);
}

#[test]
fn dead_rows_count_once_they_may_be_dropped() {
    let none: Vec<Vec<i64>> = Vec::new();
    let mut manifest = sized(&[90]);
    let created = manifest.segments[0].created;
    let at = |ts| Limits {
        drop_deleted_before: ts,
        ..LATE
    };
    manifest.segments[0].deleted_rows = 400;
    assert_eq!(
        plans_at(&manifest, Mode::Automatic, at(created)),
        none,
        "a fifth is not too many"
    );
    manifest.segments[0].deleted_rows = 401;
    assert_eq!(plans_at(&manifest, Mode::Automatic, at(created)), [[1]]);
    assert_eq!(
        plans_at(&manifest, Mode::Automatic, at(Timestamp(created.0 - 1))),
        none,
        "too young"
    );
}

#[test]
fn rows_that_expired_by_their_field_are_dropped() {
    let field = holdfast_types::FieldId(101);
    let plans = |manifest: &Manifest, mode, ms, has_default_expired| {
        let limits = Limits {
            expired_before: Some(holdfast_types::TtlCutoff::by_field(field, ms)),
            has_default_expired,
            ..LATE
        };
        plans_at(manifest, mode, limits).len()
    };
    let mut manifest = sized(&[90]);
    manifest.segments[0].level = 1;
    // The segment is older than the field.
    assert_eq!(plans(&manifest, Mode::Automatic, 500, false), 0);
    assert_eq!(plans(&manifest, Mode::Automatic, 500, true), 1);
    let times = (1..=100).map(|ms| ms * 1_000).collect();
    if let StoredBounds::Plain(bounds) = &mut manifest.segments[0].bounds {
        bounds.times = Vec::from_iter(holdfast_types::TimeDeciles::of(field, times));
    }
    assert_eq!(plans(&manifest, Mode::Automatic, 19, true), 0);
    assert_eq!(plans(&manifest, Mode::Automatic, 30, false), 1);
    assert_eq!(plans(&manifest, Mode::Forced, 0, false), 0);
    assert_eq!(plans(&manifest, Mode::Forced, 1, false), 1);
}

#[test]
fn expired_rows_are_dropped() {
    let none: Vec<Vec<i64>> = Vec::new();
    let manifest = sized(&[90]);
    let at = |ms| Limits {
        drop_deleted_before: Timestamp::ZERO,
        expired_before: Some(Timestamp::from_unix_ms(ms).into()),
        ..LATE
    };
    // Timestamps run from 1 000 ms to 2 000 ms.
    assert_eq!(plans_at(&manifest, Mode::Automatic, at(999)), none);
    assert_eq!(
        plans_at(&manifest, Mode::Automatic, at(1_100)),
        none,
        "a tenth"
    );
    assert_eq!(plans_at(&manifest, Mode::Automatic, at(1_300)), [[1]]);
    assert_eq!(plans_at(&manifest, Mode::Automatic, at(5_000)), [[1]]);
    let job = &plan(
        &manifest,
        &options(),
        Mode::Automatic,
        at(5_000),
        &Fields::default(),
        &HashSet::new(),
    )[0];
    assert_eq!(
        job.expired_before,
        Some(Timestamp::from_unix_ms(5_000).into())
    );
    assert_eq!(job.drop_deleted_before, Timestamp::ZERO);
}

#[test]
fn a_segment_older_than_a_function_is_written_again_once() {
    let old = sized(&[90]);
    let plans = |outputs: &[FieldId]| {
        let fields = Fields {
            outputs: outputs.to_vec(),
            ..Fields::default()
        };
        let none = HashSet::new();
        plan(&old, &options(), Mode::Automatic, LATE, &fields, &none).len()
    };
    assert_eq!(plans(&[]), 0);
    assert_eq!(plans(&[VEC]), 0, "it has this field");
    assert_eq!(plans(&[VEC, FieldId(200)]), 1);
}

#[test]
fn merged_segments_have_no_more_rows_than_an_index_may_cover() {
    let rows = sized(&[1, 1, 1, 1]).segments[0].rows;
    let limits = Limits {
        size_max: SegmentSize {
            rows: rows * 2 + 1,
            ..LATE.size_max
        },
        ..LATE
    };
    let manifest = sized(&[1, 1, 1, 1]);
    assert_eq!(
        plans_at(&manifest, Mode::Requested, limits),
        [[1, 2], [3, 4]]
    );
    let none: Vec<Vec<i64>> = Vec::new();
    assert_eq!(plans_at(&manifest, Mode::Automatic, limits), none);
}

#[test]
fn merged_segments_have_no_more_terms_than_a_file_holds() {
    let mut manifest = sized(&[1, 1, 1, 1]);
    for segment in &mut manifest.segments {
        segment.files[0].object.size = 900 * MB;
    }
    let terms = Fields {
        outputs: vec![VEC],
        sparse: vec![VEC],
        ..Fields::default()
    };
    let plans = |fields: &Fields, mode| {
        let jobs = plan(&manifest, &options(), mode, LATE, fields, &HashSet::new());
        let sources = jobs.into_iter().map(|job| job.sources.len());
        sources.collect::<Vec<_>>()
    };
    assert_eq!(plans(&Fields::default(), Mode::Forced), [4]);
    assert_eq!(plans(&terms, Mode::Forced), [2, 2]);
    assert!(plans(&terms, Mode::Automatic).is_empty(), "two are too few");
}

#[test]
fn terms_that_a_merge_computes_count_too() {
    let mut manifest = sized(&[1, 1]);
    for segment in &mut manifest.segments {
        segment.files[0].role = FileRole::Columns;
        segment.files[0].object.size = 300 * MB;
    }
    let terms = Fields {
        outputs: vec![VEC],
        sparse: vec![VEC],
        ..Fields::default()
    };
    let jobs = plan(
        &manifest,
        &options(),
        Mode::Requested,
        LATE,
        &terms,
        &HashSet::new(),
    );
    assert_eq!(jobs.len(), 2);
}

fn log(first: u64, count: u64, ms: u64) -> DeleteLogEntry {
    let first_lsn = Lsn(first);
    let last_lsn = Lsn(first + 1);
    let mut object = segment(SHARD, P, 1).files[0].object.clone();
    object.path = paths::delete_log(SHARD, first_lsn, last_lsn, Epoch(1), 0);
    DeleteLogEntry {
        object,
        first_lsn,
        last_lsn,
        min_ts: Timestamp::from_unix_ms(ms),
        max_ts: Timestamp::from_unix_ms(ms),
        count,
        updates: 0,
    }
}

#[test]
fn deletes_in_logs_make_the_segments_before_them_worth_rewriting() {
    let none: Vec<Vec<i64>> = Vec::new();
    let mut manifest = sized(&[90, 80]);
    manifest.segments[1].deletes_lsn = Lsn(50);
    manifest.delete_logs = vec![log(10, 801, 3_000)];
    let at = |ms| Limits {
        drop_deleted_before: Timestamp::from_unix_ms(ms),
        ..LATE
    };
    assert_eq!(
        plans_at(&manifest, Mode::Automatic, at(3_000)),
        [[1]],
        "the other has absorbed them"
    );
    assert_eq!(
        plans_at(&manifest, Mode::Automatic, at(2_999)),
        none,
        "too young"
    );
    manifest.delete_logs = vec![log(10, 800, 3_000)];
    assert_eq!(
        plans_at(&manifest, Mode::Automatic, at(3_000)),
        none,
        "a fifth is not too many"
    );
    manifest.delete_logs = (0..65).map(|i| log(1_000 + 2 * i, 1, 3_000)).collect();
    assert_eq!(
        plans_at(&manifest, Mode::Automatic, at(0)).concat().len(),
        2,
        "too many logs"
    );
}

#[test]
fn delete_logs_are_folded_when_they_are_many_or_old() {
    let needs = |logs: u64, old_ms| {
        let mut manifest = sized(&[90]);
        manifest.delete_logs = (0..logs).map(|i| log(2 * i, 1, 3_000 + i)).collect();
        needs_folding(&manifest, Timestamp::from_unix_ms(old_ms))
    };
    assert!(!needs(0, 3_000) && !needs(64, 2_999));
    assert!(needs(2, 3_000) && needs(65, 2_999));
}

#[test]
fn numbers_from_a_damaged_manifest_do_not_overflow() {
    let mut manifest = sized(&[1, 1, 1, 1]);
    for entry in &mut manifest.segments {
        entry.bytes = u64::MAX;
        entry.deleted_rows = u64::MAX;
        entry.max_ts = Timestamp::MAX;
    }
    manifest.delete_logs = vec![log(10, u64::MAX, 1), log(20, u64::MAX, 1)];
    for mode in [Mode::Automatic, Mode::Requested, Mode::Forced] {
        assert_eq!(plans(&manifest, mode).concat().len(), 4);
    }
}

#[test]
fn a_merge_is_no_larger_than_the_memory_allows() {
    let mut limits = LATE;
    limits.size_max.bytes = 25 * MB;
    for mode in [Mode::Requested, Mode::Forced] {
        assert_eq!(plans_at(&sized(&[10; 4]), mode, limits), [[1, 2], [3, 4]]);
    }
}

#[test]
fn a_segment_of_dead_rows_is_never_merged_with_live_ones() {
    let mut manifest = sized(&[1, 1, 1]);
    let dead = &mut manifest.segments[0];
    dead.rows = 5_000;
    dead.deleted_rows = 5_000;
    dead.created = Timestamp(10);
    let early = Limits {
        drop_deleted_before: Timestamp(9),
        ..LATE
    };
    assert_eq!(plans_at(&manifest, Mode::Requested, early), [[2, 3]]);
    assert_eq!(plans(&manifest, Mode::Requested), [vec![1], vec![2, 3]]);
}

#[test]
fn churning_segments_wait_until_half_of_their_rows_are_dead() {
    let churning = Limits {
        is_churning: true,
        ..LATE
    };
    let merged = |megabytes: &[u64], deleted_rows| {
        let mut manifest = sized(megabytes);
        for entry in &mut manifest.segments {
            entry.deleted_rows = deleted_rows;
        }
        plans_at(&manifest, Mode::Automatic, churning)
            .concat()
            .len()
    };
    assert_eq!(merged(&[200], 999), 0);
    assert_eq!(merged(&[200], 1_000), 1);
    assert_eq!(merged(&[1; 11], 999), 0);
    assert_eq!(merged(&[1; 12], 999), 12);
    assert_eq!(merged(&[1; 2], 1_000), 2);
    assert_eq!(merged(&[1; 4], 100), 4, "these are mostly new rows");
}

#[test]
fn a_retired_segment_stays_until_its_last_row_may_be_dropped() {
    let mut manifest = sized(&[1]);
    manifest.segments[0].deleted_rows = 2_000;
    manifest.segments[0].retired_at = Some(Timestamp(10));
    for (is_churning, droppable, merges) in [(true, 9, 0), (false, 9, 0), (true, 10, 1)] {
        let limits = Limits {
            drop_deleted_before: Timestamp(droppable),
            is_churning,
            ..LATE
        };
        assert_eq!(plans_at(&manifest, Mode::Automatic, limits).len(), merges);
    }
}
