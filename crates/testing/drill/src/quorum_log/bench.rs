//! Benchmark of appends to the local log and to the quorum log, compared with what the disk and the
//! loopback interface can do in the same run.
//!
//! | module    | responsibility                                          |
//! |-----------|---------------------------------------------------------|
//! | [`raw`]   | what disk and loopback can do without Holdfast          |
//! | [`floor`] | a lower bound for latency, from three minimal processes |
//! | [`syncs`] | how often disks synced, from the metrics                |
//! | `report`  | the results, for people and for programs                |

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::ensure;
use bytes::Bytes;
use clap::Args;
use holdfast_quorum_wal::Options;
use holdfast_types::{ChannelId, Epoch, Lsn};
use holdfast_wal::{AppendError, LocalWal, Wal, WalWriter};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use serde_json::Value;
use tokio::{task::JoinSet, time::Instant};

use super::{
    cluster::{LogCluster, LogSetup, Maintenance},
    faults::seconds,
};
use crate::{disk, latency::Latencies};
use raw::{DiskProbe, Raw};
use syncs::Syncs;

pub mod floor;
pub mod raw;
mod report;
pub mod syncs;

/// Record sizes in bytes.
const SIZES: [usize; 3] = [256, 4 << 10, 256 << 10];
/// Numbers of concurrent appends.
const IN_FLIGHT: [usize; 3] = [1, 16, 256];
/// The case that is compared with the disk's bandwidth: record size and concurrent appends.
const BANDWIDTH_CASE: (usize, usize) = (256 << 10, 256);
/// File size of the journals and of the local log.
const FILE_BYTES: u64 = 256 << 20;
/// Maximum number of warm-up runs of a case.
const WARM_UPS_MAX: usize = 8;
/// Number of alternating runs of log and bare writers where the two are compared. The speed of a
/// cloud disk changes over time.
const TURNS: usize = 3;
const TRIM_EVERY: Duration = Duration::from_millis(500);
/// Concurrent appends when a node is lost: a steady load that the disk can keep up with.
const LOSS_IN_FLIGHT: usize = 16;
const LOSS_BYTES: usize = 4 << 10;

/// What to measure.
#[derive(Args, Clone, Debug)]
pub struct Plan {
    /// Duration of each case in seconds.
    #[arg(long = "seconds", value_name = "SECONDS", value_parser = seconds, default_value = "5")]
    pub time: Duration,
    /// Record sizes in bytes, separated by commas.
    #[arg(long, value_delimiter = ',', default_values_t = SIZES)]
    pub bytes: Vec<usize>,
    /// Numbers of concurrent appends, separated by commas.
    #[arg(long, value_delimiter = ',', default_values_t = IN_FLIGHT)]
    pub in_flight: Vec<usize>,
    /// Directory for all data; it should be on the disk to measure.
    #[arg(long)]
    pub dir: Option<PathBuf>,
}

/// What the machine can do without Holdfast.
struct Hardware {
    raw: Raw,
    /// Time until two of three processes have received a message and synced a block.
    floor: Latencies,
}

/// The result of one case.
#[derive(Clone, Debug)]
struct Case {
    wal: &'static str,
    bytes: usize,
    in_flight: usize,
    seconds: f64,
    latencies: Latencies,
    syncs: Syncs,
    /// Throughput of one of three bare writers in alternating runs, in megabytes per second.
    bare: Option<f64>,
}

/// Runs all measurements. Returns a table for people and JSON for programs.
///
/// # Errors
/// A process cannot be started, or data cannot be written.
pub async fn run(plan: &Plan) -> anyhow::Result<(String, Value)> {
    let own = PrometheusBuilder::new().install_recorder()?;
    let time = plan.time.max(Duration::from_secs(1));
    let mut cluster = LogCluster::start(&LogSetup {
        nodes: 3,
        isolated: false,
        dir: plan.dir.clone(),
        journal_file_bytes: FILE_BYTES,
        maintenance: Maintenance::Off,
    })
    .await?;
    let hardware = Hardware {
        raw: raw::measure(cluster.dir())?,
        floor: floor::measure(cluster.dir()).await?,
    };
    let mut cases = Vec::new();
    let local = LocalWal::open(cluster.dir().join("local"), local_options())?;
    let quorum = cluster.wal(Options::default()).await?;
    for &bytes in &plan.bytes {
        for &in_flight in &plan.in_flight {
            let channel = ChannelId(u32::try_from(cases.len())?);
            let case = CaseRun {
                channel,
                bytes,
                in_flight,
                time,
                disks: cluster.dir(),
            };
            let measured = case
                .measure(&local, 0, async || Ok(Syncs::local(&own)))
                .await?;
            cases.push(measured.into_case("local", &case));
            let turns = if (bytes, in_flight) == BANDWIDTH_CASE {
                TURNS
            } else {
                0
            };
            let measured = case.measure(&quorum, turns, async || log_node_syncs(&cluster).await);
            cases.push(measured.await?.into_case("quorum", &case));
        }
    }
    drop(local);
    let loss = lose_a_node(&mut cluster, time).await?;
    Ok((
        report::table(&hardware, &cases, &loss),
        report::to_json(&hardware, &cases, &loss),
    ))
}

fn local_options() -> holdfast_wal::local::Options {
    holdfast_wal::local::Options {
        reserve_bytes: 0,
        ..holdfast_wal::local::Options::default()
    }
}

/// A case to measure.
struct CaseRun<'a> {
    channel: ChannelId,
    bytes: usize,
    in_flight: usize,
    time: Duration,
    /// Directory that contains all data files.
    disks: &'a Path,
}

#[derive(Default)]
struct Measured {
    seconds: f64,
    latencies: Latencies,
    syncs: Syncs,
    /// Throughput of one of three bare writers before, between and after the runs.
    bare: Vec<f64>,
}

impl Measured {
    fn into_case(self, wal: &'static str, run: &CaseRun<'_>) -> Case {
        Case {
            wal,
            bytes: run.bytes,
            in_flight: run.in_flight,
            seconds: self.seconds,
            latencies: self.latencies,
            syncs: self.syncs,
            bare: (!self.bare.is_empty())
                .then(|| self.bare.iter().sum::<f64>() / self.bare.len() as f64),
        }
    }
}

impl CaseRun<'_> {
    /// Measures the case. If `turns` is not 0, the case runs that many times, with bare writers
    /// before, between and after the runs.
    async fn measure(
        &self,
        wal: &dyn Wal,
        turns: usize,
        syncs: impl AsyncFn() -> anyhow::Result<Syncs>,
    ) -> anyhow::Result<Measured> {
        let (writer, _) = wal.open_writer(self.channel, Epoch(1)).await?;
        let writer: Arc<dyn WalWriter> = writer.into();
        // Warm up until connections are open and no new files appear: a log that has run for a
        // while reuses its files.
        for _ in 0..WARM_UPS_MAX {
            let files = disk::inodes(self.disks, FILE_BYTES)?;
            self.load(wal, &writer).await?;
            self.trim(wal).await?;
            if disk::inodes(self.disks, FILE_BYTES)?.is_subset(&files) {
                break;
            }
        }
        let mut measured = Measured::default();
        let bare = || (turns > 0).then(|| raw::one_of_three_writers(self.disks));
        measured.bare.extend(bare().transpose()?);
        for _ in 0..turns.max(1) {
            let before = syncs().await?;
            let began = Instant::now();
            measured.latencies.extend(self.load(wal, &writer).await?);
            measured.seconds += began.elapsed().as_secs_f64();
            measured.syncs = measured.syncs.and(syncs().await?.since(before));
            measured.bare.extend(bare().transpose()?);
        }
        drop(writer);
        self.trim(wal).await?;
        Ok(measured)
    }

    /// Appends and regularly trims, as the owner of a log does, so that files are reused.
    async fn load(&self, wal: &dyn Wal, writer: &Arc<dyn WalWriter>) -> anyhow::Result<Latencies> {
        let trimming = async {
            loop {
                tokio::time::sleep(TRIM_EVERY).await;
                if let Err(error) = self.trim(wal).await {
                    break error;
                }
            }
        };
        tokio::select! {
            loaded = load(writer, self.bytes, self.in_flight, self.time) => loaded,
            error = trimming => Err(error),
        }
    }

    async fn trim(&self, wal: &dyn Wal) -> anyhow::Result<()> {
        let end = wal.committed(self.channel).await?;
        Ok(wal.trim(self.channel, Lsn(end.0.saturating_sub(1))).await?)
    }
}

/// Keeps `in_flight` appends in flight until `time` is over.
async fn load(
    writer: &Arc<dyn WalWriter>,
    bytes: usize,
    in_flight: usize,
    time: Duration,
) -> anyhow::Result<Latencies> {
    let payload = Bytes::from(vec![7; bytes]);
    let until = Instant::now() + time;
    let mut tasks = JoinSet::new();
    for _ in 0..in_flight {
        let writer = Arc::clone(writer);
        let payload = payload.clone();
        tasks.spawn(async move {
            let mut took = Vec::new();
            while Instant::now() < until {
                writer.ready().await;
                let began = Instant::now();
                loop {
                    match writer.append(payload.clone()).1.await {
                        // Another task used the free space in the queue. This back-pressure is part
                        // of the latency.
                        Err(AppendError::Busy { .. }) => writer.ready().await,
                        Err(error) => return Err(error),
                        Ok(_) => break,
                    }
                }
                took.push((began, began.elapsed()));
            }
            Ok::<_, AppendError>(took)
        });
    }
    let mut latencies = Latencies::default();
    while let Some(done) = tasks.join_next().await {
        latencies.extend(done??);
    }
    ensure!(!latencies.is_empty(), "nothing was appended");
    Ok(latencies)
}

/// Effect of losing a node on appends.
struct Loss {
    before: Latencies,
    after: Latencies,
    /// Latency of syncing one block during the same time.
    disk: Latencies,
    /// Appends after the loss that took more than three times the 99th percentile before it.
    slow: usize,
    /// Number of slow appends during which the disk did not stall.
    slow_unexplained: usize,
}

/// Kills each node in turn with `kill -9` during a steady load.
async fn lose_a_node(cluster: &mut LogCluster, time: Duration) -> anyhow::Result<Loss> {
    let wal = cluster.wal(Options::default()).await?;
    let mut before = Latencies::default();
    let mut after = Latencies::default();
    let mut disk = Latencies::default();
    for node in 0..cluster.nodes().len() {
        let channel = ChannelId(1_000 + u32::try_from(node)?);
        let (writer, _) = wal.open_writer(channel, Epoch(1)).await?;
        let writer: Arc<dyn WalWriter> = writer.into();
        load(&writer, LOSS_BYTES, LOSS_IN_FLIGHT, time / 5).await?;
        let probe = DiskProbe::start(cluster.dir())?;
        let loading = tokio::spawn({
            let writer = Arc::clone(&writer);
            async move { load(&writer, LOSS_BYTES, LOSS_IN_FLIGHT, time * 2).await }
        });
        tokio::time::sleep(time).await;
        let lost = Instant::now();
        cluster.nodes_mut()[node].process.kill().await?;
        let (earlier, later) = loading.await??.split(lost);
        before.extend(earlier);
        after.extend(later);
        disk.extend(probe.stop()?);
        cluster.start_node(node).await?;
    }
    let bound = before.quantile(0.99) * 3;
    Ok(Loss {
        slow: after.slower_than(bound),
        slow_unexplained: after.slower_unexplained(bound, &disk),
        before,
        after,
        disk,
    })
}

impl Syncs {
    /// Syncs of the local log in this process.
    fn local(own: &PrometheusHandle) -> Self {
        Self::read(&own.render(), "holdfast_wal_batch_records")
    }
}

/// Mean number of syncs per disk of the log-nodes.
async fn log_node_syncs(cluster: &LogCluster) -> anyhow::Result<Syncs> {
    let mut all = Syncs::default();
    let count = cluster.nodes().len() as f64;
    for node in cluster.nodes() {
        let text = node.metrics().await?;
        let one = Syncs::read(&text, "holdfast_journal_group_records");
        all.syncs += one.syncs / count;
        all.records += one.records / count;
    }
    Ok(all)
}
