//! Stream-nodes over a quorum log: a standby follows the log, and takes over when the channel's
//! owner ends without notice.

use std::{sync::Arc, time::Duration};

use holdfast_members::{Member, MemberRole, Members, OverridesWatch, Owners};
use holdfast_meta::{Catalog, CollectionMeta};
use holdfast_node_api::{
    StreamNode,
    read::Guarantee,
    write::{WritePart, WriteRequest},
};
use holdfast_runtime::{Clock, CpuPool, MemoryBudget, Shutdown, SystemClock};
use holdfast_storage::{Manifests, Store};
use holdfast_stream_node::{Components, Options, StreamNodeService};
use holdfast_testkit::{Fleet, Settings, rows};
use holdfast_types::{ChannelId, Timestamp};
use tokio::{sync::watch, time::Instant};

use crate::nodes::{Cluster, PATIENCE, assert_quick, with_timeout};

/// Maximum time without an owner. It is shorter than every timeout after which something else is
/// tried.
const SOON: Duration = Duration::from_secs(5);

/// The parts of a process. Only the stores are shared with others.
pub(crate) async fn parts(cluster: &Cluster, objects: &std::path::Path) -> Components {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let now = Timestamp::from_unix_ms(clock.unix_ms());
    let catalog = Catalog::open(Arc::clone(&cluster.store), now).await;
    let store = Arc::new(Store::open_local(objects).expect("a store"));
    Components {
        dead_rows_retention: None,
        meta: Arc::clone(&cluster.store),
        catalog: catalog.expect("a catalog"),
        wal: Arc::new(cluster.wal().await),
        manifests: Arc::new(Manifests::new(
            Arc::clone(&cluster.store),
            Arc::clone(&store),
        )),
        store,
        clock,
        pool: CpuPool::new(1).expect("a pool"),
        budget: MemoryBudget::new(256 << 20),
    }
}

/// A process with a stream-node.
pub(crate) struct Process {
    pub(crate) streams: Arc<StreamNodeService>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) shutdown: Shutdown,
}

impl Process {
    pub(crate) async fn start(cluster: &Cluster, name: &str, objects: &std::path::Path) -> Self {
        let shutdown = Shutdown::new();
        let parts = parts(cluster, objects).await;
        let streams = StreamNodeService::new(name, &Options::default(), &parts, &shutdown);
        Self {
            streams: Arc::new(streams),
            catalog: parts.catalog,
            shutdown,
        }
    }
}

fn write(meta: &CollectionMeta, key: i64) -> WriteRequest {
    WriteRequest {
        name: None,
        collection: meta.id,
        unchanged_since: None,
        keeps_partition_keys: false,
        request: Some((1, key.cast_unsigned())),
        parts: vec![WritePart {
            shard: 0,
            partition: meta.partitions[0].id,
            rows: Some(rows::batch(&meta.schema, &[(key, key)])),
            deletes: None,
            updates: None,
        }],
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_takes_over_from_an_owner_that_ends_without_notice() {
    assert_quick(SOON, time_without_owner).await;
}

/// Ends the owner of a channel, and returns how long it takes until its standby answers.
async fn time_without_owner() -> Duration {
    let cluster = Cluster::start(3).await;
    let objects = tempfile::tempdir().expect("a directory");
    let names = ["stream-0", "stream-1"];
    let member = |name: &str| Member {
        node: name.into(),
        incarnation: 1,
        zone: name.into(),
        roles: vec![MemberRole::StreamNode],
        address: "".into(),
        public_address: "".into(),
        http_address: "".into(),
        weight: 1.0,
        leaving: false,
        connectivity: None,
        version: "".into(),
        memory_budget: 0,
        format_level: holdfast_meta::FormatLevel::NEWEST.number(),
    };
    // The list of members never changes: only the log-nodes notice that the owner has ended.
    let (_list, members) = watch::channel(names.map(member).to_vec().into());
    let mut processes = Vec::new();
    for name in names {
        let process = Process::start(&cluster, name, objects.path()).await;
        let owners = Owners::follow(Arc::clone(&cluster.store), &process.shutdown);
        let running = Arc::clone(&process.streams).run(
            Members::from_watch(members.clone()),
            owners.await.expect("owners"),
            OverridesWatch::from_watch(watch::channel(Arc::default()).1),
            holdfast_meta::Channels::fixed(1),
            process.shutdown.clone(),
        );
        drop(process.shutdown.spawn(running));
        processes.push(process);
    }
    let catalog = &processes[0].catalog;
    let now = Timestamp::from_unix_ms(SystemClock::new().unix_ms());
    let id = Settings::default().create(catalog, now).await;
    let meta = Arc::clone(catalog.snapshot().collection(id).expect("the collection"));

    let all = processes.iter().map(|p| Arc::clone(&p.streams)).collect();
    let fleet = Fleet::new(all, vec![ChannelId(0)]);
    let first = fleet.owner(None).await;
    with_timeout(fleet.nodes()[1 - first].stand_by(ChannelId(0))).await;
    // The owners may change meanwhile: one that stalls for a moment counts as dead.
    let mut last = Timestamp::ZERO;
    for key in 0..200 {
        last = fleet.write(write(&meta, key)).await.expect("written").ts;
    }
    let owner = processes.remove(fleet.owner(None).await);
    let successor = processes.remove(0);
    drop(fleet);

    owner.shutdown.trigger();
    assert!(owner.shutdown.drained(PATIENCE).await);
    drop(owner);
    let began = Instant::now();
    // Repeats the last request, like a client that did not receive the answer.
    let successors = Fleet::new(vec![Arc::clone(&successor.streams)], vec![ChannelId(0)]);
    let again = successors.write(write(&meta, 199)).await.expect("written");
    let took = began.elapsed();
    println!("without an owner for {took:?}");
    assert_eq!(again.ts, last);
    let point = successor.streams.read_point(id.into(), Guarantee::Strong);
    assert!(with_timeout(point).await.expect("a point").ts >= last);
    let fresh = successor.streams.fresh_segments(id.into()).await;
    let rows: u64 = fresh.expect("segments").iter().map(|s| s.rows).sum();
    assert_eq!(rows, 200);
    successor.shutdown.trigger();
    took
}
