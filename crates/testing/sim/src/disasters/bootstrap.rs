//! Bootstraps new servers from copies of stores and from backups, and sites that lost their metadata.

use std::{
    fs,
    rc::Rc,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, ensure};

use super::{
    PATIENCE, RECOVERY_TIME,
    damage::damage,
    moments::{DATED_AHEAD_MAX, Target},
    objects::Objects,
    past::read_at,
    restores::load_and_read,
};
use crate::{
    Client, Context, Done, Invariant, Node, Operation, Output, STANDALONE, Site,
    client::CallError,
    model::{Table, View},
    now,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Admin, 12, bootstrap_copy, events: &["a second bucket is bootstrapped", "a damaged copy is bootstrapped"]),
    operation!(Admin, 4, bootstrap_backup),
    operation!(Fault, 6, lose_metadata),
];

/// How far the first store and the second bucket of a healthy primary may lag behind.
const FIRST_LAG_MAX: Duration = Duration::from_secs(1);
const SECOND_LAG_MAX: Duration = Duration::from_secs(3);
/// Milvus's code for a load into a resource group with too few nodes.
const GROUP_LACKS_NODES: i32 = 304;

/// A server on which a bootstrap is rehearsed. No fault reaches it.
pub(super) struct Trial {
    cx: Context,
    pub(super) node: Rc<Node>,
}

impl Trial {
    pub(super) fn new(cx: &Context) -> Self {
        let node = cx.add_node(&cx.new_name("trial"), STANDALONE, cx.settings());
        Self {
            cx: cx.clone(),
            node,
        }
    }

    pub(super) async fn bootstrap(&self, from: &str) -> Output {
        // Unless it is isolated, the new server would continue the source's backup schedule.
        let is_isolated = self.cx.disasters.has_schedule.get() || self.cx.chance(0.3);
        bootstrap(
            &self.cx,
            &self.node,
            from,
            if is_isolated { &["--isolated"] } else { &[] },
        )
        .await
    }

    pub(super) async fn start(&self) -> anyhow::Result<Client> {
        self.node.start();
        let ready = self
            .cx
            .retry(RECOVERY_TIME, async || self.node.ready().await)
            .await;
        self.cx.require(Invariant::Bootstrap, ready)?;
        Ok(Client::new(&self.cx, &self.node))
    }

    async fn check(&self, table: &Table, name: &str, view: &View) -> Done {
        let cx = &self.cx;
        let client = Client::new(&self.cx, &self.node);
        let rows = cx
            .retry(RECOVERY_TIME, async || {
                let rows = load_and_read(&client, &table.database, name).await;
                let refusal = rows
                    .as_ref()
                    .err()
                    .and_then(anyhow::Error::downcast_ref::<CallError>);
                // A resource group of the source has taken the only node.
                if refusal.is_some_and(|it| it.code == GROUP_LACKS_NODES) {
                    client.empty_groups().await?;
                }
                rows
            })
            .await;
        cx.verify(
            Invariant::Bootstrap,
            cx.model
                .check_rows(table, &cx.require(Invariant::Bootstrap, rows)?, view),
        );
        // The model is not told of this delete, so it reports a violation if the delete reaches the
        // source.
        let db_name = table.database.clone();
        let collection_name = name.to_owned();
        let deleted = client
            .call(
                "Delete",
                request!(DeleteRequest {
                    db_name,
                    collection_name,
                    namespace: crate::rows::namespace_name(cx.draw_namespace(table)),
                    expr: "key >= 0".to_owned()
                }),
            )
            .await;
        cx.require(
            Invariant::Bootstrap,
            deleted.context("deleting rows of a bootstrapped server"),
        )
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        self.node.kill();
    }
}

/// Runs `holdfast bootstrap` to create the data directory of a standalone server.
pub(super) async fn bootstrap(cx: &Context, node: &Node, from: &str, flags: &[&str]) -> Output {
    let config = node.config();
    let data_dir = node.data_dir();
    let args = [
        "bootstrap",
        "--from",
        from,
        "--config",
        &config,
        "--data-dir",
        &data_dir.to_string_lossy(),
    ];
    cx.command_on(node.machine, &[&args, flags].concat()).await
}

async fn bootstrap_copy(cx: Context) -> Done {
    ensure!(
        cx.disasters.incident.try_lock().is_ok(),
        "the store may be damaged or empty"
    );
    rehearse(
        &cx,
        &*cx.pick(cx.sites())?,
        cx.layout.second_bucket && cx.chance(0.6),
        cx.chance(0.4),
    )
    .await
}

/// Checks that every second bucket has caught up and is enough for a bootstrap, whatever has
/// happened.
pub(super) async fn check_second_buckets(cx: &Context) -> Done {
    tokio::time::sleep(RECOVERY_TIME).await;
    for site in cx.sites() {
        rehearse(cx, &site, true, false).await?;
    }
    Ok(())
}

/// Bootstraps a copy of a store, and checks that the new server has what the report says.
pub(super) async fn rehearse(cx: &Context, site: &Site, is_second: bool, is_damaged: bool) -> Done {
    let folder = cx.path(&cx.new_name("copy"));
    let copy = Objects::Folder(folder.clone().into());
    Objects::second(site)
        .filter(|_| is_second)
        .unwrap_or_else(|| Objects::first(site))
        .copy_to(&copy)?;
    cx.note(format_args!(
        "copies the {} store of {}",
        if is_second { "second" } else { "first" },
        site.name
    ));
    let copied = now();
    let clock = SystemTime::now();
    let is_healthy = cx.is_undisturbed_since(copied) && !is_damaged;
    let lag_max = if is_second || site.index != cx.primary() || cx.has_homes() {
        SECOND_LAG_MAX
    } else {
        FIRST_LAG_MAX
    };
    let due = copied.saturating_sub(lag_max);
    // Damage to the history shows only at some moments.
    let moments_of = |table: &Table| {
        let count = if is_damaged { 6 } else { 1 };
        Vec::from_iter((0..count).filter_map(|_| cx.moment_of(table).ok()))
    };
    let mut targets: Vec<_> = cx
        .model
        .tables()
        .iter()
        .map(|table| (Target::new(table), table.name(), moments_of(table)))
        .collect();
    targets.retain(|(target, ..)| target.has_name(cx));
    let has_rows = !is_damaged || damage(cx, &copy)?.0.starts_with("history/");
    let surely_until = (has_rows && cx.is_undisturbed_since(copied)).then_some(due);

    let trial = Trial::new(cx);
    let done = trial.bootstrap(&folder).await;
    cx.note(done.stdout.trim());
    // A second bucket gets the files of a restored collection after its definition.
    let may_be_partial =
        !is_healthy || (lag_max == SECOND_LAG_MAX && !cx.disasters.is_settled.get());
    if !may_be_partial || done.stdout.is_empty() {
        cx.require_if(
            is_healthy || !(is_second || is_damaged),
            Invariant::Bootstrap,
            done.success(),
        )?;
    }
    let client = trial.start().await?;
    for (
        Target {
            table,
            name: full_name,
            ..
        },
        name,
        moments,
    ) in &targets
    {
        let prefix = format!("collection {full_name}: complete up to ");
        let Some(rest) = done
            .stdout
            .lines()
            .find_map(|line| line.strip_prefix(&prefix))
        else {
            let named = table.published.get().max(table.renamed.get());
            if !may_be_partial && named < Some(due) {
                cx.violation(
                    Invariant::Bootstrap,
                    format_args!("{full_name} is missing:\n{}", done.stdout),
                );
            }
            continue;
        };
        let reported = humantime::parse_rfc3339(rest.split(';').next().unwrap_or(rest))?;
        let mut from = if cx.disasters.past.had_wrong_clock.get() {
            Duration::ZERO
        } else {
            copied.saturating_sub(
                clock.duration_since(reported).unwrap_or_default() + DATED_AHEAD_MAX,
            )
        };
        if is_healthy {
            from = from.max(due);
        }
        for moment in moments.iter().filter(|moment| moment.view.to < from) {
            // Before a restore in place, the name meant another collection than the one that this
            // line of the report describes.
            let is_of_another =
                (cx.disasters.past.replaced).overlap(table, moment.view.from, copied);
            if (!is_of_another || Some(moment.view.to) < surely_until)
                && let Ok(rows) = read_at(&client, table, moment).await
            {
                cx.check_moment(table, moment, rows);
            }
        }
        let view = View {
            may_have_gap: may_be_partial && rest.contains("it may have some of the later writes"),
            ..View::between(from, copied)
        };
        trial.check(table, name, &view).await?;
    }
    if is_second {
        cx.count("a second bucket is bootstrapped");
    }
    if is_damaged {
        cx.count("a damaged copy is bootstrapped");
    }
    Ok(())
}

/// Creates a new server from a backup, with `bootstrap` or with `restore cluster` on an empty
/// server.
async fn bootstrap_backup(cx: Context) -> Done {
    let backup = cx.backup().await?;
    ensure!(backup.site.is_none(), "it is in a server's own store");
    let trial = Trial::new(&cx);
    let done = if cx.chance(0.5) {
        trial.bootstrap(&backup.path(&cx)).await
    } else {
        cx.command(
            &trial.start().await?.node,
            &["restore", "cluster", "--from", &backup.path(&cx)],
        )
        .await
    };
    cx.require_if(
        !backup.may_be_gone.get(),
        Invariant::Bootstrap,
        done.success(),
    )?;
    trial.start().await?;
    for (table, name) in &backup.tables {
        trial.check(table, name, &backup.view).await?;
    }
    Ok(())
}

/// Loses `meta.redb` or all of etcd. The logs and the objects remain, so nothing else may be lost.
async fn lose_metadata(cx: Context) -> Done {
    let _incident = cx.begin_incident().await?;
    let site = cx.pick(cx.sites())?;
    cx.note(site.name);
    let Some(etcd) = &site.etcd else {
        site.kill();
        let removed = fs::remove_file(site.nodes[0].data_dir().join("meta.redb"));
        site.start();
        return Ok(removed?);
    };
    etcd.mock.wipe();
    cx.sleep(0..5000).await;
    bootstrap_etcd(&cx, &site).await
}

/// Bootstraps the empty etcd of a cluster from its bucket and its log-nodes.
pub(super) async fn bootstrap_etcd(cx: &Context, site: &Site) -> Done {
    let args = [
        "bootstrap",
        "--from",
        &format!("s3://{}", holdfast_mock_s3::BUCKET),
        "--config",
        &site.nodes[0].config(),
    ];
    let done = cx
        .retry(PATIENCE, async || {
            let done = cx.command_on(cx.operator, &args).await;
            // A revoked key fails the command after its work, and a second run would be refused.
            if done.stderr.contains("The bootstrap is done") {
                Ok(())
            } else {
                done.success()
            }
        })
        .await;
    cx.require(Invariant::Bootstrap, done)
}
