//! The roles of a standalone server, and the public server of every process that has one.

use std::{collections::BTreeMap, net::SocketAddr, pin::Pin, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use holdfast_access::Gate;
use holdfast_backup::OpenLocation;
use holdfast_coordinator::CoordinatorService;
use holdfast_members::{Member, MemberRole, Members};
use holdfast_meta::{Catalog, MetaStore};
use holdfast_models::ModelServers;
use holdfast_node_api::{Coordinator, QueryNode, StreamNode};
use holdfast_proxy::{Proxy, audit::AuditLog};
use holdfast_query_node::QueryNodeService;
use holdfast_row_files::Files;
use holdfast_runtime::{Clock, CpuPool, MemoryBudget, Shutdown, trace_context};
use holdfast_storage::{Manifests, Store};
use holdfast_stream_node::StreamNodeService;
use holdfast_tls::Listener;
use holdfast_types::{ChannelId, Failure, ShardId, Timestamp};
use holdfast_wal::Wal;
use holdfast_worker::WorkerService;
use tokio::{sync::watch, task::JoinHandle};
use tonic::transport::Server;
use tonic_health::server::HealthReporter;

use crate::{
    VERSION, allocator,
    config::Size,
    machine,
    public_routes::public_routes,
    server::{
        channel_count::channels_used,
        report::{Report, Reporter},
    },
};

/// Time for pending writes to finish at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Key of a number that increases with every start. Names of objects that this process writes
/// contain it.
const WORKER_EPOCH: &str = "worker/epoch";

/// The clock, threads and memory of a process.
pub(crate) struct Resources {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) pool: Arc<CpuPool>,
    pub(crate) budget: Arc<MemoryBudget>,
}

impl Resources {
    /// For threads and memory, 0 stands for the default that suits the machine.
    pub(crate) fn open(
        clock: Arc<dyn Clock>,
        cpu_threads: usize,
        memory_budget: Size,
    ) -> anyhow::Result<Self> {
        let threads = match cpu_threads {
            0 => machine::cores(),
            threads => threads,
        };
        if let Some(warning) = machine::budget_warning(memory_budget) {
            tracing::warn!("{warning}");
        }
        let budget = MemoryBudget::new(machine::memory_budget(memory_budget));
        // It ends with the process.
        drop(tokio::spawn(allocator::watch(Arc::clone(&budget))));
        Ok(Self {
            clock,
            pool: CpuPool::new(threads)?,
            budget,
        })
    }
}

/// The storage of a server: metadata, log and objects; and who may use it.
pub(crate) struct Backends {
    pub(crate) meta: Arc<dyn MetaStore>,
    pub(crate) wal: Arc<dyn Wal>,
    pub(crate) store: Arc<Store>,
    pub(crate) gate: Arc<Gate>,
    pub(crate) audit: AuditLog,
}

/// Settings of the roles.
pub(crate) struct Settings<'a> {
    /// Name of this process in the epochs that it claims.
    pub(crate) owner: &'a str,
    pub(crate) channels: u32,
    /// The address of the public API if it is open to everybody who reaches it.
    pub(crate) open_to_all: Option<SocketAddr>,
    pub(crate) proxy: &'a holdfast_proxy::Options,
    pub(crate) models: &'a holdfast_models::Options,
    pub(crate) coordinator: &'a holdfast_coordinator::Options,
    pub(crate) stream_node: &'a holdfast_stream_node::Options,
    pub(crate) query_node: &'a holdfast_query_node::Options,
    pub(crate) worker: &'a holdfast_worker::Options,
    /// Finds the places of backups.
    pub(crate) locations: Arc<dyn OpenLocation>,
    /// The files that may be imported.
    pub(crate) files: Files,
}

/// The clients of the model servers, with their keys from the environment.
pub(crate) fn model_servers(
    options: &holdfast_models::Options,
) -> anyhow::Result<Arc<ModelServers>> {
    #[expect(
        clippy::disallowed_methods,
        reason = "keys are no settings, because commands show those"
    )]
    let variable = |name: &str| std::env::var(name).ok();
    let servers = ModelServers::new(options, variable);
    Ok(Arc::new(
        servers.map_err(anyhow::Error::msg).context("models")?,
    ))
}

/// The running roles. They stop at shutdown.
pub(crate) struct Roles {
    streams: Arc<StreamNodeService>,
    queries: Arc<QueryNodeService>,
    catalog: Arc<Catalog>,
    me: Arc<str>,
    open_to_all: Option<SocketAddr>,
    pub(crate) proxy: Proxy,
}

impl Roles {
    /// Takes over the channels, replays their logs, and starts all roles.
    pub(crate) async fn open(
        settings: Settings<'_>,
        backends: Backends,
        resources: Resources,
        shutdown: &Shutdown,
    ) -> anyhow::Result<Self> {
        let Backends {
            meta,
            wal,
            store,
            gate,
            audit,
        } = backends;
        let Resources {
            clock,
            pool,
            budget,
        } = resources;
        let now = Timestamp::from_unix_ms(clock.unix_ms());
        let catalog = Catalog::open(Arc::clone(&meta), now).await?;
        let (used, channels) = (channels_used(&catalog), settings.channels);
        ensure!(
            used <= channels,
            "channels: {channels} is set, but existing collections use {used}: set channels = {used} or more"
        );
        let manifests = Arc::new(Manifests::new(Arc::clone(&meta), Arc::clone(&store)));
        let channels: Vec<ChannelId> = (0..settings.channels).map(ChannelId).collect();
        let epoch = holdfast_meta::claim_epoch(&*meta, WORKER_EPOCH, settings.owner).await?;
        let streams = StreamNodeService::open(
            &channels,
            settings.owner,
            settings.stream_node,
            &holdfast_stream_node::Components {
                dead_rows_retention: Some(settings.coordinator.dead_rows_retention),
                meta,
                catalog: Arc::clone(&catalog),
                wal: Arc::clone(&wal),
                store: Arc::clone(&store),
                manifests: Arc::clone(&manifests),
                clock: Arc::clone(&clock),
                pool: Arc::clone(&pool),
                budget: Arc::clone(&budget),
            },
            shutdown,
        )
        .await?;
        let streams = Arc::new(streams);
        let queries = Arc::new(QueryNodeService::new(
            settings.query_node.clone(),
            holdfast_query_node::Components {
                catalog: Arc::clone(&catalog),
                wal,
                store: Arc::clone(&store),
                manifests: Arc::clone(&manifests),
                clock: Arc::clone(&clock),
                pool: Arc::clone(&pool),
                budget: Arc::clone(&budget),
            },
            shutdown.clone(),
        ));
        let worker = Arc::new(WorkerService::new(
            settings.worker.clone(),
            holdfast_worker::Components {
                catalog: Arc::clone(&catalog),
                store: Arc::clone(&store),
                manifests: Arc::clone(&manifests),
                clock: Arc::clone(&clock),
                pool: Arc::clone(&pool),
                budget: Arc::clone(&budget),
                epoch,
            },
        ));
        let coordinator = CoordinatorService::open(
            settings.coordinator.clone(),
            holdfast_coordinator::Components {
                catalog: Arc::clone(&catalog),
                manifests,
                store,
                streams: Arc::clone(&streams) as Arc<dyn StreamNode>,
                queries: Arc::clone(&queries) as Arc<dyn QueryNode>,
                worker,
                budget: Arc::clone(&budget),
                graph_builder: settings.worker.graph_builder,
                clock: Arc::clone(&clock),
                channels,
                locations: settings.locations,
                access: Arc::clone(gate.access()),
                release: VERSION.to_owned(),
            },
        )
        .await?;
        // Starts loading the loaded collections before the first request arrives.
        coordinator.reconcile().await;
        shutdown.spawn(Arc::clone(&coordinator).run(shutdown.clone()));
        let shown = Arc::clone(&catalog);
        let models = model_servers(settings.models)?;
        let proxy = Proxy::new(
            settings.proxy.clone(),
            holdfast_proxy::Components {
                node: "".into(),
                catalog,
                coordinator: coordinator as Arc<dyn Coordinator>,
                streams: Arc::clone(&streams) as Arc<dyn StreamNode>,
                queries: Arc::clone(&queries) as Arc<dyn QueryNode>,
                clock,
                pool,
                budget,
                gate,
                audit,
                models,
                files: settings.files,
            },
        );
        shutdown.spawn(proxy.clone().run_imports(shutdown.clone()));
        Ok(Self {
            streams,
            queries,
            catalog: shown,
            me: settings.owner.into(),
            open_to_all: settings.open_to_all,
            proxy,
        })
    }

    /// Lists the shards that can't be served because a file is damaged or missing, each once.
    pub(crate) fn damaged(&self) -> impl Fn() -> Vec<String> + Send + Sync + 'static {
        let (streams, queries) = (Arc::clone(&self.streams), Arc::clone(&self.queries));
        move || damaged_shards(queries.damaged(), streams.damaged())
    }

    /// Reports what this process does.
    pub(crate) fn status(
        &self,
    ) -> impl Fn() -> Pin<Box<dyn Future<Output = Report> + Send>> + Send + Sync + 'static {
        // The only member serves everything.
        let alone = Member {
            node: Arc::clone(&self.me),
            incarnation: 0,
            zone: "".into(),
            roles: vec![MemberRole::QueryNode],
            address: "".into(),
            public_address: "".into(),
            http_address: "".into(),
            weight: 1.0,
            leaving: false,
            version: VERSION.into(),
        };
        let (_, members) = watch::channel([alone].into());
        let reporter = Reporter {
            me: Arc::clone(&self.me),
            members: Members::from_watch(members),
            catalog: Arc::clone(&self.catalog),
            streams: Some(Arc::clone(&self.streams)),
            queries: Some(Arc::clone(&self.queries)),
            open_to_all: self.open_to_all,
        };
        move || Box::pin(reporter.clone().report())
    }

    /// Refuses new writes and waits for pending ones. Returns whether they finished in time.
    pub(crate) async fn close(&self) -> bool {
        self.streams.close(CLOSE_TIMEOUT).await
    }
}

/// One line for each damaged shard that the query-node (`flushed`) or the stream-node (`owned`) of
/// this process reports.
pub(crate) fn damaged_shards(
    flushed: impl IntoIterator<Item = (ShardId, Failure)>,
    owned: impl IntoIterator<Item = (ShardId, Failure)>,
) -> Vec<String> {
    let mut shards: BTreeMap<ShardId, Failure> = flushed.into_iter().collect();
    // The stream-node's message replaces the query-node's: it knows that a manifest is damaged, and
    // what to do.
    shards.extend(owned);
    shards.into_values().map(|why| why.to_string()).collect()
}

/// Serves the public API over gRPC and REST, health checks and reflection until shutdown.
pub(crate) fn serve(
    proxy: &Proxy,
    listener: Listener,
    shutdown: &Shutdown,
) -> anyhow::Result<(
    HealthReporter,
    JoinHandle<Result<(), tonic::transport::Error>>,
)> {
    let (health, routes) = public_routes(proxy)?;
    let server = Server::builder()
        .tcp_nodelay(true)
        .accept_http1(true)
        .max_frame_size(256 << 10)
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(16 << 20)
        .http2_keepalive_interval(Some(Duration::from_secs(30)))
        .trace_fn(trace_context::server_span)
        .add_routes(routes);
    let stopping = shutdown.clone();
    let serving = shutdown.spawn(async move {
        server
            .serve_with_incoming_shutdown(listener, async move { stopping.triggered().await })
            .await
    });
    Ok((health, serving))
}
