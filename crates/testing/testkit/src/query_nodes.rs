//! Several query-nodes over the same store and log. They join, leave and die.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use holdfast_members::{Member, MemberRole, Members};
use holdfast_node_api::{
    Coordinator, NodeClients, QueryNode, StreamNode, Topology, Worker,
    calls::{Call, Handle},
};
use holdfast_query_node::{Membership, Options, QueryNodeService};
use holdfast_routing::{QueryRouter, RetryTimeout};
use holdfast_runtime::Shutdown;
use holdfast_types::{Code, CollectionId, Failure};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::rig::Nodes;

/// Query-nodes by name, and the connections to them.
pub struct QueryNodes {
    components: holdfast_query_node::Components,
    options: Options,
    members: watch::Sender<Arc<[Member]>>,
    processes: Arc<Processes>,
    /// All nodes behind one interface.
    pub routes: Arc<QueryRouter>,
    shutdown: Shutdown,
    incarnations: u64,
}

/// The running processes.
#[derive(Default)]
struct Processes(Mutex<BTreeMap<String, Arc<Process>>>);

/// One process. Calls to it fail when it stops.
struct Process {
    service: QueryNodeService,
    shutdown: Shutdown,
}

/// A connection, which outlives the process.
struct Connection {
    processes: Weak<Processes>,
    address: String,
}

impl QueryNodes {
    /// Starts without nodes, over the store and the log of `nodes`.
    #[must_use]
    pub fn new(nodes: &Nodes, options: Options) -> Self {
        let (members, list) = watch::channel(Arc::from([]));
        let processes = Arc::new(Processes::default());
        let shutdown = Shutdown::new();
        let reach = Arc::new(Connections(Arc::downgrade(&processes)));
        let catalog = Arc::clone(&nodes.catalog);
        let routes = QueryRouter::new(
            catalog,
            Members::from_watch(list),
            reach,
            RetryTimeout::default(),
            &shutdown,
        );
        Self {
            components: nodes.query_components.clone(),
            options,
            members,
            processes,
            routes: Arc::new(routes),
            shutdown,
            incarnations: 0,
        }
    }

    /// Starts a process with this name, in a zone named after the first letter. A running one with
    /// this name is killed first.
    pub fn start(&mut self, name: &str) {
        self.start_with(name, self.components.clone());
    }

    /// Like [`Self::start`], with other components than the rest.
    pub fn start_with(&mut self, name: &str, components: holdfast_query_node::Components) {
        self.kill(name);
        self.incarnations += 1;
        let me = Member {
            node: name.into(),
            incarnation: self.incarnations,
            zone: name.get(..1).unwrap_or_default().into(),
            roles: vec![MemberRole::QueryNode],
            address: name.into(),
            public_address: "".into(),
            http_address: "".into(),
            weight: 1.0,
            leaving: false,
            connectivity: None,
            version: "".into(),
            memory_budget: 0,
            format_level: holdfast_meta::FormatLevel::NEWEST.number(),
        };
        let shutdown = Shutdown::new();
        let membership = Membership {
            members: Members::from_watch(self.members.subscribe()),
            me: me.clone(),
        };
        let service =
            QueryNodeService::join(self.options.clone(), components, membership, &shutdown);
        let process = Arc::new(Process { service, shutdown });
        self.processes.0.lock().insert(name.to_owned(), process);
        self.list(name, Some(me));
    }

    /// Kills a process, whatever it is doing. It stays in the list of members until
    /// [`Self::forget`].
    pub fn kill(&self, name: &str) {
        if let Some(process) = self.processes.0.lock().remove(name) {
            process.shutdown.trigger();
        }
    }

    /// Removes a member from the list, as happens when its session ends.
    pub fn forget(&self, name: &str) {
        self.list(name, None);
    }

    /// Marks a member as leaving.
    pub fn leave(&self, name: &str) {
        let members = self.members.borrow().clone();
        let member = members.iter().find(|member| &*member.node == name);
        if let Some(member) = member.cloned() {
            let leaving = true;
            self.list(name, Some(Member { leaving, ..member }));
        }
    }

    /// Waits until every segment is open on the nodes that it is assigned to.
    ///
    /// # Panics
    /// If that takes longer than a minute.
    pub async fn ready(&self, collection: CollectionId) {
        let ready = async {
            let mut tick = tokio::time::interval(Duration::from_millis(10));
            loop {
                tick.tick().await;
                let progress = self.routes.progress(collection).await;
                if progress.is_ok_and(|p| p.loaded == p.total) {
                    return;
                }
            }
        };
        let ready = tokio::time::timeout(Duration::from_secs(60), ready).await;
        ready.expect("the segments are opened");
    }

    /// Kills all processes.
    pub fn stop(&self) {
        let names: Vec<String> = self.processes.0.lock().keys().cloned().collect();
        names.iter().for_each(|name| self.kill(name));
        self.shutdown.trigger();
    }

    fn list(&self, name: &str, member: Option<Member>) {
        self.members.send_modify(|members| {
            let others = members.iter().filter(|member| &*member.node != name);
            let mut all: Vec<Member> = others.cloned().chain(member).collect();
            all.sort_by(|a, b| a.node.cmp(&b.node));
            *members = all.into();
        });
    }
}

struct Connections(Weak<Processes>);

impl NodeClients for Connections {
    fn stream_node(&self, _: &str) -> Arc<dyn StreamNode> {
        unreachable!("only query-nodes are reached")
    }
    fn query_node(&self, address: &str) -> Arc<dyn QueryNode> {
        Arc::new(Connection {
            processes: Weak::clone(&self.0),
            address: address.to_owned(),
        })
    }
    fn coordinator(&self, _: &str) -> Arc<dyn Coordinator> {
        unreachable!("only query-nodes are reached")
    }
    fn worker(&self, _: &str) -> Arc<dyn Worker> {
        unreachable!("only query-nodes are reached")
    }
}

impl Topology for Connection {}

#[async_trait]
impl<C: Call> Handle<C> for Connection
where
    dyn QueryNode: Handle<C>,
{
    async fn handle(&self, request: C::Request) -> Result<C::Answer, Failure> {
        let lost = |what: &str| {
            let message = format!("query node {}: {what}", self.address);
            Err(Failure::new(Code::Unavailable, message))
        };
        let processes = self.processes.upgrade();
        let Some(process) =
            processes.and_then(|processes| processes.0.lock().get(&self.address).cloned())
        else {
            return lost("connection refused");
        };
        // A failure on a network takes a moment too.
        tokio::task::yield_now().await;
        tokio::select! {
            biased;
            () = process.shutdown.triggered() => lost("connection reset"),
            answer = <dyn QueryNode as Handle<C>>::handle(&process.service, request) => answer,
        }
    }
}
