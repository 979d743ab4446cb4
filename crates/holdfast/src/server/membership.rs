//! A process as a member of a cluster: how it starts its roles, reaches the others, joins and leaves.

use std::collections::BTreeSet;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::Context;
use futures::future::BoxFuture;
use holdfast_admin::requirements::Requirements;
use holdfast_members::{
    ActiveCoordinator, CoordinatorWatch, Member, MemberRole, Members, OverridesWatch, Owners,
    Registration,
};
use holdfast_members::{
    connectivity::has_successor,
    probes::{Findings, Monitor, Prober, Reachability},
};
use holdfast_meta::Catalog;
use holdfast_node_api::{Coordinator, NodeClients, QueryNode, StreamNode, Worker};
use holdfast_node_rpc::ProbeTarget;
use holdfast_node_rpc::{RemoteNodes, Services};
use holdfast_process::timekeeping::{self, Peers};
use holdfast_quorum_wal::{QuorumWal, TcpConnect, write_quorum::WriteQuorum};
use holdfast_recovery::{
    channel_count::{add_wanted_channels, check_channel_count},
    cluster::Metadata,
};
use holdfast_routing::{
    CoordinatorRouter, LocalCoordinator, QueryRouter, ReplicaRouter, RetryTimeout, StreamRouter,
    WorkerRouter,
    election::{ElectionParticipant, OpenCoordinator},
};
use holdfast_runtime::{Clock, Shutdown};
use holdfast_settings::ConfiguredRole;
use holdfast_stores::DataDir;
use holdfast_tls::Connector;
use holdfast_wal_protocol::messages::ProcessId;
use tokio::sync::watch;

use crate::roles::{Backends, Nodes, Process, Roles};

/// Records in flight to the log-nodes may use one sixteenth of the memory budget, for all logs
/// together.
const WINDOW_SHARE: u64 = 16;
/// Time for channels to find another owner when this process stops.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(20);
/// Time between checks of whether the query-node can answer.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// Timeout for removing the entry of this process from etcd.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster, as one of its processes sees it.
pub(crate) struct Cluster {
    pub(crate) me: Member,
    pub(crate) metadata: Metadata,
    pub(crate) members: Members,
    pub(crate) owners: Owners,
    pub(crate) overrides: OverridesWatch,
    active: CoordinatorWatch,
    remote: Arc<RemoteNodes>,
    session_ttl: Duration,
    pub(crate) probes: ProbeTarget,
    findings: watch::Sender<Findings>,
    /// Stops the coordinator before the other roles.
    coordinator_shutdown: Shutdown,
}

impl Cluster {
    /// Creates the routers to the stream-nodes, query-nodes and workers of all processes.
    pub(crate) fn route(
        &self,
        local: &Services,
        catalog: &Arc<Catalog>,
        clock: Arc<dyn Clock>,
        shutdown: &Shutdown,
    ) -> Nodes {
        let members = || self.members.clone();
        let owners = self.owners.clone();
        let reach = || self.clients(local);
        let retry = RetryTimeout::default();
        let streams = StreamRouter::new(catalog.clone(), members(), owners, reach(), retry, clock);
        let queries = QueryRouter::new(catalog.clone(), members(), reach(), retry, shutdown);
        queries.set_origin(&self.me);
        let replicas = ReplicaRouter::new(streams, queries.clone());
        Nodes {
            streams: replicas.streams(),
            replicas: Arc::new(replicas),
            queries: Arc::new(queries),
            worker: Arc::new(WorkerRouter::new(members(), reach())),
        }
    }

    /// Returns a function that lists the workers available for import tasks.
    pub(crate) fn import_workers(&self) -> holdfast_proxy::ListWorkers {
        let members = self.members.clone();
        let remote = Arc::clone(&self.remote);
        Arc::new(move || {
            let workers = members.of(holdfast_members::MemberRole::Worker).into_iter();
            let staying = workers.filter(|worker| !worker.leaving);
            staying
                .map(|worker| (worker.node, remote.importer(&worker.address)))
                .collect()
        })
    }

    /// A router to the active coordinator.
    pub(crate) fn route_to_coordinator(&self, local: &Services) -> Arc<dyn Coordinator> {
        let members = self.members.clone();
        let active = self.active.clone();
        let reach = self.clients(local);
        let retry = RetryTimeout::default();
        Arc::new(CoordinatorRouter::new(members, active, reach, retry))
    }

    /// Describes this process as a candidate in the coordinator election.
    pub(crate) fn candidate(&self) -> ActiveCoordinator {
        ActiveCoordinator {
            node: Arc::clone(&self.me.node),
            incarnation: self.me.incarnation,
        }
    }

    /// Takes part in the election of the coordinator until this process leaves.
    pub(crate) fn campaign(
        &self,
        local: &Services,
        elected: Arc<LocalCoordinator>,
        open: OpenCoordinator,
    ) {
        let election = ElectionParticipant {
            store: Arc::clone(&self.metadata.etcd),
            ttl: self.session_ttl,
            me: self.candidate(),
            active: self.active.clone(),
            members: self.members.clone(),
            reach: self.clients(local),
            open,
        };
        let stopping = self.coordinator_shutdown.clone();
        let findings = self.findings.subscribe();
        let running = async move {
            election
                .run_while_reachable(findings, &elected, &stopping)
                .await;
        };
        drop(self.coordinator_shutdown.spawn(running));
    }

    fn clients(&self, local: &Services) -> Arc<dyn NodeClients> {
        Arc::new(LocalFirst {
            address: Arc::clone(&self.me.address),
            local: local.clone(),
            remote: Arc::clone(&self.remote),
        })
    }
}

/// Calls services of this process directly, and all others over the network.
struct LocalFirst {
    address: Arc<str>,
    local: Services,
    remote: Arc<RemoteNodes>,
}

impl LocalFirst {
    fn own(&self, address: &str) -> Option<&Services> {
        (address == &*self.address).then_some(&self.local)
    }
}

impl NodeClients for LocalFirst {
    fn stream_node(&self, address: &str) -> Arc<dyn StreamNode> {
        let local = self.own(address).and_then(|own| own.stream_node.clone());
        local.unwrap_or_else(|| self.remote.stream_node(address))
    }

    fn query_node(&self, address: &str) -> Arc<dyn QueryNode> {
        let local = self.own(address).and_then(|own| own.query_node.clone());
        local.unwrap_or_else(|| self.remote.query_node(address))
    }

    fn coordinator(&self, address: &str) -> Arc<dyn Coordinator> {
        let local = self.own(address).and_then(|own| own.coordinator.clone());
        local.unwrap_or_else(|| self.remote.coordinator(address))
    }

    fn worker(&self, address: &str) -> Arc<dyn Worker> {
        let local = self.own(address).and_then(|own| own.worker.clone());
        local.unwrap_or_else(|| self.remote.worker(address))
    }
}

/// Sends probes over the connections that all other calls use.
struct RemoteProber(Arc<RemoteNodes>);

impl Prober for RemoteProber {
    fn probe<'a>(&'a self, member: &'a Member) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(self.0.probe(&member.address, member.incarnation))
    }

    fn suspects(&self) -> BoxFuture<'_, BTreeSet<Arc<str>>> {
        Box::pin(self.0.suspects())
    }
}

/// The running roles of a cluster process.
pub(super) struct Node {
    pub(super) roles: Roles,
    pub(super) requirements: Requirements,
    cluster: Cluster,
}

impl Node {
    /// Opens the stores and starts the roles. Other processes do not call them before
    /// [`Self::join`].
    pub(super) async fn open(
        process: &Process<'_>,
        me: Member,
        mut metadata: Metadata,
        data: &DataDir,
        connector: &Connector,
        quorum: watch::Receiver<Option<WriteQuorum>>,
    ) -> anyhow::Result<Self> {
        let config = process.config;
        let shutdown = process.shutdown;
        let meta = &process.meta;
        let budget = process.memory_budget();
        let catalog = process.open_catalog().await?;
        if config.has(ConfiguredRole::Coordinator) {
            add_wanted_channels(&**meta, config.channels).await?;
        }
        check_channel_count(&**meta, &catalog, config.channels).await?;
        let members = Members::follow(Arc::clone(meta), shutdown).await?;
        let remote = RemoteNodes::new(metadata.cluster, config.name(), Arc::clone(&catalog));
        let remote = Arc::new(remote.with_connector(connector.clone()));
        let peers = Peers {
            me: Arc::clone(&me.node),
            members: members.clone(),
            remote: Arc::clone(&remote),
        };
        // Start timekeeping before any role reads the clock.
        timekeeping::keep(process.clock.clone(), data.clock(), Some(peers), shutdown).await;
        let problem = &process.endpoints.metadata_problem;
        let store = metadata.open_store(config, data, problem).await?;
        process.open_keys(&catalog, &store).await?;
        let components = holdfast_quorum_wal::Components {
            meta: Arc::clone(meta),
            connect: Arc::new(TcpConnect::new(connector.clone())),
            cluster: metadata.cluster,
            owner: ProcessId {
                node: Arc::clone(&me.node),
                incarnation: me.incarnation,
            },
            objects: config.log_store(metadata.cluster)?,
        };
        let wal = Arc::new(QuorumWal::open(config.quorum_wal.clone(), components).await?);
        let sessions = Arc::clone(&metadata.etcd);
        process
            .seed(&catalog, &store, &*wal, Some(sessions))
            .await?;
        let refilling = Arc::clone(&catalog).keep_ids_in_reserve().await?;
        drop(shutdown.spawn(shutdown.token().run_until_cancelled_owned(refilling)));
        let log = Arc::clone(&wal);
        let most = config.quorum_wal.window_bytes as u64;
        let share = budget.total() / WINDOW_SHARE;
        let size = move |count: u32| {
            let window = most.min(share / u64::from(count));
            log.size_new_windows(window as usize);
            window
        };
        let channels = process.reserve_log_memory(&budget, size).await?;
        let count = channels.count();
        let cluster = Cluster {
            probes: ProbeTarget {
                incarnation: me.incarnation,
                ..ProbeTarget::default()
            },
            findings: watch::Sender::new(Findings {
                connectivity: me.connectivity.clone().unwrap_or_default(),
                reachability: Reachability::Unknown,
            }),
            me,
            metadata,
            members,
            owners: Owners::follow(Arc::clone(meta), shutdown).await?,
            overrides: OverridesWatch::follow(Arc::clone(meta), shutdown).await?,
            active: CoordinatorWatch::follow(Arc::clone(meta), shutdown).await?,
            remote,
            session_ttl: config.session_ttl,
            coordinator_shutdown: shutdown.child(),
        };
        let backends = Backends {
            catalog,
            store,
            wal,
            budget,
            channels,
        };
        let roles = process.start_roles(backends, Some(&cluster)).await?;
        let requirements = Requirements {
            me: cluster.me.clone(),
            is_log_node: config.has(ConfiguredRole::LogNode),
            channels: count,
            members: cluster.members.clone(),
            owners: cluster.owners.clone(),
            active: cluster.active.clone(),
            quorum,
            queries: roles.admin.reporter.queries.clone(),
            is_announced: Arc::default(),
            rival: Arc::default(),
            findings: cluster.findings.subscribe(),
        };
        Ok(Self {
            roles,
            requirements,
            cluster,
        })
    }

    /// Registers this process as a member, so that others can find it until it leaves. `replaces`
    /// is the incarnation of its previous start, if that is still registered.
    pub(super) async fn join(
        &self,
        replaces: Option<u64>,
        shutdown: &Shutdown,
    ) -> anyhow::Result<Registration> {
        let cluster = &self.cluster;
        // A leaving member gets no work, so that is what this process is until the others have reached it.
        let mut me = Member {
            leaving: true,
            ..cluster.me.clone()
        };
        me.roles.retain(|role| *role != MemberRole::QueryNode);
        let store = Arc::clone(&cluster.metadata.etcd);
        let members = cluster.members.clone();
        let joining =
            Registration::new(store, members, me, replaces, cluster.session_ttl, shutdown);
        let registered = joining.await.context("registering in etcd")?;
        let monitor = Monitor {
            me: cluster.me.clone(),
            members: cluster.members.clone(),
            prober: Arc::new(RemoteProber(Arc::clone(&cluster.remote))),
            probed_by: cluster.probes.probed_by.subscribe(),
            findings: cluster.findings.clone(),
        };
        drop(shutdown.spawn(shutdown.token().run_until_cancelled_owned(monitor.run())));
        let mut findings = cluster.findings.subscribe();
        tokio::select! {
            () = self.keep_entry_current(&registered) => {}
            _ = findings.wait_for(|it| it.reachability != Reachability::Unknown) => {}
        }
        let roles = self.available_roles();
        let has_all_roles = roles == cluster.me.roles;
        self.update_entry(&registered);
        registered.change(|me| me.roles = roles);
        registered.wait_until_written().await;
        self.requirements
            .is_announced
            .store(has_all_roles, Ordering::Relaxed);
        let rival = &self.requirements.rival;
        rival.get_or_init(|| registered.name_conflict());
        Ok(registered)
    }

    /// The roles that other processes may use now. A query-node is left out until it can answer.
    fn available_roles(&self) -> Vec<MemberRole> {
        let queries = self.requirements.queries.as_ref();
        let begins = queries.is_some_and(|queries| queries.startup_work_left().is_some());
        let roles = self.cluster.me.roles.iter().copied();
        roles
            .filter(|role| !begins || *role != MemberRole::QueryNode)
            .collect()
    }

    /// Adds the query-node role to the registration once the query-node can answer.
    async fn announce_query_node(&self, registration: &Registration) {
        while self.available_roles() != self.cluster.me.roles {
            tokio::time::sleep(POLL_EVERY).await;
        }
        registration.change(|me| me.roles.clone_from(&self.cluster.me.roles));
        // Restart the wait periodically, because a drain may change the entry before it is written.
        while tokio::time::timeout(POLL_EVERY, registration.wait_until_written())
            .await
            .is_err()
        {}
        self.requirements
            .is_announced
            .store(true, Ordering::Relaxed);
    }

    fn is_drained(&self) -> bool {
        self.cluster
            .overrides
            .now()
            .drained
            .contains(&self.cluster.me.node)
    }

    /// Keeps the registration of this process up to date. Never returns.
    pub(super) async fn keep_registration_current<T>(&self, registration: &Registration) -> T {
        let (never, ()) = tokio::join!(
            self.keep_entry_current(registration),
            self.announce_query_node(registration)
        );
        never
    }

    /// Calls [`Self::update_entry`] whenever the operator overrides or the results of probes change. Never returns.
    async fn keep_entry_current<T>(&self, registration: &Registration) -> T {
        let mut overrides = self.cluster.overrides.clone();
        let mut findings = self.cluster.findings.subscribe();
        let mut was_drained = false;
        loop {
            let drained = self.is_drained();
            if std::mem::replace(&mut was_drained, drained) != drained {
                tracing::info!(drained, "operator overrides for this process");
            }
            self.update_entry(registration);
            tokio::select! {
                () = overrides.changed() => {}
                Ok(()) = findings.changed() => {}
            }
        }
    }

    /// Publishes the results of probes. A process that is drained or unreachable is marked as leaving, so that
    /// others take over its work.
    fn update_entry(&self, registration: &Registration) {
        let findings = self.cluster.findings.borrow().clone();
        registration.change(|me| {
            me.leaving = self.is_drained() || findings.reachability != Reachability::Reachable;
            me.connectivity = Some(findings.connectivity);
        });
    }

    /// Hands over the coordinator's election, then the channels. This process still answers calls
    /// meanwhile.
    pub(super) async fn leave(&self, registration: Registration) {
        let leaving = async {
            self.cluster.coordinator_shutdown.trigger();
            self.cluster
                .coordinator_shutdown
                .drained(HAND_OVER_TIMEOUT)
                .await;
            registration.change(|me| me.leaving = true);
            registration.wait_until_written().await;
            let streams = self.roles.admin.reporter.streams.as_ref();
            if let Some(streams) = streams.filter(|_| self.has_successor()) {
                // All processes may be stopped at once. Then no successor is left.
                tokio::select! {
                    _ = streams.handed_over(HAND_OVER_TIMEOUT) => {}
                    () = self.without_successor() => {}
                }
            }
        };
        if tokio::time::timeout(HAND_OVER_TIMEOUT, leaving)
            .await
            .is_err()
        {
            tracing::warn!(
                "other processes did not take over in time: they will once this process has stopped"
            );
        }
        // With a timeout, because etcd may be unreachable. The entry then expires with the session.
        drop(tokio::time::timeout(LEAVE_TIMEOUT, registration.leave()).await);
    }

    async fn without_successor(&self) {
        let mut members = self.cluster.members.clone();
        loop {
            members.mark_seen();
            if !self.has_successor() {
                return;
            }
            members.changed().await;
        }
    }

    fn has_successor(&self) -> bool {
        has_successor(
            &self.cluster.members.now(),
            &self.cluster.me.node,
            MemberRole::StreamNode,
        )
    }
}
