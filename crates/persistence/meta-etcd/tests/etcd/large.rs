//! Many keys, large values, and responses that etcd splits into fragments.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use holdfast_meta::{
    MetaError, MetaStore, Txn,
    contract::{done, put, with_timeout},
    store::{MAX_TXN_OPERATIONS, MAX_VALUE_BYTES},
};
use holdfast_meta_etcd::{
    EtcdStore,
    testing::{EtcdCluster, Setup},
};
use holdfast_types::{Code, Coded};

use crate::either::Etcd;

/// Every transaction changes all keys of a group, so a mix of two revisions would be noticed.
pub(crate) async fn a_range_of_many_pages_is_of_one_revision(cluster: Etcd) {
    const GROUPS: usize = 12;
    let store = Arc::new(EtcdStore::connect(cluster.options("a")).await.unwrap());
    let first = generation(&*store, GROUPS, 0).await;
    let writer = tokio::spawn({
        let store = Arc::clone(&store);
        async move {
            for number in 1..6 {
                generation(&*store, GROUPS, number).await;
            }
        }
    });
    let mut at = first;
    while !writer.is_finished() {
        let range = store.range("k/").await.unwrap();
        assert_eq!(range.items.len(), GROUPS * MAX_TXN_OPERATIONS);
        assert!(range.items.windows(2).all(|w| w[0].key < w[1].key));
        assert!(range.items.iter().all(|v| v.mod_revision <= range.revision));
        assert!(range.revision >= at, "listings do not go back");
        at = range.revision;
        // Groups are written in sequence. So at any revision, later groups are older, by one
        // generation at most.
        let newest: Vec<&[u8]> = range.items.iter().map(|v| &*v.value).collect();
        assert!(newest.windows(2).all(|w| w[0] >= w[1]), "torn at {at}");
        let (newest, oldest) = (number(newest[0]), number(newest[newest.len() - 1]));
        assert!(newest - oldest <= 1, "{newest} beside {oldest} at {at}");
    }
    writer.await.unwrap();
}

fn number(value: &[u8]) -> u32 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

async fn generation(store: &dyn MetaStore, groups: usize, number: usize) -> u64 {
    let mut last = 0;
    for group in 0..groups {
        let txn = (0..MAX_TXN_OPERATIONS).fold(Txn::new(), |txn, at| {
            txn.put(
                format!("k/{group:02}/{at:04}"),
                Bytes::from(number.to_string()),
            )
        });
        last = done(store.txn(txn).await.unwrap());
    }
    last
}

pub(crate) async fn a_range_of_large_values_is_read_in_smaller_pages() {
    let cluster = EtcdCluster::start(1).await;
    let store = EtcdStore::connect(cluster.options("a")).await.unwrap();
    // More than fits into one answer.
    let value = Bytes::from(vec![7; MAX_VALUE_BYTES]);
    for at in 0..70 {
        let txn = Txn::new().put(format!("large/{at:03}"), value.clone());
        assert!(done(store.txn(txn).await.unwrap()) > 1);
    }
    let range = store.range("").await.unwrap();
    assert_eq!(range.items.len(), 70);
    assert!(range.items.iter().all(|v| v.value == value));
}

pub(crate) async fn transactions_that_etcd_cuts_are_delivered_whole(cluster: Etcd) {
    const TXNS: usize = 10;
    let store = EtcdStore::connect(cluster.options("a")).await.unwrap();
    let start = store.range("").await.unwrap().revision;
    let value = Bytes::from(vec![7; 250_000]);
    let mut revisions = Vec::new();
    for _ in 0..TXNS {
        let txn = (0..5).fold(Txn::new(), |txn, at| txn.put(at.to_string(), value.clone()));
        revisions.push(done(store.txn(txn).await.unwrap()));
    }
    // From an old revision, so that etcd sends many transactions in one response, in fragments.
    let mut watch = store.watch("", start).await.unwrap();
    for revision in revisions {
        let changes = with_timeout(watch.next()).await.unwrap().unwrap();
        assert_eq!((changes.revision, changes.events.len()), (revision, 5));
    }
    let last = put(&store, "0", "small").await.unwrap();
    let changes = with_timeout(watch.next()).await.unwrap().unwrap();
    assert_eq!((changes.revision, changes.events.len()), (last, 1));
}

/// An operator may have lowered etcd's limits. A transaction that exceeds them is refused with a
/// clear error, not with an unknown outcome.
pub(crate) async fn a_transaction_too_large_for_this_etcd_is_refused() {
    let cluster = EtcdCluster::start_with(Setup {
        members: 1,
        arguments: ["--max-txn-ops", "8", "--max-request-bytes", "100000"]
            .map(str::to_owned)
            .to_vec(),
        ..Setup::default()
    })
    .await;
    let store = EtcdStore::connect(cluster.options("a")).await.unwrap();
    let many = (0..9).fold(Txn::new(), |txn, at| txn.delete(at.to_string()));
    let large = Txn::new().put("k", Bytes::from(vec![0; 1 << 20]));
    for txn in [many, large] {
        let error = store.txn(txn).await.unwrap_err();
        assert!(matches!(error, MetaError::Refused(_)), "{error}");
        assert_eq!(error.code(), Code::InvalidArgument);
    }
    assert_eq!(store.range("").await.unwrap().items, []);
}
