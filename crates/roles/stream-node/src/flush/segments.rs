//! Writes segments in memory as objects, for a flush or an export.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use holdfast_history::{SEGMENT_COPIES, SegmentSink, SegmentWriter, StoredSegments};
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_scan::{GraphBuilder, segment_size_max};
use holdfast_segment::{SealedRows, SegmentFile};
use holdfast_storage::{FileEntry, Uncommitted, paths};
use holdfast_types::{Epoch, Failure, Lsn, SegmentId, ShardId, Timestamp};

use super::Flusher;
use crate::shard::{Cut, MemorySegment};

/// How long a flush waits for memory. After that it proceeds without it, because flushing is what
/// frees memory.
const MEMORY_WAIT: Duration = Duration::from_secs(5);
/// The copies of the rows that are being written may take the memory budget divided by this.
const BUDGET_DIVISOR: u64 = 8;

impl Flusher {
    /// The oldest timestamp at which the rows of this flush can still be read. Zero if that is not
    /// known: then all dead rows are written, and a merge drops them later.
    pub(super) async fn oldest_read(
        &self,
        shard: ShardId,
        cut: &Cut,
        dead_before: Timestamp,
    ) -> Timestamp {
        let components = &self.channel.node.components;
        let has_history = cut
            .segments
            .iter()
            .any(|s| s.rows.deleted() > 0 || s.rows.has_updates());
        let retained_ms = components
            .dead_rows_retention
            .map_or(0, |age| self.clock().unix_ms_ago(age));
        let retained = Timestamp::from_unix_ms(retained_ms).max(dead_before);
        if !has_history || retained == Timestamp::ZERO {
            return Timestamp::ZERO;
        }
        match components.catalog.protected().await {
            Ok(notes) => notes
                .iter()
                .filter(|note| note.collection == shard.collection)
                .fold(retained.min(cut.ts), |oldest, note| oldest.min(note.ts)),
            Err(error) => {
                tracing::warn!(%shard, %error, "could not find out which iterators are open; flushing all dead rows");
                Timestamp::ZERO
            }
        }
    }

    /// Writes these `rows` of segments in memory. See [`SegmentWriter`].
    pub(crate) async fn store_segments(
        &self,
        attempt: &Uncommitted,
        shard: ShardId,
        segments: &[Arc<MemorySegment>],
        rows: SealedRows,
        deletes_lsn: Lsn,
    ) -> Result<StoredSegments, Failure> {
        let writer = (shard, self.channel.epoch);
        self.store_segments_as(attempt, writer, segments, rows, deletes_lsn)
            .await
    }

    /// Like [`Self::store_segments`], with the given epoch in the file names.
    pub(super) async fn store_segments_as(
        &self,
        attempt: &Uncommitted,
        (shard, epoch): (ShardId, Epoch),
        segments: &[Arc<MemorySegment>],
        rows: SealedRows,
        deletes_lsn: Lsn,
    ) -> Result<StoredSegments, Failure> {
        let node = &self.channel.node;
        let pool = &node.components.pool;
        let budget = node.components.budget.total();
        let catalog = node.components.catalog.snapshot();
        let meta = catalog.require_collection(shard.collection)?;
        let mut size = segment_size_max(meta, budget, GraphBuilder::Holdfast);
        // Rows in memory and the requests that wait for them leave little more than this.
        size.bytes = size.bytes.min(budget / BUDGET_DIVISOR / SEGMENT_COPIES);
        let writer = SegmentWriter {
            store: self.store(),
            meta,
            compression: holdfast_scan::compression(meta),
            size,
            rows,
            deletes_lsn,
            pool,
            clock: &*node.components.clock,
        };
        let mut sink = Sink {
            flusher: self,
            attempt,
            shard,
            epoch,
            frees_memory: matches!(rows, SealedRows::Readable { .. }),
        };
        writer.write(segments.to_vec(), &mut sink).await
    }

    pub(super) async fn store_files(
        &self,
        attempt: &Uncommitted,
        (shard, epoch): (ShardId, Epoch),
        segment: SegmentId,
        files: Vec<SegmentFile>,
    ) -> Result<Vec<FileEntry>, Failure> {
        let mut stored = Vec::with_capacity(files.len());
        for SegmentFile { role, bytes, .. } in files {
            let name = |attempt| paths::segment_file(shard, segment, epoch, attempt, role);
            let object = self.put(attempt, name, bytes).await?;
            stored.push(FileEntry { role, object });
        }
        Ok(stored)
    }
}

struct Sink<'f> {
    flusher: &'f Flusher,
    attempt: &'f Uncommitted,
    shard: ShardId,
    epoch: Epoch,
    frees_memory: bool,
}

#[async_trait]
impl SegmentSink for Sink<'_> {
    async fn segment_id(&mut self, source: Option<SegmentId>) -> Result<SegmentId, Failure> {
        match source {
            Some(id) => Ok(id),
            None => Ok(self.flusher.channel.node.segment_ids.take(1).await?[0]),
        }
    }

    async fn reserve(&mut self, bytes: u64) -> Result<Reservation, Failure> {
        let budget = &self.flusher.channel.node.components.budget;
        match budget.reserve(MemoryKind::Build, bytes, MEMORY_WAIT).await {
            Err(error) if self.frees_memory => {
                tracing::warn!(
                    shard = %self.shard, %error,
                    "flushing beyond the memory budget, because only flushing frees memory"
                );
                Ok(budget.charge(MemoryKind::Build, bytes))
            }
            reserved => Ok(reserved?),
        }
    }

    async fn put(
        &mut self,
        segment: SegmentId,
        files: Vec<SegmentFile>,
    ) -> Result<Vec<FileEntry>, Failure> {
        let writer = (self.shard, self.epoch);
        self.flusher
            .store_files(self.attempt, writer, segment, files)
            .await
    }
}
