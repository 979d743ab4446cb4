//! From the entries of a manifest to open segments.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta::CollectionMeta;
use holdfast_runtime::CpuPool;
use holdfast_segment::{DamagedSegment, SealedSegment};
use holdfast_storage::{Manifest, SegmentEntry, Store};
use holdfast_types::{Failure, IndexId};

use crate::view::OpenSegment;

/// Number of segments whose files are fetched concurrently.
const AT_ONCE: usize = 16;

/// Opens segments.
#[derive(Clone)]
pub(crate) struct Loader {
    pub(crate) store: Arc<Store>,
    pub(crate) pool: Arc<CpuPool>,
}

impl Loader {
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
        let indexes = holdfast_scan::index_files(&self.store, &entry, &meta).await?;
        let segment =
            holdfast_scan::open_segment(&self.store, &self.pool, &entry, &meta, indexes).await?;
        Ok(OpenSegment {
            entry,
            schema_version: meta.schema.version,
            segment,
        })
    }
}
