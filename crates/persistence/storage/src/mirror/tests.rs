//! The mirror has every acknowledged change, whatever is lost when.

use std::{collections::BTreeSet, time::Duration};

use futures::StreamExt;
use holdfast_meta::{
    Catalog, MemoryStore, Txn, contract,
    testing::{FaultyMetaStore, new_collection},
};
use holdfast_types::{ChannelId, Code, Failure, Lsn, ShardId, Timestamp};
use object_store::{
    ObjectStore,
    memory::InMemory,
    throttle::{ThrottleConfig, ThrottledStore},
};
use proptest::{prelude::*, test_runner::RngSeed};
use tokio::time::timeout;

use super::*;
use crate::{
    CacheOptions, CommitError, Manifests, NextManifest,
    manifests::pointers,
    testing::{Fault, FaultyStore},
};

const NOW: Timestamp = Timestamp(1);
/// Databases that are created, changed and dropped.
const NAMES: u8 = 4;

struct Bucket {
    faults: Arc<FaultyStore>,
    store: Arc<Store>,
    _cache: tempfile::TempDir,
}

impl Bucket {
    fn new() -> Self {
        Self::over(Arc::new(InMemory::new()))
    }

    fn over(objects: Arc<dyn ObjectStore>) -> Self {
        let faults = FaultyStore::new(objects);
        let cache = tempfile::tempdir().unwrap();
        let options = CacheOptions {
            folder: cache.path().to_owned(),
            bytes_max: 1 << 20,
        };
        let store = Store::new(Arc::clone(&faults) as _, &options).unwrap();
        Self {
            faults,
            store: Arc::new(store),
            _cache: cache,
        }
    }

    fn mirror(&self) -> Mirror {
        Mirror::new(Arc::clone(&self.store))
    }

    async fn attached(&self, meta: Arc<dyn MetaStore>) -> MirroredStore {
        let store = MirroredStore::new(meta);
        store.attach(self.mirror()).await.unwrap();
        store.copy_all().await.unwrap();
        store
    }
}

#[tokio::test(start_paused = true)]
async fn a_mirrored_store_is_a_metadata_store() {
    contract::run(|| async {
        let store = MirroredStore::new(Arc::new(MemoryStore::new()));
        let bucket = Bucket::new();
        store.attach(bucket.mirror()).await.unwrap();
        Arc::new(store) as Arc<dyn MetaStore>
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn changes_that_wait_together_share_an_object() {
    let slow = ThrottleConfig {
        wait_put_per_call: Duration::from_millis(20),
        ..ThrottleConfig::default()
    };
    let bucket = Bucket::over(Arc::new(ThrottledStore::new(InMemory::new(), slow)));
    let store = bucket.attached(Arc::new(MemoryStore::new())).await;
    let puts = (0..1_000).map(|n| {
        let store = store.clone();
        tokio::spawn(async move {
            let txn = Txn::new().put(format!("names/{n}"), Bytes::from_static(b"x"));
            store.txn(txn).await.map(drop).unwrap();
        })
    });
    for put in puts.collect::<Vec<_>>() {
        put.await.unwrap();
    }
    let names = bucket.mirror().names().await.unwrap();
    assert!(names.len() < 10, "{} objects", names.len());
    let keys = bucket.mirror().read().await.unwrap().unwrap().keys;
    assert_eq!(keys.len(), 1_000);
}

#[tokio::test(start_paused = true)]
async fn a_follower_sees_nothing_that_could_still_be_lost() {
    let bucket = Bucket::new();
    let store = bucket.attached(Arc::new(MemoryStore::new())).await;
    let mut changes = store.watch("names/", 0).await.unwrap();
    let failures = [Some(Fault::Unavailable); 3];
    bucket.faults.fail_puts(failures);
    let txn = Txn::new().put("names/a", Bytes::new());
    let unknown = store.txn(txn).await.unwrap_err();
    assert!(matches!(unknown, MetaError::OutcomeUnknown { .. }));
    assert!(store.get("names/a").await.is_err());
    changes.next().await.unwrap().unwrap();
    let keys = bucket.mirror().read().await.unwrap().unwrap().keys;
    assert!(keys.contains_key("names/a"));
    // Ids are needed for rows too, whose writes continue without the object store.
    bucket.faults.fail_puts([Some(Fault::Unavailable)]);
    store
        .txn(Txn::new().put(keys::NEXT_ID, Bytes::new()))
        .await
        .map(drop)
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_watch_or_a_read_that_is_not_polled_holds_nobody_up() {
    let put_takes = Duration::from_millis(100);
    let slow = ThrottleConfig {
        wait_put_per_call: put_takes,
        ..ThrottleConfig::default()
    };
    let bucket = Bucket::over(Arc::new(ThrottledStore::new(InMemory::new(), slow)));
    let store = bucket.attached(Arc::new(MemoryStore::new())).await;
    let mut changes = store.watch("names/", 0).await.unwrap();
    let mut reading = store.get("names/a");
    let put = |key: &'static str| store.txn(Txn::new().put(key, Bytes::new()));
    let leaving = async {
        assert!(timeout(put_takes / 4, changes.next()).await.is_err());
        assert!(timeout(put_takes / 4, &mut reading).await.is_err());
    };
    let both = async { tokio::join!(put("names/a"), leaving).0 };
    let first = timeout(put_takes * 5, both).await;
    first.unwrap().map(drop).unwrap();
    let second = timeout(put_takes * 5, put("names/b")).await;
    second.unwrap().map(drop).unwrap();
    assert!(reading.await.unwrap().is_some());
    let change = changes.next().await.unwrap().unwrap();
    assert_eq!(change.events[0].key, "names/a");
}

#[tokio::test(start_paused = true)]
async fn whoever_uses_the_metadata_of_an_earlier_timeline_is_refused() {
    let bucket = Bucket::new();
    let old = bucket.attached(Arc::new(MemoryStore::new())).await;
    let recovered = bucket.mirror().bootstrap().await.unwrap().unwrap();
    let put = old.txn(Txn::new().put("names/a", Bytes::new()));
    let refused = put.await.unwrap_err().to_string();
    assert!(refused.contains("catalog/0000000001/begun"), "{refused}");
    let meta = Arc::new(MemoryStore::new());
    bootstrap::write(&*meta, recovered.keys).await.unwrap();
    let new = bucket.attached(meta).await;
    new.txn(Txn::new().put("names/b", Bytes::new()))
        .await
        .map(drop)
        .unwrap();
    let mirrored = bucket.mirror().read().await.unwrap().unwrap();
    assert_eq!(mirrored.position.timeline, 1);
    assert!(mirrored.keys.contains_key("names/b"));
}

#[tokio::test(start_paused = true)]
async fn complete_copies_replace_changes_and_one_may_be_damaged() {
    let bucket = Bucket::new();
    let store = bucket.attached(Arc::new(MemoryStore::new())).await;
    for n in 0..5 {
        let txn = Txn::new().put(format!("names/{n}"), Bytes::new());
        store.txn(txn).await.map(drop).unwrap();
        store.tidy(true).await.unwrap();
    }
    let names = bucket.mirror().names().await.unwrap();
    assert!(names.len() <= 4, "{names:?}");
    let expect = bucket.mirror().read().await.unwrap().unwrap();
    assert_eq!(expect.keys.len(), 5);
    let newest = names.iter().filter(|name| name.kind == Kind::Complete);
    let newest = newest.max_by_key(|name| name.revision).unwrap();
    let rubbish = Bytes::from_static(b"rubbish");
    bucket
        .store
        .put_named(&newest.to_string(), rubbish)
        .await
        .unwrap();
    assert_eq!(
        bucket.mirror().read().await.unwrap().unwrap().keys,
        expect.keys
    );
}

/// The keys are the same as in the copy before, but the objects in between say otherwise.
#[tokio::test(start_paused = true)]
async fn a_copy_after_a_deletion_is_not_left_out() {
    let bucket = Bucket::new();
    let store = bucket.attached(Arc::new(MemoryStore::new())).await;
    let put = Txn::new().put("names/a", Bytes::new());
    store.txn(put).await.map(drop).unwrap();
    bucket.faults.fail_puts([Some(Fault::Unavailable)]);
    let deleted = store.txn(Txn::new().delete("names/a")).await;
    assert!(matches!(deleted, Err(MetaError::OutcomeUnknown { .. })));
    store.copy_all().await.unwrap();
    let keys = bucket.mirror().read().await.unwrap().unwrap().keys;
    assert!(keys.is_empty(), "{keys:?}");
}

#[test]
fn the_bytes_stay_readable() {
    let keys = Keys {
        position: Position {
            timeline: 2,
            revision: 17,
        },
        is_complete: false,
        server: None,
        keys: vec![
            KeyChange {
                key: "names/a".to_owned(),
                revision: 16,
                value: Some(Bytes::from_static(b"v")),
            },
            KeyChange {
                key: "names/b".to_owned(),
                revision: 17,
                value: None,
            },
        ],
    };
    let golden = Bytes::from_static(include_bytes!("golden/changes-1.bin"));
    assert_eq!(codec::encode(&keys), golden);
    assert_eq!(codec::decode(&golden).unwrap(), keys);
}

/// The metadata as they were after these transactions.
async fn replayed(done: &[Txn]) -> Arc<FaultyMetaStore> {
    let store = Arc::new(FaultyMetaStore::default());
    for txn in done {
        store.txn(txn.clone()).await.map(drop).unwrap();
    }
    store
}

/// What happens next.
#[derive(Clone, Debug)]
enum Step {
    /// Creates a database, or changes its property.
    Define {
        name: u8,
        value: u8,
    },
    Drop {
        name: u8,
    },
    /// Commits a manifest.
    Flush,
    /// The next put fails like this.
    Fail(Fault),
    /// The process dies, and the next one finds its metadata in this state.
    Crash(Found),
}

#[derive(Clone, Copy, Debug)]
enum Found {
    Kept,
    Lost,
    /// This many transactions are missing.
    Old(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let found = prop_oneof![
        Just(Found::Kept),
        Just(Found::Lost),
        (1..12_usize).prop_map(Found::Old)
    ];
    let fault = prop_oneof![Just(Fault::Unavailable), Just(Fault::AnswerLost)];
    let step = prop_oneof![
        4 => (0..NAMES, any::<u8>()).prop_map(|(name, value)| Step::Define { name, value }),
        2 => (0..NAMES).prop_map(|name| Step::Drop { name }),
        2 => Just(Step::Flush),
        2 => fault.prop_map(Step::Fail),
        2 => found.prop_map(Step::Crash),
    ];
    proptest::collection::vec(step, 1..40)
}

/// What may be true after all that was acknowledged.
struct Model {
    /// The values that each database may have; `None` if it may not exist.
    databases: Vec<BTreeSet<Option<u8>>>,
    covered: u64,
}

struct Process {
    meta: Arc<FaultyMetaStore>,
    catalog: Arc<Catalog>,
    manifests: Manifests,
    shard: ShardId,
}

impl Process {
    /// Starts over this metadata, as a server does: bootstraps them if they are lost or outdated.
    async fn start(
        bucket: &Bucket,
        meta: Option<Arc<FaultyMetaStore>>,
        shard: Option<ShardId>,
    ) -> Self {
        let meta = match meta {
            Some(meta) if !is_outdated(bucket, &*meta).await => meta,
            _ => Self::recovered(bucket).await,
        };
        let mirrored = MirroredStore::new(Arc::clone(&meta) as _);
        let catalog = Catalog::open(Arc::new(mirrored.clone()), NOW)
            .await
            .unwrap();
        mirrored.attach(bucket.mirror()).await.unwrap();
        let shard = match shard {
            Some(shard) => shard,
            None => create(&catalog).await,
        };
        mirrored.copy_all().await.unwrap();
        Self {
            manifests: Manifests::new(Arc::new(mirrored), Arc::clone(&bucket.store)),
            meta,
            catalog,
            shard,
        }
    }

    async fn recovered(bucket: &Bucket) -> Arc<FaultyMetaStore> {
        let recovered = bucket.mirror().bootstrap().await.unwrap().unwrap();
        let meta = Arc::new(FaultyMetaStore::default());
        bootstrap::write(&*meta, recovered.keys).await.unwrap();
        meta
    }

    fn value(&self, name: u8) -> Option<u8> {
        let snapshot = self.catalog.snapshot();
        let database = snapshot.database(&format!("d{name}")).ok()?;
        database.properties[0].1.parse().ok()
    }

    async fn define(&self, name: u8, value: u8) -> Result<(), Failure> {
        let database = format!("d{name}");
        let properties = vec![("value".to_owned(), value.to_string())];
        let exists = self.catalog.snapshot().database(&database).is_ok();
        let defined = if exists {
            let change = |_: &[(String, String)]| Ok(properties.clone());
            self.catalog.alter_database(&database, change).await
        } else {
            self.catalog
                .create_database(&database, properties, NOW)
                .await
        };
        defined.map(drop)
    }

    async fn flush(&self, covers: u64) -> Result<(), CommitError> {
        let covers_lsn = Lsn(covers);
        let update = self.manifests.update::<CommitError>(self.shard, |before| {
            let next = before.map_or_else(|| NextManifest::empty(NOW), |before| before.next(NOW));
            Ok(Some(NextManifest { covers_lsn, ..next }))
        });
        update.await.map(drop)
    }
}

async fn is_outdated(bucket: &Bucket, meta: &dyn MetaStore) -> bool {
    match bucket.mirror().compare_history(meta).await.unwrap() {
        history::History::Lacks { .. } => true,
        _ => pointers::catch_up(&bucket.store, meta).await.unwrap(),
    }
}

/// Creates a collection with one shard.
async fn create(catalog: &Catalog) -> ShardId {
    let new = new_collection("things");
    let created = catalog
        .create_collection("default", &new, NOW)
        .await
        .unwrap();
    ShardId {
        collection: created.id,
        index: 0,
    }
}

/// Whether a change may have been made although it failed.
fn is_open(failure: &Failure) -> bool {
    matches!(failure.code, Code::OutcomeUnknown | Code::Unavailable)
}

async fn run(steps: Vec<Step>) {
    let bucket = Bucket::new();
    let mut process = Process::start(&bucket, Some(Arc::default()), None).await;
    let mut model = Model {
        databases: vec![BTreeSet::from([None]); usize::from(NAMES)],
        covered: 0,
    };
    let mut next = 1;
    for step in steps {
        match step {
            Step::Define { name, value } => {
                let may_be = &mut model.databases[usize::from(name)];
                match process.define(name, value).await {
                    Ok(()) => *may_be = BTreeSet::from([Some(value)]),
                    Err(failure) if is_open(&failure) => drop(may_be.insert(Some(value))),
                    Err(_) => {}
                }
            }
            Step::Drop { name } => {
                let may_be = &mut model.databases[usize::from(name)];
                match process.catalog.drop_database(&format!("d{name}")).await {
                    Ok(_) => *may_be = BTreeSet::from([None]),
                    Err(failure) if is_open(&failure) => drop(may_be.insert(None)),
                    Err(_) => {}
                }
            }
            Step::Flush => {
                if process.flush(next).await.is_ok() {
                    model.covered = next;
                }
                next += 1;
            }
            Step::Fail(fault) => bucket.faults.fail_puts([Some(fault)]),
            Step::Crash(found) => {
                let Process {
                    meta,
                    shard,
                    catalog,
                    ..
                } = process;
                drop(catalog);
                let done = meta.committed();
                let found = match found {
                    Found::Kept => Some(meta),
                    Found::Lost => None,
                    Found::Old(missing) => {
                        let kept = done.len().saturating_sub(missing);
                        Some(replayed(&done[..kept]).await)
                    }
                };
                // Faults that were not hit yet end with the process.
                bucket.faults.clear_puts();
                process = Process::start(&bucket, found, Some(shard)).await;
                for (name, may_be) in (0..).zip(&mut model.databases) {
                    let value = process.value(name);
                    assert!(
                        may_be.contains(&value),
                        "d{name} is {value:?}, not one of {may_be:?}"
                    );
                    *may_be = BTreeSet::from([value]);
                }
                let newest = process.manifests.current(shard).await.unwrap();
                let covered = newest.map_or(0, |newest| newest.covers_lsn.0);
                assert!(covered >= model.covered, "{covered} < {}", model.covered);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, rng_seed: RngSeed::Fixed(20), ..ProptestConfig::default() })]

    #[test]
    fn no_acknowledged_change_is_lost(steps in steps()) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().start_paused(true).build().unwrap();
        runtime.block_on(run(steps));
    }
}

#[tokio::test(start_paused = true)]
async fn the_note_of_a_branch_and_its_first_manifest_share_one_round_trip() {
    let put = Duration::from_millis(100);
    let delays = ThrottleConfig {
        wait_put_per_call: put,
        wait_get_per_call: Duration::from_millis(63),
        ..ThrottleConfig::default()
    };
    let bucket = Bucket::over(Arc::new(ThrottledStore::new(InMemory::new(), delays)));
    let meta: Arc<dyn MetaStore> = Arc::new(bucket.attached(Arc::new(MemoryStore::new())).await);
    let catalog = Catalog::open(Arc::clone(&meta), NOW).await.unwrap();
    let manifests = Manifests::new(meta, Arc::clone(&bucket.store));
    let began = tokio::time::Instant::now();
    let collection = catalog.begin_restore(ChannelId(0), 0).await.unwrap();
    let shard = ShardId {
        collection,
        index: 0,
    };
    let first = NextManifest::empty(NOW);
    manifests.commit_branch(shard, first).await.unwrap();
    // This waits until the note is mirrored.
    assert_eq!(catalog.unfinished_restores().await.unwrap(), [collection]);
    assert!(began.elapsed() < put * 3 / 2, "{:?}", began.elapsed());
    let mirrored = bucket.mirror().read().await.unwrap().unwrap();
    assert!(mirrored.keys.contains_key(&keys::restoring(collection)));
}

#[tokio::test(start_paused = true)]
async fn the_unwritten_note_of_a_restore_does_not_stop_reads() {
    let bucket = Bucket::new();
    let store = bucket.attached(Arc::new(MemoryStore::new())).await;
    bucket.faults.fail_puts([Some(Fault::Unavailable); 100]);
    let note = Txn::new().put(format!("{}1", holdfast_meta::keys::RESTORING), Bytes::new());
    store.txn(note).await.map(drop).unwrap();
    assert!(store.get("names/a").await.unwrap().is_none());
    assert!(store.range("names/").await.unwrap().items.is_empty());
}
