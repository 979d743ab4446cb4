//! Routes reads of flushed rows to query-nodes.
//!
//! A request goes to the best replica ([`ranking`]), and there to the nodes that keep a segment which it
//! needs ([`segment_lists`], [`divided_shards`]). The hits of several nodes are merged by [`parts`].
//! If a node fails, or answers later than usual, the next node that has the same segments open is
//! asked as well; if there is none, another node opens them.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{Arc, OnceLock, atomic::AtomicU32},
    time::Duration,
};

use async_trait::async_trait;
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use holdfast_members::{Member, MemberRole, Members, available_query_nodes, placement};
use holdfast_meta::Catalog;
use holdfast_node_api::{
    NodeClients, QueryNode, Topology,
    near_segments::SegmentRanking,
    placement::Placement,
    query_node::{DamagedObject, LoadProgress, LoadedSegment},
    read::NodeSearch,
    replica::{ListSegmentsRequest, ReplicaHits, ReplicaInfo, ReplicaSearch, SegmentList},
};
use holdfast_runtime::Shutdown;
use holdfast_types::{
    Code, CollectionId, Failure, FieldId, ManifestVersion, Namespace, SegmentId, Timestamp,
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use crate::retry::{Retries, RetryTimeout};

use self::{
    health::{Health, HedgeBudget},
    node_states::NodeStates,
};

mod divided_shards;
mod division;
mod fan_out;
mod health;
mod node_states;
mod parts;
mod ranking;
mod reads;
mod segment_lists;

/// Pause between two polls of what nodes serve.
const POLL_EVERY: Duration = Duration::from_millis(500);
/// A collection that was not read for this long is polled only once in [`QUIET_POLLS`] rounds. That
/// still renews all nodes' reports before they expire.
const QUIET_AFTER: Duration = Duration::from_secs(3);
const QUIET_POLLS: u32 = 3;
/// How long a node may take to say what it serves, or to acknowledge a load.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Once one node has said which versions it serves, how long to wait for the others.
const OTHERS_WAIT_MAX: Duration = Duration::from_millis(50);
/// Nodes are no longer polled about a collection that was not read for this long.
const POLL_AFTER_READ_MAX: Duration = Duration::from_secs(60);
/// Maximum duration of a call, regardless of the caller's deadline.
const CALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Presents all query-nodes as a single query-node, by routing each call and merging the answers.
#[derive(Clone)]
pub struct QueryRouter(Arc<RouterState>);

struct RouterState {
    catalog: Arc<Catalog>,
    members: Members,
    clients: Arc<dyn NodeClients>,
    health: Mutex<HashMap<Arc<str>, Health>>,
    retry_timeout: RetryTimeout,
    hedge_budget: Mutex<HedgeBudget>,
    node_states: Mutex<HashMap<CollectionId, NodeStates>>,
    /// The member in which this router runs.
    origin: OnceLock<Member>,
    /// A counter of all requests, used to rotate among nodes.
    turn: AtomicU32,
    /// A separate counter for searches, so that they rotate evenly among nodes whatever other
    /// requests come between them.
    searches: AtomicU32,
}

impl QueryRouter {
    /// A router over these members. Polls what they serve until shutdown.
    #[must_use]
    pub fn new(
        catalog: Arc<Catalog>,
        members: Members,
        clients: Arc<dyn NodeClients>,
        retry_timeout: RetryTimeout,
        shutdown: &Shutdown,
    ) -> Self {
        let state = Arc::new(RouterState {
            catalog,
            members,
            clients,
            health: Mutex::default(),
            retry_timeout,
            hedge_budget: Mutex::default(),
            node_states: Mutex::default(),
            origin: OnceLock::new(),
            turn: AtomicU32::new(0),
            searches: AtomicU32::new(0),
        });
        let polling = Arc::clone(&state);
        let stopping = shutdown.clone();
        drop(shutdown.spawn(async move {
            tokio::select! {
                () = stopping.triggered() => {}
                () = polling.poll_nodes() => {}
            }
        }));
        Self(state)
    }

    /// Sets the member in which this router runs. Reads prefer that member's query-node, and then
    /// its zone. Only the first call has an effect.
    pub fn set_origin(&self, me: &Member) {
        self.0.origin.get_or_init(|| me.clone());
    }
}

impl RouterState {
    fn nodes(&self) -> Result<Vec<Member>, Failure> {
        let nodes = self.members.of(MemberRole::QueryNode);
        if nodes.is_empty() {
            return Err(Failure::new(
                Code::Unavailable,
                "there is no query node: start a process with that role",
            ));
        }
        Ok(nodes)
    }

    /// The nodes that should keep a collection's segments open.
    fn placement(&self, collection: CollectionId, nodes: &[Member]) -> Placement {
        let snapshot = self.catalog.snapshot();
        let meta = snapshot.collection(collection);
        let load = meta.and_then(|meta| meta.load.as_ref());
        placement(nodes, snapshot.resource_groups(), load)
    }

    fn with_states<T>(
        &self,
        collection: CollectionId,
        with: impl FnOnce(&mut NodeStates, Instant) -> T,
    ) -> T {
        let now = Instant::now();
        let mut states = self.node_states.lock();
        let states = states
            .entry(collection)
            .or_insert_with(|| NodeStates::new(now));
        with(states, now)
    }

    /// Keeps what is known of the nodes up to date, for collections that are being read.
    async fn poll_nodes(&self) {
        for poll in (0..QUIET_POLLS).cycle() {
            tokio::time::sleep(POLL_EVERY).await;
            let now = Instant::now();
            let read: Vec<CollectionId> = {
                let mut states = self.node_states.lock();
                states.retain(|_, states| now - states.last_read < POLL_AFTER_READ_MAX);
                let due = states
                    .iter()
                    .filter(|(_, it)| poll == 0 || now - it.last_read < QUIET_AFTER);
                due.map(|(id, _)| *id).collect()
            };
            let nodes = self.members.of(MemberRole::QueryNode);
            let names: HashSet<&Arc<str>> = nodes.iter().map(|node| &node.node).collect();
            self.health.lock().retain(|node, _| names.contains(node));
            let polls = nodes.iter().map(|node| async {
                // One collection at a time, so that a node that does not answer delays only itself.
                for collection in &read {
                    let polled = timeout(NODE_TIMEOUT, self.poll_node(*collection, node)).await;
                    // A node that can't serve one collection can still report on the next.
                    let answers = polled.is_ok_and(|polled| match polled {
                        Ok(()) => true,
                        Err(e) => !matches!(e.code, Code::Unavailable | Code::OutcomeUnknown),
                    });
                    if !answers {
                        return;
                    }
                }
                if !read.is_empty() {
                    self.describe(node).await;
                }
            });
            join_all(polls).await;
        }
    }

    /// Asks a node for its capabilities, once per incarnation. Nodes of earlier releases do not
    /// answer.
    async fn describe(&self, node: &Member) {
        if self.is_replica(node) {
            return;
        }
        let service = self.clients.query_node(&node.address);
        if let Ok(Ok(info)) = timeout(NODE_TIMEOUT, service.describe_replica()).await {
            self.with_health(&node.node, |health, _| {
                health.described = Some(node.incarnation);
                health.threads = info.threads.max(1);
            });
        }
    }

    /// Whether a node is known to support the calls for reads on a single replica.
    fn is_replica(&self, node: &Member) -> bool {
        self.with_health(&node.node, |health, _| {
            health.described == Some(node.incarnation)
        })
    }

    fn with_health<R>(&self, node: &Arc<str>, with: impl FnOnce(&mut Health, Instant) -> R) -> R {
        let mut health = self.health.lock();
        with(health.entry(Arc::clone(node)).or_default(), Instant::now())
    }

    async fn poll_node(&self, collection: CollectionId, node: &Member) -> Result<(), Failure> {
        let snapshot = self.catalog.snapshot();
        let Some(meta) = snapshot.collection(collection) else {
            return Ok(());
        };
        let any = vec![ManifestVersion(0); meta.shards.len()];
        let service = self.clients.query_node(&node.address);
        let progress = match service.progress(collection).await {
            Err(failure) if failure.code == Code::CollectionNotLoaded => return Ok(()),
            progress => progress?,
        };
        self.with_states(collection, |states, now| {
            states.set_progress(node, progress, now);
        });
        if progress.loaded > 0 {
            let versions = service.versions(collection, &any).await?;
            let read = self.with_states(collection, |states, now| {
                states.set_versions(&node.node, versions.clone(), now);
                let is_read = now - states.last_read < QUIET_AFTER;
                states.choose_versions(&any, now).filter(|_| is_read)
            });
            // Reads stay at the version of a lagging node. A node that is ahead keeps that version
            // only while it is requested, and may get no read for a long time, so request the
            // version here.
            for ((shard, read), served) in (0..).zip(read.unwrap_or_default()).zip(versions) {
                if read < served {
                    let request = ListSegmentsRequest {
                        collection: collection.0,
                        shard,
                        version: read.0,
                        limit: 0,
                    };
                    // If the node has already dropped the version, the next read there moves on to
                    // the newest.
                    drop(service.list_segments(&request).await);
                }
            }
        }
        Ok(())
    }

    /// Whether a retry may soon succeed after all nodes have failed with `failure`.
    fn is_transient(&self, collection: CollectionId, failure: &Failure) -> bool {
        match failure.code {
            // If there is no node, one may be starting: it is listed once it can answer.
            Code::Unavailable | Code::OutcomeUnknown => true,
            // The nodes may not have heard of the load yet.
            Code::CollectionNotLoaded => {
                let snapshot = self.catalog.snapshot();
                let meta = snapshot.collection(collection);
                meta.is_some_and(|meta| meta.load.is_some())
            }
            _ => false,
        }
    }

    /// Asks the nodes which manifest versions they serve, and picks from the timely answers with
    /// [`NodeStates::choose_versions`]. If a version was refused recently, only the newest is
    /// accepted.
    async fn ask_for_versions(
        &self,
        collection: CollectionId,
        at_least: &[ManifestVersion],
    ) -> Result<Vec<ManifestVersion>, Failure> {
        let nodes = self.nodes()?;
        let mut asked: FuturesUnordered<_> = nodes
            .iter()
            .map(|node| async move {
                let service = self.clients.query_node(&node.address);
                (node, service.versions(collection, at_least).await)
            })
            .collect();
        let mut failures = Vec::new();
        let mut newest: Option<Vec<ManifestVersion>> = None;
        let mut enough = None;
        loop {
            let next = match enough {
                None => asked.next().await,
                Some(enough) => timeout_at(enough, asked.next()).await.unwrap_or(None),
            };
            let Some((node, answer)) = next else { break };
            let versions = match answer {
                Ok(versions) => versions,
                Err(failure) => {
                    failures.push(failure);
                    continue;
                }
            };
            enough.get_or_insert_with(|| Instant::now() + OTHERS_WAIT_MAX);
            self.with_states(collection, |states, now| {
                states.set_versions(&node.node, versions.clone(), now);
            });
            newest = Some(match newest {
                None => versions,
                Some(newest) => newest
                    .into_iter()
                    .zip(versions)
                    .map(|(a, b)| a.max(b))
                    .collect(),
            });
        }
        let newest = newest.ok_or_else(|| most_telling(failures))?;
        let chosen = self.with_states(collection, |states, now| {
            if states.was_refused_recently(now) {
                states.require_newest();
            }
            states.choose_versions(at_least, now)
        });
        Ok(chosen.unwrap_or(newest))
    }
}

impl Topology for QueryRouter {
    fn memory_budgets(&self) -> Vec<u64> {
        let members = self.0.members.now();
        available_query_nodes(&members)
            .map(|node| node.memory_budget)
            .collect()
    }

    fn nodes(&self) -> Vec<Arc<str>> {
        let members = self.0.members.now();
        available_query_nodes(&members)
            .map(|node| Arc::clone(&node.node))
            .collect()
    }
}

#[async_trait]
impl QueryNode for QueryRouter {
    /// Notifies all nodes that the catalog has changed. A node that does not answer finds out from
    /// the catalog later.
    async fn load(&self, collection: CollectionId) -> Result<(), Failure> {
        let nodes = self.0.nodes()?;
        let notified = nodes.iter().map(|node| async {
            let service = self.0.clients.query_node(&node.address);
            let notified = timeout(NODE_TIMEOUT, service.load(collection)).await;
            if !matches!(notified, Ok(Ok(()))) {
                tracing::info!(node = %node.node, %collection, "a query-node was not notified that a collection is loaded; it will learn it from the catalog");
            }
        });
        join_all(notified).await;
        Ok(())
    }

    async fn release(&self, collection: CollectionId) -> Result<(), Failure> {
        self.0.node_states.lock().remove(&collection);
        let nodes = self.0.members.of(MemberRole::QueryNode);
        let notified = nodes.iter().map(|node| async {
            let service = self.0.clients.query_node(&node.address);
            let notified = timeout(NODE_TIMEOUT, service.release(collection)).await;
            if !matches!(notified, Ok(Ok(()))) {
                tracing::info!(node = %node.node, %collection, "a query-node was not notified that a collection is released; it will learn it from the catalog");
            }
        });
        join_all(notified).await;
        Ok(())
    }

    async fn repair_from_cache(&self, object: &DamagedObject) -> Result<bool, Failure> {
        for node in self.0.members.of(MemberRole::QueryNode) {
            let service = self.0.clients.query_node(&node.address);
            match service.repair_from_cache(object).await {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                Err(error) => {
                    tracing::info!(node = %node.node, %error, "the cache of a query-node can't be used for a repair");
                }
            }
        }
        Ok(false)
    }

    async fn reopen(&self, object: &DamagedObject) -> Result<(), Failure> {
        let nodes = self.0.members.of(MemberRole::QueryNode);
        let answers = nodes.iter().map(|node| async {
            let service = self.0.clients.query_node(&node.address);
            let answer = timeout(NODE_TIMEOUT, service.reopen(object)).await;
            answer.unwrap_or_else(|_| Err(node_timed_out(node)))
        });
        join_all(answers).await.into_iter().collect()
    }

    /// Counts each replica: a segment that should be open on two nodes counts twice. Nodes that do
    /// not answer are left out.
    async fn progress(&self, collection: CollectionId) -> Result<LoadProgress, Failure> {
        let nodes = self.0.nodes()?;
        let answers = nodes.iter().map(|node| async {
            let service = self.0.clients.query_node(&node.address);
            let answer = timeout(NODE_TIMEOUT, service.progress(collection)).await;
            answer.unwrap_or_else(|_| Err(node_timed_out(node)))
        });
        let mut all = LoadProgress {
            loaded: 0,
            total: 0,
        };
        let mut answered = 0;
        let mut unavailable = None;
        let mut unaware = None;
        for answer in join_all(answers).await {
            match answer {
                Ok(LoadProgress { loaded, total }) => {
                    answered += 1;
                    all.loaded += loaded;
                    all.total += total;
                }
                Err(failure) => match failure.code {
                    Code::CollectionNotLoaded | Code::CollectionNotFound => {
                        all.total += 1;
                        unaware = Some(failure);
                    }
                    Code::Unavailable | Code::OutcomeUnknown => unavailable = Some(failure),
                    _ => return Err(failure),
                },
            }
        }
        match unaware.or(unavailable) {
            Some(failure) if answered == 0 => Err(failure),
            _ => Ok(all),
        }
    }

    /// Fails if a node does not answer, because its segments may stay cold.
    async fn prewarm(
        &self,
        collection: CollectionId,
        fields: &[FieldId],
        until: Timestamp,
        namespace: Option<Namespace>,
    ) -> Result<LoadProgress, Failure> {
        let nodes = self.0.nodes()?;
        let answers = nodes.iter().map(|node| async {
            let service = self.0.clients.query_node(&node.address);
            let answer = timeout(
                NODE_TIMEOUT,
                service.prewarm(collection, fields, until, namespace.clone()),
            )
            .await;
            answer.unwrap_or_else(|_| Err(node_timed_out(node)))
        });
        let mut loaded = 0;
        let mut total = 0;
        for answer in join_all(answers).await {
            let progress = answer?;
            loaded += progress.loaded;
            total += progress.total;
        }
        Ok(LoadProgress { loaded, total })
    }

    async fn versions(
        &self,
        collection: CollectionId,
        at_least: &[ManifestVersion],
    ) -> Result<Vec<ManifestVersion>, Failure> {
        let known = self.0.with_states(collection, |states, now| {
            states.last_read = now;
            states.choose_versions(at_least, now)
        });
        if let Some(known) = known {
            return Ok(known);
        }
        let mut retries = Retries::new(self.0.retry_timeout);
        let mut members = self.0.members.clone();
        loop {
            members.mark_seen();
            let asked = timeout(CALL_TIMEOUT, self.0.ask_for_versions(collection, at_least));
            let failure = match asked.await {
                Ok(Ok(versions)) => return Ok(versions),
                Ok(Err(failure)) => failure,
                Err(_) => return Err(timed_out()),
            };
            if !self.0.is_transient(collection, &failure) {
                return Err(failure);
            }
            retries.wait(failure, members.changed()).await?;
        }
    }

    async fn describe_replica(&self) -> Result<ReplicaInfo, Failure> {
        Err(not_routed())
    }

    async fn list_segments(&self, _: &ListSegmentsRequest) -> Result<SegmentList, Failure> {
        Err(not_routed())
    }

    async fn rank_segments(&self, _: NodeSearch) -> Result<SegmentRanking, Failure> {
        Err(not_routed())
    }

    async fn search_replica(&self, _: ReplicaSearch) -> Result<ReplicaHits, Failure> {
        Err(not_routed())
    }

    /// The sum over the nodes that answer. Those of release 0.7.0 don't.
    async fn searched_queries(&self, collection: CollectionId) -> Result<u64, Failure> {
        let nodes = self.0.nodes()?;
        let answers = nodes.iter().map(|node| async {
            let service = self.0.clients.query_node(&node.address);
            timeout(NODE_TIMEOUT, service.searched_queries(collection)).await
        });
        let answers = join_all(answers).await;
        Ok(answers.into_iter().flatten().flatten().sum())
    }

    async fn segments(&self, collection: CollectionId) -> Result<Vec<LoadedSegment>, Failure> {
        let nodes = self.0.nodes()?;
        let answers = nodes.iter().map(|node| async {
            let service = self.0.clients.query_node(&node.address);
            let answer = timeout(NODE_TIMEOUT, service.segments(collection)).await;
            let mut segments = answer.unwrap_or_else(|_| Err(node_timed_out(node)))?;
            for segment in &mut segments {
                segment.nodes = vec![node.node.to_string()];
            }
            Ok(segments)
        });
        let mut all: BTreeMap<SegmentId, LoadedSegment> = BTreeMap::new();
        let mut answered = 0;
        let mut failures = Vec::new();
        for answer in join_all(answers).await {
            match answer {
                Err(failure) => failures.push(failure),
                Ok(segments) => {
                    answered += 1;
                    for segment in segments {
                        match all.get_mut(&segment.id) {
                            Some(known) => known.nodes.extend(segment.nodes),
                            None => drop(all.insert(segment.id, segment)),
                        }
                    }
                }
            }
        }
        if answered == 0 {
            return Err(most_telling(failures));
        }
        // A node keeps a segment open for a while after it moved elsewhere, but is not asked for it
        // any more.
        let placement = self.0.placement(collection, &nodes);
        let prepared = placement.prepare();
        for segment in all.values_mut().filter(|segment| segment.nodes.len() > 1) {
            let holders = prepared.nodes(segment.id);
            let (here, spare): (Vec<String>, _) = std::mem::take(&mut segment.nodes)
                .into_iter()
                .partition(|node| holders.contains(&&**node));
            segment.nodes = if here.is_empty() { spare } else { here };
        }
        Ok(all.into_values().collect())
    }
}

fn not_routed() -> Failure {
    Failure::internal("only a single query node answers this call")
}

fn timed_out() -> Failure {
    Failure::new(
        Code::Unavailable,
        format!("query nodes did not answer within {CALL_TIMEOUT:?}"),
    )
}

fn node_timed_out(node: &Member) -> Failure {
    Failure::new(
        Code::Unavailable,
        format!(
            "query node {} did not answer within {NODE_TIMEOUT:?}",
            node.node
        ),
    )
}

/// The most informative failure. A damaged file says more than an unavailable node, and that says
/// more than a node that has not heard of the collection.
fn most_telling(failures: Vec<Failure>) -> Failure {
    let rank = |failure: &Failure| match failure.code {
        Code::CollectionNotLoaded | Code::CollectionNotFound => 0,
        Code::Unavailable | Code::OutcomeUnknown => 1,
        _ => 2,
    };
    let chosen = failures.into_iter().max_by_key(rank);
    chosen.unwrap_or_else(|| Failure::new(Code::Unavailable, "no query node answered"))
}

#[cfg(test)]
mod tests;
