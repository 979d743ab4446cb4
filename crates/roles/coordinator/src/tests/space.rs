//! Trims of the history at awkward times.

use std::{sync::Arc, time::Duration};

use holdfast_meta::{
    keys,
    testing::{FaultyMetaStore, MetaCall, MetaFault},
};
use holdfast_storage::{CommitError, Manifests, NextManifest, ObjectInfo};
use holdfast_types::Timestamp;

use super::{
    fixtures,
    world::{World, eventually},
};
use crate::{Components, CoordinatorService, RecoveryOptions};

const WINDOW: Duration = Duration::from_secs(3_600);

/// Replaces the segments of `c` by one, in a commit that is dated long ago. Returns its file.
async fn replace_segments(w: &World, id: i64) -> ObjectInfo {
    let meta = w.c();
    let shard = meta.shard_ids().next().unwrap();
    let segment = fixtures::segment(shard, meta.partitions[0].id, id);
    let path = &segment.files[0].object.path;
    let file = w.manifests.store().put(path, "x".into()).await.unwrap();
    let update = w.manifests.update(shard, |_| {
        let mut next = NextManifest::empty(Timestamp::ZERO);
        next.segments.push(segment.clone());
        Ok::<_, CommitError>(Some(next))
    });
    update.await.unwrap();
    file
}

#[tokio::test(start_paused = true)]
async fn a_trim_spares_the_files_of_a_base_that_is_being_written() {
    let w = World::new().await;
    w.collection().await;
    w.clock.advance(Duration::from_secs(1));
    let store = w.manifests.store();
    let slow = FaultyMetaStore::new(Arc::clone(&w.meta));
    let parts = Components {
        manifests: Arc::new(Manifests::new(Arc::clone(&slow) as _, Arc::clone(store))),
        recovery: RecoveryOptions {
            window: WINDOW,
            ..Default::default()
        },
        ..w.service.parts.clone()
    };
    let service = CoordinatorService::open(w.options.clone(), parts)
        .await
        .unwrap();
    let garbage = replace_segments(&w, 1).await;
    let needed = replace_segments(&w, 2).await;

    slow.fail_next(
        |call| matches!(call, MetaCall::Range(keys::MANIFESTS)),
        [MetaFault::AnswerLate(Duration::from_secs(10))],
    );
    let trimming = async {
        eventually("the base has its pointers", async || slow.failures() == 1).await;
        replace_segments(&w, 3).await;
        // The fake stream-node flushes no channel, which the trim reports after its passes.
        drop(Box::pin(service.restore.space.trim_history(WINDOW)).await);
    };
    let (written, ()) = tokio::join!(service.restore.window.write_base(), trimming);
    written.unwrap();
    store.verify(&needed).await.unwrap();
    assert!(store.verify(&garbage).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_trim_frees_dead_rows_at_once_although_timestamps_are_ahead_of_the_clock() {
    let w = World::new().await;
    w.collection().await;
    let tomorrow = Timestamp::from_unix_ms(w.service.hlc.now().unix_ms() + 86_400_000);
    w.service.hlc.observe(tomorrow);
    let droppable = async || w.service.dead_rows().await.unwrap().droppable(w.c().id);
    assert!(droppable().await < tomorrow);

    let trimming = Box::pin(w.service.restore.space.trim_history(Duration::ZERO));
    let ended = tokio::time::timeout(Duration::from_secs(60), trimming).await;
    // The fake stream-node flushes no channel, which the trim reports after its passes.
    drop(ended.expect("the trim does not wait for the clock"));
    assert!(droppable().await >= tomorrow);
}
