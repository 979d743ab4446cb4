//! From the entries of a manifest to open segments.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta::CollectionMeta;
use holdfast_runtime::CpuPool;
use holdfast_segment::{DamagedSegment, SealedSegment};
use holdfast_storage::{Manifest, SegmentEntry, Store};
use holdfast_types::{Failure, IndexId};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::view::OpenSegment;

/// Number of segments whose files are fetched concurrently.
const AT_ONCE: usize = 16;

/// Opens segments.
#[derive(Clone)]
pub(crate) struct Loader {
    pub(crate) store: Arc<Store>,
    pub(crate) pool: Arc<CpuPool>,
    /// One permit for each MiB of files that may be opened at the same time, over all shards.
    room: Arc<Semaphore>,
    room_mib: u32,
}

impl Loader {
    /// Opening reads a file, checks its blocks, and hashes it. Only the first pass needs the disk if
    /// the files that are being opened fit into the page cache. That is about as large as the memory
    /// budget, and they get half of it.
    pub(crate) fn new(store: Arc<Store>, pool: Arc<CpuPool>, memory_budget: u64) -> Self {
        let room_mib = u32::try_from((memory_budget / 2) >> 20).unwrap_or(u32::MAX);
        Self {
            store,
            pool,
            room: Arc::new(Semaphore::new(room_mib as usize)),
            room_mib,
        }
    }

    /// Opens segments of a manifest, and applies the deletes that it covers.
    pub(crate) async fn open(
        &self,
        manifest: &Manifest,
        entries: Vec<SegmentEntry>,
        meta: &Arc<CollectionMeta>,
    ) -> Result<Vec<OpenSegment>, Failure> {
        let opened: Vec<OpenSegment> = stream::iter(entries)
            .map(|entry| self.clone().open_one(entry, Arc::clone(meta)))
            .buffer_unordered(AT_ONCE)
            .try_collect()
            .await?;
        let targets: Vec<_> = opened
            .iter()
            .map(|s| (s.entry.deletes_lsn, Arc::clone(&s.segment)))
            .collect();
        let logs = &manifest.delete_logs;
        holdfast_scan::apply_delete_logs(&self.store, &self.pool, logs, &targets).await?;
        Ok(opened)
    }

    /// The segment with the indexes that `entry` lists. It shares rows and deletes with the one it
    /// replaces.
    pub(crate) async fn reopen(
        &self,
        open: &Arc<OpenSegment>,
        entry: &SegmentEntry,
        meta: &CollectionMeta,
    ) -> Result<OpenSegment, Failure> {
        let has = &open.entry.indexes;
        let mut wanted = entry.clone();
        wanted
            .indexes
            .retain(|i| !has.iter().any(|h| (h.index, h.build) == (i.index, i.build)));
        let _room = self.room_for(index_bytes(&wanted)).await;
        let (fresh, mapped) = holdfast_scan::index_files(&self.store, &wanted, meta)
            .await?
            .into_parts();
        let gone: Vec<IndexId> = has
            .iter()
            .map(|i| i.index)
            .filter(|id| entry.indexes.iter().all(|i| i.index != *id))
            .collect();
        let from = Arc::clone(open);
        let segment = self
            .pool
            .run(move || {
                let mut segment: Option<SealedSegment> = None;
                for id in gone {
                    segment = Some(segment.as_ref().unwrap_or(&from.segment).without_index(id));
                }
                for file in fresh {
                    segment = Some(segment.as_ref().unwrap_or(&from.segment).with_index(file)?);
                }
                Ok::<_, DamagedSegment>(segment.map_or_else(|| Arc::clone(&from.segment), Arc::new))
            })
            .await??;
        self.pool.run(move || mapped.check()).await??;
        Ok(OpenSegment {
            entry: entry.clone(),
            schema_version: open.schema_version,
            segment,
        })
    }

    async fn open_one(
        self,
        entry: SegmentEntry,
        meta: Arc<CollectionMeta>,
    ) -> Result<OpenSegment, Failure> {
        let _room = self.room_for(entry.bytes + index_bytes(&entry)).await;
        let indexes = holdfast_scan::index_files(&self.store, &entry, &meta).await?;
        let segment =
            holdfast_scan::open_segment(&self.store, &self.pool, &entry, &meta, indexes).await?;
        Ok(OpenSegment {
            entry,
            schema_version: meta.schema.version,
            segment,
        })
    }

    /// Waits until files of this size may be opened. Less than a MiB never waits, and more than
    /// there is room for is opened alone.
    async fn room_for(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        let mib = u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
        match mib.min(self.room_mib) {
            0 => None,
            // The semaphore is never closed.
            mib => self.room.acquire_many(mib).await.ok(),
        }
    }
}

fn index_bytes(entry: &SegmentEntry) -> u64 {
    entry.indexes.iter().map(|index| index.object.size).sum()
}
