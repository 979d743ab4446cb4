//! Two of three disks are lost for good, with all records that no other disk had.

use std::sync::Arc;

use futures::StreamExt;
use holdfast_node_api::{
    QueryNode, Reader, StreamNode,
    placement::SegmentFilter,
    read::{Guarantee, NodeQuery, ReadView, ShardView},
    write::{WritePart, WriteRequest},
};
use holdfast_query_node::QueryNodeService;
use holdfast_quorum_wal::Registry;
use holdfast_runtime::{Clock, Shutdown, SystemClock};
use holdfast_segment::QuerySpec;
use holdfast_stream_node::StreamNodeService;
use holdfast_testkit::{Settings, rows};
use holdfast_types::{ChannelId, Code, CollectionId, Epoch, Failure, Lsn, PkList, Timestamp};
use holdfast_wal::{Wal, WalError};
use holdfast_wal_protocol::meta::NodeRegistration;

use crate::{
    append,
    nodes::{Cluster, PATIENCE, with_timeout},
    stream_nodes::{Process, parts},
};

/// The first two log-nodes lose their disks, and an operator gives these up. Afterwards all three
/// nodes run again.
async fn lose_two_disks(cluster: &mut Cluster) {
    let registry = Registry::new(Arc::clone(&cluster.store));
    let before: Vec<NodeRegistration> = registry.nodes().await.expect("nodes").0.nodes;
    for i in 0..2 {
        cluster.stop(i).await;
        cluster.wipe(i);
        let name = format!("log-{i}");
        let node = before.iter().find(|node| *node.node == *name);
        let storage = node.expect("it was registered").storage;
        let given_up = registry.give_up(&name, storage, "the test").await;
        given_up.expect("it is given up");
    }
    for i in [2, 0, 1] {
        cluster.restart(i).await;
    }
}

/// If positions were reused, a reader of the lost records would continue after them, and miss the
/// records that took their positions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_position_is_used_twice() {
    let mut cluster = Cluster::start(3).await;
    let log = ChannelId(4);
    let active = cluster.wal().await;
    let standby = cluster.wal().await;
    let (writer, _) = active.open_writer(log, Epoch(1)).await.expect("open");
    append(&*writer, "on all").await;
    cluster.wait_for_entry(2, log, Lsn(1)).await;
    let mut tail = standby.tail(log, Lsn(1)).await.expect("tail");
    cluster.stop(2).await;
    for text in ["on two", "on two as well"] {
        append(&*writer, text).await;
    }
    for lsn in 1..=3 {
        let entry = with_timeout(tail.next())
            .await
            .expect("more")
            .expect("entry");
        assert_eq!(entry.lsn, Lsn(lsn));
    }
    drop((writer, active));
    lose_two_disks(&mut cluster).await;
    let reopened = with_timeout(standby.open_writer(log, Epoch(2))).await;
    let (writer, last) = reopened.expect("it opens");
    let new = append(&*writer, "new").await;
    assert_eq!(new, last.next());
    let next = with_timeout(tail.next()).await.expect("more");
    assert!(
        matches!(next, Err(WalError::Trimmed { first }) if first == new),
        "{next:?}"
    );
    let resumed = standby.tail(log, Lsn(4)).await.err();
    assert!(
        matches!(resumed, Some(WalError::Trimmed { first }) if first == new),
        "{resumed:?}"
    );
    // A reader of the remaining records is told about the gap and continues after it.
    let mut anew = standby.tail(log, Lsn(1)).await.expect("tail");
    let first = with_timeout(anew.next())
        .await
        .expect("more")
        .expect("entry");
    assert_eq!(first.payload, "on all");
    loop {
        let entry = with_timeout(anew.next())
            .await
            .expect("more")
            .expect("entry");
        if !entry.is_lost() {
            assert_eq!((entry.lsn, &*entry.payload), (new, &b"new"[..]));
            break;
        }
        assert!(entry.lsn <= last);
    }
}

/// The owner of the channel, in its own process.
async fn owner(cluster: &Cluster, objects: &std::path::Path) -> Process {
    let process = Process::start(cluster, "owner", objects).await;
    let leads = with_timeout(process.streams.take_over(ChannelId(0))).await;
    leads.expect("it leads");
    process
}

/// A query-node, in its own process.
async fn queries(
    cluster: &Cluster,
    objects: &std::path::Path,
    shutdown: &Shutdown,
) -> QueryNodeService {
    let parts = parts(cluster, objects).await;
    let parts = holdfast_query_node::Components {
        catalog: parts.catalog,
        wal: parts.wal,
        store: parts.store,
        manifests: parts.manifests,
        clock: parts.clock,
        pool: parts.pool,
        budget: parts.budget,
        index_rows_min: None,
    };
    QueryNodeService::new(Settings::default().query, parts, shutdown.clone())
}

/// The number of rows that a strong read finds in memory, and in flushed segments.
async fn rows_seen(
    owner: &StreamNodeService,
    queries: &QueryNodeService,
    id: CollectionId,
) -> Result<(u64, u64), Failure> {
    let point = owner.read_point(id.into(), Guarantee::Strong).await?;
    let of = point.shards[0];
    let version = queries.versions(id, &[of.oldest]).await?[0];
    let shard = ShardView {
        shard: 0,
        version,
        lsn: of.lsn,
    };
    let view = ReadView {
        collection: id,
        shards: Arc::new([shard]),
        partitions: None,
        allows_standby: false,
        namespace: None,
    };
    let spec = Arc::new(QuerySpec {
        filter: None,
        keys: None,
        fields: vec![rows::NUMBER],
        limit: None,
        after: None,
        at: point.ts,
        ttl_before: None,
        one_per_namespace: false,
    });
    let share = SegmentFilter::default();
    let query = NodeQuery {
        view,
        segment_filter: share,
        spec,
        bytes_max: None,
    };
    tokio::try_join!(owner.count(query.clone()), queries.count(query))
}

/// A channel must open even if it has flushed records that its log has lost. A query-node that has
/// read lost records must not miss the deletes that come after them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_channel_continues_after_lost_records_and_query_nodes_reload() {
    let mut cluster = Cluster::start(3).await;
    let objects = tempfile::tempdir().expect("a directory");
    let process = owner(&cluster, objects.path()).await;
    let now = Timestamp::from_unix_ms(SystemClock::new().unix_ms());
    let id = Settings::default().create(&process.catalog, now).await;
    let meta = Arc::clone(process.catalog.snapshot().collection(id).expect("there"));
    let write = |rows: &[(i64, i64)], deletes: std::ops::Range<i64>| WriteRequest {
        name: None,
        collection: id,
        unchanged_since: None,
        keeps_partition_keys: false,
        request: None,
        parts: vec![WritePart {
            shard: 0,
            partition: meta.partitions[0].id,
            rows: (!rows.is_empty()).then(|| rows::batch(&meta.schema, rows)),
            deletes: (!deletes.is_empty()).then(|| PkList::Int(deletes.collect())),
            updates: None,
        }],
    };
    let querying = Shutdown::new();
    let queries = queries(&cluster, objects.path(), &querying).await;
    queries.load(id).await.expect("the collection exists");
    let count = async |owner: &StreamNodeService| {
        let counting = async {
            loop {
                match rows_seen(owner, &queries, id).await {
                    // The query-node does not know the new segment yet.
                    Ok((_, 0)) => {}
                    Err(failure) if failure.code == Code::Conflict => {}
                    found => break found.expect("a count"),
                }
            }
        };
        let (fresh, flushed) = with_timeout(counting).await;
        fresh + flushed
    };
    let all: Vec<(i64, i64)> = (0..100).map(|key| (key, 1)).collect();
    with_timeout(process.streams.write(write(&all[..50], 0..0)))
        .await
        .expect("written");
    cluster.stop(2).await;
    with_timeout(process.streams.write(write(&all[50..], 0..0)))
        .await
        .expect("written");
    with_timeout(process.streams.flush(id.into()))
        .await
        .expect("flushed");
    with_timeout(process.streams.write(write(&[], 0..10)))
        .await
        .expect("written");
    assert_eq!(count(&process.streams).await, 90);

    process.shutdown.trigger();
    assert!(process.shutdown.drained(PATIENCE).await);
    drop(process);
    lose_two_disks(&mut cluster).await;
    let successor = owner(&cluster, objects.path()).await;
    for key in 50..55 {
        with_timeout(successor.streams.write(write(&[], key..key + 1)))
            .await
            .expect("written");
    }
    // All processes have forgotten the lost deletes, and none misses the later ones.
    assert_eq!(count(&successor.streams).await, 95);
    successor.shutdown.trigger();
    querying.trigger();
}
