//! Log-nodes: the real state machine on a simulated disk.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use holdfast_journal::MARK_DURABLE_AFTER;
use holdfast_types::{ChannelId, Epoch, Lsn};
use holdfast_wal_protocol::{
    NodeImage, NodeRecord, StorageId, Zone,
    invariants::{Violation, bounded},
    messages::{Answer, Entries, Reply, Request},
    meta::missing_from_metadata,
    node::{Caller, FreeSpace, Node, NodeAction, NodeEvent, NodeOptions, Ticket},
};

use crate::{
    disk::{Disk, OpenError, Pending, Synced},
    maintenance::LogMaintenance,
    world::{CLUSTER, Event, Step, Tag, World, trace},
};

const PENDING_BYTES_MAX: u64 = 64 << 10;

pub(crate) struct SimNode {
    pub(crate) name: Arc<str>,
    pub(crate) zone: Zone,
    pub(crate) disk: Disk,
    /// The node's state machine; `None` if the process is not running.
    pub(crate) machine: Option<Node>,
    pub(crate) life: u32,
    pub(crate) paused: Duration,
    pub(crate) seen: Duration,
    pending: Pending,
    syncing: bool,
    /// When the disk last finished a write.
    wrote: Duration,
    /// An earlier copy of the disk.
    pub(crate) snapshot: Option<Disk>,
    /// Whether a write to the disk was misdirected. The node is then restarted when the faults end.
    pub(crate) misdirected: bool,
    /// The state of the node's maintenance, by log.
    pub(crate) maintenance: BTreeMap<ChannelId, LogMaintenance>,
}

impl SimNode {
    pub(crate) fn new(n: usize, zone: Zone, bytes: Option<u64>) -> Self {
        let storage = StorageId([n as u8 + 1; 16]);
        Self {
            name: format!("n{n}").into(),
            zone,
            disk: match bytes {
                Some(seed) => Disk::of_bytes(storage, seed),
                None => Disk::of_records(storage),
            },
            machine: None,
            life: 0,
            paused: Duration::ZERO,
            seen: Duration::ZERO,
            pending: Pending::new(),
            syncing: false,
            wrote: Duration::ZERO,
            snapshot: None,
            misdirected: false,
            maintenance: BTreeMap::new(),
        }
    }
}

impl World {
    pub(crate) fn node_start(&mut self, n: usize, life: u32) -> Step {
        if self.nodes[n].life != life || self.nodes[n].machine.is_some() {
            return Ok(());
        }
        if self.now < self.meta_down_until {
            // The generation cannot be compared without the metadata store.
            self.at(
                Duration::from_millis(100),
                Event::NodeStart { node: n, life },
            );
            return Ok(());
        }
        let node = &mut self.nodes[n];
        let found = match node.disk.open(&mut self.invariants) {
            Ok(found) => found,
            Err(OpenError::Full) => {
                self.at(
                    Duration::from_millis(200),
                    Event::NodeStart { node: n, life },
                );
                return Ok(());
            }
            // A disk whose journal cannot be opened must be replaced. Only the disk that may lose
            // data may end like this.
            Err(OpenError::Broken(problem)) if n == self.victim => {
                trace!(self, "n{n} cannot start: {problem}");
                self.replace_disk(n);
                let life = self.nodes[n].life;
                self.at(
                    Duration::from_millis(100),
                    Event::NodeStart { node: n, life },
                );
                return Ok(());
            }
            Err(OpenError::Broken(problem)) => {
                return Err(Violation {
                    number: 13,
                    log: ChannelId(0),
                    problem: format!("n{n} cannot start: {problem}"),
                });
            }
        };
        for (log, held) in &found.image.logs {
            if let Some(lack) = missing_from_metadata(Some(&self.meta.view(*log)), held) {
                return Err(Violation {
                    number: 15,
                    log: *log,
                    problem: format!("n{n} knows of {lack}, which the metadata lacks"),
                });
            }
        }
        let known = self.generations.entry(node.disk.storage).or_default();
        let storage = node.disk.storage;
        // The metadata remembers this verdict: a journal counts its starts, so an old copy would
        // catch up if it were started often. The disk itself remembers losses through damage.
        if found.generation < *known {
            self.condemned.insert(storage);
        }
        let data_loss = found.damaged || self.condemned.contains(&storage);
        if !data_loss {
            *known = found.generation + 1;
            node.disk.started(*known);
        }
        let options = NodeOptions {
            cluster: CLUSTER,
            node: node.name.clone(),
            storage: node.disk.storage,
            generation: node.disk.generation(),
            data_loss,
            pending_bytes_max: PENDING_BYTES_MAX,
            read_entries_max: 64,
            // Small, so that readers need the disk as well.
            recent_bytes_max: 4 << 10,
        };
        node.machine = Some(Node::open(options, found.image));
        node.seen = self.now;
        trace!(self, "n{n} starts, data_loss {data_loss}");
        let life = self.nodes[n].life;
        self.at(Duration::ZERO, Event::MaintenanceTick { node: n, life });
        Ok(())
    }

    /// Crashes log-node `n`. Some of the writes that were submitted but not synced may survive.
    pub(crate) fn node_crash(&mut self, n: usize) {
        let Self {
            nodes,
            rng,
            invariants,
            now,
            ..
        } = self;
        let node = &mut nodes[n];
        if node.machine.take().is_none() {
            return;
        }
        node.life += 1;
        node.seen = *now;
        node.paused = Duration::ZERO;
        node.syncing = false;
        node.maintenance.clear();
        let idle = node.pending.is_empty() && now.saturating_sub(node.wrote) > MARK_DURABLE_AFTER;
        node.disk.crash(&mut node.pending, idle, (rng, invariants));
        self.counts.crashes += 1;
        trace!(self, "n{n} crashes");
    }

    pub(crate) fn node_request(&mut self, n: usize, caller: Caller, request: Request) -> Step {
        let Some(machine) = &mut self.nodes[n].machine else {
            return Ok(());
        };
        trace!(
            self,
            "n{n} <- {:?} {:?}",
            Tag::of(caller),
            crate::text::brief(&request.ask)
        );
        let event = NodeEvent::Request { caller, request };
        let actions = machine.step(event, self.now);
        self.node_act(n, actions)
    }

    pub(crate) fn node_synced(&mut self, n: usize, life: u32, through: Ticket) -> Step {
        if self.nodes[n].life != life {
            return Ok(());
        }
        let fail = self.rng.chance(self.faults.disk_error);
        let node = &mut self.nodes[n];
        let both = (&mut self.rng, &mut self.invariants);
        node.syncing = false;
        node.wrote = self.now;
        match node.disk.sync(&mut node.pending, through, fail, both) {
            Synced::Done => {}
            Synced::Full(image) => return self.node_disk_full(n, image),
            Synced::Failed => return self.node_disk_failed(n),
        }
        let Some(machine) = &mut node.machine else {
            return Ok(());
        };
        let actions = machine.step(NodeEvent::Persisted { through }, self.now);
        self.node_act(n, actions)?;
        self.node_sync(n);
        Ok(())
    }

    fn node_disk_failed(&mut self, n: usize) -> Step {
        let node = &mut self.nodes[n];
        // It is unknown whether the running writes survive.
        node.pending.clear();
        trace!(self, "n{n}: the disk fails");
        let Some(machine) = &mut self.nodes[n].machine else {
            return Ok(());
        };
        let actions = machine.step(NodeEvent::PersistFailed, self.now);
        self.node_act(n, actions)
    }

    /// The disk refused records that the state machine relies on. The state machine starts again
    /// from what is durable.
    fn node_disk_full(&mut self, n: usize, image: NodeImage) -> Step {
        trace!(self, "n{n}: the disk is full");
        self.counts.filled += 1;
        if let Some(machine) = &mut self.nodes[n].machine {
            *machine = Node::open(machine.options().clone(), image);
        }
        self.update_free_space(n, FreeSpace::Full)
    }

    pub(crate) fn update_free_space(&mut self, n: usize, free_space: FreeSpace) -> Step {
        let Some(machine) = &mut self.nodes[n].machine else {
            return Ok(());
        };
        let actions = machine.step(NodeEvent::FreeSpace(free_space), self.now);
        self.node_act(n, actions)
    }

    fn node_sync(&mut self, n: usize) {
        let node = &self.nodes[n];
        let Some((through, _)) = node.pending.back().filter(|_| !node.syncing) else {
            return;
        };
        let through = *through;
        let life = node.life;
        self.nodes[n].syncing = true;
        let mut delay = self.delay(self.faults.disk_delay_max);
        if self.rng.chance(self.faults.disk_stall) {
            delay += Duration::from_millis(self.rng.range(100, 4_000));
        }
        self.at(
            delay,
            Event::Synced {
                node: n,
                life,
                through,
            },
        );
    }

    fn node_act(&mut self, n: usize, actions: Vec<NodeAction>) -> Step {
        for action in actions {
            match action {
                NodeAction::Persist { ticket, records } => {
                    for record in &records {
                        if let NodeRecord::Trim { log, segment } = record {
                            self.invariants.forgotten(*log, *segment)?;
                        }
                    }
                    self.nodes[n].pending.push_back((ticket, records));
                }
                NodeAction::Reply { to, reply } => self.node_reply(n, to, reply)?,
                NodeAction::Read {
                    to,
                    read,
                    through,
                    committed,
                    end,
                } => {
                    let node = &self.nodes[n];
                    let entries = node.disk.read(
                        (read.log, read.segment),
                        (read.from, through),
                        read.bytes_max,
                    );
                    let log = read.log;
                    let segment = read.segment;
                    let answer = match entries {
                        Ok(entries) => Answer::Entries(Entries {
                            log,
                            segment,
                            entries,
                            committed,
                            end,
                        }),
                        Err(why) => Answer::Rejected {
                            log,
                            segment,
                            epoch: Epoch(0),
                            why,
                        },
                    };
                    let reply = Reply {
                        storage: node.disk.storage,
                        credits: PENDING_BYTES_MAX,
                        answer,
                    };
                    self.node_reply(n, to, reply)?;
                }
                NodeAction::Compare {
                    caller,
                    request,
                    read,
                } => {
                    let key = (read.log, read.segment);
                    let disk = &self.nodes[n].disk;
                    let here = disk.read(key, (read.from, Lsn(u64::MAX)), read.bytes_max);
                    let event = NodeEvent::Compared {
                        caller,
                        request,
                        here: here.unwrap_or_default(),
                    };
                    let Some(machine) = &mut self.nodes[n].machine else {
                        continue;
                    };
                    let actions = machine.step(event, self.now);
                    self.node_act(n, actions)?;
                }
                NodeAction::ConflictingEntry { log, segment, lsn } => {
                    let problem = format!("n{n} was sent another entry {lsn} of segment {segment}");
                    return Err(Violation {
                        number: 8,
                        log,
                        problem,
                    });
                }
                NodeAction::DropSegments { .. } => {}
            }
        }
        self.node_sync(n);
        let pending = self.nodes[n]
            .machine
            .as_ref()
            .map_or(0, Node::pending_bytes);
        // A single request may exceed the limit.
        let most = PENDING_BYTES_MAX + (32 << 10);
        bounded(ChannelId(0), "bytes that wait for a disk", pending, most)
    }

    fn node_reply(&mut self, n: usize, to: Caller, reply: Reply) -> Step {
        trace!(
            self,
            "n{n} -> {:?} {:?}",
            Tag::of(to),
            crate::text::brief_answer(&reply.answer)
        );
        // The cluster does not rely on a disk with data loss, so its answers are not checked.
        let counts = self.nodes[n]
            .machine
            .as_ref()
            .is_some_and(|m| !m.options().data_loss);
        if counts {
            self.invariants.answered(reply.storage, &reply.answer)?;
        }
        let host = Tag::of(to).host();
        let event = Event::Reply {
            node: n,
            caller: to,
            reply,
        };
        self.send(n, host, event);
        Ok(())
    }
}
