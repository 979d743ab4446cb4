//! A point in time that satisfies a guarantee, and reads at it.

use std::sync::Arc;

use arrow_array::RecordBatch;
use holdfast_expr::Predicate;
use holdfast_meta::{CollectionMeta, collection_not_loaded};
use holdfast_node_api::{
    placement::SegmentFilter,
    read::{
        Guarantee, HitLists, NodeAggregate, NodeFetch, NodeQuery, NodeSearch, NodeSort, NodeTerms,
        PartialGroups, ReadPoint, ReadView, ShardView, SortedRows, TermStatistics,
    },
    replica::ReplicaSearch,
};
use holdfast_runtime::trace_context::child_span;
use holdfast_segment::{
    AggregateSpec, QuerySpec, RowRef, Rows, SearchSpec, SortKey, TermSpec, merge_rows,
};
use holdfast_types::{Code, Failure, FieldId, ManifestVersion, Namespace, PartitionId, Timestamp};
use tracing::Instrument;

use crate::{
    Proxy,
    read::{prefetch::Prefetch, protect::protect},
    timestamps,
    write::row_router,
};

/// A state of a collection that can be read any number of times.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub(crate) meta: Arc<CollectionMeta>,
    pub(crate) ts: Timestamp,
    pub(crate) read: ReadView,
    /// Whether the manifest versions have all rows, so that no node is asked for fresh ones.
    is_flushed: bool,
    pub(super) prefetch: Option<Arc<Prefetch>>,
}

/// The rows that a read covers. A collection with namespaces takes only the last two scopes.
#[derive(Clone, Debug)]
pub(crate) enum Scope {
    /// All partitions, loaded or not.
    Everywhere,
    /// All partitions that are loaded when the read begins.
    Loaded,
    /// These partitions.
    In(Arc<[PartitionId]>),
    /// One namespace. The view takes and returns the client's keys.
    Namespace(Namespace),
    /// All namespaces, to list them or to count their rows. The view has stored keys.
    AllNamespaces,
}

impl From<Option<Arc<[PartitionId]>>> for Scope {
    fn from(partitions: Option<Arc<[PartitionId]>>) -> Self {
        partitions.map_or(Self::Everywhere, Self::In)
    }
}

impl Scope {
    /// The scope of a request that names a namespace, these partitions, or neither.
    ///
    /// # Errors
    /// The collection, or one of the partitions, is not loaded.
    pub(crate) fn of(
        meta: &CollectionMeta,
        namespace: Option<Namespace>,
        partitions: Option<Arc<[PartitionId]>>,
        travel_timestamp: u64,
    ) -> Result<Self, Failure> {
        if let Some(namespace) = namespace {
            loaded(meta, None)?;
            return Ok(Self::Namespace(namespace));
        }
        let has_all = meta
            .load
            .as_ref()
            .is_some_and(|it| it.partitions.is_empty());
        Ok(match loaded(meta, partitions)? {
            Some(named) => Self::In(named),
            // A concurrent release must not hide rows from a read of the past.
            None if has_all && travel_timestamp != 0 => Self::Everywhere,
            None => Self::Loaded,
        })
    }

    /// The only namespace to read. No read sees all namespaces unless its scope says so.
    fn namespace(&self, meta: &CollectionMeta) -> Result<Option<Namespace>, Failure> {
        match self {
            Self::Namespace(namespace) => Ok(Some(namespace.clone())),
            Self::Everywhere | Self::Loaded | Self::In(_) if meta.schema.has_namespaces() => {
                Err(Failure::internal("a read is confined to no namespace"))
            }
            Self::Everywhere | Self::Loaded | Self::In(_) | Self::AllNamespaces => Ok(None),
        }
    }

    /// The partitions to read; `None` for all.
    fn partitions(
        self,
        proxy: &Proxy,
        meta: &CollectionMeta,
    ) -> Result<Option<Arc<[PartitionId]>>, Failure> {
        match self {
            Self::Everywhere | Self::Namespace(_) | Self::AllNamespaces => Ok(None),
            Self::In(partitions) => Ok(Some(partitions)),
            Self::Loaded => {
                let snapshot = proxy.snapshot();
                let load = snapshot.collection(meta.id).and_then(|m| m.load.as_ref());
                let load = load.ok_or_else(|| collection_not_loaded(&meta.name))?;
                let some = !load.partitions.is_empty();
                Ok(some.then(|| load.partitions.as_slice().into()))
            }
        }
    }
}

/// Checks that the collection is loaded, and the partitions if any are given. Returns the
/// partitions.
pub(crate) fn loaded(
    meta: &CollectionMeta,
    partitions: Option<Arc<[PartitionId]>>,
) -> Result<Option<Arc<[PartitionId]>>, Failure> {
    let load = meta.load.as_ref();
    let load = load.ok_or_else(|| collection_not_loaded(&meta.name))?;
    let missing = partitions.iter().flat_map(|p| p.iter());
    match missing.copied().find(|p| !load.serves(*p)) {
        None => Ok(partitions),
        Some(missing) => {
            let name = meta.partition_by_id(missing).map_or("?", |p| &*p.name);
            Err(Failure::new(
                Code::PartitionNotLoaded,
                format!("partition not loaded[partition={name}]"),
            ))
        }
    }
}

/// Chooses a view that satisfies `guarantee`.
pub(crate) async fn choose(
    proxy: &Proxy,
    meta: &Arc<CollectionMeta>,
    scope: Scope,
    guarantee: Guarantee,
) -> Result<View, Failure> {
    let namespace = scope.namespace(meta)?;
    let only_shard = namespace
        .as_ref()
        .and_then(|it| meta.shard_of_namespace(it));
    let is_read = move |shard: u32| only_shard.is_none_or(|only| only == shard);
    if let Guarantee::Exactly(ts) = guarantee {
        Box::pin(protect(proxy, meta.id, ts)).await;
    }
    let point = read_point(proxy, meta, guarantee)
        .instrument(child_span("stream-node: read point"))
        .await?;
    // Resolve partitions after the read point, which may include rows in partitions that this
    // process had not heard of.
    let partitions = scope.partitions(proxy, meta)?;
    let oldest: Vec<ManifestVersion> = point.shards.iter().map(|s| s.oldest).collect();
    // Takes a moment if query-nodes have not noticed a flush yet.
    let served = tokio::time::timeout(
        proxy.options.read_wait_max,
        proxy
            .queries
            .versions(meta.id, &oldest)
            .instrument(child_span("query-node: versions")),
    )
    .await
    .map_err(|_| {
        Failure::new(
            Code::Unavailable,
            format!(
                "collection {}: newly flushed segments are not served yet; try again",
                meta.name
            ),
        )
    })?
    .map_err(|f| f.within(format_args!("collection {}", meta.name)))?;
    let is_flushed = std::iter::zip(&point.shards, &served)
        .filter(|(shard, _)| is_read(shard.shard))
        .all(|(shard, version)| shard.flushed_in.is_some_and(|from| from <= *version));
    let shards = point
        .shards
        .iter()
        .zip(served)
        .filter(|(p, _)| is_read(p.shard))
        .map(|(p, version)| ShardView {
            shard: p.shard,
            version,
            lsn: p.lsn,
        })
        .collect();
    Ok(View {
        meta: Arc::clone(meta),
        ts: point.ts,
        is_flushed,
        prefetch: None,
        read: ReadView {
            collection: meta.id,
            shards,
            partitions,
            allows_standby: false,
            namespace,
        },
    })
}

/// A point that satisfies `guarantee`. An owner refuses a timestamp that is ahead of its own and of
/// its clock, until it learns that another role has issued it.
pub(crate) async fn read_point(
    proxy: &Proxy,
    meta: &CollectionMeta,
    guarantee: Guarantee,
) -> Result<ReadPoint, Failure> {
    let ask = |guarantee| proxy.streams.read_point(meta.id.into(), guarantee);
    let refusal = match proxy.replicas.read_point(meta.id, guarantee).await {
        Err(failure) if failure.code == Code::InvalidArgument => failure,
        answer => return answer,
    };
    let (Guarantee::AtLeast(ts) | Guarantee::Exactly(ts)) = guarantee else {
        return Err(refusal);
    };
    if !Box::pin(timestamps::is_issued(proxy, ts)).await {
        return Err(refusal);
    }
    ask(Guarantee::Issued(ts)).await?;
    ask(guarantee).await
}

/// Counts how often a read starts over because its view is no longer served.
pub(crate) struct ViewRetries(u32);

impl ViewRetries {
    const TRIES: u32 = 10;

    pub(crate) fn new() -> Self {
        Self(0)
    }

    /// `Ok` if the read should start over with a new view.
    pub(crate) fn retry(&mut self, failure: Failure, guarantee: Guarantee) -> Result<(), Failure> {
        let may_help = match failure.code {
            Code::Conflict => true,
            // A new view has a later timestamp, unless the read asks for exactly this one.
            Code::SnapshotTooOld => !matches!(guarantee, Guarantee::Exactly(_)),
            _ => false,
        };
        if !may_help {
            return Err(failure);
        }
        self.0 += 1;
        if self.0 < Self::TRIES {
            return Ok(());
        }
        Err(Failure::new(
            Code::Unavailable,
            format!(
                "the segments changed {} times while they were read ({}); try again",
                self.0, failure.message
            ),
        ))
    }
}

/// Runs a read on a view that satisfies the guarantee. Starts over with a new view if that one is
/// no longer served.
///
/// This is a macro because the compiler can't prove that a closure that borrows both its view and
/// its surroundings is `Send`.
macro_rules! with_view {
    ($proxy:expr, $meta:expr, $partitions:expr, $guarantee:expr, |$view:ident| $read:expr) => {{
        let mut retries = $crate::read::view::ViewRetries::new();
        let scope = $crate::read::view::Scope::from($partitions.clone());
        loop {
            let explain = |failure| $crate::past::explain($proxy, $meta, failure);
            let view = $crate::read::view::choose($proxy, $meta, scope.clone(), $guarantee).await;
            let view = view.map_err(explain)?;
            let $view = &view;
            match $read.await {
                Err(failure) => {
                    retries.retry(explain(failure), $guarantee)?;
                    $proxy.forget_points($meta.id);
                }
                Ok(done) => break Ok::<_, holdfast_types::Failure>(done),
            }
        }
    }};
}
pub(crate) use with_view;

impl View {
    /// The best hits of each query vector, best first, in fresh and flushed rows; only in flushed
    /// ones with `ignore_growing`.
    pub(crate) async fn search(
        &self,
        proxy: &Proxy,
        spec: Arc<SearchSpec>,
        ignore_growing: bool,
    ) -> Result<HitLists, Failure> {
        let prefetch = self.prefetch.as_deref();
        let request = ReplicaSearch {
            search: NodeSearch {
                view: self.narrowed(spec.filter.as_deref())?,
                segment_filter: SegmentFilter::default(),
                spec,
            },
            with_fresh: !ignore_growing && !self.is_flushed,
            fields: prefetch.map(Prefetch::fields).unwrap_or_default(),
        };
        let found = proxy.replicas.search(request);
        let (hits, fields) = found.instrument(child_span("replica: search")).await?;
        if let Some((prefetch, fields)) = prefetch.zip(fields) {
            prefetch.keep(proxy, &hits, fields);
        }
        self.hits_for_client(proxy, hits).await
    }

    /// Matching rows in key order, one row per key.
    pub(crate) async fn query(
        &self,
        proxy: &Proxy,
        spec: QuerySpec,
        ignore_growing: bool,
    ) -> Result<Rows, Failure> {
        self.query_piece(proxy, spec, ignore_growing, None).await
    }

    /// Like [`Self::query`], but the result may be truncated when it reaches `bytes_max`.
    pub(crate) async fn query_piece(
        &self,
        proxy: &Proxy,
        spec: QuerySpec,
        ignore_growing: bool,
        bytes_max: Option<u64>,
    ) -> Result<Rows, Failure> {
        let request = NodeQuery {
            bytes_max,
            ..self.node_query(spec)?
        };
        let rows = self.query_nodes(proxy, request, ignore_growing).await?;
        self.rows_for_client(proxy, rows).await
    }

    async fn query_nodes(
        &self,
        proxy: &Proxy,
        request: NodeQuery,
        ignore_growing: bool,
    ) -> Result<Rows, Failure> {
        let limit = request.spec.limit;
        if ignore_growing || self.is_flushed {
            return proxy
                .queries
                .query(request)
                .instrument(child_span("query-node: query"))
                .await;
        }
        let (fresh, flushed) = tokio::try_join!(
            proxy
                .streams
                .query(request.clone())
                .instrument(child_span("stream-node: query")),
            proxy
                .queries
                .query(request)
                .instrument(child_span("query-node: query"))
        )?;
        let bytes = flushed.batch.get_array_memory_size() + fresh.batch.get_array_memory_size();
        proxy
            .pool
            .run_sized(bytes as u64, move || {
                merge_rows(vec![flushed, fresh], limit)
            })
            .await?
            .map_err(Failure::from)
    }

    /// Number of matching rows.
    pub(crate) async fn count(
        &self,
        proxy: &Proxy,
        spec: QuerySpec,
        ignore_growing: bool,
    ) -> Result<u64, Failure> {
        let request = self.node_query(spec)?;
        if ignore_growing || self.is_flushed {
            return proxy
                .queries
                .count(request)
                .instrument(child_span("query-node: count"))
                .await;
        }
        let (fresh, flushed) = tokio::try_join!(
            proxy
                .streams
                .count(request.clone())
                .instrument(child_span("stream-node: count")),
            proxy
                .queries
                .count(request)
                .instrument(child_span("query-node: count"))
        )?;
        Ok(fresh + flushed)
    }

    /// The first matching rows that each node has, in the order of `keys`.
    pub(crate) async fn sort(
        &self,
        proxy: &Proxy,
        spec: QuerySpec,
        keys: &Arc<[SortKey]>,
        ignore_growing: bool,
    ) -> Result<SortedRows, Failure> {
        let request = NodeSort {
            query: self.node_query(spec)?,
            keys: Arc::clone(keys),
        };
        let flushed = proxy.queries.sort(request.clone());
        let flushed = flushed.instrument(child_span("query-node: sort"));
        if ignore_growing || self.is_flushed {
            return flushed.await;
        }
        let fresh = proxy.streams.sort(request);
        let fresh = fresh.instrument(child_span("stream-node: sort"));
        let (fresh, mut rows) = tokio::try_join!(fresh, flushed)?;
        rows.extend(fresh);
        Ok(rows)
    }

    /// The groups of the matching rows that each node has, with their partial aggregates.
    pub(crate) async fn aggregate(
        &self,
        proxy: &Proxy,
        rows: QuerySpec,
        spec: &Arc<AggregateSpec>,
        ignore_growing: bool,
    ) -> Result<PartialGroups, Failure> {
        let request = NodeAggregate {
            query: self.node_query(rows)?,
            spec: Arc::clone(spec),
        };
        let flushed = proxy.queries.aggregate(request.clone());
        let flushed = flushed.instrument(child_span("query-node: aggregate"));
        if ignore_growing || self.is_flushed {
            return flushed.await;
        }
        let fresh = proxy.streams.aggregate(request);
        let fresh = fresh.instrument(child_span("stream-node: aggregate"));
        let (fresh, mut groups) = tokio::try_join!(fresh, flushed)?;
        groups.extend(fresh);
        Ok(groups)
    }

    /// Builds a query for the nodes without a limit on the size of its answer.
    fn node_query(&self, spec: QuerySpec) -> Result<NodeQuery, Failure> {
        Ok(NodeQuery {
            view: self.narrowed(spec.filter.as_deref())?,
            segment_filter: SegmentFilter::default(),
            spec: Arc::new(self.with_stored_keys(spec)),
            bytes_max: None,
        })
    }

    /// What a read with this filter covers: if it names values of the partition key, only their
    /// partitions.
    pub(super) fn narrowed(&self, filter: Option<&Predicate>) -> Result<ReadView, Failure> {
        let mut read = self.read.clone();
        if let Some(filter) = filter
            && let Some(mut passing) = row_router::partitions_passing(&self.meta, filter)?
        {
            if let Some(covered) = &read.partitions {
                passing.retain(|partition| covered.contains(partition));
            }
            read.partitions = Some(passing.into());
        }
        Ok(read)
    }

    /// The statistics of terms in all loaded partitions, whichever of them the view covers.
    pub(crate) async fn term_statistics(
        &self,
        proxy: &Proxy,
        spec: TermSpec,
    ) -> Result<TermStatistics, Failure> {
        let terms = NodeTerms {
            view: ReadView {
                partitions: Scope::Loaded.partitions(proxy, &self.meta)?,
                ..self.read.clone()
            },
            segment_filter: SegmentFilter::default(),
            spec: Arc::new(spec),
        };
        let flushed = proxy.queries.term_statistics(terms.clone());
        let flushed = flushed.instrument(child_span("query-node: term statistics"));
        if self.is_flushed {
            return flushed.await;
        }
        let fresh = proxy.streams.term_statistics(terms.clone());
        let fresh = fresh.instrument(child_span("stream-node: term statistics"));
        let (fresh, flushed) = tokio::try_join!(fresh, flushed)?;
        terms.add_up([fresh, flushed])
    }

    /// Fields of the rows of hits, in the order of `rows`.
    pub(crate) async fn fetch(
        &self,
        proxy: &Proxy,
        rows: &[RowRef],
        fields: &[FieldId],
    ) -> Result<RecordBatch, Failure> {
        if let Some(fetched) = self.prefetch.as_ref().and_then(|it| it.take(rows, fields)) {
            return Ok(fetched);
        }
        let request = NodeFetch {
            view: self.read.clone(),
            rows: rows.to_vec(),
            fields: fields.to_vec(),
            at: self.ts,
        };
        let from_streams = |part| {
            let fetched = proxy.streams.fetch(part);
            fetched.instrument(child_span("stream-node: fetch"))
        };
        let from_queries = |part| {
            let fetched = proxy.queries.fetch(part);
            fetched.instrument(child_span("query-node: fetch"))
        };
        request.split(from_streams, from_queries).await
    }
}
