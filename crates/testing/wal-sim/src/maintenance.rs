//! The maintenance of each log-node, like the real one: it uploads sealed segments or re-replicates
//! missing copies, and drops what the disk does not need any more.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use holdfast_types::{ChannelId, LogSegment, Lsn};
use holdfast_wal_protocol::{
    Entry, StorageId,
    maintenance::{
        Health, LocalCopy, LocalRetention, SegmentRepair, SegmentRepairAction, SegmentRepairEvent,
        SegmentRepairOptions, SegmentTask, TaskAssignment, droppable, is_orphaned_upload, plan,
    },
    messages::{Ask, ProcessId, Reply, Request},
    meta::{LogView, SegmentDescriptor, SegmentState, TxnOutcome, mark_tiered},
};

use crate::{
    objects::manifest,
    world::{CLUSTER, Component, Event, LOGS, META, Step, Tag, World, trace},
};

/// Time limit for restoring all copies after the faults.
pub(crate) const RESTORE_MAX: Duration = Duration::from_secs(120);

const TICK_EVERY: Duration = Duration::from_millis(100);
const LOOK_EVERY: Duration = Duration::from_millis(400);
/// Time without progress after which the next log-node in line takes over.
const PATIENCE: Duration = Duration::from_secs(1);
const LOSS_GRACE: Duration = Duration::from_secs(1);
const STORE_RETRY: Duration = Duration::from_millis(500);
const GARBAGE_GRACE: Duration = Duration::from_millis(500);
/// An upload is abandoned if the metadata store does not answer for this long.
const RECORDING_MAX: Duration = Duration::from_secs(4);
const LOCAL: LocalRetention = LocalRetention {
    bytes: 24 << 10,
    age: Duration::from_secs(2),
};

/// The maintenance state of one log on one node.
#[derive(Default)]
pub(crate) struct LogMaintenance {
    turns: TaskAssignment,
    work: Option<Work>,
    silent: BTreeMap<StorageId, Duration>,
    stored: BTreeMap<(ChannelId, LogSegment), LocalCopy>,
    store_failed: Option<Duration>,
    looked: Duration,
    /// The uploads that existed before the metadata was read.
    listed: Vec<(String, LogSegment)>,
    garbage: BTreeMap<String, Duration>,
    attempts: u64,
}

enum Work {
    Upload {
        folder: String,
        since: Duration,
    },
    Copy {
        segment: LogSegment,
        repair: Box<SegmentRepair>,
        txn: u64,
    },
}

/// An upload in progress.
#[derive(Clone, Debug)]
pub(crate) struct Upload {
    folder: String,
    segment: LogSegment,
    descriptor: SegmentDescriptor,
    /// Entries that are not uploaded yet.
    entries: Vec<Entry>,
}

impl World {
    fn maintenance_tag(&self, n: usize, log: ChannelId) -> Tag {
        Tag {
            process: n,
            life: self.nodes[n].life,
            log,
            component: Component::Maintenance,
        }
    }

    fn maintenance(&mut self, n: usize, log: ChannelId) -> &mut LogMaintenance {
        self.nodes[n].maintenance.entry(log).or_default()
    }

    pub(crate) fn maintenance_tick(&mut self, n: usize, life: u32) -> Step {
        if self.nodes[n].life != life || self.nodes[n].machine.is_none() {
            return Ok(());
        }
        self.at(TICK_EVERY, Event::MaintenanceTick { node: n, life });
        let now = self.now;
        if self.rng.chance(200_000)
            && let Some(free_space) = self.nodes[n].disk.free_space()
        {
            self.update_free_space(n, free_space)?;
        }
        for log in (0..LOGS).map(ChannelId) {
            let maintenance = self.maintenance(n, log);
            match &mut maintenance.work {
                Some(Work::Copy { repair, .. }) => {
                    let actions = repair.step(SegmentRepairEvent::Tick, now);
                    self.repair_act(n, log, actions);
                }
                Some(Work::Upload { since, .. }) if now - *since > RECORDING_MAX => {
                    // The next pass finds out whether the upload was recorded.
                    maintenance.work = None;
                }
                _ => {}
            }
            let maintenance = self.maintenance(n, log);
            if now.saturating_sub(maintenance.looked) < LOOK_EVERY {
                continue;
            }
            maintenance.looked = now;
            let listed = self.objects.list(log);
            self.maintenance(n, log).listed = listed;
            let caller = self.maintenance_tag(n, log).caller();
            self.send(n, META, Event::MetaView { caller });
        }
        Ok(())
    }

    fn is_current(&self, tag: Tag) -> bool {
        let node = &self.nodes[tag.process];
        node.life == tag.life && node.machine.is_some()
    }

    /// One pass: evaluates the log's metadata and starts the work that follows from it.
    pub(crate) fn maintenance_view(&mut self, tag: Tag, view: LogView) -> Step {
        if !self.is_current(tag) {
            return Ok(());
        }
        let n = tag.process;
        let log = tag.log;
        let now = self.now;
        let health = self.health(n, log, &view);
        let logs = BTreeMap::from([(log, view)]);
        let planned = plan(&logs, &health, self.rule, now);
        let me = self.nodes[n].disk.storage;
        let maintenance = self.maintenance(n, log);
        let mine = maintenance.turns.mine(planned, me, PATIENCE, now);
        let idle = maintenance.work.is_none();
        match mine.into_iter().next().filter(|_| idle) {
            Some(SegmentTask::Upload {
                segment,
                descriptor,
                ..
            }) => self.upload(n, log, segment, descriptor),
            Some(SegmentTask::Copy {
                segment,
                descriptor,
                copies,
                ..
            }) => {
                let options = SegmentRepairOptions {
                    cluster: CLUSTER,
                    owner: self.maintenance_owner(n),
                    log,
                    segment,
                    descriptor,
                    copies,
                    batch_bytes: 4 << 10,
                    resend_after: Duration::from_millis(80),
                };
                if let Some((repair, actions)) = SegmentRepair::start(options, now) {
                    let repair = Box::new(repair);
                    let txn = 0;
                    self.maintenance(n, log).work = Some(Work::Copy {
                        segment,
                        repair,
                        txn,
                    });
                    self.repair_act(n, log, actions);
                }
            }
            Some(SegmentTask::Lost { .. }) | None => {}
        }
        self.delete_unreachable(n, log, &logs[&log]);
        self.drop_unneeded_segments(n, log, &logs)
    }

    fn maintenance_owner(&self, n: usize) -> ProcessId {
        ProcessId {
            node: self.nodes[n].name.clone(),
            incarnation: u64::from(self.nodes[n].life),
        }
    }

    /// Which nodes answer this one, and what they report to hold.
    fn health(&mut self, n: usize, log: ChannelId, view: &LogView) -> Health {
        let now = self.now;
        let mut health = Health {
            nodes: self.registered(),
            loss_grace: LOSS_GRACE,
            ..Health::default()
        };
        let answers = |other: usize| {
            let node = &self.nodes[other];
            let cut = self.blocked.contains(&(n, other)) || self.blocked.contains(&(other, n));
            let there = node.paused <= now && (other == n || !cut);
            node.machine.as_ref().filter(|_| there)
        };
        let mut silent = Vec::new();
        for (other, node) in self.nodes.iter().enumerate() {
            let storage = node.disk.storage;
            let Some(machine) = answers(other) else {
                silent.push(storage);
                continue;
            };
            let held = machine.durable().logs.get(&log);
            for (segment, descriptor) in view.segments.iter().filter(|(_, d)| !d.is_settled()) {
                let holds = held.and_then(|held| held.segments.get(segment));
                let certain = holds.map_or(Lsn(0), |held| held.certain);
                let named = descriptor.copies.holders.iter();
                let named = named.filter(|h| h.storage == storage).count() > 0;
                if named && descriptor.end().is_some_and(|end| certain < end) {
                    health.short.insert((storage, log, *segment));
                }
            }
        }
        let there = self.objects.exists;
        let maintenance = self.maintenance(n, log);
        let before = std::mem::take(&mut maintenance.silent);
        let since = |storage| before.get(&storage).copied().unwrap_or(now);
        maintenance.silent = silent.into_iter().map(|s| (s, since(s))).collect();
        health.silent = maintenance.silent.clone();
        let failed = maintenance.store_failed;
        let failed = failed.is_some_and(|at| now.saturating_sub(at) < STORE_RETRY);
        health.store_down = !there || failed;
        health
    }

    fn upload(
        &mut self,
        n: usize,
        log: ChannelId,
        segment: LogSegment,
        descriptor: SegmentDescriptor,
    ) {
        let Some(end) = descriptor.end() else { return };
        let disk = &self.nodes[n].disk;
        let mut entries: Vec<Entry> = Vec::new();
        let mut next = descriptor.first;
        while next <= end {
            match disk.read((log, segment), (next, end), 64 << 10) {
                Ok(some) if !some.is_empty() => {
                    next = some[some.len() - 1].lsn.next();
                    entries.extend(some);
                }
                _ => {
                    trace!(self, "n{n} log {log}: its copy of {segment} lacks {next}");
                    return;
                }
            }
        }
        // A journal counts every start. The other kind of disk does not count the starts of a node
        // with data loss, so the folder's name uses the process's number instead.
        let storage = disk.storage;
        let life = self.nodes[n].life;
        let since = self.now;
        let is_down = self.now < self.objects.down_until;
        let maintenance = self.maintenance(n, log);
        if is_down {
            maintenance.store_failed = Some(since);
            return;
        }
        maintenance.attempts += 1;
        let attempt = maintenance.attempts;
        let folder = format!("{log}/{segment}/{storage}-{life}-{attempt}/");
        maintenance.work = Some(Work::Upload {
            folder: folder.clone(),
            since,
        });
        // The entries go into several objects, which may take long.
        let rest = entries.split_off(entries.len() / 2);
        self.objects.put(&folder, (log, segment), entries);
        let upload = Upload {
            folder,
            segment,
            descriptor,
            entries: rest,
        };
        let mut delay = self.delay(self.faults.meta_delay_max);
        if self.rng.chance(200_000) {
            delay += Duration::from_millis(self.rng.range(100, 2_000));
        }
        let caller = self.maintenance_tag(n, log).caller();
        self.at(delay, Event::Upload { caller, upload });
    }

    /// The last objects of an upload arrive.
    pub(crate) fn uploaded(&mut self, tag: Tag, upload: Upload) {
        let n = tag.process;
        let log = tag.log;
        let is_down = self.now < self.objects.down_until;
        let Upload {
            folder,
            segment,
            descriptor,
            entries,
        } = upload;
        if !is_down {
            self.objects.put(&folder, (log, segment), entries);
        }
        let now = self.now;
        let maintenance = self.maintenance(n, log);
        let current = match &maintenance.work {
            Some(Work::Upload { folder: of, .. }) => *of == folder,
            _ => false,
        };
        if !current {
            // The process that began the upload has ended or given up.
            return;
        }
        if is_down {
            maintenance.store_failed = Some(now);
            maintenance.work = None;
            return;
        }
        if let Some((_, txn)) = mark_tiered(log, segment, &descriptor, manifest(&folder)) {
            let id = self.maintenance(n, log).attempts;
            let caller = tag.caller();
            self.send(n, META, Event::MetaTxn { caller, id, txn });
        }
    }

    pub(crate) fn maintenance_txn(&mut self, tag: Tag, id: u64, outcome: TxnOutcome) {
        if !self.is_current(tag) {
            return;
        }
        let n = tag.process;
        let log = tag.log;
        let now = self.now;
        let maintenance = self.maintenance(n, log);
        match &mut maintenance.work {
            Some(Work::Upload { folder, .. }) if maintenance.attempts == id => {
                let folder = std::mem::take(folder);
                maintenance.work = None;
                trace!(self, "n{n} log {log}: upload {folder} is {outcome:?}");
                match outcome {
                    TxnOutcome::Applied => self.counts.uploaded += 1,
                    // Another log-node was faster.
                    TxnOutcome::Refused => self.objects.delete(&folder),
                    // The upload may have been recorded. The next pass finds out.
                    TxnOutcome::Unknown => {}
                }
            }
            Some(Work::Copy { repair, txn, .. }) if *txn == id => {
                let actions = repair.step(SegmentRepairEvent::Txn(outcome), now);
                self.repair_act(n, log, actions);
            }
            _ => {}
        }
    }

    pub(crate) fn maintenance_reply(&mut self, tag: Tag, from: Arc<str>, reply: Reply) {
        if !self.is_current(tag) {
            return;
        }
        let n = tag.process;
        let log = tag.log;
        let now = self.now;
        if let Some(Work::Copy { repair, .. }) = &mut self.maintenance(n, log).work {
            let actions = repair.step(SegmentRepairEvent::Reply { from, reply }, now);
            self.repair_act(n, log, actions);
        }
    }

    fn repair_act(&mut self, n: usize, log: ChannelId, actions: Vec<SegmentRepairAction>) {
        let caller = self.maintenance_tag(n, log).caller();
        for action in actions {
            match action {
                SegmentRepairAction::Send { to, request } => {
                    if let Some(node) = self.node_named(&to) {
                        let event = Event::Request {
                            node,
                            caller,
                            request,
                        };
                        self.send(n, node, event);
                    }
                }
                SegmentRepairAction::Txn(wanted) => {
                    let maintenance = self.maintenance(n, log);
                    maintenance.attempts += 1;
                    let id = maintenance.attempts;
                    if let Some(Work::Copy { txn, .. }) = &mut maintenance.work {
                        *txn = id;
                    }
                    let txn = wanted;
                    self.send(n, META, Event::MetaTxn { caller, id, txn });
                }
                SegmentRepairAction::Done => {
                    if let Some(Work::Copy { segment, .. }) = self.maintenance(n, log).work.take() {
                        trace!(
                            self,
                            "n{n} log {log}: segment {segment} has all its copies again"
                        );
                        self.counts.copied += 1;
                    }
                }
                SegmentRepairAction::Stale => self.maintenance(n, log).work = None,
            }
        }
    }

    /// Deletes uploads that have been unreachable for long enough.
    fn delete_unreachable(&mut self, n: usize, log: ChannelId, view: &LogView) {
        let now = self.now;
        let maintenance = self.maintenance(n, log);
        let listed = std::mem::take(&mut maintenance.listed);
        let before = std::mem::take(&mut maintenance.garbage);
        for (folder, segment) in listed {
            if is_orphaned_upload(view, segment, &folder) {
                let since = before.get(&folder).copied().unwrap_or(now);
                maintenance.garbage.insert(folder, since);
            }
        }
        let over = maintenance.garbage.iter();
        let over = over.filter(|(_, since)| now.saturating_sub(**since) >= GARBAGE_GRACE);
        let over: Vec<String> = over.map(|(folder, _)| folder.clone()).collect();
        for folder in over {
            trace!(self, "n{n} log {log}: upload {folder} is deleted");
            self.objects.delete(&folder);
        }
    }

    /// Drops segments from the disk that were trimmed, or that are in object storage and exceed the
    /// limits for local copies.
    fn drop_unneeded_segments(
        &mut self,
        n: usize,
        log: ChannelId,
        logs: &BTreeMap<ChannelId, LogView>,
    ) -> Step {
        let now = self.now;
        let Some(machine) = &self.nodes[n].machine else {
            return Ok(());
        };
        let held = machine.durable().logs.get(&log);
        let held: Vec<LogSegment> =
            held.map_or_else(Vec::new, |held| held.segments.keys().copied().collect());
        let held = BTreeMap::from([(log, held)]);
        let maintenance = self.nodes[n].maintenance.entry(log).or_default();
        maintenance
            .stored
            .retain(|(_, s), _| held[&log].contains(s));
        for segment in &held[&log] {
            let descriptor = logs[&log].segments.get(segment);
            if let Some(SegmentState::Tiered { end, .. }) = descriptor.map(|d| &d.state) {
                let entries = end.next().0 - descriptor.map_or(0, |d| d.first.0);
                let here = LocalCopy {
                    since: now,
                    bytes: entries * 200,
                };
                maintenance.stored.entry((log, *segment)).or_insert(here);
            }
        }
        let dropped = droppable(logs, &held, &maintenance.stored, LOCAL, now);
        let Some(through) = dropped.get(&log).copied() else {
            return Ok(());
        };
        trace!(self, "n{n} log {log}: drops segments through {through}");
        self.counts.dropped += 1;
        let request = Request {
            cluster: CLUSTER,
            storage: Some(self.nodes[n].disk.storage),
            sender: self.maintenance_owner(n),
            ask: Ask::Trim { log, through },
        };
        let caller = self.maintenance_tag(n, log).caller();
        self.node_request(n, caller, request)
    }

    /// Checks that every segment up to `marks` is in object storage, or has all its copies,
    /// complete, on working disks.
    pub(crate) fn is_whole(&self, marks: &BTreeMap<ChannelId, LogSegment>) -> Step {
        for log in (0..LOGS).map(ChannelId) {
            let mut view = Arc::unwrap_or_clone(self.meta.view(log));
            let through = marks.get(&log).copied().unwrap_or_default();
            view.segments.retain(|segment, _| *segment <= through);
            self.check_stored(log, &view)?;
            self.invariants.redundancy(log, &view, |segment, storage| {
                let holder = self.nodes.iter().find(|n| n.disk.storage == storage);
                holder
                    .and_then(|n| n.machine.as_ref())
                    .and_then(|m| m.durable().logs.get(&log)?.segments.get(&segment))
                    .map_or(Lsn(0), |held| held.certain)
            })?;
        }
        Ok(())
    }

    /// The last sealed segment of each log.
    pub(crate) fn ended(&self) -> BTreeMap<ChannelId, LogSegment> {
        (0..LOGS)
            .map(ChannelId)
            .filter_map(|log| {
                let view = self.meta.view(log);
                let ended = view.segments.iter().rev();
                let last = ended.into_iter().find(|(_, d)| d.end().is_some());
                last.map(|(segment, _)| (log, *segment))
            })
            .collect()
    }
}
