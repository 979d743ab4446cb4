//! Failovers: a site, or something that it depends on, is lost, and another site takes over.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::LocalBoxFuture;
use holdfast_proto::admin::{ChangeBatch, ReadChanges, read_changes};
use holdfast_sim_os::Machine;
use tokio::time::sleep;

use super::{
    PATIENCE,
    models::LostEdits,
    objects::Objects,
    regions::start_empty,
    restores::load_and_read,
    salvage::{self, Fork},
    verdicts::Promise,
};
use crate::{Context, Done, Invariant, Layout, Operation, Site, model::Table, now, outages::Part};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Fault, 80, failover, applies: is_manual, calls: &["Regions/Failover", "Regions/AcceptLoss", "Regions/ApplySalvage", "Regions/DiscardSalvage"], events: &["rows are salvaged", "a salvage is checked", "a failover must lose nothing", "a cursor survives a failover", "a salvage meets a change of model"]),
    operation!(Fault, 80, site_outage, applies: |layout| layout.witness, events: &["the witness replaces a primary"]),
    operation!(Fault, 15, slow_sites, applies: Layout::has_regions),
    operation!(Fault, 25, roll_back_primary, applies: |layout| layout.sites.len() == 2 && always_waits(layout)),
];

/// With a witness, some site must accept writes within this time after any single loss.
const OUTAGE_MAX: Duration = Duration::from_secs(15);
/// The operations that are started so that they are in progress when a site is lost.
const UNDER_WAY: &[&str] = &[
    "upsert",
    "delete",
    "flush",
    "import",
    "branch",
    "restore_in_place",
    "replace_by_import",
    "restore_beside",
    "create_snapshot",
    "create_collection",
    "create_partition",
    "drop_partition",
    "add_field",
    "drop_field",
    "truncate",
];

fn is_manual(layout: &Layout) -> bool {
    layout.has_regions() && !layout.witness
}

fn always_waits(layout: &Layout) -> bool {
    layout.settings.text("region.synchronous") == "wait"
}

/// What a site loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    Servers,
    /// The site loses its links to the other sites and the witness.
    Network,
    OtherSites,
    /// Only what the site sends to the other sites is lost.
    OneDirection,
    Witness,
    Etcd,
    LogQuorum,
    Bucket,
}

impl Outage {
    fn draw(cx: &Context, site: &Site, common: &[Self]) -> anyhow::Result<Self> {
        let of_cluster = site.shape.is_cluster() && cx.chance(0.7);
        let outage = *cx.pick(if of_cluster {
            &[Self::Etcd, Self::LogQuorum]
        } else {
            common
        })?;
        cx.note(format_args!("{} will lose: {outage:?}", site.name));
        Ok(outage)
    }

    async fn during(self, cx: &Context, site: &Site, work: LocalBoxFuture<'_, Done>) -> Done {
        let own = site.machines();
        let others = other_machines(cx, site);
        let witness = Vec::from_iter(cx.witness.iter().map(|it| it.machine));
        let unreachable = match self {
            Self::Servers | Self::LogQuorum => {
                let nodes = if self == Self::Servers {
                    site.nodes.clone()
                } else {
                    site.with_role("log-node").split_off(1)
                };
                nodes.iter().for_each(|node| node.kill());
                let done = work.await;
                site.start();
                return done;
            }
            Self::OneDirection => return cx.delay(&own, &others, Duration::MAX, work).await,
            Self::Network => [others, witness].concat(),
            Self::OtherSites => others,
            Self::Witness => witness,
            Self::Etcd => site.etcd.iter().map(|it| it.machine).collect(),
            Self::Bucket => site.bucket.iter().map(|it| it.machine).collect(),
        };
        cx.cut(&own, &unreachable, work).await
    }
}

/// Gives sites that have just met a few seconds to get the protection that their settings ask for.
pub(super) async fn wait_for_partner(cx: &Context) {
    let is_protected = async || {
        let protection = &cx.groups_at(cx.primary()).await?[0].protection;
        ensure!(
            protection.is_synchronous || protection.automatic_failover,
            "the primary is alone"
        );
        Ok(())
    };
    if cx.layout.witness || cx.layout.settings.text("region.synchronous") != "off" {
        drop(cx.retry(Duration::from_secs(7), is_protected).await);
    }
}

fn other_machines(cx: &Context, site: &Site) -> Vec<Machine> {
    cx.sites()
        .iter()
        .filter(|other| other.index != site.index)
        .flat_map(|other| other.machines())
        .collect()
}

/// A collection that must keep every acknowledged row, whatever losses the model allows.
struct Probe {
    cx: Context,
    table: Table,
    acknowledged: Vec<i64>,
    /// The cursor of a reader of the collection's change stream.
    cursor: Option<String>,
}

impl Probe {
    /// Creates the probe's collection, and waits until all sites have it.
    async fn new(cx: &Context) -> anyhow::Result<Self> {
        let table = cx.private_table(&cx.client()?).await?;
        for site in cx.sites() {
            load_and_read(&cx.client_at(site.index)?, &table.database, &table.name()).await?;
        }
        Ok(Self {
            cx: cx.clone(),
            table,
            acknowledged: Vec::new(),
            cursor: None,
        })
    }

    async fn write(&mut self, site: usize) -> Done {
        let mut client = self.cx.client_at(site)?;
        let key = self.cx.model.serial();
        client.patience = Duration::from_secs(2);
        client.write_keys(&self.table, &[key]).await?;
        self.acknowledged.push(key);
        Ok(())
    }

    /// Opens a cursor before a row that all sites have.
    async fn open_cursor(&mut self) -> Done {
        let primary = self.cx.primary();
        let cursor = self.read_changes(primary).await?;
        self.write(primary).await?;
        for site in self.cx.sites() {
            self.check(site.index, "a Strong read is behind").await?;
        }
        self.cursor = Some(cursor);
        Ok(())
    }

    /// Reads the change stream at `site`, and returns whether the cursor has moved on. Losses in
    /// other collections must not invalidate the cursor.
    async fn advance_cursor(&mut self, site: usize) -> bool {
        if self.cursor.is_none() {
            return false;
        }
        let read = self.read_changes(site).await;
        let has_ended = read
            .as_ref()
            .is_err_and(|error| error.to_string().contains("lost in a failover"));
        let read = read.with_context(|| format!("{} has lost no change", self.table));
        self.cursor = self.cx.require_if(has_ended, Invariant::Copies, read).ok();
        self.cursor.is_some()
    }

    /// Reads from the change stream at `site`, and returns the next cursor.
    async fn read_changes(&self, site: usize) -> anyhow::Result<String> {
        let mut client = self.cx.client_at(site)?;
        client.patience = Duration::from_secs(2);
        let request = ReadChanges {
            database: self.table.database.clone(),
            collection: self.table.name(),
            from: self.cursor.clone().map(read_changes::From::Cursor),
            ..ReadChanges::default()
        };
        let batch: ChangeBatch = client.admin("Changes/Read", request).await?;
        Ok(batch.cursor)
    }

    /// Checks that a site has all rows, unless it does not answer.
    async fn check(&self, site: usize, problem: &str) -> Done {
        let client = self.cx.client_at(site)?;
        let rows = client
            .read_all(
                &self.table.database,
                &self.table.name(),
                crate::ConsistencyLevel::Strong,
            )
            .await?;
        if let Some(key) = self
            .acknowledged
            .iter()
            .find(|key| rows.iter().all(|row| row.key != **key))
        {
            self.cx.violation(
                Invariant::Failover,
                format_args!(
                    "{problem}: {} lacks row {key} of {}",
                    client.node.name, self.table
                ),
            );
        }
        Ok(())
    }
}

/// Delays the links from one site to the others for a while. Files then take much longer to
/// replicate than records.
async fn slow_sites(cx: Context) -> Done {
    cx.disturbs(Part::Replication);
    let site = cx.pick(cx.sites())?;
    let delay = Duration::from_millis(cx.range(40..600));
    cx.delay(
        &site.machines(),
        &other_machines(&cx, &site),
        delay,
        cx.sleep(3000..15_000),
    )
    .await;
    Ok(())
}

/// Makes `new` the primary of all replication groups that `old` had.
async fn take_over(cx: &Context, old: &Site, new: &Site, is_lossless: bool) -> Done {
    for (group, _) in cx
        .terms()
        .iter()
        .filter(|(_, (_, home))| *home == old.index)
    {
        let attempt = async || {
            let command = [
                "region",
                "failover",
                "--assume-dead",
                "--group",
                group,
                "--json",
            ];
            let mut done = cx.admin(new.index, &command).await?;
            if done.stderr.contains("add --force") {
                done = cx
                    .admin(new.index, &[&command[..], &["--force"]].concat())
                    .await?;
            }
            ensure!(done.report().is_object(), "{}", done.stderr);
            cx.groups_at(new.index).await
        };
        let groups = cx.require(Invariant::Liveness, cx.retry(PATIENCE, attempt).await)?;
        if let Some(name) = groups
            .iter()
            .flat_map(|group| &group.incomplete)
            .next()
            .filter(|_| is_lossless)
        {
            cx.violation(
                Invariant::Failover,
                format_args!(
                    "{name} is incomplete, although {} was synchronous",
                    new.name
                ),
            );
        }
    }
    Ok(())
}

/// The operator replaces a primary, and salvages its last writes when it is back.
async fn failover(cx: Context) -> Done {
    let _incident = cx.begin_incident().await?;
    wait_for_partner(&cx).await;
    let mut probe = Probe::new(&cx).await?;
    // A server without a recovery window has no change stream.
    drop(Box::pin(probe.open_cursor()).await);
    let mut promise = Promise::new(&cx).await?;
    cx.check_sites().await?;
    let old = cx.site(cx.primary());
    let began = now();
    let faults = cx.history.faults();
    let was_healthy = cx.is_only_fault_since(began);
    let is_alone = || was_healthy && faults == cx.history.faults();
    let new = cx.site_other_than(old.index)?;
    let outage = Outage::draw(
        &cx,
        &old,
        &[Outage::Servers, Outage::Servers, Outage::OtherSites],
    )?;
    let delays = [
        Duration::from_millis(40),
        Duration::from_millis(cx.range(100..700)),
        Duration::MAX,
    ];
    let delay = if outage == Outage::Etcd {
        delays[0]
    } else if cx.layout.settings.text("region.synchronous") == "off" && cx.chance(0.5) {
        // The primary goes on alone, and leaves the most to salvage.
        Duration::MAX
    } else {
        cx.pick(delays)?
    };
    // Both sites change the same collection, so that the salvage has to reconcile them.
    let contested = cx.on_table(&cx.table()?);
    let at_old = contested.at_site(old.index);
    let at_new = contested.at_site(new.index);
    let mut edits = None;
    if cx.layout.settings.text("region.synchronous") == "off" && cx.chance(0.5) {
        edits = Box::pin(LostEdits::prepare(&cx)).await.ok();
    }
    let mut fork = None;
    let losing = async {
        if let Some(edits) = &mut edits {
            Box::pin(edits.make_at(old.index)).await;
        }
        at_old.provoke(UNDER_WAY).await?;
        probe.advance_cursor(old.index).await;
        at_old.provoke(UNDER_WAY).await?;
        if cx.layout.namespaces {
            at_old.provoke(&["drop_namespace", "upsert"]).await?;
        }
        if delay != Duration::MAX {
            drop(Box::pin(promise.renew(&cx, old.index)).await);
        }
        // Of three sites, only one is the synchronous partner. With `fall_back`, a living primary goes on alone.
        let is_lossless =
            cx.groups_at(old.index).await?.iter().all(|group| {
                group.protection.is_synchronous && group.protection.partner == new.name
            }) && (always_waits(&cx.layout)
                || (outage == Outage::Servers && delay != Duration::MAX && is_alone()));
        let replacing = async {
            if outage == Outage::Etcd {
                drop(probe.write(old.index).await);
                sleep(Duration::from_secs(3)).await;
            }
            old.takes_clients.set(false);
            // Calls that had chosen the old primary must end before it is out of date.
            let alone = if is_lossless {
                Some(cx.clients.write().await)
            } else {
                None
            };
            if is_lossless {
                cx.count("a failover must lose nothing");
            } else {
                fork = Some(Fork::begin(&cx));
            }
            take_over(&cx, &old, &new, is_lossless).await?;
            cx.disasters.past.forget_answers_since(began);
            drop(alone);
            if promise.source() == new.name
                && let Ok(client) = cx.client_at(new.index)
            {
                drop(Box::pin(promise.check(&cx, &client)).await);
            }
            at_new.provoke(UNDER_WAY).await?;
            if let Some(edits) = &mut edits {
                Box::pin(edits.change_model_at(new.index)).await;
            }
            if probe.advance_cursor(new.index).await {
                cx.count("a cursor survives a failover");
            }
            if outage == Outage::Etcd {
                sleep(Duration::from_secs(3)).await;
                drop(probe.write(old.index).await);
                if is_alone() {
                    drop(probe.check(new.index, "a primary without etcd must send its records, and hear of a later term").await);
                }
            }
            Ok(())
        };
        outage.during(&cx, &old, Box::pin(replacing)).await
    };
    cx.delay(
        &old.machines(),
        &other_machines(&cx, &old),
        delay,
        Box::pin(losing),
    )
    .await?;
    cx.require(Invariant::Liveness, cx.wait_for_sites().await)?;
    cx.disasters
        .forks
        .borrow_mut()
        .extend(fork.map(|fork| fork.end(&cx)));
    old.takes_clients.set(true);
    if cx.chance(0.5) {
        contested.provoke(UNDER_WAY).await?;
    }
    cx.require(Invariant::Liveness, Box::pin(salvage::recover(&cx)).await)?;
    match edits {
        Some(edits) => Box::pin(edits.check_salvaged()).await,
        None => Ok(()),
    }
}

/// Causes an outage at a site. With a witness, exactly one site must go on without an operator's
/// help.
async fn site_outage(cx: Context) -> Done {
    use Outage::{Bucket, Network, OneDirection, OtherSites, Servers, Witness};
    let _incident = cx.begin_incident().await?;
    wait_for_partner(&cx).await;
    let mut probe = Probe::new(&cx).await?;
    let primary = cx.primary();
    let faults = cx.history.faults();
    let site = if cx.chance(0.7) {
        cx.site(primary)
    } else {
        cx.site_other_than(primary)?
    };
    let outage = Outage::draw(
        &cx,
        &site,
        &[
            Servers,
            Network,
            Network,
            OtherSites,
            OneDirection,
            Witness,
            Bucket,
        ],
    )?;
    cx.provoke(UNDER_WAY).await?;
    let is_protected = cx
        .groups_at(primary)
        .await?
        .iter()
        .all(|group| group.protection.automatic_failover)
        && cx.is_only_fault_since(now());
    let watching = async {
        sleep(OUTAGE_MAX).await;
        let successor = cx.primary();
        let term = cx.terms();
        let written = probe
            .write(successor)
            .await
            .with_context(|| format!("no site takes writes after {} lost {outage:?}", site.name));
        // Without its bucket a primary is replaced only once a definition changes.
        cx.require_if(
            is_protected && faults == cx.history.faults() && outage != Bucket,
            Invariant::Liveness,
            written,
        )?;
        if successor != primary {
            cx.count("the witness replaces a primary");
            if probe.write(primary).await.is_ok() && term == cx.terms() {
                probe.check(successor, "two sites acknowledge").await?;
            }
        }
        Ok(())
    };
    outage.during(&cx, &site, Box::pin(watching)).await
}

/// The primary starts from an earlier copy of its disks, and gives the same positions to other writes.
/// Its synchronous standby must confirm none of them.
async fn roll_back_primary(cx: Context) -> Done {
    let _incident = cx.begin_incident().await?;
    wait_for_partner(&cx).await;
    let mut probe = Probe::new(&cx).await?;
    cx.check_sites().await?;
    let old = cx.site(cx.primary());
    let new = cx.site_other_than(old.index)?;
    ensure!(
        !old.shape.is_cluster() && !cx.has_homes(),
        "it is a cluster, or follows the other site"
    );
    ensure!(
        cx.groups_at(old.index).await?[0].protection.is_synchronous,
        "the standby is catching up"
    );
    let mut copies = Vec::new();
    for disk in [
        Objects::Folder(old.nodes[0].data_dir()),
        Objects::first(&old),
    ] {
        let copy = Objects::Folder(cx.path(&cx.new_name("copy")).into());
        disk.copy_to(&copy)?;
        copies.push((copy, disk));
    }
    let fork = Fork::begin(&cx);
    for _ in 0..cx.range(1..6) {
        drop(probe.write(old.index).await);
    }
    old.takes_clients.set(false);
    let replacing = async {
        // After a loss of power, the standby does not notice at once that its stream has ended.
        old.nodes[0].machine.lose_power();
        old.kill();
        copies
            .iter()
            .try_for_each(|(copy, disk)| copy.copy_to(disk))?;
        old.start();
        drop(
            cx.retry(Duration::from_secs(4), async || {
                probe.write(old.index).await
            })
            .await,
        );
        old.kill();
        take_over(&cx, &old, &new, true).await?;
        fork.end(&cx);
        cx.retry(PATIENCE, async || {
            probe.check(new.index, "a synchronous write is lost").await
        })
        .await?;
        start_empty(&cx, &old).await
    };
    cx.require(Invariant::Liveness, Box::pin(replacing).await)
}
