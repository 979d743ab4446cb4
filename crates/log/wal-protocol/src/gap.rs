//! Gaps in a log: positions at which there is no entry and never will be.
//!
//! A log begins where it was trimmed. In addition, after operators have given up disks that held
//! its end, it continues at a position far beyond the entries that are left. So no position ever
//! has two values, and a reader that had already read lost entries finds nothing at its next
//! position.

use holdfast_types::{Epoch, Lsn};

use crate::{meta::LogView, segment_list::SegmentList};

/// Number of positions that a log skips when its last entries may have been lost with disks that
/// operators gave up. No reader can have read further than that beyond the recovered end.
pub(crate) const LOST_POSITIONS: u64 = 1_000_000_000_000;

/// Whether a segment that begins at `first` may directly follow one that ends at `end`.
pub(crate) fn may_follow(end: Lsn, first: Lsn) -> bool {
    [1, 1 + LOST_POSITIONS].contains(&first.0.saturating_sub(end.0))
}

/// Where a log continues after a position that will never have an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The first entry after the gap, whether it exists already or not.
    pub first: Lsn,
    /// The epoch of the segment after the gap.
    pub epoch: Epoch,
    /// Whether the gap begins exactly at the requested position, so that a reader that got this far
    /// has read all surviving entries before it.
    pub begins_here: bool,
}

impl LogView {
    /// The gap that contains `lsn`, if there is one. `list` holds the segments without keys of
    /// their own, if it was read. Without it, the answer is always `None` for positions covered by
    /// the list.
    #[must_use]
    pub fn gap_at(&self, lsn: Lsn, list: Option<&SegmentList>) -> Option<Gap> {
        let is_listed = self.list_ref.as_ref().is_some_and(|f| lsn <= f.end);
        if is_listed && list.is_none() {
            return None;
        }
        let listed = list.into_iter().flat_map(|list| &list.segments);
        let mut all = listed.chain(&self.segments).map(|(_, d)| d);
        let holds = |first: Lsn, end: Option<Lsn>| first <= lsn && end.is_none_or(|end| lsn <= end);
        if all.clone().any(|d| holds(d.first, d.end())) {
            return None;
        }
        let before = Some(Lsn(lsn.0.saturating_sub(1)));
        let begins_here = self.list_ref.as_ref().map(|f| f.end) == before
            || all.clone().any(|d| d.end() == before);
        let next = all.find(|d| d.first > lsn)?;
        Some(Gap {
            first: next.first,
            epoch: next.epoch,
            begins_here,
        })
    }
}
