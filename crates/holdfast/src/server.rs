//! `holdfast server`: one or more roles of a cluster in one process, over etcd.
//!
//! | module                  | responsibility                                                  |
//! |-------------------------|-----------------------------------------------------------------|
//! | [`config`]              | settings                                                        |
//! | [`channel_count`]       | the number of channels, which must be the same in all processes |
//! | `rebuild`               | waits while the metadata are being made again                   |
//! | `node_name`             | refuses a node's name that another running process has          |
//! | `requirements`          | whether this process can do its work now                        |
//! | `quorum`                | whether log-nodes can acknowledge writes                        |
//! | `log_node`              | starts and serves the log-node role                             |
//! | `roles`                 | starts all other roles                                          |
//! | `local_first`           | calls to roles of this process without a connection             |
//! | `election`              | the election of the active coordinator                          |
//! | `last_change`           | detects an etcd that went back in time, with a file on disk     |
//! | `last_change_in_bucket` | the same, with an object in the bucket                          |
//! | [`history`]             | the same, with the definitions and manifests in the store       |
//! | [`report`]              | the status report of a process                                  |

mod bootstrap;
pub(crate) mod channel_count;
pub(crate) mod config;
mod election;
pub(crate) mod history;
mod last_change;
pub(crate) mod last_change_in_bucket;
mod local_first;
mod log_node;
mod node_name;
mod quorum;
pub(crate) mod report;
mod requirements;
mod roles;

use std::{future::pending, net::SocketAddr, sync::Arc, time::Duration};

use anyhow::Context;
use holdfast_log_store::LogStore;
use holdfast_members::{MemberRole, Registration};
use holdfast_meta::{MetaError, MetaStore};
use holdfast_meta_etcd::{EtcdStore, history::is_outdated};
use holdfast_node_rpc as rpc;
use holdfast_quorum_wal::registry::cluster_id;
use holdfast_runtime::Shutdown;
use holdfast_storage::MirroredStore;
use holdfast_tls::Listener;
use holdfast_wal_protocol::messages::ClusterId;
use tokio::{net::TcpListener, task::JoinHandle};
use tonic_health::{ServingStatus, server::HealthReporter};

use crate::{
    audit::Audit,
    cli::ConfiguredRole,
    data_dir::DataDir,
    http::{Endpoints, Readiness},
    login, process_metrics, serving,
    standalone::{DRAIN_MAX, bind, run_metrics_upkeep},
    store::StoreKind,
    supervision::{TERMINATE, report_ready, stop_signal},
    timekeeping,
    transport::Transport,
};
use bootstrap::wait_for_metadata;
use config::ServerConfig;
use node_name::take_name;
use quorum::watch_quorum;
use requirements::log_node_problems;
use roles::{Addresses, Process, Roles};

/// Time between attempts to connect to an etcd that went back in time.
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// etcd went back in time, and this process had already read from it. It must restart, because what
/// it knows may be wrong.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct EtcdWentBack(String);

type Server = JoinHandle<Result<(), tonic::transport::Error>>;

/// The sockets that this process listens on.
struct Listeners {
    http: TcpListener,
    log_node: Option<TcpListener>,
    rpc: Option<TcpListener>,
    public: Option<TcpListener>,
}

impl Listeners {
    async fn bind(config: &ServerConfig) -> anyhow::Result<Self> {
        let roles = config.member_roles();
        let mut listeners = Self {
            http: bind(config.http_address, "http_address").await?,
            log_node: None,
            rpc: None,
            public: None,
        };
        if config.has(ConfiguredRole::LogNode) {
            let bound = bind(config.log_node_address, "log_node_address").await?;
            listeners.log_node = Some(bound);
        }
        if !roles.is_empty() {
            listeners.rpc = Some(bind(config.rpc_address, "rpc_address").await?);
        }
        if roles.contains(&MemberRole::Proxy) {
            listeners.public = Some(bind(config.grpc_address, "grpc_address").await?);
        }
        Ok(listeners)
    }
}

/// The address under which others reach a listener: the configured one, or the one that it listens
/// on.
fn advertised(configured: &str, listener: Option<&TcpListener>) -> anyhow::Result<String> {
    match (configured, listener) {
        (_, None) => Ok(String::new()),
        ("", Some(listener)) => Ok(listener.local_addr()?.to_string()),
        (configured, Some(_)) => Ok(configured.to_owned()),
    }
}

/// The address of a listener that has no setting for an advertised one. If it listens on all
/// addresses, the host of `advertised` is used.
fn reachable(listening: SocketAddr, advertised: &str) -> String {
    match advertised.rsplit_once(':') {
        Some((host, _)) if listening.ip().is_unspecified() => {
            format!("{host}:{}", listening.port())
        }
        _ => listening.to_string(),
    }
}

/// The parts of the process that serve requests, in the order in which they start.
#[derive(Default)]
struct Serving {
    logs: Option<JoinHandle<anyhow::Result<()>>>,
    rpc: Option<Server>,
    public: Option<Server>,
    health: Option<HealthReporter>,
    roles: Option<Roles>,
    registration: Option<Registration>,
}

/// Runs the process until it receives a signal to stop.
pub(crate) async fn run(config: ServerConfig) -> anyhow::Result<()> {
    let transport = Transport::open(&config.tls, &config.peer_tls)?;
    let audit = Audit::open(&config.audit, &config.node)?;
    let data = DataDir::open(&config.data_dir)?;
    let listeners = Listeners::bind(&config).await?;
    let http_address = listeners.http.local_addr()?;
    let mut names = format!(
        "roles={} node={} zone={}",
        config.role_names(),
        config.node,
        config.zone
    );
    let listening = [
        ("log_node", &listeners.log_node),
        ("rpc", &listeners.rpc),
        ("grpc", &listeners.public),
    ];
    for (what, listener) in listening {
        if let Some(listener) = listener {
            names += &format!(" {what}={}", listener.local_addr()?);
        }
    }
    names += &format!(" http={http_address} data={}", config.data_dir.display());
    let endpoints = Endpoints::install(&config.role_names(), &config.auth).context("metrics")?;
    process_metrics::create_counters(Some(&config));
    let shutdown = Shutdown::new();
    let mut stop = std::pin::pin!(stop_signal()?);
    let Listeners {
        http,
        log_node,
        rpc,
        public,
    } = listeners;
    transport.keep_current(&shutdown);
    let http = Listener::new(http, transport.http.clone());
    let serving_http = shutdown.spawn(endpoints.clone().serve(http, shutdown.clone()));
    drop(shutdown.spawn(run_metrics_upkeep(endpoints.clone(), shutdown.clone())));

    let connecting = connect(&config.etcd, &endpoints);
    let etcd = tokio::select! {
        etcd = connecting => Arc::new(etcd?),
        signal = &mut stop => {
            tracing::info!(signal, "stopping before it was ready");
            shutdown.trigger();
            shutdown.drained(DRAIN_MAX).await;
            return Ok(());
        }
    };
    let mut serving = Serving::default();
    // The whole start, up to where requests are answered. A signal can interrupt it at any point.
    let opening = async {
        let etcd = Arc::clone(&etcd);
        wait_for_metadata(&*etcd, &config, &data, &endpoints).await?;
        let mirrored = MirroredStore::in_cluster(Arc::clone(&etcd) as Arc<dyn MetaStore>);
        let meta: Arc<dyn MetaStore> = Arc::new(mirrored.clone());
        let cluster = cluster_id(&*meta).await.context("etcd")?;
        let serves = public.as_ref().map(TcpListener::local_addr).transpose()?;
        let clock = timekeeping::open(&data.clock());
        let gate = login::open(
            Arc::clone(&meta),
            &config.auth,
            serves.is_some(),
            clock.clone(),
        )
        .await?;
        endpoints.set_gate(&gate, &audit.log());
        // Before this process does anything that other processes notice.
        let replaces = match &rpc {
            Some(rpc) => take_name(&*meta, &config, rpc).await?,
            None => None,
        };
        if let Some(listener) = log_node {
            let address = advertised(&config.log_node_advertised, Some(&listener))?;
            let store = Arc::clone(&etcd);
            let place = log_node::Place {
                advertised: &address,
                listener: &listener,
                connector: &transport.connector,
            };
            let opening = log_node::open(store, cluster, &config, &data, place, &shutdown);
            let opened = opening.await?;
            let listener = Listener::new(listener, transport.peers.clone());
            serving.logs = Some(log_node::serve(opened, listener, &shutdown));
        }
        let quorum = watch_quorum(meta, transport.connector.clone(), &shutdown);
        let Some(rpc) = rpc else {
            endpoints.set_missing(move || log_node_problems(&quorum));
            return Ok(());
        };
        let addresses = Addresses {
            rpc: advertised(&config.rpc_advertised, Some(&rpc))?,
            public: advertised(&config.grpc_advertised, public.as_ref())?,
            http: reachable(http_address, &config.rpc_advertised),
        };
        let process = Process {
            config: &config,
            data: &data,
            endpoints: &endpoints,
            etcd,
            mirrored,
            cluster,
            replaces,
            quorum,
            clock,
            gate,
            audit: audit.log(),
            open_to_all: serves.and_then(|address| login::open_to_all(&config.auth, address)),
            connector: &transport.connector,
            shutdown: &shutdown,
        };
        let roles = process.open(addresses).await?;
        endpoints.set_damage(roles.damaged());
        endpoints.set_missing(roles.missing());
        endpoints.set_warnings(roles.warnings());
        endpoints.set_status(roles.status());
        let rpc = Listener::new(rpc, transport.peers.clone());
        serving.rpc = Some(serve_roles(&roles, cluster, rpc, &shutdown));
        if let (Some(proxy), Some(listener)) = (&roles.proxy, public) {
            let listener = Listener::new(listener, transport.public.clone());
            let (health, server) = serving::serve(proxy, listener, &shutdown)?;
            let live = ServingStatus::Serving;
            health.set_service_status("", live).await;
            serving.public = Some(server);
            serving.health = Some(health);
        }
        serving.registration = Some(roles.join(&process).await?);
        serving.roles = Some(roles);
        Ok(())
    };
    let opened: anyhow::Result<Option<&str>> = tokio::select! {
        opened = opening => opened.map(|()| None),
        signal = &mut stop => Ok(Some(signal)),
        went_back = watch_etcd(&etcd, &endpoints) => Err(went_back.into()),
    };
    let mut delay = Duration::ZERO;
    let ended = match opened {
        Err(error) => Err(error),
        Ok(Some(signal)) => {
            tracing::info!(signal, "stopping before it was ready");
            Ok(())
        }
        Ok(None) => {
            endpoints.set(Readiness::Ready);
            report_ready(&names);
            tracing::info!(names, "ready");
            tokio::select! {
                signal = &mut stop => {
                    tracing::info!(signal, "stopping");
                    // Only SIGTERM waits: whoever presses Ctrl-C wants the process to end, and has
                    // no load balancer.
                    if signal == TERMINATE && serving.public.is_some() {
                        delay = config.shutdown_delay;
                    }
                    Ok(())
                }
                ended = until_end(&mut serving.public) => ended.context("grpc"),
                ended = until_end(&mut serving.rpc) => ended.context("rpc"),
                ended = until_end(&mut serving.logs) => ended.context("log-node"),
                ended = serving_http => ended.context("http").and_then(|r| r.context("http")),
                never = keep_registration_current(&serving.roles, &serving.registration) => never,
                went_back = watch_etcd(&etcd, &endpoints) => Err(went_back.into()),
            }
        }
    };
    let again = stop_signal()?;
    endpoints.set(Readiness::Stopping);
    let went_back = ended
        .as_ref()
        .is_err_and(|error| error.is::<EtcdWentBack>());
    if went_back && etcd.is_authoritative() {
        // The file on this disk then also describes the wrong etcd.
        last_change::delete(&config.data_dir);
    }
    if let Some(health) = &serving.health {
        let stopping = ServingStatus::NotServing;
        health.set_service_status("", stopping).await;
    }
    let mut decided = true;
    if let Some(roles) = &serving.roles {
        let registration = serving.registration.take();
        // An etcd that went back in time must not be written to.
        let registration = registration.filter(|_| !went_back);
        let leaving = async {
            if let Some(registration) = registration {
                roles.leave(registration).await;
            }
        };
        // Load balancers send clients here until they have noticed that this process is not ready.
        let seen = async {
            tokio::select! {
                () = tokio::time::sleep(delay) => {}
                signal = again => tracing::info!(signal, "second signal to stop: the process stops without waiting for load balancers"),
            }
        };
        tokio::join!(leaving, seen);
        decided = roles.close().await;
    }
    shutdown.trigger();
    let drained = shutdown.drained(DRAIN_MAX).await;
    audit.close().await;
    tracing::info!(decided, drained, "stopped");
    ended
}

/// Keeps the registration of this process up to date. Never returns.
async fn keep_registration_current<T>(
    roles: &Option<Roles>,
    registration: &Option<Registration>,
) -> T {
    match (roles, registration) {
        (Some(roles), Some(registration)) => roles.keep_registration_current(registration).await,
        _ => pending().await,
    }
}

async fn until_end<E>(server: &mut Option<JoinHandle<Result<(), E>>>) -> anyhow::Result<()>
where
    anyhow::Error: From<E>,
{
    match server {
        Some(server) => Ok(server.await??),
        None => pending().await,
    }
}

/// Serves calls of other processes until shutdown.
fn serve_roles(
    roles: &Roles,
    cluster: ClusterId,
    listener: Listener,
    shutdown: &Shutdown,
) -> Server {
    let routes = rpc::routes(roles.services.clone(), cluster, Arc::clone(&roles.catalog));
    let server = rpc::server().add_routes(routes);
    let stopping = shutdown.clone();
    shutdown.spawn(async move {
        server
            .serve_with_incoming_shutdown(listener, async move { stopping.triggered().await })
            .await
    })
}

/// The object store for sealed log segments: a directory of its own if one is set, otherwise the
/// bucket that has all other objects.
pub(crate) fn log_store(
    config: &ServerConfig,
    cluster: ClusterId,
) -> anyhow::Result<Option<LogStore>> {
    let opened = LogStore::open(&config.log_objects, cluster)
        .with_context(|| format!("objects.dir: {}", config.log_objects.dir.display()))?;
    if opened.is_some() || config.store.kind != StoreKind::S3 {
        return Ok(opened);
    }
    let bucket = config.store.bucket()?;
    Ok(Some(LogStore::new(
        bucket,
        cluster,
        config.log_objects.clone(),
    )))
}

/// Connects to etcd. Waits while it is unreachable or has gone back in time; any other error is
/// returned.
async fn connect(
    options: &holdfast_meta_etcd::Options,
    endpoints: &Endpoints,
) -> anyhow::Result<EtcdStore> {
    let mut last_error = String::new();
    loop {
        let error = match EtcdStore::connect(options.clone()).await {
            Ok(store) => {
                endpoints.set_metadata_problem(None);
                return Ok(store);
            }
            Err(error @ MetaError::Unreachable { .. }) => error,
            Err(error) => return Err(error).context("etcd"),
        };
        let older = is_outdated(&error);
        let error = format!("{:#}", anyhow::Error::new(error));
        endpoints.set_metadata_problem(Some(error.as_str().into()));
        match older {
            true if error == last_error => {}
            true => tracing::error!(
                error,
                "etcd went back in time: waiting until the right one is back"
            ),
            false => tracing::warn!(error, "waiting for etcd"),
        }
        last_error = error;
        if older {
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }
}

/// Reports problems of the connected etcd. Returns if this process has already used an etcd that
/// had gone back in time.
async fn watch_etcd(etcd: &EtcdStore, endpoints: &Endpoints) -> EtcdWentBack {
    let reporting = async {
        let mut refused = etcd.outdated_reason();
        loop {
            let problem = refused.borrow_and_update().clone();
            match &problem {
                Some(problem) => tracing::error!(
                    %problem,
                    "etcd is refused: this process continues without it until the right one is back"
                ),
                None => {
                    tracing::debug!(
                        "etcd is accepted: it has every change that this process knows"
                    );
                }
            }
            endpoints.set_metadata_problem(problem);
            if refused.changed().await.is_err() {
                return pending().await;
            }
        }
    };
    tokio::select! {
        text = etcd.wait_until_outdated() => {
            tracing::error!(problem = text, "this process restarts, because it has used an etcd that went back in time");
            EtcdWentBack(text)
        }
        never = reporting => never,
    }
}
