//! Processes that can write, recover, monitor and read every log, like a stream-node.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};
use holdfast_wal_protocol::{
    Copies, CopyHolder, Entry,
    detect::{DetectAction, DetectEvent, DetectOptions, Detector},
    invariants::bounded,
    maintenance::trim_through,
    messages::{Ask, ProcessId, Reply, Request},
    meta::{LogView, MetaTxn, Phase, TxnOutcome, trim},
    node::Caller,
    reader::{Reader, ReaderEvent},
    recover::{Opened, RecoverAction, RecoverEvent, RecoverOptions, Recoverer},
    writer::{Writer, WriterAction, WriterEvent, WriterOptions},
};

use self::reading::reader_options;
use crate::world::{
    CLUSTER, Component, Event, LOGS, META, NODES, PROCESSES, Step, Tag, World, trace,
};

mod reading;

pub(crate) const WINDOW_BYTES: usize = 16 << 10;
const LAG_BYTES_MAX: u64 = 24 << 10;
const TICK_EVERY: Duration = Duration::from_millis(10);
const HEARTBEAT_EVERY: Duration = Duration::from_millis(50);
const WATCH_EVERY: Duration = Duration::from_millis(200);

pub(crate) struct SimProcess {
    pub(crate) name: Arc<str>,
    pub(crate) life: u32,
    pub(crate) alive: bool,
    pub(crate) paused: Duration,
    pub(crate) logs: BTreeMap<ChannelId, ProcessLog>,
    watched: Duration,
    last_heartbeats: BTreeMap<ChannelId, Duration>,
}

pub(crate) struct ProcessLog {
    pub(crate) writer: Option<Writer>,
    /// Entries that the writer sent and that are not committed.
    given: BTreeMap<Lsn, Entry>,
    /// Holders of the segments that the writer appends to.
    segments: BTreeMap<LogSegment, Copies>,
    pub(crate) recoverer: Option<Recoverer>,
    detector: Detector,
    pub(crate) reader: Reader,
    /// A running trim: the transaction, the last trimmed segment, and the log-nodes to notify once
    /// it is recorded.
    trimming: Option<(u64, LogSegment, Vec<CopyHolder>)>,
    /// Since when the log is known to have no segment.
    empty_since: Option<Duration>,
}

impl SimProcess {
    pub(crate) fn new(p: usize) -> Self {
        Self {
            name: format!("p{p}").into(),
            life: 0,
            alive: false,
            paused: Duration::ZERO,
            logs: BTreeMap::new(),
            watched: Duration::ZERO,
            last_heartbeats: BTreeMap::new(),
        }
    }

    pub(crate) fn owner(&self) -> ProcessId {
        ProcessId {
            node: self.name.clone(),
            incarnation: u64::from(self.life),
        }
    }
}

impl World {
    pub(crate) fn process_start(&mut self, p: usize, life: u32) {
        let now = self.now;
        let process = &mut self.processes[p];
        if process.life != life || process.alive {
            return;
        }
        process.alive = true;
        let owner = process.owner();
        process.logs = (0..LOGS)
            .map(|log| {
                let log = ChannelId(log);
                let detector = DetectOptions {
                    cluster: CLUSTER,
                    log,
                    owner: owner.clone(),
                    heartbeat_interval: Duration::from_millis(50),
                    misses: 6,
                    silence_max: Duration::from_millis(1_000),
                    unheard: Duration::from_millis(200),
                    inspect_again: Duration::from_millis(150),
                    pause: Duration::from_millis(300),
                    pause_max: Duration::from_secs(3),
                };
                let state = ProcessLog {
                    writer: None,
                    given: BTreeMap::new(),
                    segments: BTreeMap::new(),
                    recoverer: None,
                    detector: Detector::new(detector, now),
                    reader: Reader::new(reader_options(log, owner.clone()), Lsn(1)),
                    trimming: None,
                    empty_since: None,
                };
                (log, state)
            })
            .collect();
        trace!(self, "p{p} starts");
        self.at(TICK_EVERY, Event::ProcessTick { process: p, life });
    }

    pub(crate) fn process_crash(&mut self, p: usize) {
        let process = &mut self.processes[p];
        if !process.alive {
            return;
        }
        process.alive = false;
        process.life += 1;
        process.paused = Duration::ZERO;
        process.logs.clear();
        self.counts.crashes += 1;
        for client in self.clients.values_mut() {
            client.forget(p);
        }
        trace!(self, "p{p} crashes");
    }

    pub(crate) fn log_of(&mut self, tag: Tag) -> Option<&mut ProcessLog> {
        let process = &mut self.processes[tag.process];
        if !process.alive || process.life != tag.life {
            return None;
        }
        process.logs.get_mut(&tag.log)
    }

    fn tag(&self, p: usize, log: ChannelId, component: Component) -> Tag {
        Tag {
            process: p,
            life: self.processes[p].life,
            log,
            component,
        }
    }

    pub(crate) fn process_tick(&mut self, p: usize, life: u32) -> Step {
        if !self.processes[p].alive || self.processes[p].life != life {
            return Ok(());
        }
        self.at(TICK_EVERY, Event::ProcessTick { process: p, life });
        let watch = self.now.saturating_sub(self.processes[p].watched) >= WATCH_EVERY;
        if watch {
            self.processes[p].watched = self.now;
        }
        let nodes = watch.then(|| self.registered());
        let meta_there =
            self.now >= self.meta_down_until && !self.blocked.contains(&(NODES + p, META));
        for log in (0..LOGS).map(ChannelId) {
            if let Some(nodes) = nodes.as_ref().filter(|_| meta_there) {
                self.drive_writer(p, log, WriterEvent::Nodes(nodes.clone()))?;
                self.drive_recoverer(p, log, RecoverEvent::Nodes(nodes.clone(), Vec::new()))?;
            }
            self.drive_writer(p, log, WriterEvent::Tick)?;
            self.drive_recoverer(p, log, RecoverEvent::Tick)?;
            self.drive_reader(p, log, ReaderEvent::Tick)?;
            let state = &self.processes[p].logs[&log];
            if state.writer.is_none() && state.recoverer.is_none() {
                self.drive_detector(p, log, DetectEvent::Tick)?;
            }
            self.send_heartbeats(p, log);
            if watch {
                let tag = self.tag(p, log, Component::Watch);
                let caller = tag.caller();
                self.send(NODES + p, META, Event::MetaView { caller });
            }
        }
        Ok(())
    }

    fn send_heartbeats(&mut self, p: usize, log: ChannelId) {
        let state = &self.processes[p].logs[&log];
        let writes = state.writer.as_ref().map(|w| w.head().epoch);
        let recovers = state.recoverer.as_ref().and_then(Recoverer::epoch);
        let Some(epoch) = writes.or(recovers) else {
            return;
        };
        let last = self.processes[p].last_heartbeats.insert(log, self.now);
        if let Some(last) = last.filter(|at| self.now.saturating_sub(*at) < HEARTBEAT_EVERY) {
            self.processes[p].last_heartbeats.insert(log, last);
            return;
        }
        for other in (0..PROCESSES).filter(|o| *o != p) {
            let heartbeat = Event::PeerHeartbeat {
                process: other,
                log,
                epoch,
            };
            self.send(NODES + p, NODES + other, heartbeat);
        }
    }

    pub(crate) fn process_heartbeat(&mut self, p: usize, log: ChannelId, epoch: Epoch) -> Step {
        if !self.processes[p].alive {
            return Ok(());
        }
        self.drive_detector(p, log, DetectEvent::Heartbeat { epoch })
    }

    pub(crate) fn process_reply(&mut self, n: usize, caller: Caller, reply: Reply) -> Step {
        let tag = Tag::of(caller);
        let from = self.nodes[n].name.clone();
        if tag.component == Component::Maintenance {
            self.maintenance_reply(tag, from, reply);
            return Ok(());
        }
        if self.log_of(tag).is_none() {
            return Ok(());
        }
        let p = tag.process;
        let log = tag.log;
        match tag.component {
            Component::Writer => self.drive_writer(p, log, WriterEvent::Reply { from, reply }),
            Component::Recoverer => {
                self.drive_recoverer(p, log, RecoverEvent::Reply { from, reply })
            }
            Component::Reader => self.drive_reader(p, log, ReaderEvent::Reply { from, reply }),
            Component::Detector => self.drive_detector(p, log, DetectEvent::Reply { from, reply }),
            Component::Watch | Component::Trimmer | Component::Maintenance => Ok(()),
        }
    }

    pub(crate) fn process_txn(&mut self, caller: Caller, id: u64, outcome: TxnOutcome) -> Step {
        let tag = Tag::of(caller);
        if tag.component == Component::Maintenance {
            self.maintenance_txn(tag, id, outcome);
            return Ok(());
        }
        if self.log_of(tag).is_none() {
            return Ok(());
        }
        let p = tag.process;
        let log = tag.log;
        match tag.component {
            Component::Writer => self.drive_writer(p, log, WriterEvent::Txn { id, outcome }),
            Component::Recoverer => self.drive_recoverer(p, log, RecoverEvent::Txn { id, outcome }),
            Component::Trimmer => {
                self.trimmed(p, log, id, outcome);
                Ok(())
            }
            Component::Reader | Component::Detector | Component::Watch | Component::Maintenance => {
                Ok(())
            }
        }
    }

    pub(crate) fn process_view(&mut self, caller: Caller, view: Arc<LogView>) -> Step {
        let tag = Tag::of(caller);
        if tag.component == Component::Maintenance {
            return self.maintenance_view(tag, Arc::unwrap_or_clone(view));
        }
        if self.log_of(tag).is_none() {
            return Ok(());
        }
        let p = tag.process;
        let log = tag.log;
        match tag.component {
            Component::Writer => {
                self.drive_writer(p, log, WriterEvent::View(Arc::unwrap_or_clone(view)))
            }
            Component::Recoverer => {
                self.drive_recoverer(p, log, RecoverEvent::View(Arc::unwrap_or_clone(view)))
            }
            Component::Reader => {
                self.drive_reader(p, log, ReaderEvent::View(Arc::unwrap_or_clone(view)))
            }
            Component::Watch => self.watched(p, log, &view),
            Component::Detector | Component::Trimmer | Component::Maintenance => Ok(()),
        }
    }

    fn watched(&mut self, p: usize, log: ChannelId, view: &LogView) -> Step {
        let now = self.now;
        self.flush(p, log, view);
        let patience = Duration::from_millis(self.rng.range(20, 2_000));
        let Some(state) = self.processes[p].logs.get_mut(&log) else {
            return Ok(());
        };
        if let (Some(head), Some((_, last))) = (&view.head, view.last()) {
            let writer = DetectEvent::Writer {
                epoch: head.epoch,
                copies: last.copies.clone(),
            };
            state.empty_since = None;
            let deposed = state.writer.is_some() && head.phase == Phase::Recovering;
            if deposed {
                self.drive_writer(p, log, WriterEvent::View(view.clone()))?;
            }
            return self.drive_detector(p, log, writer);
        }
        let since = *state.empty_since.get_or_insert(now);
        if state.recoverer.is_none() && state.writer.is_none() && now - since >= patience {
            self.start_recovery(p, log, view.head.as_ref().map_or(Epoch(0), |h| h.epoch))?;
        }
        Ok(())
    }

    /// Now and then, a writer flushes a part of the log to object storage and trims it.
    fn flush(&mut self, p: usize, log: ChannelId, view: &LogView) {
        let state = &self.processes[p].logs[&log];
        let applied = state.reader.next();
        if state.writer.is_none() || !self.rng.chance(self.flush) {
            return;
        }
        let upto = Lsn(self.rng.below(applied.0));
        self.invariants.released(log, upto);
        let Some(through) = trim_through(view, upto) else {
            return;
        };
        let Some(txn) = trim(log, view, through) else {
            return;
        };
        trace!(
            self,
            "p{p} log {log}: {upto} is flushed, segments through {through} may go"
        );
        let gone = view.segments.range(..=through);
        let holders = gone.flat_map(|(_, d)| d.copies.holders.iter().cloned());
        let mut holders: Vec<CopyHolder> = holders.collect();
        holders.sort_unstable();
        holders.dedup();
        self.counts.trimmed += 1;
        let id = self.counts.trimmed;
        if let Some(state) = self.processes[p].logs.get_mut(&log) {
            state.trimming = Some((id, through, holders));
        }
        self.send_meta(p, log, Component::Trimmer, Some((id, txn)));
    }

    fn trimmed(&mut self, p: usize, log: ChannelId, id: u64, outcome: TxnOutcome) {
        let state = self.processes[p].logs.get_mut(&log);
        let trimming = state.and_then(|state| state.trimming.take_if(|(of, ..)| *of == id));
        let Some((_, through, holders)) = trimming.filter(|_| outcome == TxnOutcome::Applied)
        else {
            return;
        };
        for holder in holders {
            let request = Request {
                cluster: CLUSTER,
                storage: Some(holder.storage),
                sender: self.processes[p].owner(),
                ask: Ask::Trim { log, through },
            };
            self.send_node(p, log, Component::Trimmer, &holder.node, request);
        }
    }

    /// Process `p` takes over the log from the writer of epoch `known`.
    pub(crate) fn start_recovery(&mut self, p: usize, log: ChannelId, known: Epoch) -> Step {
        let process = &mut self.processes[p];
        let owner = process.owner();
        let Some(state) = process.logs.get_mut(&log) else {
            return Ok(());
        };
        if state.recoverer.is_some() {
            return Ok(());
        }
        state.recoverer = Some(Recoverer::new(RecoverOptions {
            cluster: CLUSTER,
            log,
            owner,
            epoch: Epoch(known.0 + 1),
            batch_bytes: 2 << 10,
            resend_after: Duration::from_millis(80),
            replace_after: Duration::from_millis(700),
            copies: self.rule,
        }));
        let nodes = self.registered();
        self.drive_recoverer(p, log, RecoverEvent::Nodes(nodes, Vec::new()))?;
        self.drive_recoverer(p, log, RecoverEvent::Start)
    }

    fn send_node(
        &mut self,
        p: usize,
        log: ChannelId,
        component: Component,
        to: &Arc<str>,
        request: Request,
    ) {
        let caller = self.tag(p, log, component).caller();
        if let Some(node) = self.node_named(to) {
            let event = Event::Request {
                node,
                caller,
                request,
            };
            self.send(NODES + p, node, event);
        }
    }

    fn send_meta(
        &mut self,
        p: usize,
        log: ChannelId,
        component: Component,
        txn: Option<(u64, MetaTxn)>,
    ) {
        let caller = self.tag(p, log, component).caller();
        let event = match txn {
            Some((id, txn)) => Event::MetaTxn { caller, id, txn },
            None => Event::MetaView { caller },
        };
        self.send(NODES + p, META, event);
    }

    pub(crate) fn drive_writer(&mut self, p: usize, log: ChannelId, event: WriterEvent) -> Step {
        let now = self.now;
        let Some(state) = self.processes[p].logs.get_mut(&log) else {
            return Ok(());
        };
        let Some(writer) = &mut state.writer else {
            return Ok(());
        };
        let actions = writer.step(event, now);
        let buffered = writer.buffered_bytes();
        bounded(
            log,
            "bytes buffered by a writer",
            buffered,
            LAG_BYTES_MAX + WINDOW_BYTES as u64 + 1_024,
        )?;
        self.writer_act(p, log, actions)
    }

    fn writer_act(&mut self, p: usize, log: ChannelId, actions: Vec<WriterAction>) -> Step {
        // The entries must be registered before any statement about them is checked.
        for action in &actions {
            let WriterAction::Send { request, .. } = action else {
                continue;
            };
            let Ask::Append(append) = &request.ask else {
                continue;
            };
            let Some(state) = self.processes[p].logs.get_mut(&log) else {
                continue;
            };
            let committed = state.writer.as_ref().map_or(Lsn(0), Writer::committed);
            for entry in append.entries.iter().filter(|e| e.lsn > committed) {
                // An entry is sent to every holder, and again if an answer is late.
                let known = state.given.get(&entry.lsn).map(|e| e.checksum);
                if known != Some(entry.checksum) {
                    state.given.insert(entry.lsn, entry.clone());
                }
            }
            if let Some(open) = &append.open {
                state.segments.insert(append.segment, open.copies.clone());
            }
        }
        for action in actions {
            match action {
                WriterAction::Send { to, request } => {
                    self.send_node(p, log, Component::Writer, &to, request);
                }
                WriterAction::Txn { id, txn } => {
                    self.send_meta(p, log, Component::Writer, Some((id, txn)));
                }
                WriterAction::ReadView => self.send_meta(p, log, Component::Writer, None),
                WriterAction::Committed(upto) => self.writer_committed(p, log, upto)?,
                WriterAction::Done { token, outcome } => self.client_done(log, token, outcome)?,
                WriterAction::Confirmed { token, committed } => {
                    self.counts.confirmed += 1;
                    if let Some(asked) = self.client(log).strong_reads.remove(&token) {
                        self.invariants.confirmed(log, asked, committed)?;
                    }
                }
                WriterAction::LostAcknowledged { node } => trace!(self, "p{p} suspects {node}"),
                WriterAction::Rolled {
                    ended, descriptor, ..
                } => {
                    self.counts.rolled += 1;
                    trace!(
                        self,
                        "p{p} log {log}: rolled, {ended:?} ended, {descriptor:?}"
                    );
                    if let Some(state) = self.processes[p].logs.get_mut(&log) {
                        state.segments.retain(|s, _| *s > ended.0);
                    }
                }
                WriterAction::SteppedDown { newer } => {
                    trace!(self, "p{p} log {log}: steps down for {newer}");
                    if let Some(state) = self.processes[p].logs.get_mut(&log) {
                        state.writer = None;
                        state.given.clear();
                        state.segments.clear();
                    }
                }
            }
        }
        Ok(())
    }

    fn writer_committed(&mut self, p: usize, log: ChannelId, upto: Lsn) -> Step {
        let process = &self.processes[p];
        let owner = process.owner();
        let state = &process.logs[&log];
        let Some(writer) = &state.writer else {
            return Ok(());
        };
        let epoch = writer.head().epoch;
        trace!(self, "p{p} log {log} epoch {epoch}: committed {upto}");
        let segments: Vec<(LogSegment, Copies)> = state
            .segments
            .iter()
            .map(|(s, c)| (*s, c.clone()))
            .collect();
        self.invariants
            .committed(log, (epoch, &owner), upto, &state.given, &segments)?;
        if let Some(state) = self.processes[p].logs.get_mut(&log) {
            state.given = state.given.split_off(&upto.next());
        }
        Ok(())
    }

    fn drive_recoverer(&mut self, p: usize, log: ChannelId, event: RecoverEvent) -> Step {
        let now = self.now;
        let Some(state) = self.processes[p].logs.get_mut(&log) else {
            return Ok(());
        };
        let Some(recoverer) = &mut state.recoverer else {
            return Ok(());
        };
        for action in recoverer.step(event, now) {
            match action {
                RecoverAction::Send { to, request } => {
                    self.send_node(p, log, Component::Recoverer, &to, request);
                }
                RecoverAction::Txn { id, txn } => {
                    self.send_meta(p, log, Component::Recoverer, Some((id, txn)));
                }
                RecoverAction::ReadView => self.send_meta(p, log, Component::Recoverer, None),
                RecoverAction::Progress(progress) => {
                    trace!(self, "p{p} log {log}: {progress:?}");
                }
                RecoverAction::Opened(opened) => self.opened(p, log, *opened)?,
                RecoverAction::Overtaken { newer } => {
                    trace!(self, "p{p} log {log}: overtaken by {newer}");
                    self.recovery_over(p, log);
                }
                RecoverAction::Broken(problem) => {
                    return Err(holdfast_wal_protocol::invariants::Violation {
                        number: 3,
                        log,
                        problem,
                    });
                }
            }
        }
        Ok(())
    }

    fn recovery_over(&mut self, p: usize, log: ChannelId) {
        if let Some(state) = self.processes[p].logs.get_mut(&log) {
            state.recoverer = None;
        }
    }

    fn opened(&mut self, p: usize, log: ChannelId, opened: Opened) -> Step {
        trace!(self, "p{p} log {log}: opened {opened:?}");
        self.counts.opened += 1;
        let options = WriterOptions {
            cluster: CLUSTER,
            log,
            owner: self.processes[p].owner(),
            window_bytes: WINDOW_BYTES,
            window_entries: 64,
            batch_bytes: 2 << 10,
            segment_bytes: self.rng.range(4 << 10, 64 << 10),
            segment_age: Duration::from_millis(self.rng.range(1_000, 20_000)),
            heartbeat_interval: Duration::from_millis(50),
            resend_after: Duration::from_millis(80),
            lag_bytes_max: LAG_BYTES_MAX,
            stall_timeout: Duration::from_millis(500),
            roll_pause: Duration::from_millis(150),
            full_after: Duration::from_millis(300),
            copies: self.rule,
        };
        let (writer, actions) = Writer::open(options, opened, self.now);
        if let Some(state) = self.processes[p].logs.get_mut(&log) {
            state.recoverer = None;
            state.given.clear();
            state.segments.clear();
            state.writer = Some(writer);
        }
        let nodes = self.registered();
        self.writer_act(p, log, actions)?;
        self.drive_writer(p, log, WriterEvent::Nodes(nodes))
    }

    fn drive_detector(&mut self, p: usize, log: ChannelId, event: DetectEvent) -> Step {
        let now = self.now;
        let Some(state) = self.processes[p].logs.get_mut(&log) else {
            return Ok(());
        };
        for action in state.detector.step(event, now) {
            match action {
                DetectAction::Send { to, request } => {
                    self.send_node(p, log, Component::Detector, &to, request);
                }
                DetectAction::Promote { epoch } => {
                    let state = &self.processes[p].logs[&log];
                    if state.writer.is_none() {
                        trace!(self, "p{p} log {log}: the writer of {epoch} counts as dead");
                        self.start_recovery(p, log, epoch)?;
                    }
                }
            }
        }
        Ok(())
    }
}
