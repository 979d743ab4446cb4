//! The recoverer's state, and how it handles each event.

use std::{sync::Arc, time::Duration};

use holdfast_types::{Epoch, LogSegment, Lsn};

use super::{
    Opened, Progress, RecoverAction, RecoverEvent, RecoverOptions, last_segment::LastSegment,
};
use crate::{
    copies::{Copies, CopyHolder, StorageId},
    gap::LOST_POSITIONS,
    messages::{Answer, Ask, Finish, Reject, Reply, Request, SealRequest},
    meta::{
        LogHead, LogView, LostDisk, MetaTxn, NewSegment, NodeRegistration, Phase, SegmentToSeal,
        TxnOutcome, claim, seal_and_open, segment_number,
    },
    place::place,
    rules::{Rule, kept},
};

/// The metadata is read once for this many repetitions of the requests to log-nodes.
const VIEW_FACTOR: u32 = 5;

/// Recovers one log.
#[derive(Clone, Debug)]
pub struct Recoverer {
    options: RecoverOptions,
    state: State,
    nodes: Vec<NodeRegistration>,
    lost_disks: Vec<LostDisk>,
    transactions: u64,
    reported: Option<Progress>,
    /// The position before the first entry, if the log has no segment yet.
    before_first: Lsn,
}

#[derive(Clone, Debug)]
enum State {
    Idle,
    /// The metadata is being read, or the claim is being decided.
    Claiming {
        asked: Duration,
        txn: Option<(u64, LogHead, LogView)>,
    },
    /// The epoch is claimed. The recoverer collects promises and copies entries until the end can
    /// be recorded.
    Working(Box<Work>),
    /// The end is being recorded.
    Finishing(Box<Finishing>),
    Done,
}

#[derive(Clone, Debug)]
struct Work {
    head: LogHead,
    /// The segment whose end must be determined; `None` if the log has none.
    last: Option<LastSegment>,
    began: Duration,
    asked: Duration,
    view_read_at: Duration,
}

#[derive(Clone, Debug)]
struct Finishing {
    /// The head until the transaction is applied.
    old: LogHead,
    id: u64,
    txn: MetaTxn,
    opened: Opened,
    holders: Vec<CopyHolder>,
    written_by: Epoch,
    asked: Duration,
}

impl Recoverer {
    /// A recoverer that has not started.
    #[must_use]
    pub fn new(options: RecoverOptions) -> Self {
        Self {
            options,
            state: State::Idle,
            nodes: Vec::new(),
            lost_disks: Vec::new(),
            transactions: 0,
            reported: None,
            before_first: Lsn(0),
        }
    }

    /// Lets a log that has no segment yet begin after this position.
    #[must_use]
    pub fn beginning_after(mut self, position: Lsn) -> Self {
        self.before_first = position;
        self
    }

    /// Handles an event and returns what to do.
    pub fn step(&mut self, event: RecoverEvent, now: Duration) -> Vec<RecoverAction> {
        let mut actions = Vec::new();
        match event {
            RecoverEvent::Start => {
                if matches!(self.state, State::Idle) {
                    self.read_again(now, &mut actions);
                }
            }
            RecoverEvent::View(view) => self.view(view, now, &mut actions),
            RecoverEvent::Txn { id, outcome } => self.txn(id, outcome, now, &mut actions),
            RecoverEvent::Reply { from, reply } => self.reply(&from, reply, now, &mut actions),
            RecoverEvent::Nodes(nodes, lost_disks) => {
                self.nodes = nodes;
                self.lost_disks = lost_disks;
                self.proceed(now, &mut actions);
            }
            RecoverEvent::Tick => self.tick(now, &mut actions),
        }
        actions
    }

    /// The claimed epoch, once the claim has succeeded.
    #[must_use]
    pub fn epoch(&self) -> Option<Epoch> {
        match &self.state {
            State::Working(work) => Some(work.head.epoch),
            State::Finishing(finishing) => Some(finishing.old.epoch),
            State::Idle | State::Claiming { .. } | State::Done => None,
        }
    }

    /// Whether the recoverer has opened the log, was superseded, or found the metadata
    /// contradictory.
    #[must_use]
    pub fn is_over(&self) -> bool {
        matches!(self.state, State::Done)
    }

    /// How often to call [`Self::step`] with [`RecoverEvent::Tick`].
    #[must_use]
    pub fn tick_every(&self) -> Duration {
        self.options.resend_after
    }

    fn read_again(&mut self, now: Duration, actions: &mut Vec<RecoverAction>) {
        self.state = State::Claiming {
            asked: now,
            txn: None,
        };
        self.report(Progress::Claiming, actions);
        actions.push(RecoverAction::ReadView);
    }

    fn report(&mut self, progress: Progress, actions: &mut Vec<RecoverAction>) {
        if self.reported.as_ref() != Some(&progress) {
            self.reported = Some(progress.clone());
            actions.push(RecoverAction::Progress(progress));
        }
    }

    fn overtaken(&mut self, newer: Epoch, actions: &mut Vec<RecoverAction>) {
        self.state = State::Done;
        actions.push(RecoverAction::Overtaken { newer });
    }

    fn view(&mut self, view: LogView, now: Duration, actions: &mut Vec<RecoverAction>) {
        let head = view.head.clone();
        let found = head.as_ref().map_or(Epoch(0), |h| h.epoch);
        match &mut self.state {
            State::Claiming { asked, txn } => {
                if let (Some((_, claimed, _)), Some(head)) = (&*txn, &head)
                    && claimed == head
                {
                    // The transaction was applied, although its outcome was not reported.
                    return self.claimed(now, actions);
                }
                if found >= self.options.epoch {
                    return self.overtaken(found, actions);
                }
                let log = self.options.log;
                let owner = self.options.owner.clone();
                let (claimed, transaction) = claim(log, &view, owner, self.options.epoch);
                self.transactions += 1;
                let id = self.transactions;
                *asked = now;
                *txn = Some((id, claimed, view));
                actions.push(RecoverAction::Txn {
                    id,
                    txn: transaction,
                });
            }
            State::Working(work) => {
                if found > work.head.epoch {
                    self.overtaken(found, actions);
                }
            }
            State::Finishing(finishing) => {
                if found > finishing.old.epoch {
                    return self.overtaken(found, actions);
                }
                if head.as_ref() == Some(&finishing.opened.head) {
                    return self.opened(actions);
                }
                finishing.asked = now;
                let id = finishing.id;
                let txn = finishing.txn.clone();
                actions.push(RecoverAction::Txn { id, txn });
            }
            State::Idle | State::Done => {}
        }
    }

    fn txn(
        &mut self,
        id: u64,
        outcome: TxnOutcome,
        now: Duration,
        actions: &mut Vec<RecoverAction>,
    ) {
        match &mut self.state {
            State::Claiming {
                asked,
                txn: Some((sent, ..)),
            } if *sent == id => match outcome {
                TxnOutcome::Applied => self.claimed(now, actions),
                TxnOutcome::Refused | TxnOutcome::Unknown => {
                    *asked = now;
                    actions.push(RecoverAction::ReadView);
                }
            },
            State::Finishing(finishing) if finishing.id == id => match outcome {
                TxnOutcome::Applied => self.opened(actions),
                TxnOutcome::Refused | TxnOutcome::Unknown => {
                    finishing.asked = now;
                    actions.push(RecoverAction::ReadView);
                }
            },
            _ => {}
        }
    }

    /// The epoch is claimed: ask all holders of the last segment for their promise.
    fn claimed(&mut self, now: Duration, actions: &mut Vec<RecoverAction>) {
        let State::Claiming {
            txn: Some((_, head, view)),
            ..
        } = std::mem::replace(&mut self.state, State::Done)
        else {
            return;
        };
        let last = if head.segment == LogSegment(0) {
            None
        } else {
            // The claim compared the head with this view, and the last segment only changes
            // together with the head.
            let Some((segment, descriptor)) = view.last() else {
                let problem = format!("segment {} of the head has no descriptor", head.segment);
                actions.push(RecoverAction::Broken(problem));
                return;
            };
            if descriptor.end().is_some() {
                let problem = format!("segment {segment} of the head is sealed already");
                actions.push(RecoverAction::Broken(problem));
                return;
            }
            Some(LastSegment::new(segment, descriptor.clone()))
        };
        self.state = State::Working(Box::new(Work {
            head,
            last,
            began: now,
            asked: now,
            view_read_at: now,
        }));
        self.ask_promises(actions);
        self.proceed(now, actions);
    }

    fn ask_promises(&self, actions: &mut Vec<RecoverAction>) {
        let State::Working(work) = &self.state else {
            return;
        };
        let Some(last) = &work.last else {
            return;
        };
        // Holders that have answered are asked again as well: it tells them that the recoverer is
        // alive.
        for holder in &last.descriptor.copies.holders {
            let one = SealRequest {
                log: self.options.log,
                segment: last.segment,
                epoch: work.head.epoch,
            };
            actions.push(self.send(holder, Ask::Seal(vec![one])));
        }
    }

    fn send(&self, holder: &CopyHolder, ask: Ask) -> RecoverAction {
        RecoverAction::Send {
            to: holder.node.clone(),
            request: Request {
                cluster: self.options.cluster,
                storage: Some(holder.storage),
                sender: self.options.owner.clone(),
                ask,
            },
        }
    }

    fn reply(
        &mut self,
        from: &Arc<str>,
        reply: Reply,
        now: Duration,
        actions: &mut Vec<RecoverAction>,
    ) {
        let log = self.options.log;
        let State::Working(work) = &mut self.state else {
            return;
        };
        let (epoch, Some(last)) = (work.head.epoch, &mut work.last) else {
            return;
        };
        last.last_answer.insert(reply.storage, now);
        match reply.answer {
            Answer::Sealed(logs) => {
                for at in logs {
                    if at.log != log || at.segment != last.segment || at.epoch != epoch {
                        continue;
                    }
                    if at.promise > epoch {
                        return self.overtaken(at.promise, actions);
                    }
                    last.on_seal_reply(from, reply.storage, at);
                }
            }
            Answer::Durable {
                log: of,
                segment,
                epoch: served,
                lsn,
            } if of == log && segment == last.segment && served == epoch => {
                let len = last.lens.entry(reply.storage).or_insert(lsn);
                *len = (*len).max(lsn);
                last.repair_sent.remove(&reply.storage);
                last.replacements.remove(&reply.storage);
                last.refusing.remove(&reply.storage);
            }
            Answer::Entries(entries) if entries.log == log && entries.segment == last.segment => {
                last.reading_since = None;
                let repairs = last.on_entries(from, (log, epoch), entries, now);
                let repairs: Vec<RecoverAction> = repairs
                    .into_iter()
                    .map(|(holder, ask)| self.send(&holder, ask))
                    .collect();
                actions.extend(repairs);
            }
            Answer::Rejected {
                log: of,
                segment,
                why,
                ..
            } if of == log => {
                if let Reject::Fenced { promise } = why
                    && promise > epoch
                {
                    return self.overtaken(promise, actions);
                }
                last.on_reject(from, reply.storage, segment, why);
            }
            _ => {}
        }
        self.proceed(now, actions);
    }

    fn tick(&mut self, now: Duration, actions: &mut Vec<RecoverAction>) {
        let resend = self.options.resend_after;
        match &mut self.state {
            State::Claiming { asked, .. } => {
                if now.saturating_sub(*asked) >= resend {
                    *asked = now;
                    actions.push(RecoverAction::ReadView);
                }
            }
            State::Working(work) => {
                let again = now.saturating_sub(work.asked) >= resend;
                if again {
                    work.asked = now;
                    if let Some(last) = &mut work.last {
                        if last
                            .reading_since
                            .is_some_and(|at| now.saturating_sub(at) >= resend)
                        {
                            last.reading_since = None;
                            last.turn += 1;
                        }
                        last.repair_sent
                            .retain(|_, at| now.saturating_sub(*at) < resend);
                        last.discard_silent(self.options.replace_after, now);
                    }
                    if now.saturating_sub(work.view_read_at) >= resend * VIEW_FACTOR {
                        // Another process may have superseded this one without our holders knowing
                        // it.
                        work.view_read_at = now;
                        actions.push(RecoverAction::ReadView);
                    }
                    self.ask_promises(actions);
                }
                self.proceed(now, actions);
            }
            State::Finishing(finishing) => {
                if now.saturating_sub(finishing.asked) >= resend {
                    finishing.asked = now;
                    actions.push(RecoverAction::ReadView);
                }
            }
            State::Idle | State::Done => {}
        }
    }

    /// Takes all steps that are possible in the present state.
    fn proceed(&mut self, now: Duration, actions: &mut Vec<RecoverAction>) {
        let State::Working(work) = &mut self.state else {
            return;
        };
        let log = self.options.log;
        let epoch = work.head.epoch;
        if let Some(last) = &mut work.last {
            if let Err(missing) = last.decide(&self.lost_disks) {
                let segment = last.segment;
                return self.report(
                    Progress::Sealing {
                        epoch,
                        segment,
                        missing,
                    },
                    actions,
                );
            }
            let patience = self.options.replace_after;
            last.expire_replacements(patience, now);
            last.prefer_original_holders();
            let late = now.saturating_sub(work.began) >= patience;
            let lacking = late
                && !last.can_repair(patience, now)
                && !last.replace_lost(
                    log,
                    &self.nodes,
                    &self.lost_disks,
                    self.options.copies,
                    (patience, now),
                );
            let reads = last.next_read(log, self.options.batch_bytes, now);
            let finished = last.is_repaired();
            let progress = Progress::Repairing {
                end: last.end.unwrap_or(Lsn(0)),
                copies: last.lens.iter().map(|(s, l)| (*s, *l)).collect(),
            };
            if let Some((holder, ask)) = reads {
                actions.push(self.send(&holder, ask));
            }
            if !finished {
                let progress = if lacking {
                    Progress::LackingNodes
                } else {
                    progress
                };
                return self.report(progress, actions);
            }
        }
        self.finish(now, actions);
    }

    fn finish(&mut self, now: Duration, actions: &mut Vec<RecoverAction>) {
        let State::Working(work) = &self.state else {
            return;
        };
        let Some(copies) = self.new_copies(work) else {
            return self.report(Progress::LackingNodes, actions);
        };
        let end = work.last.as_ref().and_then(|last| last.end);
        let end = end.unwrap_or(self.before_first);
        let is_truncated = work.last.as_ref().is_some_and(|last| last.is_truncated);
        let gap = if is_truncated { LOST_POSITIONS } else { 0 };
        let new = NewSegment {
            segment: segment_number(work.head.epoch, 0),
            first: Lsn(end.0 + 1 + gap),
            copies,
        };
        let to_seal = work.last.as_ref().map(|last| SegmentToSeal {
            open: last.descriptor.clone(),
            end,
            copies: last.copies.clone(),
        });
        let (head, mut txn) = seal_and_open(self.options.log, &work.head, to_seal.as_ref(), &new);
        debug_assert_eq!(head.phase, Phase::Open);
        if !kept(Rule::FinishByCas) {
            txn.compares.clear();
        }
        let old = work.head.clone();
        let (holders, written_by) = work.last.as_ref().map_or((Vec::new(), Epoch(0)), |last| {
            (last.copies.holders.clone(), last.descriptor.epoch)
        });
        let opened = Opened {
            descriptor: new.descriptor(head.epoch),
            ended: work.last.as_ref().map(|last| (last.segment, end)),
            head,
        };
        self.transactions += 1;
        let id = self.transactions;
        actions.push(RecoverAction::Txn {
            id,
            txn: txn.clone(),
        });
        let finishing = Finishing {
            old,
            id,
            txn,
            opened,
            holders,
            written_by,
            asked: now,
        };
        if !kept(Rule::FinishAfterCas) {
            self.send_finish(&finishing, actions);
        }
        self.state = State::Finishing(Box::new(finishing));
        self.report(Progress::Finishing { end }, actions);
    }

    /// Chooses holders for the new segment. Those that do not respond are avoided if there are
    /// enough others for all copies. Otherwise they are included in addition to those that respond:
    /// a copy that may come back is better than none, and nothing waits for it.
    fn new_copies(&self, work: &Work) -> Option<Copies> {
        let log = self.options.log;
        let avoid: Vec<StorageId> = self.lost_disks.iter().map(|g| g.storage).collect();
        let fallback = work.last.as_ref().map(|last| &last.copies);
        let silent: Vec<StorageId> = work
            .last
            .iter()
            .flat_map(|last| last.copies.holders.iter().map(move |h| (h, last)))
            .filter(|(holder, last)| !last.lens.contains_key(&holder.storage))
            .map(|(holder, _)| holder.storage)
            .collect();
        let without_silent: Vec<StorageId> = avoid.iter().chain(&silent).copied().collect();
        let rule = self.options.copies;
        let answering = place(log, &self.nodes, &without_silent, rule).ok();
        if answering
            .as_ref()
            .is_some_and(|c| c.holders.len() >= rule.copies)
        {
            return answering;
        }
        let all = place(log, &self.nodes, &avoid, rule).ok();
        let goes_on = |all: &&Copies| {
            let answers = |i: &usize| !silent.contains(&all.holders[*i].storage);
            all.suffice((0..all.holders.len()).filter(answers))
        };
        let wider = all.as_ref().filter(goes_on).cloned();
        // If registrations cannot be read, the holders that have just answered are used again.
        wider.or(answering).or(all).or_else(|| fallback.cloned())
    }

    fn send_finish(&self, finishing: &Finishing, actions: &mut Vec<RecoverAction>) {
        let Some((segment, end)) = finishing.opened.ended else {
            return;
        };
        for holder in &finishing.holders {
            let finish = Finish {
                log: self.options.log,
                segment,
                epoch: finishing.written_by,
                end,
            };
            actions.push(self.send(holder, Ask::Finish(finish)));
        }
    }

    fn opened(&mut self, actions: &mut Vec<RecoverAction>) {
        let State::Finishing(finishing) = std::mem::replace(&mut self.state, State::Done) else {
            return;
        };
        if kept(Rule::FinishAfterCas) {
            self.send_finish(&finishing, actions);
        }
        actions.push(RecoverAction::Opened(Box::new(finishing.opened)));
    }
}
