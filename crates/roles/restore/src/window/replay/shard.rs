//! One shard during a replay: stored segments, and the rows and deletes that they lack.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_meta::CollectionMeta;
use holdfast_runtime::{CpuPool, MemoryKind};
use holdfast_scan::{Cancel, DeletesAt, segment_size_max};
use holdfast_segment::{GrowingSegment, PastDeletes, SealedRows, SegmentFile, SegmentFiles};
use holdfast_storage::{
    DeleteLogEntry, FileEntry, Manifest, SegmentEntry, delete_log,
    gc::{Pin, Pins},
    paths,
};
use holdfast_types::{
    Epoch, Failure, FileRole, Lsn, PartitionId, PkList, SegmentId, ShardId, Timestamp, columns,
};
use holdfast_wal::record::Record;

use super::Target;
use crate::Components;

/// A replay writes files under this epoch plus an id of its own, which no channel or worker reaches.
const REPLAY_EPOCHS: u64 = 1 << 63;

/// Keys whose older rows are deleted, each with its timestamp.
type Deletes = Vec<(Timestamp, PkList)>;

/// Where a replay writes.
pub(super) struct Output<'s> {
    pub(super) parts: &'s Components,
    pub(super) pool: &'s CpuPool,
    pub(super) pins: &'s Pins,
    /// Keeps what the replay has read and written.
    pub(super) kept: Vec<Pin>,
}

/// A shard after some records.
pub(super) struct ShardReplay {
    pub(super) id: ShardId,
    pub(super) meta: Arc<CollectionMeta>,
    at: Timestamp,
    /// Records up to this one are applied.
    applied: Lsn,
    segments: Vec<SegmentEntry>,
    /// Deletes that the files of `segments` lack: as objects, and in memory.
    delete_logs: Vec<DeleteLogEntry>,
    deletes: Deletes,
    deletes_bytes: u64,
    /// Rows of `segments` with this or an earlier timestamp are gone.
    truncated: Timestamp,
    growing: BTreeMap<PartitionId, GrowingSegment>,
}

impl ShardReplay {
    /// The shard as a base has it.
    pub(super) fn new(
        id: ShardId,
        target: &Target,
        checkpoint: Lsn,
        manifest: Option<&Manifest>,
    ) -> Self {
        let meta = Arc::clone(&target.meta);
        let mut segments = manifest.map(|m| m.segments.clone()).unwrap_or_default();
        segments.retain(|s| s.live_rows() > 0 && meta.partition_by_id(s.partition).is_some());
        Self {
            id,
            meta,
            at: target.at,
            applied: manifest.map_or(checkpoint, |m| m.covers_lsn.max(checkpoint)),
            segments,
            delete_logs: manifest.map(|m| m.delete_logs.clone()).unwrap_or_default(),
            deletes: Deletes::new(),
            deletes_bytes: 0,
            truncated: manifest.and_then(|m| m.truncated).unwrap_or_default(),
            growing: BTreeMap::new(),
        }
    }

    /// The position after which it needs records.
    pub(super) fn after(&self) -> Lsn {
        self.applied
    }

    /// The last timestamp that it needs.
    pub(super) fn at(&self) -> Timestamp {
        self.at
    }

    /// The memory that [`Self::write`] frees.
    pub(super) fn bytes(&self) -> u64 {
        let rows = self.growing.values().map(|segment| segment.bytes() as u64);
        rows.sum::<u64>() + self.deletes_bytes
    }

    /// Applies a record of its collection, as the owner of the channel did.
    pub(super) fn apply(&mut self, lsn: Lsn, record: &Record) -> Result<(), Failure> {
        let ts = record.ts();
        if lsn <= self.applied || ts > self.at {
            return Ok(());
        }
        self.applied = lsn;
        if let Record::Truncate { .. } = record {
            self.segments.clear();
            self.delete_logs.clear();
            self.growing.clear();
            (self.deletes, self.deletes_bytes) = (Deletes::new(), 0);
        }
        let index = self.id.index;
        for part in record.parts().iter().filter(|part| part.shard == index) {
            if let Some(keys) = &part.deletes {
                self.delete(keys.clone(), ts);
            }
            let Some(rows) = &part.rows else {
                continue;
            };
            let keys = columns::column(rows, self.meta.schema.primary().id);
            let keys = keys.and_then(|column| PkList::from_array(column));
            let no_keys = || Failure::internal(format!("record {lsn} has no primary keys"));
            self.delete(keys.ok_or_else(no_keys)?, ts);
            if self.meta.partition_by_id(part.partition).is_some() {
                let (partition, schema) = (part.partition, &self.meta.schema);
                // It gets its id when it is written.
                let begin =
                    || GrowingSegment::new(SegmentId(0), index, partition, Arc::clone(schema));
                let segment = self.growing.entry(partition).or_insert_with(begin);
                segment.append(rows, ts, lsn)?;
            }
        }
        Ok(())
    }

    fn delete(&mut self, keys: PkList, ts: Timestamp) {
        for segment in self.growing.values() {
            segment.delete(&keys, ts);
        }
        if !self.segments.is_empty() {
            self.deletes_bytes += keys.bytes() + size_of::<(Timestamp, PkList)>() as u64;
            self.deletes.push((ts, keys));
        }
    }

    /// The manifest of the result; `None` if it has no rows.
    pub(super) async fn finish(
        mut self,
        output: &mut Output<'_>,
    ) -> Result<Option<Manifest>, Failure> {
        self.write(output).await?;
        Manifest::exported(self.id, self.segments, self.applied, self.at, output.now())
            .map_err(Failure::internal)
    }

    /// Writes what is in memory: deletes into the stored segments, and rows as further ones.
    pub(super) async fn write(&mut self, output: &mut Output<'_>) -> Result<(), Failure> {
        let mut deletes = std::mem::take(&mut self.deletes);
        self.deletes_bytes = 0;
        for entry in std::mem::take(&mut self.delete_logs) {
            let log = delete_log::read(&output.parts.store, &entry).await?;
            deletes.extend(log.runs());
        }
        let bytes = deletes.iter().map(|(_, keys)| keys.bytes()).sum();
        let _memory = output.parts.budget.charge(MemoryKind::Build, bytes);
        let deletes = DeletesAt {
            keys: Arc::new(deletes),
            truncated: std::mem::take(&mut self.truncated),
            at: self.at,
        };
        for entry in std::mem::take(&mut self.segments) {
            let left = self.with_deletes(entry, &deletes, output).await?;
            self.segments.extend(left);
        }
        for segment in std::mem::take(&mut self.growing).into_values() {
            self.write_rows(segment, output).await?;
        }
        Ok(())
    }

    /// A stored segment whose Deletes file has these deletes too; `None` if no row is left.
    async fn with_deletes(
        &self,
        mut entry: SegmentEntry,
        deletes: &DeletesAt,
        output: &mut Output<'_>,
    ) -> Result<Option<SegmentEntry>, Failure> {
        if deletes.keys.is_empty() && !deletes.cuts(&entry) {
            return Ok(Some(entry));
        }
        let changed = deletes.file_for(&output.parts.store, output.pool, &entry);
        let Some(PastDeletes { file, rows }) = changed.await? else {
            return Ok(Some(entry));
        };
        if rows == entry.rows {
            return Ok(None);
        }
        let file = SegmentFile {
            role: FileRole::Deletes,
            name: String::new(),
            bytes: file,
        };
        for written in output.put(self.id, entry.id, vec![file]).await? {
            entry.set_deletes(written.object, rows);
        }
        Ok(Some(entry))
    }

    async fn write_rows(
        &mut self,
        segment: GrowingSegment,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let parts = output.parts;
        let size = segment_size_max(&self.meta, parts.budget.total(), parts.graph_builder);
        let (partition, rows) = (segment.partition(), SealedRows::VisibleAt(self.at));
        let plan = move || segment.plan_seal(rows, size, &Cancel::new());
        let plan = Arc::new(output.pool.run(plan).await??);
        for (part, bytes) in plan.sizes().into_iter().enumerate() {
            // Sorted columns, and the files made of them.
            let _memory = parts.budget.charge(MemoryKind::Build, 2 * bytes);
            let plan = Arc::clone(&plan);
            let written = output.pool.run(move || plan.write(part, &Cancel::new()));
            let SegmentFiles { files, stats } = written.await??;
            let Some(stats) = stats else { continue };
            let id = SegmentId(parts.catalog.allocate_ids(1).await?);
            self.segments.push(SegmentEntry {
                id,
                partition,
                rows: stats.rows,
                bytes: stats.bytes,
                min_ts: stats.min_ts,
                max_ts: stats.max_ts,
                pk_min: stats.pk_min,
                pk_max: stats.pk_max,
                deletes_lsn: self.applied,
                deleted_rows: stats.deleted_rows,
                files: output.put(self.id, id, files).await?,
                indexes: Vec::new(),
                level: 0,
                clustering_run: None,
                mixed: Vec::new(),
                times: stats.times,
                created: output.now(),
            });
        }
        Ok(())
    }
}

impl Output<'_> {
    fn now(&self) -> Timestamp {
        Timestamp::from_unix_ms(self.parts.clock.unix_ms())
    }

    /// Stores files of a segment under names that were never used, and pins them.
    async fn put(
        &mut self,
        shard: ShardId,
        segment: SegmentId,
        files: Vec<SegmentFile>,
    ) -> Result<Vec<FileEntry>, Failure> {
        let unique = self.parts.catalog.allocate_ids(1).await?.unsigned_abs();
        let mut stored = Vec::with_capacity(files.len());
        for SegmentFile { role, bytes, .. } in files {
            let path = paths::segment_file(shard, segment, Epoch(REPLAY_EPOCHS + unique), 0, role);
            self.kept.push(self.pins.objects(vec![path.clone()]));
            let object = self.parts.store.put(&path, bytes).await?;
            stored.push(FileEntry { role, object });
        }
        Ok(stored)
    }
}
