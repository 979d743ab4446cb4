//! Causes the faults, and then a time without faults in which everything must work again.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use holdfast_disk::{Disk, Faults as DiskFaults, SimDisk};
use holdfast_journal::stored_identity;
use holdfast_wal_protocol::StorageId;
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use turmoil::Sim;

use crate::{
    checker::Checker,
    device::{DIR, healthy},
    faults::Faults,
    meta::{Link, SimMetaStore},
    node::SimNode,
    objects::SimObjectStore,
};

/// Time between two rounds.
const STEP: Duration = Duration::from_millis(20);
/// Probability per round that the disk that may lose data is copied.
const SNAPSHOT: f64 = 0.04;

/// A fault that a disk has for a while.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DiskFault {
    Errors,
    Full,
    Lies,
}

/// Causes and ends faults.
pub(crate) struct Nemesis {
    rng: StdRng,
    faults: Faults,
    nodes: Vec<SimNode>,
    /// Names of the processes that write or read.
    processes: Vec<Arc<str>>,
    meta: SimMetaStore,
    objects: SimObjectStore,
    checker: Checker,
    next: Duration,
    faults_are_over: bool,
    /// Links on which nothing arrives, as (from, to). The metadata store is the last host.
    blocked: BTreeSet<(usize, usize)>,
    /// Links on which everything is held back, with the time when that ends.
    held: BTreeMap<(usize, usize), Duration>,
    slow: BTreeMap<(usize, usize), Duration>,
    failing_disks: BTreeMap<usize, (DiskFault, Duration)>,
    /// Hosts that are down, with the time when they start again.
    down: BTreeMap<usize, Duration>,
    storages: u8,
    /// A node that stays down.
    kept_down: Option<usize>,
}

impl Nemesis {
    pub(crate) fn new(
        rng: StdRng,
        faults: Faults,
        nodes: Vec<SimNode>,
        processes: Vec<Arc<str>>,
        (meta, objects, checker): (SimMetaStore, SimObjectStore, Checker),
    ) -> Self {
        Self {
            rng,
            faults,
            nodes,
            processes,
            meta,
            objects,
            checker,
            next: Duration::ZERO,
            faults_are_over: false,
            blocked: BTreeSet::new(),
            held: BTreeMap::new(),
            slow: BTreeMap::new(),
            failing_disks: BTreeMap::new(),
            down: BTreeMap::new(),
            storages: 100,
            kept_down: None,
        }
    }

    /// Number of hosts without the metadata store: nodes, then processes.
    fn hosts(&self) -> usize {
        self.nodes.len() + self.processes.len()
    }

    fn name(&self, host: usize) -> &Arc<str> {
        match self.nodes.get(host) {
            Some(node) => &node.name,
            None => &self.processes[host - self.nodes.len()],
        }
    }

    fn hit(&mut self, probability: f64) -> bool {
        let hit = probability > 0.0 && self.rng.random_bool(probability);
        if hit {
            self.checker.count(|counts| counts.faults += 1);
        }
        hit
    }

    fn millis(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.rng.random_range(low..high))
    }

    /// Called after every step of the simulation.
    pub(crate) fn step(&mut self, sim: &mut Sim<'_>) {
        let now = sim.elapsed();
        if now < self.next {
            return;
        }
        self.next = now + STEP;
        self.end_due_faults(sim, now);
        if self.faults_are_over {
            return;
        }
        let faults = self.faults.clone();
        let node = self.rng.random_range(0..self.nodes.len());
        let process = self.nodes.len() + self.rng.random_range(0..self.processes.len());
        if self.hit(faults.node_crash) {
            self.crash(sim, node, now);
        }
        if self.hit(faults.process_crash) {
            self.crash(sim, process, now);
        }
        if self.hit(faults.zone_crash) {
            let zone = self.nodes[node].zone.clone();
            for n in 0..self.nodes.len() {
                if self.nodes[n].zone == zone {
                    self.crash(sim, n, now);
                }
            }
            self.crash(sim, process, now);
        }
        if self.hit(faults.partition) {
            self.partition(sim);
        }
        if self.rng.random_bool(faults.repair) && !self.blocked.is_empty() {
            self.repair(sim);
        }
        if self.hit(faults.hold) {
            let until = now + self.millis(50, 3_000);
            self.hold(sim, until);
        }
        if self.hit(faults.slow_link) {
            let latency = self.millis(5, 1_500);
            let until = now + self.millis(100, 4_000);
            self.slow(sim, latency, until);
        }
        if self.hit(faults.disk_stall) {
            let until = now + self.millis(50, 4_000);
            self.checker
                .note(format_args!("{} has a slow disk", self.name(node)));
            self.nodes[node].disk_speed.stall_until(until);
        }
        self.fail_disk(node, now);
        if self.hit(faults.meta_outage) {
            let until = now + self.millis(100, 3_000);
            self.checker
                .note(format_args!("the metadata store is unavailable"));
            self.meta.unavailable_until(until);
        }
        if self.hit(faults.store_outage) {
            let until = now + self.millis(100, 5_000);
            self.checker
                .note(format_args!("object storage is unavailable"));
            self.objects.unavailable_until(until);
        }
        if self.rng.random_bool(SNAPSHOT) {
            self.snapshot();
        }
    }

    /// Ends the faults whose time is over.
    fn end_due_faults(&mut self, sim: &mut Sim<'_>, now: Duration) {
        let up: Vec<usize> = due(&mut self.down, now);
        for host in up {
            self.checker
                .note(format_args!("{} starts", self.name(host)));
            sim.bounce(&**self.name(host));
        }
        for link in due(&mut self.held, now) {
            sim.release(&**self.name(link.0), &**self.name(link.1));
            self.block_again(sim, link);
        }
        for (a, b) in due(&mut self.slow, now) {
            let usual = self.faults.latency_max;
            sim.set_link_max_message_latency(&**self.name(a), &**self.name(b), usual);
        }
        let well: Vec<usize> = self
            .failing_disks
            .iter()
            .filter(|(_, (_, until))| *until <= now)
            .map(|(n, _)| *n)
            .collect();
        for n in well {
            self.failing_disks.remove(&n);
            let state = &mut *self.nodes[n].state.lock();
            state.is_failing = false;
            state.disk.set_faults(healthy());
            state.disk.set_free(None);
        }
        for n in 0..self.nodes.len() {
            let (failed, could_not_start, has_lost_data) = {
                let state = self.nodes[n].state.lock();
                let failed = state.opened.as_ref().is_some_and(|o| o.has_failed());
                (
                    failed,
                    state.could_not_start && !state.is_failing,
                    state.has_lost_data,
                )
            };
            let up = !self.down.contains_key(&n) && self.kept_down != Some(n);
            if up && could_not_start {
                if has_lost_data {
                    self.replace_disk(n);
                }
                self.nodes[n].state.lock().could_not_start = false;
                sim.bounce(&*self.nodes[n].name);
            } else if up && failed && (self.faults_are_over || self.rng.random_bool(0.02)) {
                // An operator restarts a node whose disk has failed.
                self.crash(sim, n, now);
            }
        }
    }

    fn crash(&mut self, sim: &mut Sim<'_>, host: usize, now: Duration) {
        if self.down.contains_key(&host) || self.kept_down == Some(host) {
            return;
        }
        let power = self.rng.random_bool(self.faults.power);
        self.checker.count(|counts| counts.crashes += 1);
        self.checker.note(format_args!(
            "{} crashes{}",
            self.name(host),
            if power { ", with its machine" } else { "" }
        ));
        if power {
            // The power fails before anything can be sent.
            for other in (0..self.hosts()).filter(|other| *other != host) {
                sim.partition_oneway(&**self.name(host), &**self.name(other));
            }
        }
        sim.crash(&**self.name(host));
        if power {
            for other in (0..self.hosts()).filter(|other| *other != host) {
                sim.repair_oneway(&**self.name(host), &**self.name(other));
                self.block_again(sim, (host, other));
            }
        }
        if host < self.nodes.len() {
            self.crash_disk(host, power);
        }
        let most = u64::try_from(self.faults.restart_max.as_millis()).unwrap_or(u64::MAX);
        let until = now + self.millis(1, most.max(2));
        self.down.insert(host, until);
    }

    /// What a crash does to the disk of a node.
    fn crash_disk(&mut self, n: usize, power: bool) {
        self.failing_disks.remove(&n);
        let may_lose_data = {
            let state = &mut *self.nodes[n].state.lock();
            if let Some(opened) = state.opened.take() {
                state.image = opened.image().unwrap_or_default();
                opened.crash(&state.disk, power, &mut self.rng);
            } else if power {
                state.disk.cut_power();
            }
            state.disk.set_faults(healthy());
            state.disk.set_free(None);
            state.is_failing = false;
            state.could_not_start = false;
            state.may_lose_data
        };
        if may_lose_data {
            self.lose_data(n);
        }
    }

    /// Loses data on the one disk that may lose some, with the probabilities of the seed.
    fn lose_data(&mut self, n: usize) {
        if self.faults_are_over && !self.nodes[n].state.lock().has_lost_data {
            return;
        }
        let faults = self.faults.clone();
        if self.nodes[n].state.lock().has_lost_data || self.hit(faults.wipe) {
            self.replace_disk(n);
        } else if self.hit(faults.restore) {
            self.restore_old_copy(n);
        } else if self.hit(faults.rot) {
            let state = &mut *self.nodes[n].state.lock();
            if rot(&state.disk, &mut self.rng) {
                state.has_lost_data = true;
                self.checker.note(format_args!(
                    "{}: data rots on its disk",
                    self.nodes[n].name
                ));
                self.checker.count(|counts| counts.losses += 1);
            }
        }
    }

    /// Replaces the disk by an old copy, if that is older than what the metadata store has
    /// recorded.
    fn restore_old_copy(&mut self, n: usize) {
        let node = &self.nodes[n];
        let known = self.meta.generation(&node.name);
        let state = &mut *node.state.lock();
        let old = state.snapshot.take();
        let Some((old, _)) = old.filter(|(_, generation)| *generation < known) else {
            return;
        };
        old.set_faults(healthy());
        state.disk = old;
        state.has_lost_data = true;
        self.checker
            .note(format_args!("{} gets an old copy of its disk", node.name));
        self.checker.count(|counts| counts.losses += 1);
    }

    fn replace_disk(&mut self, n: usize) {
        self.storages += 1;
        let storage = StorageId([self.storages; 16]);
        self.nodes[n].replace_disk(storage, self.rng.random());
        self.checker
            .note(format_args!("{} gets a new disk", self.nodes[n].name));
        self.checker.count(|counts| counts.losses += 1);
    }

    fn snapshot(&mut self) {
        for node in &self.nodes {
            let state = &mut *node.state.lock();
            let stored = stored_identity(&state.disk, Path::new(DIR));
            if let Ok(Some(stored)) = stored
                && state.may_lose_data
                && !state.has_lost_data
            {
                let image = state.disk.image(self.rng.random());
                state.snapshot = Some((image, stored.generation));
            }
        }
    }

    /// Makes a disk fail, be full, or lie for a while.
    fn fail_disk(&mut self, n: usize, now: Duration) {
        let faults = self.faults.clone();
        let until = now + self.millis(20, 2_000);
        let running = !self.down.contains_key(&n) && !self.failing_disks.contains_key(&n);
        if !running {
            return;
        }
        let may_lose_data = self.nodes[n].state.lock().may_lose_data;
        let disk_fault = if self.hit(faults.disk_error) {
            DiskFault::Errors
        } else if self.hit(faults.disk_full) {
            DiskFault::Full
        } else if may_lose_data && self.hit(faults.lie) {
            DiskFault::Lies
        } else {
            return;
        };
        let free = self.rng.random_range(0..600 << 10);
        let state = &mut *self.nodes[n].state.lock();
        state.is_failing = true;
        match disk_fault {
            DiskFault::Errors => state.disk.set_faults(DiskFaults {
                failed_write: 0.1,
                failed_sync: 0.1,
                failed_read: 0.1,
                ..healthy()
            }),
            DiskFault::Full => state.disk.set_free(Some(free)),
            DiskFault::Lies => {
                state.has_lost_data = true;
                self.checker.count(|counts| counts.losses += 1);
                state.disk.set_faults(DiskFaults {
                    misdirected_write: 0.1,
                    lost_write: 0.1,
                    ..healthy()
                });
            }
        }
        let what = match disk_fault {
            DiskFault::Errors => "fails",
            DiskFault::Full => "is full",
            DiskFault::Lies => "lies",
        };
        self.checker
            .note(format_args!("the disk of {} {what}", self.nodes[n].name));
        self.failing_disks.insert(n, (disk_fault, until));
    }

    fn partition(&mut self, sim: &mut Sim<'_>) {
        let hosts = self.hosts() + 1;
        let host = self.rng.random_range(0..hosts);
        let others = (0..hosts).filter(|other| *other != host);
        let links: Vec<(usize, usize)> = match self.rng.random_range(0..4) {
            // One direction between two hosts.
            0 => vec![(host, self.rng.random_range(0..hosts))],
            // One host, one direction.
            1 => {
                let out = self.rng.random_bool(0.5);
                others
                    .map(|o| if out { (host, o) } else { (o, host) })
                    .collect()
            }
            // One host, both directions.
            2 => others.flat_map(|o| [(host, o), (o, host)]).collect(),
            // Two halves.
            _ => {
                let side: u64 = self.rng.random();
                let apart = |a: usize, b: usize| (side >> a & 1) != (side >> b & 1);
                (0..hosts)
                    .flat_map(|a| (0..hosts).map(move |b| (a, b)))
                    .filter(|(a, b)| apart(*a, *b))
                    .collect()
            }
        };
        for link in links.into_iter().filter(|(a, b)| a != b) {
            if self.blocked.insert(link) {
                let held = [link, (link.1, link.0)].into_iter();
                for held in held
                    .filter(|link| self.held.remove(link).is_some())
                    .collect::<Vec<_>>()
                {
                    sim.release(&**self.name(held.0), &**self.name(held.1));
                }
                self.block_again(sim, link);
            }
        }
        self.link_meta();
        self.checker
            .note(format_args!("nothing arrives on {:?}", self.blocked));
    }

    /// Blocks a link again if it should be: ending another fault may have opened it.
    fn block_again(&self, sim: &Sim<'_>, link: (usize, usize)) {
        let meta = self.hosts();
        if link.0 == meta || link.1 == meta {
            return;
        }
        for (a, b) in [link, (link.1, link.0)] {
            if self.blocked.contains(&(a, b)) {
                sim.partition_oneway(&**self.name(a), &**self.name(b));
            }
        }
    }

    fn repair(&mut self, sim: &Sim<'_>) {
        let meta = self.hosts();
        for (a, b) in std::mem::take(&mut self.blocked) {
            if a != meta && b != meta {
                sim.repair_oneway(&**self.name(a), &**self.name(b));
            }
        }
        self.link_meta();
        self.checker.note(format_args!("all links work"));
    }

    fn link_meta(&self) {
        let meta = self.hosts();
        for host in 0..meta {
            let link = Link {
                loses_requests: self.blocked.contains(&(host, meta)),
                loses_answers: self.blocked.contains(&(meta, host)),
            };
            self.meta.set_link(self.name(host), link);
        }
    }

    fn pair(&mut self) -> Option<(usize, usize)> {
        let hosts: Vec<usize> = (0..self.hosts()).collect();
        let pair: Vec<&usize> = hosts.sample(&mut self.rng, 2).collect();
        let link = (*pair[0], *pair[1]);
        let taken =
            |link: &(usize, usize)| self.blocked.contains(link) || self.held.contains_key(link);
        (![link, (link.1, link.0)].iter().any(taken)).then_some(link)
    }

    /// Holds back everything between two hosts.
    fn hold(&mut self, sim: &Sim<'_>, until: Duration) {
        let Some(link) = self.pair() else { return };
        self.checker
            .note(format_args!("everything is held back on {link:?}"));
        sim.hold(&**self.name(link.0), &**self.name(link.1));
        self.held.insert(link, until);
    }

    fn slow(&mut self, sim: &Sim<'_>, latency: Duration, until: Duration) {
        let Some(link) = self.pair() else { return };
        self.checker
            .note(format_args!("up to {latency:?} delay on {link:?}"));
        sim.set_link_max_message_latency(&**self.name(link.0), &**self.name(link.1), latency);
        self.slow.insert(link, until);
    }

    /// Ends all faults. Every node works again, except one if the rest is enough.
    pub(crate) fn end_all_faults(&mut self, sim: &mut Sim<'_>) {
        self.checker.note(format_args!("the faults end"));
        self.faults_are_over = true;
        self.checker.end_of_faults();
        self.meta.end_faults();
        self.objects.end_faults();
        self.repair(sim);
        let end = Duration::MAX;
        for link in due(&mut self.held, end) {
            sim.release(&**self.name(link.0), &**self.name(link.1));
        }
        for (a, b) in due(&mut self.slow, end) {
            let usual = self.faults.latency_max;
            sim.set_link_max_message_latency(&**self.name(a), &**self.name(b), usual);
        }
        let now = sim.elapsed();
        for n in 0..self.nodes.len() {
            self.nodes[n].disk_speed.stall_until(Duration::ZERO);
            let has_lost_data = self.nodes[n].state.lock().has_lost_data;
            if has_lost_data {
                self.crash(sim, n, now);
            }
        }
        for (_, until) in self.failing_disks.values_mut() {
            *until = now;
        }
        for until in self.down.values_mut() {
            *until = now;
        }
        let lost = self.checker.counts().losses > 0;
        let spare = self.nodes.len() > 4 && !lost;
        if spare && self.rng.random_bool(0.5) {
            let n = self.rng.random_range(0..self.nodes.len());
            self.crash(sim, n, now);
            self.down.remove(&n);
            self.kept_down = Some(n);
        }
    }
}

/// Removes and returns the entries whose time has come.
fn due<K: Copy + Ord>(until: &mut BTreeMap<K, Duration>, now: Duration) -> Vec<K> {
    let ended = until.iter().filter(|(_, end)| **end <= now);
    let ended: Vec<K> = ended.map(|(key, _)| *key).collect();
    for key in &ended {
        until.remove(key);
    }
    ended
}

/// Flips one bit of a file, or loses a sector. False if there is no file.
fn rot(disk: &SimDisk, rng: &mut StdRng) -> bool {
    let written = |bytes: &[u8]| bytes.iter().rposition(|b| *b != 0).map_or(0, |at| at + 1);
    let files: Vec<(PathBuf, usize)> = disk
        .durable_files()
        .into_iter()
        .map(|(path, bytes)| (path, written(&bytes)))
        // A file that was just deleted comes back only after a power failure.
        .filter(|(path, len)| *len > 0 && disk.open(path).is_ok())
        .collect();
    let Some((path, len)) = files.choose(rng) else {
        return false;
    };
    // Usually near the end of what was written.
    let near = if rng.random_bool(0.7) {
        (*len).min(8 << 10)
    } else {
        *len
    };
    let at = len - 1 - rng.random_range(0..near);
    let sector = rng.random_bool(0.2);
    let bit = 1_u8 << rng.random_range(0..8);
    disk.damage(path, |bytes| {
        if sector {
            let begin = at / 512 * 512;
            let end = (begin + 512).min(bytes.len());
            bytes[begin..end].fill(0);
        } else {
            bytes[at] ^= bit;
        }
    });
    true
}
