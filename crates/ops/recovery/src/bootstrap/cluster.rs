//! Bootstraps the metadata of a cluster in its etcd, from the object store and the log-nodes.
//!
//! All coordination goes through etcd: the processes of the cluster see there that a bootstrap is
//! running, and log-nodes report there what is on their disks. The old owners of the logs are
//! fenced by the next ones, whose higher epochs a quorum of log-nodes promises; old coordinators by
//! the timeline in the object store. So nothing has to be stopped first.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use holdfast_meta::{
    FormatLevel, MetaError, MetaStore, Txn,
    format_level::cluster_id_in,
    keys::{BOOTSTRAP, CLUSTER_ID, FORMAT_LEVEL, OUTDATED, TIMELINE},
    store::MAX_TXN_OPERATIONS,
};
use holdfast_meta_etcd::EtcdStore;
use holdfast_quorum_wal::registry::cluster_id;
use holdfast_runtime::{Clock, SystemClock};
use holdfast_settings::Config;
use holdfast_storage::{
    Mirror, StorageError, Store,
    manifests::pointers,
    mirror::{
        Mirrored,
        bootstrap::{Recovered, write},
    },
};
use holdfast_types::Timestamp;
use holdfast_wal_protocol::{messages::ClusterId, meta::NodeState, place::CopyRule};

use super::{
    DiskReport, Intent, Summary, Ties, cache_folder,
    disks::{DiskInventory, KnownDisks},
    logs::{Logs, Uploaded},
    store_of_cluster,
    ties::{check_is_copy, check_own_cluster},
};
use crate::{
    channel_count::mirrored_count,
    history::{self, Verdict},
    last_change_in_bucket,
};

/// Polling interval for the log-nodes' reports.
const POLL_EVERY: Duration = Duration::from_millis(200);
/// How long to wait for log-nodes that are not essential, after the last answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// A running log-node restarts and answers within this time, even if it first has to finish its
/// requests. Until then it is not presumed dead.
const RESTART_MAX: Duration = Duration::from_secs(45);
/// How long the bootstrap's final write to etcd is retried.
const FINISH_MAX: Duration = Duration::from_secs(30);

/// The result of [`in_etcd`].
#[derive(Clone, Debug)]
pub struct InEtcd {
    /// What the collections contain.
    pub summary: Summary,
    /// The other sites and backup locations that the source cluster used.
    pub ties: Ties,
    /// Number of log-nodes whose disks have the logs.
    pub log_nodes: usize,
    /// The number of known disks that were given up, if the remaining disks may lack acknowledged
    /// writes.
    pub given_up: Option<usize>,
}

/// Bootstraps the metadata of a cluster from its object store at `from`. `say` is told what the
/// bootstrap is waiting for.
///
/// # Errors
/// etcd is intact, or a store can't be read or written. A failed bootstrap can be repeated.
pub async fn in_etcd(
    from: &str,
    config: &Config,
    intent: Intent,
    say: &(dyn Fn(&str) + Sync),
) -> anyhow::Result<InEtcd> {
    let place = store_of_cluster(from, &config.store)?;
    let assume_dead = intent.assume_dead;
    if intent.is_isolated {
        check_is_copy(&place, config).await?;
    }
    let cache = cache_folder(&config.data_dir)?;
    let store = place.connect(&config.store.path, cache.path().into()).await;
    let store: Arc<Store> = Arc::new(store.context("store")?);
    let mirror = Mirror::new(Arc::clone(&store)).verifying(config.scrub.at_bootstrap);
    let Some(mirrored) = mirror.read().await? else {
        bail!(
            "{from} has no copy of the catalog, which only later releases write: if it is a copy of a bucket, copy catalog/ too; otherwise restore a backup into a new cluster"
        );
    };
    FormatLevel::decode(mirrored.keys.get(FORMAT_LEVEL)).with_context(|| from.to_owned())?;
    let etcd = EtcdStore::connect_to_replace(config.etcd.clone()).await;
    let etcd = etcd.context("etcd")?;
    // Other values that can't be read are a reason to bootstrap.
    if let Err(unknown @ MetaError::UnknownLevel(_)) = FormatLevel::of(&etcd).await {
        return Err(unknown).context("etcd");
    }
    if intent.is_isolated {
        check_own_cluster(&etcd, config).await?;
    }
    refuse_intact(&etcd, &store, &mirrored, assume_dead).await?;
    claim_store(&store, &mirrored, from).await?;
    say("reading the objects");
    let recovered = mirror.bootstrap().await?;
    let mut recovered = recovered.context("the copy of the catalog has vanished")?;
    let mut ties = Ties::settle(&mut recovered, intent).await?;
    let locked = holdfast_keys::locked_databases(&config.encryption, &recovered.catalog()).await?;
    let note = mirror.read_disks(recovered.mirrored.timeline).await?;
    let known = KnownDisks::new(&recovered.log_nodes, note.as_deref())?;
    // Create the folder before any process continues, because each looks for it at startup.
    if let Some(folder) = config.log_folder_in_store().filter(|_| assume_dead) {
        let creating = || format!("cannot create {}", folder.display());
        std::fs::create_dir_all(&folder).with_context(creating)?;
        let store = std::fs::File::open(&config.store.path);
        let synced = store.and_then(|store| store.sync_all());
        synced.with_context(creating)?;
    }
    begin(&etcd, &recovered).await?;
    if place.kind.is_bucket() {
        last_change_in_bucket::forget(&*place.bucket()?).await?;
    }
    let objects = config.log_store(cluster_id(&etcd).await?)?;
    let uploaded = match &objects {
        Some(objects) => objects.find_segments().await?,
        None => Uploaded::new(),
    };
    let rule = config.quorum_wal.rule();
    let (disks, inventory) =
        collect_disks(&etcd, &known, &uploaded, rule, assume_dead, say).await?;
    let mut lost = inventory.obsolete.clone();
    if !inventory.suffices {
        lost.extend(inventory.missing.keys());
    }
    lost.retain(|storage| !known.is_given_up(*storage));
    let logs = Logs {
        disks: &disks,
        lost: &lost,
        disks_suffice: inventory.suffices,
        objects: objects.as_ref(),
        uploaded,
        channels: mirrored_count(&recovered).unwrap_or(config.channels),
        rule,
        now: Timestamp::from_unix_ms(SystemClock::new().unix_ms()),
    };
    let made = logs.keys(&recovered).await?;
    let mut outcome = recovered.open_shards(&made.remains, assume_dead).await?;
    // A cluster with the disks and the address of a site is that site, and has only lost its etcd.
    let has_address = recovered.catalog().topology().is_some_and(|topology| {
        let me = topology.site(topology.me);
        me.is_some_and(|me| me.address == config.region.address)
    });
    ties.keeps_sites = inventory.suffices && has_address && !intent.is_isolated;
    if !ties.keeps_sites {
        recovered.detach(&made.remains, &mut outcome)?;
    }
    let keys = known.kept.into_iter().chain(made.keys);
    let keys = keys.chain(outcome.keys.iter().cloned());
    write(&etcd, keys).await.context("etcd")?;
    finish(&etcd).await?;
    Ok(InEtcd {
        summary: Summary {
            locked,
            ..Summary::new(&recovered, outcome)
        },
        ties,
        log_nodes: disks.len(),
        given_up: (!inventory.suffices).then_some(inventory.missing.len()),
    })
}

/// Refuses to replace an intact etcd, except with `assume_dead` when a collection is waiting for
/// missing objects.
async fn refuse_intact(
    etcd: &EtcdStore,
    store: &Arc<Store>,
    mirrored: &Mirrored,
    assume_dead: bool,
) -> anyhow::Result<()> {
    let id = etcd.get(CLUSTER_ID).await.context("etcd")?;
    let mirrored_id = mirrored.keys.get(CLUSTER_ID);
    let is_ours = id.map(|id| cluster_id_in(&id.value)) == mirrored_id.map(|id| cluster_id_in(id));
    let is_marked = etcd.get(OUTDATED).await?.is_some() || etcd.get(BOOTSTRAP).await?.is_some();
    ensure!(
        !is_ours
            || is_marked
            || history::compare(etcd, store, true).await? != Verdict::Current
            || assume_dead && pointers::any_lacks_objects(store, etcd).await?,
        "etcd has the catalog and the manifests that the object store has: there is nothing to bootstrap. Log-nodes compare it \
         with their disks when they start; if one refuses it then, run this again"
    );
    Ok(())
}

/// Writes the cluster's id to the store if that has lost it. Without it, the processes would take the
/// store for a wrong one, and refuse to start.
async fn claim_store(store: &Store, mirrored: &Mirrored, from: &str) -> anyhow::Result<()> {
    let id = mirrored
        .keys
        .get(CLUSTER_ID)
        .and_then(|id| cluster_id_in(id));
    let id = ClusterId(id.with_context(|| format!("{CLUSTER_ID} is not in the catalog"))?);
    match store.claim(&id.to_string()).await {
        Err(StorageError::WrongCluster { .. } | StorageError::Damaged { .. }) => bail!(
            "{from} has the catalog of cluster {id}, but its object `cluster` does not name that cluster, so no process \
             would start on it: unless another cluster uses this store, delete that object"
        ),
        claimed => claimed.context("store"),
    }
}

/// Replaces everything in etcd with the definitions. From here on all processes wait, and log-nodes
/// report their contents.
async fn begin(etcd: &EtcdStore, recovered: &Recovered) -> anyhow::Result<()> {
    let marker =
        "`holdfast bootstrap` is replacing the metadata. Run it once more if it was interrupted.";
    let identity = |key: &str| {
        let found = recovered.keys.iter().find(|(known, _)| known == key);
        found
            .cloned()
            .with_context(|| format!("{key} is not in the catalog"))
    };
    let (id_key, id) = identity(CLUSTER_ID)?;
    // Write the marker and the cluster id together, because a log-node that starts now reads its
    // cluster from here.
    let waiting = Txn::new().put(BOOTSTRAP, marker.into()).put(id_key, id);
    etcd.txn(waiting).await.map(drop).context("etcd")?;
    let kept = [BOOTSTRAP, CLUSTER_ID, OUTDATED];
    let old = etcd.range("").await.context("etcd")?.items;
    let old = old.into_iter().map(|item| item.key);
    delete(etcd, old.filter(|key| !kept.contains(&&**key))).await?;
    let separate = [TIMELINE, CLUSTER_ID];
    let rest = recovered.keys.iter().cloned();
    let rest = rest.filter(|(key, _)| !separate.contains(&&**key));
    write(etcd, rest).await.context("etcd")?;
    // Running processes restart when they see the new timeline.
    let (timeline_key, timeline) = identity(TIMELINE)?;
    let began = Txn::new().put(timeline_key, timeline).delete(OUTDATED);
    etcd.txn(began).await.map(drop).context("etcd")
}

async fn delete(etcd: &dyn MetaStore, keys: impl Iterator<Item = String>) -> anyhow::Result<()> {
    let keys: Vec<String> = keys.collect();
    for some in keys.chunks(MAX_TXN_OPERATIONS) {
        let txn = some.iter().fold(Txn::new(), |txn, key| txn.delete(key));
        etcd.txn(txn).await.map(drop).context("etcd")?;
    }
    Ok(())
}

/// Waits for the log-nodes, until their disks suffice or the others are given up.
async fn collect_disks(
    etcd: &EtcdStore,
    known: &KnownDisks,
    uploaded: &Uploaded,
    rule: CopyRule,
    assume_dead: bool,
    say: &(dyn Fn(&str) + Sync),
) -> anyhow::Result<(Vec<DiskReport>, DiskInventory)> {
    let mut said = String::new();
    let mut changed = Instant::now();
    let mut has_advised = false;
    loop {
        let items = etcd.range(BOOTSTRAP).await.context("etcd")?.items;
        let mut disks = DiskReport::read(&items)?;
        // A disk that may have lost promises proves nothing.
        disks.retain(|disk| {
            disk.node.state != NodeState::DataLoss && !known.is_given_up(disk.storage())
        });
        let inventory = known.inventory(&disks, uploaded, rule);
        let now = format!(
            "log-nodes: {} answered; waiting for {}",
            list(disks.iter().map(DiskReport::name)),
            list(inventory.awaited.iter())
        );
        if said != now {
            say(&now);
            said = now;
            changed = Instant::now();
            has_advised = false;
        }
        let quiet = changed.elapsed();
        let is_nobody_awaited = inventory.awaited.is_empty();
        if inventory.suffices && (is_nobody_awaited || quiet >= PATIENCE) {
            return Ok((disks, inventory));
        }
        let are_all_here = is_nobody_awaited && disks.len() >= rule.copies;
        if are_all_here || quiet >= RESTART_MAX {
            if assume_dead && !disks.is_empty() {
                return Ok((disks, inventory));
            }
            if !std::mem::replace(&mut has_advised, true) {
                say(&advice(&inventory, disks.len(), assume_dead));
            }
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// What to do about log-nodes that do not answer.
fn advice(inventory: &DiskInventory, answered: usize, assume_dead: bool) -> String {
    if assume_dead {
        return "no log-node has answered: start them now, with empty disks where the old ones are lost"
            .to_owned();
    }
    let missing = match (inventory.missing.is_empty(), answered) {
        (true, 0) => "no log-node has answered".to_owned(),
        (true, _) => "the disks that have answered may not be those that have the logs".to_owned(),
        (false, _) => format!(
            "the disks that {} had may hold acknowledged writes",
            list(inventory.missing.values())
        ),
    };
    format!(
        "{missing}: start the log-nodes with their disks. Only if those are lost for good, run this again with --assume-dead"
    )
}

/// Removes the bootstrap marker, which lets all processes continue.
async fn finish(etcd: &dyn MetaStore) -> anyhow::Result<()> {
    let reports = etcd.range(BOOTSTRAP).await.context("etcd")?.items;
    let reports = reports.into_iter().map(|item| item.key);
    delete(etcd, reports.filter(|key| key != BOOTSTRAP)).await?;
    // Retry: once the marker is gone another run is refused, so only this run can report what is
    // missing.
    let began = Instant::now();
    loop {
        let deleted = delete(etcd, std::iter::once(BOOTSTRAP.to_owned())).await;
        if deleted.is_ok() || matches!(etcd.get(BOOTSTRAP).await, Ok(None)) {
            return Ok(());
        }
        if began.elapsed() >= FINISH_MAX {
            return deleted.context(
                "the last step is not confirmed: run this again, unless the processes of the cluster go on",
            );
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn list<'n>(names: impl Iterator<Item = &'n Arc<str>>) -> String {
    let names: BTreeSet<&str> = names.map(|name| &**name).collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        Vec::from_iter(names).join(", ")
    }
}

#[cfg(test)]
mod tests {
    use holdfast_meta::{
        MemoryStore,
        testing::{FaultyMetaStore, MetaCall, MetaFault},
    };

    use super::*;

    #[tokio::test]
    async fn a_bootstrap_succeeds_if_only_its_last_answer_is_lost() {
        let etcd = FaultyMetaStore::new(Arc::new(MemoryStore::new()));
        let begin = Txn::new().put(BOOTSTRAP, "running".into());
        etcd.txn(begin).await.map(drop).unwrap();
        etcd.fail(|call| matches!(call, MetaCall::Txn(_)).then_some(MetaFault::AnswerLost));
        finish(&*etcd).await.unwrap();
        assert_eq!(etcd.get(BOOTSTRAP).await.unwrap(), None);
    }
}
