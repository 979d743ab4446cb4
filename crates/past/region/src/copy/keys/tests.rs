//! Two coordinators of a standby site, of which one has replaced the other.

use std::sync::Arc;

use holdfast_members::{ActiveCoordinator, active::COORDINATOR};
use holdfast_meta::{
    Catalog, MemoryStore, MetaStore, envelope,
    store::{MAX_TXN_OPERATIONS, MAX_VALUE_BYTES},
    topology::Site,
};
use holdfast_sites::{Link, Options};
use holdfast_storage::{Manifests, NextManifest, Store, manifests::pointers::rolled_back};
use object_store::memory::InMemory;

use super::*;
use crate::{Followed, elected::while_elected};

const SHARD: ShardId = ShardId {
    collection: CollectionId(7),
    index: 0,
};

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
    let key = keys::database("shop");
    let ts = Timestamp(3);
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

/// The third manifest of a primary, and the pointer to it.
async fn third_manifest() -> (Fetched, Bytes) {
    let store = Arc::new(Store::without_cache(Arc::new(InMemory::new())));
    let primary = Manifests::new(Arc::new(MemoryStore::new()), store);
    let mut base = None;
    for ts in 1..=3 {
        let committing = primary.commit(SHARD, base, NextManifest::empty(Timestamp(ts)));
        base = Some(committing.await.unwrap().version);
    }
    let key = keys::manifest(SHARD);
    let pointer = primary.meta().get(&key).await.unwrap().unwrap().value;
    let (_, object) = replica::pointer(&key, &pointer).unwrap();
    let reading = primary.store().read_part(&object.path, 0..object.size);
    let bytes = reading.await.unwrap();
    (Fetched::new(&object, bytes).unwrap(), pointer)
}

/// Whether the manifest and its pointer were stored.
async fn install(copier: &Copier, fetched: &Fetched, pointer: Bytes) -> bool {
    let stored = Box::pin(copier.store_manifest(SHARD, fetched, pointer, &|_, _| true)).await;
    stored.is_ok()
}

fn refused_pointer() -> Bytes {
    vec![0; MAX_VALUE_BYTES + 1].into()
}

#[tokio::test(start_paused = true)]
async fn a_manifest_that_stays_without_its_pointer_is_no_lost_commit() {
    let [old, new] = copiers().await;
    let (fetched, pointer) = third_manifest().await;
    assert!(!install(&old, &fetched, pointer).await);
    assert!(!install(&new, &fetched, refused_pointer()).await);
    let defined = Txn::new().put(keys::collection(SHARD.collection), Bytes::new());
    new.meta.txn(defined).await.map(drop).unwrap();
    let found = Box::pin(rolled_back(new.store(), &*new.meta)).await;
    assert_eq!(found.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn the_follower_of_an_earlier_term_deletes_no_installed_manifest() {
    let [_, copier] = copiers().await;
    let (fetched, pointer) = third_manifest().await;
    assert!(install(&copier, &fetched, pointer.clone()).await);
    let late = Box::pin(copier.store_manifest(SHARD, &fetched, pointer, &|_, _| false)).await;
    assert_eq!(late.map_err(|failure| failure.code), Err(Code::Conflict));
    copier.store().verify(&fetched.object).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn only_a_new_primary_deletes_a_manifest_without_a_pointer() {
    let [old, new] = copiers().await;
    let (fetched, pointer) = third_manifest().await;
    let survives = async |copier: &Copier, is_primary: bool| {
        drop(copier.manifests.tidy_announced(&|_| is_primary).await);
        let size = copier.store().size(&fetched.object.path).await;
        size.unwrap().is_some()
    };
    assert!(!install(&new, &fetched, refused_pointer()).await);
    assert!(survives(&new, false).await);
    assert!(survives(&old, true).await);
    assert!(!survives(&new, true).await);

    assert!(install(&new, &fetched, pointer).await);
    assert!(survives(&new, true).await);
    // The manifest is no longer announced, so the loss of its pointer is noticed.
    let defined = Txn::new().put(keys::collection(SHARD.collection), Bytes::new());
    let lost = defined.delete(keys::manifest(SHARD));
    new.meta.txn(lost).await.map(drop).unwrap();
    let found = Box::pin(rolled_back(new.store(), &*new.meta)).await;
    assert_eq!(found.unwrap(), Some(SHARD));
}
