//! Members that are killed or paused, or lose their history or their leader, while a store keeps
//! working.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::StreamExt;
use holdfast_meta::{
    MetaError, MetaStore, Sessions, Txn,
    contract::{done, put, with_timeout},
};
use holdfast_meta_etcd::{
    EtcdStore, Options,
    testing::{EtcdCluster, wait_for},
};
use holdfast_types::{Code, Coded};
use tokio::task::JoinHandle;

use crate::either::Etcd;

/// Puts one numbered key after the other until it is stopped. A watch receives changes from the
/// start.
struct Workload {
    stop: Arc<AtomicBool>,
    /// Number of acknowledged puts so far.
    done: Arc<AtomicU64>,
    puts: JoinHandle<Written>,
    watch: JoinHandle<Vec<(u64, String)>>,
}

#[derive(Default)]
struct Written {
    /// Revision and key of each acknowledged put.
    acknowledged: Vec<(u64, String)>,
    unknown: Vec<String>,
    /// Maximum time between two acknowledgements.
    gap: Duration,
}

impl Workload {
    async fn start(store: &Arc<EtcdStore>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let done = Arc::new(AtomicU64::new(0));
        let start = store.range("").await.unwrap().revision;
        let workload = Self {
            puts: tokio::spawn(puts(
                Arc::clone(store),
                Arc::clone(&stop),
                Arc::clone(&done),
            )),
            watch: tokio::spawn(watch_puts(Arc::clone(store), start)),
            stop,
            done,
        };
        workload.wait_for_progress().await;
        workload
    }

    /// Waits until puts that began after this call are acknowledged.
    async fn wait_for_progress(&self) {
        let enough = self.done.load(Ordering::SeqCst) + 20;
        wait_for("puts to go on", || async {
            (self.done.load(Ordering::SeqCst) >= enough).then_some(())
        })
        .await;
    }

    /// Checks that everything acknowledged was stored, and delivered once and in order, and that
    /// nothing else was.
    async fn check(self, store: &EtcdStore, story: &str) {
        self.stop.store(true, Ordering::SeqCst);
        let written = self.puts.await.unwrap();
        // The last put may have an unknown outcome and still be in progress, so the end is put
        // until that succeeds.
        wait_for("the last put", || async {
            put(store, "end", "").await.ok()
        })
        .await;
        let delivered = self.watch.await.unwrap();
        assert!(
            delivered.windows(2).all(|w| w[0].0 < w[1].0),
            "out of order"
        );
        let mut acknowledged = written.acknowledged.iter();
        let mut next = acknowledged.next();
        for change in &delivered {
            if Some(change) == next {
                next = acknowledged.next();
            } else {
                assert!(
                    written.unknown.contains(&change.1),
                    "{change:?} was never put, or was delivered twice"
                );
            }
        }
        assert_eq!(next, None, "acknowledged, but not delivered");
        let stored = store.range("n/").await.unwrap().items;
        let mut stored: Vec<(u64, String)> = stored
            .into_iter()
            .map(|v| (v.mod_revision, v.key))
            .collect();
        // A put without an answer may have been applied much later than those after it.
        stored.sort_unstable();
        let differ: Vec<_> = stored
            .iter()
            .zip(&delivered)
            .filter(|(s, t)| s != t)
            .collect();
        assert!(
            differ.is_empty() && stored.len() == delivered.len(),
            "stored {}, delivered {}, first difference {:?}",
            stored.len(),
            delivered.len(),
            differ.first()
        );
        println!(
            "{story}: {} puts acknowledged, {} unknown, longest gap {:?}",
            written.acknowledged.len(),
            written.unknown.len(),
            written.gap
        );
    }
}

async fn puts(store: Arc<EtcdStore>, stop: Arc<AtomicBool>, done: Arc<AtomicU64>) -> Written {
    let mut written = Written::default();
    let mut last = Instant::now();
    for number in 0.. {
        if stop.load(Ordering::SeqCst) {
            break;
        }
        let key = format!("n/{number:08}");
        match put(&*store, &key, "v").await {
            Ok(revision) => {
                written.gap = written.gap.max(last.elapsed());
                last = Instant::now();
                written.acknowledged.push((revision, key));
                done.fetch_add(1, Ordering::SeqCst);
            }
            Err(MetaError::OutcomeUnknown { .. }) => written.unknown.push(key),
            Err(error) => assert_eq!(error.code(), Code::Unavailable, "{error}"),
        }
    }
    written
}

async fn watch_puts(store: Arc<EtcdStore>, start: u64) -> Vec<(u64, String)> {
    let mut delivered = Vec::new();
    let mut watch = store.watch("", start).await.unwrap();
    while let Some(changes) = watch.next().await {
        let changes = changes.unwrap();
        assert_eq!(changes.events.len(), 1);
        let key = changes.events[0].key.clone();
        if key == "end" {
            return delivered;
        }
        delivered.push((changes.revision, key));
    }
    panic!("the watch ended");
}

async fn store(cluster: &EtcdCluster) -> Arc<EtcdStore> {
    Arc::new(EtcdStore::connect(cluster.options("a")).await.unwrap())
}

/// Settings with this member first.
fn options_starting_at(cluster: &EtcdCluster, at: usize) -> Options {
    let mut options = cluster.options("a");
    options.endpoints.rotate_left(at);
    options
}

pub(crate) async fn the_leader_is_killed() {
    let mut cluster = EtcdCluster::start(3).await;
    let leader = cluster.leader().await;
    let options = options_starting_at(&cluster, leader);
    let store = Arc::new(EtcdStore::connect(options).await.unwrap());
    let workload = Workload::start(&store).await;
    cluster.kill(leader);
    workload.wait_for_progress().await;
    cluster.restart(leader).await;
    workload.wait_for_progress().await;
    workload.check(&store, "leader killed").await;
}

pub(crate) async fn the_leader_is_paused() {
    let cluster = EtcdCluster::start(3).await;
    let leader = cluster.leader().await;
    let options = options_starting_at(&cluster, leader);
    let store = Arc::new(EtcdStore::connect(options).await.unwrap());
    let workload = Workload::start(&store).await;
    cluster.pause(leader);
    let paused = Instant::now();
    workload.wait_for_progress().await;
    let long_enough = || async { (paused.elapsed() > Duration::from_secs(3)).then_some(()) };
    wait_for("3 s of pause", long_enough).await;
    // Requests that the paused member had received may be applied now, although the client has
    // abandoned them. That is what "unknown" means.
    cluster.resume(leader);
    workload.wait_for_progress().await;
    workload.check(&store, "leader paused").await;
}

pub(crate) async fn a_silent_member_is_left_before_it_gets_a_change() {
    let cluster = EtcdCluster::start(3).await;
    let silent = (cluster.leader().await + 1) % 3;
    let patience = Duration::from_secs(600);
    let options = Options {
        read_timeout: patience,
        txn_timeout: patience,
        operation_timeout: patience,
        ..options_starting_at(&cluster, silent)
    };
    let changing = EtcdStore::connect(options.clone()).await.unwrap();
    let reading = EtcdStore::connect(options).await.unwrap();
    put(&changing, "k", "1").await.unwrap();
    cluster.pause(silent);
    let read = with_timeout(reading.get("k")).await.unwrap();
    assert_eq!(read.unwrap().value, "1");
    // Only a member that has not answered for a while is checked.
    let paused = Instant::now();
    let a_while = || async { (paused.elapsed() > Duration::from_secs(1)).then_some(()) };
    wait_for("a while", a_while).await;
    with_timeout(put(&changing, "k", "2")).await.unwrap();
    cluster.resume(silent);
}

pub(crate) async fn all_members_start_again() {
    let mut cluster = EtcdCluster::start(3).await;
    let store = store(&cluster).await;
    let workload = Workload::start(&store).await;
    cluster.restart_all().await;
    workload.wait_for_progress().await;
    workload.check(&store, "all members restarted").await;
}

pub(crate) async fn history_is_compacted(cluster: Etcd) {
    let store = Arc::new(EtcdStore::connect(cluster.options("a")).await.unwrap());
    let first = put(&*store, "k", "0").await.unwrap();
    let mut live = store.watch("", first).await.unwrap();
    let second = put(&*store, "k", "1").await.unwrap();
    assert_eq!(
        with_timeout(live.next()).await.unwrap().unwrap().revision,
        second
    );
    let mut late = store.watch("", first).await.unwrap();
    // The last change is a delete, at the very revision that is compacted. Old versions forget such
    // a delete.
    let delete = Txn::new().delete("k");
    let deleted = done(store.txn(delete).await.unwrap());
    assert_eq!(cluster.compact().await, deleted);

    // A watch that has received everything continues.
    let delivered = with_timeout(live.next()).await.unwrap().unwrap();
    assert_eq!(
        (delivered.revision, &delivered.events[0].value),
        (deleted, &None)
    );
    // A watch that lacks something gets an error, and ends.
    for after in [first, second] {
        let mut watch = store.watch("", after).await.unwrap();
        let error = with_timeout(watch.next()).await.unwrap().unwrap_err();
        let MetaError::Compacted { oldest, .. } = error else {
            panic!("{error}");
        };
        assert_eq!(oldest, deleted + 1);
        assert!(with_timeout(watch.next()).await.is_none());
    }
    let error = with_timeout(late.next()).await.unwrap().unwrap_err();
    assert_eq!(error.code(), Code::Conflict, "{error}");
    // A listing and a watch from its revision receive the rest.
    let mut again = store.watch("", deleted).await.unwrap();
    let last = put(&*store, "k", "2").await.unwrap();
    for watch in [&mut live, &mut again] {
        assert_eq!(
            with_timeout(watch.next()).await.unwrap().unwrap().revision,
            last
        );
    }
}

/// A lone member answers, but can't speak for the cluster.
pub(crate) async fn a_member_without_a_leader_is_left() {
    let mut cluster = EtcdCluster::start(3).await;
    let lone = (cluster.leader().await + 1) % 3;
    let options = Options {
        operation_timeout: Duration::from_secs(4),
        ..options_starting_at(&cluster, lone)
    };
    let store = Arc::new(EtcdStore::connect(options).await.unwrap());
    let first = put(&*store, "k", "0").await.unwrap();
    let mut watch = store.watch("", first).await.unwrap();
    let second = put(&*store, "k", "1").await.unwrap();
    assert_eq!(
        with_timeout(watch.next()).await.unwrap().unwrap().revision,
        second
    );
    let others = [(lone + 1) % 3, (lone + 2) % 3];
    for other in others {
        cluster.kill(other);
    }
    // Reads and writes do not hang, and reads do not return what the lone member remembers.
    let error = with_timeout(store.get("k")).await.unwrap_err();
    assert!(matches!(error, MetaError::Unreachable { .. }), "{error}");
    wait_for("a write that is certainly refused", || async {
        matches!(
            put(&*store, "k", "refused").await,
            Err(MetaError::Unreachable { .. })
        )
        .then_some(())
    })
    .await;
    // The two others are a cluster again. The store leaves the lone member for them.
    cluster.pause(lone);
    for other in others {
        cluster.start_again(other);
    }
    let third = wait_for("a write through the others", || async {
        put(&*store, "end", "2").await.ok()
    })
    .await;
    loop {
        let changes = with_timeout(watch.next()).await.unwrap().unwrap();
        if changes.revision == third {
            break;
        }
        assert!(changes.revision < third);
    }
    assert_ne!(store.get("k").await.unwrap().unwrap().value, "refused");
    cluster.resume(lone);
}

pub(crate) async fn a_session_outlives_the_leader() {
    let mut cluster = EtcdCluster::start(3).await;
    let leader = cluster.leader().await;
    let options = options_starting_at(&cluster, leader);
    let store = Arc::new(EtcdStore::connect(options).await.unwrap());
    let ttl = Duration::from_secs(20);
    let session = Arc::clone(&store).open_session(ttl).await.unwrap();
    let mine = Txn::new().put("node/1", Bytes::from_static(b"here"));
    let taken = done(session.txn(mine.clone()).await.unwrap());
    cluster.kill(leader);
    // The next leader knows the session.
    wait_for("a put with the session", || async {
        session.txn(mine.clone()).await.ok().map(done)
    })
    .await;
    cluster.restart(leader).await;
    let mut watch = store.watch("node/", taken).await.unwrap();
    session.close().await.unwrap();
    loop {
        let changes = with_timeout(watch.next()).await.unwrap().unwrap();
        if changes.events[0].value.is_none() {
            break;
        }
    }
}

pub(crate) async fn a_session_without_a_cluster_ends(mut cluster: Etcd) {
    let store = Arc::new(EtcdStore::connect(cluster.options("a")).await.unwrap());
    let ttl = Duration::from_secs(2);
    let session = Arc::clone(&store).open_session(ttl).await.unwrap();
    let mine = Txn::new().put("node/1", Bytes::from_static(b"here"));
    let taken = done(session.txn(mine.clone()).await.unwrap());
    cluster.set_unavailable(true).await;
    // The owner notices it without etcd.
    with_timeout(session.ended()).await;
    let late = session.txn(mine).await;
    assert!(matches!(late, Err(MetaError::Closed(_))), "{late:?}");
    // etcd deletes the keys when it is back.
    cluster.set_unavailable(false).await;
    let mut watch = store.watch("node/", taken).await.unwrap();
    let gone = with_timeout(watch.next()).await.unwrap().unwrap();
    assert_eq!(gone.events[0].value, None);
}

pub(crate) async fn no_member_answers() {
    let options = Options {
        // A reserved port, on which nothing listens.
        endpoints: vec!["http://127.0.0.1:1".to_owned()],
        operation_timeout: Duration::from_secs(3),
        ..Options::default()
    };
    let began = Instant::now();
    let error = with_timeout(EtcdStore::connect(options)).await.unwrap_err();
    assert!(matches!(error, MetaError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains("127.0.0.1:1"), "{error}");
    assert!(began.elapsed() < Duration::from_secs(20));
}
