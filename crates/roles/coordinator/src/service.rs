//! The coordinator's components and its loops.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use holdfast_access::Access;
use holdfast_backup::OpenLocation;
use holdfast_index::GraphBuilder;
use holdfast_jobs::Executor;
use holdfast_meta::{Catalog, Channels, CollectionMeta};
use holdfast_node_api::{QueryNode, StreamNode, Worker, coordinator::CollectionName};
use holdfast_restore::RecoveryOptions;
use holdfast_runtime::{Clock, Hlc, MemoryBudget, Shutdown};
use holdfast_storage::{Manifest, Manifests, Store};
use holdfast_types::{Code, CollectionId, Failure, IndexId, SegmentId, ShardId, Timestamp};
use holdfast_wal::Wal;
use parking_lot::Mutex;

use crate::{
    auto_index::AutoIndex, compactions::Compactions, failures::Failures, index_backlog::Backlog,
    known_id, options::Options, restores, worklist::Worklist,
};

/// How long the reading of a manifest waits for an object store that is down.
const MANIFEST_WAIT: Duration = Duration::from_secs(1);

/// The components that a coordinator needs.
#[derive(Clone)]
pub struct Components {
    /// The catalog.
    pub catalog: Arc<Catalog>,
    /// The manifests of all shards.
    pub manifests: Arc<Manifests>,
    /// The object store.
    pub store: Arc<Store>,
    /// The logs, which the recovery window reads.
    pub wal: Arc<dyn Wal>,
    /// The stream-nodes, as one service.
    pub streams: Arc<dyn StreamNode>,
    /// The query-nodes, as one service.
    pub queries: Arc<dyn QueryNode>,
    /// The workers, as one service.
    pub worker: Arc<dyn Worker>,
    /// Counts the workers that take jobs.
    pub workers: Arc<dyn Fn() -> usize + Send + Sync>,
    /// The memory budget of this process. That of the workers is assumed to be the same.
    pub budget: Arc<MemoryBudget>,
    /// What builds graphs on the workers.
    pub graph_builder: GraphBuilder,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The channels among which shards are distributed; at least one.
    pub channels: Channels,
    /// Opens backup locations.
    pub locations: Arc<dyn OpenLocation>,
    /// Users and roles, for backups.
    pub access: Arc<Access>,
    /// The version of this program.
    pub release: String,
    /// How far back collections can be restored.
    pub recovery: RecoveryOptions,
}

/// The coordinator: answers DDL calls, and schedules jobs.
pub struct CoordinatorService {
    pub(crate) parts: Components,
    pub(crate) options: Options,
    pub(crate) hlc: Arc<Hlc>,
    /// Held while the load state in the catalog and on the query-nodes changes. Otherwise a load
    /// that is retried after a failure could overtake a release.
    pub(crate) load_lock: tokio::sync::Mutex<()>,
    /// Allows only one clean-up of a dropped collection at a time.
    pub(crate) cleanup_lock: tokio::sync::Mutex<()>,
    /// The collections that may have indexes to build.
    pub(crate) index_work: Worklist,
    /// The collections that may have segments to merge.
    pub(crate) merge_work: Worklist,
    /// The collections that may have unfinished work.
    pub(crate) reconcile_work: Worklist,
    pub(crate) index_failures: Mutex<Failures<(SegmentId, IndexId)>>,
    pub(crate) merge_failures: Mutex<Failures<(CollectionId, SegmentId)>>,
    pub(crate) fold_failures: Mutex<Failures<ShardId>>,
    /// The shards whose delete logs are folded next, because a client has asked for a compaction.
    pub(crate) requested_folds: Mutex<HashSet<ShardId>>,
    pub(crate) compactions: Mutex<Compactions>,
    pub(crate) auto_index: Mutex<AutoIndex>,
    /// The collections whose shards are refined.
    pub(crate) searched: Mutex<crate::refinement::Searched>,
    /// The collections whose graphs or IVF lists are not all built.
    pub(crate) index_backlogs: Mutex<HashMap<CollectionId, Backlog>>,
    /// For collections that lose rows quickly, the timestamp of the last delete that was folded.
    pub(crate) churn: Mutex<HashMap<CollectionId, Timestamp>>,
    /// The time of the definition after which each collection was [flushed](Self::flush_earlier_updates).
    pub(crate) flushed_definitions: Mutex<HashMap<CollectionId, Timestamp>>,
    /// Backups, restores and the recovery window.
    pub restore: holdfast_restore::Services,
}

impl CoordinatorService {
    /// Creates a coordinator that answers calls. What the last one left undone is finished by
    /// [`Self::run`], or earlier by [`Self::reconcile`].
    ///
    /// # Errors
    /// `InvalidArgument` for invalid settings, and if there is no channel.
    pub async fn open(options: Options, parts: Components) -> Result<Arc<Self>, Failure> {
        options
            .validate()
            .map_err(|problem| Failure::invalid(problem).within("coordinator"))?;
        if parts.channels.count() == 0 {
            return Err(Failure::invalid("coordinator: there is no channel"));
        }
        let hlc = Arc::new(Hlc::new(Arc::clone(&parts.clock)));
        // Timestamps of DDL continue after the newest one, even if the clock went back.
        for meta in parts.catalog.snapshot().collections() {
            hlc.observe(meta.updated);
        }
        hlc.observe(parts.catalog.snapshot().last_change());
        let min = options.retry_min;
        let max = options.retry_max;
        let service = Arc::new_cyclic(|this| Self {
            restore: restores::services(&options, &parts, &hlc, this.clone()),
            hlc,
            load_lock: tokio::sync::Mutex::default(),
            cleanup_lock: tokio::sync::Mutex::default(),
            index_work: Worklist::new(),
            merge_work: Worklist::new(),
            reconcile_work: Worklist::new(),
            index_failures: Mutex::new(Failures::new(min, max)),
            merge_failures: Mutex::new(Failures::new(min, max)),
            requested_folds: Mutex::default(),
            fold_failures: Mutex::new(Failures::new(min, max)),
            compactions: Mutex::default(),
            auto_index: Mutex::default(),
            searched: Mutex::default(),
            index_backlogs: Mutex::default(),
            churn: Mutex::default(),
            flushed_definitions: Mutex::default(),
            parts,
            options,
        });
        service.reconcile_work.wake();
        Ok(service)
    }

    /// Schedules index builds and merges, finishes undone work, deletes unreachable objects, and
    /// runs jobs other than imports, until `shutdown`.
    ///
    /// A running build or merge is then abandoned. It has either committed, or left only objects
    /// that no manifest names. Jobs resume under the next coordinator.
    pub async fn run(self: Arc<Self>, shutdown: Shutdown) {
        Box::pin(self.run_with(Vec::new(), shutdown)).await;
    }

    /// Like [`Self::run`], and also runs the jobs whose work these executors do.
    pub async fn run_with(
        self: Arc<Self>,
        mut executors: Vec<Arc<dyn Executor>>,
        shutdown: Shutdown,
    ) {
        executors.push(Arc::clone(&self) as Arc<dyn Executor>);
        executors.extend(self.restore.executors());
        let stop = shutdown.token();
        tokio::join!(
            self.build_indexes(&shutdown),
            self.merge_segments(&shutdown),
            self.run_reconciliation(&shutdown),
            self.delete_unreachable_objects(&shutdown),
            self.restore.run(&shutdown),
            self.follow_manifests(&shutdown),
            stop.run_until_cancelled(self.follow_terms()),
            stop.run_until_cancelled(self.forget_receipts()),
            stop.run_until_cancelled(self.parts.access.bind_grants(&self.parts.catalog)),
            self.run_jobs_while_primary(&executors, &shutdown),
            stop.run_until_cancelled(holdfast_jobs::fail_stranded(
                &self.parts.catalog,
                &self.parts.clock,
                &executors
            )),
        );
    }

    /// The active collection of this name or alias.
    pub(crate) fn resolve(&self, name: &CollectionName) -> Result<Arc<CollectionMeta>, Failure> {
        let snapshot = self.parts.catalog.snapshot();
        let meta = snapshot.resolve(&name.database, &name.collection)?;
        known_id::check(meta.id.0, Code::CollectionNotFound)?;
        Ok(Arc::clone(meta))
    }

    /// The newest manifest of every shard that has one.
    pub(crate) async fn manifests_of(
        &self,
        meta: &CollectionMeta,
    ) -> Result<Vec<Arc<Manifest>>, Failure> {
        let mut found = Vec::with_capacity(meta.shards.len());
        for shard in meta.shard_ids() {
            found.extend(self.manifest(shard).await?);
        }
        Ok(found)
    }

    pub(crate) async fn manifest(&self, shard: ShardId) -> Result<Option<Arc<Manifest>>, Failure> {
        let reading = Box::pin(self.parts.manifests.current(shard));
        let current = self.parts.store.unless_down(MANIFEST_WAIT, reading).await;
        current.map_err(Failure::from)
    }

    /// Announces that segments of a collection have changed, so there may be work.
    pub(crate) fn announce_segments(&self, collection: CollectionId) {
        self.index_work.announce(collection);
        self.merge_work.announce(collection);
    }

    pub(crate) async fn timestamp(&self) -> Result<Timestamp, Failure> {
        Ok(self.hlc.now())
    }

    /// The wall clock as a timestamp, to compute ages.
    pub(crate) fn wall_clock(&self) -> Timestamp {
        Timestamp::from_unix_ms(self.parts.clock.unix_ms())
    }
}

// Each call is answered by the method with its name, in the module of its subject.
holdfast_node_api::impl_coordinator!(CoordinatorService);
