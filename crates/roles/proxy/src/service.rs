//! The proxy and its components.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use holdfast_access::Gate;
use holdfast_admission::{
    Admission,
    audit::AuditLog,
    limits::{self, LimitOptions, Limiter},
};
use holdfast_crypto::Keys;
use holdfast_members::Members;
use holdfast_meta::{Catalog, CatalogSnapshot};
use holdfast_models::ModelServers;
use holdfast_node_api::{Coordinator, QueryNode, StreamNode, replica::Replicas};
use holdfast_row_files::Files;
use holdfast_runtime::{Clock, CpuPool, MemoryBudget, Reloadable, key_turns::KeyTurns};
use holdfast_types::{CollectionId, Timestamp};

use crate::{
    catch_up::GivenUp,
    collection_metrics::CollectionMetrics,
    forward::{Running, Sites},
    metrics::Calls,
    model_waits::ModelWaits,
    options::Options,
    read::{
        live_recall::LiveRecall, plan_cache::PlanCache, protect::ProtectedTimestamps,
        read_ahead::ReadAhead,
    },
    server::PublicServer,
    slow::SlowLog,
};

/// The dependencies of a [`Proxy`].
#[derive(Clone)]
pub struct Components {
    /// Name of this process in its cluster; empty for a standalone server.
    pub node: Arc<str>,
    /// Databases, collections and their schemas.
    pub catalog: Arc<Catalog>,
    /// Handles DDL, load, flush and compaction.
    pub coordinator: Arc<dyn Coordinator>,
    /// Handles writes, and reads of unflushed rows.
    pub streams: Arc<dyn StreamNode>,
    /// Handles reads of flushed rows.
    pub queries: Arc<dyn QueryNode>,
    /// Gives reads their points in time, and handles searches.
    pub replicas: Arc<dyn Replicas>,
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// The thread pool for CPU work.
    pub pool: Arc<CpuPool>,
    /// The memory budget.
    pub budget: Arc<MemoryBudget>,
    /// Users, roles, and whether clients must log in.
    pub gate: Arc<Gate>,
    /// The audit log.
    pub audit: AuditLog,
    /// Servers that rank texts, or turn them into vectors.
    pub models: Arc<ModelServers>,
    /// The files that may be imported.
    pub files: Files,
}

/// The proxy role, which serves the public API.
#[derive(Clone)]
pub struct Proxy {
    node: Arc<str>,
    pub(crate) options: Options,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) coordinator: Arc<dyn Coordinator>,
    pub(crate) streams: Arc<dyn StreamNode>,
    pub(crate) queries: Arc<dyn QueryNode>,
    pub(crate) replicas: Arc<dyn Replicas>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) pool: Arc<CpuPool>,
    pub(crate) budget: Arc<MemoryBudget>,
    /// Checks the login, privileges and limits of every call, including those of the public port's
    /// other services.
    pub admission: Admission,
    pub(crate) models: Arc<ModelServers>,
    pub(crate) model_waits: Arc<ModelWaits>,
    pub(crate) files: Files,
    /// The shortest recovery window that a user without the role `admin` may set.
    pub(crate) window_min: Duration,
    pub(crate) keys: Keys,
    /// `None` if no disk space is reserved.
    pub(crate) space: Option<crate::ReserveSpace>,
    /// Access to the other sites. `None` if calls are never forwarded.
    pub(crate) sites: Option<Arc<dyn Sites>>,
    pub(crate) running: Arc<Running>,
    pub(crate) given_up: Arc<GivenUp>,
    /// Keeps the writes that read their rows first from conflicting with each other.
    pub(crate) key_turns: Arc<KeyTurns>,
    /// Timestamps that iterators read at, page by page.
    pub(crate) protected: Arc<ProtectedTimestamps>,
    pub(crate) read_ahead: Arc<ReadAhead>,
    pub(crate) calls: Arc<Calls>,
    pub(crate) plans: Arc<PlanCache>,
    pub(crate) live_recall: Arc<LiveRecall>,
    pub(crate) slow: Arc<SlowLog>,
    pub(crate) collection_metrics: Arc<CollectionMetrics>,
    /// When this process was started.
    pub(crate) started: Timestamp,
    next_client: Arc<AtomicI64>,
    /// Identifies this process in the writes that it sends. Chosen at random.
    writer: u64,
    next_write: Arc<AtomicU64>,
}

impl Proxy {
    /// A proxy over these components.
    #[must_use]
    pub fn new(options: Options, parts: Components) -> Self {
        let Components {
            node,
            catalog,
            coordinator,
            streams,
            queries,
            replicas,
            clock,
            pool,
            budget,
            gate,
            audit,
            models,
            files,
        } = parts;
        let measured = limits::Components {
            catalog: Arc::clone(&catalog),
            coordinator: Arc::clone(&coordinator),
            streams: Arc::clone(&streams),
            clock: Arc::clone(&clock),
        };
        let limiter = Limiter::new(measured, Reloadable::default(), None);
        let first = i64::try_from(clock.unix_ms()).unwrap_or(1) << 18;
        Self {
            collection_metrics: Arc::new(CollectionMetrics::new(options.metrics_collections_max)),
            started: Timestamp::from_unix_ms(clock.unix_ms()),
            node,
            options,
            catalog,
            coordinator,
            streams,
            queries,
            replicas,
            clock,
            pool,
            budget,
            admission: Admission {
                entrance: holdfast_admission::Entrance { gate, audit },
                limiter,
            },
            models,
            files,
            window_min: Duration::ZERO,
            keys: Keys::default(),
            space: None,
            sites: None,
            key_turns: Arc::default(),
            running: Arc::default(),
            given_up: Arc::default(),
            model_waits: Arc::default(),
            protected: Arc::default(),
            read_ahead: Arc::default(),
            calls: Arc::default(),
            plans: Arc::default(),
            live_recall: Arc::default(),
            slow: Arc::default(),
            next_client: Arc::new(AtomicI64::new(first)),
            writer: uuid::Uuid::new_v4().as_u64_pair().0,
            next_write: Arc::new(AtomicU64::new(0)),
        }
    }

    /// Sets the default limits. The proxies among `members` share each rate.
    #[must_use]
    pub fn with_limits(mut self, options: Reloadable<LimitOptions>, members: Members) -> Self {
        let measured = limits::Components {
            catalog: Arc::clone(&self.catalog),
            coordinator: Arc::clone(&self.coordinator),
            streams: Arc::clone(&self.streams),
            clock: Arc::clone(&self.clock),
        };
        self.admission.limiter = Limiter::new(measured, options, Some(members));
        self
    }

    /// Sets how far users without the role `admin` may shorten a recovery window.
    #[must_use]
    pub fn with_window_min(self, window_min: Duration) -> Self {
        Self { window_min, ..self }
    }

    /// Sets the keys that encrypt and decrypt the failure reasons of imports into encrypted
    /// databases.
    #[must_use]
    pub fn with_keys(self, keys: Keys) -> Self {
        Self { keys, ..self }
    }

    /// Sets how imports and changes of model reserve disk space.
    #[must_use]
    pub fn with_space(self, reserve: crate::ReserveSpace) -> Self {
        let space = Some(reserve);
        Self { space, ..self }
    }

    /// Makes the next read of a collection see all that was written until now, through any process.
    pub fn forget_points(&self, collection: CollectionId) {
        self.replicas.forget_points(collection);
    }

    /// The public service, with its limits on messages and memory.
    #[must_use]
    pub fn into_server(self) -> PublicServer {
        PublicServer::new(self)
    }

    /// The settings.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// The thread pool for CPU work.
    #[must_use]
    pub fn pool(&self) -> &Arc<CpuPool> {
        &self.pool
    }

    /// The memory budget.
    #[must_use]
    pub fn budget(&self) -> &Arc<MemoryBudget> {
        &self.budget
    }

    /// Name of this process in its cluster; empty for a standalone server.
    pub(crate) fn node(&self) -> &str {
        &self.node
    }

    /// Whether there may be other proxies, and catalogs that are ahead of this process's.
    pub(crate) fn is_in_cluster(&self) -> bool {
        !self.node.is_empty()
    }

    /// The deployment mode that clients see: `STANDALONE` or `DISTRIBUTED`.
    pub(crate) fn deploy_mode(&self) -> &'static str {
        if self.node.is_empty() {
            "STANDALONE"
        } else {
            "DISTRIBUTED"
        }
    }

    /// The current databases, collections and schemas.
    pub(crate) fn snapshot(&self) -> Arc<CatalogSnapshot> {
        self.catalog.snapshot()
    }

    /// Returns a new request id, with which a write can be retried safely.
    pub(crate) fn next_request(&self) -> (u64, u64) {
        (self.writer, self.next_write.fetch_add(1, Ordering::Relaxed))
    }

    /// A number that no other connection of this proxy has.
    pub(crate) fn client_id(&self) -> i64 {
        self.next_client.fetch_add(1, Ordering::Relaxed)
    }
}
