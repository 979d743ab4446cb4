//! Making, sharing, damaging, deleting and restoring backups of a store with made-up files.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use holdfast_backup::{
    BackedUpState, Backup, ExportedCollection, Location, OpenLocation, Placement, Progress,
    RestoreTarget, StorageClass, testing::Folders,
};
use holdfast_meta::{
    Catalog, CollectionMeta, DEFAULT_DATABASE, MemoryStore, MetaStore, RestoredCollection,
    testing::new_collection,
};
use holdfast_storage::{FileEntry, Manifest, Manifests, NextManifest, SegmentEntry, Store, paths};
use holdfast_types::{
    ChannelId, Code, Epoch, Failure, FileRole, Lsn, ManifestVersion, Pk, Sector, SegmentId,
    ShardId, Timestamp,
};

const TS: Timestamp = Timestamp(1_000);

struct World {
    dir: tempfile::TempDir,
    target: RestoreTarget,
    books: Arc<CollectionMeta>,
    location: Location,
}

impl World {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open_local(&dir.path().join("objects")).unwrap());
        let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
        let catalog = Catalog::open(Arc::clone(&meta), Timestamp(1))
            .await
            .unwrap();
        let new = new_collection("books");
        let books = catalog.create_collection(DEFAULT_DATABASE, &new, Timestamp(2));
        let books = books.await.unwrap();
        let place = dir.path().join("backups");
        let place = place.to_str().unwrap();
        let objects = Folders.for_backups(place).unwrap();
        let location = Location::open_or_create(objects, place).await.unwrap();
        Self {
            target: RestoreTarget {
                catalog,
                manifests: Arc::new(Manifests::new(meta, store)),
            },
            dir,
            books,
            location,
        }
    }

    fn store(&self) -> &Arc<Store> {
        self.target.manifests.store()
    }

    /// A segment of ten rows, two of them deleted, whose files contain its number.
    async fn segment(&self, id: i64) -> SegmentEntry {
        self.padded_segment(id, 0).await
    }

    /// Like `segment`, with `padding` extra bytes of columns.
    async fn padded_segment(&self, id: i64, padding: usize) -> SegmentEntry {
        let shard = self.shard();
        let mut files = Vec::new();
        for role in [FileRole::Columns, FileRole::Keys, FileRole::Deletes] {
            let path = paths::segment_file(shard, SegmentId(id), Epoch(1), 0, role);
            let padding = " ".repeat(if role == FileRole::Columns {
                padding
            } else {
                0
            });
            let bytes = Bytes::from(format!("{role} of segment {id}{padding}"));
            let object = self.store().put(&path, bytes).await.unwrap();
            files.push(FileEntry { role, object });
        }
        SegmentEntry {
            id: SegmentId(id),
            partition: self.books.partitions[0].id,
            rows: 10,
            bytes: files.iter().map(|file| file.object.size).sum(),
            saved_bytes: Vec::new(),
            min_ts: Timestamp(3),
            max_ts: Timestamp(4),
            bounds: holdfast_storage::StoredBounds::of_keys(Pk::Int(0), Pk::Int(9)),
            deletes_lsn: Lsn(0),
            deleted_rows: 2,
            files,
            indexes: Vec::new(),
            level: 0,
            clustering_run: None,
            mixed: Vec::new(),
            created: Timestamp(5),
            retired_at: None,
            sector: Sector::ROOT,
            first_delete: None,
            fields: Vec::new(),
            updates: None,
        }
    }

    fn shard(&self) -> ShardId {
        ShardId {
            collection: self.books.id,
            index: 0,
        }
    }

    /// A state with these segments.
    fn state(&self, segments: Vec<SegmentEntry>) -> BackedUpState {
        let NextManifest {
            epoch,
            covers_lsn,
            covers_ts,
            delete_logs,
            parked,
            truncated,
            complete_from,
            created,
            ..
        } = NextManifest::empty(TS);
        let manifest = Manifest {
            shard: self.shard(),
            version: ManifestVersion(1),
            epoch,
            covers_lsn,
            covers_ts,
            segments,
            delete_logs,
            parked,
            truncated,
            complete_from,
            created,
            previous: None,
        };
        BackedUpState {
            ts: TS,
            release: "test".to_owned(),
            logins: holdfast_types::backup::Logins::Off,
            next_id: 1_000_000,
            server: None,
            users: None,
            databases: self
                .target
                .catalog
                .snapshot()
                .databases()
                .cloned()
                .collect(),
            collections: vec![ExportedCollection {
                meta: Arc::clone(&self.books),
                manifests: vec![Some(manifest)],
            }],
        }
    }

    async fn make(&self, name: &str, segments: Vec<SegmentEntry>) -> (Backup, u64) {
        let state = self.state(segments);
        let begun = self.location.begin(name).await.unwrap();
        let progress = Progress::new(None);
        let made = self
            .location
            .complete(&begun, &state, self.store(), &progress);
        (made.await.unwrap(), progress.now().bytes_copied)
    }

    /// Waits until new files get a later modification time than existing ones.
    async fn tick(&self) {
        let probe = self.dir.path().join("probe");
        let written = || {
            fs::write(&probe, "").unwrap();
            let written = fs::metadata(&probe).unwrap().modified().unwrap();
            written.duration_since(SystemTime::UNIX_EPOCH).unwrap()
        };
        let before = written().as_millis();
        while written().as_millis() == before {
            tokio::task::yield_now().await;
        }
    }

    async fn damage(&self, name: &str) -> Vec<String> {
        let backup = self.location.read(name).await.unwrap();
        let progress = Progress::new(None);
        let found = self.location.verify(&backup, &progress).await.unwrap();
        assert_eq!(found.damage.is_empty(), found.notes.is_empty());
        found.damage
    }

    /// The files with the objects of all backups.
    fn objects(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        let mut folders = vec![self.dir.path().join("backups/objects")];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                match entry.path() {
                    path if path.is_dir() => folders.push(path),
                    path => found.push(path),
                }
            }
        }
        found.sort();
        found
    }

    async fn restore(&self, backup: &Backup) -> Result<CollectionMeta, holdfast_types::Failure> {
        let placement = Placement {
            database: "default".to_owned(),
            name: "copy".to_owned(),
            shards: vec![(ChannelId(0), Lsn(7))],
            now: Timestamp(2_000),
        };
        let progress = Progress::new(None);
        let collection = &backup.collections[0];
        let restored =
            self.location
                .restore(backup, collection, &self.target, &placement, &progress);
        restored.await
    }
}

#[tokio::test]
async fn a_backup_copies_only_what_is_new_and_survives_the_deletion_of_others() {
    let world = World::new().await;
    let one = world.segment(1).await;
    let two = world.segment(2).await;
    let (first, copied) = world.make("first", vec![one.clone()]).await;
    assert_eq!(copied, one.bytes);
    assert_eq!(first.summary().collections[0].rows, 8);
    let (_, copied) = world.make("second", vec![one.clone(), two.clone()]).await;
    assert_eq!(copied, two.bytes);
    assert_eq!(world.damage("second").await, [""; 0]);
    let before = world.objects().len();
    let progress = Progress::new(None);
    let deleted = world.location.delete("first", &progress).await.unwrap();
    // Only its manifest is needed by no other backup.
    assert_eq!((deleted.objects, deleted.left), (1, None));
    assert_eq!(world.objects().len(), before - 1);
    assert_eq!(world.damage("second").await, [""; 0]);
    assert_eq!(world.location.names().await.unwrap().0, ["second"]);
    world.location.delete("second", &progress).await.unwrap();
    assert!(world.objects().is_empty());
}

#[tokio::test(start_paused = true)]
async fn nothing_is_deleted_while_a_backup_is_being_made() {
    let world = World::new().await;
    let one = world.segment(1).await;
    world.make("first", vec![one.clone()]).await;
    world.location.begin("second").await.unwrap();
    let progress = Progress::new(None);
    let deleted = world.location.delete("first", &progress).await.unwrap();
    assert_eq!(deleted.objects, 0);
    assert!(deleted.left.unwrap().contains("second"));
    let unfinished = world.location.read("second").await.unwrap_err();
    assert!(
        unfinished.message.contains("never completed"),
        "{unfinished}"
    );
    // The backup is resumed, and finds all its objects in place.
    assert_eq!(world.make("second", vec![one]).await.1, 0);
    // While objects are being deleted, no backup begins.
    let deletion = world.dir.path().join("backups/deleting");
    fs::create_dir(&deletion).unwrap();
    fs::write(deletion.join("1"), "").unwrap();
    let refused = world.location.begin("third").await.unwrap_err();
    assert_eq!(refused.code, Code::Unavailable);
    // Whatever the location's clock showed, a deletion gets time to yield, and no more.
    let file = deletion.join("1");
    let now = fs::metadata(&file).unwrap().modified().unwrap();
    let day = std::time::Duration::from_secs(86_400);
    for (name, date) in [("behind", now - day), ("ahead", now + day)] {
        fs::create_dir_all(&deletion).unwrap();
        fs::File::create(&file).unwrap().set_modified(date).unwrap();
        let began = tokio::time::Instant::now();
        world.location.begin(name).await.unwrap();
        assert!(began.elapsed().as_secs() >= 60 && !file.exists());
    }
}

#[tokio::test]
async fn a_backup_that_is_deleted_while_it_is_made_is_not_completed() {
    let world = World::new().await;
    let state = world.state(vec![world.segment(1).await]);
    let location = &world.location;
    let store = world.store();
    let begun = location.begin("b").await.unwrap();
    let progress = Progress::new(None);
    location.delete("b", &progress).await.unwrap();
    let late = location.complete(&begun, &state, store, &progress).await;
    assert_eq!(late.unwrap_err().code, Code::Conflict);
    // The deleted attempt can't complete even if its name is used again.
    let again = location.begin("b").await.unwrap();
    let late = location.complete(&begun, &state, store, &progress).await;
    assert!(late.unwrap_err().message.contains("begun again"));
    assert!(location.names().await.unwrap().0.is_empty());
    let made = location.complete(&again, &state, store, &progress);
    made.await.unwrap();
}

#[tokio::test]
async fn a_damaged_object_is_copied_again_by_the_next_backup() {
    let world = World::new().await;
    let one = world.segment(1).await;
    let (_, copied) = world.make("first", vec![one.clone()]).await;
    assert_eq!(copied, one.bytes);
    let file = world.objects().into_iter().find(|path| {
        let bytes = fs::read(path).unwrap();
        bytes.starts_with(b"columns")
    });
    let file = file.unwrap();
    let whole = fs::read(&file).unwrap();
    let mut altered = whole.clone();
    altered[3] ^= 1;
    fs::write(&file, &altered).unwrap();
    // The damage is not known yet, and the backup finds it by itself.
    let (_, copied) = world.make("second", vec![one.clone()]).await;
    assert_eq!(copied, whole.len() as u64);
    assert_eq!(fs::read(&file).unwrap(), whole);
    fs::write(&file, altered).unwrap();
    assert_eq!(world.damage("first").await.len(), 1);
    world.tick().await;
    let (_, copied) = world.make("third", vec![one.clone()]).await;
    assert_eq!(copied, whole.len() as u64);
    assert_eq!(fs::read(&file).unwrap(), whole);
    for name in ["first", "second", "third"] {
        assert_eq!(world.damage(name).await, [""; 0]);
    }
    assert_eq!(world.make("fourth", vec![one]).await.1, 0);
    for name in ["first", "second", "third", "fourth"] {
        let progress = Progress::new(None);
        world.location.delete(name, &progress).await.unwrap();
    }
    assert!(world.objects().is_empty(), "the note is deleted as well");
}

#[tokio::test]
async fn a_deletion_that_was_interrupted_is_continued_by_the_same_command() {
    let world = World::new().await;
    let one = world.segment(1).await;
    world.make("first", vec![one.clone()]).await;
    let other = world.location.begin("second").await.unwrap();
    let progress = Progress::new(None);
    let gave_way = world.location.delete("first", &progress).await.unwrap();
    assert_eq!(gave_way.objects, 0);
    assert!(gave_way.left.is_some());
    assert!(world.location.read("first").await.is_err());
    let state = world.state(Vec::new());
    let made = world
        .location
        .complete(&other, &state, world.store(), &progress);
    made.await.unwrap();
    let continued = world.location.delete("first", &progress).await.unwrap();
    assert_eq!(continued.objects, one.files.len() as u64 + 1);
    let gone = world.location.delete("first", &progress).await.unwrap_err();
    assert!(gone.message.contains("no backup first"), "{gone}");
}

#[tokio::test]
async fn every_kind_of_damage_is_named_and_never_restored() {
    let world = World::new().await;
    let (backup, _) = world.make("b", vec![world.segment(1).await]).await;
    type Damage = fn(&Path);
    let damages: [(&str, Damage); 3] = [
        ("missing", |path| fs::remove_file(path).unwrap()),
        ("bytes", |path| {
            let whole = fs::read(path).unwrap();
            fs::write(path, &whole[1..]).unwrap();
        }),
        ("BLAKE3", |path| {
            let mut altered = fs::read(path).unwrap();
            altered[3] ^= 1;
            fs::write(path, altered).unwrap();
        }),
    ];
    for path in world.objects() {
        for (expect, damage) in &damages {
            let whole = fs::read(&path).unwrap();
            damage(&path);
            let found = world.damage("b").await;
            assert_eq!(found.len(), 1, "{path:?}: {found:?}");
            assert!(found[0].contains(expect), "{found:?}");
            assert!(found[0].contains("default.books"), "{found:?}");
            let refused = world.restore(&backup).await.unwrap_err();
            assert_eq!(refused.code, Code::Corrupt, "{refused}");
            let planner = world.location.planner().await.unwrap();
            let plan = planner.plan(&backup).await.unwrap();
            assert!(!plan.recovery.is_complete());
            assert_eq!(
                !plan.left_out.is_empty(),
                found[0].contains("manifest:") || *expect != "BLAKE3"
            );
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, whole).unwrap();
        }
    }
    let catalog = &world.target.catalog;
    assert!(catalog.unfinished_restores().await.unwrap().is_empty());
    assert_eq!(catalog.snapshot().collections_count(), 1);
    fs::write(world.dir.path().join("backups/b/backup"), "x").unwrap();
    let refused = world.location.read("b").await.unwrap_err();
    assert_eq!(refused.code, Code::Corrupt);
}

#[tokio::test]
async fn an_imported_collection_has_its_own_objects() {
    let world = World::new().await;
    let segments = vec![world.segment(1).await, world.segment(2).await];
    let (backup, _) = world.make("b", segments).await;
    let meta = world.restore(&backup).await.unwrap();
    let published = world
        .target
        .catalog
        .publish_restored(
            &RestoredCollection {
                database: DEFAULT_DATABASE.to_owned(),
                meta,
                previous_name: None,
            },
            Timestamp(2_000),
        )
        .await
        .unwrap();
    let shard = published.meta.shard_ids().next().unwrap();
    let manifest = world
        .target
        .manifests
        .current(shard)
        .await
        .unwrap()
        .unwrap();
    assert_eq!((manifest.covers_lsn, manifest.covers_ts), (Lsn(7), TS));
    assert_eq!(manifest.segments.len(), 2);
    assert_eq!(
        manifest.segments[0].partition,
        published.meta.partitions[0].id
    );
    assert_ne!(manifest.segments[0].partition, world.books.partitions[0].id);
    for object in manifest.objects() {
        assert_eq!(object.path.name().collection(), published.meta.id);
        world.store().verify(object).await.unwrap();
    }
}

#[tokio::test]
async fn a_place_with_other_files_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().to_str().unwrap();
    let open = async || {
        let objects = Folders.existing(place).unwrap();
        Location::open_or_create(objects, place).await
    };
    let objects = Folders.existing(place).unwrap();
    let none = Location::open(objects, place).await.unwrap_err();
    assert!(none.message.contains("no backups"), "{none}");
    fs::write(dir.path().join("thesis.txt"), "important").unwrap();
    let refused = open().await.unwrap_err();
    assert!(refused.message.contains("thesis.txt"), "{refused}");
    fs::remove_file(dir.path().join("thesis.txt")).unwrap();
    let location = open().await.unwrap();
    open().await.unwrap();
    for name in ["", "a/b", "..", "objects", "deleting", "é"] {
        let refused = location.begin(name).await.unwrap_err();
        assert_eq!(refused.code, Code::InvalidArgument, "{name}");
    }
}

/// Records the names of the objects that it is asked to move.
#[derive(Default)]
struct Recorded(parking_lot::Mutex<Vec<String>>);

impl StorageClass for Recorded {
    fn move_object<'s>(
        &'s self,
        path: &'s object_store::path::Path,
        _bytes: u64,
    ) -> BoxFuture<'s, Result<bool, Failure>> {
        self.0.lock().push(path.filename().unwrap().to_owned());
        std::future::ready(Ok(true)).boxed()
    }
}

#[tokio::test]
async fn only_what_no_recent_backup_needs_goes_to_a_cheaper_class() {
    let world = World::new().await;
    let mut segments = Vec::new();
    for id in 0..4 {
        segments.push(world.padded_segment(id + 1, 128 << 10).await);
    }
    // Each backup shares a segment with the next one.
    for (ms, both) in [10, 20, 30].into_iter().zip(segments.windows(2)) {
        let mut state = world.state(both.to_vec());
        state.ts = Timestamp::from_unix_ms(ms);
        let begun = world.location.begin(&format!("at-{ms}")).await.unwrap();
        let progress = Progress::new(None);
        let made = world
            .location
            .complete(&begun, &state, world.store(), &progress);
        made.await.unwrap();
    }
    let columns = |at: usize| segments[at].files[0].object.blake3.to_string();
    let moved = async |before_ms| {
        let class = Recorded::default();
        let progress = Progress::new(None);
        let count = world.location.transition(&class, before_ms, &progress);
        let count = count.await.unwrap();
        let moved = class.0.lock().clone();
        assert_eq!(count, moved.len() as u64);
        let found = (0..4).filter(|at| moved.contains(&columns(*at)));
        let found: Vec<usize> = found.collect();
        assert_eq!(found.len(), moved.len(), "small objects stay");
        found
    };
    assert!(moved(10).await.is_empty());
    assert_eq!(moved(11).await, [0]);
    assert_eq!(moved(1_000).await, [0, 1]);
    // Moving a damaged object would make it look repaired.
    let mut files = world.objects().into_iter();
    fs::write(
        files.find(|it| it.ends_with(columns(0))).unwrap(),
        vec![0; 200 << 10],
    )
    .unwrap();
    assert!(!world.damage("at-10").await.is_empty());
    assert_eq!(moved(1_000).await, [1]);
}

/// A bucket's client repeats a put whose answer is lost.
#[tokio::test]
async fn a_backup_that_finds_its_own_document_is_complete() {
    let world = World::new().await;
    let location = &world.location;
    let progress = Progress::new(None);
    let mut state = world.state(vec![world.segment(1).await]);
    let begun = location.begin("b").await.unwrap();
    for _ in 0..2 {
        let made = location.complete(&begun, &state, world.store(), &progress);
        made.await.unwrap();
    }
    state.ts = TS.next();
    let other = location.complete(&begun, &state, world.store(), &progress);
    assert_eq!(other.await.unwrap_err().code, Code::InvalidArgument);
}
