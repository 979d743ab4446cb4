//! Injects faults one after the other, in an order that a seed decides, and checks that the logs
//! recover from each.

use std::{
    collections::BTreeMap,
    fmt,
    ops::Range,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::Context;
use clap::ValueEnum;
use holdfast_quorum_wal::{QuorumWal, TcpConnect};
use holdfast_types::Lsn;
use holdfast_wal::Wal;
use rand::{RngExt, rngs::StdRng, seq::SliceRandom};
use tokio::time::{Instant, sleep};

use super::{cluster::LogCluster, history::Violation, load::Log};
use crate::{
    disk::SmallDisk,
    network::{Cut, CutFrom},
    redundancy::{logs_on_lost_disks, missing_copies},
    violations::Violations,
};

/// Within this time a log must accept appends again, provided that two of three log-nodes and etcd
/// are up.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(45);
/// Maximum time to wait for full redundancy before a fault that destroys a copy is skipped.
const REDUNDANCY_TIMEOUT: Duration = Duration::from_secs(90);
/// Time between two checks of a condition.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// Number of bytes that are damaged in a journal.
const FLIPS: usize = 64;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum FaultKind {
    /// `kill -9` of a node, then a restart.
    Kill,
    /// `kill -9` of all nodes at once.
    KillAll,
    /// SIGSTOP of a node for up to ten seconds.
    Pause,
    /// A node can neither receive nor send.
    CutBoth,
    /// A node can send but not receive.
    CutIn,
    /// A node can receive but not send.
    CutOut,
    /// A node's disk is full.
    Full,
    /// A node is killed, bits of its journal are flipped, and it restarts. Later it gets a new
    /// disk.
    Flip,
    /// A node restarts with an empty disk.
    Wipe,
    /// A log is taken over while its writer still appends.
    TakeOver,
    /// A writer disappears, and two others open the log at the same time.
    Race,
    /// etcd is paused.
    EtcdPause,
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "kill -9",
            Self::KillAll => "kill -9 of all",
            Self::Pause => "SIGSTOP",
            Self::CutBoth => "partition",
            Self::CutIn => "partition, deaf",
            Self::CutOut => "partition, mute",
            Self::Full => "full disk",
            Self::Flip => "flipped bits",
            Self::Wipe => "wiped disk",
            Self::TakeOver => "take-over",
            Self::Race => "racing take-overs",
            Self::EtcdPause => "etcd stopped",
        })
    }
}

/// Effects of one kind of fault.
#[derive(Clone, Copy, Debug, Default)]
pub struct Effect {
    /// How often the fault was injected.
    pub count: u64,
    /// Longest time without an acknowledgement in any log, from the start of the fault until all
    /// logs had recovered.
    pub gap_max: Duration,
    /// The longest time without an acknowledgement in each injection, summed over all injections.
    pub gap_sum: Duration,
    /// Longest time from the end of the fault until all logs accepted appends.
    pub recovery_max: Duration,
}

/// Injects faults into a cluster.
pub struct Nemesis {
    /// The cluster.
    pub cluster: LogCluster,
    /// The cluster's logs, which are under load.
    pub logs: Vec<Arc<Log>>,
    /// Effects so far, by kind of fault.
    pub effects: BTreeMap<FaultKind, Effect>,
    /// Number of faults that were skipped because copies were missing.
    pub skipped: u64,
    /// Violations found so far.
    pub violations: Violations<Violation>,
    wal: Arc<QuorumWal>,
    rng: StdRng,
    only: Vec<FaultKind>,
    deck: Vec<FaultKind>,
}

impl Nemesis {
    /// Creates a nemesis for a healthy cluster. It trims logs through `wal`. It injects the faults
    /// of `only`, or all possible ones if that is empty.
    #[must_use]
    pub fn new(
        cluster: LogCluster,
        logs: Vec<Arc<Log>>,
        wal: Arc<QuorumWal>,
        rng: StdRng,
        only: Vec<FaultKind>,
    ) -> Self {
        Self {
            cluster,
            logs,
            effects: BTreeMap::new(),
            skipped: 0,
            violations: Violations::default(),
            wal,
            rng,
            only,
            deck: Vec::new(),
        }
    }

    /// Injects one fault and waits until the logs have recovered.
    ///
    /// # Errors
    /// The drill itself fails: a process cannot be started, or the metadata cannot be read.
    pub async fn strike(&mut self) -> anyhow::Result<()> {
        let kind = self.draw();
        let nodes = self.cluster.nodes();
        let node = match kind {
            FaultKind::Full => nodes.iter().position(|n| n.disk.is_some()),
            _ => Some(self.rng.random_range(0..nodes.len())),
        };
        let Some(node) = node else { return Ok(()) };
        if matches!(kind, FaultKind::Wipe | FaultKind::Flip)
            && !self.is_redundant_without(node).await?
        {
            self.skipped += 1;
            return Ok(());
        }
        tracing::info!(%kind, node, "fault");
        self.logs.iter().for_each(|log| log.reset_gap());
        let ended = self.inject(kind, node).await?;
        let recovery = self.accepted_since(ended, kind, "after").await;
        let gap = self.logs.iter().map(|log| log.longest_gap()).max();
        let gap = gap.unwrap_or_default();
        tracing::info!(%kind, node, ?gap, ?recovery, "over");
        let effect = self.effects.entry(kind).or_default();
        effect.count += 1;
        effect.gap_max = effect.gap_max.max(gap);
        effect.gap_sum += gap;
        effect.recovery_max = effect.recovery_max.max(recovery);
        self.restart_exited(kind).await?;
        if matches!(kind, FaultKind::Wipe | FaultKind::Flip) {
            self.wait_until_off_lost_disk(kind).await?;
        }
        self.wait_random(0.2..1.5).await;
        Ok(())
    }

    /// Reports log-nodes that exited on their own, and restarts them.
    async fn restart_exited(&mut self, kind: FaultKind) -> anyhow::Result<()> {
        for node in 0..self.cluster.nodes().len() {
            let ended = self.cluster.nodes_mut()[node].process.unexpected_exit()?;
            if let Some(ended) = ended {
                let text = format!("after {kind}: {ended}");
                self.violations.add(Violation::Crashed, &text);
                self.cluster.start_node(node).await?;
            }
        }
        Ok(())
    }

    /// Waits until no writer depends on the destroyed disk, so that the next fault does not destroy
    /// a second copy.
    async fn wait_until_off_lost_disk(&mut self, kind: FaultKind) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let logs = logs_on_lost_disks(self.cluster.store()).await?;
            if logs.is_empty() {
                return Ok(());
            }
            if began.elapsed() > RECOVERY_TIMEOUT {
                let text = format!("after {kind}: logs {logs:?} still use a lost disk");
                self.violations.add(Violation::Stalled, &text);
                return Ok(());
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Draws the next fault from a shuffled deck: every kind comes once before any repeats.
    fn draw(&mut self) -> FaultKind {
        if self.deck.is_empty() {
            self.deck = vec![
                FaultKind::Kill,
                FaultKind::Kill,
                FaultKind::KillAll,
                FaultKind::Pause,
                FaultKind::Pause,
                FaultKind::Flip,
                FaultKind::Wipe,
                FaultKind::TakeOver,
                FaultKind::Race,
                FaultKind::EtcdPause,
            ];
            if self.cluster.nodes().iter().any(|n| n.disk.is_some()) {
                self.deck.push(FaultKind::Full);
            }
            if self.cluster.nodes().iter().any(|n| n.namespace.is_some()) {
                let cuts = [FaultKind::CutBoth, FaultKind::CutIn, FaultKind::CutOut];
                self.deck.extend(cuts);
            }
            if !self.only.is_empty() {
                self.deck.clone_from(&self.only);
            }
            self.deck.shuffle(&mut self.rng);
        }
        self.deck.pop().expect("it was just filled")
    }

    /// Injects a fault and ends it. Returns the time when it ended.
    async fn inject(&mut self, kind: FaultKind, node: usize) -> anyhow::Result<Instant> {
        match kind {
            FaultKind::Kill => {
                self.cluster.nodes_mut()[node].process.kill().await?;
                self.wait_during_fault(kind, 0.0..6.0).await;
                self.cluster.start_node(node).await?;
            }
            FaultKind::KillAll => {
                for node in self.cluster.nodes_mut() {
                    node.process.kill().await?;
                }
                self.take_over_sometimes();
                self.wait_random(0.0..2.0).await;
                for node in 0..self.cluster.nodes().len() {
                    self.cluster.start_node(node).await?;
                }
            }
            FaultKind::Pause => {
                self.cluster.nodes()[node].process.pause()?;
                self.wait_during_fault(kind, 0.1..10.0).await;
                self.cluster.nodes()[node].process.resume()?;
            }
            FaultKind::CutBoth => self.cut(kind, node, Cut::Both).await?,
            FaultKind::CutIn => self.cut(kind, node, Cut::In).await?,
            FaultKind::CutOut => self.cut(kind, node, Cut::Out).await?,
            FaultKind::Full => {
                let spare_bytes = self.rng.random_range(0..4 << 20);
                self.small_disk(node)?.fill(spare_bytes)?;
                self.wait_during_fault(kind, 2.0..10.0).await;
                self.small_disk(node)?.remove_filler()?;
            }
            FaultKind::Flip => self.damage_journal(kind, node).await?,
            FaultKind::Wipe => self.new_disk(node).await?,
            FaultKind::TakeOver => {
                let opens = self.opens();
                self.take_over();
                self.opened_since(opens, kind).await;
            }
            FaultKind::Race => {
                let opens = self.opens();
                let log = &self.logs[self.rng.random_range(0..self.logs.len())];
                log.abandon();
                log.tell_to_open(0);
                log.tell_to_open(1);
                self.opened_since(opens, kind).await;
            }
            FaultKind::EtcdPause => {
                self.cluster.etcd().pause()?;
                self.take_over_sometimes();
                self.wait_random(0.5..8.0).await;
                self.cluster.etcd().resume()?;
            }
        }
        Ok(Instant::now())
    }

    fn small_disk(&self, node: usize) -> anyhow::Result<&SmallDisk> {
        let disk = self.cluster.nodes()[node].disk.as_deref();
        disk.context("the node has no disk of its own")
    }

    async fn cut(&mut self, kind: FaultKind, node: usize, cut: Cut) -> anyhow::Result<()> {
        if let Some(network) = &self.cluster.nodes()[node].namespace {
            network.cut(cut, CutFrom::All)?;
        }
        self.wait_during_fault(kind, 0.5..10.0).await;
        if let Some(network) = &self.cluster.nodes()[node].namespace {
            network.restore()?;
        }
        Ok(())
    }

    async fn damage_journal(&mut self, kind: FaultKind, node: usize) -> anyhow::Result<()> {
        self.cluster.nodes_mut()[node].process.kill().await?;
        self.cluster.nodes()[node].flip_journal_bits(&mut self.rng, FLIPS)?;
        if let Err(error) = self.cluster.start_node(node).await {
            // The log-node may refuse to start if it reports why.
            let error = format!("{error:#}");
            tracing::info!(error, "a damaged node does not start");
        }
        self.wait_during_fault(kind, 2.0..8.0).await;
        self.new_disk(node).await
    }

    async fn new_disk(&mut self, node: usize) -> anyhow::Result<()> {
        let member = &mut self.cluster.nodes_mut()[node];
        member.process.kill().await?;
        member.wipe()?;
        self.cluster.start_node(node).await
    }

    /// Waits while one node is faulty, and checks that the logs still accept appends.
    async fn wait_during_fault(&mut self, kind: FaultKind, seconds: Range<f64>) {
        let began = Instant::now();
        self.take_over_sometimes();
        self.wait_random(seconds).await;
        self.accepted_since(began, kind, "during").await;
    }

    async fn wait_random(&mut self, seconds: Range<f64>) {
        let seconds = self.rng.random_range(seconds);
        sleep(Duration::from_secs_f64(seconds)).await;
    }

    fn take_over_sometimes(&mut self) {
        if self.rng.random_bool(0.5) {
            self.take_over();
        }
    }

    fn take_over(&mut self) {
        let log = self.rng.random_range(0..self.logs.len());
        self.logs[log].take_over();
    }

    fn opens(&self) -> u64 {
        let opens = self
            .logs
            .iter()
            .map(|log| log.opens.load(Ordering::Relaxed));
        opens.sum()
    }

    /// Waits until a log has been opened again.
    async fn opened_since(&mut self, opens: u64, kind: FaultKind) {
        let began = Instant::now();
        while self.opens() == opens {
            if began.elapsed() > RECOVERY_TIMEOUT {
                let text = format!("{kind}: no log was opened");
                return self.violations.add(Violation::Stalled, &text);
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Waits until every log has acknowledged an append that started after `moment`. Returns how
    /// long that took.
    async fn accepted_since(&mut self, moment: Instant, kind: FaultKind, when: &str) -> Duration {
        let began = Instant::now();
        loop {
            let waiting = self.logs.iter().filter(|l| !l.accepts_since(moment));
            let waiting: Vec<String> = waiting.map(|l| l.channel.to_string()).collect();
            if waiting.is_empty() {
                return began.elapsed();
            }
            if began.elapsed() > RECOVERY_TIMEOUT {
                let waiting = waiting.join(", ");
                let text = format!("{when} {kind}: logs {waiting} accept nothing");
                tracing::error!(text, "stalled");
                self.violations.add(Violation::Stalled, &text);
                return began.elapsed();
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Waits until this node's disk can be destroyed without losing the last copy of anything. The
    /// log-nodes must restore redundancy by themselves, and in time.
    async fn is_redundant_without(&mut self, node: usize) -> anyhow::Result<bool> {
        let began = Instant::now();
        let name = self.cluster.nodes()[node].spec.name.clone();
        loop {
            let missing_copies =
                missing_copies(&TcpConnect::default(), self.cluster.store(), Some(&name)).await?;
            if missing_copies.is_empty() {
                return Ok(true);
            }
            if began.elapsed() > REDUNDANCY_TIMEOUT {
                let text = format!("redundancy is not restored: {missing_copies:?}");
                self.violations.add(Violation::Stalled, &text);
                return Ok(false);
            }
            sleep(POLL_EVERY * 10).await;
        }
    }

    /// Trims records that all readers have read, except the newest `keep`.
    pub async fn trim(&self, log: &Log, keep: u64) {
        let upto = Lsn(log.read_by_all().0.saturating_sub(keep));
        if let Err(error) = self.wal.trim(log.channel, upto).await {
            tracing::info!(log = %log.channel, %error, "not trimmed");
        }
    }
}
