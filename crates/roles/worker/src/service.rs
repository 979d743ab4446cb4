//! The calls of the coordinator.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use holdfast_meta::{Catalog, CollectionMeta, IndexKind, SegmentIndex};
use holdfast_node_api::{
    Worker,
    worker::{Compacted, CompactionJob, IndexJob, JobOutcome},
};
use holdfast_runtime::{Clock, CpuPool, MemoryBudget, MemoryKind, Reservation};
use holdfast_scan::CancelOnDrop;
use holdfast_segment::{GraphOptions, IndexBuild, MergeSource};
use holdfast_storage::{IndexEntry, Manifest, Manifests, NextManifest, Store, Uncommitted, paths};
use holdfast_types::{Code, CollectionId, Epoch, Failure, IndexId, SegmentId, ShardId, Timestamp};
use metrics::{counter, histogram};

use crate::{Options, kinds, memory, progress};

/// How long a job waits for memory before it is deferred.
const MEMORY_WAIT: Duration = Duration::from_secs(10);
/// The dependencies of a [`WorkerService`].
#[derive(Clone)]
pub struct Components {
    /// Collections and index definitions.
    pub catalog: Arc<Catalog>,
    /// Segment and index files.
    pub store: Arc<Store>,
    /// The shards' manifests.
    pub manifests: Arc<Manifests>,
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// The thread pool for CPU work.
    pub pool: Arc<CpuPool>,
    /// The memory budget.
    pub budget: Arc<MemoryBudget>,
    /// Part of the names of this worker's objects. Rises with every start of the process.
    pub epoch: Epoch,
}

/// Builds indexes and merges segments.
pub struct WorkerService {
    pub(crate) options: Options,
    pub(crate) parts: Components,
}

impl WorkerService {
    /// A worker over these components.
    #[must_use]
    pub fn new(options: Options, parts: Components) -> Self {
        Self { options, parts }
    }

    pub(crate) fn meta(&self, collection: CollectionId) -> Option<Arc<CollectionMeta>> {
        self.parts
            .catalog
            .snapshot()
            .collection(collection)
            .cloned()
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp::from_unix_ms(self.parts.clock.unix_ms())
    }

    /// Options for one build.
    pub(crate) fn graph_options(&self) -> GraphOptions {
        GraphOptions {
            builder: self.options.graph_builder,
            ..GraphOptions::default()
        }
    }

    pub(crate) async fn next_id(&self) -> Result<u64, Failure> {
        let id = self.parts.catalog.allocate_ids(1).await?;
        Ok(id.unsigned_abs())
    }

    pub(crate) async fn reserve(&self, bytes: u64) -> Result<Reservation, Failure> {
        self.parts
            .budget
            .reserve(MemoryKind::Build, bytes, MEMORY_WAIT)
            .await
            .map_err(memory::failure)
    }
}

impl WorkerService {
    /// Resolves when the collection, or this index of it, has been dropped or replaced.
    async fn dropped(&self, collection: CollectionId, index: Option<IndexId>) {
        let catalog = &self.parts.catalog;
        let label =
            |meta: &CollectionMeta| meta.segment_index(index?).map(holdfast_scan::index_label);
        let first = self.meta(collection).and_then(|meta| label(&meta));
        loop {
            let snapshot = catalog.snapshot();
            let exists = snapshot
                .collection(collection)
                .is_some_and(|meta| label(meta) == first);
            if !exists {
                return;
            }
            if catalog.wait_for_newer(snapshot.revision()).await.is_err() {
                // The catalog has stopped, so the job finds out about a drop only when it commits.
                return std::future::pending().await;
            }
        }
    }

    /// Resolves when the collection is locked. The job then ends, which frees its decrypted files.
    async fn locked(&self, collection: CollectionId) -> Failure {
        let keys = self.parts.store.keys();
        let mut changes = keys.locked();
        loop {
            if let Err(locked) = keys.check(collection) {
                return locked.into();
            }
            // This can't fail: `keys` holds the sender.
            changes.changed().await.unwrap_or_default();
        }
    }

    /// Stores an index file, and returns its entry for the manifest.
    pub(crate) async fn store_index(
        &self,
        attempt: &Uncommitted,
        shard: ShardId,
        segment: SegmentId,
        definition: SegmentIndex<'_>,
        bytes: Bytes,
    ) -> Result<IndexEntry, Failure> {
        let number = self.next_id().await?;
        let path = paths::index_file(shard, segment, definition.id(), number);
        Ok(IndexEntry {
            index: definition.id(),
            field: definition.field(),
            kind: holdfast_scan::index_label(definition),
            build: number,
            object: attempt.put(&path, bytes).await?,
        })
    }

    async fn build(&self, job: IndexJob) -> Result<JobOutcome, Failure> {
        let started = self.parts.clock.monotonic();
        let Components {
            store,
            manifests,
            pool,
            ..
        } = &self.parts;
        let Some(meta) = self.meta(job.shard.collection) else {
            return Ok(JobOutcome::Obsolete);
        };
        let kind = job.kind.as_deref().map(IndexKind::decode).transpose()?;
        let meta = kinds::of_build(meta, job.index, kind);
        let Some(definition) = meta.segment_index(job.index) else {
            return Ok(JobOutcome::Obsolete);
        };
        let Some(build) = holdfast_scan::index_build(definition, &meta.schema)? else {
            return Ok(JobOutcome::Obsolete);
        };
        let Some(manifest) = manifests.current(job.shard).await? else {
            return Ok(JobOutcome::Obsolete);
        };
        let Some(entry) = manifest.segment(job.segment).cloned() else {
            return Ok(JobOutcome::Obsolete);
        };
        let label = holdfast_scan::index_label(definition);
        if entry
            .indexes
            .iter()
            .any(|i| i.index == job.index && i.kind == label)
        {
            return Ok(JobOutcome::Done);
        }
        let Some(field) = meta.schema.field_by_id(definition.field()) else {
            return Ok(JobOutcome::Obsolete);
        };
        let builder = self.options.graph_builder;
        let memory = memory::of_index_build(&build, builder, field, &entry);
        let memory = self.reserve(memory).await?;
        // The index covers dead rows as well, and searches filter them out. So no deletes need to
        // be applied here.
        let mut source = entry.clone();
        source.indexes.retain(|file| file.index == job.index);
        let segment = match self.open_source(store, &source, &meta).await {
            Ok(segment) => segment,
            Err(failure) => {
                let uncached = holdfast_scan::uncached_after(store, failure)?;
                self.open_source(&uncached, &source, &meta).await?
            }
        };
        let index = job.index;
        let lists = kinds::lists_to_keep(&meta, index, &entry);
        let field = definition.field();
        let rows = entry.rows;
        let graph_builder = matches!(build, IndexBuild::Hnsw { .. }).then(|| builder.name());
        let options = self.graph_options();
        let done = options.progress.clone();
        let cancel = CancelOnDrop::new();
        let flag = cancel.flag();
        // The job holds the memory, because it may outlive this call for a moment.
        let building = pool.run_parallel(move || {
            // A graph that only gets another layout keeps its links.
            let has_graph = segment.indexes().next().is_some();
            let same_rows: Option<Vec<_>> = has_graph.then(|| (0..rows as u32).map(Some).collect());
            let source = same_rows.as_deref().map(|new_rows| MergeSource {
                segment: &segment,
                new_rows,
            });
            let built = holdfast_segment::build_merged_index(
                &segment,
                index,
                field,
                &build,
                &options,
                source.as_slice(),
                &flag,
            )?;
            holdfast_scan::check_intact(&segment)?;
            let kept = match lists {
                Some(lists) if !kinds::graph_pays(built.clone())? => Some(lists),
                _ => None,
            };
            Ok::<_, Failure>((built, kept, memory))
        });
        let (bytes, kept, _memory) =
            progress::logging(building, &done, job.segment, rows).await??;
        let size = bytes.len();
        let attempt = Uncommitted::new(store);
        let keeps_lists = kept.is_some();
        let index = match kept {
            Some(lists) => lists,
            None => {
                self.store_index(&attempt, job.shard, job.segment, definition, bytes)
                    .await?
            }
        };
        let created = self.now();
        let commit = manifests.update(job.shard, |current| {
            with_index(current, job.segment, &index, created)
        });
        let outcome = attempt.commit(manifests, job.shard, Box::pin(commit)).await;
        let took = self.parts.clock.monotonic().saturating_sub(started);
        match outcome {
            Ok(_) if keeps_lists => {
                tracing::info!(shard = %job.shard, segment = %job.segment, index = %job.index, rows, ?took, "the segment keeps its IVF lists, because searches would not walk its graph");
                Ok(JobOutcome::Done)
            }
            Ok(_) => {
                counter!("holdfast_worker_indexes_built_total").increment(1);
                histogram!("holdfast_worker_index_build_seconds").record(took.as_secs_f64());
                tracing::info!(shard = %job.shard, segment = %job.segment, index = %job.index, rows, bytes = size, graph_builder, ?took, "index built");
                Ok(JobOutcome::Done)
            }
            Err(failure) => obsolete_or(failure).map(|()| JobOutcome::Obsolete),
        }
    }
}

#[async_trait]
impl Worker for WorkerService {
    async fn build_index(&self, job: IndexJob) -> Result<JobOutcome, Failure> {
        let shard = job.shard;
        let segment = job.segment;
        let index = job.index;
        tokio::select! {
            built = self.build(job) => built,
            locked = self.locked(shard.collection) => Err(locked),
            () = self.dropped(shard.collection, Some(index)) => {
                tracing::info!(%shard, %segment, %index, "build ended, because the index was dropped or replaced");
                Ok(JobOutcome::Obsolete)
            }
        }
    }

    async fn compact(&self, job: CompactionJob) -> Result<Compacted, Failure> {
        let shard = job.shard;
        let compacting = async {
            if !job.sources.is_empty() {
                return self.merge(job).await;
            }
            let outcome = self.fold_delete_logs(shard).await?;
            Ok(Compacted {
                outcome,
                target: None,
            })
        };
        tokio::select! {
            compacted = compacting => compacted,
            locked = self.locked(shard.collection) => Err(locked),
            () = self.dropped(shard.collection, None) => {
                tracing::info!(%shard, "merge ended, because the collection was dropped");
                Ok(OBSOLETE)
            }
        }
    }
}

/// The answer if there is nothing to merge any more.
pub(crate) const OBSOLETE: Compacted = Compacted {
    outcome: JobOutcome::Obsolete,
    target: None,
};

/// Treats `Conflict` as success, because it means that the job's segment or index no longer exists.
pub(crate) fn obsolete_or(failure: Failure) -> Result<(), Failure> {
    if failure.code == Code::Conflict {
        Ok(())
    } else {
        Err(failure)
    }
}

pub(crate) fn no_longer_listed() -> Failure {
    Failure::new(
        Code::Conflict,
        "the segments of this job are no longer in the manifest",
    )
}

fn with_index(
    current: Option<&Manifest>,
    segment: SegmentId,
    index: &IndexEntry,
    created: Timestamp,
) -> Result<Option<NextManifest>, Failure> {
    let mut next = current.ok_or_else(no_longer_listed)?.next(created);
    let entry = next
        .segments
        .iter_mut()
        .find(|s| s.id == segment)
        .ok_or_else(no_longer_listed)?;
    entry.indexes.retain(|i| i.index != index.index);
    entry.indexes.push(index.clone());
    Ok(Some(next))
}
