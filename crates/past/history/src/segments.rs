//! Writes rows in memory as segments: for a flush, an import, an export or a replay.

use std::{borrow::Borrow, sync::Arc};

use async_trait::async_trait;
use holdfast_meta::CollectionMeta;
use holdfast_runtime::{Clock, CpuPool, Reservation};
use holdfast_scan::Cancel;
use holdfast_segment::{
    Compression, GrowingSegment, SealPlan, SealedRows, SegmentFile, SegmentFiles, SegmentSize,
};
use holdfast_storage::{Bounds, FileEntry, SegmentEntry, Store};
use holdfast_types::{Failure, Lsn, Sector, SegmentId, Timestamp};

/// Number of copies of the rows in memory while a segment is written: the sorted columns, and the
/// files built from them.
pub const SEGMENT_COPIES: u64 = 2;

/// Gives new segments of a shard their ids, their memory and the names of their files.
#[async_trait]
pub trait SegmentSink: Send {
    /// Returns the id for a new segment. The first segment made from a growing one may keep that
    /// one's id, `source`.
    async fn segment_id(&mut self, source: Option<SegmentId>) -> Result<SegmentId, Failure>;

    /// Reserves memory for writing one segment.
    async fn reserve(&mut self, bytes: u64) -> Result<Reservation, Failure>;

    /// Stores a segment's files under names that were never used.
    async fn put(
        &mut self,
        segment: SegmentId,
        files: Vec<SegmentFile>,
    ) -> Result<Vec<FileEntry>, Failure>;
}

/// Segments that were written, and are in no manifest yet.
#[derive(Debug, Default)]
pub struct StoredSegments {
    /// The manifest entries of the segments.
    pub entries: Vec<SegmentEntry>,
    /// Reads before this timestamp would miss rows that were left out.
    pub complete_from: Timestamp,
}

/// Writes the in-memory rows of a shard as sealed segments.
pub struct SegmentWriter<'w> {
    /// The definition of the shard's collection.
    pub meta: &'w CollectionMeta,
    /// Whether the files are compressed, see [`holdfast_scan::compression`].
    pub compression: Compression,
    /// The maximum size of a segment.
    pub size: SegmentSize,
    /// Which rows are written.
    pub rows: SealedRows,
    /// See [`SegmentEntry::deletes_lsn`].
    pub deletes_lsn: Lsn,
    /// Provides the keys that encrypt the segments' bounds.
    pub store: &'w Store,
    /// Sorts and encodes the rows.
    pub pool: &'w CpuPool,
    /// Provides the segments' creation time.
    pub clock: &'w dyn Clock,
}

impl SegmentWriter<'_> {
    /// Writes growing segments. One that is too large becomes several, and those of a partition key
    /// may become one mixed segment.
    ///
    /// # Errors
    /// Those of `sink`; or the process is exiting.
    pub async fn write<S: Borrow<GrowingSegment> + Send + Sync + 'static>(
        &self,
        mut segments: Vec<Arc<S>>,
        sink: &mut dyn SegmentSink,
    ) -> Result<StoredSegments, Failure> {
        let mixes = self.meta.mixes_partitions();
        let version = |segment: &Arc<S>| S::borrow(segment).schema().version;
        if mixes {
            segments.sort_by_key(version);
        }
        let groups = segments.chunk_by(|a, b| mixes && version(a) == version(b));
        let groups: Vec<_> = groups.map(<[_]>::to_vec).collect();
        let mut stored = StoredSegments::default();
        let rows = self.rows;
        let size = self.size;
        let compression = self.compression;
        for group in groups {
            let first = S::borrow(&group[0]);
            let mut source = Some(first.id());
            let partition = first.partition();
            let fields = Vec::from_iter(first.schema().fields.iter().map(|field| field.id));
            let plan = self.pool.run(move || {
                let growing: Vec<_> = group.iter().map(|it| S::borrow(it)).collect();
                SealPlan::new(&growing, rows, size, &Cancel::new())
            });
            let plan = Arc::new(plan.await??);
            stored.complete_from = stored.complete_from.max(plan.complete_from());
            for (part, bytes) in plan.sizes().into_iter().enumerate() {
                let id = sink.segment_id(source.take()).await?;
                let _memory = sink.reserve(SEGMENT_COPIES * bytes).await?;
                let plan = Arc::clone(&plan);
                let write = move || {
                    let files = plan.write(part, compression, &Cancel::new());
                    (files, plan.partitions(part))
                };
                let (written, partitions) = self.pool.run(write).await?;
                let SegmentFiles { files, stats } = written?;
                let Some(stats) = stats else { continue };
                let files = sink.put(id, files).await?;
                let bounds = Bounds {
                    pk_min: stats.pk_min,
                    pk_max: stats.pk_max,
                    times: stats.times,
                };
                let mut entry = SegmentEntry {
                    id,
                    partition,
                    mixed: Vec::new(),
                    rows: stats.rows,
                    bytes: stats.bytes,
                    saved_bytes: stats.saved_bytes,
                    min_ts: stats.min_ts,
                    max_ts: stats.max_ts,
                    bounds: self.store.stored_bounds(&files, bounds).await?,
                    deletes_lsn: self.deletes_lsn,
                    deleted_rows: stats.deleted_rows,
                    files,
                    indexes: Vec::new(),
                    level: 0,
                    clustering_run: None,
                    created: Timestamp::from_unix_ms(self.clock.unix_ms()),
                    retired_at: None,
                    sector: Sector::ROOT,
                    first_delete: None,
                    updates: None,
                    fields: fields.clone(),
                };
                holdfast_scan::note_updates(&mut entry, stats.updates.as_ref());
                stored.entries.push(entry.in_partitions(partitions));
            }
        }
        Ok(stored)
    }
}
