//! Faults of processes, links, clocks, disks, etcd and buckets. None destroys what was synced.

use std::{rc::Rc, time::Duration};

use futures::future::join_all;
use holdfast_mock_etcd::Faults as EtcdFaults;
use holdfast_mock_s3::Faults as BucketFaults;
use holdfast_sim_os::{Disk, Machine};
use tokio::{task::spawn_local, time::timeout};

use crate::node::{LOG_PORT, RPC_PORT};
use crate::outages::{Part, RECOVERY_TIME};
use crate::{Context, Done, Etcd, Layout, Node, Operation, Shape, now};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Fault, 15, crash),
    operation!(Fault, 10, lose_power),
    operation!(Fault, 4, lose_power_at_site, applies: Layout::has_cluster),
    operation!(Fault, 6, restart),
    operation!(Fault, 10, pause),
    operation!(Fault, 15, isolate_node, applies: Layout::has_cluster),
    operation!(Fault, 150, cut_off_from_log, applies: |layout| layout.sites[0] == Shape::Separate),
    operation!(Fault, 15, cut_some_links, applies: has_links),
    operation!(Fault, 20, wrong_firewall, applies: Layout::has_cluster),
    operation!(Fault, 12, cut_sites, applies: Layout::has_regions),
    operation!(Fault, 8, slow_links, applies: has_links),
    operation!(Fault, 6, reset_connections, applies: has_links),
    operation!(Fault, 6, wrong_clock),
    operation!(Fault, 5, full_disk),
    operation!(Fault, 5, nearly_full_disk),
    operation!(Fault, 4, failing_disk),
    operation!(Fault, 6, slow_disk),
    operation!(Fault, 6, etcd_outage, applies: has_etcd),
    operation!(Fault, 10, late_watches, applies: Layout::has_cluster),
    operation!(Fault, 8, lost_etcd_replies, applies: has_etcd),
    operation!(Fault, 6, expire_sessions, applies: Layout::has_cluster),
    operation!(Fault, 3, compact_etcd, applies: Layout::has_cluster),
    operation!(Fault, 6, bucket_outage, applies: Layout::has_bucket),
    operation!(Fault, 8, lost_bucket_replies, applies: Layout::has_bucket),
    operation!(Fault, 6, late_puts, applies: Layout::has_bucket),
    operation!(Fault, 8, slow_bucket, applies: Layout::has_bucket),
];

fn has_links(layout: &Layout) -> bool {
    layout.has_bucket() || layout.has_regions()
}

fn has_etcd(layout: &Layout) -> bool {
    layout.has_cluster() || layout.witness
}

async fn crash(cx: Context) -> Done {
    let node = victim_to_stop(&cx)?;
    cx.pick(node.process())?.kill();
    node.hold(downtime(&cx)).await;
    spawn_local(end_outage_when_ready(cx, node));
    Ok(())
}

async fn lose_power(cx: Context) -> Done {
    let node = victim_to_stop(&cx)?;
    node.machine.lose_power();
    node.hold(downtime(&cx)).await;
    spawn_local(end_outage_when_ready(cx, node));
    Ok(())
}

async fn lose_power_at_site(cx: Context) -> Done {
    let site = cx.pick(cx.sites())?;
    cx.note(site.name);
    cx.disturbs(Part::Site(site.index));
    let running = site.nodes.iter().filter(|node| node.is_running());
    let outages = running.map(|node| {
        node.machine.lose_power();
        node.hold(cx.sleep(0..2000))
    });
    join_all(outages).await;
    Ok(())
}

/// Stops a server as Kubernetes does.
async fn restart(cx: Context) -> Done {
    let node = victim_to_stop(&cx)?;
    let process = cx.pick(node.process())?;
    process.terminate();
    let stopped = node
        .hold(timeout(Duration::from_secs(30), process.wait()))
        .await;
    stopped.inspect_err(|_| process.kill())?;
    spawn_local(end_outage_when_ready(cx, node));
    Ok(())
}

/// A standalone server without other sites has recovered as soon as it says that it is ready.
async fn end_outage_when_ready(cx: Context, node: Rc<Node>) {
    let is_alone = !cx.layout.has_cluster() && !cx.layout.has_regions();
    if is_alone
        && cx
            .retry(RECOVERY_TIME, async || node.ready().await)
            .await
            .is_ok()
    {
        cx.end_outage_within(Duration::ZERO);
    }
}

async fn pause(cx: Context) -> Done {
    let process = cx.pick(victim(&cx)?.process())?;
    process.pause();
    downtime(&cx).await;
    process.resume();
    Ok(())
}

/// Cuts a node off from all other servers and stores. Clients still reach it.
async fn isolate_node(cx: Context) -> Done {
    let node = victim(&cx)?;
    cx.cut(&[node.machine], &some_machines(&cx, 1.0), a_while(&cx))
        .await;
    Ok(())
}

/// Cuts the owner of a channel off from the log. Proxies still reach it, and it can't learn that it
/// was replaced.
async fn cut_off_from_log(cx: Context) -> Done {
    let site = cx.site(0);
    let owner = cx.pick(site.owners())?;
    cx.note(&owner.name);
    cx.disturbs(Part::Site(site.index));
    let log_nodes = site
        .with_role("log-node")
        .into_iter()
        .map(|node| node.machine);
    let others: Vec<Machine> = log_nodes
        .chain(site.etcd.iter().map(|etcd| etcd.machine))
        .collect();
    cx.cut(&[owner.machine], &others, a_busy_while(&cx)).await;
    Ok(())
}

/// Some or all nodes can't call one node, or that node can't call them. The other direction works, and so does etcd.
async fn wrong_firewall(cx: Context) -> Done {
    let mut from = some_machines(&cx, cx.pick([0.4, 1.0])?);
    let mut to = vec![victim(&cx)?.machine];
    if cx.chance(0.4) {
        cx.note("only its own calls");
        std::mem::swap(&mut from, &mut to);
    }
    let port = cx.pick([RPC_PORT, RPC_PORT, LOG_PORT])?;
    cx.note(format_args!("port {port}"));
    cx.block(&from, &to, port, a_busy_while(&cx)).await;
    Ok(())
}

async fn cut_some_links(cx: Context) -> Done {
    delay_some_links(&cx, Duration::MAX).await
}

/// Delays some links of a node: in one direction, or in both with broken connections.
async fn slow_links(cx: Context) -> Done {
    let delay = Duration::from_millis(cx.range(10..501));
    if cx.chance(0.4) {
        return delay_some_links(&cx, delay).await;
    }
    cx.note(format_args!(
        "with a round trip of {:?} and resets",
        2 * delay
    ));
    let node = [victim(&cx)?.machine];
    let others = some_machines(&cx, 0.8);
    let resets = async {
        for _ in 0..cx.range(1..4) {
            reset_all(&node, &others);
            a_while(&cx).await;
        }
    };
    cx.slow_down(&node, &others, delay, resets).await;
    Ok(())
}

/// Breaks all connections between two groups of machines.
pub(crate) fn reset_all(these: &[Machine], those: &[Machine]) {
    for this in these {
        for that in those.iter().filter(|it| *it != this) {
            holdfast_sim_os::reset_connections(*this, *that);
        }
    }
}

async fn delay_some_links(cx: &Context, delay: Duration) -> Done {
    let mut from = vec![victim(cx)?.machine];
    let mut to = some_machines(cx, 0.6);
    if cx.chance(0.5) {
        cx.note("only what it receives");
        std::mem::swap(&mut from, &mut to);
    }
    cx.delay(&from, &to, delay, a_while(cx)).await;
    Ok(())
}

async fn cut_sites(cx: Context) -> Done {
    cx.disturbs(Part::Replication);
    let site = cx.pick(cx.sites())?;
    let others = cx
        .sites()
        .into_iter()
        .filter(|other| other.index != site.index);
    let mut others: Vec<Machine> = others.flat_map(|other| other.machines()).collect();
    let witness = cx.witness.as_ref().filter(|_| cx.chance(0.5));
    others.extend(witness.map(|witness| witness.machine));
    cx.note(format_args!(
        "{}{}",
        site.name,
        witness.map_or("", |_| ", also from the witness")
    ));
    cx.cut(&site.machines(), &others, cx.sleep(1000..12_000))
        .await;
    Ok(())
}

/// Resets connections while answers are slow, so that some answers are lost after their calls have
/// taken effect.
async fn reset_connections(cx: Context) -> Done {
    let machine = victim(&cx)?.machine;
    let others = some_machines(&cx, 0.7);
    let resets = async {
        for _ in 0..cx.range(1..10) {
            cx.sleep(0..600).await;
            reset_all(&[machine], &others);
        }
    };
    cx.delay(&others, &[machine], Duration::from_millis(40), resets)
        .await;
    Ok(())
}

async fn wrong_clock(cx: Context) -> Done {
    let machine = victim(&cx)?.machine;
    let offset = cx.pick([800, 10_000, 3_600_000])? * cx.pick([-1, 1])?;
    cx.note(format_args!("by {offset} ms"));
    machine.set_clock(offset, cx.range(-500..500));
    a_while(&cx).await;
    machine.set_clock(0, 0);
    Ok(())
}

async fn full_disk(cx: Context) -> Done {
    break_disk(&cx, Disk::Full).await.map(drop)
}

/// Nearly fills a disk: small writes fit and large ones don't, and the server can make room by
/// deleting files.
async fn nearly_full_disk(cx: Context) -> Done {
    let machine = victim(&cx)?.machine;
    let free = 4096 << cx.range(0..11);
    machine.set_disk(Disk::Limited(
        holdfast_sim_os::used_bytes(&machine.dir()) + free,
    ));
    a_while(&cx).await;
    machine.set_disk(Disk::Healthy);
    Ok(())
}

/// A log does not trust a disk again after a failed sync, so the operator restarts the server.
async fn failing_disk(cx: Context) -> Done {
    let node = break_disk(&cx, Disk::Failing).await?;
    if let Some(process) = node.process() {
        process.kill();
    }
    node.supervise();
    Ok(())
}

async fn slow_disk(cx: Context) -> Done {
    break_disk(&cx, Disk::Slow(Duration::from_millis(cx.range(5..200))))
        .await
        .map(drop)
}

async fn break_disk(cx: &Context, disk: Disk) -> anyhow::Result<Rc<Node>> {
    let node = victim(cx)?;
    node.machine.set_disk(disk);
    a_while(cx).await;
    node.machine.set_disk(Disk::Healthy);
    Ok(node)
}

async fn etcd_outage(cx: Context) -> Done {
    break_etcd(
        &cx,
        EtcdFaults {
            unavailable: true,
            ..EtcdFaults::default()
        },
    )
    .await
}

async fn late_watches(cx: Context) -> Done {
    let watch_delay = Duration::from_millis(cx.range(50..4000));
    break_etcd(
        &cx,
        EtcdFaults {
            watch_delay,
            ..EtcdFaults::default()
        },
    )
    .await
}

async fn lost_etcd_replies(cx: Context) -> Done {
    let delay = Duration::from_millis(cx.range(0..50));
    break_etcd(
        &cx,
        EtcdFaults {
            lost_replies: 0.3,
            delay,
            ..EtcdFaults::default()
        },
    )
    .await
}

async fn expire_sessions(cx: Context) -> Done {
    etcd(&cx)?.mock.expire_leases();
    cx.sleep(500..1000).await;
    Ok(())
}

/// Compacts etcd's history, so that a node comes back to find that its watches can't resume.
async fn compact_etcd(cx: Context) -> Done {
    let etcd = etcd(&cx)?;
    let node = victim(&cx)?;
    cx.cut(&[node.machine], &[etcd.machine], downtime(&cx))
        .await;
    etcd.mock.compact();
    holdfast_sim_os::reset_connections(node.machine, etcd.machine);
    Ok(())
}

async fn break_etcd(cx: &Context, faults: EtcdFaults) -> Done {
    let etcd = etcd(cx)?;
    etcd.mock.set_faults(faults);
    a_while(cx).await;
    etcd.mock.set_faults(EtcdFaults::default());
    Ok(())
}

async fn bucket_outage(cx: Context) -> Done {
    let silent = cx.chance(0.5);
    break_bucket(
        &cx,
        BucketFaults {
            silent,
            unavailable: !silent,
            ..BucketFaults::default()
        },
    )
    .await
}

async fn lost_bucket_replies(cx: Context) -> Done {
    break_bucket(
        &cx,
        BucketFaults {
            errors: 0.15,
            lost_replies: 0.3,
            ..BucketFaults::default()
        },
    )
    .await
}

async fn late_puts(cx: Context) -> Done {
    let late_by = Duration::from_millis(cx.range(2100..6000));
    break_bucket(
        &cx,
        BucketFaults {
            late_puts: 0.2,
            late_by,
            ..BucketFaults::default()
        },
    )
    .await?;
    tokio::time::sleep(late_by).await;
    Ok(())
}

async fn slow_bucket(cx: Context) -> Done {
    let [read_delay, write_delay] = [(); 2].map(|()| Duration::from_millis(cx.range(5..300)));
    break_bucket(
        &cx,
        BucketFaults {
            read_delay,
            write_delay,
            ..BucketFaults::default()
        },
    )
    .await
}

async fn break_bucket(cx: &Context, faults: BucketFaults) -> Done {
    let sites = cx.sites();
    let buckets = sites
        .iter()
        .flat_map(|site| site.bucket.iter().chain(&site.second_bucket));
    let bucket = cx.pick(buckets)?;
    cx.note(bucket.machine.name());
    cx.disturbs(
        cx.part_of(bucket.machine)
            .expect("each store belongs to a part"),
    );
    bucket.mock.set_faults(faults);
    a_while(cx).await;
    bucket.mock.set_faults(BucketFaults::default());
    Ok(())
}

/// A running server, whose site the fault disturbs.
fn victim(cx: &Context) -> anyhow::Result<Rc<Node>> {
    let (site, node) = running_server(cx)?;
    cx.disturbs(Part::Site(site));
    Ok(node)
}

/// Like [`victim`], for a fault that ends the process. The loss of a log-node must go unnoticed.
fn victim_to_stop(cx: &Context) -> anyhow::Result<Rc<Node>> {
    let (site, node) = running_server(cx)?;
    cx.disturbs(if node.roles == "log-node" {
        Part::LogNode(site)
    } else {
        Part::Site(site)
    });
    Ok(node)
}

/// Picks a server, and returns it with its site. Owners of channels have the most to lose, so they are
/// chosen more often.
fn running_server(cx: &Context) -> anyhow::Result<(usize, Rc<Node>)> {
    let site = cx.pick(cx.sites())?;
    let nodes = if site.shape.is_cluster() && cx.chance(0.4) {
        site.owners()
    } else {
        site.nodes.clone()
    };
    let node = cx.pick(nodes.into_iter().filter(|node| node.is_running()))?;
    cx.note(&node.name);
    Ok((site.index, node))
}

fn etcd(cx: &Context) -> anyhow::Result<Etcd> {
    let of_sites = cx.sites().into_iter().filter_map(|site| site.etcd.clone());
    let etcd = cx.pick(of_sites.chain(cx.witness.clone()))?;
    cx.note(etcd.machine.name());
    cx.disturbs(
        cx.part_of(etcd.machine)
            .expect("each store belongs to a part"),
    );
    Ok(etcd)
}

/// Picks a random `share` of the machines of all servers and stores.
fn some_machines(cx: &Context, share: f64) -> Vec<Machine> {
    let sites = cx.sites();
    let nodes = sites
        .iter()
        .flat_map(|site| &site.nodes)
        .map(|node| node.machine);
    let buckets = sites
        .iter()
        .flat_map(|site| site.bucket.iter().chain(&site.second_bucket));
    let etcds = sites.iter().flat_map(|site| &site.etcd).chain(&cx.witness);
    let machines: Vec<Machine> = nodes
        .chain(buckets.map(|bucket| bucket.machine))
        .chain(etcds.map(|etcd| etcd.machine))
        .filter(|_| cx.chance(share))
        .collect();
    let names: Vec<String> = machines.iter().map(|machine| machine.name()).collect();
    cx.note(format_args!("its links with {}", names.join(", ")));
    machines
}

/// Waits for a random downtime. It is mostly short, since a standalone server does nothing
/// meanwhile, but sometimes longer than a session.
async fn downtime(cx: &Context) {
    cx.sleep(if cx.chance(0.7) { 0..1500 } else { 1500..9000 })
        .await;
}

async fn a_while(cx: &Context) {
    cx.sleep(500..8000).await;
}

/// Waits a while, with clients that keep the proxies busy. Only busy proxies spread reads over
/// several nodes.
async fn a_busy_while(cx: &Context) {
    let until = now() + Duration::from_millis(cx.range(500..8000));
    while now() < until {
        cx.sleep(200..800).await;
        drop(cx.provoke(&["read_in_parallel", "read_after_write"]).await);
    }
}
