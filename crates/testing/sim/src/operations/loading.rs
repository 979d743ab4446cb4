//! Indexes, what is loaded, and where. None of it may change an answer.

use anyhow::ensure;
use holdfast_proto::{
    kv::pair,
    milvus::{
        milvus::{GetQuerySegmentInfoResponse, ListResourceGroupsResponse},
        rg::{ResourceGroupConfig, ResourceGroupLimit},
    },
};

use crate::{Client, Context, Done, Layout, Operation, rows};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Definition, 10, load, calls: &["LoadCollection"]),
    operation!(Definition, 6, reload, calls: &["ReleaseCollection", "AlterIndex", "DropIndex"]),
    operation!(Definition, 2, load_partitions, calls: &["LoadPartitions"]),
    operation!(Definition, 5, create_scalar_index, calls: &["CreateIndex"]),
    operation!(Definition, 5, replace_index),
    operation!(Definition, 2, prewarm, calls: &["Prewarm"]),
    operation!(Definition, 10, change_replicas, applies: Layout::has_cluster),
    operation!(Definition, 4, move_segment, applies: Layout::has_cluster, calls: &["LoadBalance"]),
    operation!(Definition, 4, use_resource_group, applies: |layout| layout.has_cluster() && !layout.has_regions(), calls: &[
        "CreateResourceGroup", "TransferNode", "TransferReplica", "UpdateResourceGroups", "DropResourceGroup",
    ]),
];

const VECTOR_INDEX: &str = "vector";
const DEFAULT_GROUP: &str = "__default_resource_group";
/// Milvus's code for an index that does not exist.
const NO_INDEX: i32 = 700;

async fn load(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    client.note(&table);
    client.load(&table.database, &table.name()).await
}

async fn reload(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    client.note(&table);
    client
        .change(
            "ReleaseCollection",
            request!(ReleaseCollectionRequest for table {}),
        )
        .await?;
    let index_name = VECTOR_INDEX.to_owned();
    let changed = if cx.chance(0.5) {
        client
            .change(
                "DropIndex",
                request!(DropIndexRequest for table { index_name }),
            )
            .await
    } else {
        let extra_params = vec![pair("mmap.enabled", "true")];
        client
            .change(
                "AlterIndex",
                request!(AlterIndexRequest for table { index_name, extra_params }),
            )
            .await
    };
    cx.sleep(0..800).await;
    client.load(&table.database, &table.name()).await?;
    Ok(changed?)
}

async fn load_partitions(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    let partition_names = vec![
        "_default".to_owned(),
        rows::partition_name(super::schemas::some_partition(&cx, &table).await?),
    ];
    client.note(format_args!("{partition_names:?} of {table}"));
    // If the collection was released, no other partition is loaded afterwards.
    table.released.borrow_mut().push(1..i64::MAX);
    Ok(client
        .change(
            "LoadPartitions",
            request!(LoadPartitionsRequest for table { partition_names }),
        )
        .await?)
}

async fn replace_index(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    let index_type = cx.pick(["FLAT", "HNSW", "IVF_RABITQ", "AUTOINDEX"])?;
    client.note(format_args!("of {table} by {index_type}"));
    let field_name = "vector".to_owned();
    let index_name = VECTOR_INDEX.to_owned();
    let extra_params = vec![
        pair("index_type", index_type),
        pair("metric_type", "L2"),
        pair("replace", "true"),
    ];
    let request = request!(CreateIndexRequest for table { field_name, index_name, extra_params });
    Ok(client.change("CreateIndex", request).await?)
}

async fn create_scalar_index(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    let added = cx.fields(&table).into_iter().map(rows::field_name);
    let field_name = cx.pick(added.chain(["key", "serial"].map(String::from)))?;
    client.note(format_args!("{field_name} of {table}"));
    let extra_params = vec![
        pair("index_type", cx.pick(["INVERTED", "STL_SORT", "BITMAP"])?),
        pair("replace", "true"),
    ];
    Ok(client
        .change(
            "CreateIndex",
            request!(CreateIndexRequest for table { field_name, extra_params }),
        )
        .await?)
}

async fn prewarm(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    client.note(&table);
    let namespace = rows::namespace_name(cx.draw_namespace(&table));
    Ok(client
        .call("Prewarm", request!(PrewarmRequest for table { namespace }))
        .await?)
}

async fn change_replicas(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    let replica_number = cx.range(1..4);
    client.note(format_args!("{replica_number} of {table}"));
    Ok(client
        .change(
            "LoadCollection",
            request!(LoadCollectionRequest for table { replica_number }),
        )
        .await?)
}

async fn move_segment(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    client.note(&table);
    let request = request!(GetQuerySegmentInfoRequest for table {});
    let served: GetQuerySegmentInfoResponse = client.call("GetQuerySegmentInfo", request).await?;
    let segment = cx.pick(served.infos)?;
    let request = request!(LoadBalanceRequest for table {
        src_node_id: cx.pick(segment.node_ids)?,
        sealed_segment_i_ds: vec![segment.segment_id],
    });
    Ok(client.change("LoadBalance", request).await?)
}

/// Moves a node and a replica to a new group, and back.
async fn use_resource_group(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    ensure!(
        !cx.operations.has_resource_group.replace(true),
        "there is a group already"
    );
    let group = format!("group_{}", cx.model.serial());
    client.note(format_args!("{group} for {table}"));
    let transfer_replica = |from: &str, to: &str| {
        let request = request!(TransferReplicaRequest for table {
            source_resource_group: from.to_owned(),
            target_resource_group: to.to_owned(),
            num_replica: 1,
        });
        client.change("TransferReplica", request)
    };
    client.create_group(&group).await?;
    transfer_replica(DEFAULT_GROUP, &group).await?;
    cx.sleep(0..4000).await;
    transfer_replica(&group, DEFAULT_GROUP).await?;
    client.empty_group(&group).await?;
    cx.operations.has_resource_group.set(false);
    Ok(client
        .change(
            "DropResourceGroup",
            request!(DropResourceGroupRequest {
                resource_group: group
            }),
        )
        .await?)
}

impl Client {
    /// Creates a resource group with one node.
    pub(crate) async fn create_group(&self, group: &str) -> Done {
        self.change(
            "CreateResourceGroup",
            request!(CreateResourceGroupRequest {
                resource_group: group.to_owned()
            }),
        )
        .await?;
        let request = request!(TransferNodeRequest {
            source_resource_group: DEFAULT_GROUP.to_owned(),
            target_resource_group: group.to_owned(),
            num_node: 1,
        });
        self.change("TransferNode", request).await?;
        Ok(())
    }

    /// Gives all nodes to the default resource group.
    pub(crate) async fn empty_groups(&self) -> Done {
        let listed: ListResourceGroupsResponse = self.call("ListResourceGroups", ()).await?;
        for group in listed.resource_groups {
            if group != DEFAULT_GROUP {
                self.empty_group(&group).await?;
            }
        }
        Ok(())
    }

    async fn empty_group(&self, group: &str) -> Done {
        let none = Some(ResourceGroupLimit { node_num: 0 });
        let empty = ResourceGroupConfig {
            requests: none,
            limits: none,
            ..ResourceGroupConfig::default()
        };
        let request = request!(UpdateResourceGroupsRequest {
            resource_groups: [(group.to_owned(), empty)].into()
        });
        self.change("UpdateResourceGroups", request).await?;
        Ok(())
    }

    /// Loads all partitions of a collection, and gives it a vector index first if it has none.
    pub async fn load(&self, database: &str, name: &str) -> Done {
        let load = request!(LoadCollectionRequest {
            db_name: database.to_owned(),
            collection_name: name.to_owned()
        });
        match self.change("LoadCollection", load.clone()).await {
            Err(error) if error.code == NO_INDEX || error.text.contains("no vector index") => {}
            loaded => return Ok(loaded?),
        }
        // A collection with a `FLAT` index is not divided.
        let flat = if self.cx.layout.division {
            "IVF_FLAT"
        } else {
            "FLAT"
        };
        let index = request!(CreateIndexRequest {
            db_name: database.to_owned(),
            collection_name: name.to_owned(),
            field_name: "vector".to_owned(),
            index_name: VECTOR_INDEX.to_owned(),
            extra_params: vec![
                pair("index_type", self.cx.pick([flat, "HNSW"])?),
                pair("metric_type", "L2")
            ],
        });
        self.change("CreateIndex", index).await?;
        Ok(self.change("LoadCollection", load).await?)
    }
}
