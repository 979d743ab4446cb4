//! Drills in which only the bucket, the second bucket, or a copy of the bucket survives. They
//! measure the lost writes, which must all be later than the last flush and the moments that
//! `holdfast bootstrap` reports.

use std::{
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::ensure;
use futures::future::try_join_all;
use holdfast_runtime::{Clock, SystemClock};
use rand::RngExt;
use serde_json::json;
use tokio::{task::spawn_blocking, time::Instant};

use super::{
    POLL_EVERY, Testbed, ballast::Ballast, books::Books, bootstrap, copy_folder, replace_etcd,
};
use crate::{
    cluster::READY_TIMEOUT,
    fault::bucket_index,
    load::CopyOf,
    topology::{ProcessKind, ProcessSpec, SECOND_BUCKET},
};

/// The copy of the bucket is behind by this time when the region is lost.
const BEHIND: Duration = Duration::from_secs(3);
/// The RPO that the archive promises with default settings.
const LOSS_MAX: Duration = Duration::from_secs(1);
/// The RPO that a second bucket promises while nothing is merged.
const SECOND_LOSS_MAX: Duration = Duration::from_secs(3);
/// The text in the output of `holdfast bootstrap` before the time up to which a collection has all
/// rows.
const COMPLETE: &str = ": complete up to ";

/// Wipes etcd and the disks of all log-nodes.
pub(super) async fn log_disks_lost(testbed: &mut Testbed) -> anyhow::Result<()> {
    let books = Books::create(testbed).await?;
    let is_lost = |spec: &ProcessSpec| spec.has("log-node");
    lose(testbed, books, is_lost, None).await.map(drop)
}

/// Loses everything but the bucket. No client has flushed, so all rows come from the archive.
pub(super) async fn region_lost(testbed: &mut Testbed) -> anyhow::Result<()> {
    lose_unflushed(testbed, None, LOSS_MAX).await
}

/// Loses everything but the second bucket. Its contents become the store of the cluster, which gets
/// an empty second bucket.
pub(super) async fn only_the_second_left(testbed: &mut Testbed) -> anyhow::Result<()> {
    // A new second bucket first has to copy the existing objects.
    let began = Instant::now();
    loop {
        let status = testbed.cluster.ctl(&["status"]).await?;
        let second = &status["second_bucket"];
        let lag = second["lag_ms"].as_u64().map(Duration::from_millis);
        if second["problems"] == json!([]) && lag.is_some_and(|lag| lag < SECOND_LOSS_MAX) {
            break;
        }
        let is_in_time = began.elapsed() < READY_TIMEOUT;
        ensure!(is_in_time, "the second bucket does not catch up: {second}");
        testbed.wait(10 * POLL_EVERY).await?;
    }
    let second = testbed.cluster.index_of(SECOND_BUCKET)?;
    let objects = testbed.cluster.members[second].data.clone();
    lose_unflushed(testbed, Some((began, &objects)), SECOND_LOSS_MAX).await
}

/// Loses everything but the bucket or `copy` under a heavy write load. Fails if the missing writes
/// span more time than `max`.
async fn lose_unflushed(
    testbed: &mut Testbed,
    copy: Option<(Instant, &Path)>,
    max: Duration,
) -> anyhow::Result<()> {
    let books = Books::create_unflushed(testbed).await?;
    let ballast = Ballast::start(testbed).await?;
    // The loss is to come at any moment between two puts, and late enough for a backlog to show.
    let wait = 3 * max + Duration::from_millis(testbed.rng.random_range(0..1_000));
    testbed.wait(wait).await?;
    ensure!(!ballast.has_stopped(), "an insert failed before the loss");
    let lost = lose(testbed, books, is_holdfast, copy).await?;
    let lost = lost.max(ballast.finish(testbed).await?);
    testbed.measure_worst("lost_span_worst_ms", lost);
    testbed.measure_time("lost_span_target_ms", max);
    tracing::info!("lost the last {:.2} s of writes", lost.as_secs_f64());
    if lost > max {
        let text = format!("writes of {lost:.2?} are lost, more than {max:?}");
        testbed.fault_failures.push(text);
    }
    Ok(())
}

fn is_holdfast(spec: &ProcessSpec) -> bool {
    matches!(spec.kind, ProcessKind::Holdfast(_))
}

/// Copies the bucket under load, as replication does, and loses everything else shortly afterwards.
pub(super) async fn only_a_copy_left(testbed: &mut Testbed) -> anyhow::Result<()> {
    let books = Books::create(testbed).await?;
    let copy = testbed.cluster.dir().join("copy-of-the-bucket");
    let original = testbed.cluster.members[bucket_index(testbed)?].data.clone();
    let copied = Instant::now();
    let target = copy.clone();
    let copying = spawn_blocking(move || copy_folder(&original, &target));
    testbed.during(copying).await???;
    testbed.measure_time("copy_of_bucket_ms", copied.elapsed());
    testbed.wait(BEHIND).await?;
    let lost = lose(testbed, books, is_holdfast, Some((copied, &copy)));
    lost.await.map(drop)
}

/// Kills everything under load, and deletes etcd and the data of some processes. Then it recovers the
/// cluster from the bucket, or from a copy that was begun at the given moment, and compares all rows
/// with the history. Returns how long before the loss the first missing write was acknowledged.
async fn lose(
    testbed: &mut Testbed,
    mut books: Books,
    is_lost: impl Fn(&ProcessSpec) -> bool,
    copy: Option<(Instant, &Path)>,
) -> anyhow::Result<Duration> {
    let bucket = bucket_index(testbed)?;
    let members = testbed.cluster.members.iter_mut();
    let killed = members.filter(|m| copy.is_some() || m.spec.kind != ProcessKind::Bucket);
    try_join_all(killed.map(|member| member.process.kill())).await?;
    let lost_at = Instant::now();
    testbed.load.stop().await?;
    testbed.check_all_encrypted()?;
    for member in &testbed.cluster.members {
        if is_lost(&member.spec) && member.data.exists() {
            member.wipe()?;
        }
    }
    let began = Instant::now();
    if let Some((_, copy)) = copy {
        testbed.cluster.members[bucket].wipe()?;
        copy_folder(copy, &testbed.cluster.members[bucket].data)?;
        testbed.remove_copy(copy)?;
        testbed.cluster.launch(bucket)?;
        testbed.until_back(&[bucket]).await?;
    }
    replace_etcd(testbed, None).await?;
    let said = bootstrap(testbed, &["--assume-dead"]).await?;
    let checked = testbed.during(books.check_same()).await?;
    testbed.measure_time("reads_right_ms", began.elapsed());
    if let Err(error) = checked {
        testbed.fault_failures.push(format!("{error:#}"));
    }

    let named = complete_until(&said);
    if named.is_none() {
        let text = format!("the command does not say since when rows are missing: {said}");
        testbed.fault_failures.push(text);
    }
    let expected = CopyOf {
        acknowledged: named,
        flushed: Some(copy.map_or(lost_at, |(copied, _)| copied)),
        until: lost_at,
    };
    let api = testbed.cluster.public_api()?;
    let (violations, lost) = testbed.load.check_copy(&api, expected).await?;
    testbed.fault_violations.extend(violations);
    testbed.measure("lost_rows", lost.rows);
    let lost_span = lost.since.map_or(Duration::ZERO, |since| lost_at - since);
    testbed.measure_time("lost_span_ms", lost_span);
    if let Some(named) = named {
        let span = lost_at.saturating_duration_since(named);
        testbed.measure_time("announced_span_ms", span);
    }
    books.remove().await?;
    // New collections prove that the cluster works as before.
    testbed
        .load
        .start_over(began.elapsed().as_millis() as u64)
        .await?;
    Ok(lost_span)
}

/// The moment until which no row is missing in any collection, according to the command.
fn complete_until(said: &str) -> Option<Instant> {
    let times = said.lines().filter_map(|line| {
        let time = line.split_once(COMPLETE)?.1.split(';').next()?;
        humantime::parse_rfc3339(time).ok()
    });
    let time = times.min()?.duration_since(UNIX_EPOCH).ok()?;
    let now = Duration::from_millis(SystemClock::new().unix_ms());
    Instant::now().checked_sub(now.saturating_sub(time))
}
