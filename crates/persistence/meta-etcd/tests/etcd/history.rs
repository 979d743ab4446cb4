//! An etcd that is started with old data.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::StreamExt;
use holdfast_meta::{
    MetaError, MetaStore,
    contract::{put, with_timeout},
    keys::TIMELINE,
};
use holdfast_meta_etcd::{
    EtcdStore, Options,
    history::{ChangeStatus, is_outdated},
    testing::wait_for,
};

use crate::either::Etcd;

/// A store that gives up soon when it gets no answer.
async fn store(cluster: &Etcd) -> Arc<EtcdStore> {
    let options = Options {
        operation_timeout: Duration::from_secs(2),
        ..cluster.options("a")
    };
    Arc::new(EtcdStore::connect(options).await.unwrap())
}

async fn value(store: &EtcdStore, key: &str) -> Option<Bytes> {
    let read = || async { store.get(key).await.ok() };
    wait_for("an answer", read).await.map(|found| found.value)
}

pub(crate) async fn an_outdated_etcd_is_refused(mut cluster: Etcd) {
    let running = store(&cluster).await;
    put(&*running, "k", "old").await.unwrap();
    let old = cluster.copy_data().await;
    assert_eq!(value(&running, "k").await.unwrap(), "old");
    put(&*running, "k", "new").await.unwrap();
    let known = running.last_change().unwrap();
    assert_eq!(known.key, "k");
    let mut changes = running.watch("", known.revision).await.unwrap();

    let new = cluster.exchange_data(&old).await;
    // Its revision soon exceeds any that was seen before.
    let other_process = store(&cluster).await;
    for n in 0..20 {
        let value = n.to_string();
        put(&*other_process, "other", &value).await.unwrap();
    }
    assert_eq!(
        other_process.change_status(&known).await.unwrap(),
        ChangeStatus::Missing
    );
    for _ in 0..2 {
        let error = running.get("k").await.unwrap_err();
        assert!(is_outdated(&error), "{error}");
        let error = put(&*running, "k", "lost").await.unwrap_err();
        assert!(matches!(error, MetaError::Unreachable { .. }), "{error}");
    }
    assert!(running.outdated_reason().borrow().is_some());

    cluster.exchange_data(&new).await;
    assert_eq!(value(&running, "k").await.unwrap(), "new");
    assert_eq!(running.outdated_reason().borrow().as_deref(), None);
    put(&*running, "k", "newer").await.unwrap();
    let change = with_timeout(changes.next()).await.unwrap().unwrap();
    assert_eq!(change.events[0].value.as_deref(), Some(&b"newer"[..]));
    assert_eq!(value(&running, "other").await, None);
}

/// The watches fail and begin again. Otherwise they would wait for revisions that are given out a
/// second time.
pub(crate) async fn lost_heartbeats_do_no_harm(mut cluster: Etcd) {
    let store = store(&cluster).await;
    put(&*store, "k", "1").await.unwrap();
    let old = cluster.copy_data().await;
    let heartbeat = || async { put(&*store, "member/a", "").await.ok() };
    for _ in 0..3 {
        wait_for("a heartbeat", heartbeat).await;
    }
    let now = store.range("").await.unwrap().revision;
    let mut changes = store.watch("", now).await.unwrap();
    let next = tokio::spawn(async move { changes.next().await });
    cluster.exchange_data(&old).await;
    assert_eq!(value(&store, "k").await.unwrap(), "1");
    let delivered = with_timeout(next).await.unwrap().unwrap();
    assert!(
        matches!(delivered, Err(MetaError::Compacted { .. })),
        "{delivered:?}"
    );
}

pub(crate) async fn an_outdated_etcd_is_reported_to_all_processes(mut cluster: Etcd) {
    let informed = store(&cluster).await;
    put(&*informed, "k", "old").await.unwrap();
    let old = cluster.copy_data().await;
    wait_for("a put", || async { put(&*informed, "k", "new").await.ok() }).await;
    let new = cluster.exchange_data(&old).await;
    let unaware = store(&cluster).await;
    let outdated = tokio::spawn({
        let unaware = Arc::clone(&unaware);
        async move { unaware.wait_until_outdated().await }
    });
    informed.set_authoritative();
    let error = informed.get("k").await.unwrap_err();
    assert!(is_outdated(&error), "{error}");
    let text = with_timeout(outdated).await.unwrap();
    assert!(
        text.starts_with("etcd is older than this process"),
        "{text}"
    );
    // Neither this process nor a later one uses the outdated etcd.
    let error = unaware.get("k").await.unwrap_err();
    assert!(is_outdated(&error), "{error}");
    let options = cluster.options("a");
    let error = with_timeout(EtcdStore::connect(options)).await.unwrap_err();
    assert!(is_outdated(&error), "{error}");

    cluster.exchange_data(&new).await;
    assert_eq!(value(&informed, "k").await.unwrap(), "new");
    assert_eq!(value(&*store(&cluster).await, "k").await.unwrap(), "new");
}

pub(crate) async fn a_bootstrap_between_connecting_and_watching_is_noticed(cluster: Etcd) {
    let starting = store(&cluster).await;
    assert_eq!(value(&starting, TIMELINE).await, None);
    put(&*store(&cluster).await, TIMELINE, "1").await.unwrap();
    let reason = with_timeout(starting.wait_until_outdated()).await;
    assert!(reason.contains("holdfast bootstrap"), "{reason}");
}
