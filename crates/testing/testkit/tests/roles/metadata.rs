//! The metadata store holds keys per collection, shard and node, but none that grow with the data.

use holdfast_meta::MetaStore;
use holdfast_node_api::{StreamNode, stream_node::Shards};
use holdfast_testkit::{Rig, Settings};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_thousand_segments_add_no_metadata_key() {
    const PARTITIONS: i64 = 100;
    let rig = Rig::new(Settings {
        shards: 2,
        partitions: PARTITIONS,
        ..Settings::default()
    })
    .await;
    let mut next = 0;
    let mut flush = async || {
        // Enough keys for every partition of both shards.
        let rows: Vec<(i64, i64)> = (next..next + PARTITIONS * 8).map(|key| (key, 1)).collect();
        next += PARTITIONS * 8;
        rig.put(&rows, PARTITIONS, false).await.unwrap();
        // Flush both shards concurrently, because a flush mostly waits for the disk.
        let [first, second] = [0, 1].map(|shard| {
            rig.fleet.flush(Shards {
                collection: rig.collection,
                only: Some([shard].into()),
            })
        });
        tokio::try_join!(first, second).unwrap();
    };
    let keys = async || -> Vec<String> {
        let all = rig.meta.range("").await.unwrap();
        all.items.into_iter().map(|item| item.key).collect()
    };
    flush().await;
    let before = keys().await;
    let mut segments = 0;
    while segments < 2_000 {
        flush().await;
        let newest = rig.newest().await;
        segments = newest.iter().map(|m| m.segments.len()).sum();
    }
    assert_eq!(keys().await, before);
    assert!(before.len() < 20, "{before:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_needs_more_segment_ids_than_are_left_waits_for_the_metadata_store() {
    const PARTITIONS: i64 = 600;
    let rig = Rig::new(Settings {
        partitions: PARTITIONS,
        ..Settings::default()
    })
    .await;
    rig.put(&[(0, 1)], PARTITIONS, false).await.unwrap();
    rig.meta.set_unavailable(true);
    // Use up the ids that this process has reserved.
    while rig.catalog.allocate_ids(1).await.is_ok() {}
    let before = rig.meta.failures();
    let rows: Vec<(i64, i64)> = (0..PARTITIONS).map(|key| (key, 2)).collect();
    let back = async {
        while rig.meta.failures() < before + 3 {
            tokio::task::yield_now().await;
        }
        rig.meta.set_unavailable(false);
    };
    let (written, ()) = tokio::join!(rig.put(&rows, PARTITIONS, false), back);
    written.unwrap();
    assert_eq!(rig.strong().await.1, rows.into_iter().collect());
}
