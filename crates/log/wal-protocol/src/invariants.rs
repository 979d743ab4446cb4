//! What must hold at every moment, as predicates over facts. They are written once. The simulation
//! checks them after every step, and tests check them on a running cluster.
//!
//! A [`Violation`] names its invariant by number. In the list, the text after each colon says what
//! checks the invariant.
//!
//! 1. What is acknowledged is in every later log, at the same LSN, with the same bytes:
//!    [`Invariants::metadata`], [`Invariants::committed`], [`Invariants::delivered`].
//! 2. At most one value is ever committed at an LSN; what is appended once is in the log once:
//!    [`Invariants::committed`], [`Invariants::metadata`].
//! 3. LSNs have no gaps; ends never move; a segment begins after the end of the one before:
//!    [`Invariants::metadata`].
//! 4. A promise never goes back; nothing below it is acknowledged: [`Invariants::answered`].
//! 5. What is committed is durable on enough copies in enough zones; so is a recovered end before
//!    it is final: [`Invariants::committed`], [`Invariants::metadata`].
//! 6. Readers see only what is committed: [`Invariants::delivered`].
//! 7. One writer per epoch; nothing is acknowledged beyond where a higher epoch begins:
//!    [`Invariants::committed`].
//! 8. An entry that is sent again is the one that is stored:
//!    [`crate::node::NodeAction::ConflictingEntry`].
//! 9. Trimmed entries are not needed; object storage has what the log had; disks keep what it
//!    lacks: [`Invariants::metadata`], [`Invariants::skipped`], [`Invariants::uploaded`],
//!    [`Invariants::forgotten`].
//! 10. After a quiet time every entry has all its copies, or is in object storage; new holders
//!     have all: [`Invariants::redundancy`], [`Invariants::metadata`].
//! 11. Every log opens again and acknowledges: the driver's liveness phase.
//! 12. Queues are bounded: [`bounded`].
//! 13. No panic; nothing is deleted because it is damaged: the driver; [`Invariants::metadata`].
//! 14. Readers at one position have seen the same: [`Invariants::delivered`].
//! 15. Log-nodes hear only of epochs and ends that the metadata has:
//!     [`crate::meta::missing_from_metadata`].

mod retention;

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};

use crate::{
    copies::{Copies, StorageId},
    entry::Entry,
    messages::{Answer, ProcessId},
    meta::LogView,
};
use retention::Retention;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invariant {number}, log {log}: {problem}")]
pub struct Violation {
    /// The invariant's number.
    pub number: u8,
    /// The log.
    pub log: ChannelId,
    /// What was observed.
    pub problem: String,
}

type Checked<T = ()> = Result<T, Violation>;

fn violation<T>(number: u8, log: ChannelId, problem: impl Into<String>) -> Checked<T> {
    Err(Violation {
        number,
        log,
        problem: problem.into(),
    })
}

/// What is known about one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Value {
    checksum: u32,
    payload: Bytes,
}

impl From<&Entry> for Value {
    fn from(entry: &Entry) -> Self {
        Self {
            checksum: entry.checksum,
            payload: entry.payload.clone(),
        }
    }
}

#[derive(Clone, Debug, Default)]
struct LogFacts {
    /// All committed entries, from LSN 1 on.
    entries: Vec<Value>,
    /// The position of each payload. No two appends have the same one.
    positions: BTreeMap<Bytes, Lsn>,
    /// Writers by epoch.
    writers: BTreeMap<Epoch, ProcessId>,
    /// Every segment that the metadata ever named: epoch, first entry, end.
    chain: BTreeMap<LogSegment, (Epoch, Lsn, Option<Lsn>)>,
    epoch: Epoch,
    acknowledged: Lsn,
    retention: Retention,
}

/// Everything that has happened, as far as it limits what may happen next. All appends to a log have
/// different payloads, so that each entry can be told apart.
#[derive(Clone, Debug, Default)]
pub struct Invariants {
    logs: BTreeMap<ChannelId, LogFacts>,
    /// What each disk ever held durably: by segment, from its first entry on.
    disks: BTreeMap<(ChannelId, LogSegment, StorageId), (Lsn, Vec<Value>)>,
    promises: BTreeMap<(ChannelId, StorageId), Epoch>,
}

impl LogFacts {
    fn committed(&self) -> Lsn {
        Lsn(self.entries.len() as u64)
    }

    /// Records that `value` is committed at `lsn`.
    fn commit(&mut self, log: ChannelId, lsn: Lsn, value: Value) -> Checked {
        let at = usize::try_from(lsn.0 - 1).unwrap_or(usize::MAX);
        if let Some(known) = self.entries.get(at) {
            if *known != value {
                let is = value.checksum;
                let was = known.checksum;
                return violation(2, log, format!("{lsn} is {is:08x} and was {was:08x}"));
            }
            return Ok(());
        }
        if at != self.entries.len() {
            return violation(3, log, format!("{lsn} follows {}", self.committed()));
        }
        if let Some(first) = self.positions.insert(value.payload.clone(), lsn) {
            return violation(2, log, format!("the same entry is at {first} and at {lsn}"));
        }
        self.entries.push(value);
        Ok(())
    }
}

impl Invariants {
    /// Records that a disk has synced this entry.
    pub fn durable(&mut self, log: ChannelId, segment: LogSegment, disk: StorageId, entry: &Entry) {
        let (first, values) = self
            .disks
            .entry((log, segment, disk))
            .or_insert_with(|| (entry.lsn, Vec::new()));
        let at = usize::try_from(entry.lsn.0.saturating_sub(first.0)).unwrap_or(usize::MAX);
        if at < values.len() {
            values[at] = entry.into();
        } else {
            values.push(entry.into());
        }
    }

    fn value_on(
        &self,
        log: ChannelId,
        segment: LogSegment,
        disk: StorageId,
        lsn: Lsn,
    ) -> Option<Value> {
        let (first, values) = self.disks.get(&(log, segment, disk))?;
        values
            .get(usize::try_from(lsn.0.checked_sub(first.0)?).ok()?)
            .cloned()
    }

    /// Whether enough of these holders have ever had this entry of this segment on disk.
    fn is_on_enough(&self, log: ChannelId, segment: LogSegment, copies: &Copies, lsn: Lsn) -> bool {
        copies.suffice((0..copies.holders.len()).filter(|&i| {
            self.value_on(log, segment, copies.holders[i].storage, lsn)
                .is_some()
        }))
    }

    /// Checks an answer that a node sent.
    ///
    /// # Errors
    /// [`Violation`] of 4.
    pub fn answered(&mut self, disk: StorageId, answer: &Answer) -> Checked {
        match answer {
            Answer::Sealed(logs) => {
                for at in logs {
                    let promise = self.promises.entry((at.log, disk)).or_default();
                    if at.promise < *promise {
                        let now = at.promise;
                        let was = *promise;
                        return violation(4, at.log, format!("{disk} promises {now} after {was}"));
                    }
                    *promise = at.promise;
                }
            }
            Answer::Durable { log, epoch, .. } => {
                let promise = self.promises.get(&(*log, disk)).copied();
                if let Some(promise) = promise.filter(|p| p > epoch) {
                    return violation(
                        4,
                        *log,
                        format!("{disk} serves epoch {epoch} after its promise to {promise}"),
                    );
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// A writer reports that the log is committed up to `upto`. `entries` are those that it has
    /// numbered and that are not committed yet. `segments` are those that it writes: during a roll,
    /// the metadata may already name the second one.
    ///
    /// # Errors
    /// [`Violation`] of 2, 3, 5 or 7.
    pub fn committed(
        &mut self,
        log: ChannelId,
        (epoch, owner): (Epoch, &ProcessId),
        upto: Lsn,
        entries: &BTreeMap<Lsn, Entry>,
        segments: &[(LogSegment, Copies)],
    ) -> Checked {
        let facts = self.logs.entry(log).or_default();
        let known = facts.writers.entry(epoch).or_insert_with(|| owner.clone());
        if known != owner {
            return violation(
                7,
                log,
                format!("{owner} and {known} both write epoch {epoch}"),
            );
        }
        let next = facts.chain.values().find(|(e, ..)| *e > epoch);
        if let Some((higher, first, _)) = next.filter(|(_, first, _)| upto >= *first) {
            return violation(
                7,
                log,
                format!("epoch {epoch} commits {upto}; epoch {higher} begins at {first}"),
            );
        }
        let from = facts.committed().next();
        let mut on_disk = Vec::new();
        for lsn in (from.0..=upto.0).map(Lsn) {
            let Some(entry) = entries.get(&lsn) else {
                return violation(3, log, format!("{lsn} is committed and was never numbered"));
            };
            facts.commit(log, lsn, entry.into())?;
            on_disk.push(lsn);
        }
        for lsn in entries.keys().filter(|l| **l <= upto) {
            let value = Value::from(&entries[lsn]);
            facts.commit(log, *lsn, value)?;
        }
        let named = |s: &&(LogSegment, Copies)| {
            self.logs
                .get(&log)
                .is_some_and(|f| f.chain.contains_key(&s.0))
        };
        // A recovery would look in the newest of the writer's segments that the metadata names.
        let Some((segment, copies)) = segments.iter().filter(named).max_by_key(|s| s.0) else {
            return violation(3, log, format!("epoch {epoch} commits outside the log"));
        };
        for lsn in on_disk {
            let first = self.logs[&log].chain[segment].1;
            if lsn >= first && !self.is_on_enough(log, *segment, copies, lsn) {
                return violation(
                    5,
                    log,
                    format!("{lsn} is committed without enough copies in segment {segment}"),
                );
            }
        }
        Ok(())
    }

    /// Checks an acknowledgement, which told a client that its append is at `lsn`.
    ///
    /// # Errors
    /// [`Violation`] of 1.
    pub fn acknowledged(&mut self, log: ChannelId, payload: &Bytes, lsn: Lsn) -> Checked {
        let facts = self.logs.entry(log).or_default();
        let found = facts.positions.get(payload);
        if found != Some(&lsn) {
            let problem = format!("an entry is acknowledged at {lsn}, but is at {found:?}");
            return violation(1, log, problem);
        }
        facts.acknowledged = facts.acknowledged.max(lsn);
        Ok(())
    }

    /// The last acknowledged entry. A strong read that begins at this moment must see it.
    #[must_use]
    pub fn acknowledged_through(&self, log: ChannelId) -> Lsn {
        self.logs.get(&log).map_or(Lsn(0), |f| f.acknowledged)
    }

    /// The last committed entry.
    #[must_use]
    pub fn committed_through(&self, log: ChannelId) -> Lsn {
        self.logs.get(&log).map_or(Lsn(0), LogFacts::committed)
    }

    /// Checks that an append that was rejected permanently is not in the log.
    ///
    /// # Errors
    /// [`Violation`] of invariant 2 if the payload is in the log.
    pub fn absent(&self, log: ChannelId, payload: &Bytes) -> Checked {
        let facts = self.logs.get(&log);
        match facts.and_then(|f| f.positions.get(payload)) {
            None => Ok(()),
            Some(lsn) => violation(2, log, format!("an entry was rejected and is at {lsn}")),
        }
    }

    /// Checks a strong read that began when `acknowledged` was the last acknowledged entry, and was
    /// told to read up to `committed`.
    ///
    /// # Errors
    /// [`Violation`] of 7.
    pub fn confirmed(&self, log: ChannelId, acknowledged: Lsn, committed: Lsn) -> Checked {
        if committed < acknowledged {
            return violation(
                7,
                log,
                format!("a strong read sees {committed}, but {acknowledged} was acknowledged"),
            );
        }
        Ok(())
    }

    /// Checks and records a log's new metadata.
    ///
    /// # Errors
    /// [`Violation`] of 1, 2, 3, 5, 9, 10 or 13.
    pub fn metadata(&mut self, log: ChannelId, view: &LogView) -> Checked {
        let facts = self.logs.entry(log).or_default();
        let Some(head) = &view.head else {
            if facts.epoch > Epoch(0) {
                return violation(13, log, "the head is missing");
            }
            return Ok(());
        };
        if head.epoch < facts.epoch {
            let was = facts.epoch;
            return violation(3, log, format!("epoch {} after {was}", head.epoch));
        }
        facts.epoch = head.epoch;
        let mut before: Option<(LogSegment, Option<Lsn>)> = None;
        let mut ended = Vec::new();
        for (segment, descriptor) in &view.segments {
            let end = descriptor.end();
            if let Some((last, ended)) = before
                && ended.map(Lsn::next) != Some(descriptor.first)
            {
                return violation(
                    3,
                    log,
                    format!(
                        "segment {segment} begins at {}, {last} ends at {ended:?}",
                        descriptor.first
                    ),
                );
            }
            before = Some((*segment, end));
            let known = facts.chain.get(segment).copied();
            if let Some((_, first, Some(was))) = known
                && (first != descriptor.first || end != Some(was))
            {
                return violation(
                    3,
                    log,
                    format!("the end of {segment} was {was} and is {end:?}"),
                );
            }
            if end.is_some() && known.is_none_or(|(.., was)| was.is_none()) {
                ended.push(*segment);
            }
            facts
                .chain
                .insert(*segment, (descriptor.epoch, descriptor.first, end));
        }
        if before.is_some_and(|(last, end)| last == head.segment && end.is_some()) {
            return violation(
                3,
                log,
                format!("the last segment {} has ended", head.segment),
            );
        }
        for segment in ended {
            self.ended(log, segment, view)?;
        }
        self.check_retention(log, view)
    }

    /// A segment was sealed: checks its end.
    fn ended(&mut self, log: ChannelId, segment: LogSegment, view: &LogView) -> Checked {
        let facts = &self.logs[&log];
        let descriptor = &view.segments[&segment];
        let first = descriptor.first;
        let end = descriptor.end().unwrap_or(Lsn(0));
        let committed = facts.committed();
        if committed > end {
            // Only a roll may seal a segment before the last committed entry: the rest is in the
            // next segment as well.
            let next = view.segments.range(segment.next()..).next();
            let rolled = next.filter(|(_, d)| d.epoch == descriptor.epoch);
            let lost = (end.0 + 1..=committed.0).map(Lsn).find(|lsn| {
                !rolled.is_some_and(|(next, d)| self.is_on_enough(log, *next, &d.copies, *lsn))
            });
            if let Some(lost) = lost {
                return violation(
                    1,
                    log,
                    format!("{lost} is committed; segment {segment} ends at {end}"),
                );
            }
            return Ok(());
        }
        if end >= first && !self.is_on_enough(log, segment, &descriptor.copies, end) {
            return violation(
                5,
                log,
                format!("segment {segment} ends at {end} without enough copies"),
            );
        }
        // What the recovery found is committed from here on, whichever epoch wrote it.
        let from = committed.next().max(first);
        for lsn in (from.0..=end.0).map(Lsn) {
            let values: Vec<Value> = descriptor
                .copies
                .holders
                .iter()
                .filter_map(|h| self.value_on(log, segment, h.storage, lsn))
                .collect();
            let Some(value) = values.first().cloned() else {
                return violation(1, log, format!("{lsn} is on no copy of {segment}"));
            };
            if values.iter().any(|v| *v != value) {
                return violation(2, log, format!("copies of {segment} differ at {lsn}"));
            }
            let facts = self.logs.entry(log).or_default();
            facts.commit(log, lsn, value)?;
        }
        Ok(())
    }

    /// Checks entries that a reader received.
    ///
    /// # Errors
    /// [`Violation`] of 1, 6 or 14.
    pub fn delivered(&self, log: ChannelId, entries: &[Entry]) -> Checked {
        let known = self.logs.get(&log);
        for entry in entries {
            let lsn = entry.lsn;
            let at = usize::try_from(lsn.0 - 1).unwrap_or(usize::MAX);
            match known.and_then(|f| f.entries.get(at)) {
                None => {
                    return violation(
                        6,
                        log,
                        format!("a reader saw {lsn}, which is not committed"),
                    );
                }
                Some(value) if *value != Value::from(entry) => {
                    return violation(
                        14,
                        log,
                        format!("a reader saw another {lsn} than {:08x}", value.checksum),
                    );
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}

/// Whether a queue is within its limit.
///
/// # Errors
/// [`Violation`] of 12.
pub fn bounded(log: ChannelId, what: &str, size: u64, max: u64) -> Checked {
    if size > max {
        return violation(
            12,
            log,
            format!("{what} are {size}, at most {max} are allowed"),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests;
