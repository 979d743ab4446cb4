//! What must survive a restart, and what may be left behind.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use holdfast_node_api::read::Guarantee;
use holdfast_runtime::{Clock, MemoryKind, SystemClock};
use holdfast_storage::{
    gc::{Collector, Now, Pins, Policy},
    testing::Fault,
};
use holdfast_testkit::{
    Rig, Settings,
    rows::{map, rows_of},
};
use holdfast_types::{FileRole, Timestamp};

/// A read at a timestamp above every record leaves no trace in the log. If a restarted server had a
/// clock below that timestamp and gave it to a new row, the same read would show more than before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exact_read_is_repeatable_after_a_restart_with_an_older_clock() {
    for (shards, is_metadata_down) in [(1, false), (2, false), (2, true)] {
        let mut rig = Rig::new(Settings {
            shards,
            channels: shards,
            ..Settings::default()
        })
        .await;
        for row in rows_of(0..4, 1) {
            rig.put(&[row], 1, false).await.unwrap();
        }
        let expected = map(&rows_of(0..4, 1));
        // The clock of the next start is behind this timestamp.
        let ahead = Timestamp::from_unix_ms(SystemClock::new().unix_ms() + 4_000);
        rig.meta.set_unavailable(is_metadata_down);
        assert_eq!(rig.exactly(ahead).await, expected);
        rig.meta.set_unavailable(false);
        rig.crash().await;
        for row in rows_of(10..14, 2) {
            let timestamp = rig.put(&[row], 1, false).await.unwrap();
            assert!(
                timestamp > ahead,
                "{timestamp} was given out, {ahead} was read at"
            );
        }
        assert_eq!(rig.exactly(ahead).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bounded_read_needs_no_write() {
    let mut rig = Rig::new(Settings::default()).await;
    let written = rig.put(&rows_of(0..4, 1), 1, false).await.unwrap();
    let later = Timestamp::from_unix_ms(SystemClock::new().unix_ms() + 1_000);
    let (ts, rows) = rig.read(Guarantee::AtLeast(later)).await.unwrap().agreed();
    assert_eq!((ts, rows), (written, map(&rows_of(0..4, 1))));
    rig.crash().await;
    assert_eq!(rig.strong().await.1, map(&rows_of(0..4, 1)));
}

/// Planned merges exist only in memory. A merge that is running when the process dies leaves files
/// that are in no manifest.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_merge_that_dies_before_its_commit_leaves_only_garbage() {
    let mut rig = Rig::new(Settings::default()).await;
    let mut expected = BTreeMap::new();
    for number in 1..=3 {
        let rows = rows_of(number * 10..number * 10 + 10, number);
        rig.put(&rows, 1, false).await.unwrap();
        expected.extend(rows);
        rig.flush().await.unwrap();
    }
    let before = rig.newest().await;
    let clean = look(&rig, 1).await[0].objects;
    // Columns, vector, keys and deletes are stored; the manifest is not.
    let dies = [None, None, None, None, Some(Fault::Unavailable)];
    rig.faulty.fail_puts(dies);
    rig.compact(Timestamp::ZERO).await.unwrap_err();
    rig.crash().await;
    assert_eq!(rig.newest().await, before, "the merge did not happen");
    assert_eq!(rig.strong().await.1, expected);
    let looks = look(&rig, 2).await;
    assert_eq!(looks[0].objects, clean + 4);
    assert_eq!((looks[0].condemned, looks[1].deleted), (4, 4));
    assert_eq!(rig.strong().await.1, expected);
    rig.compact(Timestamp::ZERO).await.unwrap();
    assert_eq!(rig.newest().await[0].segments.len(), 1);
    assert_eq!(rig.strong().await.1, expected);
}

/// Runs a new collector `looks` times, one hour apart. Its clock is a day ahead, so that no object
/// is too young to be deleted.
async fn look(rig: &Rig, looks: u32) -> Vec<holdfast_storage::gc::Report> {
    const HOUR: Duration = Duration::from_secs(3_600);
    let policy = Policy {
        grace: HOUR,
        versions_max: 100,
        version_age_max: HOUR * 1_000,
    };
    let mut collector = Collector::new(Arc::clone(&rig.manifests), Pins::default(), policy);
    let start = SystemClock::new().unix_ms() + 24 * 3_600_000;
    let mut reports = Vec::new();
    for number in 0..looks {
        let now = Now {
            unix_ms: start + u64::from(number) * 3_600_000,
            monotonic: HOUR * number,
        };
        reports.push(collector.run_once(now).await.expect("a look"));
    }
    reports
}

/// A start that hands every record to the pool separately waits for the scheduler twice per record.
/// On a machine with twenty busy threads per core, that took a minute for two thousand records.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_replays_many_records_in_few_pool_jobs() {
    let mut rig = Rig::new(Settings {
        shards: 2,
        partitions: 2,
        ..Settings::default()
    })
    .await;
    for key in 0..300 {
        rig.put(&rows_of(key..key + 1, 1), 2, false).await.unwrap();
    }
    rig.delete(&[7]).await.unwrap();
    rig.crash().await;
    assert_eq!(rig.streams.replayed(), 301);
    let jobs = rig.pool.jobs_submitted();
    assert!(jobs < 30, "{jobs} jobs for 301 records");
    let mut expected = map(&rows_of(0..300, 1));
    expected.remove(&7);
    assert_eq!(rig.strong().await.1, expected);
    // The query-node follows the same records.
    let jobs = rig.pool.jobs_submitted();
    assert!(jobs < 60, "{jobs} jobs until a read is answered");
}

/// After a flush the log is kept for the linger time and deleted in whole files. A start reads none
/// of that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_begins_at_the_checkpoint_though_the_log_has_more() {
    let mut rig = Rig::new(Settings {
        shards: 2,
        ..Settings::default()
    })
    .await;
    for key in 0..20 {
        rig.put(&rows_of(key..key + 1, 1), 1, false).await.unwrap();
    }
    rig.crash().await;
    assert_eq!(rig.streams.replayed(), 20);
    rig.flush().await.unwrap();
    rig.crash().await;
    assert_eq!(rig.streams.replayed(), 0, "all of it was flushed");
    let timestamp = rig.put(&rows_of(30..31, 2), 1, false).await.unwrap();
    rig.crash().await;
    assert_eq!(rig.streams.replayed(), 1);
    assert!(rig.put(&rows_of(31..32, 2), 1, false).await.unwrap() > timestamp);
    let mut expected = map(&rows_of(0..20, 1));
    expected.extend(rows_of(30..32, 2));
    assert_eq!(rig.strong().await.1, expected);
}

/// Imports keys 0 to 9, and then 5 to 14 with a flush that fails. Returns the rows.
async fn import_without_flush(rig: &Rig) -> BTreeMap<i64, i64> {
    let first = rows_of(0..10, 1);
    let second = rows_of(5..15, 2);
    rig.import(&first, 1).await.expect("an import");
    let files = rig.newest().await[0].segments[0].files.len();
    let puts = std::iter::repeat_n(None, files).chain([Some(Fault::Full)]);
    rig.faulty.fail_puts(puts);
    rig.import(&second, 1).await.expect("it needs no flush");
    assert_eq!(rig.newest().await[0].segments.len(), 1);
    first.into_iter().chain(second).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_files_are_kept_for_a_replay_and_then_become_a_segment() {
    let mut rig = Rig::new(Settings {
        standbys: 1,
        ..Settings::default()
    })
    .await;
    let expected = import_without_flush(&rig).await;
    assert_eq!(rig.strong().await.1, expected);
    // Only the first Columns file of the first import is garbage.
    assert_eq!(look(&rig, 2).await[1].deleted, 1);
    rig.fleet.take_over(1).await.unwrap();
    assert_eq!(rig.strong().await.1, expected);
    rig.crash().await;
    assert_eq!(rig.strong().await.1, expected);
    rig.flush().await.unwrap();
    assert_eq!(look(&rig, 2).await[1].deleted, 1);
    rig.crash().await;
    assert_eq!(rig.strong().await.1, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_rows_that_are_deleted_before_their_flush_stay_deleted() {
    let mut rig = Rig::new(Settings::default()).await;
    let mut expected = import_without_flush(&rig).await;
    rig.delete(&[7]).await.unwrap();
    expected.remove(&7);
    rig.flush().await.unwrap();
    rig.crash().await;
    assert_eq!(rig.strong().await.1, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_that_are_larger_than_the_cache_are_replayed_indexed_and_merged() {
    let mut rig = Rig::new(Settings::default()).await;
    let expected = import_without_flush(&rig).await;
    // Only the keys fit, in which a flush looks for the rows that it replaces.
    let first = rig.newest().await[0].segments[0].clone();
    let keys = first.files.iter().find(|file| file.role == FileRole::Keys);
    rig.settings.cache_bytes = Some(keys.unwrap().object.size);
    rig.crash().await;
    assert_eq!(rig.strong().await.1, expected);

    let indexes = async || -> Vec<usize> {
        let manifest = rig.newest().await.remove(0);
        manifest.segments.iter().map(|s| s.indexes.len()).collect()
    };
    rig.flush().await.unwrap();
    rig.build_indexes().await.unwrap();
    assert_eq!(indexes().await, [2, 2]);
    rig.compact(Timestamp::ZERO).await.unwrap();
    assert_eq!(indexes().await.len(), 1);
    assert_eq!(rig.strong().await.1, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_whose_imported_files_are_lost_is_refused() {
    let mut rig = Rig::new(Settings::default()).await;
    import_without_flush(&rig).await;
    let listed = rig.newest().await[0].segments[0].id;
    let folder = rig.objects().join(format!("data/{}", rig.first_shard()));
    rig.stop().await;
    for entry in std::fs::read_dir(folder).unwrap().flatten() {
        if !entry
            .file_name()
            .to_string_lossy()
            .starts_with(&format!("{listed}."))
        {
            std::fs::remove_dir_all(entry.path()).unwrap();
        }
    }
    rig.start().await;
    let refused = rig.put(&[(1, 1)], 1, false).await.unwrap_err();
    assert!(refused.message.contains("can't be served"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_do_not_appear_after_their_import_was_cancelled() {
    let mut rig = Rig::new(Settings::default()).await;
    let cancelled = rows_of(0..10, 1);
    let kept = rows_of(20..30, 2);
    // The import can't get any further until it is cancelled.
    let all_memory = rig.budget.charge(MemoryKind::Growing, rig.budget.total());
    let outcome = tokio::time::timeout(Duration::from_millis(20), rig.import(&cancelled, 1)).await;
    assert!(!matches!(outcome, Ok(Ok(_))));
    drop(all_memory);
    rig.import(&kept, 1).await.unwrap();
    rig.flush().await.unwrap();
    assert_eq!(rig.strong().await.1, map(&kept));
    rig.crash().await;
    assert_eq!(rig.strong().await.1, map(&kept));
}
