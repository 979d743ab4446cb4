//! The scheduler: a queue of events in the order of simulated time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use holdfast_types::{ChannelId, Epoch, Lsn};
use holdfast_wal_protocol::{
    Zone,
    invariants::{Invariants, Violation},
    messages::{ClusterId, Reply, Request},
    meta::{LogView, ManifestRef, MetaTxn, NodeRegistration, NodeState, TxnOutcome},
    node::{Caller, Ticket},
    place::CopyRule,
};

use crate::{
    client::Client,
    faults::Faults,
    maintenance::{RESTORE_MAX, Upload},
    meta::Meta,
    node::SimNode,
    objects::Objects,
    process::SimProcess,
    queue::Queue,
    rng::Rng,
};

pub(crate) const CLUSTER: ClusterId = ClusterId([7; 16]);
pub(crate) const NODES: usize = 5;
pub(crate) const PROCESSES: usize = 3;
pub(crate) const LOGS: u32 = 2;
/// The metadata store's number as a network host. Nodes and processes have the numbers before it.
pub(crate) const META: usize = NODES + PROCESSES;
/// One in this many seeds uses disks that store whole records. All others use disks that store
/// bytes, under the real journal.
pub(crate) const RECORDS_EVERY: u64 = 4;
/// Time limit for the cluster to work again after the faults.
const LIVENESS_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub(crate) enum Event {
    Request {
        node: usize,
        caller: Caller,
        request: Request,
    },
    Reply {
        node: usize,
        caller: Caller,
        reply: Reply,
    },
    Synced {
        node: usize,
        life: u32,
        through: Ticket,
    },
    NodeStart {
        node: usize,
        life: u32,
    },
    ProcessStart {
        process: usize,
        life: u32,
    },
    ProcessTick {
        process: usize,
        life: u32,
    },
    MetaTxn {
        caller: Caller,
        id: u64,
        txn: MetaTxn,
    },
    MetaView {
        caller: Caller,
    },
    TxnDone {
        caller: Caller,
        id: u64,
        outcome: TxnOutcome,
    },
    ViewDone {
        caller: Caller,
        view: Arc<LogView>,
    },
    PeerHeartbeat {
        process: usize,
        log: ChannelId,
        epoch: Epoch,
    },
    Client {
        log: ChannelId,
    },
    MaintenanceTick {
        node: usize,
        life: u32,
    },
    Upload {
        caller: Caller,
        upload: Upload,
    },
    ReadStored {
        caller: Caller,
        manifest: ManifestRef,
        from: Lsn,
        through: Lsn,
    },
    Nemesis,
}

impl Event {
    fn host(&self) -> Option<usize> {
        match self {
            Self::Request { node, .. }
            | Self::Synced { node, .. }
            | Self::MaintenanceTick { node, .. } => Some(*node),
            Self::Reply { caller, .. }
            | Self::TxnDone { caller, .. }
            | Self::ViewDone { caller, .. }
            | Self::ReadStored { caller, .. } => Some(Tag::of(*caller).host()),
            Self::ProcessTick { process, .. } | Self::PeerHeartbeat { process, .. } => {
                Some(NODES + *process)
            }
            _ => None,
        }
    }
}

/// The state machine that sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Component {
    Writer,
    Recoverer,
    Reader,
    Detector,
    Watch,
    /// Deletes the part of the log that is flushed.
    Trimmer,
    /// The maintenance of a log-node.
    Maintenance,
}

/// The sender that a [`Caller`] identifies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tag {
    /// The process. For `Component::Maintenance`, the log-node.
    pub(crate) process: usize,
    pub(crate) life: u32,
    pub(crate) log: ChannelId,
    pub(crate) component: Component,
}

impl Tag {
    pub(crate) fn host(self) -> usize {
        match self.component {
            Component::Maintenance => self.process,
            _ => NODES + self.process,
        }
    }

    pub(crate) fn caller(self) -> Caller {
        let component = match self.component {
            Component::Writer => 0,
            Component::Recoverer => 1,
            Component::Reader => 2,
            Component::Detector => 3,
            Component::Watch => 4,
            Component::Trimmer => 5,
            Component::Maintenance => 6,
        };
        Caller(
            u64::from(self.life) << 32
                | (self.process as u64) << 16
                | u64::from(self.log.0) << 8
                | component,
        )
    }

    pub(crate) fn of(caller: Caller) -> Self {
        let bits = caller.0;
        Self {
            life: (bits >> 32) as u32,
            process: (bits >> 16 & 0xffff) as usize,
            log: ChannelId((bits >> 8 & 0xff) as u32),
            component: match bits & 0xff {
                0 => Component::Writer,
                1 => Component::Recoverer,
                2 => Component::Reader,
                3 => Component::Detector,
                4 => Component::Watch,
                5 => Component::Trimmer,
                _ => Component::Maintenance,
            },
        }
    }
}

/// Counted events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Events taken from the queue.
    pub events: u64,
    /// Acknowledged appends.
    pub acknowledged: u64,
    /// Appends whose outcome is unknown.
    pub unknown: u64,
    /// Appends refused because disks were full.
    pub full: u64,
    /// Appends that were retried after a rejection.
    pub repeated: u64,
    /// Logs opened.
    pub opened: u64,
    /// New segments begun by a writer.
    pub rolled: u64,
    /// Crashes of nodes and processes.
    pub crashes: u64,
    /// Losses of data on a disk.
    pub losses: u64,
    /// Strong reads confirmed.
    pub confirmed: u64,
    /// Segments uploaded to object storage.
    pub uploaded: u64,
    /// Segments whose missing copies were re-replicated.
    pub copied: u64,
    /// Syncs that failed because the disk was full.
    pub filled: u64,
    /// Misdirected writes.
    pub misdirected: u64,
    /// Trims of a log.
    pub trimmed: u64,
    /// How often a log-node dropped segments.
    pub dropped: u64,
    /// Simulated milliseconds.
    pub simulated_ms: u64,
}

/// One simulated cluster.
pub(crate) struct World {
    pub(crate) now: Duration,
    queue: Queue<Event>,
    pub(crate) rng: Rng,
    pub(crate) faults: Faults,
    pub(crate) nodes: Vec<SimNode>,
    pub(crate) processes: Vec<SimProcess>,
    pub(crate) clients: BTreeMap<ChannelId, Client>,
    pub(crate) meta: Meta,
    pub(crate) meta_down_until: Duration,
    /// The generation of each disk according to the metadata store.
    pub(crate) generations: BTreeMap<holdfast_wal_protocol::StorageId, u64>,
    /// Disks that are known to have lost data. The metadata store remembers them.
    pub(crate) condemned: BTreeSet<holdfast_wal_protocol::StorageId>,
    pub(crate) blocked: BTreeSet<(usize, usize)>,
    /// The only node whose disk may lose data.
    pub(crate) victim: usize,
    pub(crate) storages: u8,
    pub(crate) invariants: Invariants,
    pub(crate) counts: Counts,
    pub(crate) rule: CopyRule,
    pub(crate) calm: bool,
    pub(crate) kept_down: Option<usize>,
    /// A recovery to start without a reason.
    pub(crate) spurious: Option<(usize, ChannelId)>,
    /// When the victim will crash and find an entry unreadable; see `ambush`.
    pub(crate) ambush: Option<Duration>,
    pub(crate) objects: Objects,
    /// Probability that a writer flushes and trims when it reads the metadata.
    pub(crate) flush: u64,
    hash: u64,
    pub(crate) trace: Option<Vec<String>>,
}

pub(crate) type Step = Result<(), Violation>;

macro_rules! trace {
    ($world:expr, $($format:tt)*) => {
        if let Some(lines) = &mut $world.trace {
            let line = format!($($format)*);
            lines.push(format!("{:>12?} {line}", $world.now));
        }
    };
}
pub(crate) use trace;

impl World {
    pub(crate) fn new(seed: u64, traced: bool) -> Self {
        let mut rng = Rng::new(seed);
        let faults = Faults::draw(&mut rng);
        let zones: &[&str] = if rng.chance(700_000) {
            &["a", "b", "c", "a", "b"]
        } else {
            &["a", "b", "a", "b", "a"]
        };
        let of_bytes = !seed.is_multiple_of(RECORDS_EVERY);
        let nodes = zones
            .iter()
            .enumerate()
            .map(|(n, zone)| {
                let disk = of_bytes.then(|| rng.next());
                SimNode::new(n, Zone((*zone).into()), disk)
            })
            .collect();
        let victim = rng.below(NODES as u64) as usize;
        let mut world = Self {
            now: Duration::from_secs(1_000),
            queue: Queue::new(),
            faults,
            nodes,
            processes: (0..PROCESSES).map(SimProcess::new).collect(),
            clients: (0..LOGS)
                .map(|l| (ChannelId(l), Client::default()))
                .collect(),
            meta: Meta::default(),
            meta_down_until: Duration::ZERO,
            generations: BTreeMap::new(),
            condemned: BTreeSet::new(),
            blocked: BTreeSet::new(),
            victim,
            storages: 100,
            invariants: Invariants::default(),
            counts: Counts::default(),
            rule: CopyRule::default(),
            calm: false,
            kept_down: None,
            spurious: None,
            ambush: None,
            objects: Objects::default(),
            flush: 0,
            hash: 0xcbf2_9ce4_8422_2325,
            trace: traced.then(Vec::new),
            rng,
        };
        world.objects.exists = world.rng.chance(600_000);
        world.flush = *world.rng.pick(&[0, 50_000, 300_000]);
        for node in 0..NODES {
            world.at(Duration::ZERO, Event::NodeStart { node, life: 0 });
        }
        for process in 0..PROCESSES {
            let delay = Duration::from_millis(10 + 7 * process as u64);
            world.at(delay, Event::ProcessStart { process, life: 0 });
        }
        for log in 0..LOGS {
            let log = ChannelId(log);
            world.at(Duration::from_millis(50), Event::Client { log });
        }
        world.at(Duration::from_millis(500), Event::Nemesis);
        world
    }

    /// Runs the seed: first with faults, then without. In the second part everything must work
    /// again.
    pub(crate) fn run(&mut self) -> Step {
        let began = self.now;
        let safety = Duration::from_millis(self.rng.range(4_000, 12_000));
        while self.now < began + safety {
            self.next()?;
        }
        self.start_calm();
        let deadline = self.now + LIVENESS_MAX;
        loop {
            for _ in 0..200 {
                self.next()?;
            }
            if self.is_live() {
                break;
            }
            if self.now > deadline {
                return Err(self.stuck());
            }
        }
        self.restore_copies()?;
        self.counts.simulated_ms = (self.now - began).as_millis() as u64;
        self.check_rejected()
    }

    /// Waits until every sealed segment is in object storage or has all its copies again.
    fn restore_copies(&mut self) -> Step {
        let marks = self.ended();
        let deadline = self.now + RESTORE_MAX;
        loop {
            for _ in 0..50 {
                self.next()?;
            }
            let whole = self.is_whole(&marks);
            if whole.is_ok() || self.now > deadline {
                return whole;
            }
        }
    }

    /// A hash of the whole run.
    pub(crate) fn trace_hash(&self) -> u64 {
        self.hash
    }

    fn next(&mut self) -> Step {
        let Some((at, order, event)) = self.queue.pop() else {
            return Ok(());
        };
        self.now = at;
        self.counts.events += 1;
        self.hash_in(at.as_nanos() as u64);
        self.hash_in(order);
        if let Some(until) = event.host().and_then(|host| self.paused(host)) {
            let delay = until.saturating_sub(self.now);
            self.at(delay, event);
            return Ok(());
        }
        match event {
            Event::Request {
                node,
                caller,
                request,
            } => self.node_request(node, caller, request),
            Event::Reply {
                node,
                caller,
                reply,
            } => self.process_reply(node, caller, reply),
            Event::Synced {
                node,
                life,
                through,
            } => self.node_synced(node, life, through),
            Event::NodeStart { node, life } => self.node_start(node, life),
            Event::ProcessStart { process, life } => {
                self.process_start(process, life);
                Ok(())
            }
            Event::ProcessTick { process, life } => self.process_tick(process, life),
            Event::MetaTxn { caller, id, txn } => self.meta_txn(caller, id, &txn),
            Event::MetaView { caller } => {
                self.meta_view(caller);
                Ok(())
            }
            Event::TxnDone {
                caller,
                id,
                outcome,
            } => self.process_txn(caller, id, outcome),
            Event::ViewDone { caller, view } => self.process_view(caller, view),
            Event::PeerHeartbeat {
                process,
                log,
                epoch,
            } => self.process_heartbeat(process, log, epoch),
            Event::Client { log } => self.client_step(log),
            Event::MaintenanceTick { node, life } => self.maintenance_tick(node, life),
            Event::Upload { caller, upload } => {
                self.uploaded(Tag::of(caller), upload);
                Ok(())
            }
            Event::ReadStored {
                caller,
                manifest,
                from,
                through,
            } => self.read_stored(Tag::of(caller), &manifest, (from, through)),
            Event::Nemesis => {
                self.nemesis();
                match self.spurious.take() {
                    Some((process, log)) => {
                        let head = self.meta.view(log).head.clone();
                        let known = head.map_or(Epoch(0), |head| head.epoch);
                        self.start_recovery(process, log, known)
                    }
                    None => Ok(()),
                }
            }
        }
    }

    pub(crate) fn hash_in(&mut self, value: u64) {
        self.hash = (self.hash ^ value)
            .wrapping_mul(0x0100_0000_01b3)
            .rotate_left(17);
    }

    pub(crate) fn at(&mut self, delay: Duration, event: Event) {
        self.queue.push(self.now + delay, event);
    }

    fn paused(&self, host: usize) -> Option<Duration> {
        let until = if host < NODES {
            self.nodes[host].paused
        } else {
            self.processes[host - NODES].paused
        };
        (until > self.now).then_some(until)
    }

    pub(crate) fn delay(&mut self, most: Duration) -> Duration {
        let most = most.as_micros() as u64;
        // The product of two uniform numbers is usually small, so most delays are short.
        let x = self.rng.below(1_000);
        let y = self.rng.below(1_000);
        Duration::from_micros(50 + most * x * y / 1_000_000)
    }

    /// Sends a message over the network. It may be lost, delayed or duplicated.
    pub(crate) fn send(&mut self, from: usize, to: usize, event: Event) {
        if self.blocked.contains(&(from, to)) || self.rng.chance(self.faults.drop) {
            return;
        }
        // A client of the metadata store repeats a transaction only if it was certainly not
        // applied.
        let once = matches!(event, Event::MetaTxn { .. });
        if self.rng.chance(self.faults.duplicate) && !once {
            let delay = self.delay(self.faults.delay_max) + self.delay(self.faults.slow_max);
            self.at(delay, event.clone());
        }
        let mut delay = self.delay(self.faults.delay_max);
        if self.rng.chance(self.faults.slow) {
            delay += self.delay(self.faults.slow_max);
        }
        self.at(delay, event);
    }

    pub(crate) fn node_named(&self, name: &Arc<str>) -> Option<usize> {
        self.nodes.iter().position(|n| n.name == *name)
    }

    /// The log-nodes registered in the metadata store: all that run, and those whose lease has not
    /// expired.
    pub(crate) fn registered(&self) -> Vec<NodeRegistration> {
        self.nodes
            .iter()
            .filter(|n| {
                n.machine.is_some() || self.now.saturating_sub(n.seen) < Duration::from_secs(2)
            })
            .map(|n| NodeRegistration {
                node: n.name.clone(),
                address: n.name.clone(),
                zone: n.zone.clone(),
                storage: n.disk.storage,
                generation: n.disk.generation(),
                state: n.state(),
                free_bytes: 50,
                total_bytes: 100,
            })
            .collect()
    }

    fn meta_txn(&mut self, caller: Caller, id: u64, txn: &MetaTxn) -> Step {
        let tag = Tag::of(caller);
        if self.now < self.meta_down_until {
            return Ok(());
        }
        let applied = self.meta.run(txn);
        trace!(
            self,
            "meta: {tag:?} txn {id}: applied {applied}: {}",
            crate::text::describe(txn)
        );
        if applied {
            self.hash_in(1);
            let view = self.meta.view(tag.log);
            self.invariants.metadata(tag.log, &view)?;
            self.check_stored(tag.log, &view)?;
        }
        let mut outcome = if applied {
            TxnOutcome::Applied
        } else {
            TxnOutcome::Refused
        };
        if self.rng.chance(self.faults.meta_lost) {
            outcome = TxnOutcome::Unknown;
        }
        let delay = self.delay(self.faults.meta_delay_max);
        self.at(
            delay,
            Event::TxnDone {
                caller,
                id,
                outcome,
            },
        );
        Ok(())
    }

    fn meta_view(&mut self, caller: Caller) {
        if self.now < self.meta_down_until {
            return;
        }
        let view = self.meta.view(Tag::of(caller).log);
        let delay = self.delay(self.faults.meta_delay_max);
        self.at(delay, Event::ViewDone { caller, view });
    }
}

impl SimNode {
    fn state(&self) -> NodeState {
        match &self.machine {
            Some(node) if node.options().data_loss => NodeState::DataLoss,
            Some(node) if node.is_read_only() => NodeState::ReadOnly,
            _ => NodeState::ReadWrite,
        }
    }
}
