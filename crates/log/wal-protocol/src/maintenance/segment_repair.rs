//! Completes all copies of one sealed segment, and records its new holders if some were replaced.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use holdfast_types::{ChannelId, LogSegment, Lsn};

use crate::{
    copies::{Copies, CopyHolder, StorageId},
    messages::{
        Answer, Ask, ClusterId, Finish, ProcessId, Read, Reject, Repair, Reply, Request, SETTLED,
        Visibility,
    },
    meta::{MetaTxn, SegmentDescriptor, TxnOutcome, replace_copies},
    record::SegmentOpen,
};

/// Which segment is repaired, and by which process.
#[derive(Clone, Debug)]
pub struct SegmentRepairOptions {
    /// The cluster.
    pub cluster: ClusterId,
    /// This process.
    pub owner: ProcessId,
    /// The log.
    pub log: ChannelId,
    /// The segment.
    pub segment: LogSegment,
    /// The segment's descriptor. The segment must be sealed.
    pub descriptor: SegmentDescriptor,
    /// The holders that the segment should have.
    pub copies: Copies,
    /// Approximate maximum size of one message, in bytes.
    pub batch_bytes: usize,
    /// Time after which a request without an answer is sent again.
    pub resend_after: Duration,
}

/// Input of a segment repair.
#[derive(Clone, Debug)]
pub enum SegmentRepairEvent {
    /// A log-node answers.
    Reply {
        /// The log-node's name.
        from: Arc<str>,
        /// The answer.
        reply: Reply,
    },
    /// The outcome of the transaction.
    Txn(TxnOutcome),
    /// Time has passed.
    Tick,
}

/// What the caller must do for a segment repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SegmentRepairAction {
    /// Send a request to a log-node.
    Send {
        /// The log-node's name.
        to: Arc<str>,
        /// The request.
        request: Request,
    },
    /// Run a transaction.
    Txn(MetaTxn),
    /// All copies are complete, and the metadata names their holders.
    Done,
    /// The metadata has changed, or a holder does not answer: plan again.
    Stale,
}

/// Repairs one segment.
#[derive(Clone, Debug)]
pub struct SegmentRepair {
    options: SegmentRepairOptions,
    end: Lsn,
    /// The last entry that each disk has.
    lens: BTreeMap<StorageId, Lsn>,
    asked: Duration,
    /// When a copy last grew.
    progress: Duration,
    turn: usize,
    /// The first LSN of the latest read. Each copy that receives the entries answers, and none of
    /// these answers must trigger the same read again.
    reading: Option<Lsn>,
    recording: bool,
}

/// After this many repeated requests without progress, the holders must be chosen again.
const STALLED_RESENDS_MAX: u32 = 10;

impl SegmentRepair {
    /// Starts the repair. `None` if the segment is not sealed.
    #[must_use]
    pub fn start(
        options: SegmentRepairOptions,
        now: Duration,
    ) -> Option<(Self, Vec<SegmentRepairAction>)> {
        let repair = Self {
            end: options.descriptor.end()?,
            options,
            lens: BTreeMap::new(),
            asked: now,
            progress: now,
            turn: 0,
            reading: None,
            recording: false,
        };
        let actions = repair.ask();
        Some((repair, actions))
    }

    /// Handles an event and returns what to do.
    pub fn step(&mut self, event: SegmentRepairEvent, now: Duration) -> Vec<SegmentRepairAction> {
        match event {
            SegmentRepairEvent::Reply { from, reply } => self.reply(&from, reply, now),
            SegmentRepairEvent::Txn(_) if !self.recording => Vec::new(),
            SegmentRepairEvent::Txn(TxnOutcome::Applied) => vec![SegmentRepairAction::Done],
            // The transaction may have been applied: the next plan starts from the metadata.
            SegmentRepairEvent::Txn(TxnOutcome::Refused | TxnOutcome::Unknown) => {
                vec![SegmentRepairAction::Stale]
            }
            SegmentRepairEvent::Tick => {
                if now.saturating_sub(self.asked) < self.options.resend_after {
                    return Vec::new();
                }
                let late = now.saturating_sub(self.progress)
                    >= self.options.resend_after * STALLED_RESENDS_MAX;
                if self.recording || late {
                    return vec![SegmentRepairAction::Stale];
                }
                self.asked = now;
                self.turn += 1;
                self.reading = None;
                let mut actions = self.ask();
                actions.extend(self.read());
                actions
            }
        }
    }

    /// Asks the holders whose length is not known yet, by sending them a repair without entries.
    fn ask(&self) -> Vec<SegmentRepairAction> {
        self.all_holders()
            .filter(|holder| !self.lens.contains_key(&holder.storage))
            .map(|holder| self.repair(holder, Vec::new()))
            .collect()
    }

    /// Old and new holders: any of them may have the whole segment.
    fn all_holders(&self) -> impl Iterator<Item = &CopyHolder> {
        let old = &self.options.descriptor.copies.holders;
        let new = self.options.copies.holders.iter();
        new.filter(|h| !old.contains(h)).chain(old)
    }

    fn send(&self, holder: &CopyHolder, ask: Ask) -> SegmentRepairAction {
        SegmentRepairAction::Send {
            to: holder.node.clone(),
            request: Request {
                cluster: self.options.cluster,
                storage: Some(holder.storage),
                sender: self.options.owner.clone(),
                ask,
            },
        }
    }

    fn repair(&self, holder: &CopyHolder, entries: Vec<crate::Entry>) -> SegmentRepairAction {
        let SegmentRepairOptions {
            log,
            segment,
            descriptor,
            copies,
            ..
        } = &self.options;
        // Requests to a holder that will be replaced name the old holders, itself included, or it
        // would refuse them.
        let named = copies.holders.contains(holder);
        let copies = if named { copies } else { &descriptor.copies };
        let repair = Repair {
            log: *log,
            segment: *segment,
            epoch: SETTLED,
            end: Some(self.end),
            open: SegmentOpen {
                epoch: descriptor.epoch,
                first: descriptor.first,
                copies: copies.clone(),
            },
            entries,
        };
        self.send(holder, Ask::Repair(repair))
    }

    fn reply(&mut self, from: &Arc<str>, reply: Reply, now: Duration) -> Vec<SegmentRepairAction> {
        let log = self.options.log;
        let segment = self.options.segment;
        let Some(holder) = self
            .all_holders()
            .find(|h| h.node == *from && h.storage == reply.storage)
            .cloned()
        else {
            return Vec::new();
        };
        match reply.answer {
            Answer::Durable {
                log: of,
                segment: s,
                lsn,
                ..
            } if of == log && s == segment => {
                // A holder that does not know the segment's end may have more.
                let lsn = lsn.min(self.end);
                if self.lens.insert(holder.storage, lsn) < Some(lsn) {
                    self.progress = now;
                }
            }
            Answer::Entries(entries) if entries.log == log && entries.segment == segment => {
                let good: Vec<_> = entries
                    .entries
                    .into_iter()
                    .take_while(|e| e.lsn <= self.end && e.is_intact(log))
                    .collect();
                let (Some(first), Some(last)) = (good.first(), good.last()) else {
                    self.turn += 1;
                    return Vec::new();
                };
                let first = first.lsn;
                let last = last.lsn;
                self.asked = now;
                return self
                    .options
                    .copies
                    .holders
                    .iter()
                    .filter(|h| {
                        let len = self.lens.get(&h.storage);
                        len.is_some_and(|len| len.next() >= first && *len < last)
                    })
                    .map(|h| self.repair(h, good.clone()))
                    .collect();
            }
            Answer::Rejected {
                log: of,
                segment: s,
                why: Reject::Behind { len },
                ..
            } if of == log && s == segment => {
                self.lens.insert(holder.storage, len.min(self.end));
            }
            _ => return Vec::new(),
        }
        self.read()
    }

    /// Requests the next entries for the shortest copy, or finishes if all copies are complete.
    fn read(&mut self) -> Vec<SegmentRepairAction> {
        if self.recording {
            return Vec::new();
        }
        let wanted = &self.options.copies.holders;
        let lens: Vec<Option<Lsn>> = wanted
            .iter()
            .map(|h| self.lens.get(&h.storage).copied())
            .collect();
        let Some(shortest) = lens.iter().flatten().min().copied() else {
            return Vec::new();
        };
        if shortest < self.end {
            let from = shortest.next();
            if self.reading == Some(from) {
                return Vec::new();
            }
            let sources: Vec<&CopyHolder> = self
                .all_holders()
                .filter(|h| self.lens.get(&h.storage).is_some_and(|len| *len >= from))
                .collect();
            let Some(source) = sources.get(self.turn % sources.len().max(1)) else {
                return Vec::new();
            };
            let source = (*source).clone();
            self.reading = Some(from);
            let read = Read {
                log: self.options.log,
                segment: self.options.segment,
                from,
                visibility: Visibility::Durable,
                bytes_max: self.options.batch_bytes,
                wait: false,
            };
            return vec![self.send(&source, Ask::Read(read))];
        }
        if lens.iter().any(Option::is_none) {
            return Vec::new();
        }
        let finish = Finish {
            log: self.options.log,
            segment: self.options.segment,
            epoch: self.options.descriptor.epoch,
            end: self.end,
        };
        let mut actions: Vec<SegmentRepairAction> = wanted
            .iter()
            .map(|holder| self.send(holder, Ask::Finish(finish)))
            .collect();
        let SegmentRepairOptions {
            log,
            segment,
            descriptor,
            copies,
            ..
        } = &self.options;
        self.recording = true;
        if descriptor.copies == *copies {
            actions.push(SegmentRepairAction::Done);
        } else {
            match replace_copies(*log, *segment, descriptor, copies.clone()) {
                Some((_, txn)) => actions.push(SegmentRepairAction::Txn(txn)),
                None => actions.push(SegmentRepairAction::Stale),
            }
        }
        actions
    }
}

#[cfg(test)]
mod tests;
