//! The format level of a store and of its processes, and the end of an upgrade.

use holdfast_meta::{
    Catalog, Expect, FormatLevel, MetaStore, Txn,
    format_level::processes::{LogNodeRun, member_levels},
    keys,
};
use holdfast_proto::admin::{ProcessLevel, UpgradeStatus};
use holdfast_types::{Code, Failure};
use holdfast_wal_protocol::meta::{NODE_PREFIX, NodeRegistration};

use crate::AdminService;

/// How often [`finish`] starts over because processes have joined or changed their entries.
const ATTEMPTS_MAX: usize = 64;
/// The first release that knows [`FormatLevel::PREVIOUS`].
const PREVIOUS_RELEASE: &str = "0.7.0";

/// Returns the store's format level, the levels that its processes support, and the features that
/// wait for a higher level.
///
/// # Errors
/// The metadata store is unreachable, or an entry of a process is damaged.
pub async fn status(store: &dyn MetaStore) -> Result<UpgradeStatus, Failure> {
    let level = FormatLevel::of(store).await?;
    let waiting = FormatLevel::NEW_FEATURES
        .iter()
        .filter(|_| level < FormatLevel::NEWEST);
    Ok(UpgradeStatus {
        level: level.number(),
        newest_level: FormatLevel::NEWEST.number(),
        processes: read_processes(store).await?.0,
        waiting: waiting.map(ToString::to_string).collect(),
    })
}

/// Finishes an upgrade by raising the store to the newest format level, unless it is there already.
///
/// # Errors
/// `InvalidArgument` with the names of the processes that know only a lower level, and those of
/// [`status`].
pub async fn finish(store: &dyn MetaStore, catalog: &Catalog) -> Result<UpgradeStatus, Failure> {
    for _ in 0..ATTEMPTS_MAX {
        let (processes, unchanged) = read_processes(store).await?;
        if FormatLevel::of(store).await? < FormatLevel::NEWEST {
            refuse_older(&processes)?;
        }
        if catalog
            .raise_format_level(FormatLevel::NEWEST, unchanged)
            .await?
        {
            return status(store).await;
        }
    }
    let text = "processes keep joining the cluster: try again when they have started";
    Err(Failure::new(Code::Conflict, text))
}

/// Raises a store that is older than the previous release to the level of that release. Returns why
/// this has to wait, if it does.
///
/// # Errors
/// The metadata store is unreachable, or an entry of a process is damaged.
pub async fn migrate(store: &dyn MetaStore, catalog: &Catalog) -> Result<Option<String>, Failure> {
    while catalog.snapshot().format_level() < FormatLevel::PREVIOUS {
        let level = catalog.snapshot().format_level();
        let (processes, unchanged) = read_processes(store).await?;
        let older = processes
            .iter()
            .filter(|it| it.level < FormatLevel::PREVIOUS.number());
        let older: Vec<&str> = older.map(|it| &*it.node).collect();
        if !older.is_empty() {
            return Ok(Some(format!(
                "this release does not write format level {level}, and can't raise it while nodes have last run \
                 a release before {PREVIOUS_RELEASE} ({}): start all nodes with this release at once, or upgrade to {PREVIOUS_RELEASE} first",
                older.join(", ")
            )));
        }
        if catalog
            .raise_format_level(FormatLevel::PREVIOUS, unchanged)
            .await?
        {
            tracing::warn!(from = %level, to = %FormatLevel::PREVIOUS, "the format level was raised, so releases before {PREVIOUS_RELEASE} no longer open this store");
        }
    }
    Ok(None)
}

/// Returns the format levels of all members and log-nodes, sorted by name, and transaction
/// conditions that hold only if no process has joined since.
async fn read_processes(store: &dyn MetaStore) -> Result<(Vec<ProcessLevel>, Txn), Failure> {
    let (members, listed) = member_levels(store).await?;
    // One listing returns both the registrations of log-nodes and their recorded levels.
    let logs = store.range("wal/").await?;
    let mut processes = Vec::new();
    for item in &logs.items {
        if item.key.starts_with(NODE_PREFIX) {
            let node = NodeRegistration::decode(&item.key, &item.value);
            let node = node.map_err(|bad| Failure::new(Code::Corrupt, bad.to_string()))?;
            let run = LogNodeRun {
                node: &node.node,
                storage: node.storage.0,
                generation: node.generation,
            };
            processes.push(ProcessLevel {
                node: node.node.to_string(),
                level: run.level(&logs.items),
                is_log_node: true,
            });
        }
    }
    for (node, level) in members {
        match processes.iter_mut().find(|known| known.node == node) {
            Some(known) => known.level = known.level.min(level),
            None => processes.push(ProcessLevel {
                node,
                level,
                is_log_node: false,
            }),
        }
    }
    processes.sort_by(|a, b| a.node.cmp(&b.node));
    let unchanged = Txn::new()
        .expect(keys::MEMBERS, Expect::NoPutAfter(listed))
        .expect(NODE_PREFIX, Expect::NoPutAfter(logs.revision));
    Ok((processes, unchanged))
}

fn refuse_older(processes: &[ProcessLevel]) -> Result<(), Failure> {
    let newest = FormatLevel::NEWEST;
    let older = || processes.iter().filter(|p| p.level < newest.number());
    let names: Vec<&str> = older().map(|process| &*process.node).collect();
    if names.is_empty() {
        return Ok(());
    }
    let stopped = if older().any(|process| process.is_log_node) {
        ". A stopped log-node counts until `holdfast ctl wal forget NODE` has removed it"
    } else {
        ""
    };
    Err(Failure::invalid(format!(
        "the upgrade can't be finished while processes do not know format level {newest}: start {} \
         with this release first{stopped}",
        names.join(", ")
    )))
}

impl AdminService {
    /// Finishes the upgrade of this site, and then of the others.
    pub(crate) async fn finish_upgrade(&self) -> Result<UpgradeStatus, Failure> {
        let sites = self.region.sites_to_upgrade().await?;
        let status = finish(&*self.meta, &self.reporter.catalog).await?;
        for site in &sites {
            self.region.finish_upgrade_at(site).await?;
        }
        Ok(status)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_meta::{TxnOutcome, envelope, testing::store_of_level_1};
    use holdfast_types::Timestamp;
    use holdfast_wal_protocol::{meta::node_key, testing::nodes};

    use super::*;

    /// What a member of level 1 writes when it joins: field 1 is its name.
    fn old_member() -> Txn {
        Txn::new().put("member/p", envelope::seal("member/p", b"\x0a\x01p"))
    }

    /// What a log-node of level 1 writes when it starts.
    fn old_log_node(node: &NodeRegistration) -> Txn {
        let key = node_key(&node.node);
        Txn::new().put(&key, node.encode(&key))
    }

    fn new_log_node(node: &NodeRegistration) -> Txn {
        let run = LogNodeRun {
            node: &node.node,
            storage: node.storage.0,
            generation: node.generation,
        };
        let (key, note) = run.note();
        old_log_node(node).put(key, note)
    }

    #[tokio::test]
    async fn an_upgrade_is_finished_only_when_no_older_process_has_joined() {
        let store: Arc<dyn MetaStore> = Arc::new(store_of_level_1().await);
        let catalog = Catalog::open(Arc::clone(&store), Timestamp(1)).await;
        let catalog = catalog.unwrap();
        let write = async |txn| assert_ne!(store.txn(txn).await.unwrap(), TxnOutcome::Failed);
        let mut log_node = nodes(&["a"]).remove(0);
        write(new_log_node(&log_node)).await;
        log_node.generation += 1;
        // Each process joins just after the levels were read.
        for joining in [old_member(), old_log_node(&log_node)] {
            let (_, unchanged) = read_processes(&*store).await.unwrap();
            write(joining).await;
            assert!(
                !catalog
                    .raise_format_level(FormatLevel::NEWEST, unchanged)
                    .await
                    .unwrap()
            );
        }
        let refused = finish(&*store, &catalog).await.unwrap_err().message;
        let names = format!("start {}, p with this release", log_node.node);
        assert!(refused.contains(&names), "{refused}");
        let waits = migrate(&*store, &catalog).await.unwrap().unwrap();
        assert!(waits.contains("upgrade to 0.7.0 first"), "{waits}");
        let before = status(&*store).await.unwrap();
        assert!(before.level == 1 && !before.waiting.is_empty());

        log_node.generation += 1;
        write(new_log_node(&log_node).delete("member/p")).await;
        assert_eq!(migrate(&*store, &catalog).await.unwrap(), None);
        assert_eq!(catalog.snapshot().format_level(), FormatLevel::V6);
        let after = finish(&*store, &catalog).await.unwrap();
        assert_eq!((after.level, after.processes[0].level), (7, 7));
        assert!(after.waiting.is_empty());
    }
}
