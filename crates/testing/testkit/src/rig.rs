//! Roles that start, crash and start again over the same directories.

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use holdfast_meta::{
    Catalog, CollectionMeta, FormatLevel, MemoryStore, MetaStore, keys, testing::FaultyMetaStore,
};
use holdfast_node_api::{
    QueryNode, StreamNode, Worker,
    worker::{CompactionJob, IndexJob},
    write::{WritePart, WriteRequest},
};
use holdfast_query_node::QueryNodeService;
use holdfast_runtime::{Clock, CpuPool, MemoryBudget, Shutdown, SystemClock};
use holdfast_storage::{Manifest, Manifests, Store, testing::FaultyStore};
use holdfast_stream_node::StreamNodeService;
use holdfast_types::{
    ChannelId, CollectionId, Epoch, Failure, PartitionId, PkList, SegmentId, ShardId, Timestamp,
};
use holdfast_wal::{LocalWal, Wal, WalError};
use holdfast_worker::WorkerService;
use tempfile::TempDir;

use crate::{FailingLog, Fleet, Settings, rows};

mod stores;

/// Directories and a metadata store that outlive the roles over them.
pub struct Rig {
    dir: TempDir,
    meta: Arc<FaultyMetaStore>,
    /// Settings for the next start.
    pub settings: Settings,
    collection: Option<CollectionId>,
    nodes: Option<Nodes>,
}

/// Running roles.
pub struct Nodes {
    /// The collections.
    pub catalog: Arc<Catalog>,
    /// The catalogs of the standbys, which follow `catalog`.
    pub standby_catalogs: Vec<Arc<Catalog>>,
    /// The log.
    pub wal: Arc<FailingLog>,
    /// Injects faults into the object store.
    pub faulty: Arc<FaultyStore>,
    /// Injects faults into the metadata store.
    pub meta: Arc<FaultyMetaStore>,
    /// Manifests.
    pub manifests: Arc<Manifests>,
    /// The threads on which reads are merged.
    pub pool: Arc<CpuPool>,
    /// The memory budget.
    pub budget: Arc<MemoryBudget>,
    /// The stream-node that owns the channels at the start.
    pub streams: Arc<StreamNodeService>,
    /// All stream-nodes. Calls go to the owner of the channels.
    pub fleet: Fleet,
    /// The query-node.
    pub queries: Arc<QueryNodeService>,
    /// Answers reads of flushed segments. It is `queries`, unless a test replaces it.
    pub reads: Arc<dyn QueryNode>,
    /// What another query-node can be built from.
    pub query_components: holdfast_query_node::Components,
    /// Builds indexes and merges segments.
    pub worker: WorkerService,
    /// The collection.
    pub collection: CollectionId,
    shutdown: Shutdown,
}

impl Deref for Rig {
    type Target = Nodes;

    fn deref(&self) -> &Nodes {
        self.nodes.as_ref().expect("the nodes are started")
    }
}

impl DerefMut for Rig {
    fn deref_mut(&mut self) -> &mut Nodes {
        self.nodes.as_mut().expect("the nodes are started")
    }
}

impl Rig {
    /// Starts all roles over an empty directory, with one loaded collection.
    ///
    /// # Panics
    /// If the roles don't start.
    pub async fn new(settings: Settings) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let meta = FaultyMetaStore::new(Arc::new(MemoryStore::new()));
        let id = FormatLevel::NEWEST.cluster_id_value([7; 16]);
        let identity = FormatLevel::for_new_store().put(keys::CLUSTER_ID, id);
        meta.txn(identity)
            .await
            .map(drop)
            .expect("the store is new");
        let mut rig = Self {
            dir,
            meta,
            settings,
            collection: None,
            nodes: None,
        };
        rig.start().await;
        rig
    }

    /// Stops the roles without closing anything, and starts new ones over what they left.
    ///
    /// # Panics
    /// If the roles don't start.
    pub async fn crash(&mut self) {
        self.stop().await;
        self.start().await;
    }

    /// Stops the roles without closing anything.
    ///
    /// # Panics
    /// If a task does not end.
    pub async fn stop(&mut self) {
        let Some(nodes) = self.nodes.take() else {
            return;
        };
        nodes.shutdown.trigger();
        assert!(
            nodes.shutdown.drained(Duration::from_secs(20)).await,
            "a task does not end"
        );
    }

    /// Starts the roles over the existing directories and metadata.
    ///
    /// # Panics
    /// If the roles don't start.
    pub async fn start(&mut self) {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let meta: Arc<dyn MetaStore> = Arc::clone(&self.meta) as _;
        let now = Timestamp::from_unix_ms(clock.unix_ms());
        let catalog = Catalog::open(Arc::clone(&meta), now)
            .await
            .expect("the catalog opens");
        let collection = match self.collection {
            Some(id) => id,
            None => self.settings.create(&catalog, now).await,
        };
        self.collection = Some(collection);
        let wal = FailingLog::new(self.open_wal().await);
        let (store, faulty) = self.open_store();
        let manifests = Arc::new(Manifests::new(Arc::clone(&meta), Arc::clone(&store)));
        let cached = match self.settings.cache_bytes {
            Some(bytes_max) => self.remote_store(&faulty, "cache", bytes_max),
            None => Arc::clone(&store),
        };
        let pool = CpuPool::new(2).expect("a pool");
        let budget = MemoryBudget::new(self.settings.budget);
        let shutdown = Shutdown::new();
        let channels: Vec<ChannelId> = (0..self.settings.channels).map(ChannelId).collect();
        let clock_of = |node| Arc::clone(self.settings.stream_clocks.get(node).unwrap_or(&clock));
        let components = holdfast_stream_node::Components {
            dead_rows_retention: None,
            meta: Arc::clone(&meta),
            catalog: Arc::clone(&catalog),
            wal: Arc::clone(&wal) as _,
            store: Arc::clone(&cached),
            manifests: Arc::clone(&manifests),
            clock: clock_of(0_usize),
            pool: Arc::clone(&pool),
            budget: Arc::clone(&budget),
        };
        let streams = StreamNodeService::open(
            &channels,
            "test",
            &self.settings.stream,
            &components,
            &shutdown,
        )
        .await
        .expect("the stream-node opens");
        let mut fleet = vec![Arc::new(streams)];
        let mut standby_catalogs = Vec::new();
        for n in 0..self.settings.standbys {
            // A standby has its own catalog, like another process that shares only the stores.
            let catalog = Catalog::open(Arc::clone(&meta), now).await;
            let store = Store::open_local(&self.dir.path().join("objects"));
            let store = Arc::new(store.expect("the store opens"));
            let components = holdfast_stream_node::Components {
                catalog: catalog.expect("the catalog opens"),
                manifests: Arc::new(Manifests::new(Arc::clone(&meta), Arc::clone(&store))),
                store,
                clock: clock_of(n + 1),
                budget: MemoryBudget::new(self.settings.budget),
                ..components.clone()
            };
            standby_catalogs.push(Arc::clone(&components.catalog));
            let name = format!("standby-{n}");
            let standby =
                StreamNodeService::new(&name, &self.settings.stream, &components, &shutdown);
            for channel in &channels {
                standby.stand_by(*channel).await;
            }
            fleet.push(Arc::new(standby));
        }
        let streams = Arc::clone(&fleet[0]);
        let components = holdfast_query_node::Components {
            index_rows_min: None,
            catalog: Arc::clone(&catalog),
            wal: Arc::clone(&wal) as _,
            store: Arc::clone(&store),
            manifests: Arc::clone(&manifests),
            clock: Arc::clone(&clock),
            pool: Arc::clone(&pool),
            budget: Arc::clone(&budget),
        };
        let queries = Arc::new(QueryNodeService::new(
            self.settings.query.clone(),
            components.clone(),
            shutdown.clone(),
        ));
        let epoch = holdfast_meta::claim_epoch(&*meta, "test/worker", "test")
            .await
            .expect("an epoch");
        let worker = holdfast_worker::Components {
            catalog: Arc::clone(&catalog),
            store: cached,
            manifests: Arc::clone(&manifests),
            clock,
            pool: Arc::clone(&pool),
            budget: Arc::clone(&budget),
            epoch: Epoch(epoch.0),
        };
        let worker = WorkerService::new(self.settings.worker.clone(), worker);
        queries
            .load(collection)
            .await
            .expect("the collection exists");
        self.nodes = Some(Nodes {
            catalog,
            standby_catalogs,
            wal,
            faulty,
            meta: Arc::clone(&self.meta),
            manifests,
            pool,
            budget,
            streams,
            reads: Arc::clone(&queries) as _,
            fleet: Fleet::new(fleet, channels),
            queries,
            query_components: components,
            worker,
            collection,
            shutdown,
        });
    }

    /// The folder of the object store.
    #[must_use]
    pub fn objects(&self) -> PathBuf {
        self.dir.path().join("objects")
    }

    /// Makes another collection the one that reads and writes are about.
    pub fn switch_to(&mut self, collection: CollectionId) {
        self.collection = Some(collection);
        if let Some(nodes) = &mut self.nodes {
            nodes.collection = collection;
        }
    }

    async fn open_wal(&self) -> Arc<dyn Wal> {
        let path = self.dir.path().join("log");
        for _ in 0..12_000 {
            match LocalWal::open(&path, self.settings.wal.clone()) {
                Ok(wal) => return Arc::new(wal),
                // A task of the stopped roles may still hold the lock.
                Err(WalError::Locked { .. }) => tokio::time::sleep(Duration::from_millis(5)).await,
                Err(error) => panic!("the log does not open: {error}"),
            }
        }
        panic!("the log stays locked");
    }
}

impl Nodes {
    /// The collection's definition.
    ///
    /// # Panics
    /// If the collection was dropped.
    #[must_use]
    pub fn meta(&self) -> Arc<CollectionMeta> {
        Arc::clone(
            self.catalog
                .snapshot()
                .collection(self.collection)
                .expect("the collection exists"),
        )
    }

    /// The shard of a key.
    #[must_use]
    pub fn shard_of(&self, key: i64) -> u32 {
        let meta = self.meta();
        meta.shard_of(&rows::pk(&meta.schema, key))
    }

    /// The partition of a key, by the number of partitions at the start.
    fn partition_of(&self, meta: &CollectionMeta, key: i64, of: i64) -> Option<PartitionId> {
        let name = format!("p{}", key.rem_euclid(of));
        meta.partition(&name).map(|p| p.id)
    }

    /// Writes rows, with `delete_first` like an upsert. All parts of the write must be on one
    /// channel.
    ///
    /// # Errors
    /// Fails with the stream-node's error.
    pub async fn put(
        &self,
        rows: &[(i64, i64)],
        partitions: i64,
        delete_first: bool,
    ) -> Result<Timestamp, Failure> {
        self.put_unless(rows, partitions, delete_first, None).await
    }

    /// Like [`Self::put`], but fails if one of the keys was written after `unchanged_since`.
    ///
    /// # Errors
    /// Fails with the stream-node's error.
    pub async fn put_unless(
        &self,
        rows: &[(i64, i64)],
        partitions: i64,
        delete_first: bool,
        unchanged_since: Option<Timestamp>,
    ) -> Result<Timestamp, Failure> {
        let request = WriteRequest {
            unchanged_since,
            ..self.request(rows, partitions, delete_first)?
        };
        Ok(self.fleet.write(request).await?.ts)
    }

    /// Writes rows of one shard as segments, like a large import.
    ///
    /// # Errors
    /// Fails with the stream-node's error.
    pub async fn import(&self, rows: &[(i64, i64)], partitions: i64) -> Result<Timestamp, Failure> {
        let request = self.request(rows, partitions, false)?;
        Ok(self.fleet.write_segments(request).await?.ts)
    }

    fn request(
        &self,
        rows: &[(i64, i64)],
        partitions: i64,
        delete_first: bool,
    ) -> Result<WriteRequest, Failure> {
        let meta = self.meta();
        let mut of: BTreeMap<(u32, PartitionId), Vec<(i64, i64)>> = BTreeMap::new();
        for row in rows {
            let partition = self
                .partition_of(&meta, row.0, partitions)
                .ok_or_else(|| Failure::invalid("the partition of a row was dropped"))?;
            of.entry((self.shard_of(row.0), partition))
                .or_default()
                .push(*row);
        }
        let parts = of
            .into_iter()
            .map(|((shard, partition), rows)| WritePart {
                shard,
                partition,
                deletes: delete_first.then(|| {
                    rows.iter()
                        .map(|(key, _)| rows::pk(&meta.schema, *key))
                        .collect()
                }),
                rows: Some(rows::batch(&meta.schema, &rows)),
                updates: None,
            })
            .collect();
        Ok(WriteRequest {
            name: None,
            collection: self.collection,
            unchanged_since: None,
            keeps_partition_keys: false,
            request: None,
            parts,
        })
    }

    /// Deletes keys.
    ///
    /// # Errors
    /// Fails with the stream-node's error.
    pub async fn delete(&self, keys: &[i64]) -> Result<Timestamp, Failure> {
        let meta = self.meta();
        let mut of: BTreeMap<u32, Vec<i64>> = BTreeMap::new();
        for key in keys {
            of.entry(self.shard_of(*key)).or_default().push(*key);
        }
        let partition = meta.partitions[0].id;
        let parts = of
            .into_iter()
            .map(|(shard, keys)| WritePart {
                shard,
                partition,
                rows: None,
                deletes: Some(
                    keys.into_iter()
                        .map(|key| rows::pk(&meta.schema, key))
                        .collect::<PkList>(),
                ),
                updates: None,
            })
            .collect();
        let request = WriteRequest {
            name: None,
            collection: self.collection,
            unchanged_since: None,
            keeps_partition_keys: false,
            request: None,
            parts,
        };
        Ok(self.fleet.write(request).await?.ts)
    }

    /// Flushes the collection.
    ///
    /// # Errors
    /// Fails with the stream-node's error.
    pub async fn flush(&self) -> Result<(), Failure> {
        self.fleet.flush(self.collection.into()).await.map(drop)
    }

    /// The newest manifest of each shard that has one.
    ///
    /// # Panics
    /// If a manifest can't be read.
    pub async fn newest(&self) -> Vec<Arc<Manifest>> {
        let mut found = Vec::new();
        for shard in self.meta().shard_ids() {
            found.extend(
                self.manifests
                    .current(shard)
                    .await
                    .expect("a manifest that can be read"),
            );
        }
        found
    }

    /// Merges all segments of each shard and partition.
    ///
    /// # Errors
    /// Fails with the worker's error.
    pub async fn compact(&self, drop_deleted_before: Timestamp) -> Result<(), Failure> {
        for manifest in self.newest().await {
            let mut of: BTreeMap<PartitionId, Vec<SegmentId>> = BTreeMap::new();
            for segment in &manifest.segments {
                of.entry(segment.partition).or_default().push(segment.id);
            }
            for sources in of.into_values() {
                let job = CompactionJob {
                    shard: manifest.shard,
                    sources,
                    drop_deleted_before,
                    expired_before: None,
                    parts: 1,
                    retires_sources: false,
                    division: None,
                    only_folds_updates: false,
                };
                self.worker.compact(job).await?;
            }
        }
        Ok(())
    }

    /// Folds the delete logs of each shard into its segments.
    ///
    /// # Errors
    /// Fails with the worker's error.
    pub async fn fold_delete_logs(&self) -> Result<(), Failure> {
        for shard in self.meta().shard_ids() {
            let job = CompactionJob {
                shard,
                sources: Vec::new(),
                drop_deleted_before: Timestamp::ZERO,
                expired_before: None,
                parts: 1,
                retires_sources: false,
                division: None,
                only_folds_updates: false,
            };
            self.worker.compact(job).await?;
        }
        Ok(())
    }

    /// Builds every index of every segment.
    ///
    /// # Errors
    /// Fails with the worker's error.
    pub async fn build_indexes(&self) -> Result<(), Failure> {
        for manifest in self.newest().await {
            for segment in &manifest.segments {
                for index in &self.meta().indexes {
                    let job = IndexJob {
                        shard: manifest.shard,
                        segment: segment.id,
                        index: index.id,
                        kind: None,
                    };
                    self.worker.build_index(job).await?;
                }
            }
        }
        Ok(())
    }

    /// Drops a partition like the coordinator.
    ///
    /// # Errors
    /// Fails with the error of the catalog or the stream-node.
    pub async fn drop_partition(&self, name: &str) -> Result<(), Failure> {
        let id = self
            .meta()
            .partition(name)
            .map(|p| p.id)
            .ok_or_else(|| Failure::invalid("no such partition"))?;
        self.catalog
            .update_collection(self.collection, None, |meta| {
                let mut meta = meta.clone();
                meta.partitions.retain(|p| p.id != id);
                Ok(meta)
            })
            .await?;
        self.streams
            .drop_partition(self.collection.into(), id)
            .await
    }

    /// The first shard.
    #[must_use]
    pub fn first_shard(&self) -> ShardId {
        ShardId {
            collection: self.collection,
            index: 0,
        }
    }
}
