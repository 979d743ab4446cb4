//! Resource groups.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use holdfast_meta::{
    CollectionMeta, DEFAULT_RESOURCE_GROUP, NameOf, check_name, check_sought_name,
};
use holdfast_node_api::{
    coordinator::{self, ChangeGroupsRequest, GroupChange, ResourceGroups, TransferRequest},
    query_node::node_names,
};
use holdfast_proto::{
    milvus::{
        common::{NodeInfo, Status},
        milvus::{self, ResourceGroup},
        rg::{ResourceGroupConfig, ResourceGroupLimit, ResourceGroupTransfer},
    },
    status,
};
use holdfast_types::{Code, Failure, ResourceGroupSize};

use crate::{
    Proxy, resolve,
    session::{Caller, node_number},
};

/// Capacity of the default group, for older clients that read its size from there.
const DEFAULT_CAPACITY: i32 = 1_000_000;

/// Creates a group. Without a size it gets no nodes.
pub(crate) async fn create(
    proxy: &Proxy,
    _: &Caller,
    request: milvus::CreateResourceGroupRequest,
) -> Result<Status, Failure> {
    let name = request.resource_group;
    check_name(NameOf::ResourceGroup, &name)?;
    let size = request.config.map(size).transpose();
    let size = size.map_err(|e| e.within("config"))?.unwrap_or_default();
    let group = coordinator::ResourceGroup::new(name, size);
    change_groups(proxy, GroupChange::Create(group)).await
}

/// Changes the sizes of groups, all at once.
pub(crate) async fn update(
    proxy: &Proxy,
    _: &Caller,
    request: milvus::UpdateResourceGroupsRequest,
) -> Result<Status, Failure> {
    let mut sizes = BTreeMap::new();
    for (name, config) in request.resource_groups {
        check_name(NameOf::ResourceGroup, &name)?;
        let size = size(config).map_err(|e| e.within(format_args!("resource_groups[{name}]")))?;
        sizes.insert(name, size);
    }
    let group = |(name, size)| coordinator::ResourceGroup::new(name, size);
    let groups = sizes.into_iter().map(group).collect();
    change_groups(proxy, GroupChange::Resize(ResourceGroups { groups })).await
}

/// Drops a group. Dropping a missing one succeeds.
pub(crate) async fn drop(
    proxy: &Proxy,
    _: &Caller,
    request: milvus::DropResourceGroupRequest,
) -> Result<Status, Failure> {
    check_name(NameOf::ResourceGroup, &request.resource_group)?;
    change_groups(proxy, GroupChange::Drop(request.resource_group)).await
}

async fn change_groups(proxy: &Proxy, change: GroupChange) -> Result<Status, Failure> {
    let change = Some(change);
    proxy
        .coordinator
        .change_groups(&ChangeGroupsRequest { change })
        .await?;
    Ok(status::ok())
}

/// Transfers nodes to another group.
pub(crate) async fn transfer_node(
    proxy: &Proxy,
    _: &Caller,
    request: milvus::TransferNodeRequest,
) -> Result<Status, Failure> {
    let transfer = TransferRequest {
        from: request.source_resource_group,
        to: request.target_resource_group,
        count: count("num_node: invalid NumNode", request.num_node)?,
        collection: None,
    };
    send(proxy, transfer).await
}

/// Transfers replicas of a collection to another group.
pub(crate) async fn transfer_replica(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::TransferReplicaRequest,
) -> Result<Status, Failure> {
    let collection = resolve::target(caller, &request.db_name, &request.collection_name)?;
    let transfer = TransferRequest {
        from: request.source_resource_group,
        to: request.target_resource_group,
        count: count("num_replica: invalid NumReplica", request.num_replica)?,
        collection: Some(collection),
    };
    send(proxy, transfer).await
}

async fn send(proxy: &Proxy, transfer: TransferRequest) -> Result<Status, Failure> {
    check_name(NameOf::ResourceGroup, &transfer.from)?;
    check_name(NameOf::ResourceGroup, &transfer.to)?;
    proxy.coordinator.transfer(&transfer).await?;
    Ok(status::ok())
}

/// The names of all groups.
pub(crate) async fn list(
    proxy: &Proxy,
    _: &Caller,
    _: milvus::ListResourceGroupsRequest,
) -> Result<milvus::ListResourceGroupsResponse, Failure> {
    let snapshot = proxy.catalog.snapshot();
    let names = snapshot.resource_groups().iter();
    Ok(milvus::ListResourceGroupsResponse {
        status: Some(status::ok()),
        resource_groups: names.map(|(name, _)| name.to_owned()).collect(),
    })
}

/// The size of a group, its nodes, and the collections that they serve and the caller may know.
pub(crate) async fn describe(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::DescribeResourceGroupRequest,
) -> Result<milvus::DescribeResourceGroupResponse, Failure> {
    let name = request.resource_group;
    check_sought_name(NameOf::ResourceGroup, &name)?;
    let snapshot = proxy.catalog.snapshot();
    let groups = snapshot.resource_groups();
    let size = groups.get(&name)?;
    let all = node_names(&*proxy.queries);
    let spread = groups.assign_nodes(&all);
    let nodes: Vec<NodeInfo> = spread
        .nodes_of(&name)
        .map(|node| NodeInfo {
            node_id: node_number(node),
            address: String::new(),
            hostname: node.to_owned(),
        })
        .collect();
    let mut loaded = HashMap::new();
    let mut outgoing = HashMap::new();
    let mut incoming = HashMap::new();
    let add = |counts: &mut HashMap<String, i32>, collection: &str, n: usize| {
        if n > 0 {
            *counts.entry(collection.to_owned()).or_default() += number(n);
        }
    };
    let is_known = |meta: &&Arc<CollectionMeta>| {
        let database = snapshot.database_by_id(meta.database);
        database.is_some_and(|database| caller.sees(&database.name, meta))
    };
    for meta in snapshot.collections().filter(is_known) {
        let serving = meta.load.iter().flat_map(|load| spread.serving(load));
        for part in serving {
            let is_here = |node: &&&str| spread.group_of(node) == Some(&*name);
            let here = part.nodes.iter().filter(is_here).count();
            if part.group == name {
                let copies = part.copies.clamp(1, part.nodes.len().max(1));
                add(&mut loaded, &meta.name, copies);
                add(&mut outgoing, &meta.name, part.nodes.len() - here);
            } else {
                add(&mut incoming, &meta.name, here);
            }
        }
    }
    let capacity = match &*name {
        DEFAULT_RESOURCE_GROUP => DEFAULT_CAPACITY,
        _ => number(size.requests as usize),
    };
    Ok(milvus::DescribeResourceGroupResponse {
        status: Some(status::ok()),
        resource_group: Some(ResourceGroup {
            capacity,
            num_available_node: number(nodes.len()),
            num_loaded_replica: loaded,
            num_outgoing_node: outgoing,
            num_incoming_node: incoming,
            config: Some(config(size)),
            nodes,
            name,
        }),
    })
}

fn number(n: usize) -> i32 {
    i32::try_from(n).unwrap_or(i32::MAX)
}

fn count(what: &str, n: impl TryInto<u32> + Copy + std::fmt::Display) -> Result<u32, Failure> {
    match n.try_into() {
        Ok(count) if count > 0 => Ok(count),
        _ => Err(Failure::invalid(format!("{what} {n}, it must be above 0"))),
    }
}

fn size(config: ResourceGroupConfig) -> Result<ResourceGroupSize, Failure> {
    let ResourceGroupConfig {
        requests,
        limits,
        transfer_from,
        transfer_to,
        node_filter,
    } = config;
    if node_filter.is_some_and(|filter| !filter.node_labels.is_empty()) {
        return Err(Failure::new(
            Code::Unsupported,
            "node_filter: nodes have no labels in this version of Holdfast",
        ));
    }
    let illegal = |why| Failure::new(Code::ResourceGroupIllegal, why);
    let nodes = |limit: Option<ResourceGroupLimit>| {
        let limit = limit.ok_or_else(|| illegal("requests or limits is required"))?;
        let negative = |_| illegal("node num in `requests` or `limits` should not less than 0");
        u32::try_from(limit.node_num).map_err(negative)
    };
    let names = |groups: Vec<ResourceGroupTransfer>| {
        let names = groups.into_iter().map(|group| group.resource_group);
        names.collect::<Vec<String>>()
    };
    Ok(ResourceGroupSize {
        requests: nodes(requests)?,
        limits: nodes(limits)?,
        transfer_from: names(transfer_from),
        transfer_to: names(transfer_to),
    })
}

fn config(size: &ResourceGroupSize) -> ResourceGroupConfig {
    let limit = |nodes: u32| {
        Some(ResourceGroupLimit {
            node_num: number(nodes as usize),
        })
    };
    let groups = |names: &[String]| {
        let names = names.iter().cloned();
        let group = |resource_group| ResourceGroupTransfer { resource_group };
        names.map(group).collect()
    };
    ResourceGroupConfig {
        requests: limit(size.requests),
        limits: limit(size.limits),
        transfer_from: groups(&size.transfer_from),
        transfer_to: groups(&size.transfer_to),
        node_filter: None,
    }
}

#[cfg(test)]
mod tests;
