//! A pass over many objects overlaps its requests, and holds few names.

use object_store::{
    memory::InMemory,
    throttle::{ThrottleConfig, ThrottledStore},
};
use tokio::time::Instant;

use super::*;
use crate::{gc::collector::DELETES, manifests::BULK_READS};

/// Each get and each delete takes this long on the paused clock, which so counts rounds of requests.
const ROUND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn requests_overlap_up_to_their_limits() {
    let shards = BULK_READS + 1;
    let bucket = Arc::new(ThrottledStore::new(
        InMemory::new(),
        ThrottleConfig::default(),
    ));
    let store = Arc::new(Store::without_cache(Arc::clone(&bucket) as _));
    let world = World::new();
    let open = || {
        Arc::new(Manifests::new(
            Arc::clone(&world.meta) as _,
            Arc::clone(&store),
        ))
    };
    let writer = open();
    for id in (1..).take(shards) {
        let shard = ShardId {
            collection: CollectionId(id),
            index: 0,
        };
        writer
            .commit(shard, None, NextManifest::empty(Timestamp(1)))
            .await
            .unwrap();
        let orphan = paths::segment_file(shard, SegmentId(1), Epoch(1), 0, FileRole::Keys);
        store.put(&orphan, "x".into()).await.unwrap();
    }
    let mut collector = world.collector_of(open());

    bucket.config_mut(|it| it.wait_get_per_call = ROUND);
    let start = Instant::now();
    let report = collector.run_once(world.now(1_000)).await.unwrap();
    assert_eq!((report.condemned, start.elapsed().as_secs()), (shards, 2));

    bucket.config_mut(|it| it.wait_get_per_call = Duration::ZERO);
    bucket.config_mut(|it| it.wait_delete_per_call = ROUND);
    let start = Instant::now();
    let report = collector.run_once(world.now(2_000)).await.unwrap();
    assert_eq!(report.deleted, shards);
    assert_eq!(start.elapsed().as_secs(), shards.div_ceil(DELETES) as u64);
}

#[tokio::test]
async fn garbage_beyond_the_limit_goes_in_later_passes() {
    let world = World::new();
    world.commit(vec![world.upload(1).await], 0).await;
    let unknown = ShardId {
        collection: CollectionId(1_000),
        index: 0,
    };
    for id in 1..6 {
        let unproven = paths::segment_file(unknown, SegmentId(id), Epoch(1), 0, FileRole::Keys);
        world
            .manifests
            .store()
            .put(&unproven, "x".into())
            .await
            .unwrap();
    }
    let needed = world.listed().await;
    for id in 2..5 {
        world.upload(id).await;
    }
    let mut collector = world.collector();
    collector.candidates_max = 2;
    for pass in 1..40 {
        let report = collector.run_once(world.now(pass * 200)).await.unwrap();
        assert!(report.condemned + report.deleted <= 2, "{report:?}");
    }
    assert_eq!(world.listed().await, needed);
}

#[tokio::test]
async fn objects_that_a_pass_leaves_out_still_protect_others() {
    let world = World::new();
    world.commit(vec![world.upload(1).await], 0).await;
    let lost = paths::manifest(SHARD, ManifestVersion(3), Epoch(3), 0);
    world
        .manifests
        .store()
        .put(&lost, "lost".into())
        .await
        .unwrap();
    let mut collector = world.collector();
    collector.candidates_max = 0;
    assert_eq!(collector.run_once(world.now(200)).await.unwrap().suspect, 1);

    world.manifests.delete_all(SHARD.collection).await.unwrap();
    let report = collector.run_once(world.now(400)).await.unwrap();
    assert_eq!(report.condemned, 0, "the proof of the drop must go last");
}
