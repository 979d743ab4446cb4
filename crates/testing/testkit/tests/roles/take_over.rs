//! Channels that move between nodes while they are written and read.

mod lagging_catalog;
mod standby_reads;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use holdfast_members::{Member, MemberRole, Members, OverridesWatch, Owner, Owners};
use holdfast_meta::{claim_epoch, keys};
use holdfast_node_api::{
    Reader, StreamNode,
    placement::SegmentFilter,
    read::{Guarantee, NodeFetch, NodeQuery, ReadView, ShardView},
    stream_node::Shards,
    write::{WritePart, WriteRequest},
};
use holdfast_runtime::Shutdown;
use holdfast_segment::{Holder, QuerySpec, RowRef};
use holdfast_testkit::{Rig, Settings, rows, until};
use holdfast_types::{ChannelId, Code, Epoch, Lsn, ManifestVersion, RowIdx, Timestamp};
use tokio::sync::watch;

async fn rig() -> Rig {
    Rig::new(Settings {
        standbys: 2,
        ..Settings::default()
    })
    .await
}

fn request(rig: &Rig, id: u64, row: (i64, i64)) -> WriteRequest {
    let meta = rig.meta();
    let part = WritePart {
        shard: 0,
        partition: meta.partitions[0].id,
        rows: Some(rows::batch(&meta.schema, &[row])),
        deletes: None,
        updates: None,
    };
    WriteRequest {
        name: None,
        collection: rig.collection,
        unchanged_since: None,
        keeps_partition_keys: false,
        request: Some((7, id)),
        parts: vec![part],
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_are_fetched_from_every_owner_of_a_part_of_the_view() {
    let rig = Rig::new(Settings {
        standbys: 1,
        shards: 2,
        channels: 2,
        ..Settings::default()
    })
    .await;
    for key in 0..20 {
        rig.put(&[(key, key)], 1, false).await.unwrap();
    }
    let node = &rig.fleet.nodes()[1];
    node.take_over(ChannelId(1)).await.unwrap();
    let mine = Shards {
        collection: rig.collection,
        only: Some([1].into()),
    };
    let fresh = node.fresh_segments(mine).await.unwrap();
    let shards = [0, 1].map(|shard| ShardView {
        shard,
        version: ManifestVersion(0),
        lsn: Lsn(0),
    });
    let fetch = NodeFetch {
        view: ReadView {
            collection: rig.collection,
            shards: shards.into(),
            partitions: None,
            allows_standby: false,
            namespace: None,
        },
        rows: vec![RowRef {
            segment: fresh[0].id,
            row: RowIdx(0),
            holder: Holder::StreamNode { shard: 1 },
        }],
        fields: vec![rows::ID],
        at: Timestamp::MAX,
    };
    assert_eq!(node.fetch(fetch.clone()).await.unwrap().num_rows(), 1);
    let elsewhere = ReadView {
        shards: shards[..1].into(),
        ..fetch.view.clone()
    };
    let refused = node.fetch(NodeFetch {
        view: elsewhere,
        ..fetch
    });
    assert_eq!(refused.await.unwrap_err().code, Code::NotOwner);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_lost_or_duplicated_while_owners_change_during_writes() {
    let rig = Arc::new(rig().await);
    let done = AtomicBool::new(false);
    let written = AtomicU64::new(0);
    let write = async {
        // Each key is written once. A request that took effect twice would get two timestamps.
        let mut timestamps = BTreeMap::new();
        for n in 0_i64.. {
            if done.load(Ordering::Relaxed) {
                break;
            }
            let row = (n, n * 10);
            let id = n.cast_unsigned();
            let ack = rig.fleet.write(request(&rig, id, row)).await.unwrap();
            assert_eq!(timestamps.insert(ack.ts, row), None);
            written.store(id + 1, Ordering::Relaxed);
            // Whichever node owns the channel answers like the first one.
            let again = rig.fleet.write(request(&rig, id, row)).await.unwrap();
            assert_eq!(again.ts, ack.ts);
        }
        timestamps
    };
    let read = async {
        while !done.load(Ordering::Relaxed) {
            let acknowledged = written.load(Ordering::Relaxed);
            let (_, rows) = rig.strong().await;
            assert!(rows.len() as u64 >= acknowledged, "a strong read is late");
        }
    };
    let take_overs = async {
        for n in 0..12 {
            let before = written.load(Ordering::Relaxed);
            rig.fleet.take_over(n % 3).await.unwrap();
            if n % 4 == 3 {
                rig.flush().await.unwrap();
            }
            while written.load(Ordering::Relaxed) < before + 5 {
                tokio::task::yield_now().await;
            }
        }
        done.store(true, Ordering::Relaxed);
    };
    let (timestamps, (), ()) = tokio::join!(write, read, take_overs);
    let (_, rows) = rig.strong().await;
    assert_eq!(rows, timestamps.into_values().collect());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_owner_answers_no_strong_read_and_no_write() {
    let rig = rig().await;
    let first = rig.put(&[(1, 1)], 1, false).await.unwrap();
    rig.fleet.take_over(1).await.unwrap();
    let second = rig.put(&[(2, 1)], 1, false).await.unwrap();
    assert!(second > first);
    for guarantee in [Guarantee::Strong, Guarantee::AtLeast(second)] {
        let asked = rig.streams.read_point(rig.collection.into(), guarantee);
        assert_eq!(asked.await.unwrap_err().code, Code::NotOwner);
    }
    let refused = rig.streams.write(request(&rig, 1, (3, 1))).await;
    assert_eq!(refused.unwrap_err().code, Code::NotOwner);
    until("it gives the channel up", async || {
        rig.streams.owned_channels().is_empty()
    })
    .await;
}

/// The point of a read comes from the new owner, and its rows are requested from the old one, which
/// has had no reason to notice the take-over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_owner_answers_no_read_of_records_that_it_lacks() {
    let rig = rig().await;
    rig.put(&[(1, 1)], 1, false).await.unwrap();
    rig.fleet.take_over(1).await.unwrap();
    let owner = &rig.fleet.nodes()[1];
    owner.write(request(&rig, 1, (2, 1))).await.unwrap();
    let point = owner.read_point(rig.collection.into(), Guarantee::Strong);
    let point = point.await.unwrap();
    let shard = ShardView {
        shard: 0,
        version: ManifestVersion(0),
        lsn: point.shards[0].lsn,
    };
    let query = NodeQuery {
        view: ReadView {
            collection: rig.collection,
            shards: [shard].into(),
            partitions: None,
            allows_standby: false,
            namespace: None,
        },
        segment_filter: SegmentFilter::default(),
        spec: Arc::new(QuerySpec {
            filter: None,
            keys: None,
            fields: Vec::new(),
            limit: None,
            after: None,
            at: point.ts,
            ttl_before: None,
            one_per_namespace: false,
        }),
        bytes_max: None,
    };
    assert_eq!(owner.count(query.clone()).await.unwrap(), 2);
    let refused = rig.streams.count(query).await;
    assert_eq!(refused.unwrap_err().code, Code::NotOwner);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_request_is_recognised_after_a_flush_and_a_crash() {
    let mut rig = rig().await;
    let sent = request(&rig, 1, (1, 1));
    let both = tokio::join!(rig.fleet.write(sent.clone()), rig.fleet.write(sent.clone()));
    let ack = both.0.unwrap();
    assert_eq!(both.1.unwrap(), ack);
    rig.delete(&[1]).await.unwrap();
    rig.flush().await.unwrap();
    rig.crash().await;
    assert_eq!(rig.fleet.write(sent).await.unwrap(), ack);
    assert!(rig.strong().await.1.is_empty(), "the deleted row is back");
}

/// The same node opens the log again after its writer failed. A repeated request finds out whether
/// the pending record is in the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_failed_is_opened_again_without_a_restart() {
    let rig = Rig::new(Settings::default()).await;
    let mut rows = BTreeMap::new();
    for n in 0..6 {
        if n % 2 == 1 {
            rig.wal.fail_next();
        }
        let sent = request(&rig, n, (n.cast_signed(), 1));
        let ack = rig.fleet.write(sent).await.unwrap();
        rows.insert(n.cast_signed(), 1);
        assert_eq!(rig.strong().await, (ack.ts, rows.clone()));
    }
}

fn member(name: &str) -> Member {
    Member {
        node: name.into(),
        incarnation: 1,
        zone: "zone".into(),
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
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_channel_is_not_taken_back_because_the_list_of_owners_is_behind() {
    /// Longer than a node waits before it takes a channel that the list says is its own.
    const LONG: Duration = Duration::from_secs(3);
    const CHANNEL: ChannelId = ChannelId(0);
    let rig = Rig::new(Settings::default()).await;
    let node = &rig.streams;
    let owner = Owner {
        epoch: Epoch(1),
        node: "test".into(),
    };
    let running = Arc::clone(node).run(
        Members::from_watch(watch::channel([member("test")].into()).1),
        Owners::from_watch(watch::channel(BTreeMap::from([(CHANNEL, owner)]).into()).1),
        OverridesWatch::from_watch(watch::channel(Arc::default()).1),
        holdfast_meta::Channels::fixed(1),
        Shutdown::new(),
    );
    let lost = async {
        let key = keys::channel_epoch(CHANNEL);
        let taken = claim_epoch(&*rig.meta, &key, "other").await;
        assert_eq!(taken.unwrap(), Epoch(2));
        // The outcome of the write is unknown, as when another writer takes the log over.
        rig.wal.fail_next();
        node.write(request(&rig, 1, (1, 1))).await.unwrap_err();
        while !node.owned_channels().is_empty() {
            tokio::task::yield_now().await;
        }
        let taken_back = tokio::time::timeout(LONG, rig.fleet.owner(None));
        assert!(taken_back.await.is_err(), "it was taken back");
    };
    tokio::select! {
        () = running => unreachable!("nobody stops it"),
        () = lost => {}
    }
}
