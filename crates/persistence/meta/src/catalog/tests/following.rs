//! Propagation between catalogs, damage, ids, number of keys, restarts.

use super::*;
use crate::{
    contract,
    testing::{FaultyMetaStore, MetaCall, MetaFault},
};

#[tokio::test]
async fn a_catalog_sees_the_changes_of_another() {
    let store = Arc::new(MemoryStore::new());
    let here = open(&store).await;
    let there = open(&store).await;
    let c = here.create_collection(DB, &new("c"), at(2)).await.unwrap();
    let before = here.snapshot().revision();
    with_timeout(there.newest.wait_for(before)).await.unwrap();
    assert_eq!(there.snapshot().resolve(DB, "c").unwrap(), &c);
    let waiting = there.wait_for_newer(before);
    let (seen, renamed) = tokio::join!(
        with_timeout(waiting),
        here.rename_collection(DB, "c", DB, "e", at(3))
    );
    renamed.unwrap();
    assert_eq!(seen.unwrap().resolve(DB, "e").unwrap().id, c.id);
}

/// The follower can't run for a while, falls too far behind, and lists again.
#[tokio::test(flavor = "current_thread")]
async fn a_catalog_that_fell_behind_lists_again() {
    let store = Arc::new(MemoryStore::with_history(2));
    let catalog = open(&store).await;
    let c = catalog
        .create_collection(DB, &new("c"), at(2))
        .await
        .unwrap();
    let key = keys::collection(c.id);
    // All on one thread and without a yield, so the follower sees nothing until the end.
    let mut last = 0;
    for i in 3..20 {
        let meta = CollectionMeta {
            updated: at(i),
            ..CollectionMeta::clone(&c)
        };
        let txn = put(Txn::new(), &key, &meta).unwrap();
        let outcome = futures::FutureExt::now_or_never(store.txn(txn))
            .unwrap()
            .unwrap();
        let TxnOutcome::Done { revision } = outcome else {
            panic!("{outcome:?}");
        };
        last = revision;
    }
    assert_eq!(catalog.snapshot().collection(c.id).unwrap().updated, at(2));
    with_timeout(catalog.newest.wait_for(last)).await.unwrap();
    assert_eq!(catalog.snapshot().collection(c.id).unwrap().updated, at(19));
    assert_eq!(names(&catalog, DB), ["c"]);
}

/// History is compacted while the servers are unreachable, and they are still unreachable when the
/// catalog lists.
#[tokio::test(start_paused = true)]
async fn a_catalog_waits_for_an_unreachable_store() {
    let store = FaultyMetaStore::new(Arc::new(MemoryStore::with_history(2)));
    let catalog = Catalog::open(Arc::clone(&store) as Arc<dyn MetaStore>, at(1))
        .await
        .unwrap();
    let c = catalog
        .create_collection(DB, &new("c"), at(2))
        .await
        .unwrap();
    store.fail_next(
        |call| matches!(call, MetaCall::Range(_)),
        [MetaFault::Unreachable; 3],
    );
    let mut last = 0;
    for i in 3..20 {
        let meta = CollectionMeta {
            updated: at(i),
            ..CollectionMeta::clone(&c)
        };
        let txn = put(Txn::new(), &keys::collection(c.id), &meta).unwrap();
        let txn = futures::FutureExt::now_or_never(store.txn(txn)).unwrap();
        last = contract::done(txn.unwrap());
    }
    with_timeout(catalog.newest.wait_for(last)).await.unwrap();
    assert_eq!(catalog.snapshot().collection(c.id).unwrap().updated, at(19));
    assert_eq!(store.failures(), 3);
}

#[tokio::test]
async fn a_damaged_value_is_refused_by_key() {
    let store = Arc::new(MemoryStore::new());
    let catalog = open(&store).await;
    let revision = put_raw(&*store, &keys::collection(CollectionId(7)), "rubbish")
        .await
        .unwrap();
    let failure = with_timeout(catalog.newest.wait_for(revision))
        .await
        .unwrap_err();
    assert_eq!(failure.code, Code::Corrupt);
    assert!(
        failure.message.contains(&keys::collection(CollectionId(7))),
        "{failure}"
    );
    // Known definitions stay readable. A call that has to see newer ones fails.
    assert!(catalog.snapshot().database(DB).is_ok());
    assert!(
        catalog
            .create_collection(DB, &new("c"), at(2))
            .await
            .is_err()
    );
    let store: Arc<dyn MetaStore> = store;
    let error = Catalog::open(store, at(2)).await.err().unwrap();
    assert!(matches!(error, MetaError::Damaged { .. }), "{error}");
}

#[tokio::test]
async fn ids_rise_and_are_never_allocated_twice() {
    let store = Arc::new(MemoryStore::new());
    let a = open(&store).await;
    let b = open(&store).await;
    let mut next = [0, 0];
    let mut taken = std::collections::BTreeSet::new();
    for count in [1, 0, 7, 9_990, 3, 25_000, 1, 9_999, 2] {
        for (catalog, next) in [&a, &b].into_iter().zip(&mut next) {
            let first = catalog.allocate_ids(count).await.unwrap();
            assert!(first >= *next && first >= 1_000, "{first} after {next}");
            *next = first + i64::from(count);
            for id in first..*next {
                assert!(taken.insert(id), "{id} was allocated before");
            }
        }
    }
    let restarted = open(&store).await.allocate_ids(1).await.unwrap();
    assert!(restarted >= *taken.last().unwrap());
    let failure = a.allocate_ids(u32::MAX).await.unwrap_err();
    assert_eq!(failure.code, Code::InvalidArgument);
    let used_up = put(Txn::new(), keys::NEXT_ID, &codec::NextId(i64::MAX)).unwrap();
    store.txn(used_up).await.map(drop).unwrap();
    let failure = open(&store).await.allocate_ids(1).await.unwrap_err();
    assert_eq!(failure.code, Code::QuotaExceeded);
}

#[tokio::test]
async fn the_number_of_keys_grows_with_collections_and_nothing_else() {
    let store = Arc::new(MemoryStore::new());
    let catalog = open(&store).await;
    let before = store.range("").await.unwrap().items.len();
    for i in 0..20 {
        let partitions = (0..50).map(|p| format!("p{p}")).collect();
        let new = NewCollection {
            partitions,
            ..new(&format!("c{i}"))
        };
        catalog.create_collection(DB, &new, at(2)).await.unwrap();
    }
    let after = store.range("").await.unwrap().items.len();
    // Two keys per collection, its name and itself, and one key of the id allocator.
    assert_eq!(after - before, 20 * 2 + 1);
    for i in 0..20 {
        let dropped = catalog
            .begin_drop_collection(DB, &format!("c{i}"), at(3))
            .await
            .unwrap();
        catalog
            .finish_drop_collection(dropped.unwrap().id)
            .await
            .unwrap();
    }
    // The mark of moved names stays too.
    assert_eq!(store.range("").await.unwrap().items.len(), before + 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_catalog_is_there_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("meta.redb");
    let store: Arc<dyn MetaStore> = Arc::new(RedbStore::open(&path).await.unwrap());
    let catalog = Catalog::open(Arc::clone(&store), at(1)).await.unwrap();
    let c = catalog
        .create_collection(DB, &new("c"), at(2))
        .await
        .unwrap();
    catalog.create_alias(DB, "x", "c").await.unwrap();
    let before = catalog.snapshot();
    drop(catalog);
    // The follower drops its reference to the store as soon as it notices.
    with_timeout(async {
        while Arc::strong_count(&store) > 1 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    drop(store);
    let store: Arc<dyn MetaStore> = Arc::new(RedbStore::open(&path).await.unwrap());
    let catalog = Catalog::open(store, at(1)).await.unwrap();
    assert_eq!(catalog.snapshot().resolve(DB, "x").unwrap().id, c.id);
    assert_eq!(catalog.snapshot().resolve(DB, "c"), before.resolve(DB, "c"));
    let first = catalog.allocate_ids(1).await.unwrap();
    assert!(first > c.id.0 + 1);
}

/// A listing has the revision of the whole store, which a catalog that watches may never reach.
/// Every catalog reaches the revision of [`Catalog::last_change_revision`].
#[tokio::test]
async fn every_catalog_reaches_the_revision_that_another_reports() {
    let store = Arc::new(MemoryStore::new());
    let early = open(&store).await;
    let c = early.create_collection(DB, &new("c"), at(2)).await.unwrap();
    for value in ["a", "b", "c"] {
        let elsewhere = put_raw(store.as_ref(), "elsewhere", value);
        elsewhere.await.unwrap();
    }
    let late = open(&store).await;
    assert!(late.snapshot().revision() > early.snapshot().revision());
    with_timeout(early.wait_for_revision(late.last_change_revision()))
        .await
        .unwrap();
    with_timeout(late.wait_for_revision(early.last_change_revision()))
        .await
        .unwrap();

    early.begin_drop_collection(DB, "c", at(3)).await.unwrap();
    early.finish_drop_collection(c.id).await.unwrap();
    with_timeout(late.wait_for_revision(early.last_change_revision()))
        .await
        .unwrap();
    assert!(late.snapshot().collection_in_any_state(c.id).is_none());
}
