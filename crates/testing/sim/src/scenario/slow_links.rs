//! Scenarios in which connections break on links with a round trip of one second. The links stay slow
//! until service is back.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_sim_os::{Machine, connection_attempts};

use crate::{Context, Done, Layout, Scenario, Shape, now, operations::faults::reset_all};

pub(super) const SCENARIOS: &[Scenario] = &[
    scenario!(service_returns_over_slow_links_to_etcd, combined),
    scenario!(service_returns_over_slow_links_between_nodes, combined),
    scenario!(service_returns_while_all_links_of_a_node_are_slow, combined),
];

/// The delay of each direction.
const DELAY: Duration = Duration::from_millis(500);
const RETURNS_WITHIN: Duration = Duration::from_secs(90);
/// The most connections that one machine may try to open to another in a second, on average.
const ATTEMPTS_PER_SECOND_MAX: f64 = 3.0;

fn combined() -> Layout {
    Layout::of(&[Shape::Combined])
}

fn nodes(cx: &Context) -> Vec<Machine> {
    cx.site(0).nodes.iter().map(|node| node.machine).collect()
}

fn etcd(cx: &Context) -> Vec<Machine> {
    cx.site(0).etcd.iter().map(|etcd| etcd.machine).collect()
}

async fn service_returns_over_slow_links_to_etcd(cx: Context) -> Done {
    check(&cx, &nodes(&cx), &etcd(&cx)).await
}

async fn service_returns_over_slow_links_between_nodes(cx: Context) -> Done {
    check(&cx, &nodes(&cx), &nodes(&cx)).await
}

async fn service_returns_while_all_links_of_a_node_are_slow(cx: Context) -> Done {
    let nodes = nodes(&cx);
    check(&cx, &nodes[..1], &[&nodes[1..], &etcd(&cx)].concat()).await
}

/// Slows the links between two groups, and breaks their connections twice. Each time, schema changes,
/// writes and reads must work again.
async fn check(cx: &Context, these: &[Machine], those: &[Machine]) -> Done {
    let pairs = these
        .iter()
        .flat_map(|a| those.iter().map(move |b| (*a, *b)));
    let pairs = Vec::from_iter(pairs.filter(|(a, b)| a != b));
    let before = Vec::from_iter(pairs.iter().map(|(a, b)| connection_attempts(*a, *b)));
    let began = now();
    let script = async {
        for _ in 0..2 {
            reset_all(these, those);
            let serving = cx.retry(RETURNS_WITHIN, async || {
                let mut client = cx.client()?;
                client.patience = RETURNS_WITHIN / 2;
                let table = client.create_plain_table().await?;
                client.write(&table).await?;
                client.check_table(&table).await
            });
            serving.await.context("service does not return")?;
            cx.sleep(5_000..5_100).await;
        }
        anyhow::Ok(())
    };
    cx.slow_down(these, those, DELAY, Box::pin(script)).await?;
    let seconds = now().saturating_sub(began).as_secs_f64();
    for ((from, to), before) in pairs.into_iter().zip(before) {
        let attempts = connection_attempts(from, to) - before;
        let (from, to) = (from.name(), to.name());
        let found = format!("{from} has connected to {to} {attempts} times in {seconds:.0} s");
        cx.note(&found);
        ensure!(attempts as f64 <= ATTEMPTS_PER_SECOND_MAX * seconds, found);
    }
    Ok(())
}
