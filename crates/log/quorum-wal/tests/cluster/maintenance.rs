//! Sealed segments after a loss: they are uploaded, copied, repaired, deleted, and can still be
//! read.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::StreamExt;
use holdfast_log_maintenance::Options as MaintenanceOptions;
use holdfast_log_store::{Attempt, Folder, LogStore, Options as StoreOptions};
use holdfast_meta::{Txn, TxnOutcome};
use holdfast_quorum_wal::{
    Connect, QuorumWal, Registry, TcpConnect,
    survey::{CopyReader, CopyState},
};
use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};
use holdfast_wal::{Wal, WalError, WalWriter};
use holdfast_wal_protocol::{
    StorageId,
    messages::ProcessId,
    meta::{
        LogView, NodeRegistration, NodeState, SEGMENT_KEYS_MAX, SegmentDescriptor, SegmentState,
        node_key,
    },
};
use tempfile::TempDir;
use tonic::transport::{Channel, Error};

use crate::{
    append, expect_all,
    nodes::{Cluster, PATIENCE, with_timeout},
};

const LOG: ChannelId = ChannelId(3);
/// Enough records for a few of the small segments of these tests.
const RECORDS: usize = 300;

fn maintenance_options() -> MaintenanceOptions {
    MaintenanceOptions {
        pass_interval: Duration::from_millis(30),
        loss_grace: Duration::from_millis(300),
        progress_timeout: Duration::from_millis(1000),
        store_retry_pause: Duration::from_millis(200),
        local_age_max: Duration::ZERO,
        garbage_interval: Duration::from_millis(30),
        garbage_grace: Duration::ZERO,
        resend_after: Duration::from_millis(100),
        ..MaintenanceOptions::default()
    }
}

fn objects_in(dir: &TempDir, cluster: &Cluster) -> LogStore {
    let options = StoreOptions {
        dir: dir.path().join("objects"),
        object_bytes: 20_000,
        block_bytes: 4_000,
        call_timeout: Duration::from_secs(10),
    };
    std::fs::create_dir_all(&options.dir).expect("a directory");
    let opened = LogStore::open(&options, cluster.id).expect("opened");
    opened.expect("it was named")
}

/// Makes object storage unavailable, by putting a file in place of its directory.
fn take_down(dir: &TempDir) {
    let at = dir.path().join("objects");
    std::fs::rename(&at, dir.path().join("away")).expect("renamed");
    std::fs::write(at, b"").expect("written");
}

fn bring_back(dir: &TempDir) {
    let at = dir.path().join("objects");
    std::fs::remove_file(&at).expect("removed");
    std::fs::rename(dir.path().join("away"), at).expect("renamed");
}

fn record(i: usize) -> String {
    format!("record {i:05} {}", "x".repeat(1000))
}

async fn fill(writer: &dyn WalWriter, records: std::ops::Range<usize>) {
    for i in records {
        append(writer, &record(i)).await;
    }
}

async fn expect_records(wal: &QuorumWal, count: usize) {
    let all: Vec<String> = (0..count).map(record).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    expect_all(wal, LOG, &all).await;
}

async fn view(cluster: &Cluster) -> LogView {
    let registry = Registry::new(Arc::clone(&cluster.store));
    registry.view(LOG).await.expect("a view")
}

async fn set_state(cluster: &Cluster, node: &str, state: NodeState) {
    let key = node_key(node);
    let read = cluster.store.get(&key).await.expect("read").expect("there");
    let mut node = NodeRegistration::decode(&key, &read.value).expect("a node");
    node.state = state;
    let txn = Txn::new()
        .expect_unchanged(&key, Some(&read))
        .put(&key, node.encode(&key));
    let outcome = cluster.store.txn(txn).await.expect("written");
    assert!(matches!(outcome, TxnOutcome::Done { .. }), "{outcome:?}");
}

/// Reads the log's metadata until it is as expected.
async fn until(cluster: &Cluster, mut right: impl AsyncFnMut(&LogView) -> bool) -> LogView {
    let mut looks = tokio::time::interval(Duration::from_millis(20));
    let began = tokio::time::Instant::now();
    loop {
        looks.tick().await;
        let view = view(cluster).await;
        if right(&view).await {
            return view;
        }
        assert!(
            began.elapsed() < PATIENCE,
            "the log did not change as expected: {view:#?}"
        );
    }
}

fn ended(view: &LogView) -> Vec<(LogSegment, &SegmentDescriptor)> {
    let all = view.segments.iter().map(|(segment, d)| (*segment, d));
    all.filter(|(_, d)| d.end().is_some_and(|end| end >= d.first))
        .collect()
}

fn is_stored(descriptor: &SegmentDescriptor) -> bool {
    matches!(descriptor.state, SegmentState::Tiered { .. })
}

fn all_stored(view: &LogView) -> bool {
    let ended = ended(view);
    !ended.is_empty() && ended.iter().all(|(_, d)| is_stored(d))
}

/// The state of each copy of a segment.
async fn copies(
    cluster: &Cluster,
    segment: LogSegment,
    descriptor: &SegmentDescriptor,
) -> Vec<CopyState> {
    let registry = Registry::new(Arc::clone(&cluster.store));
    let (nodes, _) = registry.nodes().await.expect("nodes");
    let owner = ProcessId {
        node: "test".into(),
        incarnation: 99,
    };
    let reader = CopyReader::new(Arc::new(TcpConnect::default()), nodes, cluster.id, owner);
    let end = descriptor.end().expect("it ended");
    let mut copies = Vec::new();
    for holder in &descriptor.copies.holders {
        copies.push(reader.read(LOG, segment, descriptor, end, holder).await);
    }
    copies
}

async fn all_complete(cluster: &Cluster, view: &LogView) -> bool {
    for (segment, descriptor) in ended(view) {
        let copies = copies(cluster, segment, descriptor).await;
        if copies.len() < 3 || !copies.iter().all(|c| matches!(c, CopyState::Intact { .. })) {
            return false;
        }
    }
    !ended(view).is_empty()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sealed_segments_are_uploaded_deleted_read_back_and_trimmed() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(3).await;
    let without = cluster.wal().await;
    let objects = objects_in(&dir, &cluster);
    cluster.objects = Some(objects.clone());
    (0..3).for_each(|i| cluster.start_maintenance(i, &maintenance_options()));
    let wal = cluster.wal().await;
    let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
    // The trim below needs a segment that ends before it, and a writer pauses between segments.
    fill(&*writer, 0..100).await;
    until(&cluster, async |view| !ended(view).is_empty()).await;
    fill(&*writer, 100..RECORDS).await;
    until(&cluster, async |view| {
        let mut dropped = all_stored(view);
        for i in 0..3 {
            let held = cluster.holds(i, LOG).await;
            dropped &= held
                .iter()
                .all(|s| !view.segments.get(s).is_some_and(is_stored));
        }
        dropped
    })
    .await;
    expect_records(&wal, RECORDS).await;

    // A reader without object storage gets an error that says so.
    let mut tail = without.tail(LOG, Lsn(1)).await.expect("a tail");
    let refused = with_timeout(tail.next()).await.expect("an answer");
    let Err(WalError::Broken { problem }) = refused else {
        panic!("{refused:?}");
    };
    assert!(problem.contains("no object storage"), "{problem}");

    // An upload that came too late is deleted. The recorded one stays.
    let stored = view(&cluster).await;
    let (segment, descriptor) = ended(&stored)[0];
    let late = Attempt {
        storage: StorageId([7; 16]),
        generation: 1,
        number: 1,
    };
    let end = descriptor.end().expect("it ended");
    let mut upload = objects.upload(LOG, segment, descriptor, end, late);
    let SegmentState::Tiered { manifest, .. } = &descriptor.state else {
        panic!("{descriptor:?}");
    };
    let mut from = objects.open_segment(LOG, manifest).await.expect("opened");
    while !upload.is_complete() {
        let entries = from.read(upload.next()).await.expect("read");
        // The upload may be deleted while it is still being written.
        if upload.push(entries).await.is_err() {
            break;
        }
    }
    let _finished = upload.finish().await;
    let late = Folder::new(cluster.id, LOG, segment, late);
    until(&cluster, async |_| {
        let all = objects.list().await.expect("listed");
        !all.folders.contains_key(&late)
    })
    .await;
    expect_records(&wal, RECORDS).await;

    // Trimmed segments are deleted from object storage as well. The others stay.
    wal.trim(LOG, Lsn(200)).await.expect("trimmed");
    let view = until(&cluster, async |view| {
        let listed = objects.list().await.expect("listed");
        listed
            .folders
            .keys()
            .all(|folder| view.segments.contains_key(&folder.segment))
    })
    .await;
    let first = view.segments.values().next().expect("a segment").first;
    assert!((Lsn(2)..=Lsn(201)).contains(&first), "{first}");
    let mut tail = wal.tail(LOG, first).await.expect("a tail");
    for lsn in first.0..=RECORDS as u64 {
        let entry = with_timeout(tail.next())
            .await
            .expect("more")
            .expect("entry");
        assert_eq!(entry.payload, record(lsn as usize - 1).as_bytes());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_record_of_one_log_does_not_delay_the_others() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(3).await;
    cluster.objects = Some(objects_in(&dir, &cluster));
    let damage = Txn::new().put("wal/77/head", "no record".into());
    let done = cluster.store.txn(damage).await;
    assert!(matches!(done, Ok(TxnOutcome::Done { .. })), "{done:?}");
    (0..3).for_each(|i| cluster.start_maintenance(i, &maintenance_options()));
    let wal = cluster.wal().await;
    let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
    fill(&*writer, 0..RECORDS).await;
    until(&cluster, async |view| all_stored(view)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_segments_are_listed_in_an_object_and_trimmed_there() {
    const OPENED: usize = 80;
    const EACH: usize = 3;
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(3).await;
    let objects = objects_in(&dir, &cluster);
    cluster.objects = Some(objects.clone());
    (0..3).for_each(|i| cluster.start_maintenance(i, &maintenance_options()));
    let wal = cluster.wal().await;
    // Each writer begins a segment. The last writer stays, to report what is committed.
    let mut last = None;
    for i in 0..OPENED {
        let epoch = Epoch(i as u64 + 1);
        let (writer, _) = wal.open_writer(LOG, epoch).await.expect("open");
        fill(&*writer, i * EACH..(i + 1) * EACH).await;
        last = Some(writer);
    }
    let view = until(&cluster, async |view| {
        let few = view.segments.len() <= SEGMENT_KEYS_MAX + 1;
        few && view.list_ref.is_some() && all_stored(view)
    })
    .await;
    let all: Vec<String> = (0..OPENED * EACH).map(record).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    expect_all(&wal, LOG, &all).await;

    // A trim that ends within the list removes its beginning, with the objects.
    let list_ref = view.list_ref.expect("it was there");
    let upto = Lsn(list_ref.end.0 * 2 / 3);
    wal.trim(LOG, upto).await.expect("trimmed");
    let mut first = Lsn(0);
    until(&cluster, async |view| {
        let Some(list_ref) = &view.list_ref else {
            return false;
        };
        let list = objects.read_list(LOG, &list_ref.manifest).await;
        if list.is_err() && self::view(&cluster).await.list_ref != view.list_ref {
            // The list was replaced and deleted since the view was read.
            return false;
        }
        let list = list.expect("the recorded list exists");
        first = list.segments.values().next().expect("a segment").first;
        let listed = objects.list().await.expect("listed");
        let known = |s: &LogSegment| view.segments.contains_key(s) || list.segments.contains_key(s);
        let only = listed.folders.keys().all(|folder| known(&folder.segment));
        only && listed.lists.len() == 1 && first > Lsn(1)
    })
    .await;
    assert!(first <= upto.next(), "{first}");
    let mut tail = wal.tail(LOG, Lsn(1)).await.expect("a tail");
    let trimmed = with_timeout(tail.next()).await.expect("an answer");
    assert!(
        matches!(trimmed, Err(WalError::Trimmed { first: at }) if at == first),
        "{trimmed:?}"
    );
    let mut tail = wal.tail(LOG, first).await.expect("a tail");
    for (record, lsn) in all.iter().zip(1..).skip(first.0 as usize - 1) {
        let entry = with_timeout(tail.next())
            .await
            .expect("more")
            .expect("entry");
        assert_eq!((entry.lsn, &*entry.payload), (Lsn(lsn), record.as_bytes()));
    }
    drop(last);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_copies_are_replaced_without_object_storage() {
    let mut cluster = Cluster::start(4).await;
    (0..4).for_each(|i| cluster.start_maintenance(i, &maintenance_options()));
    let wal = cluster.wal().await;
    let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
    fill(&*writer, 0..RECORDS).await;
    let lost = until(&cluster, async |view| !ended(view).is_empty()).await;
    let lost = ended(&lost)[0].1.copies.holders[0].node.clone();
    cluster.stop(lost[4..].parse().expect("a number")).await;
    let healed = until(&cluster, async |view| all_complete(&cluster, view).await).await;
    for (_, descriptor) in ended(&healed) {
        let mut holders = descriptor.copies.holders.iter();
        assert!(holders.all(|holder| holder.node != lost));
    }
    expect_records(&wal, RECORDS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_log_gets_its_copies_back() {
    let mut cluster = Cluster::start(4).await;
    (0..4).for_each(|i| cluster.start_maintenance(i, &maintenance_options()));
    let wal = cluster.wal().await;
    let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
    fill(&*writer, 0..3).await;
    let open = view(&cluster).await;
    let (_, last) = open.last().expect("a segment");
    assert!(last.end().is_none(), "it is open: {last:?}");
    let lost = last.copies.holders[0].node.clone();
    cluster.stop(lost[4..].parse().expect("a number")).await;
    // The log is idle.
    until(&cluster, async |view| {
        // Segments that were sealed without an entry have nothing to lose.
        let written = ended(view).into_iter().map(|(_, d)| d);
        let all = written.chain(view.last().map(|(_, d)| d));
        let mut holders = all.flat_map(|d| &d.copies.holders);
        holders.all(|holder| holder.node != lost)
            && view.last().expect("a segment").1.copies.holders.len() == 3
            && all_complete(&cluster, view).await
    })
    .await;
    expect_records(&wal, 3).await;
}

/// A node whose disk failed must not stay registered as usable: other nodes would not take over its
/// copies, and it would keep getting new segments.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_disk_failed_is_replaced() {
    for stored in [false, true] {
        let mut cluster = Cluster::start(4).await;
        let dir = TempDir::new().expect("a directory");
        if stored {
            cluster.objects = Some(objects_in(&dir, &cluster));
        }
        let wal = cluster.wal().await;
        let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
        fill(&*writer, 0..RECORDS / 2).await;
        let before = until(&cluster, async |view| !ended(view).is_empty()).await;
        let failed = before.last().expect("a segment").1.copies.holders[0].clone();
        cluster.break_disk(failed.node[4..].parse().expect("a number"));
        fill(&*writer, RECORDS / 2..RECORDS).await;
        (0..4).for_each(|i| cluster.start_maintenance(i, &maintenance_options()));
        until(&cluster, async |view| {
            let unsettled = view.segments.values().filter(|d| !d.is_settled());
            let mut holders = unsettled.flat_map(|d| &d.copies.holders);
            let copied = stored || all_complete(&cluster, view).await;
            holders.all(|holder| *holder != failed) && copied
        })
        .await;
        let registry = Registry::new(Arc::clone(&cluster.store));
        let (nodes, _) = registry.nodes().await.expect("nodes");
        let known = nodes.nodes.iter().find(|node| node.node == failed.node);
        assert_eq!(known.expect("registered").state, NodeState::ReadOnly);
        expect_records(&wal, RECORDS).await;
    }
}

/// An idle log must leave a draining node, although its segment never rolls because of age or size.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_log_leaves_a_draining_node() {
    let cluster = Cluster::start(4).await;
    for records in [0, 3] {
        let wal = cluster.wal().await;
        let epoch = Epoch(records as u64 + 1);
        let (writer, _) = wal.open_writer(LOG, epoch).await.expect("open");
        fill(&*writer, 0..records).await;
        let open = view(&cluster).await;
        let leaving = open.last().expect("a segment").1.copies.holders[0].clone();
        set_state(&cluster, &leaving.node, NodeState::Drain).await;
        until(&cluster, async |view| {
            let last = view.last().expect("a segment").1;
            assert_eq!(last.copies.holders.len(), 3);
            !last.copies.holders.contains(&leaving)
        })
        .await;
        set_state(&cluster, &leaving.node, NodeState::ReadWrite).await;
        drop(writer);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_node_hands_over_its_copies() {
    let cluster = Cluster::start(4).await;
    let wal = cluster.wal().await;
    let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
    fill(&*writer, 0..RECORDS).await;
    let before = until(&cluster, async |view| !ended(view).is_empty()).await;
    let leaving = ended(&before)[0].1.copies.holders[0].node.clone();
    set_state(&cluster, &leaving, NodeState::Drain).await;
    (0..4).for_each(|i| cluster.start_maintenance(i, &maintenance_options()));
    until(&cluster, async |view| {
        let ended = ended(view);
        let mut holders = ended.iter().flat_map(|(_, d)| &d.copies.holders);
        holders.all(|holder| holder.node != leaving) && all_complete(&cluster, view).await
    })
    .await;
    expect_records(&wal, RECORDS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_copies_are_replaced_while_object_storage_is_down_and_uploaded_later() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(4).await;
    cluster.objects = Some(objects_in(&dir, &cluster));
    take_down(&dir);
    (0..4).for_each(|i| cluster.start_maintenance(i, &maintenance_options()));
    let wal = cluster.wal().await;
    let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
    fill(&*writer, 0..RECORDS).await;
    let lost = until(&cluster, async |view| !ended(view).is_empty()).await;
    let lost = ended(&lost)[0].1.copies.holders[1].node.clone();
    let lost = lost[4..].parse().expect("a number");
    cluster.stop(lost).await;
    cluster.wipe(lost);
    let healed = until(&cluster, async |view| all_complete(&cluster, view).await).await;
    assert!(!healed.segments.values().any(is_stored));
    bring_back(&dir);
    until(&cluster, async |view| all_stored(view)).await;
    expect_records(&wal, RECORDS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incomplete_copy_is_never_uploaded() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(3).await;
    let objects = objects_in(&dir, &cluster);
    cluster.objects = Some(objects.clone());
    let wal = cluster.wal().await;
    let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
    fill(&*writer, 0..20).await;
    cluster.wait_for_entry(2, LOG, Lsn(1)).await;
    cluster.stop(2).await;
    let count = 40;
    fill(&*writer, 20..count).await;
    // The next writer seals the segment, and that disk has only its first half.
    drop(writer);
    drop(wal.open_writer(LOG, Epoch(2)).await.expect("taken over"));
    for i in [0, 1] {
        cluster.stop(i).await;
    }
    // Only this node is up, with a part of the first segment.
    cluster.restart(2).await;
    cluster.start_maintenance(2, &maintenance_options());
    let before = view(&cluster).await;
    let (first, descriptor) = ended(&before)[0];
    assert!(
        descriptor
            .copies
            .holders
            .iter()
            .any(|h| &*h.node == "log-2")
    );
    let here = copies(&cluster, first, descriptor).await;
    assert!(
        here.iter()
            .any(|copy| matches!(copy, CopyState::Short { .. })),
        "{here:?}"
    );
    // The node runs many maintenance passes, and publishes nothing.
    let mut looks = tokio::time::interval(maintenance_options().pass_interval);
    for _ in 0..30 {
        looks.tick().await;
        assert_eq!(view(&cluster).await, before);
        assert!(objects.list().await.expect("listed").folders.is_empty());
    }
    for i in [0, 1] {
        cluster.restart(i).await;
        cluster.start_maintenance(i, &maintenance_options());
    }
    until(&cluster, async |view| all_stored(view)).await;
    expect_records(&wal, count).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_on_one_disk_is_found_and_repaired() {
    let cluster = Cluster::start(3).await;
    let wal = cluster.wal().await;
    let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
    fill(&*writer, 0..RECORDS).await;
    until(&cluster, async |view| all_complete(&cluster, view).await).await;
    assert!(
        cluster.flip_bits(0, b"record 00007 ") > 0,
        "it is on that disk"
    );
    let damaged = view(&cluster).await;
    assert!(!all_complete(&cluster, &damaged).await, "it is noticed");
    let options = MaintenanceOptions {
        scrub_interval: Duration::from_millis(100),
        scrub_bytes_per_second: (1_u64 << 30).into(),
        ..maintenance_options()
    };
    cluster.start_maintenance(0, &options);
    until(&cluster, async |view| all_complete(&cluster, view).await).await;
    // An unreadable part of the disk is repaired in the same way.
    cluster.make_unreadable(0, Lsn(7));
    until(&cluster, async |view| all_complete(&cluster, view).await).await;
    expect_records(&wal, RECORDS).await;
}

/// If a damaged segment stopped the maintenance pass, all later logs would stay on the disks until
/// these are full.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_stored_segment_only_affects_its_own_log() {
    const NEXT: ChannelId = ChannelId(LOG.0 + 1);
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(3).await;
    let objects = objects_in(&dir, &cluster);
    cluster.objects = Some(objects.clone());
    let wal = cluster.wal().await;
    // Without its writer, no segment would be sealed any more.
    let mut writers = Vec::new();
    for log in [LOG, NEXT] {
        let (writer, _) = wal.open_writer(log, Epoch(1)).await.expect("open");
        fill(&*writer, 0..RECORDS).await;
        writers.push(writer);
    }
    let lasting = MaintenanceOptions {
        local_age_max: Duration::MAX,
        ..maintenance_options()
    };
    (0..3).for_each(|i| cluster.start_maintenance(i, &lasting));
    let registry = Registry::new(Arc::clone(&cluster.store));
    let next = async || registry.view(NEXT).await.expect("a view");
    let stored = until(&cluster, async |view| {
        all_stored(view) && all_stored(&next().await)
    })
    .await;
    let SegmentState::Tiered { manifest, .. } = &ended(&stored)[0].1.state else {
        panic!("{stored:?}");
    };
    drop(writers);
    objects.delete(&manifest.key).await.expect("deleted");
    for i in 0..3 {
        cluster.stop(i).await;
        cluster.restart(i).await;
        cluster.start_maintenance(i, &maintenance_options());
    }
    until(&cluster, async |_| {
        let next = next().await;
        let mut dropped = all_stored(&next);
        for i in 0..3 {
            let held = cluster.holds(i, NEXT).await;
            dropped &= held
                .iter()
                .all(|s| !next.segments.get(s).is_some_and(is_stored));
        }
        dropped
    })
    .await;
    assert!(cluster.holds(0, LOG).await.len() > 1, "it is the only copy");
}

/// Panics when it is first used.
#[derive(Debug, Default)]
struct PanicsOnce {
    used: AtomicBool,
    connect: TcpConnect,
}

impl Connect for PanicsOnce {
    fn channel(&self, address: &str) -> Result<Channel, Error> {
        assert!(self.used.swap(true, Ordering::Relaxed), "told to panic");
        self.connect.channel(address)
    }
}

/// If a panic ended maintenance, the node's disk would fill up without notice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maintenance_continues_after_a_panic() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(3).await;
    cluster.objects = Some(objects_in(&dir, &cluster));
    let wal = cluster.wal().await;
    let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
    fill(&*writer, 0..RECORDS).await;
    cluster.start_maintenance_over(0, &maintenance_options(), Arc::new(PanicsOnce::default()));
    until(&cluster, async |view| {
        ended(view).iter().any(|(_, d)| is_stored(d))
    })
    .await;
}
