//! Old copies of a disk are detected, however often they are started and whatever was registered in
//! the meantime.

use futures::StreamExt;
use holdfast_disk::{RealDisk, SimDisk};
use holdfast_journal::{ExpectedIdentity, Journal, JournalThread, Options, stored_identity};
use holdfast_meta::{FormatLevel, MemoryStore};
use holdfast_wal_protocol::{messages::ClusterId, meta::LostDisk};

use super::*;
use crate::{device::ThreadDevice, testing::scripted::ScriptedDevice};

const NODE: &str = "log-1";

fn registration(node: &str) -> Registration {
    Registration {
        node: node.into(),
        address: "127.0.0.1:1".into(),
        zone: Zone("a".into()),
        free_bytes: 1,
        total_bytes: 2,
    }
}

fn disk(storage: u8, generation: u64) -> Identity {
    Identity {
        cluster: ClusterId([1; 16]),
        storage: StorageId([storage; 16]),
        journal: [storage; 16],
        generation,
        may_lack_promises: false,
    }
}

/// Starts a node: detects an old copy, counts the start, and registers. Returns whether the disk
/// has lost data.
async fn start(store: &dyn MetaStore, disk: &mut Identity) -> bool {
    detect_old_copy(store, NODE, disk).await.unwrap();
    disk.generation += 1;
    register(store, &registration(NODE), disk).await.unwrap()
}

#[tokio::test]
async fn a_restarted_disk_is_trusted() {
    let store = MemoryStore::new();
    let mut disk = disk(1, 0);
    for _ in 0..3 {
        assert!(!start(&store, &mut disk).await);
    }
    // Starts while the metadata store was unavailable.
    disk.generation += 5;
    assert!(!start(&store, &mut disk).await);
}

#[tokio::test]
async fn an_old_copy_is_never_trusted() {
    let store = MemoryStore::new();
    let mut disk = disk(1, 0);
    assert!(!start(&store, &mut disk).await);
    let mut copy = disk;
    assert!(!start(&store, &mut disk).await);
    // The start is counted only after the check, so interrupted starts cannot make the copy look up
    // to date.
    detect_old_copy(&store, NODE, &copy).await.unwrap();
    copy.generation += 9;
    assert!(register(&store, &registration(NODE), &copy).await.unwrap());
    assert!(start(&store, &mut copy).await);
}

#[tokio::test]
async fn a_disk_that_may_have_lost_promises_is_never_trusted_again() {
    let store = MemoryStore::new();
    let mut disk = disk(1, 0);
    assert!(!start(&store, &mut disk).await);
    disk.may_lack_promises = true;
    for _ in 0..3 {
        assert!(start(&store, &mut disk).await);
        let read = store.get(&node_key(NODE)).await.unwrap().unwrap();
        let known = NodeRegistration::decode(&read.key, &read.value).unwrap();
        assert_eq!(known.state, NodeState::DataLoss);
    }
    let mut empty = self::disk(2, 0);
    assert!(!start(&store, &mut empty).await);
}

#[tokio::test]
async fn a_disk_that_was_replaced_is_remembered() {
    let store = MemoryStore::new();
    let mut first = disk(1, 0);
    assert!(!start(&store, &mut first).await);
    let copy = first;
    assert!(!start(&store, &mut first).await);
    let mut second = disk(2, 0);
    assert!(!start(&store, &mut second).await);
    let mut old = copy;
    assert!(start(&store, &mut old).await, "an old copy of the first");
    assert!(!start(&store, &mut second).await);
    assert!(
        start(&store, &mut old).await,
        "the old copy was detected before"
    );
}

#[tokio::test]
async fn a_disk_that_was_replaced_may_come_back() {
    let store = MemoryStore::new();
    let mut first = disk(1, 0);
    let mut second = disk(2, 0);
    assert!(!start(&store, &mut first).await);
    assert!(!start(&store, &mut second).await);
    assert!(!start(&store, &mut first).await);
    let key = retired_key(first.storage);
    assert!(store.get(&key).await.unwrap().is_none(), "it is in use");
}

#[tokio::test]
async fn a_disk_belongs_to_one_node() {
    let store = MemoryStore::new();
    let mut disk = disk(1, 0);
    assert!(!start(&store, &mut disk).await);
    let taken = detect_old_copy(&store, "log-2", &disk).await;
    assert!(
        matches!(taken, Err(RegisterError::Taken { .. })),
        "{taken:?}"
    );
    let taken = register(&store, &registration("log-2"), &disk).await;
    let error = taken.unwrap_err().to_string();
    assert!(error.contains("is registered as node log-1"), "{error}");
}

#[tokio::test]
async fn a_disk_that_was_given_up_is_refused() {
    let store = MemoryStore::new();
    let mut disk = disk(1, 0);
    assert!(!start(&store, &mut disk).await);
    let key = lost_disk_key(disk.storage);
    let gone = LostDisk {
        storage: disk.storage,
        forfeit: true,
        reason: "".into(),
    };
    let txn = Txn::new()
        .put(&key, gone.encode(&key))
        .delete(node_key(NODE));
    let given_up = store.txn(txn).await.unwrap();
    assert!(matches!(given_up, TxnOutcome::Done { .. }));
    let refused = detect_old_copy(&store, NODE, &disk).await;
    assert!(
        matches!(refused, Err(RegisterError::GivenUp { .. })),
        "{refused:?}"
    );
    let refused = register(&store, &registration(NODE), &disk).await;
    assert!(
        matches!(refused, Err(RegisterError::GivenUp { .. })),
        "{refused:?}"
    );
    assert!(!start(&store, &mut self::disk(2, 0)).await);
}

#[tokio::test]
async fn copies_of_a_running_nodes_disk_become_old() {
    let dir = std::path::Path::new("journal");
    let sim = SimDisk::new(1);
    let open = |sim: &SimDisk| {
        let disk: Arc<dyn holdfast_disk::Disk> = Arc::new(sim.clone());
        let owner = ExpectedIdentity::new(ClusterId([1; 16]));
        let options = Options {
            file_bytes: 1 << 20,
            ..Options::default()
        };
        Journal::open(disk, dir, &owner, &options).unwrap()
    };
    let store: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
    let (journal, recovered) = open(&sim);
    let identity = recovered.identity;
    assert!(
        !register(&*store, &registration(NODE), &identity)
            .await
            .unwrap()
    );
    let copy = sim.image(2);
    let thread = JournalThread::start(journal).unwrap();
    let device = Arc::new(ThreadDevice::new(thread, Arc::new(RealDisk), dir, 1));
    let shutdown = Shutdown::new();
    let raising = tokio::spawn(keep_registered(
        Arc::clone(&store),
        NODE.into(),
        device.clone(),
        std::future::pending(),
        Duration::from_millis(10),
        shutdown.clone(),
    ));
    let raised_twice = async {
        let mut changes = store.watch(NODE_PREFIX, 0).await.unwrap();
        while let Some(change) = changes.next().await {
            let change = change.unwrap();
            let bytes = change.events[0].value.as_ref().unwrap();
            let registered = NodeRegistration::decode(&node_key(NODE), bytes).unwrap();
            if registered.generation >= identity.generation + 2 {
                return;
            }
        }
    };
    let raised = tokio::time::timeout(Duration::from_secs(60), raised_twice);
    raised.await.expect("the generation is raised");
    shutdown.trigger();
    raising.await.unwrap();
    drop(device);
    // The note of the format level has kept up with the generation.
    let logs = store.range("wal/").await.unwrap().items;
    let found = logs.iter().find(|item| item.key == node_key(NODE)).unwrap();
    let registered = NodeRegistration::decode(&found.key, &found.value).unwrap();
    let run = LogNodeRun {
        node: NODE,
        storage: registered.storage.0,
        generation: registered.generation,
    };
    assert_eq!(run.level(&logs), FormatLevel::NEWEST.number());
    // The disk itself can be used again.
    let stored = stored_identity(&sim, dir).unwrap().unwrap();
    detect_old_copy(&*store, NODE, &stored).await.unwrap();
    let (_, recovered) = open(&sim);
    assert!(
        !register(&*store, &registration(NODE), &recovered.identity)
            .await
            .unwrap()
    );
    // An earlier copy of the disk cannot be used again.
    let stored = stored_identity(&copy, dir).unwrap().unwrap();
    detect_old_copy(&*store, NODE, &stored).await.unwrap();
    let (_, recovered) = open(&copy);
    assert!(
        register(&*store, &registration(NODE), &recovered.identity)
            .await
            .unwrap()
    );
}

/// A running node must not depend on other nodes' records: otherwise a single damaged record stops
/// all nodes from updating theirs.
#[tokio::test]
async fn a_running_node_reads_only_its_own_record() {
    let store = store_with_node().await;
    let bad = Txn::new().put(node_key("log-2"), Bytes::from_static(b"?"));
    let written = store.txn(bad).await.unwrap();
    assert!(matches!(written, TxnOutcome::Done { .. }));
    let device = Arc::new(ScriptedDevice::default());
    device.write(1);
    let shutdown = Shutdown::new();
    let (fails, failed) = tokio::sync::oneshot::channel::<()>();
    let keeping = tokio::spawn(keep_registered(
        Arc::clone(&store),
        NODE.into(),
        device,
        async move { drop(failed.await) },
        Duration::from_millis(10),
        shutdown,
    ));
    wait_until_registered(&*store, |node| node.generation == 1).await;
    drop(fails);
    wait_until_registered(&*store, |node| node.state == NodeState::ReadOnly).await;
    keeping.await.unwrap();
}

/// A store with the node's registration, before its generation was first raised.
async fn store_with_node() -> Arc<dyn MetaStore> {
    let store: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
    let mut disk = disk(1, 0);
    disk.generation = 0;
    let trusted = !register(&*store, &registration(NODE), &disk).await.unwrap();
    assert!(trusted);
    store
}

/// Waits until the node's registration satisfies `right`.
async fn wait_until_registered(store: &dyn MetaStore, right: impl Fn(&NodeRegistration) -> bool) {
    let key = node_key(NODE);
    let seen = async {
        let mut changes = store.watch(&key, 0).await.unwrap();
        while let Some(change) = changes.next().await {
            let bytes = change.unwrap().events.remove(0).value.unwrap();
            if right(&NodeRegistration::decode(&key, &bytes).unwrap()) {
                return;
            }
        }
    };
    let patience = Duration::from_secs(60);
    tokio::time::timeout(patience, seen)
        .await
        .expect("the registration is updated");
}

/// Free space must be reported soon. Otherwise a log whose third log-node was full keeps only two
/// copies until the next raise.
#[tokio::test(start_paused = true)]
async fn new_free_space_is_registered_soon() {
    let store = store_with_node().await;
    let device = Arc::new(ScriptedDevice::default());
    device.set_free(1);
    device.write(1);
    let shutdown = Shutdown::new();
    let keeping = tokio::spawn(keep_registered(
        Arc::clone(&store),
        NODE.into(),
        Arc::clone(&device) as _,
        std::future::pending(),
        Duration::from_secs(3600),
        shutdown.clone(),
    ));
    // Lets the task run until it has measured the free space and waits.
    tokio::task::yield_now().await;
    device.set_free(50);
    wait_until_registered(&*store, |node| node.free_bytes > node.total_bytes / 3).await;
    shutdown.trigger();
    keeping.await.unwrap();
}
