//! DDL of resource groups, and the assignment of a collection's replicas to them. Other roles
//! follow the catalog.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use holdfast_meta::{DEFAULT_RESOURCE_GROUP, LoadSpec, collection_not_loaded, not_enough_nodes};
use holdfast_node_api::{
    coordinator::{ChangeGroupsRequest, CollectionName, GroupChange, TransferRequest},
    query_node::node_names,
};
use holdfast_types::{Code, Failure};

use crate::{CoordinatorService, collections::with_client_name};

/// How many more times to look for query-nodes before reporting too few. A node reports ready as
/// soon as it is in the metadata store, which the coordinator may not have seen yet.
const NEW_NODE_LOOKS: u32 = 20;
const NEW_NODE_PAUSE: Duration = Duration::from_millis(50);

impl CoordinatorService {
    pub(crate) async fn change_groups(&self, request: &ChangeGroupsRequest) -> Result<(), Failure> {
        let change = request.change.as_ref().ok_or_else(|| {
            Failure::internal("a change of resource groups that this version does not know")
        })?;
        // Prevents a load into a group while it is being dropped.
        let _loads = self.parts.catalog.take_turn(&self.load_lock).await?;
        if let GroupChange::Drop(name) = change {
            let snapshot = self.parts.catalog.snapshot();
            let mut loaded = snapshot.collections().filter(|meta| {
                let load = meta.load.as_ref();
                load.is_some_and(|load| load.group_names().contains(&name.as_str()))
            });
            if let Some(meta) = loaded.next() {
                return Err(Failure::invalid(format!(
                    "some replicas still loaded in resource group[{name}], release it first: collection {}",
                    meta.name
                )));
            }
        }
        let changed = self
            .parts
            .catalog
            .update_resource_groups(|groups| match change {
                GroupChange::Create(group) => groups.with(&group.name, group.size()),
                GroupChange::Resize(new) => groups.resized(
                    new.groups
                        .iter()
                        .map(|group| (group.name.clone(), group.size())),
                ),
                GroupChange::Drop(name) => groups.without(name),
            });
        changed.await?;
        tracing::info!(?change, "resource groups changed");
        Ok(())
    }

    pub(crate) async fn transfer(&self, transfer: &TransferRequest) -> Result<(), Failure> {
        match &transfer.collection {
            Some(name) => self.transfer_replicas(name, transfer).await,
            None => self.transfer_nodes(transfer).await,
        }
    }

    async fn transfer_nodes(&self, transfer: &TransferRequest) -> Result<(), Failure> {
        let TransferRequest {
            from, to, count, ..
        } = transfer;
        let nodes = node_names(&*self.parts.queries);
        let changed = self
            .parts
            .catalog
            .update_resource_groups(|groups| groups.transferred(from, to, *count, &nodes));
        changed.await?;
        tracing::info!(
            from,
            to,
            count,
            "nodes were moved to another resource group"
        );
        Ok(())
    }

    async fn transfer_replicas(
        &self,
        name: &CollectionName,
        transfer: &TransferRequest,
    ) -> Result<(), Failure> {
        let meta = self.resolve(name)?;
        let _loads = self.parts.catalog.take_turn(&self.load_lock).await?;
        let snapshot = self.parts.catalog.snapshot();
        snapshot.resource_groups().get(&transfer.from)?;
        snapshot.resource_groups().get(&transfer.to)?;
        let changed = self.parts.catalog.update_collection(meta.id, None, |old| {
            let mut new = old.clone();
            let load = new
                .load
                .as_mut()
                .ok_or_else(|| collection_not_loaded(&name.collection))?;
            load.groups = groups_after(load, transfer)?;
            load.placed = Arc::default();
            self.check_group_sizes(load)?;
            Ok(new)
        });
        changed.await.map_err(|e| with_client_name(e, name))?;
        tracing::info!(
            collection = %meta.id,
            ?transfer,
            "replicas were moved to another resource group"
        );
        Ok(())
    }

    /// Briefly retries a change that fails for lack of query-nodes, because some may just have
    /// joined.
    pub(crate) async fn with_new_nodes<T, F>(&self, change: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let is_standalone = self.parts.queries.nodes().is_empty();
        let mut looks = if is_standalone { 0 } else { NEW_NODE_LOOKS };
        loop {
            match change().await {
                Err(e) if e.code == Code::ResourceGroupLacksNodes && looks > 0 => looks -= 1,
                done => return done,
            }
            tokio::time::sleep(NEW_NODE_PAUSE).await;
        }
    }

    /// Refuses a load if one of its groups has too few nodes.
    pub(crate) fn check_group_sizes(&self, load: &LoadSpec) -> Result<(), Failure> {
        let snapshot = self.parts.catalog.snapshot();
        let groups = snapshot.resource_groups();
        let nodes = node_names(&*self.parts.queries);
        let assignment = groups.assign_nodes(&nodes);
        for (group, replicas) in replicas_per_group(load) {
            groups.get(group)?;
            let has = assignment.nodes_of(group).count();
            let needed = match replicas {
                LoadSpec::ON_ALL_NODES => 1,
                replicas => replicas as usize,
            };
            if has < needed {
                return Err(not_enough_nodes(group, has, needed));
            }
        }
        Ok(())
    }
}

/// Checks the groups of this many replicas, and returns them as the catalog stores them.
pub(crate) fn check_groups(groups: &[String], replicas: u32) -> Result<Vec<String>, Failure> {
    if groups.len() > 1 && replicas == LoadSpec::ON_ALL_NODES {
        return Err(Failure::invalid(
            "a collection with a replica on every query-node has one resource group",
        ));
    }
    if groups.len() > 1 && groups.len() != replicas as usize {
        return Err(Failure::invalid(format!(
            "replica=[{replicas}] resource group=[{}], resource group num can only be 0, 1 or same as replica number",
            groups.join(",")
        )));
    }
    let different: BTreeSet<&String> = groups.iter().collect();
    match &*different.into_iter().collect::<Vec<_>>() {
        [only] if *only == DEFAULT_RESOURCE_GROUP => Ok(Vec::new()),
        [only] => Ok(vec![(*only).clone()]),
        different if different.len() == groups.len() => Ok(groups.to_vec()),
        _ => Err(unsupported_groups()),
    }
}

fn unsupported_groups() -> Failure {
    Failure::new(
        Code::Unsupported,
        "the replicas of a collection are all in one resource group, or each in one of its own",
    )
}

/// The number of replicas in each group.
fn replicas_per_group(load: &LoadSpec) -> BTreeMap<&str, u32> {
    match &*load.group_names() {
        [only] => BTreeMap::from([(*only, load.replicas)]),
        groups => groups.iter().map(|group| (*group, 1)).collect(),
    }
}

/// The groups of a collection after a transfer of replicas.
fn groups_after(load: &LoadSpec, transfer: &TransferRequest) -> Result<Vec<String>, Failure> {
    let TransferRequest {
        from, to, count, ..
    } = transfer;
    if from == to {
        return Err(Failure::invalid(format!(
            "source resource group and target resource group should not be the same, resource group: {from}"
        )));
    }
    if load.replicas == LoadSpec::ON_ALL_NODES {
        return Err(Failure::invalid(
            "the collection has a replica on every query-node of its group: transfer nodes, or set collection.resource_groups",
        ));
    }
    let mut replicas = replicas_per_group(load);
    let has = replicas.get(from.as_str()).copied().unwrap_or(0);
    if *count == 0 || has < *count {
        return Err(Failure::invalid(format!(
            "num_replica: {count} replicas can't be transferred, {from} has {has} of the collection: invalid parameter[expected=NumReplica not greater than the number of replica in source resource group][actual={count}]"
        )));
    }
    replicas.insert(from, has - count);
    *replicas.entry(to).or_default() += count;
    replicas.retain(|_, replicas| *replicas > 0);
    if replicas.len() > 1 && replicas.values().any(|replicas| *replicas > 1) {
        return Err(unsupported_groups());
    }
    let groups: Vec<String> = replicas.into_keys().map(str::to_owned).collect();
    check_groups(&groups, load.replicas)
}
