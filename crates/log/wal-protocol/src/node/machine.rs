//! The log-node's state, and how it handles each request.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn, limits::MAX_RECORD_BYTES};

use super::{
    Caller, FreeSpace, NodeAction, NodeEvent, NodeOptions, Ticket, duplicates::RecentChecksums,
    pending_replies::PendingReply, recent::Recent, waiting_reads::WaitingReads,
    writer_activity::WriterActivity, writer_watches::WriterWatches,
};
use crate::{
    image::{NodeImage, SegmentImage},
    messages::{
        Answer, Append, Ask, Finish, Heartbeat, HeartbeatReply, PROTOCOL, Reject, Repair, Reply,
        Request, SealRequest,
    },
    record::{NodeRecord, POSITION_MAX, SegmentOpen},
    rules::{Rule, kept},
};

/// A log-node.
#[derive(Clone, Debug)]
pub struct Node {
    pub(super) options: NodeOptions,
    /// The state once the disk has written everything that it was given.
    pub(super) accepted: NodeImage,
    /// The state on disk.
    pub(super) durable: NodeImage,
    /// Records given to the disk that are not durable yet.
    pub(super) unsynced: VecDeque<(Ticket, Vec<NodeRecord>)>,
    pub(super) unsynced_bytes: u64,
    pub(super) submitted: Ticket,
    pub(super) synced: Ticket,
    /// Answers that wait for the disk, in the order of their tickets.
    pub(super) pending_replies: VecDeque<(Ticket, Caller, PendingReply)>,
    pub(super) activity: WriterActivity,
    pub(super) watches: WriterWatches,
    pub(super) waiting_reads: WaitingReads,
    /// The most recent durable entries.
    pub(super) recent: Recent,
    pub(super) checksums: RecentChecksums,
    free_space: FreeSpace,
    pub(super) failed: bool,
}

impl Node {
    /// A node that starts with the state that its journal had.
    #[must_use]
    pub fn open(options: NodeOptions, image: NodeImage) -> Self {
        Self {
            recent: Recent::new(options.recent_bytes_max),
            checksums: RecentChecksums::default(),
            activity: WriterActivity::default(),
            watches: WriterWatches::default(),
            options,
            accepted: image.clone(),
            durable: image,
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            submitted: Ticket(0),
            synced: Ticket(0),
            pending_replies: VecDeque::new(),
            waiting_reads: WaitingReads::default(),
            free_space: FreeSpace::Enough,
            failed: false,
        }
    }

    /// Handles an event and returns what to do.
    pub fn step(&mut self, event: NodeEvent, now: Duration) -> Vec<NodeAction> {
        let mut actions = match event {
            NodeEvent::Request { caller, request } => self.request(caller, request, now),
            NodeEvent::Disconnected { caller } => {
                self.drop_waiting_reads(caller);
                self.activity.mark_disconnected(caller);
                self.watches.remove(caller);
                self.watches.check_soon();
                Vec::new()
            }
            NodeEvent::Persisted { through } => self.persisted(through),
            NodeEvent::Tick => Vec::new(),
            NodeEvent::PersistFailed => self.persist_failed(),
            NodeEvent::PersistRefused { ticket } => self.persist_refused(ticket),
            NodeEvent::FreeSpace(free_space) => {
                self.free_space = free_space;
                Vec::new()
            }
            NodeEvent::Compared {
                caller,
                request,
                here,
            } => self.resume_compared(caller, *request, &here, now),
        };
        self.answer_waiting_reads(&mut actions);
        self.answer_watches(now, &mut actions);
        actions
    }

    /// The state on disk.
    #[must_use]
    pub fn durable(&self) -> &NodeImage {
        &self.durable
    }

    /// The node's identity and limits.
    #[must_use]
    pub fn options(&self) -> &NodeOptions {
        &self.options
    }

    /// Whether the disk failed.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.failed
    }

    /// Size of the entries that wait for the disk, in bytes. It exceeds
    /// [`NodeOptions::pending_bytes_max`] by at most one request.
    #[must_use]
    pub fn pending_bytes(&self) -> u64 {
        self.unsynced_bytes
    }

    pub(super) fn request(
        &mut self,
        caller: Caller,
        request: Request,
        now: Duration,
    ) -> Vec<NodeAction> {
        let about = match &request.ask {
            Ask::Append(a) => (a.log, a.segment, a.epoch),
            Ask::Repair(r) => (r.log, r.segment, r.epoch),
            Ask::Finish(f) => (f.log, f.segment, f.epoch),
            Ask::Read(r) => (r.log, r.segment, Epoch(0)),
            Ask::Trim { log, through } => (*log, *through, Epoch(0)),
            Ask::Hello { .. } | Ask::Heartbeat(_) | Ask::Seal(_) | Ask::Inspect(_) => {
                (ChannelId(0), LogSegment(0), Epoch(0))
            }
        };
        let misdirected = self.misdirected(&request);
        let done = if let Some(why) = misdirected {
            Err(why)
        } else if request.ask.highest_position() > POSITION_MAX {
            Err(Reject::Damaged)
        } else if let Some(first) = self.check_resent(caller, &request) {
            Ok(first)
        } else {
            match request.ask {
                Ask::Hello { protocol } => self.hello(caller, protocol),
                Ask::Append(append) => self.append(caller, append, now),
                Ask::Heartbeat(heartbeat) => Ok(self.heartbeat(caller, &heartbeat, now)),
                Ask::Seal(seals) => self.seal(caller, seals, now),
                Ask::Repair(repair) => self.repair(caller, repair),
                Ask::Finish(finish) => self.finish(caller, finish),
                Ask::Inspect(inspect) => Ok(self.inspect_or_watch(caller, &inspect, now)),
                Ask::Read(read) => self.read(caller, read),
                Ask::Trim { log, through } => self.trim(caller, log, through),
            }
        };
        done.unwrap_or_else(|why| vec![self.reject(caller, about, why)])
    }

    fn misdirected(&self, request: &Request) -> Option<Reject> {
        if request.cluster != self.options.cluster {
            return Some(Reject::Cluster);
        }
        let ours = self.options.storage;
        match request.storage {
            Some(meant) if meant == ours => None,
            // A seal is answered nevertheless: the answer says that this disk has no authority.
            Some(_) if matches!(request.ask, Ask::Seal(_)) => None,
            Some(_) if !kept(Rule::StorageIdGuard) => None,
            Some(_) => Some(Reject::Storage { storage: ours }),
            None => match request.ask {
                Ask::Hello { .. } | Ask::Inspect(_) => None,
                _ => Some(Reject::Storage { storage: ours }),
            },
        }
    }

    fn hello(&self, caller: Caller, protocol: u32) -> Result<Vec<NodeAction>, Reject> {
        if protocol != PROTOCOL {
            return Err(Reject::Protocol { ours: PROTOCOL });
        }
        let generation = self.options.generation;
        Ok(vec![self.reply(
            caller,
            Answer::Welcome {
                protocol: PROTOCOL,
                generation,
            },
        )])
    }

    fn append(
        &mut self,
        caller: Caller,
        append: Append,
        now: Duration,
    ) -> Result<Vec<NodeAction>, Reject> {
        let Append {
            log,
            segment,
            epoch,
            open,
            acknowledged,
            committed,
            entries,
        } = append;
        self.check_writable()?;
        let promise = self.promise(log);
        if epoch < promise {
            return Err(Reject::Fenced { promise });
        }
        let records = self.open_records(log, segment, epoch, open)?;
        let mut len = Lsn(0);
        if records.is_empty() {
            let held = self.held(log, segment).ok_or(Reject::Unknown)?;
            if held.epoch != epoch {
                return Err(Reject::Damaged);
            }
            if let Some(end) = held.end {
                // Entries beyond the end are not lost: they are not part of the log.
                return Err(Reject::Ended { end });
            }
            len = held.certain;
        }
        if len < acknowledged {
            return Err(Reject::LostEntries { len });
        }
        let actions =
            self.accept_entries(caller, (log, segment, epoch), committed, entries, records)?;
        self.activity.record(log, epoch, Some(caller), now);
        self.record_committed(log, segment, epoch, committed);
        Ok(actions)
    }

    fn repair(&mut self, caller: Caller, repair: Repair) -> Result<Vec<NodeAction>, Reject> {
        let Repair {
            log,
            segment,
            epoch,
            end,
            open,
            mut entries,
        } = repair;
        if let Err(why) = self.check_writable() {
            // A sealed segment can still be read here, and a process that copies it elsewhere asks
            // how far this copy goes.
            let held = self.durable.logs.get(&log);
            let held = held.and_then(|l| l.segments.get(&segment));
            let asks = end.is_some() && entries.is_empty();
            let same = held.is_some_and(|h| h.epoch == open.epoch && h.first == open.first);
            if !(asks && same) {
                return Err(why);
            }
            let answer = self.answer(&PendingReply::Durable(log, segment, epoch));
            return Ok(vec![self.reply(caller, answer)]);
        }
        let promise = self.promise(log);
        let written_by = open.epoch;
        let mut records = Vec::new();
        match end {
            // The content is final, so any epoch may send it.
            Some(end) => entries.retain(|e| e.lsn <= end),
            None if epoch < promise => return Err(Reject::Fenced { promise }),
            None if epoch > promise => records.push(NodeRecord::Promise { log, epoch }),
            None => {}
        }
        if segment <= self.trimmed(log) {
            let through = self.trimmed(log);
            return Err(Reject::Trimmed { through });
        }
        match self.held(log, segment) {
            Some(held) if held.epoch != written_by || held.first != open.first => {
                return Err(Reject::Damaged);
            }
            Some(held) => {
                if let Some(end) = held.end {
                    entries.retain(|e| e.lsn <= end);
                }
            }
            None => {
                self.check_open(segment, &open)?;
                records.push(NodeRecord::SegmentOpen { log, segment, open });
            }
        }
        self.accept_entries(caller, (log, segment, epoch), Lsn(0), entries, records)
    }

    /// The records that introduce `segment`, if the node does not know it.
    fn open_records(
        &self,
        log: ChannelId,
        segment: LogSegment,
        epoch: Epoch,
        open: Option<SegmentOpen>,
    ) -> Result<Vec<NodeRecord>, Reject> {
        let through = self.trimmed(log);
        if segment <= through {
            return Err(Reject::Trimmed { through });
        }
        if self.held(log, segment).is_some() {
            return Ok(Vec::new());
        }
        let open = open.ok_or(Reject::Unknown)?;
        if open.epoch != epoch {
            return Err(Reject::Damaged);
        }
        self.check_open(segment, &open)?;
        let mut records = Vec::new();
        if epoch > self.promise(log) {
            records.push(NodeRecord::Promise { log, epoch });
        }
        records.push(NodeRecord::SegmentOpen { log, segment, open });
        Ok(records)
    }

    fn check_open(&self, segment: LogSegment, open: &SegmentOpen) -> Result<(), Reject> {
        let storage = self.options.storage;
        let named = open.copies.holders.iter().any(|h| h.storage == storage);
        if !named && kept(Rule::StorageIdGuard) {
            return Err(Reject::Storage { storage });
        }
        if segment == LogSegment(0) || open.first == Lsn(0) || open.first.0 > POSITION_MAX {
            return Err(Reject::Damaged);
        }
        Ok(())
    }

    /// Gives new entries to the disk, after `records`, and answers once they are durable.
    fn accept_entries(
        &mut self,
        caller: Caller,
        (log, segment, epoch): (ChannelId, LogSegment, Epoch),
        committed: Lsn,
        entries: Vec<crate::Entry>,
        mut records: Vec<NodeRecord>,
    ) -> Result<Vec<NodeAction>, Reject> {
        let mut len = match (self.held(log, segment), records.last()) {
            (Some(held), _) => held.certain,
            (None, Some(NodeRecord::SegmentOpen { open, .. })) => Lsn(open.first.0 - 1),
            (None, _) => return Err(Reject::Unknown),
        };
        let mut bytes = 0;
        let mut sums = Vec::with_capacity(entries.len());
        for entry in entries {
            // The entry equals the stored one, as [`Node::check_resent`] has verified.
            if entry.lsn <= len {
                continue;
            }
            if !entry.is_intact(log) {
                return Err(Reject::Damaged);
            }
            if entry.lsn != len.next() {
                if bytes == 0 {
                    return Err(Reject::Behind { len });
                }
                return Err(Reject::Damaged);
            }
            if entry.payload.len() > MAX_RECORD_BYTES {
                return Err(Reject::TooLarge { lsn: entry.lsn });
            }
            len = entry.lsn;
            sums.push((entry.lsn, entry.checksum));
            bytes += entry.memory_bytes();
            records.push(NodeRecord::Append {
                log,
                segment,
                epoch,
                committed,
                entry,
            });
        }
        if !records.is_empty() {
            if self.free_space == FreeSpace::Full {
                return Err(Reject::Full);
            }
            let limit = self.options.pending_bytes_max;
            // An entry above the limit is accepted if the other pending entries fit. It can't wait
            // for an empty queue, which never happens while other logs write.
            let rest = if bytes > limit { 1 } else { bytes };
            if self.unsynced_bytes + rest > limit {
                return Err(Reject::Busy);
            }
        }
        let mut actions = self.persist(records, bytes)?;
        for (lsn, checksum) in sums {
            self.checksums.add((log, segment), lsn, checksum);
        }
        actions.extend(self.reply_when_durable(caller, PendingReply::Durable(log, segment, epoch)));
        Ok(actions)
    }

    fn heartbeat(
        &mut self,
        caller: Caller,
        heartbeat: &Heartbeat,
        now: Duration,
    ) -> Vec<NodeAction> {
        let mut at = Vec::with_capacity(heartbeat.at.len());
        for one in &heartbeat.at {
            let promise = self.promise(one.log);
            let on_disk = self.durable.logs.get(&one.log).map(|l| l.promise);
            let confirmed = promise == one.epoch
                && on_disk == Some(one.epoch)
                && self.has_authority()
                && !self.failed;
            if promise == one.epoch {
                self.activity.record(one.log, one.epoch, Some(caller), now);
            }
            self.record_committed(one.log, one.segment, one.epoch, one.committed);
            at.push(HeartbeatReply {
                log: one.log,
                epoch: one.epoch,
                confirmed,
                promise,
            });
        }
        if heartbeat.nonce == Heartbeat::ONE_WAY && at.iter().all(|one| one.confirmed) {
            return Vec::new();
        }
        vec![self.reply(
            caller,
            Answer::Heartbeat {
                nonce: heartbeat.nonce,
                at,
            },
        )]
    }

    fn seal(
        &mut self,
        caller: Caller,
        seals: Vec<SealRequest>,
        now: Duration,
    ) -> Result<Vec<NodeAction>, Reject> {
        if !self.has_authority() {
            // A disk without authority promises nothing. The answer says so.
            let answer = Answer::Sealed(seals.iter().map(|one| self.seal_reply(one)).collect());
            return Ok(vec![self.reply(caller, answer)]);
        }
        if self.failed {
            return Err(Reject::ReadOnly);
        }
        self.watches.check_soon();
        // A request may contain a log more than once, with epochs in any order.
        let mut highest = BTreeMap::new();
        for SealRequest { log, epoch, .. } in &seals {
            let known = highest.entry(*log).or_insert(*epoch);
            *known = (*known).max(*epoch);
        }
        let mut records = Vec::new();
        for (log, epoch) in highest {
            if epoch >= self.promise(log) {
                self.activity.record(log, epoch, None, now);
            }
            if epoch <= self.promise(log) {
                continue;
            }
            let promise = NodeRecord::Promise { log, epoch };
            if kept(Rule::PromiseIsDurable) {
                records.push(promise);
            } else {
                self.accepted
                    .apply(&promise)
                    .expect("the epoch is above the promise");
                self.durable
                    .apply(&promise)
                    .expect("the epoch is above the promise");
            }
        }
        let mut actions = self.persist(records, 0)?;
        actions.extend(self.reply_when_durable(caller, PendingReply::Sealed(seals)));
        Ok(actions)
    }

    fn finish(&mut self, caller: Caller, finish: Finish) -> Result<Vec<NodeAction>, Reject> {
        let Finish {
            log,
            segment,
            epoch,
            end,
        } = finish;
        let records = match self.held(log, segment) {
            Some(held) if held.epoch == epoch && held.end.is_none() => {
                if end.next() < held.first {
                    return Err(Reject::Damaged);
                }
                if self.failed {
                    return Err(Reject::ReadOnly);
                }
                self.checksums.forget((log, segment));
                vec![NodeRecord::Finish { log, segment, end }]
            }
            Some(held) if held.epoch == epoch && held.end != Some(end) => {
                return Err(Reject::Damaged);
            }
            _ => Vec::new(),
        };
        let mut actions = self.persist(records, 0)?;
        actions.extend(self.reply_when_durable(caller, PendingReply::Finished(log, segment)));
        Ok(actions)
    }

    fn trim(
        &mut self,
        caller: Caller,
        log: ChannelId,
        through: LogSegment,
    ) -> Result<Vec<NodeAction>, Reject> {
        let held = self
            .accepted
            .logs
            .get(&log)
            .is_some_and(|l| l.segments.range(..=through).next().is_some());
        let mut actions = Vec::new();
        if held {
            if self.failed {
                return Err(Reject::ReadOnly);
            }
            let segment = through;
            self.checksums.trim(log, through);
            actions = self.persist(vec![NodeRecord::Trim { log, segment }], 0)?;
        }
        actions.extend(self.reply_when_durable(caller, PendingReply::Trimmed(log, through)));
        Ok(actions)
    }

    pub(super) fn has_authority(&self) -> bool {
        !self.options.data_loss || !kept(Rule::StorageIdGuard)
    }

    /// A disk that lost data may have lost a promise, so it accepts no entries from any sender.
    fn check_writable(&self) -> Result<(), Reject> {
        if self.failed || !self.has_authority() {
            return Err(Reject::ReadOnly);
        }
        Ok(())
    }

    pub(super) fn promise(&self, log: ChannelId) -> Epoch {
        self.accepted.logs.get(&log).map_or(Epoch(0), |l| l.promise)
    }

    pub(super) fn trimmed(&self, log: ChannelId) -> LogSegment {
        self.accepted
            .logs
            .get(&log)
            .map_or(LogSegment(0), |l| l.trimmed)
    }

    pub(super) fn held(&self, log: ChannelId, segment: LogSegment) -> Option<&SegmentImage> {
        self.accepted.logs.get(&log)?.segments.get(&segment)
    }

    /// Records what a writer reports as committed in its own segment.
    fn record_committed(
        &mut self,
        log: ChannelId,
        segment: LogSegment,
        epoch: Epoch,
        committed: Lsn,
    ) {
        self.mark_changed(log);
        for image in [&mut self.accepted, &mut self.durable] {
            let held = image
                .logs
                .get_mut(&log)
                .and_then(|l| l.segments.get_mut(&segment));
            if let Some(held) = held.filter(|h| h.epoch == epoch) {
                held.committed = held.committed.max(committed);
            }
        }
    }

    pub(super) fn reject(
        &self,
        to: Caller,
        (log, segment, epoch): (ChannelId, LogSegment, Epoch),
        why: Reject,
    ) -> NodeAction {
        let answer = Answer::Rejected {
            log,
            segment,
            epoch,
            why,
        };
        self.reply(to, answer)
    }

    pub(super) fn reply(&self, to: Caller, answer: Answer) -> NodeAction {
        let free = self
            .options
            .pending_bytes_max
            .saturating_sub(self.unsynced_bytes);
        let credits = match self.free_space {
            FreeSpace::Enough => free,
            FreeSpace::Low => free / 8,
            FreeSpace::Full => 0,
        };
        NodeAction::Reply {
            to,
            reply: Reply {
                storage: self.options.storage,
                credits,
                answer,
            },
        }
    }
}
