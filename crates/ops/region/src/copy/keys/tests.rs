//! Two coordinators of a standby site, of which one has replaced the other.

use std::sync::Arc;

use holdfast_members::{ActiveCoordinator, active::COORDINATOR};
use holdfast_meta::{
    Catalog, MemoryStore, MetaStore, envelope, store::MAX_TXN_OPERATIONS, topology::Site,
};
use holdfast_sites::{Link, Options};
use holdfast_storage::Store;
use holdfast_types::ShardId;
use object_store::memory::InMemory;

use super::*;
use crate::{Followed, elected::while_elected};

/// The copiers of the replaced coordinator and of its successor.
async fn copiers() -> [Copier; 2] {
    let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
    let catalog = Catalog::open(Arc::clone(&meta), Timestamp(1));
    let catalog = catalog.await.unwrap();
    let storing = catalog.update_topology(|_| Ok(Topology::alone(Site::default())));
    let group = storing.await.unwrap().groups[0].name.clone();
    let store = Arc::new(Store::without_cache(Arc::new(InMemory::new())));
    let options = Options::default();
    let link = Link::new(&options).unwrap();
    let candidates = ["old", "new"].map(|node| ActiveCoordinator {
        node: node.into(),
        incarnation: 1,
    });
    let election = Txn::new().put(COORDINATOR, candidates[1].value());
    meta.txn(election).await.map(drop).unwrap();
    candidates.map(|me| {
        let meta = while_elected(&meta, COORDINATOR, me.value());
        let link = (&options, &link);
        Copier::from_site(&Site::default(), &group, link, &meta, &catalog, &store)
    })
}

async fn store(copier: &Copier, changes: Keys) -> Result<(), Code> {
    let stored = Box::pin(copier.store_keys(changes, &|_, _| true)).await;
    stored.map_err(|failure| failure.code)
}

/// More pointers than fit into one transaction.
fn pointers(value: &'static str) -> Keys {
    let collection = CollectionId(7);
    let shards = (0..).map(|index| ShardId { collection, index });
    let all = shards.map(|shard| (keys::manifest(shard), Some(Bytes::from(value))));
    all.take(MAX_TXN_OPERATIONS).collect()
}

#[tokio::test(start_paused = true)]
async fn a_replaced_coordinator_puts_no_old_pointers_back() {
    let [old, new] = copiers().await;
    assert_eq!(store(&new, pointers("new")).await, Ok(()));
    // `Conflict` would have the manifests discarded.
    assert_eq!(store(&old, pointers("old")).await, Err(Code::Unavailable));
    let found = new.meta.range(keys::MANIFESTS).await.unwrap().items;
    let found: Keys = found
        .into_iter()
        .map(|it| (it.key, Some(it.value)))
        .collect();
    assert_eq!(found, pointers("new"));
}

#[tokio::test(start_paused = true)]
async fn a_replaced_coordinator_changes_neither_a_definition_nor_its_history() {
    let [old, new] = copiers().await;
    let creating = new
        .catalog
        .create_database("shop", Vec::new(), Timestamp(2));
    creating.await.unwrap();
    let (key, ts) = (keys::database("shop"), Timestamp(3));
    let date = envelope::seal(keys::LAST_CHANGE, &ts.0.to_le_bytes());
    let dropped = Keys::from([
        (key.clone(), None),
        (keys::LAST_CHANGE.to_owned(), Some(date)),
    ]);
    let history = new.history();

    assert_eq!(store(&old, dropped.clone()).await, Err(Code::Unavailable));
    assert!(new.meta.get(&key).await.unwrap().is_some());
    assert_eq!(history.list().await.unwrap().newest(), Timestamp::ZERO);

    assert_eq!(store(&new, dropped).await, Ok(()));
    assert!(new.meta.get(&key).await.unwrap().is_none());
    assert_eq!(history.list().await.unwrap().newest(), ts);
}

#[tokio::test(start_paused = true)]
async fn a_replaced_coordinator_stores_nothing_else_either() {
    let [old, new] = copiers().await;
    let mut marked = Topology::alone(Site::default());
    marked.incomplete.push(CollectionId(7));
    let full = pointers("").into_keys().fold(Txn::new(), Txn::delete);
    let unmet = Txn::new().expect(keys::TOPOLOGY, Expect::Absent);
    for (copier, is_elected) in [(&old, false), (&new, true)] {
        let meta = &*copier.meta;
        let reported = Followed::default().store(meta, &copier.group).await;
        assert_eq!(reported.is_ok(), is_elected);
        let marking = copier
            .catalog
            .update_topology_in(meta, |_| Ok(marked.clone()));
        assert_eq!(marking.await.is_ok(), is_elected);
        assert_eq!(meta.txn(full.clone()).await.is_ok(), is_elected);
        let outcome = meta.txn(unmet.clone()).await.ok();
        assert_eq!(outcome, is_elected.then_some(TxnOutcome::Failed));
    }
}
