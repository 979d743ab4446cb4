//! Planned changes between sites, which lose nothing: switchovers, homes, and replacing a standby.

use std::rc::Rc;

use anyhow::ensure;
use holdfast_proto::milvus::common::{CrossClusterTopology, MilvusCluster, ReplicateConfiguration};

use super::{PATIENCE, RECOVERY_TIME, bootstrap::bootstrap, objects::Objects};
use crate::{Context, Done, Invariant, Layout, Operation, Site, model::Table, now};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Admin, 30, switchover, applies: Layout::has_regions, calls: &["Regions/Run", "Regions/Switchover", "UpdateReplicateConfiguration"]),
    operation!(Admin, 6, move_database, applies: Layout::has_regions, calls: &["Regions/MoveDatabase", "Regions/AddGroup"]),
    operation!(Admin, 8, compare_sites, applies: Layout::has_regions, calls: &["Regions/Verify"]),
    operation!(Fault, 20, replace_standby, applies: may_have_standalone_standby, calls: &["Regions/Remove"]),
    operation!(Fault, 10, rejoin_standby, applies: may_have_standalone_standby, calls: &["Regions/Rejoin"]),
];

fn may_have_standalone_standby(layout: &Layout) -> bool {
    layout.has_regions() && layout.sites.iter().any(|shape| !shape.is_cluster())
}

impl Context {
    pub(super) fn site_other_than(&self, index: usize) -> anyhow::Result<Rc<Site>> {
        self.pick(self.sites().into_iter().filter(|site| site.index != index))
    }
}

async fn switchover(cx: Context) -> Done {
    let _incident = cx.begin_incident().await?;
    let (group, (_, primary)) = cx.pick(cx.terms())?;
    let site = cx.site_other_than(primary)?;
    let was_healthy = cx.is_undisturbed_since(now());
    // Commands that go to the former primary are refused.
    cx.history.disturb();
    let faults = cx.history.faults();
    let done = if cx.has_homes() || cx.chance(0.8) {
        cx.admin(site.index, &["region", "switchover", "--group", &group])
            .await?
            .success()
    } else {
        update_replicate_configuration(&cx, &site).await
    };
    cx.history.disturb();
    cx.require_if(
        was_healthy && faults == cx.history.faults(),
        Invariant::Liveness,
        done,
    )?;
    cx.groups_at(site.index).await.map(drop)
}

async fn update_replicate_configuration(cx: &Context, primary: &Site) -> Done {
    let mut sites = ReplicateConfiguration::default();
    for site in cx.sites() {
        sites.clusters.push(MilvusCluster {
            cluster_id: site.name.to_owned(),
            ..MilvusCluster::default()
        });
        if site.index != primary.index {
            let source_cluster_id = primary.name.to_owned();
            let target_cluster_id = site.name.to_owned();
            sites.cross_cluster_topology.push(CrossClusterTopology {
                source_cluster_id,
                target_cluster_id,
            });
        }
    }
    let request = request!(UpdateReplicateConfigurationRequest {
        replicate_configuration: Some(sites)
    });
    Ok(cx
        .client_at(primary.index)?
        .change("UpdateReplicateConfiguration", request)
        .await?)
}

async fn move_database(cx: Context) -> Done {
    let _incident = cx.begin_incident().await?;
    ensure!(!cx.has_homes(), "one is enough");
    let site = cx.pick(cx.sites())?;
    add_home(&cx, site.index).await.map(drop)
}

/// Gives a new database a home of its own, and a collection.
pub(super) async fn add_home(cx: &Context, site: usize) -> anyhow::Result<Table> {
    let database = cx.new_name("home");
    let client = cx.client_at(site)?;
    client
        .change(
            "CreateDatabase",
            request!(CreateDatabaseRequest {
                db_name: database.clone()
            }),
        )
        .await?;
    cx.history.disturb();
    cx.command(&client.node, &["region", "move", &database])
        .await
        .success()?;
    cx.groups_at(site).await?;
    client.create_table(&database).await
}

async fn compare_sites(cx: Context) -> Done {
    let began = now();
    let done = cx.command(&cx.client()?.node, &["region", "verify"]).await;
    cx.require_if(
        cx.is_undisturbed_since(began),
        Invariant::Copies,
        done.success(),
    )
}

/// Stops a standalone site that has nothing which the others lack, and keeps clients away from it.
async fn stop_standby(cx: &Context) -> anyhow::Result<Rc<Site>> {
    // Most faults overlap, so a step that did not wait for the others would hardly ever go on.
    let is_quiet = async || {
        cx.check_sites().await?;
        ensure!(
            cx.disasters.forks.borrow().is_empty() && cx.is_only_fault_since(now()),
            "it may have a salvage, or take over"
        );
        Ok(())
    };
    Box::pin(cx.retry(RECOVERY_TIME, is_quiet)).await?;
    let site = cx.site_other_than(cx.primary())?;
    ensure!(
        !site.shape.is_cluster() && cx.terms().values().all(|(_, home)| *home != site.index),
        "it is a cluster or a home"
    );
    cx.note(site.name);
    site.takes_clients.set(false);
    site.kill();
    Ok(site)
}

async fn replace_standby(cx: Context) -> Done {
    let _incident = cx.begin_incident().await?;
    let site = stop_standby(&cx).await?;
    cx.require(Invariant::Liveness, start_empty(&cx, &site).await)
}

/// Removes a standalone site, and lets it join again without any data.
pub(super) async fn start_empty(cx: &Context, site: &Site) -> Done {
    remove(cx, site).await?;
    join_empty(cx, site).await
}

pub(super) async fn remove(cx: &Context, site: &Site) -> Done {
    site.kill();
    for backup in cx
        .disasters
        .backups
        .borrow()
        .iter()
        .filter(|backup| backup.site == Some(site.index))
    {
        backup.may_be_gone.set(true);
    }
    let remove = async || {
        let done = cx
            .admin(cx.primary(), &["region", "remove", site.name])
            .await?;
        if done.stderr.contains("there is no site") {
            Ok(())
        } else {
            done.success()
        }
    };
    cx.retry(PATIENCE, remove).await
}

/// Starts a stopped site without any data.
pub(super) async fn join_empty(cx: &Context, site: &Site) -> Done {
    // The site's last puts may still be on their way.
    cx.wait_for_other_faults().await?;
    cx.sleep(1000..3000).await;
    let stores = [
        Objects::first(site),
        Objects::Folder(site.nodes[0].data_dir()),
    ];
    stores
        .into_iter()
        .chain(Objects::second(site))
        .try_for_each(|store| store.clear())?;
    site.set("region.standby_of", &cx.site(cx.primary()).url());
    site.start();
    cx.wait_for_sites().await?;
    site.takes_clients.set(true);
    Ok(())
}

async fn rejoin_standby(cx: Context) -> Done {
    let by_command = cx.chance(0.5);
    rejoin(cx, by_command).await
}

/// A standby loses all but its objects, is bootstrapped from them, and takes its former place.
pub(super) async fn rejoin(cx: Context, by_command: bool) -> Done {
    let _incident = cx.begin_incident().await?;
    let site = stop_standby(&cx).await?;
    let node = &site.nodes[0];
    let rejoining = async {
        let mut from = format!("s3://{}", holdfast_mock_s3::BUCKET);
        if site.bucket.is_none() {
            from = cx.path(&cx.new_name("copy"));
            Objects::first(&site).copy_to(&Objects::Folder(from.clone().into()))?;
        }
        site.set(
            "region.standby_of",
            &if by_command {
                String::new()
            } else {
                cx.site(cx.primary()).url()
            },
        );
        let attempt = async || {
            for entry in std::fs::read_dir(node.machine.dir())? {
                std::fs::remove_dir_all(entry?.path())?;
            }
            let done = bootstrap(&cx, node, &from, &["--assume-dead"]).await;
            // The primary has whatever the report names as missing.
            if done.stdout.is_empty() {
                done.success()
            } else {
                Ok(())
            }
        };
        cx.retry(PATIENCE, attempt).await?;
        // Calls that had chosen this site must not reach it while it stands alone.
        let _alone = cx.clients.write().await;
        site.start();
        if by_command {
            cx.retry(PATIENCE, async || {
                cx.admin(site.index, &["region", "rejoin"]).await?.success()
            })
            .await?;
        }
        cx.wait_for_sites().await
    };
    cx.require(Invariant::Liveness, Box::pin(rejoining).await)?;
    site.takes_clients.set(true);
    Ok(())
}
