//! A run with faults: load, faults, and a final check.

use std::{
    num::ParseIntError,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::{Context, ensure};
use clap::Args;
use futures::StreamExt;
use holdfast_quorum_wal::{Options, QuorumWal};
use holdfast_types::{ChannelId, Lsn};
use holdfast_wal::{Wal, WalError};
use rand::{SeedableRng, rngs::StdRng};
use serde_json::json;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{
    cluster::{LogCluster, LogSetup, Maintenance},
    history::Violation,
    load::{self, Log},
    nemesis::{FaultKind, Nemesis, RECOVERY_TIMEOUT},
    report::Report,
};
use crate::network;

/// Number of records that a trim keeps.
const KEEP: u64 = 2_000;
/// Time between trims.
const TRIM_EVERY: Duration = Duration::from_secs(20);
/// Appends to each log after the last fault.
const LAST_APPENDS: usize = 20;
/// Time between two checks of a condition.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// Options of a run.
#[derive(Args, Clone, Debug)]
pub struct Plan {
    /// Duration of the phase with faults, in seconds.
    #[arg(long = "seconds", value_name = "SECONDS", value_parser = seconds, default_value = "60")]
    pub time: Duration,
    /// Seed for the order of faults.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Number of log-nodes, spread over three zones.
    #[arg(long, default_value_t = 4)]
    pub nodes: usize,
    /// Number of logs.
    #[arg(long, default_value_t = 3)]
    pub logs: u32,
    /// Mean number of appends per second to each log.
    #[arg(long, default_value_t = 30)]
    pub rate: u32,
    /// Use no network namespaces and no small disk, even as root.
    #[arg(long)]
    pub plain: bool,
    /// Directory for all data.
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Keep all data after a violation.
    #[arg(long)]
    pub keep: bool,
    /// Inject only these faults, each as often as it is listed. `full` and the partitions need
    /// root.
    #[arg(long)]
    pub only: Vec<FaultKind>,
}

/// Parses a number of seconds.
pub(super) fn seconds(given: &str) -> Result<Duration, ParseIntError> {
    given.parse().map(Duration::from_secs)
}

fn options() -> Options {
    Options {
        // Small, so that there are many segments.
        segment_bytes: 2 << 20,
        ..Options::default()
    }
}

/// Runs the plan.
///
/// # Errors
/// The drill itself fails. Violations are in the report.
pub async fn run(plan: &Plan) -> anyhow::Result<Report> {
    ensure!(plan.nodes >= 3, "nodes: {} is below 3", plan.nodes);
    ensure!(plan.logs >= 1, "logs: 0 is below 1");
    let began = Instant::now();
    let isolated = !plan.plain && network::available();
    let every = Duration::from_secs(1) / plan.rate.max(1);
    let cluster = LogCluster::start(&LogSetup {
        nodes: plan.nodes,
        isolated,
        dir: plan.dir.clone(),
        journal_file_bytes: 8 << 20,
        maintenance: Maintenance::Frequent,
    })
    .await?;
    let logs: Vec<Arc<Log>> = (0..plan.logs)
        .map(|i| Arc::new(Log::new(ChannelId(i))))
        .collect();
    let writers = [
        Arc::new(cluster.wal(options()).await?),
        Arc::new(cluster.wal(options()).await?),
    ];
    let reader = Arc::new(cluster.wal(options()).await?);
    let mut tasks = JoinSet::new();
    for log in &logs {
        for (which, wal) in writers.iter().enumerate() {
            let number = u64::from(log.channel.0) << 8 | which as u64;
            let seed = plan.seed ^ number << 32;
            let log = Arc::clone(log);
            let wal = Arc::clone(wal);
            tasks.spawn(load::write(log, which, wal, every, seed));
        }
        // One reader gets the log only from the nodes, the other one shares a process with a
        // writer.
        let readers = [("a reader", &reader), ("a writer's reader", &writers[0])];
        for (which, (name, wal)) in readers.into_iter().enumerate() {
            tasks.spawn(load::follow(Arc::clone(log), which, name, Arc::clone(wal)));
        }
        log.tell_to_open(0);
    }
    let rng = StdRng::seed_from_u64(plan.seed);
    let mut nemesis = Nemesis::new(cluster, logs, reader, rng, plan.only.clone());
    wait_for_appends(&nemesis.logs).await?;
    let begin = Instant::now();
    let mut trimmed = Instant::now();
    while begin.elapsed() < plan.time {
        nemesis.strike().await?;
        if trimmed.elapsed() > TRIM_EVERY {
            trimmed = Instant::now();
            for log in &nemesis.logs {
                nemesis.trim(log, KEEP).await;
            }
        }
    }
    let mut report = final_check(plan, nemesis).await?;
    tasks.shutdown().await;
    report.took = began.elapsed();
    report.isolated = isolated;
    Ok(report)
}

/// Waits until all logs have accepted a first append.
async fn wait_for_appends(logs: &[Arc<Log>]) -> anyhow::Result<()> {
    let began = Instant::now();
    while !logs.iter().all(|log| log.accepts_since(began)) {
        let errors: Vec<String> = logs.iter().flat_map(|log| log.errors()).collect();
        ensure!(
            began.elapsed() < RECOVERY_TIMEOUT,
            "no log accepts appends: {errors:?}"
        );
        sleep(POLL_EVERY).await;
    }
    Ok(())
}

/// Checks, after the last fault, that everything that was acknowledged is there.
async fn final_check(plan: &Plan, nemesis: Nemesis) -> anyhow::Result<Report> {
    let Nemesis {
        mut cluster,
        logs,
        effects,
        skipped,
        violations,
        ..
    } = nemesis;
    let mut report = Report::new(plan.clone(), effects, skipped, violations);
    logs.iter().for_each(|log| log.stop());
    let wal = cluster.wal(options()).await?;
    for log in &logs {
        if let Err(error) = final_read(log, &wal).await {
            let text = format!("log {}: {error:#}", log.channel);
            report.violations.add(Violation::Stalled, &text);
        }
    }
    for text in cluster.panics() {
        report.violations.add(Violation::Crashed, &text);
    }
    let verified = cluster.ctl(&["verify"]).await;
    report.verify = verified.unwrap_or_else(|e| json!({ "failed": format!("{e:#}") }));
    let problems = report.verify["problems"].as_array().cloned();
    for problem in problems.iter().flatten().filter(|p| p["node"] == "all") {
        report
            .violations
            .add(Violation::Damaged, &problem.to_string());
    }
    for log in &logs {
        let history = log.history.lock();
        let counts = history.counts();
        report.counts.acked += counts.acked;
        report.counts.rejected += counts.rejected;
        report.counts.unknown += counts.unknown;
        report.records += history.records();
        report.opens += log.opens.load(Ordering::Relaxed);
        report.violations.extend(history.violations.clone());
        report.errors.extend(log.errors());
    }
    if plan.keep && !report.is_clean() {
        cluster.keep();
        tracing::error!(dir = %cluster.dir().display(), "kept");
    }
    Ok(report)
}

/// Opens a log once more, appends to it, reads all its remaining records, and compares them with
/// the history.
async fn final_read(log: &Arc<Log>, wal: &QuorumWal) -> anyhow::Result<()> {
    let epoch = log.next_epoch();
    let opening = wal.open_writer(log.channel, epoch);
    let (writer, last) = timeout(RECOVERY_TIMEOUT, opening)
        .await
        .context("opening")??;
    log.history.lock().opened(epoch, last);
    for _ in 0..LAST_APPENDS {
        timeout(RECOVERY_TIMEOUT, writer.ready())
            .await
            .context("waiting for free space in the queue")?;
        let accepted = timeout(RECOVERY_TIMEOUT, log.append(&*writer, epoch, 1_000)).await;
        let accepted = accepted.context("appending")?;
        ensure!(accepted, "the last writer was refused");
    }
    let last = wal.committed(log.channel).await?;
    let mut next = first_record(log, wal).await?;
    let mut tail = wal.tail(log.channel, next).await?;
    while next <= last {
        let entry = timeout(RECOVERY_TIMEOUT, tail.next()).await;
        let entry = entry.with_context(|| format!("reading {next}"))?;
        let entry = entry.context("the log ended")??;
        let mut history = log.history.lock();
        next = history.delivered("the last reader", next, &entry);
    }
    let waiting = Instant::now();
    while log.read_by_all() < last {
        ensure!(
            waiting.elapsed() < RECOVERY_TIMEOUT,
            "readers are at {} of {last}: {:?}",
            log.read_by_all(),
            log.errors()
        );
        sleep(POLL_EVERY).await;
    }
    log.history.lock().finish(last);
    Ok(())
}

/// Position of the first record that was not trimmed.
async fn first_record(log: &Log, wal: &QuorumWal) -> anyhow::Result<Lsn> {
    match wal.tail(log.channel, Lsn(1)).await {
        Ok(_) => Ok(Lsn(1)),
        Err(WalError::Trimmed { first }) => Ok(first),
        Err(error) => Err(error.into()),
    }
}
