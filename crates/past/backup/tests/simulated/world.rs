//! Coordinators that take each other's place over one bucket, with collections and backups.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::StreamExt;
use holdfast_backup::{
    BackedUpState, ExportedCollection, OwnBackups, Placement, Progress, RestoreTarget,
};
use holdfast_meta::{
    Catalog, CollectionMeta, DEFAULT_DATABASE, MemoryStore, MetaStore, RestoredCollection,
    testing::new_collection,
};
use holdfast_storage::{
    CacheOptions, CommitError, FileEntry, Manifest, Manifests, NextManifest, SegmentEntry, Store,
    gc::{Collector, Now, Pins, Policy},
    paths,
    testing::FaultyStore,
};
use holdfast_types::{
    ChannelId, Epoch, Failure, FileRole, Lsn, ManifestVersion, Pk, Sector, SegmentId, ShardId,
    Timestamp,
};
use object_store::{ObjectStore, memory::InMemory, path::Path};

use crate::client::Client;

pub(crate) const GRACE: Duration = Duration::from_secs(3_600);
/// When everything begins, in Unix milliseconds.
const START_MS: i64 = 1_800_000_000_000;

/// The simulated state that outlives processes.
pub(crate) struct World {
    bucket: Arc<FaultyStore>,
    /// The time by the clock of the bucket.
    bucket_ms: u64,
    meta: Arc<dyn MetaStore>,
    cache: tempfile::TempDir,
    elapsed: Duration,
    names: u64,
}

/// A coordinator.
pub(crate) struct Process {
    pub(crate) client: Arc<Client>,
    pub(crate) target: RestoreTarget,
    pub(crate) own: Arc<OwnBackups>,
    pins: Pins,
    collector: Collector,
    /// How far the process's clock is ahead of the simulation's.
    ahead_ms: i64,
}

impl World {
    pub(crate) fn new(bucket_ahead_ms: i64) -> Self {
        let bucket = FaultyStore::new(Arc::new(InMemory::new()));
        let bucket_ms = (START_MS + bucket_ahead_ms).unsigned_abs();
        bucket.set_time(bucket_ms);
        Self {
            bucket,
            bucket_ms,
            meta: Arc::new(MemoryStore::new()),
            cache: tempfile::tempdir().unwrap(),
            elapsed: Duration::ZERO,
            names: 0,
        }
    }

    pub(crate) fn wait(&mut self, time: Duration) {
        self.elapsed += time;
        self.bucket_ms += u64::try_from(time.as_millis()).unwrap();
        self.bucket.set_time(self.bucket_ms);
    }

    /// Returns the number of objects below a folder of the bucket.
    pub(crate) async fn count(&self, folder: &str) -> usize {
        self.bucket.list(Some(&Path::from(folder))).count().await
    }

    /// Starts a coordinator. It removes what unfinished restores have left.
    pub(crate) async fn start(&mut self, ahead_ms: i64) -> Process {
        let client = Arc::<Client>::default();
        let bucket = FaultyStore::new(Arc::clone(&self.bucket) as _);
        bucket.set_rule(Arc::clone(&client) as _);
        let name = self.new_name();
        let folder = self.cache.path().join(name);
        let bytes_max = 1 << 20;
        let cache = CacheOptions { folder, bytes_max };
        let store = Arc::new(Store::new(bucket, &cache).unwrap());
        let catalog = Catalog::open(Arc::clone(&self.meta), Timestamp(1));
        let target = RestoreTarget {
            catalog: catalog.await.unwrap(),
            manifests: Arc::new(Manifests::new(Arc::clone(&self.meta), Arc::clone(&store))),
        };
        for id in target.catalog.unfinished_restores().await.unwrap() {
            target.give_up(id).await.unwrap();
        }
        let pins = Pins::default();
        let policy = Policy {
            grace: GRACE,
            version_age_max: GRACE,
            ..Policy::default()
        };
        Process {
            client,
            own: Arc::new(OwnBackups::new(store, pins.clone())),
            collector: Collector::new(Arc::clone(&target.manifests), pins.clone(), policy),
            target,
            pins,
            ahead_ms,
        }
    }

    pub(crate) fn new_name(&mut self) -> String {
        self.names += 1;
        format!("c{}", self.names)
    }

    /// The time by the clock of a process.
    fn now_ms(&self, process: &Process) -> u64 {
        let elapsed = i64::try_from(self.elapsed.as_millis()).unwrap();
        (START_MS + elapsed + process.ahead_ms).unsigned_abs()
    }

    pub(crate) fn now(&self, process: &Process) -> Timestamp {
        Timestamp::from_unix_ms(self.now_ms(process))
    }

    /// Looks for garbage once.
    pub(crate) async fn collect(&self, process: &mut Process) -> Result<(), Failure> {
        process.own.keep().await?;
        let now = Now {
            unix_ms: self.now_ms(process),
            monotonic: self.elapsed,
        };
        process.collector.run_once(now).await?;
        Ok(())
    }

    /// What a pass without a grace time does after [`OwnBackups::keep`].
    pub(crate) async fn collect_expedited(&self, process: &mut Process) {
        let now = Now {
            unix_ms: self.now_ms(process),
            monotonic: self.elapsed,
        };
        let dropped = process.collector.proven_drops().await.unwrap();
        let _none_arrives = process.own.keep_arrived().await.unwrap();
        let pass = process
            .collector
            .run_expedited(now, &dropped, Duration::ZERO);
        pass.await.unwrap();
    }
}

pub(crate) fn shard(meta: &CollectionMeta) -> ShardId {
    meta.shard_ids().next().unwrap()
}

impl Process {
    pub(crate) async fn create(&self, name: &str) -> Arc<CollectionMeta> {
        let new = new_collection(name);
        let catalog = &self.target.catalog;
        let made = catalog.create_collection(DEFAULT_DATABASE, &new, Timestamp(2));
        made.await.unwrap()
    }

    /// Adds a segment of this many rows, or replaces all others by it.
    pub(crate) async fn write(
        &self,
        meta: &CollectionMeta,
        rows: u64,
        replaces: bool,
        now: Timestamp,
    ) -> Result<(), Failure> {
        let id = SegmentId(self.target.catalog.allocate_ids(1).await?);
        let mut files = Vec::new();
        for role in [FileRole::Columns, FileRole::Keys, FileRole::Deletes] {
            let path = paths::segment_file(shard(meta), id, Epoch(1), 0, role);
            let bytes = Bytes::from(format!("{role} of segment {id}"));
            let object = self.target.manifests.store().put(&path, bytes).await?;
            files.push(FileEntry { role, object });
        }
        let segment = SegmentEntry {
            id,
            partition: meta.partitions[0].id,
            rows,
            bytes: files.iter().map(|file| file.object.size).sum(),
            saved_bytes: Vec::new(),
            min_ts: Timestamp(3),
            max_ts: Timestamp(4),
            bounds: holdfast_storage::StoredBounds::of_keys(Pk::Int(0), Pk::Int(9)),
            deletes_lsn: Lsn(0),
            deleted_rows: 0,
            files,
            indexes: Vec::new(),
            level: 0,
            clustering_run: None,
            mixed: Vec::new(),
            created: now,
            retired_at: None,
            sector: Sector::ROOT,
            first_delete: None,
            fields: Vec::new(),
            updates: None,
        };
        let manifests = &self.target.manifests;
        let committed = manifests.update(shard(meta), |before| {
            let mut next = before.map_or_else(|| NextManifest::empty(now), |m| m.next(now));
            if replaces {
                next.segments.clear();
            }
            next.segments.push(segment.clone());
            Ok::<_, CommitError>(Some(next))
        });
        committed.await?;
        Ok(())
    }

    /// Backs one collection up in its own store.
    pub(crate) async fn back_up(
        &self,
        name: &str,
        meta: &Arc<CollectionMeta>,
    ) -> Result<(), Failure> {
        let making = self.own.begin(name).await?;
        let current = self.target.manifests.current(shard(meta)).await?;
        let exported = current.map(|current| Manifest {
            version: ManifestVersion(1),
            previous: None,
            ..(*current).clone()
        });
        let pins = exported.iter().map(|manifest| self.pins.manifest(manifest));
        let pins = pins.collect();
        let state = BackedUpState {
            ts: Timestamp(1_000),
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
                meta: Arc::clone(meta),
                manifests: vec![exported],
            }],
        };
        let progress = Progress::new(None);
        let made = self.own.complete(making, &state, pins, &progress);
        made.await.map(drop)
    }

    /// Restores a backup as a new collection.
    pub(crate) async fn restore(
        &self,
        backup: &str,
        name: String,
        now: Timestamp,
    ) -> Result<Arc<CollectionMeta>, Failure> {
        let location = self.own.place().await?;
        let backup = location.read(backup).await?;
        let collection = &backup.collections[0];
        let plan = location.planner().await?.plan(&backup).await?;
        if let Some(problem) = plan.recovery.problem() {
            return Err(Failure::new(holdfast_types::Code::Corrupt, problem));
        }
        let paths = Vec::from_iter(plan.files.into_iter().map(|it| it.path));
        let _pin = self.pins.objects(paths);
        let placement = Placement {
            database: "default".to_owned(),
            name,
            shards: vec![(ChannelId(0), Lsn(7))],
            now,
        };
        let progress = Progress::new(None);
        let restored = location.restore(&backup, collection, &self.target, &placement, &progress);
        let restored = RestoredCollection {
            database: DEFAULT_DATABASE.to_owned(),
            meta: restored.await?,
            previous_name: None,
        };
        let catalog = &self.target.catalog;
        Ok(catalog.publish_restored(&restored, now).await?.meta)
    }

    /// The backups that are complete, with their rows. All of their objects must be there.
    pub(crate) async fn whole_backups(&self) -> BTreeMap<String, u64> {
        let location = self.own.place().await.unwrap();
        let mut found = BTreeMap::new();
        for name in location.names().await.unwrap().0 {
            let backup = location.read(&name).await.unwrap();
            let progress = Progress::new(None);
            let verified = location.verify(&backup, &progress).await.unwrap();
            assert_eq!(verified.damage, [""; 0], "backup {name}");
            found.insert(name, backup.collections[0].rows);
        }
        found
    }

    /// The rows of a collection, all of whose objects must be there.
    pub(crate) async fn rows(&self, meta: &CollectionMeta) -> u64 {
        let manifests = &self.target.manifests;
        let Some(current) = manifests.current(shard(meta)).await.unwrap() else {
            return 0;
        };
        for object in current.objects() {
            manifests.store().verify(object).await.unwrap();
        }
        current.segments.iter().map(|segment| segment.rows).sum()
    }
}
