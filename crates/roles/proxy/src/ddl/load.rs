//! Load with its progress, release, replicas.

use std::collections::HashMap;

use holdfast_meta::{NameOf, check_sought_name, collection_not_loaded};
use holdfast_node_api::{
    coordinator::{CollectionName, LoadRequest, LoadState, RelocateRequest},
    query_node::node_names,
};
use holdfast_proto::{
    milvus::{
        common::{self, Status},
        milvus::{self, ReplicaInfo, ShardReplica},
    },
    status,
};
use holdfast_types::{Code, Failure, schema::DYNAMIC_FIELD};

use super::channel;
use crate::{
    Proxy, resolve,
    session::{Caller, node_number, node_numbers},
};

/// The failure when some of these partitions are not loaded.
pub(super) fn partition_not_loaded(partitions: &[String]) -> Failure {
    Failure::new(
        Code::PartitionNotLoaded,
        format!("partition not loaded[partition={}]", partitions.join(",")),
    )
}

/// Loads a collection and returns at once.
pub(crate) async fn collection(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::LoadCollectionRequest,
) -> Result<Status, Failure> {
    // Two fields need no action. `skip_load_dynamic_field` saves memory in Milvus; here all scalar
    // fields are in one mapped file, and a column that is never read takes none. `load_params` are
    // priorities among loads.
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    let mut load = load(
        name,
        Vec::new(),
        request.load_fields,
        request.replica_number,
        &request.resource_groups,
    )?;
    if request.refresh {
        keep_selection(proxy, &mut load)?;
    }
    proxy.coordinator.load(&load).await?;
    Ok(status::ok())
}

/// Loads partitions and returns at once.
pub(crate) async fn partitions(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::LoadPartitionsRequest,
) -> Result<Status, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    check_named(&request.partition_names)?;
    check_partitions(&request.partition_names)?;
    let fields = request.load_fields;
    let replicas = request.replica_number;
    let mut load = load(
        name,
        request.partition_names,
        fields,
        replicas,
        &request.resource_groups,
    )?;
    if request.refresh {
        keep_selection(proxy, &mut load)?;
    }
    proxy.coordinator.load(&load).await?;
    Ok(status::ok())
}

/// Has the coordinator keep the loaded partitions and fields where a refresh names none. They are
/// also listed, because a coordinator of an older release takes an empty list for all.
fn keep_selection(proxy: &Proxy, load: &mut LoadRequest) -> Result<(), Failure> {
    let snapshot = proxy.snapshot();
    let meta = snapshot.resolve(&load.name.database, &load.name.collection)?;
    let Some(loaded) = &meta.load else {
        return Ok(());
    };
    if load.partitions.is_empty() {
        load.keeps_partitions = true;
        let kept = meta
            .partitions
            .iter()
            .filter(|p| loaded.partitions.contains(&p.id));
        load.partitions = kept.map(|p| p.name.clone()).collect();
    }
    if load.fields.is_empty() {
        load.keeps_fields = true;
        let kept = meta
            .schema
            .visible_fields()
            .filter(|f| loaded.fields.contains(&f.id));
        load.fields = kept.map(|f| f.name.clone()).collect();
    }
    Ok(())
}

pub(super) fn load(
    name: CollectionName,
    partitions: Vec<String>,
    fields: Vec<String>,
    replicas: i32,
    groups: &[String],
) -> Result<LoadRequest, Failure> {
    // The coordinator checks this too, but only if the names are valid.
    if let Ok(replicas @ 1..) = usize::try_from(replicas)
        && groups.len() > 1
        && groups.len() != replicas
    {
        return Err(Failure::invalid(format!(
            "resource group num can only be 0, 1 or same as replica number, but there are {} groups for {replicas} replicas",
            groups.len()
        )));
    }
    for group in groups {
        check_sought_name(NameOf::ResourceGroup, group)?;
    }
    for field in fields.iter().filter(|name| *name != DYNAMIC_FIELD) {
        holdfast_meta::check_field_name(field)?;
    }
    // Like 0, a negative number leaves the choice to the server.
    let replicas = u32::try_from(replicas).unwrap_or(0);
    Ok(LoadRequest {
        name,
        partitions,
        fields,
        replicas,
        resource_groups: groups.to_vec(),
        keeps_partitions: false,
        keeps_fields: false,
    })
}

fn check_named(partitions: &[String]) -> Result<(), Failure> {
    if partitions.is_empty() {
        return Err(Failure::invalid(
            "partition_names: it must not be empty, but there is no partition specified",
        ));
    }
    Ok(())
}

fn check_partitions(names: &[String]) -> Result<(), Failure> {
    names
        .iter()
        .try_for_each(|name| check_sought_name(NameOf::Partition, name))
}

/// The replicas of a loaded collection. Each is a copy of every segment, spread over the
/// query-nodes of its resource group.
pub(crate) async fn replicas(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetReplicasRequest,
) -> Result<milvus::GetReplicasResponse, Failure> {
    let name = &request.collection_name;
    let id = request.collection_id;
    let meta = resolve::collection_or_id(proxy, caller, &request.db_name, name, id)?;
    let Some(load) = &meta.load else {
        return Err(collection_not_loaded(&meta.name));
    };
    let all = meta.partitions.iter().map(|p| p.id);
    let partitions: Vec<i64> = if load.partitions.is_empty() {
        all.map(|id| id.0).collect()
    } else {
        load.partitions.iter().map(|id| id.0).collect()
    };
    let snapshot = proxy.catalog.snapshot();
    let nodes = node_names(&*proxy.queries);
    let groups = snapshot.resource_groups();
    let spread = groups.assign_nodes(&nodes);
    let mut replicas = Vec::new();
    for part in spread.serving(load) {
        let nodes = node_numbers(&part.nodes);
        let shard = |name: String| ShardReplica {
            // There is no leader: a read asks all nodes. But clients expect one.
            leader_id: nodes[0],
            leader_addr: String::new(),
            dm_channel_name: name,
            node_ids: if request.with_shard_nodes {
                nodes.clone()
            } else {
                Vec::new()
            },
        };
        // Nodes of other groups that stand in for a group that has no nodes.
        let mut outbound = HashMap::new();
        let elsewhere = part.nodes.iter().filter_map(|node| spread.group_of(node));
        for group in elsewhere.filter(|group| *group != part.group) {
            *outbound.entry(group.to_owned()).or_default() += 1;
        }
        // With fewer nodes than requested replicas, there are as many replicas as nodes.
        for _ in 0..part.copies.clamp(1, nodes.len()) {
            replicas.push(ReplicaInfo {
                // The same replica always gets the same id. Ids of collections are far below this
                // bit.
                replica_id: meta.id.0 | (replicas.len() as i64) << 48,
                collection_id: meta.id.0,
                partition_ids: partitions.clone(),
                shard_replicas: channel::virtual_names(&meta)
                    .into_iter()
                    .map(shard)
                    .collect(),
                node_ids: nodes.clone(),
                resource_group_name: part.group.to_owned(),
                num_outbound_node: outbound.clone(),
            });
        }
    }
    Ok(milvus::GetReplicasResponse {
        status: Some(status::ok()),
        replicas,
    })
}

/// Moves flushed segments from one query-node to others, and returns when those serve them.
pub(crate) async fn balance(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::LoadBalanceRequest,
) -> Result<Status, Failure> {
    if request.collection_name.is_empty() {
        let database = caller.database(&request.db_name);
        return Err(Failure::new(
            Code::CollectionNotFound,
            format!(
                "collection_name: it must be given: collection not found[database={database}][collection=]"
            ),
        ));
    }
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    let nodes = node_names(&*proxy.queries);
    let node = |number: &i64| {
        let node = nodes.iter().find(|node| node_number(node) == *number);
        // No node has such a name, so the coordinator refuses it like any other unknown node.
        node.map_or_else(|| format!("number {number}"), |node| node.to_string())
    };
    let what = RelocateRequest {
        name,
        from: node(&request.src_node_id),
        to: request.dst_node_i_ds.iter().map(node).collect(),
        segments: request.sealed_segment_i_ds,
    };
    proxy.coordinator.relocate(&what).await?;
    Ok(status::ok())
}

/// Releases a collection. Releasing one that is not loaded succeeds.
pub(crate) async fn release_collection(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::ReleaseCollectionRequest,
) -> Result<Status, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    proxy.coordinator.release(&name).await?;
    Ok(status::ok())
}

/// Releases partitions.
pub(crate) async fn release_partitions(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::ReleasePartitionsRequest,
) -> Result<Status, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    check_named(&request.partition_names)?;
    check_partitions(&request.partition_names)?;
    proxy
        .coordinator
        .release_partitions(&name, &request.partition_names)
        .await?;
    Ok(status::ok())
}

/// Progress of a load in percent. Clients wait for 100.
pub(crate) async fn progress(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetLoadingProgressRequest,
) -> Result<milvus::GetLoadingProgressResponse, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    let partitions = &request.partition_names;
    check_partitions(partitions)?;
    let meta = resolve::collection(proxy, caller, &request.db_name, &request.collection_name)?;
    for partition in partitions {
        resolve::partition(&meta, partition)?;
    }
    let progress = match proxy.coordinator.load_state(&name, partitions).await? {
        LoadState::Loaded => 100,
        // 100 is only reported once searches are answered.
        LoadState::Loading(percent) => i64::from(percent.min(99)),
        LoadState::NotLoaded | LoadState::NotExist if partitions.is_empty() => {
            return Err(collection_not_loaded(&name.collection));
        }
        LoadState::NotLoaded | LoadState::NotExist => return Err(partition_not_loaded(partitions)),
    };
    Ok(milvus::GetLoadingProgressResponse {
        status: Some(status::ok()),
        progress,
        refresh_progress: progress,
    })
}

/// Whether a collection, or some partitions of it, are loaded. Not existing is a state too.
pub(crate) async fn state(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetLoadStateRequest,
) -> Result<milvus::GetLoadStateResponse, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    check_partitions(&request.partition_names)?;
    let state = match proxy
        .coordinator
        .load_state(&name, &request.partition_names)
        .await
    {
        Ok(LoadState::NotExist) => common::LoadState::NotExist,
        Ok(LoadState::NotLoaded) => common::LoadState::NotLoad,
        Ok(LoadState::Loading(_)) => common::LoadState::Loading,
        Ok(LoadState::Loaded) => common::LoadState::Loaded,
        Err(failure)
            if matches!(
                failure.code,
                Code::CollectionNotFound | Code::PartitionNotFound
            ) =>
        {
            common::LoadState::NotExist
        }
        Err(failure) => return Err(failure),
    };
    Ok(milvus::GetLoadStateResponse {
        status: Some(status::ok()),
        state: state.into(),
    })
}

#[cfg(test)]
mod tests;
