//! The segment whose end a recovery determines: what its holders have answered, and the progress of
//! its copies.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};

use super::{HolderReport, decide};
use crate::{
    copies::{Copies, CopyHolder, StorageId},
    maintenance::{Health, replacement_holders},
    messages::{Ask, Authority, Entries, Read, Reject, Repair, SealReply, Visibility},
    meta::{LostDisk, NodeRegistration, SegmentDescriptor},
    place::CopyRule,
    record::SegmentOpen,
    rules::{Rule, kept},
};

#[derive(Clone, Debug)]
pub(super) struct LastSegment {
    pub(super) segment: LogSegment,
    pub(super) descriptor: SegmentDescriptor,
    /// Answers of the descriptor's holders, by index.
    pub(super) replies: Vec<Option<SealReply>>,
    pub(super) end: Option<Lsn>,
    /// Some entries were cut off, or may have been lost with disks that were given up.
    pub(super) is_truncated: bool,
    /// The holders that the segment should have: those of the descriptor, or others in place of
    /// lost ones.
    pub(super) copies: Copies,
    /// The last entry that each disk has under our promise.
    pub(super) lens: BTreeMap<StorageId, Lsn>,
    /// Which copy is read. Increases when one does not answer.
    pub(super) turn: usize,
    pub(super) reading_since: Option<Duration>,
    pub(super) repair_sent: BTreeMap<StorageId, Duration>,
    /// When each disk last answered.
    pub(super) last_answer: BTreeMap<StorageId, Duration>,
    /// Nodes that replace lost holders and have not answered yet, and since when.
    pub(super) replacements: BTreeMap<StorageId, Duration>,
    /// Disks that accept no more entries.
    pub(super) refusing: BTreeSet<StorageId>,
    /// Replacements that did not answer in time.
    pub(super) failed_replacements: BTreeSet<StorageId>,
}

impl LastSegment {
    /// A segment before any holder has answered.
    pub(super) fn new(segment: LogSegment, descriptor: SegmentDescriptor) -> Self {
        Self {
            segment,
            replies: vec![None; descriptor.copies.holders.len()],
            end: None,
            is_truncated: false,
            copies: descriptor.copies.clone(),
            lens: BTreeMap::new(),
            turn: 0,
            reading_since: None,
            repair_sent: BTreeMap::new(),
            last_answer: BTreeMap::new(),
            replacements: BTreeMap::new(),
            refusing: BTreeSet::new(),
            failed_replacements: BTreeSet::new(),
            descriptor,
        }
    }

    pub(super) fn on_seal_reply(&mut self, from: &Arc<str>, storage: StorageId, at: SealReply) {
        let holders = &self.descriptor.copies.holders;
        let Some(index) = holders.iter().position(|h| h.node == *from) else {
            return;
        };
        let meant = holders[index].storage;
        let trusted = storage == meant && at.authority == Authority::Authoritative;
        if !trusted && kept(Rule::StorageIdGuard) {
            if self.replies[index].is_some() {
                // The disk that answered earlier was replaced, or has lost data.
                self.discard_reply_at(index);
            }
            return;
        }
        if at.promise != at.epoch && kept(Rule::StorageIdGuard) {
            return;
        }
        if self.replies[index].is_none() {
            let reported = at.len_certain.max(at.committed);
            self.replies[index] = Some(at);
            if self.end.is_some_and(|end| reported > end) && kept(Rule::LongestTail) {
                // Enough holders had answered. Either one of them has lost entries without knowing
                // it, or these entries were never acknowledged. Nothing was visible yet, so the
                // longer tail counts.
                self.reset_end();
            }
        }
        let len = at.len_certain.max(self.descriptor.before());
        let known = self.lens.entry(meant).or_insert(len);
        *known = (*known).max(len);
    }

    /// Handles a disk's refusal of a request about `segment`.
    pub(super) fn on_reject(
        &mut self,
        from: &Arc<str>,
        storage: StorageId,
        segment: LogSegment,
        why: Reject,
    ) {
        match why {
            Reject::ReadOnly | Reject::Full | Reject::TooLarge { .. }
                if segment == self.segment =>
            {
                self.refusing.insert(storage);
                self.replacements.remove(&storage);
            }
            Reject::Behind { len } if segment == self.segment => {
                self.lens.insert(storage, len);
                self.repair_sent.remove(&storage);
                self.replacements.remove(&storage);
            }
            Reject::CorruptEntry { .. } | Reject::Unknown | Reject::Storage { .. } => {
                self.turn += 1;
                self.reading_since = None;
                self.discard_reply(from);
            }
            _ => {}
        }
    }

    /// Discards the answer of a holder that lost reported entries before they were copied. Nothing
    /// was visible yet, so the end is determined again. The holder may answer differently when it
    /// is asked again.
    pub(super) fn discard_reply(&mut self, from: &Arc<str>) {
        let holders = &self.descriptor.copies.holders;
        if let Some(index) = holders.iter().position(|h| h.node == *from) {
            self.discard_reply_at(index);
        }
    }

    /// Discards the answers of holders that stopped responding, if no other holder has what they
    /// reported: the remaining holders may be able to decide without them. Otherwise the answers
    /// stay. These holders have given their promise, so their answers are as valid as if they were
    /// still there.
    pub(super) fn discard_silent(&mut self, patience: Duration, now: Duration) {
        let Some(end) = self.end else {
            return;
        };
        let has_all = |holder: &CopyHolder| {
            let len = self.lens.get(&holder.storage);
            len.is_some_and(|len| *len >= end) && self.is_heard(holder.storage, patience, now)
        };
        if self.descriptor.copies.holders.iter().any(has_all) {
            return;
        }
        for index in 0..self.replies.len() {
            let storage = self.descriptor.copies.holders[index].storage;
            if self.replies[index].is_some() && !self.is_heard(storage, patience, now) {
                self.discard_reply_at(index);
            }
        }
    }

    pub(super) fn is_heard(&self, storage: StorageId, patience: Duration, now: Duration) -> bool {
        let last_answer = self.last_answer.get(&storage);
        last_answer.is_some_and(|at| now.saturating_sub(*at) < patience)
    }

    pub(super) fn discard_reply_at(&mut self, index: usize) {
        let holders = &self.descriptor.copies.holders;
        self.replies[index] = None;
        self.lens.remove(&holders[index].storage);
        // The disk may be the one that was asked for entries.
        self.reset_end();
    }

    fn reset_end(&mut self) {
        self.end = None;
        self.reading_since = None;
    }

    /// Determines the end, once, or returns the disks whose answers are missing.
    pub(super) fn decide(&mut self, lost_disks: &[LostDisk]) -> Result<Lsn, Vec<StorageId>> {
        if let Some(end) = self.end {
            return Ok(end);
        }
        let before = self.descriptor.before();
        let holders = &self.descriptor.copies.holders;
        let is_forfeited = |holder: &CopyHolder| {
            lost_disks
                .iter()
                .any(|g| g.forfeit && g.storage == holder.storage)
        };
        // Only entries that no other disk has are given up, so all other holders must have
        // answered.
        let mut reports = self.replies.iter().zip(holders);
        let all_answered = reports.all(|(reply, holder)| reply.is_some() || is_forfeited(holder));
        let reports: Vec<Option<HolderReport>> = self
            .replies
            .iter()
            .zip(holders)
            .map(|(reply, holder)| {
                // Entries that the holder received since its answer count as well.
                let len = self.lens.get(&holder.storage).copied();
                let len = len.unwrap_or(before).max(before);
                reply.as_ref().map(|at| HolderReport {
                    certain: at.len_certain.max(len),
                    possible: at.len_possible.max(len),
                })
            })
            .collect();
        let committed = self.replies.iter().flatten().map(|at| at.committed).max();
        // A disk has lost entries without knowing it, and those that have not answered may have
        // them.
        let is_short =
            |end: &Lsn| committed.is_some_and(|known| *end < known) && kept(Rule::LongestTail);
        let mut decided = decide(&self.descriptor.copies, before, &reports);
        let is_whole = decided.as_ref().is_ok_and(|end| !is_short(end));
        let is_truncated = all_answered && !is_whole;
        if is_truncated {
            let nothing = HolderReport {
                certain: before,
                possible: before,
            };
            let reports: Vec<_> = reports.iter().map(|w| w.or(Some(nothing))).collect();
            decided = decide(&self.descriptor.copies, before, &reports);
        }
        match decided {
            Ok(_) if !is_whole && !is_truncated => {
                let silent = self.replies.iter().zip(holders);
                let silent = silent.filter(|(reply, _)| reply.is_none());
                Err(silent.map(|(_, holder)| holder.storage).collect())
            }
            Ok(end) => {
                self.end = Some(end);
                self.is_truncated = is_truncated;
                // Entries beyond the end are not part of the log.
                for len in self.lens.values_mut() {
                    *len = (*len).min(end);
                }
                Ok(end)
            }
            Err(undecided) => Err(undecided
                .missing
                .into_iter()
                .map(|i| holders[i].storage)
                .collect()),
        }
    }

    pub(super) fn has(&self, index: usize, lsn: Lsn) -> bool {
        let holder = &self.copies.holders[index];
        self.lens
            .get(&holder.storage)
            .is_some_and(|len| *len >= lsn)
    }

    /// Whether enough holders respond for a repair.
    pub(super) fn can_repair(&self, patience: Duration, now: Duration) -> bool {
        let answers = |i: &usize| {
            let storage = self.copies.holders[*i].storage;
            let end = self.end.unwrap_or(Lsn(0));
            self.has(*i, Lsn(0))
                && (self.has(*i, end) || !self.refusing.contains(&storage))
                && (self.replacements.contains_key(&storage)
                    || self.is_heard(storage, patience, now))
        };
        self.copies
            .suffice((0..self.copies.holders.len()).filter(answers))
    }

    /// Returns to the segment's original holders if enough of them have come back and have all
    /// entries.
    pub(super) fn prefer_original_holders(&mut self) {
        let Some(end) = self.end else {
            return;
        };
        let own = &self.descriptor.copies;
        let has = |i: &usize| {
            let len = self.lens.get(&own.holders[*i].storage);
            len.is_some_and(|len| *len >= end)
        };
        if *own != self.copies && own.suffice((0..own.holders.len()).filter(has)) {
            self.copies = own.clone();
        }
    }

    /// Whether enough copies are complete.
    pub(super) fn is_repaired(&self) -> bool {
        let Some(end) = self.end else {
            return false;
        };
        if end <= self.descriptor.before() {
            // No entry was written that could be lost.
            return true;
        }
        let enough = self
            .copies
            .suffice((0..self.copies.holders.len()).filter(|&i| self.has(i, end)));
        enough || !kept(Rule::RepairBeforeFinish)
    }

    /// Replaces holders that do not respond by other nodes. Returns whether a replacement was
    /// found.
    pub(super) fn replace_lost(
        &mut self,
        log: ChannelId,
        nodes: &[NodeRegistration],
        lost_disks: &[LostDisk],
        rule: CopyRule,
        (patience, now): (Duration, Duration),
    ) -> bool {
        let end = self.end.unwrap_or(Lsn(0));
        let answers = |storage| {
            let len = self.lens.get(&storage);
            len.is_some_and(|len| *len >= end || !self.refusing.contains(&storage))
                && self.is_heard(storage, patience, now)
        };
        let alive: Vec<CopyHolder> = self
            .copies
            .holders
            .iter()
            .filter(|h| answers(h.storage))
            .cloned()
            .collect();
        let lost: Vec<StorageId> = self
            .descriptor
            .copies
            .holders
            .iter()
            .map(|h| h.storage)
            .filter(|s| !answers(*s))
            .collect();
        let health = Health {
            nodes: nodes
                .iter()
                .filter(|n| {
                    let tried = [&self.failed_replacements, &self.refusing];
                    !lost.contains(&n.storage) && !tried.iter().any(|t| t.contains(&n.storage))
                })
                .cloned()
                .collect(),
            lost_disks: lost_disks.to_vec(),
            ..Health::default()
        };
        let Some(copies) = replacement_holders(log, &self.descriptor, &alive, &health, rule, now)
        else {
            // Nodes that failed as replacements may be back.
            self.failed_replacements.clear();
            self.refusing.clear();
            return false;
        };
        self.copies = copies;
        let before = self.descriptor.before();
        for holder in &self.copies.holders {
            self.lens.entry(holder.storage).or_insert_with(|| {
                self.replacements.insert(holder.storage, now);
                before
            });
        }
        true
    }

    pub(super) fn expire_replacements(&mut self, patience: Duration, now: Duration) {
        let late: Vec<StorageId> = self
            .replacements
            .iter()
            .filter(|(_, since)| now.saturating_sub(**since) >= patience)
            .map(|(storage, _)| *storage)
            .collect();
        for storage in late {
            self.replacements.remove(&storage);
            self.lens.remove(&storage);
            self.failed_replacements.insert(storage);
        }
    }

    /// The next entries to read: those that the shortest copy lacks.
    pub(super) fn next_read(
        &mut self,
        log: ChannelId,
        bytes_max: usize,
        now: Duration,
    ) -> Option<(CopyHolder, Ask)> {
        let end = self.end?;
        if self.reading_since.is_some() || end <= self.descriptor.before() {
            return None;
        }
        let holders = &self.copies.holders;
        let lacking = holders
            .iter()
            .filter(|h| !self.repair_sent.contains_key(&h.storage))
            .filter_map(|h| self.lens.get(&h.storage))
            .filter(|len| **len < end)
            .min();
        let from = lacking?.next();
        let sources: Vec<&CopyHolder> = self
            .descriptor
            .copies
            .holders
            .iter()
            .filter(|h| self.lens.get(&h.storage).is_some_and(|len| *len >= from))
            .collect();
        let source = sources.get(self.turn % sources.len().max(1))?;
        self.reading_since = Some(now);
        let read = Read {
            log,
            segment: self.segment,
            from,
            visibility: Visibility::Durable,
            bytes_max,
            wait: false,
        };
        Some(((*source).clone(), Ask::Read(read)))
    }

    /// Sends entries that were read to the copies that lack them.
    pub(super) fn on_entries(
        &mut self,
        from: &Arc<str>,
        (log, epoch): (ChannelId, Epoch),
        entries: Entries,
        now: Duration,
    ) -> Vec<(CopyHolder, Ask)> {
        let Some(end) = self.end else {
            return Vec::new();
        };
        if entries.entries.first().is_none_or(|e| !e.is_intact(log)) {
            // The holder had reported that it has these entries.
            self.turn += 1;
            self.discard_reply(from);
            return Vec::new();
        }
        let mut good = Vec::new();
        for entry in entries.entries {
            if entry.lsn > end || !entry.is_intact(log) {
                break;
            }
            good.push(entry);
        }
        let (Some(first), Some(last)) = (good.first(), good.last()) else {
            self.turn += 1;
            return Vec::new();
        };
        let first = first.lsn;
        let last = last.lsn;
        let mut repairs = Vec::new();
        for holder in &self.copies.holders {
            let Some(len) = self.lens.get(&holder.storage).copied() else {
                continue;
            };
            let fits = len.next() >= first && len < last && len < end;
            if !fits || self.repair_sent.contains_key(&holder.storage) {
                continue;
            }
            self.repair_sent.insert(holder.storage, now);
            let repair = Repair {
                log,
                segment: self.segment,
                epoch,
                end: None,
                open: SegmentOpen {
                    epoch: self.descriptor.epoch,
                    first: self.descriptor.first,
                    copies: self.copies.clone(),
                },
                entries: good.iter().filter(|e| e.lsn > len).cloned().collect(),
            };
            repairs.push((holder.clone(), Ask::Repair(repair)));
        }
        repairs
    }
}
