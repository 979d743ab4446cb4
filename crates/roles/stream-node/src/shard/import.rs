//! Applies the record of an import to a shard.
//!
//! Until a manifest lists the imported segments, their rows are read from memory like any others.

use std::sync::Arc;

use holdfast_meta::CollectionMeta;
use holdfast_runtime::Reservation;
use holdfast_storage::imported;
use holdfast_types::{Failure, Lsn, SegmentId, Timestamp};
use holdfast_wal::record::ImportPart;

use super::{DeletedKeys, Frozen, MemorySegment, Shard, rows_in_memory_bytes};

impl Shard {
    /// Like [`Self::apply`], for the parts of an import in this shard, with their rows. Each becomes
    /// a segment that takes no more rows.
    ///
    /// # Errors
    /// A bug. Nothing more must be written to the shard then.
    pub(crate) fn apply_import(
        &self,
        (lsn, ts): (Lsn, Timestamp),
        meta: &CollectionMeta,
        parts: Vec<ImportPart>,
        memory: &mut Reservation,
        ids: &mut Vec<SegmentId>,
    ) -> Result<(), Failure> {
        let mut state = self.change();
        if lsn <= state.covers {
            return Ok(());
        }
        if state.locked.is_some() {
            state.advance(lsn, ts);
            return Ok(());
        }
        for part in parts {
            let ImportPart {
                shard,
                partition,
                keys,
                segments,
                rows,
            } = part;
            let bytes: u64 = rows.iter().map(rows_in_memory_bytes).sum();
            let mut held = memory.split(bytes);
            state.delete(&keys, ts);
            if meta.partition_by_id(partition).is_none() || state.dropped.contains(&partition) {
                // The partition no longer exists, but its rows had already replaced older ones.
                state.deletes.push(DeletedKeys::new(lsn, ts, keys, held));
                continue;
            }
            let (Some(id), false) = (ids.pop(), rows.is_empty()) else {
                return Err(Failure::internal("an import without its rows or an id"));
            };
            let place = (shard, partition);
            let mut segment = MemorySegment::begin(id, place, &meta.schema, lsn, &mut held);
            let stored = segments.iter().map(imported::decode);
            segment.imported = stored.collect::<Result<_, _>>()?;
            for batch in &rows {
                segment.rows.append(batch, ts, lsn)?;
            }
            segment.account(held);
            state.frozen.push(Frozen::new(Arc::new(segment)));
        }
        state.advance(lsn, ts);
        Ok(())
    }
}
