//! The calls of other roles.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use arrow_array::RecordBatch;
use async_trait::async_trait;
use futures::future::try_join_all;
use holdfast_meta::{Catalog, CollectionMeta};
use holdfast_node_api::{
    QueryNode, Reader, Topology,
    placement::SegmentFilter,
    query_node::{DamagedObject, LoadProgress, LoadedSegment},
    read::{
        HitLists, NodeAggregate, NodeFetch, NodeQuery, NodeSearch, NodeSort, NodeTerms,
        PartialGroups, ReadView, RowSet, ShardView, SortedRows, TermStatistics,
    },
    replica::{ListSegmentsRequest, ReplicaHits, ReplicaInfo, ReplicaSearch, SegmentList},
};
use holdfast_runtime::{Clock, CpuPool, MemoryBudget, Shutdown};
use holdfast_scan::Summarizer;
use holdfast_segment::{Groups, QuerySpec, RowRef, SearchSpec, Summary, TermSpec, TopRows};
use holdfast_storage::{Manifests, Store};
use holdfast_types::{
    ChannelId, Code, CollectionId, Failure, FieldId, Lsn, ManifestVersion, PartitionId, SegmentId,
    ShardId, Timestamp, TtlCutoff,
};
use holdfast_wal::Wal;
use metrics::counter;
use tokio::time::timeout;

use crate::{
    assignment::Membership,
    node::Node,
    opening::Purpose,
    options::Options,
    reading::{Part, Reading},
    shard::{Phase, ServedShard},
    view::{Extent, OpenSegment, View},
};

/// A read that waits longer than this is reported in the log.
const LOG_AFTER: Duration = Duration::from_secs(3);

/// What a query-node is built from.
#[derive(Clone)]
pub struct Components {
    /// Knows the collections.
    pub catalog: Arc<Catalog>,
    /// The logs that this node follows.
    pub wal: Arc<dyn Wal>,
    /// Holds segment files.
    pub store: Arc<Store>,
    /// List the segments of each shard.
    pub manifests: Arc<Manifests>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The CPU pool.
    pub pool: Arc<CpuPool>,
    /// Limits memory.
    pub budget: Arc<MemoryBudget>,
}

/// The query-node role.
pub struct QueryNodeService(pub(crate) Arc<Node>);

impl QueryNodeService {
    /// The only query-node. It serves what it is told to [load](QueryNode::load), and nothing at
    /// first.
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
    fn first_shard(&self, collection: CollectionId) -> Option<Arc<ServedShard>> {
        self.shards(collection).ok()?.first().cloned()
    }

    /// Waits until the shard serves this version or a later one, or fails. Returns the newest
    /// version.
    async fn wait_for_version(
        &self,
        shard: &ServedShard,
        at_least: ManifestVersion,
    ) -> Result<ManifestVersion, Failure> {
        let newest = || shard.newest().map_or(ManifestVersion(0), |v| v.version);
        let mut phase = shard.phase.subscribe();
        // `phase` is sent again with every new version.
        let ready = async {
            let ready = phase.wait_for(|p| match p {
                Phase::Loading => false,
                Phase::Failed(_) => true,
                Phase::Serving => newest() >= at_least,
            });
            ready.await.map(|phase| phase.clone())
        };
        let ready = self.with_timeout(ready, || {
            let is_loading = matches!(*shard.phase.borrow(), Phase::Loading);
            match is_loading {
                true => format!("shard {} is still being loaded", shard.id),
                false => format!(
                    "newly flushed segments are not served yet: shard {} is at manifest version \
                     {}, and {at_least} is needed",
                    shard.id,
                    newest()
                ),
            }
        });
        match ready.await? {
            Ok(phase) => match phase {
                Phase::Failed(failure) => Err(failure),
                Phase::Loading | Phase::Serving => Ok(newest()),
            },
            Err(_) => Err(Failure::new(
                Code::CollectionNotLoaded,
                "collection not loaded: it was released",
            )),
        }
    }

    async fn wait_for_log(&self, shard: &ServedShard, lsn: Lsn) -> Result<(), Failure> {
        let reached = self.with_timeout(shard.applied.wait_for(lsn), || {
            let applied = shard.applied.upto().unwrap_or(Lsn(0));
            format!(
                "shard {}: the read needs the deletes up to record {lsn} of the log, and they are \
                 applied up to {applied}",
                shard.id
            )
        });
        reached.await
    }

    /// Waits for at most the time that a read may take. Long before that a line is logged, because
    /// the client may give up earlier.
    async fn with_timeout<T>(
        &self,
        wait: impl Future<Output = T>,
        what: impl Fn() -> String,
    ) -> Result<T, Failure> {
        let mut wait = std::pin::pin!(wait);
        let soon = LOG_AFTER.min(self.options.wait_max);
        if let Ok(done) = timeout(soon, &mut wait).await {
            return Ok(done);
        }
        if self.may_log_waiting() {
            tracing::warn!("a read has waited for {soon:?}: {}", what());
        }
        let done = timeout(self.options.wait_max.saturating_sub(soon), wait).await;
        done.map_err(|_| {
            let what = what();
            Failure::new(Code::Unavailable, format!("{what}; try again"))
        })
    }

    /// What a read needs of a segment that is not open. `searched` is its vector field.
    fn extent_of_read(&self, searched: Option<FieldId>) -> Extent {
        match self.loader.reads_by_ranges() {
            true => Extent::Ranges {
                columns: BTreeSet::new(),
                indexes: searched.into_iter().collect(),
            },
            false => Extent::Whole,
        }
    }

    /// The segments of a view that are in the requested share.
    async fn read(
        self: &Arc<Self>,
        view: &ReadView,
        share: &SegmentFilter,
        at: Timestamp,
        searched: Option<FieldId>,
    ) -> Result<Reading, Failure> {
        counter!("holdfast_query_node_reads_total").increment(1);
        let shards = self.shards_to_read(view.collection)?;
        let meta = self.meta(view.collection)?;
        let mut partitions: Vec<PartitionId> = match view.partitions.as_deref() {
            Some(partitions) => partitions.to_vec(),
            // The rows of a dropped partition disappear at once, whichever version is served.
            None => meta.partitions.iter().map(|p| p.id).collect(),
        };
        partitions.sort_unstable();
        let wanted = (share, &partitions[..]);
        let parts = view.shards.iter();
        let parts = parts.map(|requested| self.read_shard(&shards, &meta, requested, at, wanted));
        let parts = try_join_all(parts).await?;
        let extent = self.extent_of_read(searched);
        Ok(Reading::new(Arc::clone(self), meta, extent, parts))
    }

    async fn read_shard(
        &self,
        shards: &[Arc<ServedShard>],
        meta: &CollectionMeta,
        requested: &ShardView,
        at: Timestamp,
        (share, partitions): (&SegmentFilter, &[PartitionId]),
    ) -> Result<Part, Failure> {
        let (shard, view) = self.shard_view(shards, meta, requested).await?;
        view.check_read(at)?;
        let mut left = view.share(share, partitions);
        left.retain(|place| !view.entries()[*place].is_retired_by(at));
        Ok(Part {
            shard: Arc::clone(shard),
            view,
            left,
            truncated: shard.truncated_upto(at),
        })
    }

    /// A shard at the requested version, with the log applied as far as requested.
    async fn shard_view<'a>(
        &self,
        shards: &'a [Arc<ServedShard>],
        meta: &CollectionMeta,
        requested: &ShardView,
    ) -> Result<(&'a Arc<ServedShard>, Arc<View>), Failure> {
        let shard = shards.get(requested.shard as usize).ok_or_else(|| {
            Failure::invalid(format!(
                "shard {} is not in 0..{}",
                requested.shard,
                shards.len()
            ))
        })?;
        let is_ready =
            || !matches!(*shard.phase.borrow(), Phase::Loading) && shard.applied.has_caught_up();
        if self.membership.is_some() && !is_ready() {
            // Another node can answer now.
            return Err(Failure::new(
                Code::CollectionNotLoaded,
                format!(
                    "shard {} is still being loaded on this query node",
                    shard.id
                ),
            ));
        }
        self.wait_for_version(shard, ManifestVersion(0)).await?;
        let generation = shard.generation();
        // Do this before taking the view: a view from before the log was lost is refused
        // afterwards.
        self.wait_for_log(shard, requested.lsn).await?;
        let view = self
            .view(shard, generation, requested.version, meta)
            .await?;
        Ok((shard, view))
    }

    /// The segments that contain these rows, in any shard.
    async fn segments_of(
        self: &Arc<Self>,
        view: &ReadView,
        rows: &[RowRef],
        meta: &Arc<CollectionMeta>,
    ) -> Result<Vec<Arc<OpenSegment>>, Failure> {
        let shards = self.shards_to_read(view.collection)?;
        let wanted: HashSet<SegmentId> = rows.iter().map(|row| row.segment).collect();
        let (mut found, extent) = (Vec::new(), self.extent_of_read(None));
        for requested in view.shards.iter() {
            if found.len() == wanted.len() {
                break;
            }
            let (shard, view) = self.shard_view(&shards, meta, requested).await?;
            let entries = view.entries().iter();
            let entries: Vec<_> = entries.filter(|e| wanted.contains(&e.id)).collect();
            let opened = self.open_all(shard, &view, meta, &entries, &extent, Purpose::Read);
            found.extend(opened.await?);
        }
        Ok(found)
    }
}

fn later(ttl_before: Option<TtlCutoff>, truncated: Option<Timestamp>) -> Option<TtlCutoff> {
    let TtlCutoff { written, field } = ttl_before.unwrap_or_default();
    TtlCutoff::new(written.max(truncated), field)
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
    ) -> Result<LoadProgress, Failure> {
        let meta = self.0.meta(collection)?;
        let (mut loaded, mut total) = (0, 0);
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
        self.0.list_segments(request)
    }

    async fn search_replica(&self, request: ReplicaSearch) -> Result<ReplicaHits, Failure> {
        self.search_alone(request).await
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
        let shards = match was_idle {
            true => self.0.shards_to_read(collection)?,
            false => self.0.shards(collection)?,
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
            loaded.extend(entries.map(|entry| {
                LoadedSegment {
                    id: entry.id,
                    partition: entry.partition,
                    shard: shard.id.index,
                    rows: entry.rows,
                    bytes: open.get(&entry.id).map_or(0, |open| match open.extent {
                        Extent::Whole => entry.bytes,
                        Extent::Ranges { .. } => open.pinned_bytes(),
                    }),
                    indexes: entry
                        .indexes
                        .iter()
                        .filter_map(|i| meta.indexes.iter().find(|d| d.id == i.index))
                        .map(|d| d.name.clone())
                        .collect(),
                    nodes: nodes.clone(),
                }
            }));
        }
        Ok(loaded)
    }
}

impl QueryNodeService {
    /// What `result` makes of the summary of the rows that match a query.
    async fn summarize<T: Summary, R: Send + 'static>(
        &self,
        query: NodeQuery,
        summary: T,
        result: fn(T) -> R,
    ) -> Result<R, Failure> {
        let (view, share, spec) = (&query.view, &query.segment_filter, &query.spec);
        let (meta, components) = (self.0.meta(view.collection)?, &self.0.components);
        let mut total = Summarizer::new(summary, &meta.schema, &components.budget);
        let mut reading = self.0.read(view, share, spec.at, None).await?;
        while let Some((truncated, segments)) = reading.next().await? {
            let spec = Arc::new(QuerySpec {
                ttl_before: later(spec.ttl_before, truncated),
                ..QuerySpec::clone(spec)
            });
            total = total.with_rows(&components.pool, segments, &spec).await?;
        }
        total.finish(&components.pool, result).await
    }
}

#[async_trait]
impl Reader for QueryNodeService {
    async fn search(&self, search: NodeSearch) -> Result<HitLists, Failure> {
        let NodeSearch {
            view,
            segment_filter: share,
            spec,
        } = search;
        let mut found = Vec::new();
        let mut reading = self
            .0
            .read(&view, &share, spec.at, Some(spec.field))
            .await?;
        while let Some((truncated, segments)) = reading.next().await? {
            let spec = match truncated {
                None => Arc::clone(&spec),
                Some(_) => Arc::new(SearchSpec {
                    ttl_before: later(spec.ttl_before, truncated),
                    ..SearchSpec::clone(&spec)
                }),
            };
            self.0.calibrate_later(&segments, &spec);
            found.push(holdfast_scan::search(&self.0.components.pool, segments, &spec).await?);
        }
        if let Some(shard) = self.0.first_shard(view.collection) {
            shard
                .searches
                .lock()
                .add(self.0.components.clock.monotonic());
        }
        Ok(holdfast_segment::merge_hit_lists(found, &spec))
    }

    async fn query(&self, query: NodeQuery) -> Result<RowSet, Failure> {
        let NodeQuery {
            view,
            segment_filter: share,
            spec,
            bytes_max,
        } = query;
        let meta = self.0.meta(view.collection)?;
        let mut parts = Vec::new();
        let mut reading = self.0.read(&view, &share, spec.at, None).await?;
        while let Some((truncated, segments)) = reading.next().await? {
            let scan = holdfast_scan::Query {
                spec: Arc::new(QuerySpec {
                    ttl_before: later(spec.ttl_before, truncated),
                    ..QuerySpec::clone(&spec)
                }),
                schema: Arc::clone(&meta.schema),
                bytes_max,
                budget: Arc::clone(&self.0.components.budget),
            };
            parts.push(scan.run(&self.0.components.pool, segments).await?);
        }
        holdfast_segment::merge_rows(parts, spec.limit).map_err(Failure::from)
    }

    async fn count(&self, query: NodeQuery) -> Result<u64, Failure> {
        let NodeQuery {
            view,
            segment_filter: share,
            spec,
            bytes_max: _,
        } = query;
        let mut rows = 0;
        let mut reading = self.0.read(&view, &share, spec.at, None).await?;
        while let Some((truncated, segments)) = reading.next().await? {
            let spec = Arc::new(QuerySpec {
                ttl_before: later(spec.ttl_before, truncated),
                ..QuerySpec::clone(&spec)
            });
            rows += holdfast_scan::count(&self.0.components.pool, segments, &spec).await?;
        }
        Ok(rows)
    }

    async fn sort(&self, sort: NodeSort) -> Result<SortedRows, Failure> {
        let rows = TopRows::new(sort.keys, sort.query.spec.limit.unwrap_or(usize::MAX));
        self.summarize(sort.query, rows, TopRows::into_rows).await
    }

    async fn aggregate(&self, aggregate: NodeAggregate) -> Result<PartialGroups, Failure> {
        let NodeAggregate { query, spec } = aggregate;
        self.summarize(query, Groups::new(spec), Groups::into_groups)
            .await
    }

    async fn term_statistics(&self, terms: NodeTerms) -> Result<TermStatistics, Failure> {
        let mut parts = Vec::new();
        let (view, share) = (&terms.view, &terms.segment_filter);
        let (at, field) = (terms.spec.at, terms.spec.field);
        let mut reading = self.0.read(view, share, at, Some(field)).await?;
        while let Some((truncated, segments)) = reading.next().await? {
            let spec = Arc::new(TermSpec {
                ttl_before: later(terms.spec.ttl_before, truncated),
                ..TermSpec::clone(&terms.spec)
            });
            let pool = &self.0.components.pool;
            parts.push(holdfast_scan::term_statistics(pool, segments, &spec).await?);
        }
        terms.add_up(parts)
    }

    async fn fetch(&self, fetch: NodeFetch) -> Result<RecordBatch, Failure> {
        let NodeFetch { view, rows, fields } = fetch;
        let meta = self.0.meta(view.collection)?;
        let open = self.0.segments_of(&view, &rows, &meta).await?;
        let segments: HashMap<_, _> = open
            .iter()
            .map(|open| (open.entry.id, Arc::clone(&open.segment)))
            .collect();
        holdfast_scan::fetch(
            &self.0.components.pool,
            segments,
            rows,
            fields,
            Arc::clone(&meta.schema),
        )
        .await
    }
}
