//! Starts the roles of a cluster process that need metadata, log and objects.

use std::{net::SocketAddr, pin::Pin, sync::Arc, time::Duration};

use anyhow::Context;
use holdfast_access::Gate;
use holdfast_coordinator::CoordinatorService;
use holdfast_members::{
    ActiveCoordinator, CoordinatorWatch, Member, MemberRole, Members, OverridesWatch, Owners,
    Registration,
};
use holdfast_meta::{Catalog, MetaStore, claim_epoch};
use holdfast_meta_etcd::{EtcdStore, history::outdated_message};
use holdfast_node_api::{Coordinator, NodeClients, QueryNode, StreamNode, Worker};
use holdfast_node_rpc::{RemoteNodes, Services};
use holdfast_proxy::{Proxy, audit::AuditLog};
use holdfast_query_node::{Membership, QueryNodeService};
use holdfast_quorum_wal::{QuorumWal, TcpConnect};
use holdfast_routing::{
    CoordinatorRouter, LocalCoordinator, QueryRouter, RetryTimeout, StreamRouter, WorkerRouter,
};
use holdfast_runtime::{Clock, MemoryBudget, MemoryKind, Reservation, Shutdown, SteadyClock};
use holdfast_storage::{
    Manifests, Mirror, MirroredStore, Store,
    mirror::{AttachError, MirrorError},
};
use holdfast_stream_node::StreamNodeService;
use holdfast_tls::Connector;
use holdfast_types::{ChannelId, Failure, Timestamp};
use holdfast_wal::Wal;
use holdfast_wal_protocol::messages::{ClusterId, ProcessId};
use holdfast_worker::WorkerService;
use object_store::ObjectStore;
use tokio::sync::watch;

use super::{
    channel_count::check_channel_count,
    config::ServerConfig,
    election::ElectionParticipant,
    history,
    last_change::report_rollback,
    last_change_in_bucket,
    local_first::{LocalFirst, LocalServices},
    log_store,
    quorum::WriteQuorum,
    report::{Report, Reporter},
    requirements::Requirements,
};
use crate::{
    VERSION,
    backups::Locations,
    bootstrap::disks,
    data_dir::DataDir,
    http::Endpoints,
    import_files::import_files,
    serving::{self, Resources, model_servers},
    store::{Claimant, StoreKind},
    timekeeping::{self, Peers},
};

/// Key of a number that increases with every start of any worker. Names of the worker's objects
/// contain it.
const WORKER_EPOCH: &str = "worker/epoch";
/// Records on their way to the log-nodes may use one sixteenth of the memory budget, for all logs
/// together.
const WINDOW_SHARE: u64 = 16;
/// Time for channels to find another owner when this process stops.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(20);

/// Time between attempts to open an object store that does not answer.
const STORE_RETRY_EVERY: Duration = Duration::from_secs(1);
/// Time between checks of whether the query-node can answer.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// Timeout for removing the entry of this process from etcd.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for pending writes to finish at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Addresses under which other processes know this one.
pub(super) struct Addresses {
    /// `host:port` of its roles.
    pub(super) rpc: String,
    /// `host:port` of the public API; empty without it.
    pub(super) public: String,
    /// `host:port` of health and metrics.
    pub(super) http: String,
}

/// Everything that the roles of a process need from it.
pub(super) struct Process<'p> {
    pub(super) config: &'p ServerConfig,
    pub(super) data: &'p DataDir,
    pub(super) endpoints: &'p Endpoints,
    pub(super) etcd: Arc<EtcdStore>,
    /// The same etcd, for definitions.
    pub(super) mirrored: MirroredStore,
    pub(super) cluster: ClusterId,
    /// The previous start that this one replaces, from [`take_name`](super::node_name::take_name).
    pub(super) replaces: Option<u64>,
    pub(super) quorum: watch::Receiver<Option<WriteQuorum>>,
    pub(super) clock: Arc<SteadyClock>,
    pub(super) gate: Arc<Gate>,
    pub(super) audit: AuditLog,
    /// The address of the public API if it is open to everybody who reaches it.
    pub(super) open_to_all: Option<SocketAddr>,
    pub(super) connector: &'p Connector,
    pub(super) shutdown: &'p Shutdown,
}

/// The running roles of this process.
pub(super) struct Roles {
    /// Services for other processes.
    pub(super) services: Services,
    /// Service for clients.
    pub(super) proxy: Option<Proxy>,
    pub(super) catalog: Arc<Catalog>,
    streams: Option<Arc<StreamNodeService>>,
    queries: Option<Arc<QueryNodeService>>,
    me: Member,
    open_to_all: Option<SocketAddr>,
    requirements: Requirements,
    overrides: OverridesWatch,
    /// Stops the coordinator before the other roles.
    coordinator_shutdown: Shutdown,
    _log_memory: Reservation,
}

impl Process<'_> {
    /// Starts the roles. Other processes do not call them before [`Roles::join`].
    pub(super) async fn open(&self, addresses: Addresses) -> anyhow::Result<Roles> {
        let Self {
            config,
            shutdown,
            cluster,
            ..
        } = *self;
        let roles = config.member_roles();
        let incarnation = rand::random();
        let me = Member {
            node: config.node.as_str().into(),
            incarnation,
            zone: config.zone.as_str().into(),
            roles: roles.clone(),
            address: addresses.rpc.as_str().into(),
            public_address: addresses.public.into(),
            http_address: addresses.http.into(),
            weight: config.weight,
            leaving: false,
            version: VERSION.into(),
        };
        let Resources {
            clock,
            pool,
            budget,
        } = Resources::open(self.clock.clone(), config.cpu_threads, config.memory_budget)?;
        let meta: Arc<dyn MetaStore> = Arc::new(self.mirrored.clone());
        let now = Timestamp::from_unix_ms(clock.unix_ms());
        let catalog = Catalog::open(Arc::clone(&meta), now).await?;
        check_channel_count(&*meta, &catalog, config.channels).await?;
        drop(shutdown.spawn(keep_ids_in_reserve(Arc::clone(&catalog), shutdown.clone())));
        let members = Members::follow(Arc::clone(&meta), shutdown).await?;
        let owners = Owners::follow(Arc::clone(&meta), shutdown).await?;
        let active = CoordinatorWatch::follow(Arc::clone(&meta), shutdown).await?;
        let overrides = OverridesWatch::follow(Arc::clone(&meta), shutdown).await?;
        let peers = Peers {
            me: Arc::clone(&me.node),
            members: members.clone(),
            remote: RemoteNodes::new(cluster, config.node.as_str(), Arc::clone(&catalog))
                .with_connector(self.connector.clone()),
        };
        // Before any role reads the clock.
        timekeeping::keep(
            Arc::clone(&self.clock),
            self.data.clock(),
            Some(peers),
            shutdown,
        )
        .await;

        let local = Arc::new(LocalServices::default());
        let reach: Arc<dyn NodeClients> = Arc::new(LocalFirst {
            address: addresses.rpc,
            local: Arc::clone(&local),
            remote: RemoteNodes::new(cluster, config.node.as_str(), Arc::clone(&catalog))
                .with_connector(self.connector.clone()),
        });
        let patience = RetryTimeout::default();
        let mut requirements = Requirements {
            me: me.clone(),
            channels: config.channels,
            members: members.clone(),
            owners: owners.clone(),
            active: active.clone(),
            quorum: self.quorum.clone(),
            queries: None,
            rival: Arc::default(),
        };
        let streams = Arc::new(StreamRouter::new(
            Arc::clone(&catalog),
            members.clone(),
            owners.clone(),
            Arc::clone(&reach),
            patience,
        ));
        let queries = Arc::new(QueryRouter::new(
            Arc::clone(&catalog),
            members.clone(),
            Arc::clone(&reach),
            patience,
            shutdown,
        ));

        let store = self.store().await?;
        history::wait_until_current(&self.etcd, &store, &roles, self.endpoints).await;
        self.attach_mirror(&store).await?;
        history::skip_ids(&*meta, &catalog).await?;
        let manifests = Arc::new(Manifests::new(Arc::clone(&meta), Arc::clone(&store)));
        let (wal, log_memory) = self.wal(&meta, incarnation, &budget).await?;
        let channels: Vec<ChannelId> = (0..config.channels).map(ChannelId).collect();

        let mut services = Services {
            clock: Some(Arc::clone(&self.clock)),
            ..Services::default()
        };
        let mut stream_node = None;
        if me.has(MemberRole::StreamNode) {
            let components = holdfast_stream_node::Components {
                dead_rows_retention: me
                    .has(MemberRole::Coordinator)
                    .then_some(config.coordinator.dead_rows_retention),
                meta: Arc::clone(&meta),
                catalog: Arc::clone(&catalog),
                wal: Arc::clone(&wal),
                store: Arc::clone(&store),
                manifests: Arc::clone(&manifests),
                clock: Arc::clone(&clock),
                pool: Arc::clone(&pool),
                budget: Arc::clone(&budget),
            };
            let options = &config.stream_node;
            let service = StreamNodeService::new(&config.node, options, &components, shutdown);
            let service = Arc::new(service);
            let running = Arc::clone(&service).run(
                members.clone(),
                owners.clone(),
                overrides.clone(),
                channels.clone(),
                shutdown.clone(),
            );
            drop(shutdown.spawn(running));
            let served = Arc::clone(&service) as Arc<dyn StreamNode>;
            services.stream_node = Some(Arc::clone(local.streams.get_or_init(|| served)));
            stream_node = Some(service);
        }
        let mut query_node = None;
        if me.has(MemberRole::QueryNode) {
            let components = holdfast_query_node::Components {
                catalog: Arc::clone(&catalog),
                wal: Arc::clone(&wal),
                store: Arc::clone(&store),
                manifests: Arc::clone(&manifests),
                clock: Arc::clone(&clock),
                pool: Arc::clone(&pool),
                budget: Arc::clone(&budget),
            };
            let place = Membership {
                members: members.clone(),
                me: me.clone(),
            };
            let service =
                QueryNodeService::join(config.query_node.clone(), components, place, shutdown);
            let service = Arc::new(service);
            let served = Arc::clone(&service) as Arc<dyn QueryNode>;
            services.query_node = Some(Arc::clone(local.queries.get_or_init(|| served)));
            requirements.queries = Some(Arc::clone(&service));
            query_node = Some(service);
        }
        if me.has(MemberRole::Worker) {
            let epoch = claim_epoch(&*meta, WORKER_EPOCH, &config.node).await?;
            let components = holdfast_worker::Components {
                catalog: Arc::clone(&catalog),
                store: Arc::clone(&store),
                manifests: Arc::clone(&manifests),
                clock: Arc::clone(&clock),
                pool: Arc::clone(&pool),
                budget: Arc::clone(&budget),
                epoch,
            };
            let service = WorkerService::new(config.worker.clone(), components);
            let served = Arc::new(service) as Arc<dyn Worker>;
            services.worker = Some(Arc::clone(local.worker.get_or_init(|| served)));
        }
        let coordinator = CoordinatorRouter::new(
            members.clone(),
            active.clone(),
            Arc::clone(&reach),
            patience,
        );
        // Clients reach it only with the role. The one with the active coordinator carries out imports.
        let proxy = Proxy::new(
            config.proxy.clone(),
            holdfast_proxy::Components {
                node: Arc::clone(&me.node),
                catalog: Arc::clone(&catalog),
                coordinator: Arc::new(coordinator),
                streams: Arc::clone(&streams) as Arc<dyn StreamNode>,
                queries: Arc::clone(&queries) as Arc<dyn QueryNode>,
                clock: Arc::clone(&clock),
                pool,
                budget: Arc::clone(&budget),
                gate: Arc::clone(&self.gate),
                audit: self.audit.clone(),
                models: model_servers(&config.models)?,
                files: import_files(&config.import, &config.store, &config.data_dir),
            },
        );
        let coordinator_shutdown = shutdown.child();
        if me.has(MemberRole::Coordinator) {
            let elected = Arc::new(LocalCoordinator::default());
            let served = Arc::clone(&elected) as Arc<dyn Coordinator>;
            services.coordinator = Some(Arc::clone(local.coordinator.get_or_init(|| served)));
            let components = holdfast_coordinator::Components {
                catalog: Arc::clone(&catalog),
                manifests,
                store,
                streams,
                queries,
                worker: Arc::new(WorkerRouter::new(members.clone(), Arc::clone(&reach))),
                budget,
                graph_builder: config.worker.graph_builder,
                clock,
                channels,
                locations: Arc::new(Locations::new(&config.store, &config.data_dir)),
                access: Arc::clone(self.gate.access()),
                release: VERSION.to_owned(),
            };
            let election = ElectionParticipant {
                store: Arc::clone(&self.etcd),
                ttl: config.session_ttl,
                me: ActiveCoordinator {
                    node: Arc::clone(&me.node),
                    incarnation,
                },
                active: active.clone(),
                members: members.clone(),
                reach: Arc::clone(&reach),
                open: Box::new({
                    let options = config.coordinator.clone();
                    let (bucket, etcd) = (self.bucket()?, Arc::clone(&self.etcd));
                    let (mirrored, proxy) = (self.mirrored.clone(), proxy.clone());
                    move |term| {
                        drop(term.spawn(proxy.clone().run_imports(term.clone())));
                        // Before this coordinator answers. The one before it may have died between a
                        // change and its copy.
                        mirrored.demand_copy();
                        drop(term.spawn(maintain_mirror(mirrored.clone(), term.clone())));
                        let mirror = Mirror::new(Arc::clone(&components.store));
                        let noting = disks::keep_noted(Arc::clone(&etcd), mirror, term.clone());
                        drop(term.spawn(noting));
                        let (keeping, clock) = (Arc::clone(&etcd), components.clock.clone());
                        drop(term.spawn(maintain_etcd(keeping, clock, term.clone())));
                        if let Some(bucket) = bucket.clone() {
                            let (etcd, ends) = (Arc::clone(&etcd), term.clone());
                            drop(term.spawn(last_change_in_bucket::keep_updated(
                                bucket, cluster, etcd, ends,
                            )));
                        }
                        Box::pin(open_coordinator(options.clone(), components.clone(), term))
                    }
                }),
            };
            let stopping = coordinator_shutdown.clone();
            drop(
                coordinator_shutdown.spawn(async move { election.run(&elected, &stopping).await }),
            );
        }
        Ok(Roles {
            services,
            proxy: me.has(MemberRole::Proxy).then_some(proxy),
            catalog,
            streams: stream_node,
            queries: query_node,
            me,
            open_to_all: self.open_to_all,
            requirements,
            overrides,
            coordinator_shutdown,
            _log_memory: log_memory,
        })
    }

    /// Opens the object store. Waits while its bucket does not answer, because processes that
    /// already run also continue without it.
    async fn store(&self) -> anyhow::Result<Arc<Store>> {
        let store = &self.config.store;
        loop {
            let (objects, cache) = (self.data.objects(), self.data.cache());
            let claimant = Claimant {
                meta: &*self.etcd,
                cluster: self.cluster,
                is_shared: true,
            };
            let opening = async {
                let opened = store.open(&objects, cache, claimant).await?;
                if let Some(bucket) = self.bucket()? {
                    last_change_in_bucket::compare(&*bucket, self.cluster, &self.etcd).await?;
                }
                Ok::<_, anyhow::Error>(opened)
            };
            match opening.await {
                Err(error) if store.is_unavailable(&error) => {
                    tracing::warn!(error = format!("{error:#}"), "waiting for the object store");
                    tokio::time::sleep(STORE_RETRY_EVERY).await;
                }
                opened => return Ok(Arc::new(opened.context("store")?)),
            }
        }
    }

    /// Writes every change of definitions to the object store from now on. Does not return if etcd
    /// went back in time.
    async fn attach_mirror(&self, store: &Arc<Store>) -> anyhow::Result<()> {
        loop {
            match self.mirrored.attach(Mirror::new(Arc::clone(store))).await {
                Ok(()) => return Ok(()),
                Err(AttachError::Outdated { mirrored, .. }) => {
                    let what = format!("revision {}", mirrored.revision);
                    let text = outdated_message("the object store", &what);
                    report_rollback(&self.etcd, &text).await;
                }
                Err(AttachError::Mirror(error @ MirrorError::Superseded { .. })) => {
                    return Err(error.into());
                }
                Err(error) => {
                    let error = format!("{:#}", anyhow::Error::new(error));
                    tracing::warn!(error, "waiting for the object store");
                    tokio::time::sleep(STORE_RETRY_EVERY).await;
                }
            }
        }
    }

    fn bucket(&self) -> anyhow::Result<Option<Arc<dyn ObjectStore>>> {
        let store = &self.config.store;
        (store.kind == StoreKind::S3)
            .then(|| store.bucket())
            .transpose()
    }

    async fn wal(
        &self,
        meta: &Arc<dyn MetaStore>,
        incarnation: u64,
        budget: &Arc<MemoryBudget>,
    ) -> anyhow::Result<(Arc<dyn Wal>, Reservation)> {
        let config = self.config;
        let (options, log_memory) = limit_log_memory(&config.quorum_wal, config.channels, budget);
        let components = holdfast_quorum_wal::Components {
            meta: Arc::clone(meta),
            connect: Arc::new(TcpConnect::new(self.connector.clone())),
            cluster: self.cluster,
            owner: ProcessId {
                node: config.node.as_str().into(),
                incarnation,
            },
            objects: log_store(config, self.cluster)?,
        };
        let wal = QuorumWal::open(options, components).await?;
        Ok((Arc::new(wal), log_memory))
    }
}

/// Keeps ids at hand for writes while etcd is down, until shutdown.
async fn keep_ids_in_reserve(catalog: Arc<Catalog>, shutdown: Shutdown) {
    tokio::select! {
        () = shutdown.triggered() => {}
        never = catalog.keep_ids_in_reserve() => match never {},
    }
}

/// Keeps etcd from running out of space, until `term` ends.
async fn maintain_etcd(etcd: Arc<EtcdStore>, clock: Arc<dyn Clock>, term: Shutdown) {
    tokio::select! {
        () = term.triggered() => {}
        never = etcd.run_compaction(|| clock.unix_ms()) => match never {},
    }
}

/// Copies all definitions to the object store, and then again from time to time, until `term` ends.
async fn maintain_mirror(mirrored: MirroredStore, term: Shutdown) {
    if let Err(error) = mirrored.copy_all().await {
        let error = format!("{:#}", anyhow::Error::new(error));
        tracing::warn!(
            error,
            "definitions can't be copied to the object store: they can't be changed until that works"
        );
    }
    tokio::select! {
        () = term.triggered() => {}
        never = mirrored.run_upkeep() => match never {},
    }
}

/// Starts a coordinator that runs until `term` ends.
async fn open_coordinator(
    options: holdfast_coordinator::Options,
    components: holdfast_coordinator::Components,
    term: Shutdown,
) -> Result<Arc<dyn Coordinator>, Failure> {
    let coordinator = CoordinatorService::open(options, components).await?;
    // It first finishes what the previous coordinator left undone, and already answers calls
    // meanwhile.
    drop(term.spawn(Arc::clone(&coordinator).run(term.clone())));
    Ok(coordinator)
}

/// Limits the log's window to its share of the memory budget, and reserves that share permanently.
fn limit_log_memory(
    options: &holdfast_quorum_wal::Options,
    channels: u32,
    budget: &Arc<MemoryBudget>,
) -> (holdfast_quorum_wal::Options, Reservation) {
    let part = budget.total() / WINDOW_SHARE / u64::from(channels);
    let part = usize::try_from(part).unwrap_or(usize::MAX);
    let options = holdfast_quorum_wal::Options {
        window_bytes: options.window_bytes.min(part).max(1),
        ..options.clone()
    };
    let bytes = options.window_bytes as u64 * u64::from(channels);
    (options, budget.charge(MemoryKind::Wal, bytes))
}

impl Roles {
    /// Registers this process as a member, so that others can find it until it leaves.
    pub(super) async fn join(&self, process: &Process<'_>) -> anyhow::Result<Registration> {
        let (store, ttl) = (Arc::clone(&process.etcd), process.config.session_ttl);
        let me = Member {
            leaving: self.is_drained(),
            roles: self.available_roles(),
            ..self.me.clone()
        };
        let members = self.requirements.members.clone();
        let joining =
            Registration::new(store, members, me, process.replaces, ttl, process.shutdown);
        let registered = joining.await.context("registering in etcd")?;
        self.requirements
            .rival
            .get_or_init(|| registered.name_conflict());
        Ok(registered)
    }

    /// The roles that other processes may use now. A query-node is left out until it can answer.
    fn available_roles(&self) -> Vec<MemberRole> {
        let queries = self.queries.as_ref();
        let begins = queries.is_some_and(|queries| queries.startup_work_left().is_some());
        let roles = self.me.roles.iter().copied();
        roles
            .filter(|role| !begins || *role != MemberRole::QueryNode)
            .collect()
    }

    /// Adds the query-node role to the registration once the query-node can answer.
    async fn announce_query_node(&self, registration: &Registration) {
        while self.available_roles() != self.me.roles {
            tokio::time::sleep(POLL_EVERY).await;
        }
        registration.change(|me| me.roles.clone_from(&self.me.roles));
    }

    fn is_drained(&self) -> bool {
        self.overrides.now().drained.contains(&self.me.node)
    }

    /// Keeps the registration of this process up to date. Never returns.
    pub(super) async fn keep_registration_current<T>(&self, registration: &Registration) -> T {
        let (never, ()) = tokio::join!(
            self.follow_drain_override(registration),
            self.announce_query_node(registration)
        );
        never
    }

    /// Marks this process as leaving while an operator has it drained, so that others take over its
    /// work. Never returns.
    async fn follow_drain_override<T>(&self, registration: &Registration) -> T {
        let mut overrides = self.overrides.clone();
        let mut last = None;
        loop {
            let drained = self.is_drained();
            if last.replace(drained) != Some(drained) {
                registration.change(|me| me.leaving = drained);
                tracing::info!(drained, "operator overrides for this process");
            }
            overrides.changed().await;
        }
    }

    /// Hands over the coordinator's election, then the channels. This process still answers calls
    /// meanwhile.
    pub(super) async fn leave(&self, registration: Registration) {
        let leaving = async {
            self.coordinator_shutdown.trigger();
            self.coordinator_shutdown.drained(HAND_OVER_TIMEOUT).await;
            registration.change(|me| me.leaving = true);
            registration.wait_until_written().await;
            if let Some(streams) = self.streams.as_ref().filter(|_| self.has_successor()) {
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
        let mut members = self.requirements.members.clone();
        loop {
            members.mark_seen();
            if !self.has_successor() {
                return;
            }
            members.changed().await;
        }
    }

    fn has_successor(&self) -> bool {
        let owners = self.requirements.members.of(MemberRole::StreamNode);
        let mut others = owners.iter().filter(|other| other.node != self.me.node);
        others.any(|other| !other.leaving)
    }

    /// Refuses new writes and waits for pending ones. Returns whether they finished in time.
    pub(super) async fn close(&self) -> bool {
        match &self.streams {
            Some(streams) => streams.close(CLOSE_TIMEOUT).await,
            None => true,
        }
    }

    /// Lists the shards that can't be served because a file is damaged or missing, each once.
    pub(super) fn damaged(&self) -> impl Fn() -> Vec<String> + Send + Sync + 'static {
        let (streams, queries) = (self.streams.clone(), self.queries.clone());
        move || {
            let flushed = queries.iter().flat_map(|queries| queries.damaged());
            let owned = streams.iter().flat_map(|streams| streams.damaged());
            serving::damaged_shards(flushed, owned)
        }
    }

    /// Reports what this process does.
    pub(super) fn status(
        &self,
    ) -> impl Fn() -> Pin<Box<dyn Future<Output = Report> + Send>> + Send + Sync + 'static {
        let reporter = Reporter {
            me: Arc::clone(&self.me.node),
            members: self.requirements.members.clone(),
            catalog: Arc::clone(&self.catalog),
            streams: self.streams.clone(),
            queries: self.queries.clone(),
            open_to_all: self.open_to_all,
        };
        move || Box::pin(reporter.clone().report())
    }

    /// Lists the reasons why this process can't do its work.
    pub(super) fn missing(&self) -> impl Fn() -> Vec<String> + Send + Sync + 'static {
        let requirements = self.requirements.clone();
        move || requirements.missing()
    }

    /// Lists problems elsewhere that this process notices although it can do its own work.
    pub(super) fn warnings(&self) -> impl Fn() -> Vec<String> + Send + Sync + 'static {
        let requirements = self.requirements.clone();
        let clock = self.services.clock.clone();
        move || {
            let mut warnings = requirements.warnings();
            warnings.extend(
                clock
                    .as_deref()
                    .and_then(|clock| timekeeping::skew_warning(clock)),
            );
            warnings
        }
    }
}
