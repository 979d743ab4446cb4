//! Starts a query-node, and answers the calls that load, release and describe collections.

use std::{
    collections::HashSet,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use async_trait::async_trait;
use holdfast_meta::{Catalog, CollectionMeta, IndexMeta};
use holdfast_node_api::{
    QueryNode, Topology,
    near_segments::SegmentRanking,
    query_node::{DamagedObject, LoadProgress, LoadedSegment},
    read::NodeSearch,
    replica::{ListSegmentsRequest, ReplicaHits, ReplicaInfo, ReplicaSearch, SegmentList},
};
use holdfast_runtime::{Clock, CpuPool, MemoryBudget, Shutdown};
use holdfast_scan::{GRAPH_ROWS_MIN, INDEX_ROWS_MIN, is_replaced_by_scans};
use holdfast_storage::{Manifests, SegmentEntry, Store};
use holdfast_types::{
    ChannelId, Code, CollectionId, Failure, FieldId, ManifestVersion, Namespace, SegmentId,
    ShardId, Timestamp,
};
use holdfast_wal::Wal;

use crate::{
    assignment::Membership,
    node::Node,
    options::Options,
    prewarm_namespace::Task,
    shard::{Phase, ServedShard},
    view::Extent,
};

/// What a query-node is built from.
#[derive(Clone)]
pub struct Components {
    /// The catalog of collections.
    pub catalog: Arc<Catalog>,
    /// The logs that this node follows.
    pub wal: Arc<dyn Wal>,
    /// Holds segment files.
    pub store: Arc<Store>,
    /// The manifests, which list the segments of each shard.
    pub manifests: Arc<Manifests>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The CPU pool.
    pub pool: Arc<CpuPool>,
    /// The memory budget.
    pub budget: Arc<MemoryBudget>,
    /// The coordinator's setting `index_rows_min`, which decides whether a small segment gets a graph.
    pub index_rows_min: Option<u64>,
}

/// The query-node role.
pub struct QueryNodeService(pub(crate) Arc<Node>);

impl QueryNodeService {
    /// Creates a server's only query-node. It serves nothing until it is told to
    /// [load](QueryNode::load).
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn new(options: Options, components: Components, shutdown: Shutdown) -> Self {
        let seen = components.catalog.snapshot();
        let node = Arc::new(Node::new(options, components, None, shutdown));
        let changes = Arc::clone(&node).follow_changes(seen);
        node.shutdown.spawn(changes);
        Self(node)
    }

    /// One query-node of several. It serves the collections that are loaded according to the
    /// catalog, and keeps the segments open that are assigned to it. Other segments are opened when
    /// they are needed. A call to load or release only makes it check the catalog at once.
    #[must_use]
    pub fn join(
        options: Options,
        components: Components,
        membership: Membership,
        shutdown: &Shutdown,
    ) -> Self {
        let node = Arc::new(Node::new(
            options,
            components,
            Some(membership),
            shutdown.clone(),
        ));
        // Do this before any call, so that no caller is told that a loaded collection is not
        // loaded.
        let seen = node.serve_loaded();
        node.startup.track(node.all_shards().into_iter());
        shutdown.spawn(Arc::clone(&node).follow_changes(seen));
        Self(node)
    }

    /// What this node still has to open, or to read of logs, before it can answer for the
    /// collections that were loaded when it started. `None` forever once that is done. A log that
    /// can't be read does not delay this indefinitely.
    #[must_use]
    pub fn startup_work_left(&self) -> Option<String> {
        self.0.startup_work_left()
    }

    /// Whether a collection is loaded, but closed until its next read.
    #[must_use]
    pub fn is_idle(&self, collection: CollectionId) -> bool {
        self.0.is_idle(collection)
    }

    /// Searches of a collection that this node took part in, in about the last minute.
    #[must_use]
    pub fn recent_searches(&self, collection: CollectionId) -> u64 {
        let now = self.0.components.clock.monotonic();
        self.0
            .first_shard(collection)
            .map_or(0, |shard| shard.searches.lock().total(now))
    }

    /// The logs that could not be read when this node started, so that it continued without them.
    #[must_use]
    pub fn unreadable_logs(&self) -> Vec<ChannelId> {
        self.0.unreadable_logs()
    }

    /// The shards that should be served and can't be, because a file is damaged or missing.
    #[must_use]
    pub fn damaged(&self) -> Vec<(ShardId, Failure)> {
        let failed = self.0.failed().into_iter();
        failed
            .filter(|(_, failure)| failure.code == Code::Corrupt)
            .map(|(shard, failure)| (shard, failure.within(format_args!("shard {shard}"))))
            .collect()
    }
}

impl Node {
    pub(crate) fn first_shard(&self, collection: CollectionId) -> Option<Arc<ServedShard>> {
        self.shards(collection).ok()?.first().cloned()
    }
}

impl Topology for QueryNodeService {}

#[async_trait]
impl QueryNode for QueryNodeService {
    async fn load(&self, collection: CollectionId) -> Result<(), Failure> {
        if self.0.membership.is_some() {
            self.0.serve_if_loaded(collection);
        } else {
            self.0.start_serving(&*self.0.meta(collection)?);
        }
        Ok(())
    }

    async fn release(&self, collection: CollectionId) -> Result<(), Failure> {
        if self.0.membership.is_some() {
            self.0.serve_if_loaded(collection);
        } else {
            self.0.stop_serving(collection);
        }
        Ok(())
    }

    async fn repair_from_cache(&self, object: &DamagedObject) -> Result<bool, Failure> {
        self.0
            .components
            .store
            .repair_from_cache(&object.try_into()?)
            .await
    }

    async fn reopen(&self, object: &DamagedObject) -> Result<(), Failure> {
        self.0.components.store.invalidate_maps(&object.try_into()?);
        Ok(())
    }

    async fn progress(&self, collection: CollectionId) -> Result<LoadProgress, Failure> {
        let meta = self.0.meta(collection)?;
        if self.0.is_idle(collection) {
            return Ok(LoadProgress {
                loaded: 1,
                total: 1,
            });
        }
        let mut progress = LoadProgress {
            loaded: 0,
            total: 0,
        };
        for shard in &self.0.shards(collection)? {
            if let Some(failure) = shard.failure() {
                return Err(failure);
            }
            // Each shard counts as one more item, so that a collection without segments shows
            // progress too.
            progress.total += 1;
            let Some(view) = shard.newest() else { continue };
            progress.loaded += usize::from(shard.applied.has_caught_up());
            let wanted = self.0.wanted(shard, &view, &meta);
            if let Some(wanted) = wanted.filter(|wanted| wanted.policy.is_sync) {
                let LoadProgress { loaded, total } = wanted.progress(shard, &view);
                progress.loaded += loaded;
                progress.total += total;
            }
        }
        Ok(progress)
    }

    async fn prewarm(
        &self,
        collection: CollectionId,
        fields: &[FieldId],
        until: Timestamp,
        namespace: Option<Namespace>,
    ) -> Result<LoadProgress, Failure> {
        if let Some(namespace) = namespace {
            return self.0.prewarm_namespace(Task {
                collection,
                namespace,
                fields: fields.to_vec(),
                until,
            });
        }
        let meta = self.0.meta(collection)?;
        let mut loaded = 0;
        let mut total = 0;
        for shard in &self.0.shards_to_read(collection)? {
            if let Phase::Failed(failure) = &*shard.phase.borrow() {
                return Err(failure.clone());
            }
            let progress = self.0.prewarm(shard, &meta, fields, until.unix_ms())?;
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
        let shards = self.0.shards_to_read(collection)?;
        if shards.len() != at_least.len() {
            return Err(Failure::invalid(format!(
                "{} versions for {} shards",
                at_least.len(),
                shards.len()
            )));
        }
        let mut versions = Vec::with_capacity(shards.len());
        for (shard, wanted) in shards.iter().zip(at_least) {
            versions.push(self.0.wait_for_version(shard, *wanted).await?);
        }
        Ok(versions)
    }

    async fn describe_replica(&self) -> Result<ReplicaInfo, Failure> {
        let threads = u32::try_from(self.0.components.pool.threads()).unwrap_or(u32::MAX);
        Ok(ReplicaInfo { threads })
    }

    async fn list_segments(&self, request: &ListSegmentsRequest) -> Result<SegmentList, Failure> {
        self.0.list_segments(request).await
    }

    async fn rank_segments(&self, search: NodeSearch) -> Result<SegmentRanking, Failure> {
        let reading = self.0.read_for(&search).await?;
        self.0.rank(&reading, &search.spec).await
    }

    async fn search_replica(&self, request: ReplicaSearch) -> Result<ReplicaHits, Failure> {
        self.search_alone(request).await
    }

    async fn searched_queries(&self, collection: CollectionId) -> Result<u64, Failure> {
        let shard = self.0.first_shard(collection);
        Ok(shard.map_or(0, |it| it.searched_queries.load(Relaxed)))
    }

    async fn segments(&self, collection: CollectionId) -> Result<Vec<LoadedSegment>, Failure> {
        let meta = self.0.meta(collection)?;
        let nodes: Vec<String> = self
            .0
            .membership
            .iter()
            .map(|p| p.me.node.to_string())
            .collect();
        let assignment = self.0.assignment(&meta);
        let was_idle = self.0.is_idle(collection);
        let shards = if was_idle {
            self.0.shards_to_read(collection)?
        } else {
            self.0.shards(collection)?
        };
        for shard in shards.iter().filter(|_| was_idle) {
            self.0.wait_for_version(shard, ManifestVersion(0)).await?;
        }
        let is_assigned = assignment.predicate();
        let mut loaded = Vec::new();
        for shard in shards {
            let Some(view) = shard.newest() else { continue };
            let open = shard.open();
            // Segments that are loaded on demand answer as well. Others are listed once a load
            // would not wait for them any more.
            let wanted = self.0.wanted(&shard, &view, &meta);
            let wanted = wanted.filter(|wanted| wanted.policy.is_sync && !was_idle);
            let awaited = wanted.iter().flat_map(|wanted| &wanted.entries);
            let awaited: HashSet<SegmentId> = awaited.map(|entry| entry.id).collect();
            let entries = view.entries().iter().filter(|e| e.retired_at.is_none());
            let entries = entries.filter(|e| {
                open.contains_key(&e.id) || (is_assigned(e.id) && !awaited.contains(&e.id))
            });
            loaded.extend(entries.map(|entry| LoadedSegment {
                id: entry.id,
                partition: entry.partition,
                shard: shard.id.index,
                rows: entry.rows,
                bytes: open.get(&entry.id).map_or(0, |open| match open.extent {
                    Extent::Whole => entry.bytes,
                    Extent::Ranges { .. } => open.pinned_bytes(),
                }),
                indexes: index_names(&meta, entry, self.0.components.index_rows_min),
                nodes: nodes.clone(),
            }));
        }
        Ok(loaded)
    }
}

/// The names of the indexes that serve a segment: those of which it has a file, and graphs whose work
/// its 1-bit codes do. Programs wait for the name before they search.
fn index_names(meta: &CollectionMeta, entry: &SegmentEntry, rows_min: Option<u64>) -> Vec<String> {
    let has_file = |index: &IndexMeta| entry.indexes.iter().any(|it| it.index == index.id);
    let is_scanned = |index: &IndexMeta| {
        rows_min.is_none()
            && (INDEX_ROWS_MIN..GRAPH_ROWS_MIN).contains(&entry.rows)
            && is_replaced_by_scans(index, &meta.schema)
    };
    let serving = meta
        .indexes
        .iter()
        .filter(|it| has_file(it) || is_scanned(it));
    serving.map(|it| it.name.clone()).collect()
}
