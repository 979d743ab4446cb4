//! Writes segments in memory as objects, for a flush or an export.

use std::{sync::Arc, time::Duration};

use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_scan::{Cancel, GraphBuilder, segment_size_max};
use holdfast_segment::{SealPlan, SealedRows, SegmentFile, SegmentFiles};
use holdfast_storage::{FileEntry, SegmentEntry, paths};
use holdfast_types::{Epoch, Failure, Lsn, SegmentId, ShardId, Timestamp};

use super::Flusher;
use crate::shard::{Cut, MemorySegment};

/// How long a flush waits for memory. After that it proceeds without it, because flushing is what
/// frees memory.
const MEMORY_WAIT: Duration = Duration::from_secs(5);
/// Copies of the rows while a segment is written: sorted columns, and the files built from them.
const COPIES: u64 = 2;
/// These copies may take the memory budget divided by this.
const BUDGET_DIVISOR: u64 = 8;

/// Segments that were written, and are in no manifest yet.
#[derive(Debug, Default)]
pub(crate) struct StoredSegments {
    pub(crate) entries: Vec<SegmentEntry>,
    /// Reads before this timestamp would miss rows that were left out.
    pub(crate) complete_from: Timestamp,
}

impl Flusher {
    /// The oldest timestamp at which the rows of this flush can still be read. Zero if that is not
    /// known: then all dead rows are written, and a merge drops them later.
    pub(super) async fn oldest_read(&self, shard: ShardId, cut: &Cut) -> Timestamp {
        let components = &self.channel.node.components;
        let has_dead_rows = cut.segments.iter().any(|s| s.rows.deleted() > 0);
        let Some(retention) = components.dead_rows_retention.filter(|_| has_dead_rows) else {
            return Timestamp::ZERO;
        };
        let retained = Timestamp::from_unix_ms(self.clock().unix_ms_ago(retention));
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

    /// Writes these `rows` of segments in memory. One that is too large for the memory budget
    /// becomes several, and those of a partition key may become one mixed segment. See [`SegmentEntry::deletes_lsn`].
    pub(crate) async fn store_segments(
        &self,
        shard: ShardId,
        segments: &[Arc<MemorySegment>],
        rows: SealedRows,
        deletes_lsn: Lsn,
    ) -> Result<StoredSegments, Failure> {
        let writer = (shard, self.channel.epoch);
        self.store_segments_as(writer, segments, rows, deletes_lsn)
            .await
    }

    /// The same with this epoch in the names of the files.
    pub(super) async fn store_segments_as(
        &self,
        (shard, epoch): (ShardId, Epoch),
        segments: &[Arc<MemorySegment>],
        rows: SealedRows,
        deletes_lsn: Lsn,
    ) -> Result<StoredSegments, Failure> {
        let node = &self.channel.node;
        let (pool, budget) = (&node.components.pool, node.components.budget.total());
        let catalog = node.components.catalog.snapshot();
        let meta = catalog.require_collection(shard.collection)?;
        let mut size = segment_size_max(meta, budget, GraphBuilder::Holdfast);
        // Rows in memory and the requests that wait for them leave little more than this.
        size.bytes = size.bytes.min(budget / BUDGET_DIVISOR / COPIES);
        let mut stored = StoredSegments::default();
        let mixes = meta.mixes_partitions(catalog.format_level());
        let mut segments = segments.to_vec();
        if mixes {
            segments.sort_by_key(|segment| segment.schema_version);
        }
        let groups = segments.chunk_by(|a, b| mixes && a.schema_version == b.schema_version);
        let groups: Vec<_> = groups.map(<[_]>::to_vec).collect();
        for group in groups {
            let (first, partition) = (group[0].id, group[0].partition);
            let plan = pool.run(move || {
                let growing: Vec<_> = group.iter().map(|segment| &segment.rows).collect();
                SealPlan::new(&growing, rows, size, &Cancel::new())
            });
            let plan = Arc::new(plan.await??);
            stored.complete_from = stored.complete_from.max(plan.complete_from());
            let sizes = plan.sizes();
            let more_ids = node.segment_ids.take(sizes.len().saturating_sub(1)).await?;
            let ids = std::iter::once(first).chain(more_ids);
            for (part, (id, bytes)) in ids.zip(sizes).enumerate() {
                let _memory = self.reserve(shard, rows, COPIES * bytes).await?;
                let plan = Arc::clone(&plan);
                let written =
                    pool.run(move || (plan.write(part, &Cancel::new()), plan.partitions(part)));
                let (written, partitions) = written.await?;
                let SegmentFiles { files, stats } = written?;
                let Some(stats) = stats else { continue };
                let entry = SegmentEntry {
                    id,
                    partition,
                    mixed: Vec::new(),
                    rows: stats.rows,
                    bytes: stats.bytes,
                    min_ts: stats.min_ts,
                    max_ts: stats.max_ts,
                    pk_min: stats.pk_min,
                    pk_max: stats.pk_max,
                    deletes_lsn,
                    deleted_rows: stats.deleted_rows,
                    files: self.store_files((shard, epoch), id, files).await?,
                    indexes: Vec::new(),
                    level: 0,
                    clustering_run: None,
                    times: stats.times,
                    created: Timestamp::from_unix_ms(self.clock().unix_ms()),
                };
                stored.entries.push(entry.in_partitions(partitions));
            }
        }
        Ok(stored)
    }

    async fn reserve(
        &self,
        shard: ShardId,
        rows: SealedRows,
        bytes: u64,
    ) -> Result<Reservation, Failure> {
        let budget = &self.channel.node.components.budget;
        match budget.reserve(MemoryKind::Build, bytes, MEMORY_WAIT).await {
            Err(error) if matches!(rows, SealedRows::Readable { .. }) => {
                tracing::warn!(
                    %shard, %error,
                    "flushing beyond the memory budget, because only flushing frees memory"
                );
                Ok(budget.charge(MemoryKind::Build, bytes))
            }
            reserved => Ok(reserved?),
        }
    }

    pub(super) async fn store_files(
        &self,
        (shard, epoch): (ShardId, Epoch),
        segment: SegmentId,
        files: Vec<SegmentFile>,
    ) -> Result<Vec<FileEntry>, Failure> {
        let mut stored = Vec::with_capacity(files.len());
        for SegmentFile { role, bytes, .. } in files {
            let name = |attempt| paths::segment_file(shard, segment, epoch, attempt, role);
            let object = self.put(name, bytes).await?;
            stored.push(FileEntry { role, object });
        }
        Ok(stored)
    }
}
