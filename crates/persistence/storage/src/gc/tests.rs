//! The planner is tested against a model, and the collector on real directories.

use std::{collections::BTreeMap, sync::Arc};

use futures::TryStreamExt;
use holdfast_meta::{MemoryStore, MetaStore, Txn, TxnOutcome, keys};
use holdfast_types::{Epoch, FileRole, Lsn, SegmentId, Timestamp};
use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::{
    FileEntry, Manifests, NextManifest, SegmentEntry, Store,
    history::{FirstBases, History},
    manifest::sample::{SHARD, segment},
    manifests::CommitError,
    paths,
    testing::{Fault, FaultyStore},
};

mod branches;
mod decisions;
mod scale;

const GRACE: Duration = Duration::from_secs(100);

fn file(id: u32) -> ObjectPath {
    paths::segment_file(SHARD, SegmentId(i64::from(id)), Epoch(1), 0, FileRole::Keys)
}

/// One step of the model.
#[derive(Clone, Debug)]
enum Step {
    /// A writer writes an object.
    Upload,
    /// A writer commits: some of its young uploads become part of the version, some objects are
    /// removed from it.
    Commit { take: u32, drop: u32 },
    /// Running uploads are abandoned, and the collector forgets what it has condemned.
    Crash,
    /// Time passes.
    Wait { seconds: u64 },
    /// The collector runs a pass. A commit may come between its listing and its evidence.
    Collect { commit_between: bool },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => Just(Step::Upload),
        3 => (any::<u32>(), any::<u32>()).prop_map(|(take, drop)| Step::Commit { take, drop }),
        1 => Just(Step::Crash),
        3 => (1u64..120).prop_map(|seconds| Step::Wait { seconds }),
        4 => any::<bool>().prop_map(|commit_between| Step::Collect { commit_between }),
    ];
    prop::collection::vec(step, 1..120)
}

#[derive(Default)]
struct Model {
    now: Duration,
    next: u32,
    /// Objects in the store and when they were written.
    objects: BTreeMap<ObjectPath, Duration>,
    /// Objects that no version names yet, but one may.
    uploads: Vec<ObjectPath>,
    /// What the newest and the retained version name.
    versions: [HashSet<ObjectPath>; 2],
    version: u64,
    condemned: Condemned,
}

impl Model {
    fn commit(&mut self, take: u32, drop: u32) {
        // The rule that every writer follows: each object that it names is in the newest version,
        // or younger than the grace time.
        let now = self.now;
        let written = &self.objects;
        self.uploads
            .retain(|p| written.get(p).is_some_and(|at| now - *at < GRACE));
        let mut next = self.versions[0].clone();
        let mut bit = 0;
        next.retain(|_| {
            bit += 1;
            drop.rotate_left(bit) & 1 == 0
        });
        let taken = self.uploads.len() * (take % 3) as usize / 2;
        next.extend(self.uploads.drain(..taken));
        self.versions[1] = std::mem::replace(&mut self.versions[0], next);
        self.version += 1;
    }

    fn collect(&mut self, commit_between: bool) -> Result<(), TestCaseError> {
        let objects: Vec<AgedObject> = self
            .objects
            .iter()
            .map(|(path, at)| AgedObject {
                path: path.clone(),
                size: 1,
                age: self.now - *at,
            })
            .collect();
        if commit_between {
            self.commit(2, 0x5555_5555);
        }
        let evidence = Evidence {
            shards: HashMap::from([(SHARD, ManifestVersion(self.version))]),
            dropped: HashSet::new(),
            reachable: self.versions.iter().flatten().cloned().collect(),
        };
        let plan = plan(&objects, &evidence, &self.condemned, self.now, GRACE);
        for path in &plan.delete {
            prop_assert!(!evidence.reachable.contains(path), "{path} is reachable");
            let at = self.objects.remove(path);
            prop_assert!(
                at.is_some_and(|at| self.now - at > GRACE),
                "{path} is young"
            );
            prop_assert!(
                self.condemned[path] + GRACE <= self.now,
                "{path} did not wait"
            );
        }
        for path in plan.condemned.keys() {
            prop_assert!(!plan.delete.contains(path));
            prop_assert!(!evidence.reachable.contains(path));
        }
        self.condemned = plan.condemned;
        let lost = self
            .versions
            .iter()
            .flatten()
            .find(|p| !self.objects.contains_key(*p));
        prop_assert_eq!(lost, None);
        Ok(())
    }
}

proptest! {
    #[test]
    fn reachable_and_young_objects_stay_and_all_others_are_deleted_eventually(steps in steps()) {
        let mut model = Model::default();
        for step in steps {
            match step {
                Step::Upload => {
                    model.next += 1;
                    let path = file(model.next);
                    model.objects.insert(path.clone(), model.now);
                    model.uploads.push(path);
                }
                Step::Commit { take, drop } => model.commit(take, drop),
                Step::Crash => {
                    model.uploads.clear();
                    model.condemned.clear();
                }
                Step::Wait { seconds } => model.now += Duration::from_secs(seconds),
                Step::Collect { commit_between } => model.collect(commit_between)?,
            }
        }
        // No writer is left. Two passes a grace time apart delete the rest; the first runs when
        // everything is old enough.
        model.now += GRACE + Duration::from_secs(1);
        model.collect(false)?;
        model.now += GRACE;
        model.collect(false)?;
        let left: HashSet<ObjectPath> = model.objects.keys().cloned().collect();
        let reachable: HashSet<ObjectPath> = model.versions.iter().flatten().cloned().collect();
        prop_assert_eq!(left, reachable);
    }
}

fn old(path: ObjectPath) -> AgedObject {
    AgedObject {
        path,
        size: 1,
        age: GRACE * 5,
    }
}

#[test]
fn objects_of_an_unknown_shard_are_not_touched() {
    let objects = [old(file(1)), old(file(2))];
    let all = objects
        .iter()
        .map(|o| (o.path.clone(), Duration::ZERO))
        .collect();
    let plan = plan(&objects, &Evidence::default(), &all, GRACE * 9, GRACE);
    assert_eq!(
        (plan.delete.len(), plan.condemned.len(), plan.unproven),
        (0, 0, 2)
    );
}

#[test]
fn a_pointer_that_went_back_protects_its_shard() {
    let manifest = |version| {
        old(paths::manifest(
            SHARD,
            ManifestVersion(version),
            Epoch(1),
            0,
        ))
    };
    let decide = |objects: &[AgedObject]| {
        let evidence = Evidence {
            shards: HashMap::from([(SHARD, ManifestVersion(4))]),
            ..Evidence::default()
        };
        let all = objects
            .iter()
            .map(|o| (o.path.clone(), Duration::ZERO))
            .collect();
        plan(objects, &evidence, &all, GRACE * 9, GRACE)
    };
    // One version ahead is a commit that did not finish.
    let one_ahead = decide(&[old(file(1)), manifest(3), manifest(5)]);
    assert_eq!((one_ahead.delete.len(), one_ahead.suspect.len()), (3, 0));
    let two_ahead = decide(&[old(file(1)), manifest(3), manifest(6)]);
    assert_eq!(
        (two_ahead.delete.len(), two_ahead.suspect),
        (0, vec![SHARD])
    );
}

#[test]
fn the_proof_of_a_drop_is_deleted_last() {
    let proof = paths::dropped(SHARD.collection);
    let evidence = Evidence {
        dropped: HashSet::from([SHARD.collection]),
        ..Evidence::default()
    };
    let all: Condemned = [file(1), proof.clone()].map(|p| (p, Duration::ZERO)).into();
    let both = [old(proof.clone()), old(file(1))];
    let first = plan(&both, &evidence, &all, GRACE * 9, GRACE);
    assert_eq!(first.delete, [file(1)]);
    let last = plan(&both[..1], &evidence, &all, GRACE * 9, GRACE);
    assert_eq!(last.delete, [proof]);
}

struct World {
    root: TempDir,
    meta: Arc<MemoryStore>,
    faults: Arc<FaultyStore>,
    manifests: Arc<Manifests>,
    pins: Pins,
    start_ms: u64,
}

impl World {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let meta = Arc::new(MemoryStore::new());
        let mut faults = None;
        let store = Store::open_local_through(root.path(), |files| {
            let faulty = FaultyStore::new(files);
            faults = Some(Arc::clone(&faulty));
            faulty
        });
        let manifests = Manifests::new(
            Arc::clone(&meta) as Arc<dyn MetaStore>,
            Arc::new(store.unwrap()),
        );
        // The file system uses its own clock for the age of objects, so the test starts at its
        // time.
        let here = root.path().metadata().unwrap().modified().unwrap();
        let start = here.duration_since(std::time::UNIX_EPOCH).unwrap();
        Self {
            root,
            meta,
            faults: faults.unwrap(),
            manifests: Arc::new(manifests),
            pins: Pins::default(),
            start_ms: u64::try_from(start.as_millis()).unwrap(),
        }
    }

    fn collector(&self) -> Collector {
        self.collector_of(Arc::clone(&self.manifests))
    }

    fn collector_of(&self, manifests: Arc<Manifests>) -> Collector {
        let policy = Policy {
            grace: GRACE,
            versions_max: 1,
            version_age_max: Duration::from_secs(1_000),
        };
        Collector::new(manifests, self.pins.clone(), policy)
    }

    fn now(&self, seconds: u64) -> Now {
        Now {
            unix_ms: self.start_ms + seconds * 1_000,
            monotonic: Duration::from_secs(seconds),
        }
    }

    /// Writes a segment's objects to the store.
    async fn upload(&self, id: i64) -> SegmentEntry {
        let mut entry = segment(id);
        for FileEntry { object, .. } in &mut entry.files {
            let bytes = object.path.to_string().into();
            *object = self
                .manifests
                .store()
                .put(&object.path, bytes)
                .await
                .unwrap();
        }
        entry
    }

    /// Commits a manifest of exactly these segments.
    async fn commit(&self, segments: Vec<SegmentEntry>, at_seconds: u64) -> Arc<crate::Manifest> {
        let created = Timestamp::from_unix_ms(self.start_ms + at_seconds * 1_000);
        let change = |before: Option<&crate::Manifest>| {
            let lsn = before.map_or(Lsn(0), |m| m.covers_lsn);
            Ok::<_, CommitError>(Some(NextManifest {
                epoch: Epoch(3),
                covers_lsn: lsn,
                covers_ts: Timestamp(0),
                segments: segments.clone(),
                delete_logs: Vec::new(),
                parked: Vec::new(),
                truncated: None,
                complete_from: Timestamp::ZERO,
                created,
            }))
        };
        self.manifests.update(SHARD, change).await.unwrap().unwrap()
    }

    async fn listed(&self) -> Vec<String> {
        let mut found = Vec::new();
        for folder in crate::paths::FOLDERS {
            let objects = self.manifests.store().list(folder);
            let names = objects.map_ok(|o| o.path.to_string());
            found.extend(names.try_collect::<Vec<_>>().await.unwrap());
        }
        found.sort();
        found
    }
}

#[tokio::test]
async fn a_replaced_segment_is_deleted_when_its_version_is_no_longer_retained() {
    let world = World::new();
    let mut collector = world.collector();
    let a = world.upload(1).await;
    let b = world.upload(2).await;
    let c = world.upload(3).await;
    world.commit(vec![a], 0).await;
    world.commit(vec![b], 0).await;
    let newest = world.commit(vec![c], 0).await;
    let before = world.listed().await;
    assert_eq!(before.len(), 9);
    // One version before the newest is retained, so two segments are.
    for (seconds, deleted) in [(90, 0), (110, 0), (150, 0), (220, 3), (400, 0)] {
        let report = collector.run_once(world.now(seconds)).await.unwrap();
        assert_eq!(report.deleted, deleted, "at {seconds} s: {report:?}");
    }
    let gone = |name: &&String| name.contains("/1.3.0/") || name.contains("001.3.");
    assert_eq!(before.iter().filter(gone).count(), 3);
    let kept: Vec<String> = before.iter().filter(|n| !gone(n)).cloned().collect();
    assert_eq!(world.listed().await, kept);
    let first = world.manifests.load(SHARD, ManifestVersion(1)).await;
    assert!(first.is_err());
    // When its time is over, the last old version is deleted too. The newest never is.
    for seconds in [1_200, 1_400] {
        collector.run_once(world.now(seconds)).await.unwrap();
    }
    for object in newest.objects() {
        world.manifests.store().verify(object).await.unwrap();
    }
    assert_eq!(world.listed().await.len(), 3);
}

#[tokio::test]
async fn a_collector_that_restarts_waits_again() {
    let world = World::new();
    world.commit(vec![world.upload(1).await], 0).await;
    world.upload(2).await; // never committed
    let mut collector = world.collector();
    assert_eq!(
        collector.run_once(world.now(150)).await.unwrap().condemned,
        2
    );
    let mut collector = world.collector();
    assert_eq!(collector.run_once(world.now(300)).await.unwrap().deleted, 0);
    assert_eq!(collector.run_once(world.now(350)).await.unwrap().deleted, 0);
    assert_eq!(collector.run_once(world.now(401)).await.unwrap().deleted, 2);
}

#[tokio::test]
async fn objects_that_are_dated_ahead_age_by_monotonic_time() {
    let world = World::new();
    world.commit(vec![world.upload(1).await], 0).await;
    world.upload(2).await; // never committed
    let mut collector = world.collector();
    // The first listing may have taken until the second pass.
    for (seconds, expected) in [
        (0, (0, 0)),
        (500, (0, 0)),
        (590, (0, 0)),
        (610, (2, 0)),
        (720, (0, 2)),
    ] {
        let mut now = world.now(seconds);
        now.unix_ms -= 86_400_000;
        let report = collector.run_once(now).await.unwrap();
        assert_eq!(
            (report.condemned, report.deleted),
            expected,
            "at {seconds} s"
        );
    }
}

#[tokio::test]
async fn metadata_that_were_bootstrapped_elsewhere_delete_nothing() {
    let world = World::new();
    world.commit(vec![world.upload(1).await], 0).await;
    world.upload(2).await; // never committed
    let mirror = crate::Mirror::new(Arc::clone(world.manifests.store()));
    mirror.begin_timeline(0).await.unwrap();
    let mut collector = world.collector();
    for seconds in [150, 400, 650] {
        let report = collector.run_once(world.now(seconds)).await.unwrap();
        assert_eq!(report.deleted, 0);
    }
}

#[tokio::test]
async fn young_files_go_at_once_when_the_window_releases_them() {
    let world = World::new();
    let first = world.commit(vec![world.upload(1).await], 0).await;
    let history = History::new(Arc::clone(&world.manifests));
    let base = history.present_base(None).await.unwrap();
    history.write_base(Timestamp(1), None, &base).await.unwrap();
    world.commit(vec![world.upload(2).await], 0).await;
    let newest = world.commit(vec![world.upload(3).await], 0).await;
    // A standby site leaves versions out, so only the window knows that the first files were committed.
    let skipped = &newest.previous.as_ref().unwrap().object.path;
    world.manifests.evict(skipped);
    world.manifests.store().delete(skipped).await.unwrap();

    let listing = history.list().await.unwrap();
    let mut collector = world.collector();
    let bytes: u64 = first.objects().map(|it| it.size).sum();
    for (firsts, freed) in [
        (FirstBases::of_all(Timestamp(1)), 0),
        (FirstBases::default(), bytes),
    ] {
        let (needs, _) = history.needs(&listing, firsts).await.unwrap();
        collector.keep_for(Arc::new(needs));
        let reclaimed = collector
            .run_expedited(world.now(10), &HashSet::new(), Duration::ZERO)
            .await;
        assert_eq!(reclaimed.unwrap().freed, freed);
    }
}

#[tokio::test]
async fn pinned_objects_stay_until_they_are_unpinned() {
    let world = World::new();
    let first = world.commit(vec![world.upload(1).await], 0).await;
    for id in [2, 3] {
        world.commit(vec![world.upload(id).await], 0).await;
    }
    let pin = world.pins.manifest(&first);
    let second_pin = world.pins.manifest(&first);
    drop(second_pin);
    let mut collector = world.collector();
    for seconds in [150, 300, 450] {
        collector.run_once(world.now(seconds)).await.unwrap();
    }
    for object in first.objects() {
        world.manifests.store().verify(object).await.unwrap();
    }
    drop(pin);
    assert_eq!(world.pins.all().len(), 0);
    for seconds in [600, 750] {
        collector.run_once(world.now(seconds)).await.unwrap();
    }
    for object in first.objects() {
        assert!(world.manifests.store().verify(object).await.is_err());
    }
}

#[tokio::test]
async fn a_dropped_collection_is_deleted_with_its_folders_and_its_proof() {
    let world = World::new();
    world.commit(vec![world.upload(1).await], 0).await;
    std::fs::write(world.root.path().join("notes.txt"), b"not ours").unwrap();
    world.manifests.delete_all(SHARD.collection).await.unwrap();
    let mut collector = world.collector();
    for seconds in [150, 260, 400, 510] {
        collector.run_once(world.now(seconds)).await.unwrap();
    }
    assert_eq!(world.listed().await, [""; 0]);
    let left: Vec<_> = std::fs::read_dir(world.root.path()).unwrap().collect();
    assert_eq!(left.len(), 1, "only the other file is left: {left:?}");
}

#[tokio::test]
async fn a_lost_metadata_store_deletes_no_object() {
    let world = World::new();
    world.commit(vec![world.upload(1).await], 0).await;
    let before = world.listed().await;
    let lost = Txn::new().delete(keys::manifest(SHARD));
    assert_ne!(world.meta.txn(lost).await.unwrap(), TxnOutcome::Failed);
    let mut collector = world.collector();
    for seconds in [150, 300, 450] {
        let report = collector.run_once(world.now(seconds)).await.unwrap();
        assert_eq!((report.deleted, report.unproven), (0, 3));
    }
    assert_eq!(world.listed().await, before);
}

#[tokio::test]
async fn a_pass_that_cannot_read_everything_deletes_nothing() {
    let world = World::new();
    let newest = world.commit(vec![world.upload(1).await], 0).await;
    world.upload(2).await;
    let before = world.listed().await;
    // Like another process that has not read the manifest yet.
    let manifests = Manifests::new(
        Arc::clone(&world.meta) as Arc<dyn MetaStore>,
        Arc::clone(world.manifests.store()),
    );
    let mut collector = world.collector();
    collector.run_once(world.now(150)).await.unwrap();
    let mut blind = collector;
    blind.manifests = Arc::new(manifests);
    world.faults.fail_gets([Some(Fault::Unavailable)]);
    assert!(blind.run_once(world.now(300)).await.is_err());
    assert_eq!(world.listed().await, before);
    for fault in [Fault::FlippedBit(40), Fault::Truncated(3)] {
        world.faults.fail_gets([Some(fault)]);
        let report = blind.run_once(world.now(300)).await.unwrap();
        assert_eq!((report.damaged, report.deleted), (1, 0), "{fault:?}");
        assert_eq!(world.listed().await, before);
    }
    // Objects condemned before the failure must wait again.
    assert_eq!(blind.run_once(world.now(300)).await.unwrap().deleted, 0);
    // If a delete fails, the next pass repeats it.
    world.faults.fail_deletes([None, Some(Fault::Unavailable)]);
    assert!(blind.run_once(world.now(450)).await.is_err());
    for seconds in [450, 600] {
        blind.run_once(world.now(seconds)).await.unwrap();
    }
    assert_eq!(world.listed().await.len(), before.len() - 2);
    for object in newest.objects() {
        world.manifests.store().verify(object).await.unwrap();
    }
}

#[tokio::test]
async fn a_wall_clock_that_jumps_does_not_cut_the_wait_short() {
    let world = World::new();
    world.commit(vec![world.upload(1).await], 0).await;
    world.upload(2).await;
    let mut collector = world.collector();
    let mut now = world.now(0);
    now.unix_ms += 1_000_000_000;
    assert_eq!(collector.run_once(now).await.unwrap().condemned, 2);
    now.unix_ms += 1_000_000_000;
    assert_eq!(collector.run_once(now).await.unwrap().deleted, 0);
    now.monotonic += GRACE;
    assert_eq!(collector.run_once(now).await.unwrap().deleted, 2);
}

/// An object that only a damaged manifest names looks like one that nothing names.
#[tokio::test]
async fn nothing_of_a_shard_with_a_damaged_manifest_is_collected() {
    let world = World::new();
    let a = world.upload(1).await;
    let b = world.upload(2).await;
    let kept = world.commit(vec![a.clone()], 0).await;
    let newest = world.commit(vec![a, b], 0).await;
    let other = ShardId {
        collection: CollectionId(77),
        index: 0,
    };
    let orphan = paths::segment_file(other, SegmentId(9), Epoch(1), 0, FileRole::Keys);
    let put = world.manifests.store().put(&orphan, "x".into()).await;
    put.unwrap();
    let first = NextManifest {
        epoch: Epoch(1),
        ..NextManifest::empty(Timestamp(1))
    };
    world.manifests.commit(other, None, first).await.unwrap();
    let before = newest.previous.as_ref().unwrap().object.path.to_string();
    let ours = format!("man/{}/", SHARD.collection);
    for of_before in [true, false] {
        let named = world.listed().await;
        let mut manifests = named.iter().filter(|name| name.starts_with(&ours));
        let path = manifests.find(|name| (**name == before) == of_before);
        let path = world.root.path().join(path.unwrap());
        let whole = std::fs::read(&path).unwrap();
        std::fs::write(&path, b"noise").unwrap();
        // Like the collector of another process: it has no manifest in memory.
        let manifests = Manifests::new(
            Arc::clone(&world.meta) as Arc<dyn MetaStore>,
            Arc::clone(world.manifests.store()),
        );
        let mut collector = world.collector_of(Arc::new(manifests));
        let mut deleted = 0;
        for seconds in [150, 300, 450] {
            let report = collector.run_once(world.now(seconds)).await.unwrap();
            assert_eq!(report.damaged, 1, "{report:?}");
            deleted += report.deleted;
        }
        std::fs::write(&path, whole).unwrap();
        let left = world.listed().await;
        assert_eq!(left.len() + deleted, named.len());
        assert!(
            !left.contains(&orphan.to_string()),
            "other shards are collected all the same"
        );
        for object in newest.objects().chain(kept.objects()) {
            world.manifests.store().verify(object).await.unwrap();
        }
    }
}
