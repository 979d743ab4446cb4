//! Flushed segments on several query-nodes, which join, leave and die while they are read.

#![expect(clippy::unwrap_used, reason = "tests")]

mod on_demand;

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use holdfast_node_api::{QueryNode, StreamNode, read::Guarantee};
use holdfast_runtime::{Clock, ManualClock, SystemClock};
use holdfast_testkit::{Change, Model, QueryNodes, Rig, Settings};
use holdfast_types::ChannelId;
use holdfast_wal::Wal;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

/// Nodes in three zones.
const NAMES: [&str; 4] = ["a1", "a2", "b1", "c1"];

async fn cluster(settings: Settings, replicas: u32, running: &[&str]) -> (Rig, QueryNodes) {
    let mut rig = Rig::new(settings).await;
    rig.catalog
        .update_collection(rig.collection, None, |meta| {
            let mut meta = meta.clone();
            meta.load.as_mut().unwrap().replicas = replicas;
            Ok(meta)
        })
        .await
        .unwrap();
    let options = holdfast_query_node::Options {
        // Longer than the router remembers what a node serves.
        linger: Duration::from_secs(3),
        spare_linger: Duration::from_millis(100),
        ..rig.settings.query.clone()
    };
    let mut nodes = QueryNodes::new(&rig, options);
    for name in running {
        nodes.start(name);
    }
    rig.reads = Arc::clone(&nodes.routes) as Arc<dyn QueryNode>;
    nodes.ready(rig.collection).await;
    (rig, nodes)
}

/// Makes random changes. After each one the rows are read several times, while segments move and
/// nodes come and go.
async fn history(seed: u64, replicas: u32, steps: i64) {
    let mut random = StdRng::seed_from_u64(seed);
    let settings = Settings {
        shards: 2,
        ..Settings::default()
    };
    let (rig, mut nodes) = cluster(settings, replicas, &NAMES[..3]).await;
    let mut running: Vec<&str> = NAMES[..3].to_vec();
    let mut dead: Vec<&str> = vec![NAMES[3]];
    let mut model = Model::default();
    for step in 1..=steps {
        let keys: Vec<i64> = (0..random.random_range(1..12))
            .map(|_| random.random_range(0..60))
            .collect();
        match random.random_range(0..10) {
            0..6 => {
                let rows: Vec<(i64, i64)> = keys.iter().map(|key| (*key, step)).collect();
                let ts = rig.put(&rows, 1, random.random()).await.unwrap();
                model.add(ts, Change::Put(rows));
            }
            6..9 => {
                let ts = rig.delete(&keys).await.unwrap();
                model.add(ts, Change::Delete(keys));
            }
            _ => {
                let ts = rig.streams.truncate(rig.collection.into()).await.unwrap();
                model.add(ts, Change::Truncate);
            }
        }
        let moved = random.random_range(0..6);
        let event = random.random_range(0..8);
        let moves = async {
            match moved {
                0..3 => rig.flush().await.unwrap(),
                3 => rig.compact(holdfast_types::Timestamp::ZERO).await.unwrap(),
                4 => rig.build_indexes().await.unwrap(),
                _ => {}
            }
        };
        let pause = Duration::from_millis(random.random_range(0..20));
        let happens = async {
            drop(tokio::time::timeout(pause, std::future::pending::<()>()).await);
            match event {
                0 | 1 if running.len() > 1 => {
                    let name = *running.choose(&mut random).unwrap();
                    nodes.kill(name);
                    running.retain(|n| *n != name);
                    dead.push(name);
                }
                2 | 3 if !dead.is_empty() => {
                    let name = dead.remove(0);
                    nodes.start(name);
                    running.push(name);
                }
                4 => dead.iter().for_each(|name| nodes.forget(name)),
                5 if running.len() > 1 => nodes.leave(running[0]),
                _ => {}
            }
        };
        let reads = join_all((0..3).map(|_| rig.read(Guarantee::Strong)));
        let (seen, (), ()) = tokio::join!(reads, moves, happens);
        for seen in seen {
            let context = format!("seed {seed}, step {step}, running {running:?}");
            let (ts, rows) = seen.unwrap_or_else(|e| panic!("{context}: {e}")).agreed();
            assert_eq!(rows, model.at(ts), "{context}, at {ts}");
        }
    }
    nodes.stop();
}

#[expect(
    clippy::disallowed_methods,
    reason = "longer runs by hand; a test has no configuration"
)]
fn histories() -> u64 {
    let asked = std::env::var("HOLDFAST_HISTORIES").ok();
    asked.and_then(|n| n.parse().ok()).unwrap_or(2)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_are_exact_and_none_fails_while_nodes_come_and_go() {
    for seed in 0..histories() {
        history(seed, 2, 60).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_replica_is_enough_for_exact_reads_that_do_not_fail() {
    for seed in 1_000..1_000 + histories() {
        history(seed, 1, 60).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_segment_is_open_on_as_many_nodes_as_there_are_replicas() {
    let (rig, mut nodes) = cluster(Settings::default(), 2, &NAMES[..3]).await;
    for n in 0..12 {
        rig.put(&[(n, n)], 1, false).await.unwrap();
        rig.flush().await.unwrap();
    }
    let open_on = async |replicas: usize, gone: &str| {
        let held = async {
            let mut tick = tokio::time::interval(Duration::from_millis(10));
            loop {
                tick.tick().await;
                let segments = rig.reads.segments(rig.collection).await.unwrap();
                let is_held = |nodes: &Vec<String>| {
                    nodes.len() == replicas && !nodes.iter().any(|node| node == gone)
                };
                if segments.len() == 12 && segments.iter().all(|s| is_held(&s.nodes)) {
                    return;
                }
            }
        };
        let held = tokio::time::timeout(Duration::from_secs(60), held).await;
        held.unwrap_or_else(|_| panic!("{replicas} replicas, none on {gone}"));
    };
    open_on(2, "").await;
    nodes.leave("b1");
    open_on(2, "b1").await;
    nodes.kill("b1");
    nodes.forget("b1");
    nodes.kill("a1");
    nodes.forget("a1");
    open_on(1, "a1").await;
    nodes.start("a1");
    open_on(2, "b1").await;
    nodes.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_without_rows_is_served_when_the_whole_log_was_trimmed() {
    let settings = Settings {
        shards: 2,
        ..Settings::default()
    };
    let (rig, mut nodes) = cluster(settings, 1, &NAMES[..1]).await;
    // One shard gets rows. The log has nothing of the other one, and nothing is added.
    let key = (0..).find(|key| rig.shard_of(*key) == 0).unwrap();
    rig.put(&[(key, 1)], 1, false).await.unwrap();
    rig.flush().await.unwrap();
    let end = rig.wal.committed(ChannelId(0)).await.unwrap();
    rig.wal.trim(ChannelId(0), end).await.unwrap();
    nodes.kill(NAMES[0]);
    nodes.start(NAMES[1]);
    nodes.ready(rig.collection).await;
    nodes.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_go_on_when_the_store_fails_before_a_node_opened_flushed_segments() {
    let mut settings = Settings::default();
    settings.stream.linger = Duration::from_secs(2);
    // The clock stands still until the store fails, so that nothing expires however long the
    // flushes take.
    let clock = ManualClock::new(SystemClock::new().unix_ms());
    settings.stream_clocks.push(Arc::new(clock.clone()));
    let (rig, mut nodes) = cluster(settings, 1, &["a1"]).await;
    let [quick, behind] = ["a1", "b1"].map(|name| {
        let (mut parts, store) = rig.remote_query_components(name);
        parts.clock = Arc::new(clock.clone());
        nodes.start_with(name, parts);
        store
    });
    nodes.ready(rig.collection).await;
    assert!(rig.strong().await.1.is_empty());
    behind.set_unavailable(true);
    let rows: Vec<(i64, i64)> = (0..8).map(|n| (n, n)).collect();
    for row in &rows {
        rig.put(&[*row], 1, false).await.unwrap();
        rig.flush().await.unwrap();
    }
    let newest: Vec<_> = rig.newest().await.iter().map(|m| m.version).collect();
    let served = nodes.routes.versions(rig.collection, &newest).await;
    assert_eq!(served, Ok(newest));
    for store in [&quick, &rig.faulty] {
        store.set_unavailable(true);
    }
    let expected = rows.into_iter().collect();
    // Longer than a replaced version is kept if no read uses it.
    while clock.monotonic() < Duration::from_secs(5) {
        let began = tokio::time::Instant::now();
        assert_eq!(rig.strong().await.1, expected);
        // A stall of the machine does not count as a time without reads.
        let least = Duration::from_millis(1);
        let most = Duration::from_millis(500);
        clock.advance(began.elapsed().clamp(least, most));
    }
    for store in [&quick, &behind, &rig.faulty] {
        store.set_unavailable(false);
    }
    nodes.ready(rig.collection).await;
    assert_eq!(rig.strong().await.1, expected);
    nodes.stop();
}
