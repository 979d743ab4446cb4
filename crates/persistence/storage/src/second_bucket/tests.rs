//! A second bucket beside a first one, in virtual time: what arrives, what stays, and what is refused.

mod claims;
mod histories;
mod imports;
mod lag;
mod owner;
mod seeded;

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::TryStreamExt;
use holdfast_meta::{
    Catalog, MemoryStore, Txn,
    catalog::inventory::RecordedChange,
    envelope, keys,
    testing::new_collection,
    topology::{Site, Topology},
};
use holdfast_runtime::SystemClock;
use holdfast_types::{DatabaseId, Epoch, FileRole, SegmentId, ShardId};
use object_store::{ObjectMeta, ObjectStoreExt, memory::InMemory, path::Path};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::*;
use crate::timeline::Timeline;
use crate::{
    CommitError, FileEntry, NextManifest, ObjectPath, SegmentEntry,
    history::Kind,
    manifest::sample,
    mirror::bootstrap::Completeness,
    paths,
    testing::{Fault, FaultyStore},
};

const CHANNEL: ChannelId = ChannelId(0);
const RETENTION: Duration = Duration::from_secs(40);
/// Long enough for every copy task to do what it can, and for a base to be written.
const A_WHILE: Duration = Duration::from_secs(15);

/// Starts at the time of the machine, by which objects are dated, and follows virtual time.
#[derive(Debug)]
struct VirtualClock(u64, Instant);

impl Clock for VirtualClock {
    fn unix_ms(&self) -> u64 {
        self.0 + self.monotonic().as_millis() as u64
    }

    fn monotonic(&self) -> Duration {
        self.1.elapsed()
    }
}

struct FakeServer {
    second: Arc<FaultyStore>,
    cluster: &'static str,
    last: AtomicU64,
    epoch: AtomicU64,
}

#[async_trait]
impl Server for FakeServer {
    async fn connect(&self) -> Result<Arc<dyn ObjectStore>, Failure> {
        Ok(self.second.clone())
    }

    async fn cluster(&self) -> Result<String, Failure> {
        Ok(self.cluster.to_owned())
    }

    async fn last_record(&self, _: ChannelId) -> Result<Lsn, Failure> {
        Ok(Lsn(self.last.load(Ordering::SeqCst)))
    }

    /// Behaves like a server whose log is always trimmed.
    async fn archived_records(
        &self,
        _: ChannelId,
        archive: Archive,
        from: Lsn,
    ) -> Result<Vec<ArchivedRecord>, Failure> {
        Ok(archive.read(from).try_next().await?.unwrap_or_default())
    }
}

struct World {
    parts: SecondBucket,
    server: Arc<FakeServer>,
    first: Arc<FaultyStore>,
    catalog: Arc<Catalog>,
    running: Option<JoinHandle<!>>,
}

fn bucket() -> Arc<FaultyStore> {
    FaultyStore::new(Arc::new(InMemory::new()))
}

async fn objects(bucket: &FaultyStore, folder: &str) -> Vec<ObjectMeta> {
    let listed = bucket.list(Some(&Path::from(folder)));
    listed.try_collect().await.unwrap()
}

async fn wipe(bucket: &FaultyStore, folder: &str) {
    for object in objects(bucket, folder).await {
        bucket.delete(&object.location).await.unwrap();
    }
}

impl World {
    async fn new(cluster: &'static str, second: Arc<FaultyStore>) -> Self {
        Self::over(cluster, Arc::new(MemoryStore::new()), bucket(), second).await
    }

    async fn over(
        cluster: &'static str,
        meta: Arc<MemoryStore>,
        first: Arc<FaultyStore>,
        second: Arc<FaultyStore>,
    ) -> Self {
        let store = Arc::new(Store::without_cache(first.clone()));
        let last = AtomicU64::new(0);
        let server = Arc::new(FakeServer {
            second,
            cluster,
            last,
            epoch: AtomicU64::new(1),
        });
        Self {
            catalog: Catalog::open(meta.clone(), Timestamp(1)).await.unwrap(),
            parts: SecondBucket {
                server: server.clone(),
                manifests: Arc::new(Manifests::new(meta.clone(), store)),
                meta,
                channels: holdfast_meta::Channels::fixed(1),
                clock: Arc::new(VirtualClock(SystemClock::new().unix_ms(), Instant::now())),
                budget: MemoryBudget::new(1 << 30),
                retention: RETENTION,
                progress: Progress::default(),
            },
            server,
            first,
            running: None,
        }
    }

    /// Replaces the coordinator, and gives the new one time.
    async fn restart(&mut self) {
        self.stop().await;
        let parts = self.parts.clone();
        self.running = Some(tokio::spawn(async move { parts.run().await }));
        sleep(A_WHILE).await;
    }

    async fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            running.abort();
            assert!(running.await.unwrap_err().is_cancelled());
        }
    }

    fn status(&self) -> Status {
        self.parts.progress.status().unwrap()
    }

    #[track_caller]
    fn check_problem(&self, expect: &str) {
        let status = self.status();
        assert!(status.problems.join("\n").contains(expect), "{status:?}");
    }

    fn second(&self) -> Arc<Store> {
        Arc::new(Store::without_cache(self.server.second.clone()))
    }

    fn history(&self) -> History {
        let manifests = Manifests::new(Arc::clone(&self.parts.meta), self.second());
        History::new(Arc::new(manifests))
    }

    /// A session whose copy tasks do not run.
    fn session(&self, state: State) -> Session<'_> {
        Session {
            parts: &self.parts,
            second: self.second(),
            mirror: Mirror::new(self.second()),
            history: self.history(),
            cluster: "ours".to_owned(),
            timeline: crate::timeline::Timeline::anonymous(0),
            mirror_timeline: 0,
            writer: 1,
            labelling: Labelling::default(),
            state: Mutex::new(state),
            records: parking_lot::Mutex::default(),
            copied_keys: parking_lot::Mutex::default(),
        }
    }

    async fn has(&self, path: &ObjectPath) -> bool {
        self.second().exists(path).await.unwrap()
    }

    async fn create(&self, name: &str) -> ShardId {
        let new = new_collection(name);
        let now = self.parts.now();
        let created = self.catalog.create_collection("default", &new, now).await;
        let created = created.unwrap();
        assert_eq!(created.shards, [CHANNEL]);
        created.shard_ids().next().unwrap()
    }

    async fn drop_collection(&self, name: &str, shard: ShardId) {
        let id = shard.collection;
        let now = self.parts.now();
        let dropping = self.catalog.begin_drop_collection("default", name, now);
        dropping.await.unwrap();
        self.parts.manifests.delete_all(id).await.unwrap();
        self.catalog.finish_drop_collection(id).await.unwrap();
    }

    /// Acknowledges a record, and archives it unless `is_lost` is set.
    async fn write(&self, is_lost: bool) {
        let lsn = Lsn(self.server.last.fetch_add(1, Ordering::SeqCst) + 1);
        let record = ArchivedRecord {
            lsn,
            epoch: Epoch(self.server.epoch.load(Ordering::SeqCst)),
            payload: Bytes::from(format!("{lsn} at {}", self.parts.clock.unix_ms())),
        };
        let archive = Archive::new(
            Arc::clone(self.parts.manifests.store()),
            Timeline::anonymous(0),
            CHANNEL,
        );
        if !is_lost {
            archive.put(vec![record]).await.unwrap();
        }
    }

    /// Replaces the rows of a shard by a new segment that covers all records. Returns one of its files.
    async fn flush(&self, shard: ShardId) -> ObjectPath {
        let last = self.server.last.load(Ordering::SeqCst);
        let id = SegmentId(1_000 + last as i64);
        let mut files = Vec::new();
        for role in [FileRole::Columns, FileRole::Keys] {
            let path = paths::segment_file(shard, id, Epoch(1), 0, role);
            let put = self.parts.manifests.store().put(&path, "rows".into());
            let object = put.await.unwrap();
            files.push(FileEntry { role, object });
        }
        let file = files[0].object.path.clone();
        let segment = SegmentEntry {
            files,
            deletes_lsn: Lsn(last),
            ..sample::segment(id.0)
        };
        let update = self.parts.manifests.update::<CommitError>(shard, |_| {
            Ok(Some(NextManifest {
                epoch: Epoch(1),
                covers_lsn: Lsn(last),
                covers_ts: Timestamp(1_000),
                segments: vec![segment.clone()],
                ..NextManifest::empty(Timestamp(1_000))
            }))
        });
        update.await.unwrap();
        let key = keys::channel_checkpoint(CHANNEL);
        let value = envelope::seal(&key, &u128::from(last).to_le_bytes());
        let moved = self.parts.meta.txn(Txn::new().put(key, value)).await;
        moved.map(drop).unwrap();
        file
    }

    /// The positions of the records that the second bucket has from `first` on.
    async fn records(&self, first: u64) -> Vec<u64> {
        let batches = Archive::new(self.second(), Timeline::anonymous(0), CHANNEL).read(Lsn(first));
        let records: Vec<ArchivedRecord> = batches.try_concat().await.unwrap();
        records.iter().map(|record| record.lsn.0).collect()
    }

    /// What a bootstrap from the second bucket says about each collection.
    async fn bootstrap(&self) -> BTreeMap<String, Completeness> {
        let recovered = Mirror::new(self.second()).bootstrap().await;
        let recovered = recovered.unwrap().unwrap();
        let logs = BTreeMap::new();
        assert!(recovered.undefined.is_empty());
        let outcome = recovered.open_shards(&logs, true).await;
        outcome.unwrap().collections
    }
}

#[tokio::test(start_paused = true)]
async fn it_catches_up_after_an_outage_and_a_change_of_coordinator_and_then_rests() {
    let mut world = World::new("ours", bucket()).await;
    let second = Arc::clone(&world.server.second);
    let books = world.create("books").await;
    world.restart().await;
    world.write(false).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(world.records(1).await, [1]);

    second.fail_puts(std::iter::repeat_n(Some(Fault::Unavailable), 1_000));
    world.write(false).await;
    world.create("later").await;
    let file = world.flush(books).await;
    sleep(A_WHILE).await;
    assert!(world.status().lag >= A_WHILE, "{:?}", world.status());
    world.check_problem("records of channel 0 can't be copied");
    world.check_problem("schemas can't be copied");
    second.clear_puts();
    world.restart().await;
    assert_eq!(world.status(), Status::default());
    assert!(world.has(&file).await);
    assert_eq!(world.records(1).await, [1, 2]);

    sleep(RETENTION * 2).await;
    let before = objects(&second, "").await;
    let gets = world.first.get_count();
    sleep(RETENTION).await;
    assert_eq!(objects(&second, "").await, before);
    assert_eq!(world.first.get_count(), gets);
    world.stop().await;
    assert_eq!(world.parts.progress.status(), None);
    let names = world.bootstrap().await.into_keys();
    assert!(names.eq(["default.books", "default.later"]));
}

#[tokio::test(start_paused = true)]
async fn only_its_own_retention_deletes() {
    let mut world = World::new("ours", bucket()).await;
    let books = world.create("books").await;
    let doomed = world.create("doomed").await;
    world.restart().await;
    world.write(false).await;
    let replaced = world.flush(books).await;
    let dropped = world.flush(doomed).await;
    sleep(A_WHILE).await;
    world.write(false).await;
    let live = world.flush(books).await;
    world.drop_collection("doomed", doomed).await;
    sleep(A_WHILE).await;
    wipe(&world.first, "").await;
    world.restart().await;
    assert!(world.has(&replaced).await && world.has(&dropped).await);
    assert_eq!(world.records(1).await, [1, 2]);

    sleep(RETENTION * 2).await;
    assert_eq!(world.status(), Status::default());
    let second = &world.server.second;
    assert!(world.has(&live).await);
    assert_eq!(objects(second, "data").await.len(), 2);
    assert_eq!(objects(second, "man").await.len(), 1);
    assert_eq!(objects(second, "history").await.len(), 1);
    let archive = Archive::new(world.second(), Timeline::anonymous(0), CHANNEL)
        .list()
        .await;
    assert_eq!(archive.unwrap().runs(), []);
}

#[tokio::test(start_paused = true)]
async fn what_it_loses_is_copied_again() {
    let mut world = World::new("ours", bucket()).await;
    let books = world.create("books").await;
    world.write(false).await;
    let file = world.flush(books).await;
    world.restart().await;
    for folder in ["data", "catalog", ""] {
        wipe(&world.server.second, folder).await;
        world.write(false).await;
        sleep(A_WHILE * 2).await;
        assert!(world.has(&file).await, "{folder}");
        assert!(Mirror::new(world.second()).read().await.unwrap().is_some());
        assert_eq!(world.status(), Status::default());
    }
}

#[tokio::test(start_paused = true)]
async fn a_gap_is_reported_until_files_have_its_rows() {
    let mut world = World::new("ours", bucket()).await;
    let books = world.create("books").await;
    world.restart().await;
    for is_lost in [false, true, false] {
        world.write(is_lost).await;
    }
    sleep(A_WHILE).await;
    world.check_problem("has a gap there: it lacks records up to 2");
    world.restart().await;
    world.check_problem("has a gap there: it lacks records up to 2");
    assert!(world.status().lag >= A_WHILE / 2);
    assert_eq!(world.records(3).await, [3]);
    world.flush(books).await;
    sleep(A_WHILE).await;
    assert_eq!(world.status(), Status::default());
}

#[tokio::test(start_paused = true)]
async fn records_that_reach_the_first_store_late_fill_their_gap() {
    let mut world = World::new("ours", bucket()).await;
    world.create("books").await;
    world.restart().await;
    for is_lost in [false, true, false] {
        world.write(is_lost).await;
    }
    sleep(A_WHILE).await;
    assert_eq!(world.records(3).await, [3]);
    check_gap_is_filled(&world).await;
}

#[tokio::test(start_paused = true)]
async fn a_gap_before_the_checkpoint_is_filled_after_a_restart() {
    let mut world = World::new("ours", bucket()).await;
    let books = world.create("books").await;
    world.restart().await;
    for is_lost in [false, true, false] {
        world.write(is_lost).await;
    }
    sleep(Duration::from_secs(3)).await;
    assert_eq!(world.records(3).await, [3]);
    world.flush(books).await;
    world.restart().await;
    check_gap_is_filled(&world).await;
}

/// Gives the first store the second of three records.
async fn check_gap_is_filled(world: &World) {
    let record = ArchivedRecord {
        lsn: Lsn(2),
        epoch: Epoch(0),
        payload: Bytes::from("late"),
    };
    let archive = Archive::new(
        Arc::clone(world.parts.manifests.store()),
        Timeline::anonymous(0),
        CHANNEL,
    );
    archive.backfill(vec![record]).await.unwrap();
    sleep(A_WHILE).await;
    assert_eq!(world.records(1).await, [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_collection_that_has_not_arrived_is_refused_and_holds_up_no_other() {
    let mut world = World::new("ours", bucket()).await;
    let books = world.create("books").await;
    let torn = world.create("torn").await;
    world.write(false).await;
    world.flush(books).await;
    let file = world.flush(torn).await;
    let damage = world.first.put(&file.as_str().into(), "ruin".into()).await;
    damage.unwrap();
    world.restart().await;
    world.check_problem("a bootstrap would refuse 1 of them");
    world.check_problem(&format!("{file} is damaged"));
    world.stop().await;
    assert!(!world.has(&file).await);
    // The intact collection has a past there.
    let history = objects(&world.server.second, "history").await;
    let kinds = Vec::from_iter(history.iter().map(|it| it.location.extension()));
    assert_eq!(kinds, [Some("base")]);
    let found = world.bootstrap().await;
    assert!(matches!(found["default.books"], Completeness::UpTo { .. }));
    let refused = format!("{:?}", found["default.torn"]);
    assert!(refused.contains("had not arrived"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn changes_that_nobody_watched_leave_a_gap_in_the_history() {
    let mut world = World::new("ours", bucket()).await;
    world.restart().await;
    world.create("watched").await;
    sleep(A_WHILE).await;
    let before = world.parts.now();
    world.create("watched_too").await;
    sleep(A_WHILE).await;
    world.stop().await;
    let within = world.parts.now();
    sleep(A_WHILE).await;
    world.create("missed").await;
    world.restart().await;
    let listing = world.history().list().await.unwrap();
    assert!(listing.gap_at(within).is_some());
    assert_eq!(listing.gap_at(before), None);
    assert_eq!(listing.gap_at(world.parts.now()), None);
}

/// Returns a shard that has just appeared with rows, and its file.
async fn restore() -> (World, ShardId, ObjectPath) {
    let mut world = World::new("ours", bucket()).await;
    let brief = world.create("brief").await;
    world.write(false).await;
    let file = world.flush(brief).await;
    // As in a restore, the definition appears after the pointer.
    let meta = Arc::clone(&world.parts.meta);
    let key = keys::collection(brief.collection);
    let definition = meta.get(&key).await.unwrap().unwrap().value;
    let hide = Txn::new().delete(key.clone());
    meta.txn(hide).await.map(drop).unwrap();
    world.restart().await;
    let show = Txn::new().put(key, definition);
    meta.txn(show).await.map(drop).unwrap();
    (world, brief, file)
}

/// Like [`restore`], but the shard is dropped before the task that copies files has seen it.
async fn restore_and_drop() -> (World, ShardId, ObjectPath) {
    let (world, brief, file) = restore().await;
    let txn = Txn::new().delete(keys::collection(brief.collection));
    world.parts.meta.txn(txn).await.map(drop).unwrap();
    (world, brief, file)
}

#[tokio::test(start_paused = true)]
async fn a_restored_collection_that_is_dropped_before_its_turn_gets_the_proof() {
    let (world, brief, file) = restore_and_drop().await;
    sleep(A_WHILE).await;
    assert!(world.has(&file).await);
    assert!(world.has(&paths::dropped(brief.collection)).await);
}

#[tokio::test(start_paused = true)]
async fn the_first_state_of_a_restored_collection_outlasts_an_outage_and_a_restart() {
    for restarts in [false, true] {
        let (mut world, brief, file) = restore_and_drop().await;
        world.first.set_unavailable(true);
        sleep(Duration::from_secs(5)).await;
        assert!(!world.has(&file).await);
        world.first.set_unavailable(false);
        if restarts {
            world.restart().await;
        } else {
            sleep(A_WHILE).await;
        }
        assert!(world.has(&file).await, "{restarts}");
        assert!(world.has(&paths::dropped(brief.collection)).await);
        assert_eq!(world.status(), Status::default());
    }
}

#[tokio::test(start_paused = true)]
async fn the_past_begins_later_if_the_first_state_is_deleted_before_its_turn() {
    let (world, brief, _) = restore_and_drop().await;
    wipe(&world.first, "data").await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(world.status(), Status::default());
    let listing = world.history().list().await.unwrap();
    let bases = listing.bases_of(brief.collection, Timestamp::MAX);
    assert_eq!(bases[0].kind, Kind::Base(None));
    assert_eq!(listing.purged(brief.collection), bases[0].ts);
}

#[tokio::test(start_paused = true)]
async fn a_standby_awaits_no_first_rows_that_were_purged_or_trimmed() {
    for is_purged in [true, false] {
        let mut world = World::new("ours", bucket()).await;
        world.restart().await;
        world.stop().await;
        let branch = world.create("branch").await;
        let id = branch.collection;
        let ts = world.parts.now();
        world.write(false).await;
        world.flush(branch).await;
        let first = History::new(Arc::clone(&world.parts.manifests));
        let base = first.present_base(Some(id)).await.unwrap();
        first.write_base(Timestamp(1), None, &base).await.unwrap();
        first.write_base(ts, Some(id), &base).await.unwrap();
        wipe(&world.first, "data").await;
        world.write(false).await;
        world.flush(branch).await;
        sleep(Duration::from_secs(1)).await;
        world.restart().await;
        world.stop().await;

        let mirror = Mirror::new(world.second());
        let mut state = State::new(mirror.read().await.unwrap().map(|it| it.keys));
        state.awaited.insert(id, ts);
        let session = world.session(state);
        let mut files = Files::default();
        if is_purged {
            // The files may still be on their way from the primary.
            Box::pin(session.copy_first_rows(&mut files))
                .await
                .unwrap_err();
            first.write_purge(world.parts.now(), id).await.unwrap();
        } else {
            wipe(&world.first, "history").await;
        }
        Box::pin(session.copy_first_rows(&mut files)).await.unwrap();
        let listing = session.history.list().await.unwrap();
        assert!(listing.purged(id) > ts);
        assert_eq!(
            listing.bases_of(id, ts)[0].kind == Kind::Base(Some(id)),
            is_purged
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_past_at_a_standby_begins_later_while_first_rows_are_missing() {
    for is_dropped in [true, false] {
        let mut world = World::new("ours", bucket()).await;
        world.restart().await;
        // Between two polls of the task that copies files.
        sleep(Duration::from_millis(100)).await;
        let ts = world.parts.now();
        let branch = world.create("branch").await;
        let id = branch.collection;
        world.write(false).await;
        let file = world.flush(branch).await;
        let first = History::new(Arc::clone(&world.parts.manifests));
        let base = first.present_base(Some(id)).await.unwrap();
        first.write_base(Timestamp(1), None, &base).await.unwrap();
        first.write_base(ts, Some(id), &base).await.unwrap();
        let store = world.parts.manifests.store();
        let rows = store.get_named(file.as_str()).await.unwrap();
        store.delete_named(file.as_str()).await.unwrap();
        world.write(false).await;
        world.flush(branch).await;
        if is_dropped {
            world.drop_collection("branch", branch).await;
        }
        let change = RecordedChange {
            ts,
            database: DatabaseId(1),
            collection: Some(id),
            name: "branch".to_owned(),
            is_creation: true,
            has_base: true,
        };
        let topology = Topology::alone(Site::default()).to_bytes();
        let txn = change.add_to(Txn::new().put(keys::TOPOLOGY, topology));
        world.parts.meta.txn(txn).await.map(drop).unwrap();

        // After the labels, and before the next regular base.
        sleep(Duration::from_secs(4)).await;
        let second = world.history();
        let listing = second.list().await.unwrap();
        assert!(listing.purged(id) > ts, "{is_dropped}");
        assert_eq!(listing.bases_of(id, ts)[0].kind, Kind::Base(Some(id)));

        store.put_named(file.as_str(), rows).await.unwrap();
        world.restart().await;
        assert!(world.has(&file).await, "{is_dropped}");
        assert_eq!(second.list().await.unwrap().purged(id), Timestamp::ZERO);
    }
}
