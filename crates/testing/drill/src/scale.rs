//! Adds and removes nodes while clients continue. All nodes stay alive while they hand over their
//! work.

use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::time::Instant;

use crate::{
    bucket::Delays,
    cluster::STOP_MAX,
    fault::DOWN_TIME,
    member::Member,
    testbed::{RECOVERY_TIMEOUT, Testbed},
    topology::{ProcessKind, ProcessSpec},
};

/// The stream-node that is added and removed.
const STREAM_NODE: &str = "stream-3";
/// The query-node that is added and removed.
const QUERY_NODE: &str = "query-3";
/// The query-node that is drained until the new one answers.
const REPLACED: &str = "query-1";
/// A new query-node must answer [`READS_MIN`] reads within this time after its start.
const JOIN_MAX: Duration = Duration::from_secs(30);
/// Number of reads that show that a query-node is in use. It gets fewer if it only stands in for a
/// node that was late.
const READS_MIN: f64 = 20.0;
/// The metric that counts the reads of a query-node.
const READS: &str = "holdfast_query_node_reads_total ";
/// Clients are watched for this long with the new query-node, and again after its removal.
const WATCH: Duration = Duration::from_secs(5);
/// Time between two checks of a condition.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// An additional process with this role, in zone 3.
fn spec(name: &str, role: &'static str) -> ProcessSpec {
    ProcessSpec {
        name: name.to_owned(),
        kind: ProcessKind::Holdfast(role),
        zone: 3,
        small_disk: None,
        has_fake_clock: false,
        delays: Delays::default(),
    }
}

/// Adds a stream-node and rebalances the channels; restarts another stream-node; drains and removes
/// the new one.
pub(crate) async fn stream_nodes(testbed: &mut Testbed) -> anyhow::Result<()> {
    testbed.cluster.add(spec(STREAM_NODE, "stream-node"))?;
    testbed.until_ready().await?;
    let spread = testbed.cluster.ctl(&["rebalance"]).await?;
    tracing::info!(%spread, "rebalanced the channels");
    let began = Instant::now();
    while !owns(testbed, STREAM_NODE).await? {
        ensure!(
            began.elapsed() < RECOVERY_TIMEOUT,
            "{STREAM_NODE} owns no channel"
        );
        testbed.wait(POLL_EVERY).await?;
    }
    testbed.wait(DOWN_TIME).await?;

    let owners = testbed
        .active_nodes("stream-node")
        .await?
        .unwrap_or_default();
    let victim = owners.iter().find(|name| *name != STREAM_NODE);
    let victim = testbed
        .cluster
        .index_of(victim.context("no other stream-node owns a channel")?)?;
    testbed.cluster.members[victim]
        .process
        .stop(STOP_MAX)
        .await?;
    testbed.until_accepted_since(Instant::now()).await?;
    testbed.wait(DOWN_TIME).await?;
    testbed.cluster.launch(victim)?;
    testbed.until_ready().await?;

    let cluster = &testbed.cluster;
    cluster.ctl(&["drain", STREAM_NODE, "--wait"]).await?;
    ensure!(
        !owns(testbed, STREAM_NODE).await?,
        "{STREAM_NODE} owns channels after it was drained"
    );
    let new = testbed.cluster.index_of(STREAM_NODE)?;
    testbed.cluster.remove(new).await?;
    // The node joins again if the drill is repeated.
    let cluster = &testbed.cluster;
    cluster.ctl(&["drain", STREAM_NODE, "--cancel"]).await?;
    testbed.mark_repaired();
    Ok(())
}

async fn owns(testbed: &Testbed, name: &str) -> anyhow::Result<bool> {
    let owners = testbed.active_nodes("stream-node").await?;
    Ok(owners.is_some_and(|owners| owners.iter().any(|owner| owner == name)))
}

/// Adds a query-node, and removes it after it has answered reads for a while. No request may fail,
/// not even at the first attempt.
pub(crate) async fn query_nodes(testbed: &mut Testbed) -> anyhow::Result<()> {
    let before = testbed.errors();
    let began = Instant::now();
    // A proxy reads in its own zone, so the new node takes the place of the one there.
    testbed.cluster.add(ProcessSpec {
        zone: 1,
        ..spec(QUERY_NODE, "query-node")
    })?;
    testbed.until_ready().await?;
    testbed.cluster.ctl(&["drain", REPLACED]).await?;
    let at = testbed.cluster.index_of(QUERY_NODE)?;
    while reads(&testbed.cluster.members[at]).await < READS_MIN {
        ensure!(
            began.elapsed() < JOIN_MAX,
            "{QUERY_NODE} did not answer enough reads within {JOIN_MAX:?}"
        );
        testbed.wait(POLL_EVERY).await?;
    }
    tracing::info!(after = ?began.elapsed(), "the new query-node answers reads");
    testbed
        .cluster
        .ctl(&["drain", REPLACED, "--cancel"])
        .await?;
    testbed.wait(WATCH).await?;
    testbed.cluster.remove(at).await?;
    testbed.mark_repaired();
    testbed.wait(WATCH).await?;
    let after = testbed.errors().into_iter();
    let new = after.filter(|(error, times)| before.get(error) != Some(times));
    testbed.fault_failures.extend(new.map(|(error, _)| error));
    Ok(())
}

/// Number of reads that a query-node has answered.
async fn reads(member: &Member) -> f64 {
    let page = member.metrics().await.unwrap_or_default();
    let count = page.lines().find_map(|line| line.strip_prefix(READS));
    count.and_then(|count| count.parse().ok()).unwrap_or(0.0)
}
