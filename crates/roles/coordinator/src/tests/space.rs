//! Space that is freed while a base of the recovery window is being written.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use holdfast_meta::{MetaError, MetaStore, Range, Txn, TxnOutcome, Versioned, WatchStream, keys};
use holdfast_storage::{CommitError, Manifests, NextManifest, ObjectInfo};
use holdfast_types::Timestamp;

use super::{
    fixtures,
    world::{World, eventually},
};
use crate::{Components, CoordinatorService, RecoveryOptions};

const WINDOW: Duration = Duration::from_secs(3_600);

/// A store that can answer one listing of the pointers late.
struct SlowPointers {
    inner: Arc<dyn MetaStore>,
    delays_next: AtomicBool,
}

#[async_trait]
impl MetaStore for SlowPointers {
    async fn get(&self, key: &str) -> Result<Option<Versioned>, MetaError> {
        self.inner.get(key).await
    }

    async fn range(&self, prefix: &str) -> Result<Range, MetaError> {
        let found = self.inner.range(prefix).await;
        if prefix == keys::MANIFESTS && self.delays_next.swap(false, SeqCst) {
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
        found
    }

    async fn txn(&self, txn: Txn) -> Result<TxnOutcome, MetaError> {
        self.inner.txn(txn).await
    }

    async fn watch(&self, prefix: &str, after: u64) -> Result<WatchStream, MetaError> {
        self.inner.watch(prefix, after).await
    }
}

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
    let slow = Arc::new(SlowPointers {
        inner: Arc::clone(&w.meta),
        delays_next: AtomicBool::new(false),
    });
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

    slow.delays_next.store(true, SeqCst);
    let trimming = async {
        eventually("the base has its pointers", async || {
            !slow.delays_next.load(SeqCst)
        })
        .await;
        replace_segments(&w, 3).await;
        // The fake stream-node flushes no channel, which the trim reports after its passes.
        drop(Box::pin(service.restore.trim_history(WINDOW)).await);
    };
    let (written, ()) = tokio::join!(service.restore.write_base(), trimming);
    written.unwrap();
    store.verify(&needed).await.unwrap();
    assert!(store.verify(&garbage).await.is_err());
}
