//! `holdfast standalone`: all roles in one process. The catalog is in redb, the log in a local
//! directory, and objects are in a local directory or a bucket.

mod public_address;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::Context;
use futures::future::OptionFuture;
use holdfast_admission::audit::AuditLog;
use holdfast_process::{
    audit::Audit,
    http::{Endpoints, Readiness},
    process_metrics, public_routes, timekeeping,
    transport::Transport,
};
use holdfast_quorum_wal::registry::cluster_id;
use holdfast_recovery::{
    bootstrap::warn_of_unknown_logins,
    channel_count::{add_wanted_channels, check_enough_channels},
    standalone as metadata,
};
use holdfast_region::until_seeding;
use holdfast_runtime::Shutdown;
use holdfast_settings::Config;
use holdfast_stores::DataDir;
use holdfast_tls::Listener;
use holdfast_wal::LocalWal;
use tokio::net::TcpListener;

use self::public_address::PublicAddress;
use crate::{
    BUILD, Host, VERSION, login,
    roles::{Backends, Process, Roles},
    site::{self, Site},
    supervision::{console_url, end_of_input, report_ready},
};

/// Time for requests and background jobs to finish at shutdown.
pub(crate) const DRAIN_MAX: Duration = Duration::from_secs(10);
/// The newest records of all logs, kept in memory, may use one sixteenth of the memory budget.
const RING_SHARE: u64 = 16;
/// The write buffers of all logs may use one thirty-second of the memory budget.
const BATCH_SHARE: u64 = 32;

/// Runs the server until it receives a signal to stop or, with `stop_at_eof`, until its standard
/// input ends.
pub(crate) async fn run(host: &dyn Host, config: Config, stop_at_eof: bool) -> anyhow::Result<()> {
    let started = std::time::Instant::now();
    let transport = Transport::open(&config)?;
    let audit = Audit::open(&config.audit, "standalone")?;
    let data = DataDir::lock(&config.data_dir)?;
    let (grpc_address, grpc) = PublicAddress::listen(&config, transport.public.clone()).await?;
    if let Some(socket) = config.socket() {
        data.share_socket(socket).context("grpc_socket")?;
    }
    let http = bind(config.http_address, "http_address").await?;
    let http_address = http.local_addr()?;
    let install = |recorder| host.install_recorder(recorder);
    let endpoints =
        Endpoints::install("standalone", VERSION, &config, install).context("metrics")?;
    process_metrics::create_counters(&config);
    let shutdown = Shutdown::new();
    let signal = host.stop_signal()?;
    let input = if stop_at_eof {
        Some(end_of_input()?)
    } else {
        None
    };
    let mut stop = std::pin::pin!(async {
        tokio::select! {
            signal = signal => tracing::info!(signal, "stopping"),
            Some(()) = OptionFuture::from(input) => tracing::info!("standard input has ended: stopping"),
        }
    });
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
    let mut seeding = endpoints.starting.subscribe();
    // Seeding may take hours, and goes on at the next start.
    let stopped_seeding = async {
        drop(seeding.wait_for(Option::is_some).await);
        (&mut stop).await;
    };
    let roles = tokio::select! {
        roles = opening => roles,
        () = stopped_seeding => return Ok(()),
    };
    let roles = roles.with_context(|| format!("data directory {}", config.data_dir.display()))?;
    let (_health, serving) =
        public_routes::serve(&roles.admin, &endpoints, grpc, &shutdown).await?;

    endpoints.set(Readiness::Ready);
    report_ready(&format!(
        "grpc={grpc_address} build={BUILD} http={http_address} data={} console={}",
        config.data_dir.display(),
        console_url(&config, http_address)
    ));
    tracing::info!(grpc = %grpc_address, http = %http_address, data = %config.data_dir.display(), took = ?started.elapsed(), "ready");

    let ended = tokio::select! {
        () = stop => None,
        seed = until_seeding(&roles.admin.region.catalog) => Some(Err(seed.into())),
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

/// Opens the embedded stores, and starts all roles over them.
async fn open(
    config: &Config,
    data: &DataDir,
    port: Option<SocketAddr>,
    endpoints: &Endpoints,
    audit: AuditLog,
    shutdown: &Shutdown,
) -> anyhow::Result<Roles> {
    // These checks come first, because a directory that they refuse must stay unchanged.
    metadata::refuse_unknown_level(data).await?;
    let store = config.store.connect(&data.objects(), data.cache()).await;
    let store = Arc::new(store.context("store")?);
    let mirrored = metadata::open(config, data, &store).await?;

    let clock = timekeeping::open(&data.clock());
    timekeeping::keep(Arc::clone(&clock), data.clock(), None, shutdown).await;
    let watched = Arc::clone(&clock);
    endpoints.set_warnings(move || timekeeping::skew_warning(&*watched).into_iter().collect());
    let fence = site::fence(config, mirrored.clone(), Arc::clone(&clock))?;
    let meta = fence.store();
    let gate = login::open(Arc::clone(&meta), config, true, clock.clone()).await?;
    warn_of_unknown_logins(config);
    endpoints.set_gate(&gate, &audit);
    let site = Site::new(config, cluster_id(&*meta).await?, port)?;
    let process = Process {
        site,
        fence,
        config,
        meta,
        clock,
        gate,
        audit,
        endpoints,
        open_to_all: port.and_then(|port| login::open_to_all(&config.auth, port)),
        shutdown,
    };
    let budget = process.memory_budget();
    let dir = data.wal();
    let options = config.wal.clone();
    let wal = Arc::new(tokio::task::spawn_blocking(move || LocalWal::open(dir, options)).await??);
    let catalog = process.open_catalog().await?;
    process.open_keys(&catalog, &store).await?;
    process.seed(&catalog, &store, &*wal, None).await?;
    add_wanted_channels(&*process.meta, config.channels).await?;
    let log = Arc::clone(&wal);
    let options = config.wal.clone();
    let total = budget.total();
    let size = move |count: u32| size_log_buffers(&log, &options, total / u64::from(count));
    let channels = process.reserve_log_memory(&budget, size).await?;
    check_enough_channels(&catalog, channels.count())?;
    let backends = Backends {
        catalog,
        store: Arc::clone(&store),
        wal,
        budget,
        channels,
    };
    let roles = process.start_roles(backends, None).await?;
    // Start mirroring the catalog before the first client is answered.
    metadata::mirror(&mirrored, store, shutdown).await?;
    Ok(roles)
}

/// Limits each new channel's cache of recent records and its write buffer to their shares of
/// `budget`. Returns the bytes per channel.
fn size_log_buffers(wal: &LocalWal, options: &holdfast_wal::local::Options, budget: u64) -> u64 {
    let part = |share: u64| usize::try_from(budget / share).unwrap_or(usize::MAX);
    let options = holdfast_wal::local::Options {
        ring_bytes_max: options.ring_bytes_max.min(part(RING_SHARE)),
        batch_bytes_max: options.batch_bytes_max.min(part(BATCH_SHARE)),
        ..options.clone()
    };
    wal.size_new_buffers(&options);
    (options.ring_bytes_max + options.batch_bytes_max) as u64
}
