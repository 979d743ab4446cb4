//! When a shard is flushed early, what a flush reads, and what becomes of its delete log.

use std::time::Duration;

use holdfast_node_api::{
    Worker,
    worker::{CompactionJob, JobOutcome},
};
use holdfast_testkit::{
    Rig, Settings,
    rows::{map, rows_of},
    until,
};
use holdfast_types::Timestamp;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_are_searched_are_flushed_without_a_pause_of_their_inserts() {
    let mut settings = Settings::default();
    settings.stream.early_flush_bytes = 1 << 10;
    settings.stream.early_flush_delay = Duration::from_secs(3_600);
    let rig = Rig::new(settings).await;
    rig.put(&rows_of(0..5_000, 1), 1, false).await.unwrap();
    assert!(rig.newest().await.is_empty());
    assert_eq!(rig.strong().await.1.len(), 5_000);
    until("the rows are flushed", async || {
        !rig.newest().await.is_empty()
    })
    .await;
    assert_eq!(rig.newest().await[0].segments[0].rows, 5_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn folding_delete_logs_writes_only_the_deletes_of_the_segments_that_they_reach() {
    let mut rig = Rig::new(Settings::default()).await;
    // The second segment's keys lie within the range of the first, the third's beyond it.
    for keys in [[0, 4, 8], [1, 3, 7], [20, 21, 22]] {
        rig.put(&keys.map(|key| (key, 1)), 1, false).await.unwrap();
        rig.flush().await.unwrap();
    }
    rig.build_indexes().await.unwrap();
    let (before, old_rows) = rig.strong().await;
    let between = rig.delete(&[4]).await.unwrap();
    rig.flush().await.unwrap();
    rig.put(&[(8, 2)], 1, true).await.unwrap();
    rig.flush().await.unwrap();
    let old = rig.newest().await.remove(0);
    let rows = rig.strong().await.1;
    assert_eq!(old.delete_logs.len(), 2);
    rig.fold_delete_logs().await.unwrap();
    let new = rig.newest().await.remove(0);
    assert_eq!(new.delete_logs, []);
    let written = new.paths().filter(|path| old.paths().all(|p| p != *path));
    let written: Vec<&str> = written.map(|path| path.as_str()).collect();
    assert!(matches!(written[..], [path] if path.ends_with("/deletes")));
    let deleted = new.segments.iter().map(|s| s.deleted_rows);
    assert_eq!(deleted.collect::<Vec<_>>(), [2, 0, 0, 0]);
    for _ in 0..2 {
        assert_eq!(rig.strong().await.1, rows);
        assert_eq!(rig.exactly(before).await, old_rows);
        assert_eq!(rig.exactly(between).await.get(&8), Some(&1));
        rig.crash().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_merge_does_not_bring_back_rows_whose_deletes_were_folded_meanwhile() {
    let mut rig = Rig::new(Settings::default()).await;
    rig.put(&rows_of(0..3, 1), 1, false).await.unwrap();
    rig.flush().await.unwrap();
    let source = rig.newest().await[0].segments[0].id;
    let mut merge = rig.worker.compact(CompactionJob {
        shard: rig.first_shard(),
        sources: vec![source],
        drop_deleted_before: Timestamp::ZERO,
        expired_before: None,
        parts: 1,
        retires_sources: false,
        division: None,
        only_folds_updates: false,
    });
    // The merge has read the manifest by the time it first waits.
    assert!(futures::poll!(&mut merge).is_pending());
    rig.delete(&[0]).await.unwrap();
    rig.flush().await.unwrap();
    rig.fold_delete_logs().await.unwrap();
    assert_eq!(merge.await.unwrap().outcome, JobOutcome::Obsolete);
    rig.crash().await;
    assert_eq!(rig.strong().await.1, map(&rows_of(1..3, 1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flush_reads_a_key_file_only_for_keys_in_its_range_and_only_once() {
    let mut rig = Rig::new(Settings::default()).await;
    rig.put(&rows_of(0..8_000, 1), 1, false).await.unwrap();
    rig.flush().await.unwrap();
    let manifest = rig.newest().await.remove(0);
    let keys = manifest.paths().find(|p| p.as_str().ends_with("/keys"));
    let keys = rig.objects().join(keys.unwrap().as_str());
    let away = keys.with_extension("away");
    let replace = async |key| {
        rig.put(&[(key, 2)], 1, true).await.unwrap();
        rig.flush().await
    };
    std::fs::rename(&keys, &away).unwrap();
    replace(8_000).await.unwrap();
    replace(0).await.unwrap_err();
    std::fs::rename(&away, &keys).unwrap();
    replace(1).await.unwrap();
    std::fs::rename(&keys, &away).unwrap();
    replace(7_999).await.unwrap();
    std::fs::rename(&away, &keys).unwrap();
    let logs = &rig.newest().await[0].delete_logs;
    // An upsert deletes its key, and its row replaces older ones.
    assert_eq!(logs.iter().map(|log| log.count).collect::<Vec<_>>(), [4, 2]);
    rig.stop().await;
}
