//! What is appended to the log: writes of proxies, truncations, and ends of segments.
//!
//! Everything that scales with the size of a write happens here, before the write waits for its
//! turn.

use std::sync::Arc;

use holdfast_crypto::DataKey;
use holdfast_history::{field_ids, primary_keys, takes_updates};
use holdfast_meta::CollectionMeta;
use holdfast_node_api::write::{Receipt, WriteAck, WritePart, WriteRequest};
use holdfast_runtime::{MemoryBudget, MemoryKind, Reservation, key_turns::KeyTurn};
use holdfast_types::{Code, Coded, CollectionId, Failure, Namespace, PkList, ShardId, Timestamp};
use holdfast_wal::record::{EncodedRecord, ImportRecord, Record, WriteCounts, WriteRecord};
use tokio::sync::OwnedSemaphorePermit;

use super::{Channel, PERMIT_BYTES, sequencing::NewWrite};
use crate::{
    channel_state::{RowKeys, SMALL_WRITE_BYTES, row_keys},
    metrics,
    shard::part_bytes,
};

/// A record that only lacks its timestamp.
pub(super) struct PreparedRecord {
    /// The decoded record, which is applied once the log has it.
    pub(super) record: Record,
    /// The primary keys of the rows of each part.
    pub(super) keys: RowKeys,
    /// The primary keys of the updated rows.
    pub(super) updated_keys: Vec<PkList>,
    /// The encoded record, which is appended to the log.
    pub(super) encoded: EncodedRecord,
    /// The memory for `encoded`, until the log has it.
    pub(super) queued: Reservation,
}

impl PreparedRecord {
    fn new(
        record: Record,
        keys: RowKeys,
        encoded: EncodedRecord,
        budget: &Arc<MemoryBudget>,
    ) -> Self {
        let queued = budget.charge(MemoryKind::Wal, encoded.len() as u64);
        Self {
            record,
            keys,
            updated_keys: Vec::new(),
            encoded,
            queued,
        }
    }

    /// The record of a write. Its rows are logged as the proxy has encoded them, and encrypted if
    /// there is a key.
    fn write(
        meta: &CollectionMeta,
        request: Option<(u64, u64)>,
        receipt: Option<Receipt>,
        dropped_namespace: Option<Namespace>,
        mut parts: Vec<WritePart>,
        key: Option<&DataKey>,
        budget: &Arc<MemoryBudget>,
    ) -> Result<Self, Failure> {
        let collection = meta.id;
        let primary = meta.schema.primary().id;
        if receipt.is_some() {
            // In the log, an empty part would end the growing segments.
            parts.retain(|part| !part.is_empty());
        }
        let encryption = key.map(|key| (key, meta.next_field_id));
        let dropped = dropped_namespace.as_ref();
        let encoded =
            EncodedRecord::write_with(collection, request, receipt, dropped, &parts, encryption);
        let record = Record::Write(WriteRecord {
            ts: Timestamp::ZERO,
            collection,
            request,
            receipt,
            dropped_namespace,
            parts: parts.into_iter().map(WritePart::from).collect(),
        });
        let keys = row_keys(&record, Some(primary))?;
        let updates = record
            .parts()
            .iter()
            .filter_map(|part| part.updates.as_ref());
        Ok(Self {
            updated_keys: updates
                .map(|it| primary_keys(it, primary))
                .collect::<Result<_, _>>()?,
            ..Self::new(record, keys, encoded, budget)
        })
    }

    /// Number of keys that the record writes, updates or deletes.
    pub(super) fn key_count(&self) -> usize {
        self.written_keys().map(PkList::len).sum()
    }

    /// All keys that the record writes, updates or deletes.
    pub(super) fn written_keys(&self) -> impl Iterator<Item = &PkList> {
        let parts = self.record.parts().iter();
        let deletes = parts.filter_map(|part| part.deletes.as_ref());
        deletes
            .chain(self.keys.iter().flatten())
            .chain(&self.updated_keys)
    }
}

/// Refuses updates of a field that has stopped taking them since the proxy has looked.
fn check_updates(meta: &CollectionMeta, request: &WriteRequest) -> Result<(), Failure> {
    let updates = request
        .parts
        .iter()
        .filter_map(|part| part.updates.as_deref());
    // The first column has the keys.
    let updated = updates.flat_map(|batch| field_ids(batch).skip(1));
    let mut fields = updated.filter_map(|id| meta.schema.field_by_id(id));
    match fields.find(|field| !takes_updates(meta, field)) {
        None => Ok(()),
        Some(field) => Err(Failure::new(
            Code::Conflict,
            format!(
                "the definition of field {} has changed during the update: try again",
                field.name
            ),
        )),
    }
}

impl Channel {
    /// A write without a turn that drops no namespace.
    #[cfg(test)]
    pub(crate) async fn write(
        self: &Arc<Self>,
        request: WriteRequest,
        receipt: Option<Receipt>,
    ) -> Result<WriteAck, Failure> {
        self.write_with(request, receipt, None, None).await
    }

    /// Makes a write durable and visible. It may drop a namespace. Its `key_turn` ends with its outcome.
    ///
    /// # Cancel safety
    /// Once the write has its timestamp, it proceeds even if the caller has stopped waiting.
    pub(crate) async fn write_with(
        self: &Arc<Self>,
        request: WriteRequest,
        receipt: Option<Receipt>,
        dropped: Option<Namespace>,
        key_turn: Option<KeyTurn>,
    ) -> Result<WriteAck, Failure> {
        let started = self.node.components.clock.monotonic();
        let counts = WriteCounts::of(&request.parts);
        let bytes: u64 = request.parts.iter().map(part_bytes).sum();
        let result = self
            .write_reserved(request, receipt, dropped, key_turn, bytes)
            .await;
        match &result {
            Ok(_) => metrics::write_done(
                counts,
                (self.node.components.clock.monotonic() - started).as_secs_f64(),
            ),
            Err(failure) => metrics::write_refused(failure.code.name()),
        }
        result
    }

    async fn write_reserved(
        self: &Arc<Self>,
        request: WriteRequest,
        receipt: Option<Receipt>,
        dropped: Option<Namespace>,
        key_turn: Option<KeyTurn>,
        bytes: u64,
    ) -> Result<WriteAck, Failure> {
        let node = &self.node;
        let budget = &node.components.budget;
        // Get the encryption key first, so that a write that waits for it holds nothing that others
        // need.
        let key = node.keys().write_key(request.collection).await?;
        let memory = self
            .reserve(
                bytes,
                request
                    .parts
                    .iter()
                    .all(|part| part.rows.is_none() && part.updates.is_none()),
            )
            .await?;
        let permit = self.permit(bytes).await?;
        let meta = self.check_partitions(&request)?;
        check_updates(&meta, &request)?;
        let WriteRequest {
            collection: _,
            name: _,
            unchanged_since,
            keeps_partition_keys: _,
            request,
            parts,
        } = request;
        let owned_budget = Arc::clone(budget);
        let prepare = move || {
            let key = key.as_ref();
            PreparedRecord::write(&meta, request, receipt, dropped, parts, key, &owned_budget)
        };
        let prepared = if bytes <= SMALL_WRITE_BYTES {
            prepare()
        } else {
            node.components.pool.run(prepare).await?
        };
        self.append(NewWrite {
            prepared: prepared?,
            unchanged_since,
            memory: Some(memory),
            permit,
            key_turn,
        })
        .await
    }

    /// Reserves memory for new rows, if the log has room. Deletes may use half of the disk's
    /// reserve, because they are a way to free space.
    pub(crate) async fn reserve(
        &self,
        bytes: u64,
        only_deletes: bool,
    ) -> Result<Reservation, Failure> {
        let node = &self.node;
        if let Err(full) = node.components.wal.check_reserve() {
            let store = &node.components.store;
            let floor = store.space().reserve() / 2;
            if !only_deletes || floor == 0 || store.disk_space().await?.free < floor + bytes {
                return Err(self.refused(&full));
            }
        }
        let budget = &node.components.budget;
        let reserved = budget.reserve(MemoryKind::Growing, bytes, node.options.memory_wait_max);
        reserved.await.map_err(|e| {
            self.note_lack_of_memory();
            e.to_failure().within(
                "quota exceeded[reason=memory]: wait until rows are flushed, send fewer rows at a \
                 time, or raise memory_budget",
            )
        })
    }

    /// Appends an import whose segments are stored, and waits until it is applied. `memory` is for
    /// its rows.
    pub(crate) async fn append_import(
        self: &Arc<Self>,
        meta: &CollectionMeta,
        import: ImportRecord,
        memory: Reservation,
    ) -> Result<WriteAck, Failure> {
        let budget = Arc::clone(&self.node.components.budget);
        let key = self.node.keys().write_key(meta.id).await?;
        let next_field = meta.next_field_id;
        let preparing = self.node.components.pool.run(move || {
            let encoded = EncodedRecord::import(&import).encrypted(key.as_ref(), next_field);
            let keys = import.parts.iter().map(|p| Some(p.keys.clone())).collect();
            PreparedRecord::new(Record::Import(import), keys, encoded, &budget)
        });
        let prepared = preparing.await?;
        let permit = self.permit(prepared.encoded.len() as u64).await?;
        self.append(NewWrite {
            prepared,
            unchanged_since: None,
            memory: Some(memory),
            permit,
            key_turn: None,
        })
        .await
    }

    /// Refuses rows for a partition that does not exist. Returns the collection.
    pub(crate) fn check_partitions(
        &self,
        request: &WriteRequest,
    ) -> Result<Arc<CollectionMeta>, Failure> {
        let snapshot = self.node.components.catalog.snapshot();
        let meta = snapshot.require_collection(request.collection)?;
        let mut with_rows = request.parts.iter().filter(|p| p.rows.is_some());
        match with_rows.find(|part| meta.partition_by_id(part.partition).is_none()) {
            None => Ok(Arc::clone(meta)),
            Some(part) => Err(Failure::new(
                Code::PartitionNotFound,
                format!("partition not found[partition={}]", part.partition),
            )),
        }
    }

    /// Waits until another write of this size may be in flight to the log.
    pub(super) async fn permit(&self, bytes: u64) -> Result<OwnedSemaphorePermit, Failure> {
        let max = self.node.options.inflight_bytes_max / PERMIT_BYTES;
        let permits = u32::try_from((bytes / PERMIT_BYTES).clamp(1, max)).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.inflight).acquire_many_owned(permits);
        permit
            .await
            .map_err(|_| Failure::new(Code::Unavailable, "the server is shutting down"))
    }

    /// Appends the truncation of a collection, and waits until it is applied.
    pub(crate) async fn truncate(
        self: &Arc<Self>,
        collection: CollectionId,
        request: Option<u64>,
    ) -> Result<WriteAck, Failure> {
        let record = Record::Truncate {
            ts: Timestamp::ZERO,
            collection,
            request,
        };
        self.append_alone(record, EncodedRecord::truncate(collection, request))
            .await
    }

    /// Ends the growing segments of a shard, here and wherever the log is followed.
    ///
    /// # Errors
    /// The log takes no records at present.
    pub(crate) async fn end_segments(self: &Arc<Self>, shard: ShardId) -> Result<(), Failure> {
        let nothing = WritePart::empty(shard.index);
        let encoded = EncodedRecord::write(shard.collection, None, std::slice::from_ref(&nothing));
        let record = Record::Write(WriteRecord {
            ts: Timestamp::ZERO,
            collection: shard.collection,
            request: None,
            receipt: None,
            dropped_namespace: None,
            parts: vec![WritePart::empty(shard.index)],
        });
        self.append_alone(record, encoded).await.map(drop)
    }

    /// Appends a record without rows and keys.
    pub(super) async fn append_alone(
        self: &Arc<Self>,
        record: Record,
        encoded: EncodedRecord,
    ) -> Result<WriteAck, Failure> {
        let permit = self.permit(0).await?;
        let keys = vec![None; record.parts().len()];
        let budget = &self.node.components.budget;
        self.append(NewWrite {
            prepared: PreparedRecord::new(record, keys, encoded, budget),
            unchanged_since: None,
            memory: None,
            permit,
            key_turn: None,
        })
        .await
    }
}
