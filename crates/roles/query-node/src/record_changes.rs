//! The deletes and updates of one log record, kept for segments that are opened later.

use std::sync::Arc;

use holdfast_segment::{SealedSegment, Updates};
use holdfast_types::{Lsn, Pk, PkList, Timestamp};

/// What a record does to the flushed rows of one shard.
#[derive(Debug, Default)]
pub(crate) struct ShardChanges {
    /// The keys whose rows it deletes or replaces.
    pub(crate) keys: Vec<PkList>,
    pub(crate) updates: Vec<Arc<Updates>>,
}

/// The deletes and updates of one log record.
#[derive(Debug)]
pub(crate) struct RecordChanges {
    /// The record's number in the order of application to this shard, which may differ from log
    /// order.
    pub(crate) number: u64,
    pub(crate) lsn: Lsn,
    pub(crate) ts: Timestamp,
    keys: Vec<PkList>,
    /// The smallest and the greatest of `keys`.
    span: Option<(Pk, Pk)>,
    updates: Vec<Arc<Updates>>,
}

impl RecordChanges {
    pub(crate) fn new(
        number: u64,
        lsn: Lsn,
        ts: Timestamp,
        ShardChanges { keys, updates }: ShardChanges,
    ) -> Self {
        let all = || keys.iter().flat_map(PkList::iter);
        let span = all().min().zip(all().max());
        Self {
            number,
            lsn,
            ts,
            keys,
            span,
            updates,
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        let updates = self.updates.iter().map(|it| it.bytes());
        self.keys.iter().map(PkList::bytes).chain(updates).sum()
    }

    pub(crate) fn apply_to(&self, segment: &SealedSegment) {
        self.updates.iter().for_each(|it| segment.update(it));
        let stats = segment.stats();
        let overlaps =
            |(least, greatest): &(Pk, Pk)| *least <= stats.pk_max && *greatest >= stats.pk_min;
        if !self.span.as_ref().is_some_and(overlaps) {
            return;
        }
        for list in &self.keys {
            segment.delete(list, self.ts);
        }
    }
}
