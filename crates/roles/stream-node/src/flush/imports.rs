//! Stores the rows of an import as segments before they are logged, and lists these in a manifest.
//!
//! Rows get their timestamp with the record, which comes after the files. So the flush writes the
//! Columns file again, and takes all other files as they are.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arrow_array::RecordBatch;
use bytes::Bytes;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::write::{WriteAck, WriteRequest};
use holdfast_runtime::MemoryKind;
use holdfast_scan::Cancel;
use holdfast_segment::SealedRows;
use holdfast_storage::{SegmentEntry, Uncommitted, imported};
use holdfast_types::{Code, Failure, FileRole, Lsn, PartitionId, PkList, ShardId, Timestamp};
use holdfast_wal::{
    record::WriteCounts,
    record::{ImportPart, ImportRecord},
};

use super::Flusher;
use crate::{
    metrics,
    shard::{Cut, MemorySegment, Shard, rows_in_memory_bytes},
};

/// The placeholder timestamp of imported rows, whose files are written before their record gets
/// one.
const NO_TIMESTAMP: Timestamp = Timestamp(1);
/// How often an import that waits for standby sites checks whether it still should.
const CHECK_PERIOD: Duration = Duration::from_millis(100);

impl Flusher {
    /// Makes rows of one shard durable and visible, without logging them. Gives up if
    /// `abandoned` is set before the record is appended.
    ///
    /// # Cancel safety
    /// Not cancel safe: the record could be logged after a flush that began later.
    pub(crate) async fn write_segments(
        &self,
        shard: &Shard,
        request: WriteRequest,
        abandoned: &Cancel,
    ) -> Result<WriteAck, Failure> {
        let channel = &self.channel;
        let started = self.clock().monotonic();
        let catalog = channel.node.components.catalog.snapshot();
        let meta = catalog.require_collection(request.collection)?;
        channel.check_writable()?;
        channel.check_partitions(&request)?;
        let mut partitions: BTreeMap<PartitionId, Vec<RecordBatch>> = BTreeMap::new();
        let mut count = 0;
        let mut bytes = 0;
        for part in request.parts {
            let is_plain =
                part.shard == shard.id.index && part.deletes.is_none() && part.updates.is_none();
            let rows = part.rows.filter(|rows| is_plain && rows.num_rows() > 0);
            let rows =
                rows.ok_or_else(|| Failure::invalid("segments take only rows of one shard"))?;
            count += rows.num_rows();
            bytes += rows_in_memory_bytes(&rows);
            let batches = partitions.entry(part.partition).or_default();
            batches.push(rows.into_batch());
        }
        let memory = channel.reserve(bytes, false).await?;

        // Garbage collection relies on this: see `holdfast_storage::imported`.
        let no_flush_meanwhile = shard.flushing.lock().await;
        let after = channel.applied().lsn;
        let attempt = Uncommitted::new(self.store());
        let mut parts = Vec::with_capacity(partitions.len());
        for (partition, rows) in partitions {
            let storing = self.store_part(&attempt, meta, (shard.id, partition), rows, after);
            parts.push(storing.await?);
        }
        let segments: Vec<_> = parts.iter().flat_map(|it| it.segments.clone()).collect();
        // Writes would be refused if this shard could not be flushed while it holds their memory.
        let must_flush = || channel.memory_is_short() && shard.unflushed_bytes() > 0;
        let is_sent = self
            .send_ahead(&segments, || abandoned.is_cancelled() || must_flush())
            .await;
        // Storing takes seconds, and the rows of a cancelled import must not appear that much later.
        if abandoned.is_cancelled() {
            let problem = "the import was stopped before its rows were logged";
            return Err(Failure::new(Code::DeadlineExceeded, problem));
        }
        let import = ImportRecord {
            ts: Timestamp::ZERO,
            collection: meta.id,
            request: request.request,
            parts,
        };
        let appending = Box::pin(channel.append_import(meta, import, memory));
        let ack = attempt.log(appending).await?;
        drop(no_flush_meanwhile);
        let took = self.clock().monotonic().saturating_sub(started);
        let counts = WriteCounts {
            rows: count as u64,
            ..WriteCounts::default()
        };
        metrics::write_done(counts, took.as_secs_f64());
        tracing::info!(shard = %shard.id, rows = count, bytes, ?took, "imported as segments");

        // Flush at once, so that a standby or a restart seldom has to fetch the rows.
        if let Err(failure) = self.flush(shard).await {
            metrics::flush_failed();
            tracing::warn!(
                shard = %shard.id, error = %failure,
                "imported rows are durable, but stay in memory until the next flush"
            );
        }
        if !is_sent {
            // Wait here, so that a standby site never lacks more than this chunk.
            self.send_ahead(&segments, || abandoned.is_cancelled())
                .await;
        }
        Ok(ack)
    }

    /// Waits until standby sites have the files, without which they can't append the record. False if
    /// `gives_up` has ended the wait.
    async fn send_ahead(&self, segments: &[Bytes], gives_up: impl Fn() -> bool + Send) -> bool {
        let Some(guard) = self.channel.guard() else {
            return true;
        };
        let given_up = async move {
            while !gives_up() {
                tokio::time::sleep(CHECK_PERIOD).await;
            }
        };
        tokio::select! {
            () = guard.send_ahead(self.channel.id, segments) => true,
            () = given_up => false,
        }
    }

    /// Stores the rows of one partition, for a record after this position.
    async fn store_part(
        &self,
        attempt: &Uncommitted,
        meta: &CollectionMeta,
        (shard, partition): (ShardId, PartitionId),
        rows: Vec<RecordBatch>,
        after: Lsn,
    ) -> Result<ImportPart, Failure> {
        let node = &self.channel.node;
        let id = node.segment_ids.take(1).await?[0];
        // The rows are counted already.
        let mut memory = node.components.budget.charge(MemoryKind::Build, 0);
        let place = (shard.index, partition);
        let segment = Arc::new(MemorySegment::begin(
            id,
            place,
            &meta.schema,
            after,
            &mut memory,
        ));
        let filled = Arc::clone(&segment);
        let filling = node.components.pool.run(move || {
            for batch in &rows {
                filled.rows.append(batch, NO_TIMESTAMP, after)?;
            }
            let mut keys = Vec::with_capacity(filled.rows.len());
            for (list, _) in filled.rows.keys_and_timestamps()? {
                keys.extend(list.iter());
            }
            Ok::<_, Failure>((rows, keys.into_iter().collect::<PkList>()))
        });
        let (rows, keys) = filling.await??;
        let writer = (shard, imported::epoch(after));
        let segments = [segment];
        let all = SealedRows::VisibleAt(NO_TIMESTAMP);
        let stored = self
            .store_segments_as(attempt, writer, &segments, all, after)
            .await?;
        Ok(ImportPart {
            shard: shard.index,
            partition,
            keys,
            segments: stored.entries.iter().map(imported::encode).collect(),
            rows,
        })
    }

    /// Splits the segments of a flush. Returns the entries of those that an import has already
    /// stored, and the segments still to be written, which include imported ones whose rows
    /// have changed since.
    pub(super) async fn adopt_imported(
        &self,
        attempt: &Uncommitted,
        shard: ShardId,
        cut: &Cut,
    ) -> Result<(Vec<SegmentEntry>, Vec<Arc<MemorySegment>>), Failure> {
        let mut entries = Vec::new();
        let mut unwritten = Vec::new();
        for segment in &cut.segments {
            let is_stored = !segment.imported.is_empty()
                && segment.rows.deleted() == 0
                && !segment.rows.has_updates();
            let Some((ts, _)) = segment.rows.ts_range().filter(|_| is_stored) else {
                unwritten.push(Arc::clone(segment));
                continue;
            };
            match self
                .adopt(attempt, shard, &segment.imported, (cut.lsn, ts))
                .await
            {
                Ok(adopted) => entries.extend(adopted),
                Err(failure) if failure.code == Code::Corrupt => {
                    tracing::error!(%shard, error = %failure, "an imported file is damaged; its rows are flushed from memory");
                    unwritten.push(Arc::clone(segment));
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok((entries, unwritten))
    }

    /// Rewrites the Columns files of imported segments with the row timestamp `ts`, and returns
    /// their entries. No row was deleted up to `deletes_lsn`.
    async fn adopt(
        &self,
        attempt: &Uncommitted,
        shard: ShardId,
        stored: &[SegmentEntry],
        (deletes_lsn, ts): (Lsn, Timestamp),
    ) -> Result<Vec<SegmentEntry>, Failure> {
        let components = &self.channel.node.components;
        let mut entries = stored.to_vec();
        for entry in &mut entries {
            for file in &mut entry.files {
                if file.role != FileRole::Columns {
                    continue;
                }
                let _memory = components
                    .budget
                    .charge(MemoryKind::Build, 2 * file.object.size);
                let name = file.object.path.to_string();
                let bytes = self.store().read(&file.object).await?;
                let rewrite = move || holdfast_segment::columns_at(&name, &bytes, ts);
                let columns = components.pool.run(rewrite).await??;
                let writer = (shard, self.channel.epoch);
                *file = self
                    .store_files(attempt, writer, entry.id, vec![columns])
                    .await?
                    .remove(0);
            }
            entry.bytes = entry.files.iter().map(|file| file.object.size).sum();
            entry.min_ts = ts;
            entry.max_ts = ts;
            entry.deletes_lsn = deletes_lsn;
        }
        Ok(entries)
    }
}
