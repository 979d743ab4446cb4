//! What tools see of the components of a server.

use super::*;
use crate::fakes;

async fn info(proxy: &Proxy, request: &str) -> Result<Value, Failure> {
    let request = milvus::GetMetricsRequest {
        request: request.to_owned(),
        ..Default::default()
    };
    let answer = metrics(proxy, &fakes::caller(""), request).await?;
    let mut seen: Value = serde_json::from_str(&answer.response).unwrap();
    Ok(seen["nodes_info"].take())
}

/// Name and edges of each node.
fn edges_of(nodes: &Value) -> Vec<String> {
    let draw = |node: &Value| {
        let infos = &node["infos"];
        assert_eq!(node["identifier"], infos["id"]);
        let edges = node["connected"].as_array().unwrap().iter();
        let ends = edges.map(|e| {
            let found = nodes.as_array().unwrap().iter().any(|n| {
                n["identifier"] == e["connected_identifier"]
                    && n["infos"]["type"] == e["target_type"]
            });
            assert!(found, "{e} ends nowhere");
            e["target_type"].as_str().unwrap()
        });
        let name = infos["name"].as_str().unwrap();
        let ends = ends.collect::<Vec<_>>().join(" ");
        format!("{name}: {ends}")
    };
    nodes.as_array().unwrap().iter().map(draw).collect()
}

#[tokio::test]
async fn one_process_is_shown_with_all_its_roles() {
    let (proxy, _) = fakes::proxy().await;
    let nodes = info(&proxy, r#"{"metric_type": "system_info"}"#).await;
    let nodes = nodes.unwrap();
    assert_eq!(
        edges_of(&nodes),
        [
            "querynode1: ",
            "streamingnode1: ",
            "rootcoord1: ",
            "datacoord1: streamingnode",
            "querycoord1: querynode",
            "proxy1: rootcoord datacoord querycoord",
        ]
    );
    let infos = &nodes[0]["infos"];
    assert_eq!(infos["hardware_infos"]["memory"], 1 << 30);
    assert_eq!(infos["hardware_infos"]["cpu_core_count"], 1);
    assert_eq!(infos["system_info"]["deploy_mode"], "STANDALONE");
}

#[tokio::test]
async fn a_cluster_is_shown_as_far_as_the_proxy_knows_it() {
    let (proxy, parts) = fakes::proxy_of("p").await;
    fakes::collection(&proxy, "c").await;
    {
        let mut script = parts.script();
        script.query_nodes = vec!["a".into(), "p".into()];
        script.stream_node = Some("s".into());
        script.failure = Some(Failure::new(Code::Unavailable, "none is active"));
    }
    let nodes = info(&proxy, r#"{"metric_type": "system_info"}"#).await;
    let nodes = nodes.unwrap();
    assert_eq!(
        edges_of(&nodes),
        [
            "querynode-a: ",
            "querynode-p: ",
            "streamingnode-s: ",
            "rootcoord1: ",
            "datacoord1: streamingnode",
            "querycoord1: querynode querynode",
            "proxy-p: rootcoord datacoord querycoord",
        ]
    );
    assert_eq!(nodes[0]["infos"]["id"], node_number("a"));
    assert_eq!(nodes[0]["infos"]["hardware_infos"]["memory"], Value::Null);
    assert_eq!(nodes[1]["infos"]["hardware_infos"]["memory"], 1 << 30);
    assert_eq!(
        nodes[0]["infos"]["system_info"]["deploy_mode"],
        "DISTRIBUTED"
    );
    let reason = nodes[3]["infos"]["error_reason"].as_str().unwrap();
    assert!(reason.contains("none is active"), "{reason}");
}

#[tokio::test]
async fn other_metrics_are_refused_by_name() {
    let (proxy, _) = fakes::proxy().await;
    let refused = async |request: &str| info(&proxy, request).await.unwrap_err();
    let unknown = refused(r#"{"metric_type": "collection_storage"}"#).await;
    assert_eq!(unknown.code, Code::Unsupported);
    assert!(unknown.message.contains("collection_storage"), "{unknown}");
    assert_eq!(refused("{}").await.code, Code::InvalidArgument);
    assert_eq!(refused("system_info").await.code, Code::InvalidArgument);
}

#[tokio::test]
async fn a_proxy_is_healthy_while_its_coordinator_is_not() {
    let (proxy, parts) = fakes::proxy().await;
    let ask = async || {
        let request = milvus::GetComponentStatesRequest {};
        let states = states(&proxy, &fakes::caller(""), request).await.unwrap();
        let of_parts = states.subcomponent_states.iter().map(|s| s.state_code());
        (
            states.state.unwrap().state_code(),
            of_parts.collect::<Vec<_>>(),
        )
    };
    assert_eq!(
        ask().await,
        (StateCode::Healthy, vec![StateCode::Healthy; 3])
    );
    parts.script().failure = Some(Failure::new(Code::Unavailable, "gone"));
    assert_eq!(
        ask().await,
        (StateCode::Healthy, vec![StateCode::Abnormal; 3])
    );
}

#[tokio::test]
async fn a_dummy_call_fails_when_reading_does() {
    let (proxy, _) = fakes::proxy().await;
    let caller = fakes::caller("");
    for (request, code) in [
        ("", Code::InvalidArgument),
        (r#"{"request_type": "insert"}"#, Code::InvalidArgument),
        (
            r#"{"request_type": "query", "collection_name": "none"}"#,
            Code::CollectionNotFound,
        ),
    ] {
        let request_type = request.to_owned();
        let asked = dummy(&proxy, &caller, milvus::DummyRequest { request_type });
        assert_eq!(asked.await.unwrap_err().code, code, "{request}");
    }
}
