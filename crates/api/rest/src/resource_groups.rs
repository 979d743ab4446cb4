//! Resource groups. The keys inside of a configuration have underscores, as in Milvus.

use std::collections::{BTreeMap, HashMap};

use holdfast_proto::{
    kv::pair,
    milvus::{milvus, rg},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    call::Call,
    databases::Empty,
    refusal::Refusal,
    reply::{Done, Nothing},
};

/// A number of nodes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
struct Size {
    node_num: i32,
}

/// A resource group to exchange nodes with.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct Neighbour {
    resource_group: String,
}

/// The nodes that may be in a resource group.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct NodeFilter {
    node_labels: BTreeMap<String, String>,
}

/// The configuration of a resource group.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ResourceGroupConfig {
    requests: Option<Size>,
    limits: Option<Size>,
    #[serde(default)]
    transfer_from: Vec<Neighbour>,
    #[serde(default)]
    transfer_to: Vec<Neighbour>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node_filter: Option<NodeFilter>,
}

impl From<ResourceGroupConfig> for rg::ResourceGroupConfig {
    fn from(config: ResourceGroupConfig) -> Self {
        let size = |size: Size| rg::ResourceGroupLimit {
            node_num: size.node_num,
        };
        let neighbours = |neighbours: Vec<Neighbour>| {
            let neighbours = neighbours.into_iter();
            neighbours
                .map(|n| rg::ResourceGroupTransfer {
                    resource_group: n.resource_group,
                })
                .collect()
        };
        Self {
            requests: config.requests.map(size),
            limits: config.limits.map(size),
            transfer_from: neighbours(config.transfer_from),
            transfer_to: neighbours(config.transfer_to),
            node_filter: config
                .node_filter
                .map(|filter| rg::ResourceGroupNodeFilter {
                    node_labels: filter
                        .node_labels
                        .into_iter()
                        .map(|(k, v)| pair(k, v))
                        .collect(),
                }),
        }
    }
}

impl From<rg::ResourceGroupConfig> for ResourceGroupConfig {
    fn from(config: rg::ResourceGroupConfig) -> Self {
        let size = |size: rg::ResourceGroupLimit| Size {
            node_num: size.node_num,
        };
        let neighbours = |neighbours: Vec<rg::ResourceGroupTransfer>| {
            let neighbours = neighbours.into_iter();
            neighbours
                .map(|n| Neighbour {
                    resource_group: n.resource_group,
                })
                .collect()
        };
        Self {
            requests: config.requests.map(size),
            limits: config.limits.map(size),
            transfer_from: neighbours(config.transfer_from),
            transfer_to: neighbours(config.transfer_to),
            node_filter: config.node_filter.map(|filter| NodeFilter {
                node_labels: filter
                    .node_labels
                    .into_iter()
                    .map(|p| (p.key, p.value))
                    .collect(),
            }),
        }
    }
}

/// A resource group.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct ResourceGroup {
    name: String,
    #[serde(default)]
    config: Option<ResourceGroupConfig>,
}

/// The configurations of resource groups, by name.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct ResourceGroups {
    resource_groups: HashMap<String, ResourceGroupConfig>,
}

/// Replicas that are moved.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ReplicaTransfer {
    #[serde(default)]
    db_name: String,
    source_rg_name: String,
    target_rg_name: String,
    collection_name: String,
    replica_num: i64,
}

/// A resource group with its nodes.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct ResourceGroupDescription {
    name: String,
    capacity: i32,
    num_available_node: i32,
    num_loaded_replica: BTreeMap<String, i32>,
    num_outgoing_node: BTreeMap<String, i32>,
    num_incoming_node: BTreeMap<String, i32>,
    config: Option<ResourceGroupConfig>,
    nodes: Vec<Node>,
}

/// A node of a resource group.
#[derive(Debug, Serialize, JsonSchema)]
struct Node {
    node_id: i64,
    address: String,
    hostname: String,
}

pub(crate) async fn list(call: Call, _: Empty) -> Result<Done<Vec<String>>, Refusal> {
    let found = call.grpc(milvus::ListResourceGroupsRequest::default());
    Ok(Done::new(found.await?.resource_groups))
}

pub(crate) async fn describe(
    call: Call,
    request: ResourceGroup,
) -> Result<Done<ResourceGroupDescription>, Refusal> {
    let found = call.grpc(milvus::DescribeResourceGroupRequest {
        resource_group: request.name,
        ..Default::default()
    });
    let group = found.await?.resource_group.unwrap_or_default();
    let nodes = group.nodes.into_iter().map(|node| Node {
        node_id: node.node_id,
        address: node.address,
        hostname: node.hostname,
    });
    Ok(Done::new(ResourceGroupDescription {
        name: group.name,
        capacity: group.capacity,
        num_available_node: group.num_available_node,
        num_loaded_replica: group.num_loaded_replica.into_iter().collect(),
        num_outgoing_node: group.num_outgoing_node.into_iter().collect(),
        num_incoming_node: group.num_incoming_node.into_iter().collect(),
        config: group.config.map(ResourceGroupConfig::from),
        nodes: nodes.collect(),
    }))
}

pub(crate) async fn create(call: Call, request: ResourceGroup) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::CreateResourceGroupRequest {
        resource_group: request.name,
        config: request.config.map(Into::into),
        ..Default::default()
    })
    .await
}

pub(crate) async fn drop(call: Call, request: ResourceGroup) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::DropResourceGroupRequest {
        resource_group: request.name,
        ..Default::default()
    })
    .await
}

pub(crate) async fn alter(call: Call, request: ResourceGroups) -> Result<Done<Nothing>, Refusal> {
    let groups = request.resource_groups.into_iter();
    call.execute(milvus::UpdateResourceGroupsRequest {
        resource_groups: groups.map(|(name, config)| (name, config.into())).collect(),
        ..Default::default()
    })
    .await
}

pub(crate) async fn transfer_replica(
    call: Call,
    request: ReplicaTransfer,
) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::TransferReplicaRequest {
        source_resource_group: request.source_rg_name,
        target_resource_group: request.target_rg_name,
        collection_name: request.collection_name,
        num_replica: request.replica_num,
        db_name: request.db_name,
        ..Default::default()
    })
    .await
}
