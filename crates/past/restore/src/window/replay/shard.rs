//! One shard during a replay: stored segments, and the rows, deletes and updates that they lack.

use std::{collections::BTreeMap, sync::Arc};

use arrow_array::RecordBatch;
use async_trait::async_trait;
use holdfast_history::{Change, Rows, SegmentSink, SegmentWriter, ShardChange};
use holdfast_meta::CollectionMeta;
use holdfast_runtime::{CpuPool, MemoryKind, Reservation};
use holdfast_scan::{ChangesAt, read_delete_log, segment_size_max};
use holdfast_segment::{GrowingSegment, SealedRows, SegmentFile, Updates};
use holdfast_storage::{
    DeleteLogEntry, FileEntry, Manifest, SegmentEntry,
    gc::{Pin, Pins},
    parked::ParkedEntry,
    paths,
    space::SpaceReservation,
};
use holdfast_types::{
    DatabaseId, Epoch, Failure, Lsn, PartitionId, PkList, SegmentId, ShardId, Timestamp,
};

use super::Target;
use crate::window::Window;

/// A replay writes files under this epoch plus an id of its own, which no channel or worker reaches.
const REPLAY_EPOCHS: u64 = 1 << 63;

/// Keys whose older rows are deleted, each with its timestamp.
type Deletes = Vec<(Timestamp, PkList)>;

/// Where a replay writes.
pub(super) struct Output<'s> {
    pub(super) window: &'s Window,
    pub(super) pool: &'s CpuPool,
    pub(super) pins: &'s Pins,
    /// Pins on the objects that the replay has read and written.
    pub(super) kept: Vec<Pin>,
    /// The disk space of the files so far. How much a replay writes is not known before its end.
    pub(super) reserved: Vec<SpaceReservation>,
}

/// The state of one shard during a replay.
pub(super) struct ShardReplay {
    pub(super) id: ShardId,
    pub(super) meta: Arc<CollectionMeta>,
    at: Timestamp,
    /// Records up to this one are applied.
    applied: Lsn,
    /// The parked records, which are applied before those of the log.
    pub(super) parked: Vec<ParkedEntry>,
    /// The position up to which the shard's base needs no records from the log.
    checkpoint: Lsn,
    segments: Vec<SegmentEntry>,
    /// Deletes and updates that the files of `segments` lack: as objects, and in memory.
    delete_logs: Vec<DeleteLogEntry>,
    deletes: Deletes,
    updates: Vec<Arc<Updates>>,
    changes_bytes: u64,
    /// Rows of `segments` with this or an earlier timestamp are gone.
    truncated: Timestamp,
    growing: BTreeMap<PartitionId, GrowingSegment>,
    /// The rows of the next record, if that is an import.
    pub(super) imported: BTreeMap<PartitionId, Vec<RecordBatch>>,
}

impl ShardReplay {
    /// Starts the replay of a shard from its manifest and checkpoint in a base.
    pub(super) fn new(
        id: ShardId,
        target: &Target,
        checkpoint: Lsn,
        manifest: Option<&Manifest>,
    ) -> Self {
        let meta = Arc::clone(&target.meta);
        let mut segments = manifest.map(|m| m.segments.clone()).unwrap_or_default();
        if let Some(rows) = &target.first_rows {
            let earlier = rows[id.index as usize].as_ref();
            segments = earlier.map(|m| m.segments.clone()).unwrap_or_default();
        }
        segments.retain(|s| s.live_rows() > 0 && meta.partition_by_id(s.partition).is_some());
        Self {
            id,
            meta,
            at: target.at,
            applied: manifest.map_or(Lsn(0), |m| m.covers_lsn),
            parked: manifest.map(|m| m.parked.clone()).unwrap_or_default(),
            checkpoint,
            segments,
            delete_logs: manifest.map(|m| m.delete_logs.clone()).unwrap_or_default(),
            deletes: Deletes::new(),
            updates: Vec::new(),
            changes_bytes: 0,
            truncated: manifest.and_then(|m| m.truncated).unwrap_or_default(),
            growing: BTreeMap::new(),
            imported: BTreeMap::new(),
        }
    }

    /// Continues after the checkpoint of its base, once the parked records are applied.
    pub(super) fn skip_to_checkpoint(&mut self) {
        self.applied = self.applied.max(self.checkpoint);
    }

    /// Returns the position after which this shard needs records.
    pub(super) fn after(&self) -> Lsn {
        self.applied
    }

    /// Returns the last timestamp that this shard replays.
    pub(super) fn at(&self) -> Timestamp {
        self.at
    }

    /// The memory that [`Self::write`] frees.
    pub(super) fn bytes(&self) -> u64 {
        let rows = self.growing.values().map(|segment| segment.bytes() as u64);
        rows.sum::<u64>() + self.changes_bytes
    }

    /// Whether this shard still has to apply the given record of its collection.
    pub(super) fn needs(&self, lsn: Lsn, change: &Change<'_>) -> bool {
        lsn > self.applied && change.ts <= self.at
    }

    /// Whether the rows of `part` belong to this shard, and to a partition that is replayed.
    pub(super) fn keeps_rows(&self, part: &ShardChange<'_>) -> bool {
        part.shard == self.id && self.meta.partition_by_id(part.partition).is_some()
    }

    /// Applies a record of its collection, as the owner of the channel did.
    pub(super) fn apply(&mut self, lsn: Lsn, change: &Change<'_>) -> Result<(), Failure> {
        if !self.needs(lsn, change) {
            return Ok(());
        }
        self.applied = lsn;
        if change.truncates {
            self.segments.clear();
            self.delete_logs.clear();
            self.growing.clear();
            self.deletes = Deletes::new();
            self.updates.clear();
            self.changes_bytes = 0;
        }
        let id = self.id;
        for part in change.parts.iter().filter(|part| part.shard == id) {
            for keys in part.keys(self.meta.schema.primary().id)? {
                self.delete(keys, change.ts);
            }
            if let Some(updates) = part.updates_at(change.ts)? {
                self.update(updates);
            }
            let partition = part.partition;
            let schema = &self.meta.schema;
            let unread = || Failure::internal(format!("the files of record {lsn} were not read"));
            let batches = match part.rows.filter(|_| self.keeps_rows(part)) {
                None => continue,
                Some(Rows::Logged(rows)) => vec![rows.clone()],
                Some(Rows::Imported(_)) => self.imported.remove(&partition).ok_or_else(unread)?,
            };
            // The segment gets its real id when it is written.
            let begin =
                || GrowingSegment::new(SegmentId(0), id.index, partition, Arc::clone(schema));
            let segment = self.growing.entry(partition).or_insert_with(begin);
            for rows in &batches {
                segment.append(rows, change.ts, lsn)?;
            }
        }
        Ok(())
    }

    fn delete(&mut self, keys: PkList, ts: Timestamp) {
        for segment in self.growing.values() {
            segment.delete(&keys, ts);
        }
        if !self.segments.is_empty() {
            self.changes_bytes += keys.bytes() + size_of::<(Timestamp, PkList)>() as u64;
            self.deletes.push((ts, keys));
        }
    }

    fn update(&mut self, updates: Arc<Updates>) {
        for segment in self.growing.values() {
            segment.update(&updates);
        }
        if !self.segments.is_empty() {
            self.changes_bytes += updates.bytes();
            self.updates.push(updates);
        }
    }

    /// The manifest of the result; `None` if it has no rows.
    pub(super) async fn finish(
        mut self,
        output: &mut Output<'_>,
    ) -> Result<Option<Manifest>, Failure> {
        self.write(output).await?;
        let now = Timestamp::from_unix_ms(output.window.clock.unix_ms());
        Manifest::exported(self.id, self.segments, self.applied, self.at, now)
            .map_err(Failure::internal)
    }

    /// Writes out what is in memory: applies the deletes and updates to the stored segments, and stores the
    /// rows as new segments.
    pub(super) async fn write(&mut self, output: &mut Output<'_>) -> Result<(), Failure> {
        let mut deletes = std::mem::take(&mut self.deletes);
        let mut updates = std::mem::take(&mut self.updates);
        self.changes_bytes = 0;
        for entry in std::mem::take(&mut self.delete_logs) {
            let (log, logged) = read_delete_log(&output.window.store, output.pool, &entry).await?;
            deletes.extend(log.runs());
            updates.extend(logged);
        }
        let bytes = deletes.iter().map(|(_, keys)| keys.bytes());
        let bytes = bytes.chain(updates.iter().map(|it| it.bytes())).sum();
        let _memory = output.window.budget.charge(MemoryKind::Build, bytes);
        let changes = ChangesAt {
            keys: Arc::new(deletes),
            updates: Arc::new(updates),
            truncated: std::mem::take(&mut self.truncated),
            at: self.at,
        };
        for entry in std::mem::take(&mut self.segments) {
            let left = self.with_changes(entry, &changes, output).await?;
            self.segments.extend(left);
        }
        let window = output.window;
        let writer = SegmentWriter {
            store: &window.store,
            meta: &self.meta,
            compression: holdfast_scan::compression(&self.meta),
            size: segment_size_max(&self.meta, window.budget.total(), window.graph_builder),
            rows: SealedRows::VisibleAt(self.at),
            deletes_lsn: self.applied,
            pool: output.pool,
            clock: &*window.clock,
        };
        let growing = std::mem::take(&mut self.growing).into_values();
        let growing: Vec<_> = growing.map(Arc::new).collect();
        let stored = writer
            .write(growing, &mut Sink(self.id, self.meta.database, output))
            .await?;
        self.segments.extend(stored.entries);
        Ok(())
    }

    /// A stored segment whose files have these changes too; `None` if no row is left.
    async fn with_changes(
        &self,
        mut entry: SegmentEntry,
        changes: &ChangesAt,
        output: &mut Output<'_>,
    ) -> Result<Option<SegmentEntry>, Failure> {
        if changes.is_empty() && !changes.cuts(&entry) {
            return Ok(Some(entry));
        }
        let (files, change) = changes
            .files_for(&output.window.store, output.pool, &entry)
            .await?;
        if change.deleted_rows == entry.rows {
            return Ok(None);
        }
        let mut stored = Vec::new();
        if !files.is_empty() {
            stored = Sink(self.id, self.meta.database, output)
                .put(entry.id, files)
                .await?;
        }
        change.apply(&mut entry, &stored);
        Ok(Some(entry))
    }
}

/// Stores the files of a shard, and pins them.
struct Sink<'o, 's>(ShardId, DatabaseId, &'o mut Output<'s>);

#[async_trait]
impl SegmentSink for Sink<'_, '_> {
    async fn segment_id(&mut self, _: Option<SegmentId>) -> Result<SegmentId, Failure> {
        Ok(SegmentId(self.2.window.catalog.allocate_ids(1).await?))
    }

    async fn reserve(&mut self, bytes: u64) -> Result<Reservation, Failure> {
        Ok(self.2.window.budget.charge(MemoryKind::Build, bytes))
    }

    async fn put(
        &mut self,
        segment: SegmentId,
        files: Vec<SegmentFile>,
    ) -> Result<Vec<FileEntry>, Failure> {
        let Self(shard, database, output) = self;
        let bytes = files.iter().map(|file| file.bytes.len() as u64).sum();
        let space = output.window.store.reserve_space(bytes).await;
        let space = space.map_err(|f| f.within("the rows of that moment do not fit"))?;
        output.reserved.push(space);
        let key = output.window.store.keys().write_key(*database).await?;
        let unique = output.window.catalog.allocate_ids(1).await?.unsigned_abs();
        let mut stored = Vec::with_capacity(files.len());
        for SegmentFile { role, bytes, .. } in files {
            let path = paths::segment_file(*shard, segment, Epoch(REPLAY_EPOCHS + unique), 0, role);
            output.kept.push(output.pins.objects(vec![path.clone()]));
            let object = output
                .window
                .store
                .put_with(key.as_ref(), &path, bytes)
                .await?;
            stored.push(FileEntry { role, object });
        }
        Ok(stored)
    }
}
