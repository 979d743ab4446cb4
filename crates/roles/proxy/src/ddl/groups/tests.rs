//! Tests of `groups`.

use super::*;
use crate::{ddl::load, fakes};

fn sized(requests: i32, limits: i32) -> ResourceGroupConfig {
    let limit = |node_num| Some(ResourceGroupLimit { node_num });
    ResourceGroupConfig {
        requests: limit(requests),
        limits: limit(limits),
        ..Default::default()
    }
}

fn new(name: &str, config: Option<ResourceGroupConfig>) -> milvus::CreateResourceGroupRequest {
    milvus::CreateResourceGroupRequest {
        resource_group: name.to_owned(),
        config,
        ..Default::default()
    }
}

async fn described(proxy: &Proxy, name: &str) -> Result<ResourceGroup, Failure> {
    let request = milvus::DescribeResourceGroupRequest {
        resource_group: name.to_owned(),
        ..Default::default()
    };
    let answer = describe(proxy, &fakes::caller(""), request).await?;
    Ok(answer.resource_group.unwrap())
}

#[tokio::test]
async fn valid_changes_reach_the_coordinator_and_others_are_refused() {
    let (proxy, parts) = fakes::proxy().await;
    let caller = fakes::caller("");
    let filter = ResourceGroupConfig {
        node_filter: Some(holdfast_proto::milvus::rg::ResourceGroupNodeFilter {
            node_labels: vec![Default::default()],
        }),
        ..sized(0, 0)
    };
    for (request, says) in [
        (new("a b", None), "Invalid resource group name a b."),
        (
            new("g", Some(sized(-1, 0))),
            "config: node num in `requests` or `limits` should not less than 0",
        ),
        (
            new("g", Some(Default::default())),
            "config: requests or limits is required",
        ),
        (
            new("g", Some(filter)),
            "config: node_filter: nodes have no labels",
        ),
    ] {
        let failure = create(&proxy, &caller, request).await.unwrap_err();
        assert!(failure.message.starts_with(says), "{failure}");
    }
    create(&proxy, &caller, new("g", None)).await.unwrap();
    let transfer = |num_node| milvus::TransferNodeRequest {
        source_resource_group: DEFAULT_RESOURCE_GROUP.to_owned(),
        target_resource_group: "g".to_owned(),
        num_node,
        ..Default::default()
    };
    let failure = transfer_node(&proxy, &caller, transfer(-1)).await;
    assert_eq!(
        failure.unwrap_err().message,
        "num_node: invalid NumNode -1, it must be above 0"
    );
    transfer_node(&proxy, &caller, transfer(1)).await.unwrap();
    let calls = &parts.script().calls;
    assert_eq!(calls.len(), 2);
    assert!(calls[0].starts_with(
        "change_groups Some(Create(ResourceGroup { name: \"g\", requests: 0, limits: 0"
    ));
    assert!(calls[1].starts_with("TransferRequest { from: \"__default_resource_group\""));
}

#[tokio::test]
async fn a_group_shows_its_nodes_and_what_they_serve() {
    let (proxy, parts) = fakes::proxy().await;
    let alone = described(&proxy, DEFAULT_RESOURCE_GROUP).await.unwrap();
    assert_eq!((alone.num_available_node, alone.nodes[0].node_id), (1, 1));
    assert_eq!(alone.config, Some(sized(0, 1_000_000)));
    let missing = described(&proxy, "g").await.unwrap_err();
    assert_eq!(missing.code, Code::ResourceGroupNotFound);

    parts.script().query_nodes = vec!["a".into(), "b".into(), "c".into()];
    let grown = proxy.catalog.update_resource_groups(|groups| {
        let groups = groups.with("g", ResourceGroupSize::new(1, 1))?;
        groups.with("empty", ResourceGroupSize::default())
    });
    grown.await.unwrap();
    for (name, groups) in [("c", vec!["g".to_owned()]), ("d", vec!["empty".to_owned()])] {
        let meta = fakes::collection(&proxy, name).await;
        let loaded = proxy.catalog.update_collection(meta.id, None, |meta| {
            let mut meta = meta.clone();
            meta.load = Some(holdfast_meta::LoadSpec {
                groups: groups.clone(),
                ..holdfast_meta::LoadSpec::whole(1)
            });
            Ok(meta)
        });
        loaded.await.unwrap();
    }
    let one = |name: &str, n: i32| HashMap::from([(name.to_owned(), n)]);
    let group = described(&proxy, "g").await.unwrap();
    assert_eq!((group.capacity, group.num_available_node), (1, 1));
    assert_eq!(group.num_loaded_replica, one("c", 1));
    assert_eq!(group.num_outgoing_node, HashMap::new());
    assert_eq!(group.num_incoming_node, one("d", 1));
    let empty = described(&proxy, "empty").await.unwrap();
    assert_eq!(empty.num_outgoing_node, one("d", 3));
    let rest = described(&proxy, DEFAULT_RESOURCE_GROUP).await.unwrap();
    assert_eq!(rest.num_available_node, 2);

    let replicas = async |name: &str| {
        let request = milvus::GetReplicasRequest {
            collection_name: name.to_owned(),
            ..Default::default()
        };
        let answer = load::replicas(&proxy, &fakes::caller(""), request).await;
        answer.unwrap().replicas.remove(0)
    };
    let replica = replicas("c").await;
    assert_eq!(replica.resource_group_name, "g");
    assert_eq!(replica.node_ids, [group.nodes[0].node_id]);
    let replica = replicas("d").await;
    assert_eq!(replica.node_ids.len(), 3);
    assert_eq!(replica.num_outbound_node.values().sum::<i32>(), 3);
}
