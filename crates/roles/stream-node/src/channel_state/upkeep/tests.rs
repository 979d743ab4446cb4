//! Maintenance knows what a walk over all shards would find, and looks at no idle shard.

use std::{sync::Arc, time::Duration};

use holdfast_runtime::MemoryKind;
use holdfast_types::{Lsn, ManifestVersion, PartitionId, PkList, ShardId, Timestamp};

use super::ChannelState;
use crate::{
    Options,
    channel_state::Loaded,
    checkpoint::CheckpointPosition,
    shard::{Change, PartChange, Shard},
    testing::{CHANNEL, collection, node_with},
};

/// The state of an empty log, with these settings.
async fn state(dir: &tempfile::TempDir, options: &Options) -> Arc<ChannelState> {
    let node = node_with(dir, options).await;
    let loaded = Loaded::load(CHANNEL, &node, CheckpointPosition::default(), None).await;
    loaded.unwrap().state_at.state
}

/// A new collection, and its only shard.
async fn shard(state: &ChannelState, name: &str) -> Arc<Shard> {
    let id = ShardId {
        collection: collection(&state.node, name).await,
        index: 0,
    };
    state.shard_or_empty(id)
}

/// Applies a record that deletes one key.
fn write(state: &ChannelState, shard: &Shard, lsn: Lsn) {
    let catalog = state.node.components.catalog.snapshot();
    let deletes = PkList::Int(vec![1]);
    let part = PartChange {
        partition: PartitionId(0),
        rows: None,
        keep_rows: true,
        deletes: Some(deletes),
        updates: None,
        memory: state.node.components.budget.charge(MemoryKind::Growing, 0),
    };
    let change = Change {
        lsn,
        ts: Timestamp(lsn.0),
        schema: &catalog.collection(shard.id.collection).unwrap().schema,
        parts: vec![part],
    };
    shard.apply(change, &mut Vec::new()).unwrap();
    state.logged(lsn, 1 << 20);
}

/// How many shards the next round of maintenance would look at.
fn to_look_at(state: &ChannelState) -> usize {
    state.changed.0.lock().len() + state.upkeep.lock().lingering.len()
}

#[tokio::test]
async fn what_maintenance_knows_is_what_a_walk_over_all_shards_finds() {
    const REPLAY_MAX: u64 = 20 << 20;
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        linger: Duration::ZERO,
        replay_bytes_max: REPLAY_MAX,
        ..Options::default()
    };
    let state = state(&dir, &options).await;
    let mut shards = Vec::new();
    for n in 0..30 {
        shards.push(shard(&state, &format!("c{n}")).await);
    }
    let mut seed = 7_u64;
    let mut applied = Lsn(0);
    for step in 0..600 {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let chosen = usize::try_from(seed >> 33).unwrap() % shards.len();
        let now = state.node.components.clock.monotonic();
        match (seed >> 60, shards[chosen].first_unflushed()) {
            (0, _) if shards.len() > 5 => {
                let dropped = shards.swap_remove(chosen);
                state.forget_collection(dropped.id.collection);
            }
            // A flush covers all records of a shard, or only the first.
            (kind @ 1..=7, Some(first)) => {
                let covers = if kind > 4 { first } else { applied };
                let version = ManifestVersion(step);
                shards[chosen].learn(version, covers, now).unwrap();
            }
            _ => {
                applied = applied.next();
                write(&state, &shards[chosen], applied);
            }
        }
        let first = shards.iter().filter_map(|s| s.first_unflushed()).min();
        assert_eq!(state.first_unflushed(), first, "step {step}");
        let is_due = |s: &&Arc<Shard>| {
            let first = s.first_unflushed();
            first.is_some_and(|lsn| state.log_since(lsn) >= REPLAY_MAX)
        };
        let due = shards.iter().filter(is_due).map(|s| s.id).collect();
        assert_eq!(state.due_for_flush(), due, "step {step}");
        let upto = first.map_or(applied, |lsn| Lsn(lsn.0 - 1));
        assert_eq!(state.run_maintenance(applied), upto, "step {step}");
        assert_eq!(to_look_at(&state), 0, "step {step}");
    }
}

#[tokio::test]
async fn idle_shards_with_unflushed_rows_are_not_looked_at() {
    let dir = tempfile::tempdir().unwrap();
    let state = state(&dir, &Options::default()).await;
    let mut shards = Vec::new();
    for n in 1..=100 {
        let shard = shard(&state, &format!("c{n}")).await;
        write(&state, &shard, Lsn(n));
        shards.push(shard);
    }
    assert_eq!(to_look_at(&state), 100);
    state.run_maintenance(Lsn(100));
    assert_eq!(to_look_at(&state), 0);
    write(&state, &shards[42], Lsn(101));
    assert_eq!(to_look_at(&state), 1);
}

#[tokio::test]
async fn a_flush_after_a_long_idle_time_keeps_only_its_own_part_of_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        linger: Duration::from_secs(3_600),
        ..Options::default()
    };
    let state = state(&dir, &options).await;
    let idle = shard(&state, "idle").await;
    let busy = shard(&state, "busy").await;
    assert_eq!(state.run_maintenance(Lsn(1_000)), Lsn(1_000));
    write(&state, &idle, Lsn(1_001));
    write(&state, &busy, Lsn(1_002));
    let now = state.node.components.clock.monotonic();
    idle.learn(ManifestVersion(1), Lsn(1_002), now).unwrap();
    assert_eq!(state.run_maintenance(Lsn(1_002)), Lsn(1_000));
    assert_eq!(to_look_at(&state), 1);
}
