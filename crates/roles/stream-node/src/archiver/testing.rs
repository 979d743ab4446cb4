//! A channel whose archiver and flushes a test runs step by step.

use std::{path::PathBuf, sync::Arc, time::Duration};

use arrow_array::{Int64Array, RecordBatch};
use futures::{StreamExt, TryStreamExt};
use holdfast_meta::{Catalog, MemoryStore, MetaStore};
use holdfast_node_api::write::{EncodedRows, WritePart, WriteRequest};
use holdfast_runtime::{CpuPool, MemoryBudget, SystemClock};
use holdfast_storage::timeline::Timeline;
use holdfast_storage::{Manifests, Mirror, MirroredStore, Store, archive::Archive};
use holdfast_types::{CollectionId, Lsn, ShardId, Timestamp, columns};
use holdfast_wal::{LocalWal, Wal, WalError};

use super::Archiver;
use crate::{
    Components, Options, channel::Channel, flush::Flusher, node::Node, take_over::take_over,
    testing::CHANNEL,
};

/// Rows of a write that takes more than a file of the log.
pub(super) const MANY: i64 = 10_000;

/// The owner of a channel.
pub(super) struct Owner {
    pub(super) dir: Arc<tempfile::TempDir>,
    pub(super) node: Arc<Node>,
    pub(super) channel: Arc<Channel>,
    archiver: Option<Arc<Archiver>>,
}

/// A log of small files in a folder of `dir`.
pub(super) fn log(dir: &tempfile::TempDir, folder: &str) -> Arc<LocalWal> {
    let options = holdfast_wal::local::Options {
        segment_bytes: 64 << 10,
        reserve_bytes: 0,
        ..Default::default()
    };
    Arc::new(LocalWal::open(dir.path().join(folder), options).unwrap())
}

impl Owner {
    /// Starts the first owner, with empty stores.
    pub(super) async fn start(archive: bool) -> Self {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        let store = Arc::new(Store::open_local(&dir.path().join("objects")).unwrap());
        let mirrored = MirroredStore::new(Arc::new(MemoryStore::new()));
        let mirror = Mirror::new(Arc::clone(&store));
        mirrored.attach(mirror).await.unwrap();
        let meta: Arc<dyn MetaStore> = Arc::new(mirrored.clone());
        let catalog = Catalog::open(Arc::clone(&meta), Timestamp(1)).await;
        mirrored.copy_all().await.unwrap();
        let components = Components {
            catalog: catalog.unwrap(),
            wal: log(&dir, "log"),
            manifests: Arc::new(Manifests::new(Arc::clone(&meta), Arc::clone(&store))),
            meta,
            store,
            clock: Arc::new(SystemClock::new()),
            pool: CpuPool::new(1).unwrap(),
            budget: MemoryBudget::new(64 << 20),
            dead_rows_retention: None,
        };
        Self::open(dir, &components, archive).await
    }

    /// Starts the next owner of the same channel.
    pub(super) async fn successor(&self) -> Self {
        Self::open(Arc::clone(&self.dir), &self.node.components, true).await
    }

    pub(super) async fn open(
        dir: Arc<tempfile::TempDir>,
        components: &Components,
        archive: bool,
    ) -> Self {
        let options = Options {
            archive,
            linger: Duration::ZERO,
            ..Options::default()
        };
        let node = Node::new("test", &options, components);
        let opened = take_over(CHANNEL, &node, &mut None).await;
        let channel = opened.map_err(|failed| failed.failure).unwrap().channel;
        Self {
            archiver: Archiver::new(&channel),
            dir,
            node,
            channel,
        }
    }

    pub(super) fn archiver(&self) -> &Archiver {
        self.archiver.as_ref().unwrap()
    }

    pub(super) fn archive(&self) -> Archive {
        Archive::new(
            Arc::clone(&self.node.components.store),
            Timeline::anonymous(0),
            CHANNEL,
        )
    }

    /// The first folder of the archive's files.
    pub(super) fn folder(&self) -> PathBuf {
        let folder = format!("objects/archive/0/0000000000.{:020}", 1);
        self.dir.path().join(folder)
    }

    /// The names of the archive's objects, in order.
    pub(super) fn objects(&self) -> Vec<String> {
        let entries = |folder| std::fs::read_dir(folder).into_iter().flatten().flatten();
        let mut names = Vec::new();
        for top in entries(self.dir.path().join("objects/archive/0")) {
            if top.path().is_dir() {
                names.extend(entries(top.path()).map(|file| file.file_name()));
            } else {
                names.push(top.file_name());
            }
        }
        let names = names.iter().map(|name| name.to_str().unwrap());
        let names = names.map(|name| name.trim_start_matches("0000000000.").to_owned());
        let mut names: Vec<String> = names.collect();
        names.sort();
        names
    }

    /// Writes one record with this many rows, and returns its timestamp.
    pub(super) async fn write(&self, collection: CollectionId, rows: i64) -> Timestamp {
        let catalog = self.node.components.catalog.snapshot();
        let meta = catalog.collection(collection).unwrap();
        let keys = Arc::new(Int64Array::from_iter_values(0..rows));
        let batch = RecordBatch::try_new(columns::row_schema(&meta.schema), vec![keys]).unwrap();
        let part = WritePart {
            shard: 0,
            partition: meta.partitions[0].id,
            rows: Some(EncodedRows::encode(batch).unwrap()),
            deletes: None,
            updates: None,
        };
        let write = WriteRequest {
            name: None,
            collection,
            unchanged_since: None,
            keeps_partition_keys: false,
            request: None,
            parts: vec![part],
        };
        self.channel.write(write, None).await.unwrap().ts
    }

    /// Flushes a collection, which takes one record.
    pub(super) async fn flush(&self, collection: CollectionId) {
        let shard = self.channel.state.shard(ShardId {
            collection,
            index: 0,
        });
        self.flusher().flush(&shard.unwrap()).await.unwrap();
    }

    pub(super) fn flusher(&self) -> Flusher {
        Flusher::new(Arc::clone(&self.channel))
    }

    /// Trims the log as far as the owner allows. Returns its first record.
    pub(super) async fn trim(&self) -> Lsn {
        self.flusher().maintain().await;
        match self.node.components.wal.tail(CHANNEL, Lsn(1)).await {
            Err(WalError::Trimmed { first }) => first,
            other => other.map(|_| Lsn(1)).unwrap(),
        }
    }

    /// The positions and bytes of the archived records from `from` on.
    pub(super) async fn archived(&self, from: Lsn) -> Vec<(Lsn, bytes::Bytes)> {
        let records = self.archive().read(from).try_concat().await.unwrap();
        records.into_iter().map(|r| (r.lsn, r.payload)).collect()
    }
}

/// The positions and bytes of a log's records from `from` on.
pub(super) async fn logged(wal: &dyn Wal, from: Lsn) -> Vec<(Lsn, bytes::Bytes)> {
    let count = wal.committed(CHANNEL).await.unwrap().next().0 - from.0;
    let entries = wal.tail(CHANNEL, from).await.unwrap().take(count as usize);
    let entries = entries.map_ok(|entry| (entry.lsn, entry.payload));
    entries.try_collect().await.unwrap()
}
