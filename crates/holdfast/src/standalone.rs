//! `holdfast standalone`: all roles in one process. The catalog is in redb, the log in a local
//! directory, and objects are in a local directory or a bucket.

pub(crate) mod metadata;
mod public_address;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::Context;
use futures::future::OptionFuture;
use holdfast_meta::MetaStore;
use holdfast_proxy::audit::AuditLog;
use holdfast_runtime::{MemoryBudget, MemoryKind, Reservation, Shutdown};
use holdfast_tls::{Listener, PeerOptions};
use holdfast_wal::{LocalWal, Wal};
use tokio::net::TcpListener;

use self::public_address::PublicAddress;
use crate::{
    audit::Audit,
    backups::Locations,
    config::Config,
    data_dir::DataDir,
    http::{Endpoints, Readiness},
    import_files::import_files,
    login, process_metrics,
    serving::{self, Backends, Resources, Roles, Settings},
    supervision::{end_of_input, report_ready, stop_signal},
    timekeeping,
    transport::Transport,
};

/// Time for requests and background jobs to finish at shutdown.
pub(crate) const DRAIN_MAX: Duration = Duration::from_secs(10);
/// Time between two runs of the metrics' upkeep.
const METRICS_UPKEEP: Duration = Duration::from_secs(5);
/// The newest records of all logs, kept in memory, may use one sixteenth of the memory budget.
const RING_SHARE: u64 = 16;
/// The write buffers of all logs may use one thirty-second of the memory budget.
const BATCH_SHARE: u64 = 32;

/// Runs the server until it receives a signal to stop or, with `stop_at_eof`, until its standard
/// input ends.
pub(crate) async fn run(config: Config, stop_at_eof: bool) -> anyhow::Result<()> {
    let started = std::time::Instant::now();
    let transport = Transport::open(&config.tls, &PeerOptions::default())?;
    let audit = Audit::open(&config.audit, "standalone")?;
    let data = DataDir::lock(&config.data_dir)?;
    let (grpc_address, grpc) = PublicAddress::listen(&config, transport.public.clone()).await?;
    if let Some(socket) = config.socket() {
        data.share_socket(socket).context("grpc_socket")?;
    }
    let http = bind(config.http_address, "http_address").await?;
    let http_address = http.local_addr()?;
    let endpoints = Endpoints::install("standalone", &config.auth).context("metrics")?;
    process_metrics::create_counters(None);
    let shutdown = Shutdown::new();
    let stop = stop_signal()?;
    let input = match stop_at_eof {
        true => Some(end_of_input()?),
        false => None,
    };
    transport.keep_current(&shutdown);
    let http = Listener::new(http, transport.http.clone());
    let serving_http = shutdown.spawn(endpoints.clone().serve(http, shutdown.clone()));
    let opening = open(
        &config,
        &data,
        grpc_address.port(),
        &endpoints,
        audit.log(),
        &shutdown,
    );
    let (roles, _log_memory) = opening
        .await
        .with_context(|| format!("data directory {}", config.data_dir.display()))?;
    let (health, serving) = serving::serve(&roles.proxy, grpc, &shutdown)?;
    health
        .set_service_status("", tonic_health::ServingStatus::Serving)
        .await;
    shutdown.spawn(run_metrics_upkeep(endpoints.clone(), shutdown.clone()));
    endpoints.set_damage(roles.damaged());
    endpoints.set_status(roles.status());
    endpoints.set(Readiness::Ready);
    report_ready(&format!(
        "grpc={grpc_address} http={http_address} data={}",
        config.data_dir.display()
    ));
    tracing::info!(grpc = %grpc_address, http = %http_address, data = %config.data_dir.display(), took = ?started.elapsed(), "ready");

    let ended = tokio::select! {
        signal = stop => { tracing::info!(signal, "stopping"); None }
        Some(()) = OptionFuture::from(input) => { tracing::info!("standard input has ended: stopping"); None }
        ended = serving => Some(ended.context("grpc").and_then(|r| r.context("grpc"))),
        ended = serving_http => Some(ended.context("http").and_then(|r| r.context("http"))),
    };
    endpoints.set(Readiness::Stopping);
    shutdown.trigger();
    let decided = roles.close().await;
    let drained = shutdown.drained(DRAIN_MAX).await;
    audit.close().await;
    tracing::info!(decided, drained, "stopped");
    ended.unwrap_or(Ok(()))
}

pub(crate) async fn bind(address: std::net::SocketAddr, key: &str) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).await.with_context(|| {
        format!("{key}: cannot listen on {address}: is another server using the port?")
    })
}

pub(crate) async fn run_metrics_upkeep(endpoints: Endpoints, shutdown: Shutdown) {
    let mut tick = tokio::time::interval(METRICS_UPKEEP);
    loop {
        tokio::select! {
            () = shutdown.triggered() => return,
            _ = tick.tick() => endpoints.upkeep(),
        }
    }
}

/// Opens the embedded stores, and starts all roles over them.
async fn open(
    config: &Config,
    data: &DataDir,
    port: Option<SocketAddr>,
    endpoints: &Endpoints,
    audit: AuditLog,
    shutdown: &Shutdown,
) -> anyhow::Result<(Roles, Reservation)> {
    let clock = timekeeping::open(&data.clock());
    timekeeping::keep(Arc::clone(&clock), data.clock(), None, shutdown).await;
    let watched = Arc::clone(&clock);
    endpoints.set_warnings(move || timekeeping::skew_warning(&*watched).into_iter().collect());
    let resources = Resources::open(clock.clone(), config.cpu_threads, config.memory_budget)?;
    let store = config.store.connect(&data.objects(), data.cache()).await;
    let store = Arc::new(store.context("store")?);
    let mirrored = metadata::open(config, data, &store).await?;
    let meta: Arc<dyn MetaStore> = Arc::new(mirrored.clone());
    let gate = login::open(Arc::clone(&meta), &config.auth, true, clock).await?;
    crate::backups::warn_of_unknown_logins(config);
    endpoints.set_gate(&gate, &audit);
    let (wal_options, log_memory) =
        limit_log_memory(&config.wal, config.channels, &resources.budget);
    let wal_dir = data.wal();
    let wal: Arc<dyn Wal> =
        Arc::new(tokio::task::spawn_blocking(move || LocalWal::open(wal_dir, wal_options)).await??);
    let settings = Settings {
        owner: "standalone",
        channels: config.channels,
        open_to_all: port.and_then(|port| login::open_to_all(&config.auth, port)),
        proxy: &config.proxy,
        models: &config.models,
        coordinator: &config.coordinator,
        stream_node: &config.stream_node,
        query_node: &config.query_node,
        worker: &config.worker,
        locations: Arc::new(Locations::new(&config.store, &config.data_dir)),
        files: import_files(&config.import, &config.store, &config.data_dir),
    };
    let backends = Backends {
        meta,
        wal,
        store: Arc::clone(&store),
        gate,
        audit,
    };
    let roles = Roles::open(settings, backends, resources, shutdown).await?;
    // Before the first client is answered.
    metadata::mirror(&mirrored, store, shutdown).await?;
    Ok((roles, log_memory))
}

/// Limits the log's newest records and write buffers to their shares of the memory budget, and
/// reserves those shares permanently: the buffers fill up and stay full.
fn limit_log_memory(
    options: &holdfast_wal::local::Options,
    channels: u32,
    budget: &Arc<MemoryBudget>,
) -> (holdfast_wal::local::Options, Reservation) {
    let part = |share: u64| {
        usize::try_from(budget.total() / share / u64::from(channels)).unwrap_or(usize::MAX)
    };
    let options = holdfast_wal::local::Options {
        ring_bytes_max: options.ring_bytes_max.min(part(RING_SHARE)),
        batch_bytes_max: options.batch_bytes_max.min(part(BATCH_SHARE)).max(1),
        ..options.clone()
    };
    let bytes = (options.ring_bytes_max + options.batch_bytes_max) as u64 * u64::from(channels);
    (options, budget.charge(MemoryKind::Wal, bytes))
}
