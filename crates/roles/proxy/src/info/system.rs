//! The components of the server and their health, for tools that show or monitor them.

use std::collections::BTreeSet;

use holdfast_access::{Place, Privilege};
use holdfast_node_api::query_node::node_names;
use holdfast_proto::{
    milvus::{
        common::{KeyValuePair, StateCode},
        milvus::{self, ComponentInfo},
    },
    status,
};
use holdfast_types::{Code, Failure};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    Proxy,
    call::AnyRequest,
    past, read,
    session::{Caller, NODE, SERVER_VERSION, node_number},
};

/// The only metric type that is implemented.
const SYSTEM_INFO: &str = "system_info";
/// Tools expect three coordinators: for definitions, for data, and for what is loaded. Here all
/// three are the one coordinator. It may be in any process of a cluster, so it is shown with a
/// number that no process has.
const COORDINATORS: [&str; 3] = ["rootcoord", "datacoord", "querycoord"];

/// Which metrics a request asks for. Its other members are skipped.
#[derive(Deserialize)]
struct Asked {
    req_type: Option<String>,
    metric_type: Option<String>,
}

/// The components of the server as a graph, in JSON. Tools ask for it when they connect, so every
/// user gets an answer, but nodes and sizes need the privilege that `/status` needs.
pub(crate) async fn metrics(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetMetricsRequest,
) -> Result<milvus::GetMetricsResponse, Failure> {
    let asked: Asked = serde_json::from_str(&request.request)
        .map_err(|problem| Failure::invalid(format!("request: it is not JSON: {problem}")))?;
    match asked.req_type.or(asked.metric_type).as_deref() {
        Some(SYSTEM_INFO) => {}
        Some(other) => {
            return Err(Failure::new(
                Code::Unsupported,
                format!("metric_type: {other} is not built, {SYSTEM_INFO} is"),
            ));
        }
        None => {
            return Err(Failure::invalid(
                "request: metric_type not found in request",
            ));
        }
    }
    let principal = caller.principal();
    let detail = if principal.allows(Privilege::DescribeResourceGroup, Place::Cluster) {
        Detail::Full
    } else {
        Detail::Outline
    };
    let me = match detail {
        Detail::Full => GraphNode::new("proxy", proxy.node()),
        Detail::Outline => GraphNode::new("proxy", ""),
    };
    let component_name = me.name.clone();
    Ok(milvus::GetMetricsResponse {
        status: Some(status::ok()),
        response: json!({ "nodes_info": graph(proxy, me, detail).await }).to_string(),
        component_name,
    })
}

/// How much of the server a caller is shown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    Full,
    /// One proxy and the coordinators, without names, sizes and errors.
    Outline,
}

/// A role of a process, which is a node of the graph.
struct GraphNode {
    role: &'static str,
    id: i64,
    name: String,
}

impl GraphNode {
    /// `node` is the name of the process; a standalone server has none.
    fn new(role: &'static str, node: &str) -> Self {
        let id = node_number(node);
        let name = if node.is_empty() {
            format!("{role}{id}")
        } else {
            format!("{role}-{node}")
        };
        Self { role, id, name }
    }

    /// An edge of the graph that ends here.
    fn edge(&self, kind: &str) -> Value {
        json!({ "connected_identifier": self.id, "type": kind, "target_type": self.role })
    }

    /// Describes the node in Milvus's JSON layout. Values that this process does not know are null.
    fn node(&self, proxy: &Proxy, detail: Detail, edges: &[Value], error: &str) -> Value {
        let is_here = self.id == node_number(proxy.node());
        let known = |number: u64| (is_here && detail == Detail::Full).then_some(number);
        // Tools take the uptime from a coordinator. Which process that is can change at any time,
        // so they get this process's uptime.
        let started = if is_here || self.id == NODE {
            proxy.started.to_utc()
        } else {
            String::new()
        };
        json!({
            "identifier": self.id,
            "connected": edges,
            "infos": {
                "has_error": !error.is_empty(),
                "error_reason": if detail == Detail::Full { error } else { "" },
                "name": self.name,
                "hardware_infos": {
                    "ip": null,
                    "cpu_core_count": known(proxy.pool.threads() as u64),
                    "cpu_core_usage": null,
                    "memory": known(proxy.budget.total()),
                    "memory_usage": known(proxy.budget.used_total()),
                    "disk": null,
                    "disk_usage": null,
                },
                "system_info": {
                    "system_version": SERVER_VERSION,
                    "deploy_mode": proxy.deploy_mode(),
                    "build_version": SERVER_VERSION,
                    "build_time": "",
                    "used_go_version": "",
                },
                "created_time": started,
                "updated_time": started,
                "type": self.role,
                "id": self.id,
                "system_configurations": {},
            },
        })
    }
}

async fn graph(proxy: &Proxy, me: GraphNode, detail: Detail) -> Vec<Value> {
    let (served, owners) = match detail {
        Detail::Full => (node_names(&*proxy.queries), owners(proxy)),
        Detail::Outline => Default::default(),
    };
    let served: Vec<_> = served
        .iter()
        .map(|n| GraphNode::new("querynode", n))
        .collect();
    let owners: Vec<_> = owners
        .iter()
        .map(|n| GraphNode::new("streamingnode", n))
        .collect();
    let problem = coordinator_problem(proxy).await;
    let coordinators = COORDINATORS.map(|role| GraphNode::new(role, ""));

    let edges = |parts: &[GraphNode], kind| parts.iter().map(|p| p.edge(kind)).collect::<Vec<_>>();
    let leaves = served.iter().chain(&owners);
    let mut nodes: Vec<_> = leaves
        .map(|part| part.node(proxy, detail, &[], ""))
        .collect();
    nodes.extend(coordinators.iter().map(|part| {
        let managed = match part.role {
            "querycoord" => edges(&served, "manage"),
            "datacoord" => edges(&owners, "manage"),
            _ => Vec::new(),
        };
        part.node(proxy, detail, &managed, &problem)
    }));
    nodes.push(me.node(proxy, detail, &edges(&coordinators, "forward"), ""));
    nodes
}

/// Names of the processes that own channels of collections. A standalone server has an empty name.
fn owners(proxy: &Proxy) -> BTreeSet<String> {
    if proxy.node().is_empty() {
        return BTreeSet::from([String::new()]);
    }
    let snapshot = proxy.snapshot();
    let channels: BTreeSet<_> = snapshot
        .collections()
        .flat_map(|c| c.shards.iter())
        .collect();
    let owners = channels.into_iter().filter_map(|c| proxy.streams.owner(*c));
    owners.map(|name| name.to_string()).collect()
}

/// Why the coordinator does not answer; empty if it does.
async fn coordinator_problem(proxy: &Proxy) -> String {
    let reached = proxy.coordinator.timestamp().await;
    reached.map_or_else(|failure| failure.to_string(), |_| String::new())
}

/// The state of this proxy, which is healthy because it answers, and of the coordinator behind it.
pub(crate) async fn states(
    proxy: &Proxy,
    _caller: &Caller,
    _request: milvus::GetComponentStatesRequest,
) -> Result<milvus::ComponentStates, Failure> {
    let problem = coordinator_problem(proxy).await;
    let coordinator = |role: &str| ComponentInfo {
        node_id: NODE,
        role: role.to_owned(),
        state_code: if problem.is_empty() {
            StateCode::Healthy.into()
        } else {
            StateCode::Abnormal.into()
        },
        extra_info: if problem.is_empty() {
            Vec::new()
        } else {
            vec![KeyValuePair {
                key: "reason".to_owned(),
                value: problem.clone(),
            }]
        },
    };
    Ok(milvus::ComponentStates {
        status: Some(status::ok()),
        state: Some(ComponentInfo {
            node_id: node_number(proxy.node()),
            role: "proxy".to_owned(),
            state_code: StateCode::Healthy.into(),
            extra_info: Vec::new(),
        }),
        subcomponent_states: COORDINATORS.map(coordinator).to_vec(),
    })
}

/// The JSON of a `Dummy` call: a query for one row of a collection.
#[derive(Debug, Deserialize)]
struct Probe {
    request_type: String,
    #[serde(default)]
    dbname: String,
    #[serde(default)]
    collection_name: String,
    #[serde(default)]
    partition_names: Vec<String>,
    #[serde(default)]
    expr: String,
    #[serde(default)]
    output_fields: Vec<String>,
}

/// Reads one row to check that reads work. The answer only says whether they do.
pub(crate) async fn dummy(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::DummyRequest,
) -> Result<milvus::DummyResponse, Failure> {
    let probe: Probe = serde_json::from_str(&request.request_type)
        .map_err(|problem| Failure::invalid(format!("request_type: {problem}")))?;
    if probe.request_type != "query" {
        return Err(Failure::invalid(format!(
            "request_type: {:?} is unknown, query is known",
            probe.request_type
        )));
    }
    let one = KeyValuePair {
        key: "limit".to_owned(),
        value: "1".to_owned(),
    };
    let query = milvus::QueryRequest {
        db_name: probe.dbname,
        collection_name: probe.collection_name,
        partition_names: probe.partition_names,
        expr: probe.expr,
        output_fields: probe.output_fields,
        query_params: vec![one],
        use_default_consistency: true,
        ..Default::default()
    };
    if !(proxy.admission).allows(caller, Privilege::Query, &query.target()) {
        let denied = query.target().denied(caller, Privilege::Query);
        return Err(Failure::invalid(denied.message()));
    }
    let (meta, at) =
        past::collection(proxy, caller, &query.db_name, &query.collection_name, 0).await?;
    read::query::query(proxy, caller, query, meta, at).await?;
    Ok(milvus::DummyResponse {
        response: json!({ "status": "success" }).to_string(),
    })
}

#[cfg(test)]
mod tests;
