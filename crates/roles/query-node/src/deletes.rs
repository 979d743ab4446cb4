//! The deletes of one log record, kept for segments that are opened later.

use holdfast_segment::SealedSegment;
use holdfast_types::{Lsn, Pk, PkList, Timestamp};

/// The deletes of one log record.
#[derive(Debug)]
pub(crate) struct Deletes {
    /// The record's number in the order of application to this shard, which may differ from log
    /// order.
    pub(crate) number: u64,
    pub(crate) lsn: Lsn,
    pub(crate) ts: Timestamp,
    keys: Vec<PkList>,
    /// The smallest and the greatest of `keys`.
    span: Option<(Pk, Pk)>,
}

impl Deletes {
    pub(crate) fn new(number: u64, lsn: Lsn, ts: Timestamp, keys: Vec<PkList>) -> Self {
        let all = || keys.iter().flat_map(PkList::iter);
        let span = all().min().zip(all().max());
        Self {
            number,
            lsn,
            ts,
            keys,
            span,
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.keys.iter().map(PkList::bytes).sum()
    }

    pub(crate) fn apply_to(&self, segment: &SealedSegment) {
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
