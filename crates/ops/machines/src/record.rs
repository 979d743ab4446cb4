//! What a cluster knows of its machines. The operator's folder may be an old copy, so each command
//! compares the two before it changes anything.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, ensure};
use futures::future::join_all;
use holdfast_meta::{
    MetaStore, Txn, TxnOutcome,
    keys::{MACHINES, retired_node},
};
use holdfast_wal_protocol::meta::{NODE_PREFIX, NodeRegistration, RETIRED_PREFIX};

use crate::{
    folder::Folder,
    inventory::{Inventory, Machine, describe, host_of, number_of},
    running::{RunningCluster, silent_machines},
    ssh,
};

/// The machines of a cluster, as the cluster knows them.
pub(crate) struct Record {
    pub(crate) machines: Vec<Machine>,
    pub(crate) retired: BTreeSet<String>,
    /// The inventory that the last command stored. An earlier release stored none.
    pub(crate) inventory: Option<Inventory>,
}

impl From<Inventory> for Record {
    fn from(inventory: Inventory) -> Self {
        Self {
            machines: inventory.machines.clone(),
            retired: inventory.retired().collect(),
            inventory: Some(inventory),
        }
    }
}

impl Record {
    /// Reads the stored inventory. Without one, the log-nodes and etcd's members tell the machines.
    pub(crate) async fn read(cluster: &RunningCluster) -> anyhow::Result<Self> {
        let etcd = &*cluster.etcd;
        if let Some(stored) = etcd.get(MACHINES).await? {
            return Ok(Inventory::parse(&stored.value).context(MACHINES)?.into());
        }
        let registrations = async |prefix| {
            let mut found = Vec::new();
            for item in etcd.range(prefix).await?.items {
                found.push(NodeRegistration::decode(&item.key, &item.value)?);
            }
            // Other names belong to nodes that the operator has set up by hand.
            found.retain(|it| number_of(&it.node).is_some());
            anyhow::Ok(found)
        };
        let members = etcd.list_members().await?;
        let machine = |node: NodeRegistration| Machine {
            name: node.node.to_string(),
            host: host_of(&node.address).to_owned(),
            zone: node.zone.0.to_string(),
            has_etcd: members.iter().any(|it| *it.name() == *node.node),
            is_joining: false,
        };
        let mut machines =
            Vec::from_iter(registrations(NODE_PREFIX).await?.into_iter().map(machine));
        let mut retired = BTreeSet::new();
        for former in registrations(RETIRED_PREFIX)
            .await?
            .into_iter()
            .map(machine)
        {
            if machines.iter().any(|it| it.name == former.name) {
                // The machine has got another disk.
            } else if former.has_etcd {
                machines.push(former);
            } else {
                retired.insert(former.name);
            }
        }
        machines.sort_by_key(|it| number_of(&it.name));
        Ok(Self {
            machines,
            retired,
            inventory: None,
        })
    }

    /// Fails if the cluster was changed from another copy of the folder.
    fn check(&self, folder: &Folder) -> anyhow::Result<()> {
        let own = &folder.inventory;
        let retired: BTreeSet<String> = own.retired().collect();
        let is_known = |machine: &Machine| {
            let mut listed = own.machines.iter();
            retired.contains(&machine.name)
                || listed.any(|it| it.name == machine.name && it.host == machine.host)
        };
        let unknown = Vec::from_iter(self.machines.iter().filter(|it| !is_known(it)).cloned());
        let gone = own
            .machines
            .iter()
            .filter(|it| self.retired.contains(&it.name));
        let gone = Vec::from_iter(gone.cloned());
        let is_newer = |stored: &Inventory| {
            stored.revision > own.revision
                || (stored.revision == own.revision && stored.digest != own.digest)
        };
        let difference = if !unknown.is_empty() {
            format!("the cluster also has {}", describe(&unknown))
        } else if !gone.is_empty() {
            format!("the cluster no longer has {}", describe(&gone))
        } else if self.inventory.as_ref().is_some_and(is_newer) {
            "the cluster has newer settings or keys".to_owned()
        } else {
            return Ok(());
        };
        Err(anyhow!(
            "{} is an outdated copy: {difference}. Use the newest copy, or update this one from a running machine: holdfast cluster fetch {}",
            folder.path.display(),
            self.machines.first().map_or("HOST", |it| &it.host)
        ))
    }
}

/// Fails if the folder is outdated. Returns the connection to its cluster, or why etcd does not answer.
/// In that case the folder is compared with the files of the machines that ssh reaches.
pub(crate) async fn compare(folder: &Folder) -> anyhow::Result<anyhow::Result<RunningCluster>> {
    let problem = match RunningCluster::connect(folder).await {
        Ok(cluster) => {
            Record::read(&cluster).await?.check(folder)?;
            cluster.save_certificate(folder)?;
            return Ok(Ok(cluster));
        }
        Err(problem) => problem,
    };
    let machines = folder.inventory.machines.iter();
    for installed in join_all(machines.map(|it| ssh::installed_inventory(folder, it))).await {
        if let Some(inventory) = installed.filter(|it| it.id == folder.inventory.id) {
            Record::from(inventory).check(folder)?;
        }
    }
    Ok(Err(problem))
}

/// Explains to the operator what to do about an etcd that does not answer.
pub(crate) async fn without_etcd(folder: &Folder, problem: anyhow::Error) -> anyhow::Error {
    let silent = silent_machines(&folder.inventory.machines).await;
    if silent.is_empty() {
        return anyhow!(
            "all machines run, but etcd does not answer: see `journalctl -u holdfast-etcd` on them. If its data are lost, run: holdfast cluster recover\n{problem:#}"
        );
    }
    let losses = Vec::from_iter(silent.iter().map(|it| format!("{}=NEW_HOST", it.name)));
    anyhow!(
        "etcd has no quorum, and there is no answer from {}. Start those machines. If they are lost for good, run: holdfast cluster recover {}\n{problem:#}",
        describe(&silent),
        losses.join(" ")
    )
}

/// Stores the folder's inventory in its cluster, and retires all earlier machines.
pub(crate) async fn store(folder: &Folder, cluster: &RunningCluster) -> anyhow::Result<()> {
    let etcd = &*cluster.etcd;
    let before = etcd.get(MACHINES).await?;
    if let Some(stored) = &before {
        Record::from(Inventory::parse(&stored.value).context(MACHINES)?).check(folder)?;
    }
    let text = toml::to_string(&folder.inventory)?;
    let txn = Txn::new().expect_unchanged(MACHINES, before.as_ref());
    let outcome = etcd.txn(txn.put(MACHINES, text.into())).await?;
    ensure!(
        outcome != TxnOutcome::Failed,
        "another `holdfast cluster` command is changing this cluster"
    );
    for name in folder.inventory.retired() {
        retire(cluster, &name).await?;
    }
    Ok(())
}

/// Makes the process of a machine exit, now and whenever it starts.
pub(crate) async fn retire(cluster: &RunningCluster, name: &str) -> anyhow::Result<()> {
    let key = retired_node(name);
    if cluster.etcd.get(&key).await?.is_none() {
        let txn = Txn::new().put(key, Vec::new().into());
        cluster.etcd.txn(txn).await.map(drop)?;
    }
    Ok(())
}
