//! Entries that are sent again must equal the stored ones.
//!
//! Resent entries are normally equal, as a segment has one writer, which often resends to a slow
//! disk. But if the metadata goes back in time and an epoch is claimed twice, two writers fill the
//! same segment. The second writer must not be told that its entries are stored where those of the
//! first are.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};

use super::{Caller, NodeAction, machine::Node};
use crate::{
    entry::Entry,
    messages::{Ask, Read, Reject, Request, Visibility},
};

/// Maximum number of checksums kept per segment. Entries that are sent again are rarely older; if
/// they are, they are compared with the disk.
const KEPT_MAX: usize = 1 << 16;
/// Approximate maximum size of one read from the disk, in bytes.
const READ_BYTES: usize = 1 << 20;

type Key = (ChannelId, LogSegment);

/// Checksums of the most recent entries accepted since the start, by segment.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentChecksums(BTreeMap<Key, (Lsn, VecDeque<u32>)>);

impl RecentChecksums {
    /// Adds a segment's next entry.
    pub(super) fn add(&mut self, key: Key, lsn: Lsn, checksum: u32) {
        let (first, sums) = self.0.entry(key).or_default();
        if first.0 + sums.len() as u64 != lsn.0 {
            sums.clear();
        }
        if sums.is_empty() {
            *first = lsn;
        }
        sums.push_back(checksum);
        if sums.len() > KEPT_MAX {
            sums.pop_front();
            *first = first.next();
        }
    }

    /// Drops the checksums of a segment that accepts no more entries from its writer.
    pub(super) fn forget(&mut self, key: Key) {
        self.0.remove(&key);
    }

    /// Drops the checksums of a log's trimmed segments, up to and including `through`.
    pub(super) fn trim(&mut self, log: ChannelId, through: LogSegment) {
        self.0
            .retain(|(of, segment), _| *of != log || *segment > through);
    }

    fn of(&self, key: Key, lsn: Lsn) -> Option<u32> {
        let (first, sums) = self.0.get(&key)?;
        let at = usize::try_from(lsn.0.checked_sub(first.0)?).ok()?;
        sums.get(at).copied()
    }
}

/// How sent entries compare with the stored ones.
enum Comparison {
    /// No sent entry differs from the stored one.
    Same,
    /// The stored entry at this position is different.
    Different(Lsn),
    /// Entries from this position on must be compared with the disk.
    Unknown(Lsn),
}

/// The entries that a request contains, and what it says about their segment.
struct SentEntries<'a> {
    key: Key,
    is_writer: bool,
    epoch: Epoch,
    written_by: Epoch,
    first: Option<Lsn>,
    entries: &'a [Entry],
}

fn sent_entries(ask: &Ask) -> Option<SentEntries<'_>> {
    match ask {
        Ask::Append(append) => Some(SentEntries {
            key: (append.log, append.segment),
            is_writer: true,
            epoch: append.epoch,
            written_by: append.epoch,
            first: append.open.as_ref().map(|open| open.first),
            entries: &append.entries,
        }),
        Ask::Repair(repair) => Some(SentEntries {
            key: (repair.log, repair.segment),
            is_writer: false,
            epoch: repair.epoch,
            written_by: repair.open.epoch,
            first: None,
            entries: &repair.entries,
        }),
        _ => None,
    }
}

impl Node {
    /// Checks a request whose entries may be stored already. Returns what to do before it can be
    /// served; `None` if nothing.
    pub(super) fn check_resent(
        &self,
        caller: Caller,
        request: &Request,
    ) -> Option<Vec<NodeAction>> {
        let sent = sent_entries(&request.ask)?;
        match self.compare(&sent) {
            Comparison::Same => None,
            Comparison::Different(lsn) => Some(self.reject_conflict(caller, &sent, lsn)),
            Comparison::Unknown(from) => {
                let (log, segment) = sent.key;
                let read = Read {
                    log,
                    segment,
                    from,
                    visibility: Visibility::Durable,
                    bytes_max: READ_BYTES,
                    wait: false,
                };
                let request = Box::new(request.clone());
                Some(vec![NodeAction::Compare {
                    caller,
                    request,
                    read,
                }])
            }
        }
    }

    fn compare(&self, sent: &SentEntries<'_>) -> Comparison {
        let (log, segment) = sent.key;
        let held = self.held(log, segment);
        // There is nothing to compare for entries of another epoch, which are refused anyway, or of
        // an unknown segment, which are new.
        let Some(held) = held.filter(|held| held.epoch == sent.written_by) else {
            return Comparison::Same;
        };
        let is_refused = match held.end {
            Some(_) => sent.is_writer,
            None => sent.epoch < self.promise(log),
        };
        if is_refused {
            return Comparison::Same;
        }
        if let Some(first) = sent.first.filter(|first| *first != held.first) {
            return Comparison::Different(first);
        }
        let here = held.first..=held.certain;
        for entry in sent.entries.iter().filter(|e| here.contains(&e.lsn)) {
            match self.checksums.of(sent.key, entry.lsn) {
                Some(checksum) if checksum == entry.checksum => {}
                Some(_) => return Comparison::Different(entry.lsn),
                None => return Comparison::Unknown(entry.lsn),
            }
        }
        Comparison::Same
    }

    /// Continues with a request after its entries were read from the disk for comparison.
    pub(super) fn resume_compared(
        &mut self,
        caller: Caller,
        mut request: Request,
        here: &[Entry],
        now: Duration,
    ) -> Vec<NodeAction> {
        let Some(sent) = sent_entries(&request.ask) else {
            return self.request(caller, request, now);
        };
        let (log, segment) = sent.key;
        if here.is_empty() {
            // The stored entries are damaged, or not on disk yet.
            return vec![self.reject(caller, (log, segment, sent.epoch), Reject::Busy)];
        }
        let at = |lsn: Lsn| here.iter().find(|held| held.lsn == lsn);
        let differs = |entry: &&Entry| at(entry.lsn).is_some_and(|h| h.checksum != entry.checksum);
        if let Some(lsn) = sent.entries.iter().find(differs).map(|entry| entry.lsn) {
            return self.reject_conflict(caller, &sent, lsn);
        }
        let known = here.iter().map(|held| held.lsn);
        let first = known.clone().min();
        let last = known.max();
        let is_new = |entry: &Entry| Some(entry.lsn) < first || Some(entry.lsn) > last;
        match &mut request.ask {
            Ask::Append(append) => append.entries.retain(is_new),
            Ask::Repair(repair) => repair.entries.retain(is_new),
            _ => {}
        }
        self.request(caller, request, now)
    }

    /// Refuses a sender whose entry differs from the stored one. The answer names a higher epoch,
    /// which makes the sender stop.
    fn reject_conflict(&self, caller: Caller, sent: &SentEntries<'_>, lsn: Lsn) -> Vec<NodeAction> {
        let (log, segment) = sent.key;
        // `SETTLED` is the highest possible epoch: this must not overflow.
        let promise = Epoch(sent.epoch.0.saturating_add(1));
        let why = Reject::Fenced { promise };
        vec![
            NodeAction::ConflictingEntry { log, segment, lsn },
            self.reject(caller, (log, segment, sent.epoch), why),
        ]
    }
}

#[cfg(test)]
mod tests;
