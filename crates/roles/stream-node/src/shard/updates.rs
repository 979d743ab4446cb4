//! The updates of a shard that are in no manifest yet.

use std::{collections::VecDeque, sync::Arc};

use arrow_array::RecordBatch;
use holdfast_runtime::Reservation;
use holdfast_segment::{Updates, updates::UPDATED_VALUE_BYTES};
use holdfast_types::Lsn;
use holdfast_wal::record::rows_bytes;

/// Memory that a batch of updates will take, here and in the segments that it changes.
pub(super) fn update_bytes(batch: &RecordBatch) -> u64 {
    rows_bytes(batch) + (batch.num_rows() * batch.num_columns()) as u64 * UPDATED_VALUE_BYTES
}

/// The updates of one record, with the memory reserved for them.
#[derive(Debug)]
pub(crate) struct UnflushedUpdates {
    lsn: Lsn,
    pub(crate) updates: Arc<Updates>,
    _memory: Reservation,
}

impl UnflushedUpdates {
    /// Takes over the reservation for the updates, and corrects it to what they take.
    pub(super) fn new(lsn: Lsn, updates: Updates, mut memory: Reservation) -> Arc<Self> {
        memory.resize(updates.bytes());
        Arc::new(Self {
            lsn,
            updates: Arc::new(updates),
            _memory: memory,
        })
    }
}

/// Updates in log order.
#[derive(Debug, Default)]
pub(super) struct UpdateQueue {
    records: VecDeque<Arc<UnflushedUpdates>>,
    bytes: u64,
}

impl UpdateQueue {
    pub(super) fn push(&mut self, record: Arc<UnflushedUpdates>) {
        self.bytes += record.updates.bytes();
        self.records.push_back(record);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn up_to(&self, lsn: Lsn) -> Vec<Arc<UnflushedUpdates>> {
        let records = self.records.iter().take_while(|it| it.lsn <= lsn);
        records.cloned().collect()
    }

    pub(super) fn forget_up_to(&mut self, lsn: Lsn) {
        while let Some(flushed) = self.records.pop_front_if(|it| it.lsn <= lsn) {
            self.bytes -= flushed.updates.bytes();
        }
    }
}
