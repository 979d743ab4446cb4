//! Drills of `holdfast-drill` with their limits, which on simulated time hold on any machine.

mod load;

use std::{rc::Rc, time::Duration};

use anyhow::{Context as _, ensure};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use self::load::Load;
use crate::node::RPC_PORT;
use crate::{Context, Done, Layout, Node, Scenario, Shape, now};
use crate::{client::Client, rows};

pub(super) const SCENARIOS: &[Scenario] = &[
    scenario!(
        writes_resume_within_a_second_after_an_owner_is_killed,
        cluster
    ),
    scenario!(
        writes_resume_within_three_seconds_after_a_zone_is_cut_off,
        cluster
    ),
    scenario!(an_owner_that_wakes_from_a_pause_does_no_harm, cluster),
    scenario!(a_rolling_restart_stops_writes_for_a_second_at_most, cluster),
    scenario!(writes_resume_within_15_seconds_after_a_power_loss, cluster),
    scenario!(a_node_has_work_only_while_the_others_reach_it, combined),
];

const SECOND: Duration = Duration::from_secs(1);
/// The time in which all servers are ready after a fault, and the log has all its copies.
const HEALED_WITHIN: Duration = Duration::from_secs(60);

fn cluster() -> Layout {
    let mut layout = Layout::of(&[Shape::Separate]);
    layout.settings.set("channels", 2);
    // The limits are those of the default timers.
    layout
        .cluster_settings
        .remove("quorum_wal.heartbeat_interval");
    layout.cluster_settings.remove("etcd.watch_silence_max");
    layout
}

async fn writes_resume_within_a_second_after_an_owner_is_killed(cx: Context) -> Done {
    let load = Load::new(&cx).await?;
    let mut gaps = Vec::new();
    for _ in 0..3 {
        let owner = owner(&cx).await?;
        let fault = async {
            owner.kill();
            load.until_a_write_succeeds().await?;
            sleep(2 * SECOND).await;
            owner.start();
            until_healed(&cx).await
        };
        let seen = load.during(Box::pin(fault)).await?;
        ensure!(seen.failed_reads.is_empty(), "{seen:?}");
        gaps.push(seen.write_gap);
    }
    gaps.sort();
    ensure!(
        gaps[1] <= SECOND && gaps[2] <= 5 * SECOND / 2,
        "no writes for {gaps:?}"
    );
    Ok(())
}

/// Clients still reach the zone's proxy, which must give them no stale answer.
async fn writes_resume_within_three_seconds_after_a_zone_is_cut_off(cx: Context) -> Done {
    let load = Load::new(&cx).await?;
    let owner = owner(&cx).await?;
    let site = cx.site(0);
    let zone = |node: &Node| node.settings.borrow().text("zone").to_owned();
    let mut inside = Vec::new();
    let mut outside = Vec::new();
    outside.extend(site.etcd.iter().map(|etcd| etcd.machine));
    outside.extend(site.bucket.iter().map(|bucket| bucket.machine));
    for node in &site.nodes {
        if zone(node) == zone(&owner) {
            inside.push(node.machine);
        } else {
            outside.push(node.machine);
        }
    }
    let fault = async {
        cx.cut(&inside, &outside, sleep(15 * SECOND)).await;
        until_healed(&cx).await
    };
    let seen = load.during(Box::pin(fault)).await?;
    ensure!(seen.write_gap <= 3 * SECOND, "{seen:?}");
    Ok(())
}

fn combined() -> Layout {
    Layout {
        sites: vec![Shape::Combined],
        ..cluster()
    }
}

/// The node keeps its links with etcd and the log-nodes, so nothing else takes it for dead.
async fn a_node_has_work_only_while_the_others_reach_it(cx: Context) -> Done {
    let client = cx.client()?;
    let table = client.create_table_with("default", load::SPEC).await?;
    let wrong = owner(&cx).await?;
    let mut others = cx.nodes();
    others.retain(|node| node.name != wrong.name);
    let machines: Vec<_> = others.iter().map(|node| node.machine).collect();
    let client = Client::new(&cx, &others[0]);
    let keys: Vec<_> = rows::keys_of(0).collect();
    let is_excluded = async || {
        let why = wrong
            .ready()
            .await
            .err()
            .context("it is ready")?
            .to_string();
        ensure!(
            why.contains("gets no work") && why.contains(":19531"),
            "{why}"
        );
        let status = status(&cx).await?;
        let mut channels = status["channels"].as_array().into_iter().flatten();
        ensure!(
            status["coordinator"] != wrong.name && channels.all(|it| it["owner"] != wrong.name),
            "{status}"
        );
        others[0].ready().await?;
        others[1].ready().await
    };

    let losing_its_work = async {
        let began = now();
        client.write_keys(&table, &keys).await?;
        cx.note(format_args!("the write took {:?}", now() - began));
        ensure!(
            now() - began <= 3 * SECOND,
            "the write took {:?}",
            now() - began
        );
        cx.retry(2 * SECOND, &is_excluded).await?;
        // When it starts again, it must not get a channel even for a moment.
        let epochs = async || {
            anyhow::Ok([0, 1].map({
                let status = status(&cx).await?;
                move |channel| status["channels"][channel]["epoch"].clone()
            }))
        };
        let before = epochs().await?;
        wrong.kill();
        wrong.start();
        cx.retry(10 * SECOND, &is_excluded).await?;
        ensure!(epochs().await? == before, "a channel has moved");
        anyhow::Ok(())
    };
    cx.block(
        &machines,
        &[wrong.machine],
        RPC_PORT,
        Box::pin(losing_its_work),
    )
    .await?;
    cx.retry(5 * SECOND, async || wrong.ready().await).await?;

    // A node that can't call the others is excluded too, and they are not.
    cx.block(
        &[wrong.machine],
        &machines,
        RPC_PORT,
        Box::pin(cx.retry(12 * SECOND, &is_excluded)),
    )
    .await?;
    cx.history.disturb();
    until_healed(&cx).await
}

async fn an_owner_that_wakes_from_a_pause_does_no_harm(cx: Context) -> Done {
    let load = Load::new(&cx).await?;
    let process = owner(&cx)
        .await?
        .process()
        .context("the owner has exited")?;
    let fault = async {
        process.pause();
        sleep(10 * SECOND).await;
        process.resume();
        until_healed(&cx).await
    };
    let seen = load.during(Box::pin(fault)).await?;
    ensure!(seen.write_gap <= 3 * SECOND, "{seen:?}");
    Ok(())
}

async fn a_rolling_restart_stops_writes_for_a_second_at_most(cx: Context) -> Done {
    let load = Load::new(&cx).await?;
    let site = cx.site(0);
    let fault = async {
        for node in &site.nodes {
            cx.note(format_args!("restarts {}", node.name));
            let process = node.process().context("a server has exited")?;
            process.terminate();
            let code = node.hold(timeout(30 * SECOND, process.wait())).await;
            ensure!(code == Ok(0), "{} stops with {code:?}", node.name);
            cx.retry(HEALED_WITHIN, async || site.ready().await).await?;
            load.until_a_write_succeeds().await?;
        }
        until_healed(&cx).await
    };
    let seen = load.during(Box::pin(fault)).await?;
    let all_are_answered = seen.unknown_writes.is_empty() && seen.failed_reads.is_empty();
    ensure!(seen.write_gap <= SECOND && all_are_answered, "{seen:?}");
    Ok(())
}

async fn writes_resume_within_15_seconds_after_a_power_loss(cx: Context) -> Done {
    let load = Load::new(&cx).await?;
    let site = cx.site(0);
    let fault = async {
        for machine in site.machines() {
            machine.lose_power();
        }
        site.start();
        until_healed(&cx).await
    };
    let seen = load.during(Box::pin(fault)).await?;
    ensure!(seen.write_gap <= 15 * SECOND, "{seen:?}");
    Ok(())
}

async fn status(cx: &Context) -> anyhow::Result<Value> {
    let proxy = cx.client()?.node;
    cx.command(&proxy, &["ctl", "status", "--json"])
        .await
        .json()
}

/// The owner of the first channel.
async fn owner(cx: &Context) -> anyhow::Result<Rc<Node>> {
    let status = status(cx).await?;
    let name = &status["channels"][0]["owner"];
    let found = cx.nodes().into_iter().find(|node| *name == node.name);
    found.with_context(|| format!("the owner is {name}"))
}

async fn until_healed(cx: &Context) -> Done {
    let began = now();
    cx.retry(HEALED_WITHIN, async || {
        cx.site(0).ready().await?;
        let status = status(cx).await?;
        for log in status["logs"].as_array().context("no logs are shown")? {
            let lacking = log["under_replicated"].as_array();
            ensure!(
                lacking.is_some_and(Vec::is_empty),
                "copies are missing: {log}"
            );
        }
        Ok(())
    })
    .await?;
    cx.note(format_args!("healed after {:?}", now() - began));
    Ok(())
}
