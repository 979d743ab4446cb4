//! Compaction of old history, and an etcd that is full.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use holdfast_meta::{MetaError, MetaStore, contract::put};
use holdfast_meta_etcd::{
    EtcdStore, Options,
    testing::{EtcdCluster, Setup, wait_for},
};

use crate::either::Etcd;

const HOUR_MS: u64 = 3_600_000;

pub(crate) async fn old_history_is_compacted_and_young_history_stays(cluster: Etcd) {
    let options = Options {
        // The history is checked every quarter of this time. The wall clock belongs to the test.
        compaction_retention: Duration::from_secs(1),
        ..cluster.options("room")
    };
    let store = Arc::new(EtcdStore::connect(options).await.unwrap());
    let first = put(&*store, "a", "1").await.unwrap();
    let second = put(&*store, "a", "2").await.unwrap();
    let now = Arc::new(AtomicU64::new(HOUR_MS));
    let task = tokio::spawn({
        let store = Arc::clone(&store);
        let now = Arc::clone(&now);
        async move { store.run_compaction(|| now.load(Ordering::SeqCst)).await }
    });
    let client = cluster.client().await;
    let is_there = |revision: u64| {
        let mut client = client.clone();
        async move {
            let at = i64::try_from(revision).unwrap();
            let at = etcd_client::GetOptions::new().with_revision(at);
            client.get("a", Some(at)).await.is_ok()
        }
    };
    // A mark is written. The history before it is compacted only when the mark is old enough.
    let marked = wait_for("a mark", || async {
        let mark = store.get("coordinator/compaction").await.unwrap();
        mark.map(|mark| mark.mod_revision)
    })
    .await;
    let third = put(&*store, "a", "3").await.unwrap();
    assert!(second < marked && marked < third);
    assert!(is_there(first).await);
    now.fetch_add(2 * HOUR_MS, Ordering::SeqCst);
    wait_for("the history to go", || async {
        (!is_there(first).await).then_some(())
    })
    .await;
    assert!(is_there(second).await && is_there(third).await);
    assert_eq!(store.get("a").await.unwrap().unwrap().value, "3");
    task.abort();
}

pub(crate) async fn a_full_etcd_says_what_to_do() {
    let quota = 4 << 20;
    let cluster = EtcdCluster::start_with(Setup {
        members: 1,
        arguments: vec![format!("--quota-backend-bytes={quota}")],
        ..Setup::default()
    })
    .await;
    let store = EtcdStore::connect(cluster.options("full")).await.unwrap();
    let value = Bytes::from(vec![7; 1 << 19]);
    let mut refused = None;
    for i in 0..40 {
        let txn = holdfast_meta::Txn::new().put(format!("large/{i}"), value.clone());
        match store.txn(txn).await {
            Ok(_) => {}
            Err(error) => {
                refused = Some(error);
                break;
            }
        }
    }
    let Some(MetaError::OutcomeUnknown { problem, .. }) = refused else {
        panic!("{refused:?}");
    };
    for word in ["space exceeded", "compact", "defrag", "alarm disarm"] {
        assert!(problem.contains(word), "{problem}");
    }
}
