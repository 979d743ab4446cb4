//! Applies records to the shards, in log order.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
};

use arrow_array::RecordBatch;
use holdfast_history::{Decoded, Decoder, primary_keys};
use holdfast_meta::{CatalogSnapshot, CollectionMeta};
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_types::{CollectionId, Failure, FieldId, Lsn, PkList, SegmentId, ShardId, Timestamp};
use holdfast_wal::{
    WalEntry,
    record::{Record, WritePart, WriteRecord},
};

use super::{ChannelState, KeptReceipt};
use crate::shard::{Change, PartChange, Shard, part_bytes};

/// A write up to this size is prepared or applied in less time than another thread takes to wake up for it.
pub(crate) const SMALL_WRITE_BYTES: u64 = 32 << 10;

/// The primary keys of the rows of each part of a record; `None` for a part without rows.
pub(crate) type RowKeys = Vec<Option<PkList>>;

/// One part of a record, the keys of its rows, and the memory for it.
type HeldPart = (WritePart<RecordBatch>, Option<PkList>, Reservation);

/// Records, and the collections that may have changed since the catalog snapshot of this node.
type Batch = (Vec<(Lsn, Decoded)>, BTreeSet<CollectionId>);

impl ChannelState {
    /// Applies consecutive records that another process logged, or an earlier run of this one. This
    /// never fails for lack of memory: the rows were acknowledged, and flushing them frees memory.
    ///
    /// # Errors
    /// `Unavailable`: nothing was applied, and the same records can be applied later. Any other
    /// error is a bug or damage, and the state can't be used any more.
    ///
    /// # Cancel safety
    /// Not cancel safe: the records may or may not be applied.
    pub(crate) async fn replay(self: &Arc<Self>, entries: Vec<WalEntry>) -> Result<(), Failure> {
        self.replay_for(None, entries).await
    }

    /// Like [`Self::replay`]. With `only`, applies just the parts for the shard with that index.
    pub(super) async fn replay_for(
        self: &Arc<Self>,
        only: Option<u32>,
        entries: Vec<WalEntry>,
    ) -> Result<(), Failure> {
        let decoder = Decoder::for_all(self.node.keys(), &entries).await;
        let state = Arc::clone(self);
        let pool = &self.node.components.pool;
        let (mut records, changed) = pool.run(move || state.decode(&decoder, entries)).await??;
        for collection in changed {
            // After this the catalog's snapshot is newer than the record. A collection that is not
            // in it was dropped.
            self.node.components.catalog.latest(collection).await?;
        }
        let mut wanted = 0;
        for (lsn, record) in &mut records {
            if let Decoded::Record(Record::Write(write)) = record {
                write
                    .parts
                    .retain(|part| only.is_none_or(|it| it == part.shard));
            } else if let Decoded::Record(Record::Import(import)) = record {
                import
                    .parts
                    .retain(|part| only.is_none_or(|it| it == part.shard));
                self.fetch_rows(*lsn, import).await?;
                wanted += import.parts.len();
            }
        }
        // The segments that may have to be started. A truncation ends all growing ones.
        let mut growing = HashSet::new();
        for (_, record) in &records {
            match record {
                Decoded::Record(Record::Write(write))
                    if write.parts.iter().any(|part| part.rows.is_some()) =>
                {
                    let parts = write.parts.iter().filter(|part| part.rows.is_some());
                    let segments = parts.map(|p| (write.collection, p.shard, p.partition));
                    wanted += segments.filter(|segment| growing.insert(*segment)).count();
                }
                Decoded::Locked(..) => {}
                Decoded::Record(_) => growing.clear(),
            }
        }
        let catalog = self.node.components.catalog.snapshot();
        let ids = self.node.segment_ids.take(wanted).await?;
        let work = self.with_ids(ids, move |state, ids| {
            records.into_iter().try_for_each(|(lsn, record)| {
                let record = match record {
                    Decoded::Record(record) => record,
                    Decoded::Locked(record, why) => {
                        return state.skip(&catalog, lsn, &record, &why);
                    }
                };
                state.note_request(lsn, &record);
                let primary = match &record {
                    Record::Write(write) => match catalog.collection(write.collection) {
                        Some(meta) if state.needs(lsn, write) => Some(meta.schema.primary().id),
                        _ => return Ok(()),
                    },
                    _ => None,
                };
                let keys = row_keys(&record, primary)?;
                let applied = state.apply_now(&catalog, lsn, record, keys, None, ids);
                applied.map(drop)
            })
        });
        pool.run(work).await?
    }

    /// Decodes the records, and advances the hybrid clock past their timestamps.
    fn decode(&self, decoder: &Decoder, entries: Vec<WalEntry>) -> Result<Batch, Failure> {
        let catalog = self.node.components.catalog.snapshot();
        let mut records = Vec::with_capacity(entries.len());
        let mut changed = BTreeSet::new();
        // A record that is lost for good was given up by an operator. The shards continue without
        // it.
        let left = entries.into_iter().filter(|entry| !entry.is_lost());
        for entry in left {
            self.logged(entry.lsn, entry.payload.len() as u64);
            let record = match decoder.read(self.id, &entry)? {
                Decoded::Record(record) => record,
                Decoded::Locked(record, why) => {
                    self.observe(record.ts());
                    if catalog.collection(record.collection()).is_none() {
                        changed.insert(record.collection());
                    }
                    records.push((entry.lsn, Decoded::Locked(record, why)));
                    continue;
                }
            };
            let change = holdfast_history::Change::of(&record);
            self.observe(change.ts);
            let meta = catalog.collection(change.collection);
            let names_nothing = change.parts.is_empty() && !change.truncates;
            if !meta.map_or(names_nothing, |meta| change.is_known_to(meta)) {
                changed.insert(change.collection);
            }
            records.push((entry.lsn, Decoded::Record(record)));
        }
        Ok((records, changed))
    }

    /// Whether the manifest of some shard does not cover its part of a write.
    fn needs(&self, lsn: Lsn, write: &WriteRecord) -> bool {
        let shards = self.shards.read();
        write.parts.iter().any(|part| {
            let id = ShardId {
                collection: write.collection,
                index: part.shard,
            };
            !self.damage.has(id) && shards.get(&id).is_none_or(|shard| lsn > shard.covers())
        })
    }

    /// Applies one durable record and returns its timestamp.
    ///
    /// # Errors
    /// The record was checked before it was logged, so a failure is a bug. The state can't be used
    /// any more, because it misses an acknowledged row.
    pub(crate) async fn apply(
        self: &Arc<Self>,
        lsn: Lsn,
        record: Record,
        keys: RowKeys,
        memory: Option<Reservation>,
    ) -> Result<Timestamp, Failure> {
        let wanted = match &record {
            Record::Write(write) => write.parts.iter().filter(|p| p.rows.is_some()).count(),
            Record::Import(import) => import.parts.len(),
            Record::Truncate { .. } => 0,
        };
        let is_small = matches!(&record, Record::Write(write)
            if write.parts.iter().map(part_bytes).sum::<u64>() <= SMALL_WRITE_BYTES);
        let ids = self.node.segment_ids.take_waiting(wanted).await?;
        let work = self.with_ids(ids, move |state, ids| {
            let catalog = state.node.components.catalog.snapshot();
            state.observe(record.ts());
            state.note_request(lsn, &record);
            state.apply_now(&catalog, lsn, record, keys, memory, ids)
        });
        let pool = &self.node.components.pool;
        if is_small {
            pool.run_short(work).await?
        } else {
            pool.run(work).await?
        }
    }

    /// Makes a job that does `work` with ids for new segments, and gives back the unused ones.
    fn with_ids<T: 'static>(
        self: &Arc<Self>,
        mut ids: Vec<SegmentId>,
        work: impl FnOnce(&Self, &mut Vec<SegmentId>) -> T + Send + 'static,
    ) -> impl FnOnce() -> T + Send + 'static {
        let state = Arc::clone(self);
        move || {
            let done = work(&state, &mut ids);
            state.node.segment_ids.give_back(ids);
            done
        }
    }

    fn note_request(&self, lsn: Lsn, record: &Record) {
        if let Some(request) = record.request() {
            let now = self.node.components.clock.monotonic();
            let ts = record.ts();
            if let Record::Write(write) = record
                && let Some(receipt) = write.receipt
            {
                self.receipts
                    .lock()
                    .note(request, lsn, (ts, KeptReceipt::Plain(receipt)), now);
            } else {
                self.requests().note(request, lsn, ts, now);
            }
        }
    }

    fn apply_now(
        &self,
        catalog: &CatalogSnapshot,
        lsn: Lsn,
        record: Record,
        keys: RowKeys,
        memory: Option<Reservation>,
        ids: &mut Vec<SegmentId>,
    ) -> Result<Timestamp, Failure> {
        match record {
            Record::Write(write) => self.apply_write(catalog, lsn, write, keys, memory, ids),
            Record::Import(import) => {
                let ts = import.ts;
                self.apply_import(catalog, lsn, import, memory, ids)?;
                Ok(ts)
            }
            Record::Truncate { ts, collection, .. } => {
                // A branch has rows in shards that no record has named yet.
                if let Some(meta) = catalog.collection(collection) {
                    for (id, &channel) in meta.shard_ids().zip(&meta.shards) {
                        if channel == self.id && !self.damage.has(id) {
                            self.shard_or_empty(id);
                        }
                    }
                }
                let shards: Vec<_> = {
                    let all = self.shards.read();
                    all.values()
                        .filter(|s| s.id.collection == collection)
                        .cloned()
                        .collect()
                };
                for shard in shards {
                    shard.truncate(lsn, ts, self.node.components.clock.monotonic());
                }
                Ok(ts)
            }
        }
    }

    fn apply_write(
        &self,
        catalog: &CatalogSnapshot,
        lsn: Lsn,
        write: WriteRecord,
        keys: RowKeys,
        memory: Option<Reservation>,
        ids: &mut Vec<SegmentId>,
    ) -> Result<Timestamp, Failure> {
        let ts = write.ts;
        let Some(meta) = catalog.collection(write.collection) else {
            // The collection was dropped while the write was in flight. There is nothing to apply
            // it to.
            return Ok(ts);
        };
        if keys.len() != write.parts.len() {
            return Err(Failure::internal("a write without the keys of its rows"));
        }
        let mut memory = memory.unwrap_or_else(|| {
            let bytes = write.parts.iter().map(part_bytes);
            let budget = &self.node.components.budget;
            budget.charge(MemoryKind::Growing, bytes.sum())
        });
        let mut work: Vec<(Arc<Shard>, Vec<HeldPart>)> = Vec::new();
        for (part, keys) in write.parts.into_iter().zip(keys) {
            let id = ShardId {
                collection: meta.id,
                index: part.shard,
            };
            if self.damage.has(id) {
                // Only the damaged manifest could tell whether it covers this record. The record
                // stays in the log.
                continue;
            }
            let shard = self.shard_of(meta, part.shard)?;
            let held = memory.split(part_bytes(&part));
            match work.iter_mut().find(|(s, _)| s.id == shard.id) {
                Some((_, parts)) => parts.push((part, keys, held)),
                None => work.push((shard, vec![(part, keys, held)])),
            }
        }
        work.into_iter()
            .try_for_each(|(shard, parts)| apply_parts(&shard, lsn, ts, meta, parts, ids))
            .map(|()| ts)
    }
}

fn apply_parts(
    shard: &Shard,
    lsn: Lsn,
    ts: Timestamp,
    meta: &CollectionMeta,
    parts: Vec<HeldPart>,
    ids: &mut Vec<SegmentId>,
) -> Result<(), Failure> {
    let parts = parts
        .into_iter()
        .map(|(part, keys, memory)| PartChange {
            partition: part.partition,
            rows: part.rows.zip(keys),
            keep_rows: meta.partition_by_id(part.partition).is_some(),
            deletes: part.deletes,
            updates: part.updates,
            memory,
        })
        .collect();
    shard.apply(
        Change {
            lsn,
            ts,
            schema: &meta.schema,
            parts,
        },
        ids,
    )
}

/// The primary keys of a record's rows, part by part.
pub(crate) fn row_keys(record: &Record, primary: Option<FieldId>) -> Result<RowKeys, Failure> {
    let Record::Write(write) = record else {
        return Ok(RowKeys::new());
    };
    write
        .parts
        .iter()
        .map(|part| {
            let rows = part.rows.as_ref().zip(primary);
            rows.map(|(rows, primary)| primary_keys(rows, primary))
                .transpose()
        })
        .collect()
}
