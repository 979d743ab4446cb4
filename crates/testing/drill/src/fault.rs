//! Injects faults and repairs them.

use std::time::Duration;

use anyhow::Context;
use rand::{RngExt, seq::IndexedRandom};
use tokio::time::Instant;

use crate::{
    bucket,
    clocks::WrongClock,
    cluster::STOP_MAX,
    damage,
    member::State,
    network::{Cut, CutFrom, Namespace},
    recovery::Recovery,
    scale,
    testbed::Testbed,
    topology::{ProcessKind, ProcessSpec},
};

/// A killed process stays down for this long after clients have recovered.
pub(crate) const DOWN_TIME: Duration = Duration::from_secs(2);
/// A zone is cut off for this long.
const CUT: Duration = Duration::from_secs(15);
/// Number of bits that are flipped in a journal. Most of the journal is preallocated space without
/// records.
const FLIPS: usize = 2_000;

/// A fault. The name of a role selects a process that is active in that role.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// `kill -9`.
    Kill(&'static str),
    /// SIGSTOP for this long.
    Pause(&'static str, Duration),
    /// Cuts off a zone with an active stream-node.
    CutZone,
    /// For each pair of process kinds, one process does not receive what one of the other kind
    /// sends.
    OneWay(Duration),
    /// `kill -9` of all members of etcd.
    EtcdDown(Duration),
    /// The bucket answers 503.
    BucketBusy(Duration),
    /// The bucket is down.
    BucketGone(Duration),
    /// The disks of this many log-nodes are full.
    FullDisks(usize, Duration),
    /// Bits of one journal are flipped.
    FlipLog,
    /// All objects of a collection in this folder of the bucket are damaged.
    FlipObjects(&'static str),
    /// Every process is stopped and started again, one after the other.
    Rolling,
    /// A stream-node is added, and others are stopped and drained as an operator would do it.
    StreamNodes,
    /// A query-node is added, and later stopped.
    QueryNodes,
    /// `kill -9` of every process.
    KillAll,
    /// Clocks are ahead and behind in turn.
    Clock(WrongClock),
    /// Something is lost that only a recovery or a backup brings back.
    Recovery(Recovery),
}

impl Fault {
    /// Whether processes need their own network namespaces.
    #[must_use]
    pub fn needs_namespaces(self) -> bool {
        matches!(self, Self::CutZone | Self::OneWay(_))
    }

    /// Whether log-nodes need their own disks.
    #[must_use]
    pub fn needs_small_disks(self) -> bool {
        matches!(self, Self::FullDisks(..))
    }

    /// Injects the fault, waits, and repairs it. Returns once every process has been started again,
    /// but before all are ready.
    ///
    /// # Errors
    /// The drill itself fails.
    pub async fn inject(self, testbed: &mut Testbed) -> anyhow::Result<()> {
        match self {
            Self::Kill(role) => kill(testbed, role).await,
            Self::Pause(role, time) => pause(testbed, role, time).await,
            Self::CutZone => cut_zone(testbed).await,
            Self::OneWay(time) => one_way(testbed, time).await,
            Self::EtcdDown(time) => etcd_down(testbed, time).await,
            Self::BucketBusy(time) => {
                let at = bucket_index(testbed)?;
                testbed.cluster.members[at].process.signal(bucket::BUSY)?;
                testbed.wait(time).await?;
                testbed.mark_repaired();
                testbed.cluster.members[at].process.signal(bucket::WELL)
            }
            Self::BucketGone(time) => {
                let at = bucket_index(testbed)?;
                testbed.cluster.members[at].process.kill().await?;
                testbed.wait(time).await?;
                testbed.mark_repaired();
                testbed.cluster.launch(at)
            }
            Self::FullDisks(count, time) => full_disks(testbed, count, time).await,
            Self::FlipLog => flip_log(testbed).await,
            Self::FlipObjects(folder) => damage::inject(testbed, folder).await,
            Self::QueryNodes => scale::query_nodes(testbed).await,
            Self::Rolling => rolling_restart(testbed).await,
            Self::StreamNodes => scale::stream_nodes(testbed).await,
            Self::KillAll => kill_all(testbed).await,
            Self::Clock(whose) => whose.inject(testbed).await,
            Self::Recovery(which) => which.inject(testbed).await,
        }
    }
}

async fn kill(testbed: &mut Testbed, role: &str) -> anyhow::Result<()> {
    let victim = pick_active(testbed, role).await?;
    testbed.cluster.members[victim].process.kill().await?;
    testbed.until_accepted_since(Instant::now()).await?;
    testbed.wait(DOWN_TIME).await?;
    testbed.mark_repaired();
    testbed.cluster.launch(victim)
}

async fn pause(testbed: &mut Testbed, role: &str, time: Duration) -> anyhow::Result<()> {
    let victim = pick_active(testbed, role).await?;
    testbed.cluster.members[victim].process.pause()?;
    testbed.wait(time).await?;
    testbed.mark_repaired();
    testbed.cluster.members[victim].process.resume()
}

async fn cut_zone(testbed: &mut Testbed) -> anyhow::Result<()> {
    let victim = pick_active(testbed, "stream-node").await?;
    let zone = testbed.cluster.members[victim].spec.zone;
    let within = testbed.cluster.indexes_of(|spec| spec.zone == zone);
    let own = addresses(testbed, &within)?;
    for at in &within {
        network(testbed, *at)?.cut(Cut::Both, CutFrom::AllBut(&own))?;
    }
    testbed.wait(CUT).await?;
    testbed.mark_repaired();
    let mut within = within.iter();
    within.try_for_each(|at| network(testbed, *at)?.restore())
}

async fn etcd_down(testbed: &mut Testbed, time: Duration) -> anyhow::Result<()> {
    let is_etcd = |spec: &ProcessSpec| spec.kind == ProcessKind::Etcd;
    let members = testbed.cluster.indexes_of(is_etcd);
    for at in &members {
        testbed.cluster.members[*at].process.kill().await?;
    }
    testbed.wait(time).await?;
    for at in &members {
        testbed.cluster.launch(*at)?;
    }
    // etcd counts as repaired when it answers, not when it starts.
    testbed.until_back(&members).await?;
    testbed.mark_repaired();
    Ok(())
}

async fn full_disks(testbed: &mut Testbed, count: usize, time: Duration) -> anyhow::Result<()> {
    let log_nodes = testbed.cluster.indexes_of(|spec| spec.has("log-node"));
    let mut disks = Vec::new();
    for at in log_nodes.into_iter().take(count) {
        let disk = testbed.cluster.members[at].disk.clone();
        disks.push(disk.context("the log-node has no disk of its own")?);
    }
    disks.iter().try_for_each(|disk| disk.fill(0))?;
    testbed.wait(time).await?;
    testbed.mark_repaired();
    disks.iter().try_for_each(|disk| disk.remove_filler())
}

async fn flip_log(testbed: &mut Testbed) -> anyhow::Result<()> {
    let victim = pick_active(testbed, "log-node").await?;
    testbed.until_redundant().await?;
    testbed.cluster.members[victim].process.kill().await?;
    testbed.cluster.members[victim].flip_journal_bits(&mut testbed.rng, FLIPS)?;
    testbed.mark_repaired();
    testbed.cluster.launch(victim)
}

async fn rolling_restart(testbed: &mut Testbed) -> anyhow::Result<()> {
    // The bucket has only one process, and it is not part of Holdfast.
    let is_redundant = |spec: &ProcessSpec| spec.kind != ProcessKind::Bucket;
    for at in testbed.cluster.indexes_of(is_redundant) {
        let process = &mut testbed.cluster.members[at].process;
        tracing::info!(name = process.name, "restarting");
        process.stop(STOP_MAX).await?;
        testbed.cluster.launch(at)?;
        testbed.until_ready().await?;
        testbed.until_accepted_since(Instant::now()).await?;
    }
    testbed.mark_repaired();
    Ok(())
}

async fn kill_all(testbed: &mut Testbed) -> anyhow::Result<()> {
    let members = &mut testbed.cluster.members;
    let killed = members.iter_mut().map(|m| m.process.kill());
    for killed in futures::future::join_all(killed).await {
        killed?;
    }
    testbed.mark_repaired();
    let count = testbed.cluster.members.len();
    (0..count).try_for_each(|at| testbed.cluster.launch(at))
}

/// Selects a random process that is active in the role, not a standby.
pub(crate) async fn pick_active(testbed: &mut Testbed, role: &str) -> anyhow::Result<usize> {
    let active_nodes = testbed.active_nodes(role).await?;
    let mut found = Vec::new();
    for at in testbed.cluster.indexes_of(|spec| spec.has(role)) {
        let member = &testbed.cluster.members[at];
        let is_active = active_nodes
            .as_ref()
            .is_none_or(|b| b.contains(&member.spec.name));
        if is_active && member.state().await == State::Ready {
            found.push(at);
        }
    }
    let victim = found.choose(&mut testbed.rng).copied();
    let victim = victim.with_context(|| format!("no {role} is active"))?;
    tracing::info!(
        name = testbed.cluster.members[victim].spec.name,
        "injecting the fault"
    );
    Ok(victim)
}

pub(crate) fn bucket_index(testbed: &Testbed) -> anyhow::Result<usize> {
    let found = testbed
        .cluster
        .indexes_of(|spec| spec.kind == ProcessKind::Bucket);
    found.first().copied().context("there is no bucket")
}

fn network(testbed: &Testbed, at: usize) -> anyhow::Result<&Namespace> {
    let member = &testbed.cluster.members[at];
    let namespace = member.namespace.as_ref();
    namespace.with_context(|| format!("{} has no network of its own", member.spec.name))
}

/// IP addresses of these processes.
fn addresses(testbed: &Testbed, members: &[usize]) -> anyhow::Result<Vec<String>> {
    let namespaces = members.iter().map(|at| network(testbed, *at));
    namespaces.map(|n| n.map(|n| n.address.clone())).collect()
}

/// For each pair of process kinds, in turn: one process does not receive what one of the other kind
/// sends.
async fn one_way(testbed: &mut Testbed, time: Duration) -> anyhow::Result<()> {
    let kind = |spec: &ProcessSpec| spec.kind;
    let mut kinds = Vec::new();
    for member in &testbed.cluster.members {
        if !kinds.contains(&kind(&member.spec)) {
            kinds.push(kind(&member.spec));
        }
    }
    for deaf in &kinds {
        for mute in &kinds {
            let deaf_ones = testbed.cluster.indexes_of(|spec| kind(spec) == *deaf);
            let deaf_one = deaf_ones[testbed.rng.random_range(0..deaf_ones.len())];
            let others = testbed.cluster.indexes_of(|spec| kind(spec) == *mute);
            let others = others.into_iter().filter(|at| *at != deaf_one);
            let others: Vec<usize> = others.collect();
            let Some(mute_one) = others.choose(&mut testbed.rng).copied() else {
                continue;
            };
            let name = |at: usize| testbed.cluster.members[at].spec.name.clone();
            tracing::info!(deaf = name(deaf_one), mute = name(mute_one), "one way");
            let from = addresses(testbed, &[mute_one])?;
            network(testbed, deaf_one)?.cut(Cut::In, CutFrom::These(&from))?;
            testbed.wait(time).await?;
            network(testbed, deaf_one)?.restore()?;
            testbed.until_ready().await?;
            testbed.until_accepted_since(Instant::now()).await?;
        }
    }
    testbed.mark_repaired();
    Ok(())
}
