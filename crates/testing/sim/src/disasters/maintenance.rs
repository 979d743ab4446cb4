//! Cancels jobs, adds and moves channels, and drains nodes. None of that may show in the rows.

use holdfast_proto::admin::{ApiKeyId, JobId, JobList, Json, ListJobs, NewApiKey};

use super::PATIENCE;
use crate::{Context, Done, Invariant, Layout, Operation, Site};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Admin, 4, cancel_job, calls: &["Jobs/Cancel", "Backups/Cancel"]),
    operation!(Admin, 3, add_channels, calls: &["Cluster/GrowChannels"]),
    operation!(Admin, 1, finish_upgrade, calls: &["Upgrade/Finish"]),
    operation!(Admin, 20, move_channel, applies: Layout::has_cluster, calls: &["Nodes/MoveChannel"]),
    operation!(Admin, 5, rebalance, applies: Layout::has_cluster, calls: &["Nodes/Rebalance"]),
    operation!(Admin, 10, drain, applies: Layout::has_cluster, calls: &["Nodes/Drain", "Wal/Drain"]),
    operation!(Admin, 2, rotate_api_key, applies: |layout| layout.logins, calls: &["ApiKeys/Create", "ApiKeys/Drop"]),
];

async fn cancel_job(cx: Context) -> Done {
    let client = cx.client_at(cx.primary())?;
    let cancelling = async {
        cx.sleep(0..60).await;
        let listed: JobList = client.admin("Jobs/List", ListJobs {}).await?;
        let id = cx
            .pick(listed.jobs.iter().filter(|job| job.ended_ms.is_none()))?
            .id;
        cx.history.disturb();
        if cx.chance(0.5) {
            cx.command(&client.node, &["jobs", "cancel", &id.to_string()])
                .await
                .success()
        } else {
            Ok(client.admin("Backups/Cancel", JobId { id }).await?)
        }
    };
    let job = cx.pick([
        "create_backup",
        "restore_beside",
        "restore_in_place",
        "branch",
    ])?;
    tokio::join!(cx.run(job), cancelling).1
}

async fn add_channels(cx: Context) -> Done {
    cx.admin(cx.primary(), &["ctl", "channels", cx.pick(["2", "3"])?])
        .await?
        .success()
}

/// A new store has the newest format level, so this must change nothing.
async fn finish_upgrade(cx: Context) -> Done {
    cx.admin(cx.primary(), &["upgrade", "finish"])
        .await?
        .success()
}

async fn rotate_api_key(cx: Context) -> Done {
    let client = cx.client_at(cx.primary())?;
    let new = NewApiKey {
        expires_in: "1h".to_owned(),
        ..NewApiKey::default()
    };
    let made: Json = client.admin("ApiKeys/Create", new).await?;
    let made: serde_json::Value = serde_json::from_str(&made.json)?;
    let id = made["id"].as_str().unwrap_or_default().to_owned();
    Ok(client.admin("ApiKeys/Drop", ApiKeyId { id }).await?)
}

fn cluster(cx: &Context) -> anyhow::Result<std::rc::Rc<Site>> {
    cx.pick(
        cx.sites()
            .into_iter()
            .filter(|site| site.shape.is_cluster()),
    )
}

async fn ctl(cx: &Context, site: &Site, args: &[&str]) -> Done {
    // A new owner of a channel dates its first writes ahead.
    cx.history.disturb();
    if cx.chance(0.5) {
        return cx
            .admin(site.index, &[&["ctl"], args].concat())
            .await?
            .success();
    }
    cx.command_on(
        cx.operator,
        &[&["ctl", "--config", &site.nodes[0].config()], args].concat(),
    )
    .await
    .success()
}

async fn move_channel(cx: Context) -> Done {
    let site = cluster(&cx)?;
    let node = cx.pick(site.with_role("stream-node"))?;
    ctl(&cx, &site, &["move", cx.pick(["0", "0", "1"])?, &node.name]).await
}

async fn rebalance(cx: Context) -> Done {
    ctl(&cx, &*cluster(&cx)?, &["rebalance"]).await
}

async fn drain(cx: Context) -> Done {
    let _incident = cx.begin_incident().await?;
    let site = cluster(&cx)?;
    let node = cx.pick(&site.nodes)?;
    let is_log = node.roles == "log-node" || (node.has("log-node") && cx.chance(0.3));
    let (args, force): (&[&str], &[&str]) = if is_log {
        (&["wal", "drain", &node.name], &["--force"])
    } else {
        (&["drain", &node.name], &[])
    };
    let drained = ctl(&cx, &site, &[args, force].concat()).await;
    cx.sleep(500..8000).await;
    let cancelled = cx
        .retry(PATIENCE, async || {
            match ctl(&cx, &site, &[args, &["--cancel"]].concat()).await {
                // The answer to an earlier try was lost.
                Err(refused) if refused.to_string().contains("is not drained") => Ok(()),
                done => done,
            }
        })
        .await;
    cx.require_if(drained.is_ok(), Invariant::Liveness, cancelled)
        .and(drained)
}
