//! Tests of `load`.

use super::*;
use crate::fakes;

async fn progress_of(
    proxy: &Proxy,
    collection: &str,
    partitions: &[&str],
) -> Result<(i64, i64), Failure> {
    let request = milvus::GetLoadingProgressRequest {
        collection_name: collection.to_owned(),
        partition_names: partitions.iter().map(|&p| p.to_owned()).collect(),
        ..Default::default()
    };
    let answer = progress(proxy, &fakes::caller(""), request).await?;
    Ok((answer.progress, answer.refresh_progress))
}

#[tokio::test]
async fn a_load_is_at_a_hundred_percent_only_when_it_answers_searches() {
    let (proxy, parts) = fakes::proxy().await;
    fakes::collection(&proxy, "c").await;
    for (state, expect) in [
        (LoadState::Loading(0), 0),
        (LoadState::Loading(42), 42),
        (LoadState::Loading(100), 99),
        (LoadState::Loaded, 100),
    ] {
        parts.script().load_state = Some(state);
        assert_eq!(
            progress_of(&proxy, "c", &[]).await,
            Ok((expect, expect)),
            "{state:?}"
        );
    }
}

#[tokio::test]
async fn a_collection_that_is_not_loaded_has_no_progress() {
    let (proxy, parts) = fakes::proxy().await;
    fakes::collection(&proxy, "c").await;
    parts.script().load_state = Some(LoadState::NotLoaded);
    let code = async |collection, partitions| {
        progress_of(&proxy, collection, partitions)
            .await
            .unwrap_err()
            .code
    };
    assert_eq!(code("c", &[]).await, Code::CollectionNotLoaded);
    assert_eq!(code("c", &["_default"]).await, Code::PartitionNotLoaded);
    assert_eq!(code("c", &["p"]).await, Code::PartitionNotFound);
    assert_eq!(code("d", &[]).await, Code::CollectionNotFound);
}

#[tokio::test]
async fn a_missing_collection_is_a_state_and_no_failure() {
    let (proxy, parts) = fakes::proxy().await;
    let caller = fakes::caller("");
    let request = milvus::GetLoadStateRequest {
        collection_name: "c".to_owned(),
        ..Default::default()
    };
    let ask = || state(&proxy, &caller, request.clone());
    parts.script().load_state = Some(LoadState::Loading(3));
    assert_eq!(ask().await.unwrap().state(), common::LoadState::Loading);
    parts.script().load_state = Some(LoadState::NotExist);
    assert_eq!(ask().await.unwrap().state(), common::LoadState::NotExist);
    parts.script().failure = Some(Failure::new(Code::CollectionNotFound, "none"));
    assert_eq!(ask().await.unwrap().state(), common::LoadState::NotExist);
    parts.script().failure = Some(Failure::new(Code::Unavailable, "later"));
    assert_eq!(ask().await.unwrap_err().code, Code::Unavailable);
}

#[tokio::test]
async fn an_invalid_load_is_refused_with_the_name_of_the_field() {
    let (proxy, parts) = fakes::proxy().await;
    let caller = fakes::caller("");
    let valid = milvus::LoadCollectionRequest {
        collection_name: "c".to_owned(),
        ..Default::default()
    };
    for (request, says) in [
        (
            milvus::LoadCollectionRequest {
                resource_groups: vec!["r g".to_owned()],
                ..valid.clone()
            },
            "resource group not found[rg=r g]: Invalid resource group name r g.",
        ),
        (
            milvus::LoadCollectionRequest {
                load_fields: vec![String::new()],
                ..valid.clone()
            },
            "Invalid field name",
        ),
    ] {
        let failure = collection(&proxy, &caller, request).await.unwrap_err();
        assert!(failure.message.starts_with(says), "{failure}");
    }
    let of_none = milvus::LoadPartitionsRequest {
        collection_name: "c".to_owned(),
        ..Default::default()
    };
    let failure = partitions(&proxy, &caller, of_none).await.unwrap_err();
    assert!(
        failure.message.starts_with("partition_names: "),
        "{failure}"
    );
    assert!(parts.script().calls.is_empty());

    let groups = vec!["rg".to_owned()];
    let request = milvus::LoadCollectionRequest {
        resource_groups: groups,
        replica_number: 1,
        ..valid
    };
    collection(&proxy, &caller, request).await.unwrap();
    assert_eq!(
        parts.script().calls,
        [
            r#"LoadRequest { name: CollectionName { database: "default", collection: "c" }, partitions: [], fields: [], replicas: 1, resource_groups: ["rg"], keeps_partitions: false, keeps_fields: false }"#
        ]
    );
}

#[tokio::test]
async fn replicas_are_on_the_nodes_that_exist() {
    let (proxy, parts) = fakes::proxy().await;
    let meta = fakes::collection(&proxy, "c").await;
    let loaded = proxy.catalog.update_collection(meta.id, None, |meta| {
        let mut meta = meta.clone();
        meta.load = Some(holdfast_meta::LoadSpec::whole(2));
        Ok(meta)
    });
    loaded.await.unwrap();
    let caller = fakes::caller("");
    let ask = async || {
        let request = milvus::GetReplicasRequest {
            collection_name: "c".to_owned(),
            with_shard_nodes: true,
            ..Default::default()
        };
        replicas(&proxy, &caller, request).await.unwrap().replicas
    };
    let alone = ask().await;
    assert_eq!(alone.len(), 1);
    assert_eq!(alone[0].node_ids, [1]);
    parts.script().query_nodes = vec!["a".into(), "b".into(), "c".into()];
    let shown = ask().await;
    assert_eq!(shown.len(), 2);
    assert_eq!(shown[0].replica_id, alone[0].replica_id);
    assert_ne!(shown[0].replica_id, shown[1].replica_id);
    for replica in shown {
        assert_eq!(replica.node_ids.len(), 3);
        assert!(replica.node_ids.iter().all(|id| *id > 1));
        let shard = &replica.shard_replicas[0];
        assert_eq!(shard.node_ids, replica.node_ids);
        assert!(shard.node_ids.contains(&shard.leader_id));
    }
}

#[tokio::test]
async fn nodes_are_found_by_their_numbers_when_segments_are_moved() {
    let (proxy, parts) = fakes::proxy().await;
    parts.script().query_nodes = vec!["a".into(), "b".into()];
    let request = milvus::LoadBalanceRequest {
        collection_name: "c".to_owned(),
        src_node_id: node_number("b"),
        dst_node_i_ds: vec![node_number("a"), 7],
        sealed_segment_i_ds: vec![3],
        ..Default::default()
    };
    balance(&proxy, &fakes::caller(""), request).await.unwrap();
    assert_eq!(
        parts.script().calls,
        [
            r#"RelocateRequest { name: CollectionName { database: "default", collection: "c" }, from: "b", to: ["a", "number 7"], segments: [3] }"#
        ]
    );
}

#[tokio::test]
async fn a_refresh_leaves_the_selection_to_the_coordinator_and_lists_it_for_an_older_one() {
    let (proxy, parts) = fakes::proxy().await;
    fakes::collection(&proxy, "c").await;
    let id = proxy.snapshot().resolve("default", "c").unwrap().id;
    let loaded = proxy.catalog.update_collection(id, None, |old| {
        let mut new = old.clone();
        new.load = Some(holdfast_meta::LoadSpec {
            partitions: old.partitions.iter().map(|p| p.id).collect(),
            ..holdfast_meta::LoadSpec::whole(1)
        });
        Ok(new)
    });
    loaded.await.unwrap();
    let request = milvus::LoadCollectionRequest {
        collection_name: "c".to_owned(),
        refresh: true,
        ..Default::default()
    };
    collection(&proxy, &fakes::caller(""), request)
        .await
        .unwrap();
    let call = parts.script().calls.concat();
    assert!(call.contains(r#"partitions: ["_default"]"#), "{call}");
    assert!(
        call.contains("keeps_partitions: true, keeps_fields: true"),
        "{call}"
    );
}
