//! The HTTP endpoints: health, readiness, metrics, status, version, API keys, commands, the console.

mod activity;
mod commands;
mod console;
pub(crate) mod guard;
mod sso;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use axum::{
    Extension, Json, Router,
    extract::{Query, State},
    http::StatusCode,
    middleware,
    routing::get,
};
use futures::future::BoxFuture;
use holdfast_access::{Gate, credentials::HEADER_BYTES_MAX};
use holdfast_admin::bundle::Diagnostics;
use holdfast_admin::{
    AdminService, Api,
    report::{Report, Reporter},
};
use holdfast_admission::{Entrance, audit::AuditLog};
use holdfast_recovery::MetadataProblem;
use holdfast_runtime::Shutdown;
use holdfast_settings::Config;
use holdfast_tls::Listener;
use metrics::gauge;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use tokio::sync::watch;
use tonic::transport::Server;

use crate::{
    process_metrics,
    unread_body::read_after_refusal,
    web_pages::{MaybePage, PageGuard},
};
use guard::{Guard, Visitor};

/// Upper bounds of latency buckets, in seconds.
const LATENCY_BUCKETS: [f64; 16] = [
    0.000_25, 0.000_5, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.25, 0.5, 1.0, 2.5,
    10.0, 60.0,
];

/// Upper bounds of the buckets for jobs, which take from under a second to a day.
const JOB_BUCKETS: [f64; 9] = [
    0.1, 1.0, 10.0, 60.0, 300.0, 1_800.0, 3_600.0, 14_400.0, 86_400.0,
];

/// Interval between runs of the metrics upkeep.
const METRICS_UPKEEP: Duration = Duration::from_secs(5);

/// Lists current problems, one per line.
type ListProblems = Box<dyn Fn() -> Vec<String> + Send + Sync>;
/// Like [`ListProblems`], for problems that other servers must be asked about.
type AskForProblems = Box<dyn Fn() -> BoxFuture<'static, Vec<String>> + Send + Sync>;

/// The phase that a process is in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Readiness {
    /// The process is opening its data and connections.
    #[default]
    Starting,
    /// The process answers requests.
    Ready,
    /// The process is shutting down.
    Stopping,
}

impl Readiness {
    fn answer(self) -> &'static str {
        match self {
            Self::Starting => "not ready: starting\n",
            Self::Ready => "ready\n",
            Self::Stopping => "not ready: stopping\n",
        }
    }
}

/// The state that the endpoints show.
#[derive(Clone)]
pub struct Endpoints {
    roles: Arc<str>,
    pub(crate) config: Arc<Config>,
    version: &'static str,
    metrics: PrometheusHandle,
    readiness: watch::Sender<Readiness>,
    /// Why the metadata cannot be used, if that is so.
    pub metadata_problem: MetadataProblem,
    /// What the roles wait for before they start, such as the seeding of this site.
    pub starting: watch::Sender<Option<String>>,
    missing: Arc<OnceLock<ListProblems>>,
    restart_blockers: Arc<OnceLock<AskForProblems>>,
    warnings: Arc<OnceLock<ListProblems>>,
    reporter: Arc<OnceLock<Reporter>>,
    pub(crate) api: Api,
    /// The routes of the public port, if this process has one.
    pub(crate) public_api: Arc<OnceLock<Router>>,
    guard: Guard,
    public_port: commands::PublicPort,
    activity: activity::Samples,
}

impl Endpoints {
    /// Creates the metrics recorder for a process with these roles, of this version, and passes it
    /// to `install`.
    ///
    /// # Errors
    /// Those of `install`.
    pub fn install(
        roles: &str,
        version: &'static str,
        config: &Config,
        install: impl FnOnce(Box<dyn metrics::Recorder + Send + Sync>) -> anyhow::Result<()>,
    ) -> anyhow::Result<Self> {
        let recorder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &LATENCY_BUCKETS)?
            .set_buckets_for_metric(
                Matcher::Full("holdfast_jobs_duration_seconds".to_owned()),
                &JOB_BUCKETS,
            )?
            .build_recorder();
        let metrics = recorder.handle();
        install(Box::new(recorder))?;
        process_metrics::describe();
        let api = Api::default();
        Ok(Self {
            roles: roles.into(),
            config: Arc::new(config.clone()),
            version,
            metrics,
            readiness: watch::Sender::default(),
            metadata_problem: MetadataProblem::new(None),
            starting: watch::Sender::default(),
            missing: Arc::default(),
            restart_blockers: Arc::default(),
            warnings: Arc::default(),
            reporter: Arc::default(),
            public_api: Arc::default(),
            activity: activity::Samples::default(),
            guard: Guard::new(&config.auth, api.clone()),
            public_port: commands::PublicPort::of(config),
            api,
        })
    }

    /// Sets the phase that the process is in.
    pub fn set(&self, readiness: Readiness) {
        self.readiness.send_replace(readiness);
    }

    /// Sets the source of warnings: what does not work, for reasons outside this process. Only the
    /// first call counts.
    pub fn set_warnings(&self, warnings: impl Fn() -> Vec<String> + Send + Sync + 'static) {
        self.warnings.get_or_init(|| Box::new(warnings));
    }

    /// Sets the source of reasons why a process that has started cannot do its work. Only the first
    /// call counts.
    pub fn set_missing(&self, missing: impl Fn() -> Vec<String> + Send + Sync + 'static) {
        self.missing.get_or_init(|| Box::new(missing));
    }

    /// Sets the source of reasons why no other process should restart, although this one is ready.
    /// Only the first call counts.
    pub fn set_restart_blockers(
        &self,
        list: impl Fn() -> BoxFuture<'static, Vec<String>> + Send + Sync + 'static,
    ) {
        self.restart_blockers.get_or_init(|| Box::new(list));
    }

    /// Sets the source of the status report and of damage reports. Only the first call counts.
    pub fn set_reporter(&self, reporter: &Reporter) {
        self.reporter.get_or_init(|| reporter.clone());
    }

    /// Sets what runs the commands of admins. Only the first call counts.
    pub fn set_admin(&self, admin: &AdminService) {
        self.api.service.get_or_init(|| admin.clone());
    }

    /// Sets the authenticator and the audit log that records logins. Only the first call counts.
    pub fn set_gate(&self, gate: &Arc<Gate>, audit: &AuditLog) {
        let gate = Arc::clone(gate);
        let audit = audit.clone();
        self.api.entrance.get_or_init(|| Entrance { gate, audit });
    }

    /// A function that renders the metrics of this process.
    pub fn renderer(&self) -> Arc<dyn Fn() -> String + Send + Sync> {
        let metrics = self.metrics.clone();
        Arc::new(move || metrics.render())
    }

    fn missing(&self) -> Vec<String> {
        let mut missing = self.missing.get().map_or_else(Vec::new, |lines| lines());
        missing.extend(
            self.api
                .service
                .get()
                .iter()
                .flat_map(|it| it.region.missing()),
        );
        missing
    }

    fn damaged(&self) -> Vec<String> {
        self.reporter.get().map_or_else(Vec::new, Reporter::damaged)
    }

    /// Summarizes the recorded metrics regularly, until shutdown.
    async fn run_upkeep(self, shutdown: Shutdown) {
        while !shutdown.triggered_within(METRICS_UPKEEP).await {
            self.metrics.run_upkeep();
            if let Some(process) = self.api.service.get() {
                self.activity.add(process);
            }
        }
    }

    /// Serves until shutdown.
    ///
    /// # Errors
    /// The listener fails.
    pub async fn serve(
        self,
        listener: Listener,
        shutdown: Shutdown,
    ) -> Result<(), tonic::transport::Error> {
        drop(shutdown.spawn(self.clone().run_upkeep(shutdown.clone())));
        let monitors = self.config.store.monitors.clone();
        let monitoring = async move { monitors.run().await };
        drop(shutdown.spawn(shutdown.token().run_until_cancelled_owned(monitoring)));
        let app = Router::new()
            .route(
                "/",
                get(|| async {
                    "/ui/\n/healthz\n/readyz\n/metrics\n/status\n/check\n/version\n/api-keys\n/region/status\n/slow-requests\n"
                }),
            )
            .route("/healthz", get(|| async { "ok\n" }))
            .route("/readyz", get(ready))
// Scripts that were written for Milvus poll this path.
.route("/api/v1/health", get(ready))
            .route("/metrics", get(metrics))
            .route("/status", get(status))
            .route("/activity", get(activity::list))
            .route("/version", get(version))
            .route("/session", get(console::session))
            .with_state(self.clone());
        let console = console::routes()
            .merge(sso::routes())
            .with_state(self.clone());
        let pages = PageGuard::http(&self.config, &self.api);
        let restricted = middleware::from_fn_with_state(self.public_port, commands::admit);
        let commands = self
            .api
            .clone()
            .http_routes()
            .route("/diagnostics", get(diagnostics).with_state(self.clone()))
            .route_layer(restricted);
        let guarded = middleware::from_fn_with_state(self.guard, guard::admit);
        let reading = middleware::from_fn(read_after_refusal);
        let app = console.merge(app.merge(commands).layer(guarded));
        let app = app.layer(middleware::from_fn(console::hide_login_dialog));
        let handler = pages.before_routes(app.layer(reading).into());
        // Uses the same server as the public port, because axum's own waits forever for request
        // headers.
        let server = Server::builder()
            .accept_http1(true)
            .http2_max_header_list_size(HEADER_BYTES_MAX)
            // Without keepalives, the connection of a dead HTTP/2 client would stay open forever.
            .http2_keepalive_interval(Some(Duration::from_secs(30)));
        let stop = Box::pin(shutdown.token().cancelled_owned());
        listener.serve_handler(server, handler, stop).await
    }
}

/// The parameters of `/readyz`.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct ReadyQuery {
    /// Whether to also check that a rolling restart may continue. This is a parameter because an
    /// earlier release ignores it, but would refuse a new path.
    restart: bool,
}

/// Handles `/readyz`. A server is ready if it serves everything that it can serve. Damage does not
/// count: a load balancer that removed the server for one damaged collection would remove all other
/// collections too. Neither do problems that every server has, or all servers would be removed.
///
/// A caller who may not see the status learns only whether the process is ready.
async fn ready(
    State(endpoints): State<Endpoints>,
    Query(query): Query<ReadyQuery>,
    Extension(visitor): Extension<Visitor>,
    page: Option<Extension<MaybePage>>,
) -> (StatusCode, String) {
    let (status, answer) = readiness(&endpoints, &query).await;
    if visitor.sees_status() && page.is_none() {
        return (status, answer);
    }
    let short = match status {
        StatusCode::OK => "ready\n",
        _ => "not ready\n",
    };
    (status, short.to_owned())
}

async fn readiness(endpoints: &Endpoints, query: &ReadyQuery) -> (StatusCode, String) {
    let readiness = *endpoints.readiness.borrow();
    let mut answer = readiness.answer().to_owned();
    if let Some(metadata_problem) = &*endpoints.metadata_problem.borrow() {
        answer += &format!("metadata: {metadata_problem}\n");
    }
    if let Some(why) = &*endpoints.starting.borrow() {
        answer += &format!("{why}\n");
    }
    if readiness != Readiness::Ready {
        return (StatusCode::SERVICE_UNAVAILABLE, answer);
    }
    let mut missing = endpoints.missing();
    if missing.is_empty()
        && query.restart
        && let Some(blockers) = endpoints.restart_blockers.get()
    {
        missing = blockers().await;
    }
    if !missing.is_empty() {
        let answer = format!("not ready: {}\n", missing.join("; "));
        return (StatusCode::SERVICE_UNAVAILABLE, answer);
    }
    let warnings = endpoints.warnings.get();
    let warnings = warnings.map_or_else(Vec::new, |lines| lines()).into_iter();
    let admin = endpoints.api.service.get().into_iter();
    let warnings = warnings.chain(admin.flat_map(|it| it.region.warnings()));
    let warnings = warnings.map(|line| format!("warning: {line}\n"));
    let damaged = endpoints.damaged().into_iter();
    let lines = warnings.chain(damaged.map(|line| format!("damaged: {line}\n")));
    (StatusCode::OK, answer + &lines.collect::<String>())
}

async fn metrics(
    State(endpoints): State<Endpoints>,
    Extension(visitor): Extension<Visitor>,
) -> String {
    let readiness = *endpoints.readiness.borrow();
    let is_ready = readiness == Readiness::Ready && endpoints.missing().is_empty();
    gauge!("holdfast_ready", "roles" => endpoints.roles.to_string())
        .set(f64::from(u8::from(is_ready)));
    gauge!("holdfast_build_info", "version" => endpoints.version).set(1.0);
    gauge!("holdfast_damaged_shards").set(endpoints.damaged().len() as f64);
    process_metrics::update();
    let mut text = endpoints.metrics.render();
    if let Visitor::User(user) = &visitor {
        text = process_metrics::only_databases(&text, |name| user.sees_database(name));
    }
    if let Some(admin) = endpoints.api.service.get() {
        let is_visible = |database: &str, name: &str| visitor.sees_collection(database, name);
        let usage = admin.reporter.store.space().usage().unwrap_or_default();
        let samples = admin
            .proxy
            .collection_samples(usage.collections, &is_visible);
        text += &process_metrics::described(&samples);
    }
    text
}

/// The parameters of `/status`.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct StatusQuery {
    /// Also counts the rows of all collections.
    rows: bool,
}

async fn status(
    State(endpoints): State<Endpoints>,
    Query(query): Query<StatusQuery>,
    Extension(visitor): Extension<Visitor>,
) -> Json<Report> {
    let report = match (endpoints.api.service.get(), endpoints.reporter.get()) {
        (Some(admin), _) if query.rows => admin.report_with_rows().await,
        (_, Some(reporter)) => reporter.clone().report().await,
        (_, None) => Report::default(),
    };
    Json(report.only(|database, name| visitor.sees_collection(database, name)))
}

/// `/diagnostics`: this process's part of a bug report. It is no administrative call, because a process that is
/// only a log-node, or can't finish its start, must answer too.
async fn diagnostics(
    State(endpoints): State<Endpoints>,
    Extension(visitor): Extension<Visitor>,
) -> Result<Json<Diagnostics>, (StatusCode, String)> {
    if !visitor.is_admin() && !matches!(visitor, Visitor::Operator) {
        return Err((
            StatusCode::FORBIDDEN,
            "the role admin is needed\n".to_owned(),
        ));
    }
    let metrics = metrics(State(endpoints.clone()), Extension(visitor)).await;
    Diagnostics::of_this_process(&endpoints.config, metrics)
        .map(Json)
        .map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}\n")))
}

async fn version(State(endpoints): State<Endpoints>) -> Json<serde_json::Value> {
    Json(serde_json::json!({
        "version": endpoints.version,
        "milvus_wire": holdfast_proxy::SERVER_VERSION,
    }))
}
