//! From the entries of a manifest to open segments.

use std::{collections::BTreeSet, sync::Arc};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta::CollectionMeta;
use holdfast_runtime::CpuPool;
use holdfast_scan::{CancelOnDrop, IndexFiles, check_intact, within_budget};
use holdfast_segment::{IndexBuild, SealedSegment, SegmentError};
use holdfast_storage::{Manifest, Prefetcher, SegmentEntry, Store};
use holdfast_types::{Failure, FieldId, FileRole, IndexId, ManifestVersion};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::{
    opening::Purpose,
    room::{Share, room_bytes},
    view::{Extent, FilePin, OpenSegment},
};

/// Number of segments whose files are fetched concurrently.
pub(crate) const AT_ONCE: usize = 16;
/// Replaces [`AT_ONCE`] for a read that opens segments by ranges, which mostly waits for small
/// requests.
pub(crate) const AT_ONCE_BY_RANGES: usize = 128;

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
    /// Creates a loader that opens at most half of `memory_budget` in files at a time. Opening
    /// hashes a file, and then validates it unless it has only vectors. The second pass needs no
    /// disk if the files fit into the page cache, which is about as large as the budget.
    pub(crate) fn new(store: Arc<Store>, pool: Arc<CpuPool>, memory_budget: u64) -> Self {
        let room_mib = u32::try_from((memory_budget / 2) >> 20).unwrap_or(u32::MAX);
        Self {
            store,
            pool,
            room: Arc::new(Semaphore::new(room_mib as usize)),
            room_mib,
        }
    }

    /// Whether segments can be opened without fetching all their files. Local ones need no fetching.
    pub(crate) fn reads_by_ranges(&self) -> bool {
        self.store.cache_bytes_max().is_some()
    }

    /// The cache space that [`Self::open`] needs for a segment.
    pub(crate) fn bytes_to_open(
        &self,
        entry: &SegmentEntry,
        meta: &CollectionMeta,
        extent: &Extent,
    ) -> u64 {
        let smaller = self.without_oversized_graphs(entry, meta, extent);
        pinned_bytes(smaller.as_ref().unwrap_or(entry), meta, extent)
    }

    /// The entry without its graphs, if the cache can never hold them with their vectors. A search
    /// then compares all vectors, which it reads by ranges.
    fn without_oversized_graphs(
        &self,
        entry: &SegmentEntry,
        meta: &CollectionMeta,
        extent: &Extent,
    ) -> Option<SegmentEntry> {
        let room = room_bytes(self.store.cache_bytes_max());
        if *extent == Extent::Whole || pinned_bytes(entry, meta, extent) <= room {
            return None;
        }
        let mut smaller = entry.clone();
        smaller.indexes.retain(|index| {
            let build = holdfast_scan::build_of_file(index, meta);
            !matches!(build, Ok(Some(IndexBuild::Hnsw { .. })))
        });
        Some(smaller)
    }

    /// Opens segments of a manifest, and applies the deletes that it covers. `pin` holds the cache
    /// space for all of them.
    pub(crate) async fn open(
        &self,
        manifest: &Manifest,
        entries: Vec<(SegmentEntry, Extent)>,
        meta: &Arc<CollectionMeta>,
        mut pin: Share,
        purpose: Purpose,
    ) -> Result<Vec<OpenSegment>, Failure> {
        let at_once = if purpose == Purpose::Read && self.reads_by_ranges() {
            AT_ONCE_BY_RANGES
        } else {
            AT_ONCE
        };
        let mut opening = Vec::with_capacity(entries.len());
        for (entry, extent) in entries {
            let loader = self.clone();
            let meta = Arc::clone(meta);
            let pin = pin.split(self.bytes_to_open(&entry, &meta, &extent));
            opening.push(Box::pin(loader.open_one(
                entry,
                manifest.version,
                extent,
                meta,
                pin,
                purpose,
            )));
        }
        let opened: Vec<OpenSegment> = stream::iter(opening)
            .buffer_unordered(at_once)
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

    /// Reopens a whole segment with the indexes that `entry` lists, sharing rows and deletes with
    /// `open`. `pin` holds the cache space for the [new indexes](with_new_indexes).
    pub(crate) async fn reopen(
        &self,
        open: &Arc<OpenSegment>,
        entry: &SegmentEntry,
        version: ManifestVersion,
        meta: &CollectionMeta,
        mut pin: Share,
    ) -> Result<OpenSegment, Failure> {
        let has = &open.entry.indexes;
        let wanted = with_new_indexes(open, entry);
        let _room = self.room_for(index_bytes(&wanted)).await;
        let gone: Vec<IndexId> = has
            .iter()
            .map(|i| i.index)
            .filter(|id| entry.indexes.iter().all(|i| i.index != *id))
            .collect();
        let mut segment = Arc::clone(&open.segment);
        for id in gone {
            segment = Arc::new(segment.without_index(id));
        }
        let segment = self.add_indexes(segment, &wanted, meta).await?;
        self.derive_blocks(&segment).await?;
        let mut pins = open.pins.clone();
        pins.retain(|(of, _)| {
            of.is_none_or(|of| entry.indexes.iter().any(|i| (i.index, i.build) == of))
        });
        pins.extend(pins_of_indexes(&wanted, &mut pin));
        Ok(OpenSegment {
            entry: entry.clone(),
            version,
            schema_version: open.schema_version,
            segment,
            extent: Extent::Whole,
            pins,
        })
    }

    /// The segment with the indexes that `entry` lists, besides its own.
    async fn add_indexes(
        &self,
        mut segment: Arc<SealedSegment>,
        entry: &SegmentEntry,
        meta: &CollectionMeta,
    ) -> Result<Arc<SealedSegment>, Failure> {
        let files = holdfast_scan::index_files(&self.store, entry, meta).await?;
        let (files, mapped) = files.into_parts();
        if files.is_empty() {
            return Ok(segment);
        }
        let add = move || {
            let prefetcher = Prefetcher::default();
            for file in files {
                let indexed = segment.with_index_prefetching(file, &|it| prefetcher.prefetch(it));
                segment = Arc::new(indexed?);
            }
            mapped.check()?;
            Ok::<_, Failure>(segment)
        };
        self.pool.run(add).await?
    }

    /// Derives the blocks of a segment's graphs, so that its first searches are as fast as later ones.
    async fn derive_blocks(&self, segment: &Arc<SealedSegment>) -> Result<(), Failure> {
        if !segment.are_blocks_due() {
            return Ok(());
        }
        let cancel = CancelOnDrop::new();
        let flag = within_budget(&self.pool, cancel.flag());
        let segment = Arc::clone(segment);
        let derive = move || match segment.derive_blocks(&flag) {
            // Other work has needed the memory. Searches ask for the blocks again.
            Ok(()) | Err(SegmentError::Cancelled) => check_intact(&segment),
            Err(error) => Err(error.into()),
        };
        self.pool.run_parallel(derive).await?
    }

    async fn open_one(
        self,
        entry: SegmentEntry,
        version: ManifestVersion,
        extent: Extent,
        meta: Arc<CollectionMeta>,
        mut pin: Share,
        purpose: Purpose,
    ) -> Result<OpenSegment, Failure> {
        let store = &*self.store;
        let pool = &*self.pool;
        let segment = match &extent {
            Extent::Whole => {
                let _room = self.room_for(pin.bytes()).await;
                // Indexes last, so that vectors do not push them out of the page cache.
                let bare =
                    holdfast_scan::open_segment(store, pool, &entry, &meta, IndexFiles::default());
                self.add_indexes(bare.await?, &entry, &meta).await?
            }
            Extent::Ranges { columns, indexes } => {
                let fields = indexed_fields(&meta, indexes);
                let smaller = self.without_oversized_graphs(&entry, &meta, &extent);
                if smaller.is_some() {
                    tracing::warn!(
                        collection = meta.name, segment = %entry.id,
                        "a segment's graph and vectors are larger than the local cache, so searches \
                         compare all its vectors; raise store.cache_bytes_max, or use an IVF index"
                    );
                }
                let usable = smaller.as_ref().unwrap_or(&entry);
                let opened =
                    holdfast_scan::open_by_ranges(store, pool, usable, &meta, Some(&fields));
                let segment = opened.await?;
                if purpose == Purpose::WarmUp {
                    let [columns, indexes] =
                        [columns, indexes].map(|fields| Vec::from_iter(fields.iter().copied()));
                    holdfast_scan::prewarm(pool, &segment, &columns, &indexes).await?;
                }
                segment
            }
        };
        // A read does not wait for blocks, which are derived in the background once it searches.
        if purpose == Purpose::WarmUp {
            self.derive_blocks(&segment).await?;
        }
        let mut pins = pins_of_indexes(&entry, &mut pin);
        pins.push((None, Arc::new(pin)));
        Ok(OpenSegment {
            entry,
            version,
            schema_version: meta.schema.version,
            segment,
            extent,
            pins,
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

/// Splits each index file's cache space off `pin`, so that it is freed when that file is replaced.
fn pins_of_indexes(entry: &SegmentEntry, pin: &mut Share) -> Vec<FilePin> {
    let indexes = entry.indexes.iter();
    indexes
        .map(|it| {
            (
                Some((it.index, it.build)),
                Arc::new(pin.split(it.object.size)),
            )
        })
        .collect()
}

/// Bytes that the cache can't evict while a segment is open.
pub(crate) fn pinned_bytes(entry: &SegmentEntry, meta: &CollectionMeta, extent: &Extent) -> u64 {
    match extent {
        Extent::Whole => entry.bytes + index_bytes(entry),
        Extent::Ranges { indexes, .. } => {
            holdfast_scan::whole_file_bytes(entry, meta, Some(&indexed_fields(meta, indexes)))
        }
    }
}

/// About how much of the cache a segment takes when it is loaded in advance.
pub(crate) fn cached_bytes(entry: &SegmentEntry, meta: &CollectionMeta, extent: &Extent) -> u64 {
    let pinned = pinned_bytes(entry, meta, extent);
    let Extent::Ranges { columns, indexes } = extent else {
        return pinned;
    };
    let scalars = meta
        .schema
        .fields
        .iter()
        .filter(|f| !f.data_type.has_vectors());
    let files = entry.files.iter().filter(|file| match file.role {
        FileRole::Vector(field) => columns.contains(&field),
        FileRole::Columns => scalars.clone().any(|field| columns.contains(&field.id)),
        FileRole::Keys => entry.file(FileRole::Namespaces).is_none(),
        FileRole::Deletes | FileRole::Updates | FileRole::Namespaces | FileRole::Centroids => true,
    });
    let built = entry.indexes.iter().filter(|i| indexes.contains(&i.field));
    let objects = files.map(|f| &f.object).chain(built.map(|i| &i.object));
    pinned.max(objects.map(|object| object.size).sum())
}

/// The fields whose indexes are opened: `asked`, and all scalar fields, because a filter may need
/// any of those. The stored key of namespaces counts only if it is among `asked`.
fn indexed_fields(meta: &CollectionMeta, asked: &BTreeSet<FieldId>) -> Vec<FieldId> {
    let fields = meta.schema.fields.iter();
    let fields = fields
        .filter(|f| !(f.data_type.has_vectors() || f.is_stored_key()) || asked.contains(&f.id));
    fields.map(|field| field.id).collect()
}

/// The entry with only those indexes that the open segment lacks.
pub(crate) fn with_new_indexes(open: &OpenSegment, entry: &SegmentEntry) -> SegmentEntry {
    let has = &open.entry.indexes;
    let mut new = entry.clone();
    new.indexes
        .retain(|i| !has.iter().any(|h| (h.index, h.build) == (i.index, i.build)));
    new
}

pub(crate) fn index_bytes(entry: &SegmentEntry) -> u64 {
    entry.indexes.iter().map(|index| index.object.size).sum()
}
