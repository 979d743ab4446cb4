//! What a channel's state keeps of its log, and of new collections while others are dropped.

use std::{
    sync::{Arc, mpsc},
    thread,
};

use holdfast_types::{Lsn, PkList, ShardId};
use holdfast_wal::record::{Record, WritePart, WriteRecord};

use super::{ChannelState, Loaded, SMALL_WRITE_BYTES, requests::RETRY_LOG_BYTES};
use crate::{
    checkpoint::CheckpointPosition,
    shard::Shard,
    testing::{CHANNEL, collection, node},
};

/// The state of an empty log.
async fn state(dir: &tempfile::TempDir) -> Arc<ChannelState> {
    let loaded = Loaded::load(
        CHANNEL,
        &node(dir).await,
        CheckpointPosition::default(),
        None,
    )
    .await;
    loaded.unwrap().state_at.state
}

#[tokio::test]
async fn the_end_of_a_long_log_is_kept_for_repeated_requests() {
    const RECORD: u64 = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let state = state(&dir).await;
    let fit = RETRY_LOG_BYTES / RECORD;
    for n in 1..=3 * fit {
        state.logged(Lsn(n), RECORD);
        let ts = state.node.hlc.next();
        let now = state.node.components.clock.monotonic();
        state.requests().note((1, n), Lsn(n), ts, now);
        let kept = n - state.not_needed_for_retries(Lsn(n)).0;
        assert!((n.min(fit - 1)..=fit).contains(&kept), "{kept} of {n}");
    }
}

#[tokio::test]
async fn only_a_large_write_is_applied_on_the_cpu_pool() {
    let dir = tempfile::tempdir().unwrap();
    let state = state(&dir).await;
    let collection = collection(&state.node, "c").await;
    let components = &state.node.components;
    let snapshot = components.catalog.snapshot();
    let partition = snapshot.collection(collection).unwrap().partitions[0].id;
    let jobs_for = async |lsn: u64, keys: u64| {
        let write = Record::Write(WriteRecord {
            ts: state.node.hlc.next(),
            collection,
            request: None,
            parts: vec![WritePart {
                shard: 0,
                partition,
                rows: None,
                deletes: Some(PkList::from_iter(
                    (0..keys.cast_signed()).map(holdfast_types::Pk::Int),
                )),
                updates: None,
            }],
            receipt: None,
            dropped_namespace: None,
        });
        let before = components.pool.jobs_submitted();
        state
            .apply(Lsn(lsn), write, vec![None], None)
            .await
            .unwrap();
        components.pool.jobs_submitted() - before
    };
    assert_eq!(jobs_for(1, SMALL_WRITE_BYTES).await, 1);
    assert_eq!(jobs_for(2, 1).await, 0);
}

#[expect(
    clippy::await_holding_lock,
    reason = "another thread has to wait for the lock"
)]
#[tokio::test]
async fn a_collection_created_during_maintenance_keeps_its_rows() {
    let dir = tempfile::tempdir().unwrap();
    let state = state(&dir).await;
    for n in 0..5 {
        let mut shards = state.shards.write();
        let (start, started) = mpsc::channel();
        let maintenance = thread::spawn({
            let state = Arc::clone(&state);
            move || {
                start.send(()).unwrap();
                state.run_maintenance(Lsn(0))
            }
        });
        started.recv().unwrap();
        // The shard comes with the collection's first write. The clean-up must not use a catalog
        // snapshot from before that.
        let id = ShardId {
            collection: collection(&state.node, &format!("c{n}")).await,
            index: 0,
        };
        shards.insert(id, Arc::new(Shard::empty(id, &state.changed)));
        drop(shards);
        maintenance.join().unwrap();
        assert!(state.shard(id).is_some(), "shard {id} was forgotten");
    }
}
