//! Applies the record of a write to a shard.

use std::sync::Arc;

use arrow_array::RecordBatch;
use holdfast_runtime::Reservation;
use holdfast_segment::Updates;
use holdfast_types::{CollectionSchema, Failure, Lsn, PartitionId, PkList, SegmentId, Timestamp};

use super::{DeletedKeys, Frozen, MemorySegment, Shard, UnflushedUpdates, updates::update_bytes};

/// What one record does to one shard.
#[derive(Debug)]
pub(crate) struct Change<'a> {
    pub(crate) lsn: Lsn,
    pub(crate) ts: Timestamp,
    pub(crate) schema: &'a Arc<CollectionSchema>,
    pub(crate) parts: Vec<PartChange>,
}

/// What one record does to one partition of a shard; deletes and updates reach all of the shard.
#[derive(Debug)]
pub(crate) struct PartChange {
    pub(crate) partition: PartitionId,
    /// Rows and their primary keys.
    pub(crate) rows: Option<(RecordBatch, PkList)>,
    /// Whether the partition still exists.
    pub(crate) keep_rows: bool,
    pub(crate) deletes: Option<PkList>,
    pub(crate) updates: Option<RecordBatch>,
    /// The memory that rows, deletes and updates will hold.
    pub(crate) memory: Reservation,
}

impl PartChange {
    /// Whether this part only ends the growing segments.
    fn only_ends_segments(&self) -> bool {
        self.rows.is_none() && self.deletes.is_none() && self.updates.is_none()
    }
}

impl Shard {
    /// Applies one record: all of it, or nothing if the manifest covers it. A flush never cuts a
    /// record in two.
    ///
    /// New rows replace older rows with the same keys everywhere in the shard. The deletes of a
    /// record do not concern its own rows. The caller applies records in log order. `ids` are for
    /// segments that have to be started, at most one per part.
    ///
    /// # Errors
    /// A bug, because the record was checked before it was logged. Nothing more must be written to
    /// the shard then.
    pub(crate) fn apply(
        &self,
        change: Change<'_>,
        ids: &mut Vec<SegmentId>,
    ) -> Result<(), Failure> {
        let Change {
            lsn,
            ts,
            schema,
            parts,
        } = change;
        let mut state = self.change();
        if lsn <= state.covers {
            return Ok(());
        }
        if parts.iter().all(PartChange::only_ends_segments) {
            state.end(lsn, ts);
            return Ok(());
        }
        if state.locked.is_some() {
            state.advance(lsn, ts);
            return Ok(());
        }
        for part in parts {
            let PartChange {
                partition,
                rows,
                keep_rows,
                deletes,
                updates,
                mut memory,
            } = part;
            if let Some(keys) = deletes {
                state.delete(&keys, ts);
                let held = memory.split(DeletedKeys::bytes(&keys));
                state.deletes.push(DeletedKeys::new(lsn, ts, keys, held));
            }
            if let Some(batch) = updates {
                let held = memory.split(update_bytes(&batch));
                state.update(UnflushedUpdates::new(
                    lsn,
                    Updates::logged(&batch, ts)?,
                    held,
                ));
            }
            let Some((batch, keys)) = rows else {
                continue;
            };
            state.delete(&keys, ts);
            if !keep_rows || state.dropped.contains(&partition) {
                // The partition no longer exists, but its rows had already replaced older ones.
                state.deletes.push(DeletedKeys::new(lsn, ts, keys, memory));
                continue;
            }
            let current = state
                .growing
                .get(&partition)
                .filter(|s| s.schema_version == schema.version);
            let segment = match current {
                Some(segment) => Arc::clone(segment),
                None => {
                    let id = ids
                        .pop()
                        .ok_or_else(|| Failure::internal("no id for a new segment"))?;
                    let segment = MemorySegment::begin(
                        id,
                        (self.id.index, partition),
                        schema,
                        lsn,
                        &mut memory,
                    );
                    let segment = Arc::new(segment);
                    // A segment with an older schema takes no more rows and waits for the next
                    // flush.
                    if let Some(old) = state.growing.insert(partition, Arc::clone(&segment)) {
                        state.frozen.push(Frozen::new(old));
                    }
                    segment
                }
            };
            segment.rows.append(&batch, ts, lsn)?;
            segment.account(memory);
        }
        state.advance(lsn, ts);
        Ok(())
    }
}
