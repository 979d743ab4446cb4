//! Which parts of a log are left, and where: trimmed, in object storage, on disks.

use std::collections::BTreeMap;

use holdfast_types::{ChannelId, LogSegment, Lsn};

use super::{Checked, Invariants, violation};
use crate::{
    copies::{Copies, StorageId},
    entry::Entry,
    meta::{LogView, SegmentState},
};

/// What must be kept of one log.
#[derive(Clone, Debug, Default)]
pub(super) struct Retention {
    /// Entries up to here are not needed any more.
    released: Lsn,
    /// Segments that only log-nodes have, and their holders.
    on_disks: BTreeMap<LogSegment, Copies>,
    /// The log's last segment.
    last: LogSegment,
}

impl Invariants {
    /// Records that entries up to `upto` are not needed any more, because their effects are stored
    /// elsewhere.
    pub fn released(&mut self, log: ChannelId, upto: Lsn) {
        let retention = &mut self.logs.entry(log).or_default().retention;
        retention.released = retention.released.max(upto);
    }

    /// Compares the metadata of a log with what must be kept.
    pub(super) fn check_retention(&mut self, log: ChannelId, view: &LogView) -> Checked {
        let Some(head) = &view.head else {
            return Ok(());
        };
        let retention = &self.logs[&log].retention;
        if head.segment > LogSegment(0) && !view.segments.contains_key(&head.segment) {
            return violation(9, log, format!("the last segment {} is gone", head.segment));
        }
        // The older segments are in a list.
        let first = view.segments.values().next().map(|d| d.first);
        let first = first.filter(|_| view.list_ref.is_none());
        if let Some(first) = first.filter(|first| *first > retention.released.next()) {
            let released = retention.released;
            let problem = format!("the log begins at {first}, only {released} may be trimmed");
            return violation(9, log, problem);
        }
        let mut on_disks = BTreeMap::new();
        for (segment, descriptor) in view.segments.iter().filter(|(_, d)| !d.is_settled()) {
            let copies = &descriptor.copies;
            match retention.on_disks.get(segment) {
                None if *segment <= retention.last => {
                    let problem = format!(
                        "object storage had segment {segment}, but does not have it any more"
                    );
                    return violation(9, log, problem);
                }
                // A segment that has just been sealed was checked by [`Self::ended`].
                Some(before) if before != copies && retention.last > *segment => {
                    let end = descriptor.end().unwrap_or(Lsn(0));
                    let is_missing = |storage| self.value_on(log, *segment, storage, end).is_none();
                    if let Some(holder) = copies.holders.iter().find(|h| is_missing(h.storage)) {
                        let node = &holder.node;
                        let problem =
                            format!("{node} is to hold segment {segment} and lacks entry {end}");
                        return violation(10, log, problem);
                    }
                }
                _ => {}
            }
            on_disks.insert(*segment, copies.clone());
        }
        let retention = &mut self.logs.entry(log).or_default().retention;
        retention.on_disks = on_disks;
        retention.last = head.segment;
        Ok(())
    }

    /// Checks that a log-node may delete all segments of a log up to and including `through`.
    ///
    /// # Errors
    /// [`Violation`](super::Violation) of invariant 9 if one of the segments is stored nowhere
    /// else.
    pub fn forgotten(&self, log: ChannelId, through: LogSegment) -> Checked {
        let retention = self.logs.get(&log).map(|facts| &facts.retention);
        let lost = retention.and_then(|retention| retention.on_disks.range(..=through).next());
        if let Some((segment, _)) = lost {
            let problem = format!(
                "a disk drops segments through {through}; only log-nodes have segment {segment}"
            );
            return violation(9, log, problem);
        }
        Ok(())
    }

    /// Checks the answer to a reader that the log begins at `first`.
    ///
    /// # Errors
    /// [`Violation`](super::Violation) of invariant 9 if the reader misses entries that are still
    /// needed.
    pub fn skipped(&self, log: ChannelId, first: Lsn) -> Checked {
        let released = self.logs.get(&log).map_or(Lsn(0), |f| f.retention.released);
        if first > released.next() {
            let problem = format!("a reader skips to {first}, and needs what follows {released}");
            return violation(9, log, problem);
        }
        Ok(())
    }

    /// Checks entries that were uploaded to object storage as the segment `first..=end`.
    ///
    /// # Errors
    /// [`Violation`](super::Violation) of 9 or 14.
    pub fn uploaded(&self, log: ChannelId, first: Lsn, end: Lsn, entries: &[Entry]) -> Checked {
        let dense = entries.iter().map(|e| e.lsn.0).eq(first.0..=end.0);
        if !dense {
            return violation(9, log, format!("an upload of {first} to {end} has gaps"));
        }
        self.delivered(log, entries)
    }

    /// Checks the copies after a quiet time. `holds` returns how far a disk holds a segment without
    /// damage. Every sealed segment must be in object storage, or have all its copies.
    ///
    /// # Errors
    /// [`Violation`](super::Violation) of 10.
    pub fn redundancy(
        &self,
        log: ChannelId,
        view: &LogView,
        holds: impl Fn(LogSegment, StorageId) -> Lsn,
    ) -> Checked {
        for (segment, descriptor) in &view.segments {
            let SegmentState::Sealed { end } = descriptor.state else {
                continue;
            };
            let lacking = descriptor
                .copies
                .holders
                .iter()
                .find(|h| end >= descriptor.first && holds(*segment, h.storage) < end);
            if let Some(holder) = lacking {
                return violation(
                    10,
                    log,
                    format!(
                        "{} lacks entries of segment {segment} through {end}",
                        holder.node
                    ),
                );
            }
        }
        Ok(())
    }
}
