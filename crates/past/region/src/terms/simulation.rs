//! Two sites and a witness under a seeded schedule of faults.
//!
//! Each site has two processes. Both write, and both run a [`Machine`], as an old and a new
//! coordinator may. Their clocks differ in value and rate. Calls are lost in one direction or both,
//! or arrive seconds late. Processes pause, and miss changes of their own site's topology. A site
//! loses its metadata store, its log, its bucket or its login.

mod outages;
mod tests;

use std::{collections::BTreeSet, time::Duration};

use holdfast_meta::topology::{Fork, Group, Pairing, Phase, SiteId};
use holdfast_sites::Synchronous;
use holdfast_types::{ChannelId, Lsn, Timestamp};

use self::outages::Outage;
use super::{
    lease::{Leases, Permit, Policy, gives_lease},
    machine::{Action, Confirmation, Machine, Reading, WitnessValue},
    transitions::{forked, heard, in_phase, salvaged},
};

/// Times are counted in ticks of this many milliseconds.
const TICK_MS: u64 = 100;
const FAULTY_TICKS: u64 = 900;
/// Time to settle after the last fault has begun.
const QUIET_TICKS: u64 = 900;
const CHANNEL: ChannelId = ChannelId(0);

/// The failover setup that a run simulates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Automatic failover of an asynchronous pair.
    Asynchronous,
    /// Automatic failover of a synchronous pair.
    Synchronous,
    /// No witness. Operators force failovers, also while the primary lives.
    Forced,
}

enum Message {
    /// A topology exchange, sent to the other site.
    Exchange {
        ours: Group,
        asked: Duration,
    },
    Exchanged {
        ours: Group,
        theirs: Group,
        asked: Duration,
        is_healthy: bool,
    },
    /// The other site refuses the login, and has this term and primary.
    Refused((u64, SiteId)),
    /// The start time and the result of a health check of the process's own site.
    Checked(Duration, bool),
    /// Asks the other site whether it has `records` records, the last of which may be a write.
    Confirm {
        ours: Group,
        records: usize,
        write: Option<u64>,
    },
    Confirmed {
        ours: Group,
        write: Option<u64>,
    },
    Read,
    Reading(Reading),
    Publish {
        over: u64,
        value: WitnessValue,
    },
    /// Stores a group at the process's own site, if the stored one still has this generation.
    Store(u64, Box<Group>),
    TakeOver {
        generation: u64,
        term: u64,
    },
}

#[derive(Default)]
struct Site {
    group: Group,
    log: Vec<u64>,
    /// The ticks until which the site's calls to the other site fail, its calls to the witness
    /// fail, and it follows nothing.
    cut_until: u64,
    blind_until: u64,
    stalled_until: u64,
    /// The ticks until which the site can't read its metadata, can't change them, can't append, and
    /// can't log in.
    unread_until: u64,
    frozen_until: u64,
    crippled_until: u64,
    refused_until: u64,
    /// The highest term and primary that any process of the site has heard of.
    told: (u64, SiteId),
}

struct Process {
    site: usize,
    offset_ms: u64,
    /// The rate of the process's clock, in percent.
    rate: u64,
    paused_until: u64,
    /// The tick until which the process can't reach its site's metadata.
    stale_until: u64,
    view: Group,
    leases: Leases,
    machine: Machine,
}

struct World {
    mode: Mode,
    policy: Policy,
    random: u64,
    tick: u64,
    slow_until: u64,
    sites: [Site; 2],
    processes: Vec<Process>,
    witness: Reading,
    /// Messages in flight, each with its arrival tick and the calling process.
    messages: Vec<(u64, usize, Message)>,
    acknowledged: Vec<u64>,
    /// The highest term in which something was acknowledged, and when that last happened.
    newest: (u64, u64),
    salvage: BTreeSet<u64>,
    takeovers: usize,
}

fn id(site: usize) -> SiteId {
    SiteId(site as u32)
}

fn is_home(group: &Group, site: usize) -> bool {
    group.primary == id(site) && !matches!(group.phase, Phase::Fenced | Phase::Seeding)
}

impl World {
    fn new(seed: u64, mode: Mode) -> Self {
        let policy = Policy {
            synchronous: match mode {
                Mode::Synchronous => Synchronous::FallBack,
                Mode::Asynchronous | Mode::Forced => Synchronous::Off,
            },
            has_witness: mode != Mode::Forced,
            timeout: Duration::from_secs(2),
        };
        let mut world = Self {
            mode,
            policy,
            random: seed,
            tick: 0,
            slow_until: 0,
            sites: Default::default(),
            processes: Vec::new(),
            witness: Reading::default(),
            messages: Vec::new(),
            acknowledged: Vec::new(),
            newest: (0, 0),
            salvage: BTreeSet::new(),
            takeovers: 0,
        };
        for site in &mut world.sites {
            site.group.term = 1;
        }
        for site in [0, 0, 1, 1] {
            let process = Process {
                site,
                offset_ms: world.below(1 << 30),
                rate: 80 + world.below(41),
                paused_until: 0,
                stale_until: 0,
                view: world.sites[site].group.clone(),
                leases: Leases::default(),
                machine: Machine::new(id(site), policy),
            };
            world.processes.push(process);
        }
        world
    }

    /// Returns a pseudo-random number below `bound`, using SplitMix64.
    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    fn now(&self, process: usize) -> Duration {
        let process = &self.processes[process];
        Duration::from_millis(process.offset_ms + self.tick * TICK_MS * process.rate / 100)
    }

    /// Runs the simulation, and returns the number of takeovers.
    fn run(mut self) -> Result<usize, String> {
        while self.tick < FAULTY_TICKS + QUIET_TICKS {
            if self.tick < FAULTY_TICKS && self.below(50) == 0 {
                self.disturb();
            }
            self.advance()?;
            if self.tick > FAULTY_TICKS + 150 && self.has_settled() {
                return self.check_writes().map(|()| self.takeovers);
            }
        }
        let [one, other] = &self.sites;
        Err(format!("not settled: {:?}, {:?}", one.group, other.group))
    }

    fn advance(&mut self) -> Result<(), String> {
        self.tick += 1;
        self.deliver()?;
        for process in 0..self.processes.len() {
            self.work(process)?;
        }
        (0..2).try_for_each(|site| self.follow(site))
    }

    fn disturb(&mut self) {
        let site = self.below(2) as usize;
        let process = self.below(4) as usize;
        let until = self.tick + 10 + self.below(130);
        match self.below(16) {
            0 => self.sites[site].cut_until = until,
            1 => self.sites.iter_mut().for_each(|it| it.cut_until = until),
            2..=4 => {
                self.sites.iter_mut().for_each(|it| it.cut_until = until);
                self.sites[site].blind_until = until;
            }
            5 => self.sites[site].blind_until = until,
            6 => self.sites[site].stalled_until = until,
            7 => self.processes[process].paused_until = until,
            8 => self.processes[process].stale_until = until,
            9 => self.slow_until = until,
            12 => self.lose(site, Outage::Metadata, until),
            13 => self.lose(site, Outage::Log, until),
            14 => self.lose(site, Outage::Bucket, until),
            15 => self.lose(site, Outage::Login, until),
            _ if self.tick < self.sites[site].frozen_until => {}
            10 if self.mode == Mode::Forced => {
                let group = &self.sites[site].group;
                if group.primary != id(site) && group.phase == Phase::Active {
                    self.take_over(site, group.term + 1);
                }
            }
            _ => self.hand_over(site),
        }
    }

    /// A switchover. If the other site lacks something, its process ends in the middle.
    fn hand_over(&mut self, site: usize) {
        let ours = &self.sites[site];
        let theirs = &self.sites[1 - site];
        if !is_home(&ours.group, site) {
            return;
        }
        let has_all =
            ours.log == theirs.log && gives_lease(&theirs.group, ours.group.term, id(site));
        self.sites[site].group = if has_all {
            let fork = self.fork(site, 1 - site, ours.group.term + 1);
            forked(&ours.group, fork, Timestamp::ZERO)
        } else {
            in_phase(&ours.group, Phase::Held)
        };
    }

    fn fork(&self, at: usize, primary: usize, term: u64) -> Fork {
        Fork {
            term,
            positions: [(CHANNEL, Lsn(self.sites[at].log.len() as u64))].into(),
            primary: id(primary),
            revision: 0,
            is_planned: at != primary,
        }
    }

    fn take_over(&mut self, site: usize, term: u64) {
        let fork = self.fork(site, site, term);
        self.sites[site].group = forked(&self.sites[site].group, fork, Timestamp::ZERO);
        self.takeovers += 1;
    }

    fn send(&mut self, process: usize, message: Message) {
        let site = &self.sites[self.processes[process].site];
        let fails_until = match message {
            Message::Read | Message::Reading(_) | Message::Publish { .. } => site.blind_until,
            Message::Store(..) | Message::TakeOver { .. } => {
                self.processes[process].stale_until.max(site.frozen_until)
            }
            _ => site.cut_until,
        };
        if self.tick < fails_until {
            if let Message::Read = message {
                self.processes[process].machine.witnessed(None);
            }
            return;
        }
        let delay = if self.tick < self.slow_until && self.below(3) == 0 {
            self.below(80)
        } else {
            self.below(2)
        };
        self.messages.push((self.tick + delay, process, message));
    }

    /// Lets `site` learn the other site's group state. Returns false if a change had to be stored
    /// and could not be.
    fn hear(&mut self, site: usize, theirs: &Group) -> bool {
        self.tell(site, theirs.rank());
        match heard(id(site), &self.sites[site].group, theirs, self.policy) {
            Some(_) if self.tick < self.sites[site].frozen_until => return false,
            Some(next) => self.sites[site].group = next,
            None => {}
        }
        true
    }

    fn deliver(&mut self) -> Result<(), String> {
        for (at, process, message) in std::mem::take(&mut self.messages) {
            let is_reply = matches!(
                message,
                Message::Exchanged { .. } | Message::Confirmed { .. } | Message::Reading(_)
            );
            if at > self.tick || is_reply && self.tick < self.processes[process].paused_until {
                self.messages.push((at, process, message));
            } else {
                self.receive(process, message)?;
            }
        }
        Ok(())
    }

    fn receive(&mut self, process: usize, message: Message) -> Result<(), String> {
        let site = self.processes[process].site;
        let now = self.now(process);
        let other = 1 - site;
        match message {
            Message::Exchange { ours, asked } => {
                if self.tick < self.sites[site].refused_until {
                    self.send(process, Message::Refused(self.sites[other].group.rank()));
                    return Ok(());
                }
                if !self.hear(other, &ours) || self.tick < self.sites[other].unread_until {
                    return Ok(());
                }
                let theirs = self.sites[other].group.clone();
                let is_healthy = self.can_store(other) && !self.is_cut_off(other);
                self.send(
                    process,
                    Message::Exchanged {
                        ours,
                        theirs,
                        asked,
                        is_healthy,
                    },
                );
            }
            Message::Exchanged {
                ours,
                theirs,
                asked,
                is_healthy,
            } => {
                self.tell(site, theirs.rank());
                if self.tick >= self.processes[process].stale_until {
                    self.hear(site, &theirs);
                }
                let it = &mut self.processes[process];
                if is_home(&theirs, other) {
                    it.machine.primary_answered(now, is_healthy);
                } else if ours.failover.pairing != Pairing::Alone {
                    it.machine.partner_answered(now);
                    it.leases.reached(now);
                }
                if gives_lease(&theirs, ours.term, id(site)) {
                    if ours.failover.pairing != Pairing::Alone {
                        it.leases
                            .given(id(other), ours.term, asked + self.policy.lease());
                    }
                    if !self.can_store(site) {
                        return Ok(());
                    }
                    let records = self.sites[site].log.len();
                    let write = None;
                    self.send(
                        process,
                        Message::Confirm {
                            ours,
                            records,
                            write,
                        },
                    );
                }
            }
            Message::Confirm {
                ours,
                records,
                write,
            } => {
                let theirs = &self.sites[other];
                let answers = self.tick >= theirs.unread_until.max(self.sites[site].refused_until);
                if answers && theirs.group.term == ours.term && theirs.log.len() >= records {
                    self.send(process, Message::Confirmed { ours, write });
                }
            }
            Message::Confirmed { ours, write: None } => {
                let confirmation = Confirmation {
                    site: id(other),
                    generation: ours.failover.generation,
                    has_witness: self.policy.has_witness,
                };
                self.processes[process]
                    .machine
                    .confirmed(now, &ours, confirmation);
            }
            Message::Confirmed {
                ours,
                write: Some(write),
            } => {
                if self.processes[process]
                    .leases
                    .permit(&ours, self.policy, now)
                    != Permit::NotYet
                {
                    self.acknowledge(site, write, ours.term)?;
                }
            }
            Message::Read => self.send(process, Message::Reading(self.witness)),
            Message::Reading(reading) => {
                if let Some(value) = reading.value {
                    self.tell(site, (value.term, value.primary));
                }
                self.processes[process].machine.witnessed(Some(reading));
            }
            Message::Refused(rank) => self.tell(site, rank),
            Message::Checked(began, is_healthy) => {
                self.processes[process].machine.checked(began, is_healthy);
            }
            Message::Publish { over, value } => {
                if self.witness.version == over {
                    self.witness = Reading {
                        version: over + 1,
                        value: Some(value),
                    };
                }
                self.send(process, Message::Reading(self.witness));
            }
            Message::Store(generation, next) => {
                if self.sites[site].group.failover.generation == generation {
                    self.sites[site].group = *next;
                }
            }
            Message::TakeOver { generation, term } => {
                if self.sites[site].group.failover.generation == generation {
                    self.take_over(site, term);
                }
            }
        }
        Ok(())
    }

    fn work(&mut self, process: usize) -> Result<(), String> {
        let tick = self.tick;
        let now = self.now(process);
        let policy = self.policy;
        let it = &mut self.processes[process];
        let site = it.site;
        if tick < it.paused_until {
            return Ok(());
        }
        if tick >= it.stale_until {
            let stored = &self.sites[site].group;
            if it.view.failover.generation != stored.failover.generation {
                it.view = stored.clone();
            }
            it.leases.read(id(site), stored, now, policy);
        }
        let generation = it.view.failover.generation;
        let message = it.machine.step(now, &it.view).map(|action| match action {
            Action::Store(next) => Message::Store(generation, next),
            Action::Publish { over, value } => Message::Publish { over, value },
            Action::TakeOver { term } => Message::TakeOver { generation, term },
        });
        if let Some(message) = message {
            self.send(process, message);
        }
        if (tick + process as u64).is_multiple_of(4) {
            let ours = self.processes[process].view.clone();
            self.send(process, Message::Exchange { ours, asked: now });
            self.check_health(process);
        }
        if policy.has_witness && (tick + process as u64).is_multiple_of(10) {
            self.send(process, Message::Read);
        }
        self.write(process)
    }

    fn write(&mut self, process: usize) -> Result<(), String> {
        let it = &self.processes[process];
        let site = it.site;
        let term = it.view.term;
        let stored = &self.sites[site].group;
        // A switchover and a salvage wait until the owners of the channels have stopped writing.
        let has_stopped =
            stored.phase == Phase::Held || stored.term != term && stored.phase != Phase::Fenced;
        if !is_home(&it.view, site) || it.view.phase == Phase::Held || has_stopped {
            return Ok(());
        }
        let permit = it.leases.permit(&it.view, self.policy, self.now(process));
        if permit == Permit::NotYet || self.tick < self.sites[site].crippled_until {
            return Ok(());
        }
        let write = self.tick * 4 + process as u64;
        self.sites[site].log.push(write);
        if permit == Permit::Now {
            return self.acknowledge(site, write, term);
        }
        let message = Message::Confirm {
            ours: it.view.clone(),
            records: self.sites[site].log.len(),
            write: Some(write),
        };
        self.send(process, message);
        Ok(())
    }

    fn acknowledge(&mut self, site: usize, write: u64, term: u64) -> Result<(), String> {
        if self.sites[site].told > (term, id(site)) {
            return Err(format!(
                "site {site} acknowledges in term {term}, and knows a later one"
            ));
        }
        self.acknowledged.push(write);
        if term >= self.newest.0 {
            self.newest = (term, self.tick);
            return Ok(());
        }
        // After a switchover, the answer for a write that was handed over may still be on its way.
        let mut forks = self.sites.iter().flat_map(|site| &site.group.forks);
        let was_handed_over = forks.any(|fork| fork.term == term + 1 && fork.is_planned);
        if was_handed_over || self.mode == Mode::Forced {
            return Ok(());
        }
        let newest = self.newest.0;
        let tick = self.tick;
        Err(format!(
            "two sites acknowledge: terms {term} and {newest}, at tick {tick}"
        ))
    }

    /// Simulates one step of following, salvage or seeding at `site`.
    fn follow(&mut self, site: usize) -> Result<(), String> {
        let [ours, theirs] = self.sites.get_disjoint_mut([site, 1 - site]).unwrap();
        let is_frozen = self.tick < ours.frozen_until && ours.group.phase != Phase::Active;
        if is_frozen || self.tick < ours.crippled_until {
            return Ok(());
        }
        if let Some(diverged) = &ours.group.failover.diverged {
            self.salvage
                .extend(ours.log.drain(diverged.positions[&CHANNEL].0 as usize..));
            ours.group = salvaged(&ours.group);
        }
        let is_cut = self.tick
            < ours
                .cut_until
                .max(ours.stalled_until)
                .max(ours.refused_until);
        if is_cut || !is_home(&theirs.group, 1 - site) || theirs.group.term != ours.group.term {
            return Ok(());
        }
        if ours.group.phase == Phase::Seeding {
            ours.log.clear();
            ours.group = in_phase(&ours.group, Phase::Active);
        }
        if ours.group.phase == Phase::Active {
            let have = ours.log.len();
            if have > 0 && ours.log.last() != theirs.log.get(have - 1) {
                return Err(format!(
                    "site {site} follows a log that differs from its own"
                ));
            }
            ours.log.extend(&theirs.log[have..]);
        }
        Ok(())
    }

    fn has_settled(&self) -> bool {
        let [one, other] = &self.sites;
        let primary = &self.sites[one.group.primary.0 as usize].group;
        let is_paired = primary.failover.pairing == Pairing::Paired
            && self.witness.value.is_some_and(|it| it.successor.is_some());
        [one, other]
            .iter()
            .all(|site| site.group.phase == Phase::Active)
            && (one.group.term, one.group.primary) == (other.group.term, other.group.primary)
            && one.log == other.log
            && self.newest == (primary.term, self.tick)
            && (is_paired || self.mode == Mode::Forced)
    }

    fn check_writes(&self) -> Result<(), String> {
        // A log is in the order of the writes.
        let is_lost = |write: &&u64| {
            let is_salvaged = self.mode != Mode::Synchronous && self.salvage.contains(write);
            self.sites[0].log.binary_search(write).is_err() && !is_salvaged
        };
        match self.acknowledged.iter().find(is_lost) {
            Some(write) => Err(format!("the write of tick {} is lost", write / 4)),
            None => Ok(()),
        }
    }
}
