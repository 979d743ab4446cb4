//! Merges segments, and the graphs over them.

use std::sync::Arc;

use holdfast_meta::{CollectionMeta, IndexKind, IndexMeta, SegmentIndex};
use holdfast_node_api::worker::{Compacted, CompactionJob, JobOutcome};
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_scan::CancelOnDrop;
use holdfast_segment::{
    IndexBuild, MergeSource, Merged, SealedSegment, SegmentFile, SegmentFiles, SegmentStats,
};
use holdfast_storage::{FileEntry, IndexEntry, Manifest, NextManifest, SegmentEntry, paths};
use holdfast_types::{Failure, Lsn, PartitionId, SegmentId, ShardId, Timestamp};
use metrics::{counter, histogram};

use crate::{
    delete_logs, memory, progress,
    service::{Components, OBSOLETE, WorkerService, no_longer_listed, obsolete_or},
};

/// Merges are urgent when deletes of served segments take more than the memory budget divided by
/// this.
const URGENT_DELETES_DIVISOR: u64 = 4;
/// An urgent merge may exceed the memory budget if it needs no more than the budget divided by
/// this.
const URGENT_MERGE_DIVISOR: u64 = 2;
/// Bytes per row that record its new position.
const NEW_ROW_BYTES: u64 = 8;

/// A segment that is not stored yet.
struct MergedSegment<'a> {
    shard: ShardId,
    id: SegmentId,
    partition: PartitionId,
    deletes_lsn: Lsn,
    level: u32,
    stats: SegmentStats,
    files: Vec<SegmentFile>,
    sources: &'a [Arc<SealedSegment>],
    new_rows: Arc<Vec<Vec<Option<u32>>>>,
}

impl WorkerService {
    /// Memory for a merge. When deletes of served segments fill the memory, merges are what frees
    /// it. A merge that is not too large then goes ahead beyond the budget.
    async fn reserve_for_merge(&self, bytes: u64) -> Result<Reservation, Failure> {
        let budget = &self.parts.budget;
        match self.reserve(bytes).await {
            Err(failure)
                if budget.used(MemoryKind::Sealed) > budget.total() / URGENT_DELETES_DIVISOR
                    && bytes <= budget.total() / URGENT_MERGE_DIVISOR =>
            {
                tracing::warn!(error = %failure, "merging although the memory budget is used up, because the merge frees memory");
                Ok(budget.charge(MemoryKind::Build, bytes))
            }
            other => other,
        }
    }

    /// Merges the segments of a job.
    pub(crate) async fn merge(&self, job: CompactionJob) -> Result<Compacted, Failure> {
        let started = self.parts.clock.monotonic();
        let Components {
            store,
            manifests,
            pool,
            ..
        } = &self.parts;
        let Some(meta) = self.meta(job.shard.collection) else {
            return Ok(OBSOLETE);
        };
        let Some(manifest) = manifests.current(job.shard).await? else {
            return Ok(OBSOLETE);
        };
        let sources: Option<Vec<SegmentEntry>> = job
            .sources
            .iter()
            .map(|id| manifest.segment(*id).cloned())
            .collect();
        let Some(sources) = sources.filter(|s| !s.is_empty()) else {
            return Ok(OBSOLETE);
        };
        let partition = sources[0].partition;
        if sources.iter().any(|s| s.partition != partition) {
            return Err(Failure::invalid(
                "segments of several partitions can't be merged",
            ));
        }
        // The merged files are built in memory before they are written.
        let output: u64 = sources.iter().map(|s| s.bytes).sum();
        let mut memory = self.reserve_for_merge(output).await?;
        let mut segments = Vec::with_capacity(sources.len());
        for entry in &sources {
            segments.push((entry.deletes_lsn, self.open_source(entry, &meta).await?));
        }
        holdfast_scan::apply_delete_logs(store, pool, &manifest.delete_logs, &segments).await?;
        let segments: Vec<_> = segments.into_iter().map(|(_, segment)| segment).collect();
        let deletes: usize = segments.iter().map(|s| s.memory_bytes()).sum();
        let rows: u64 = sources.iter().map(|s| s.rows).sum();
        let computed: u64 = sources
            .iter()
            .map(|s| memory::of_missing_outputs(&meta.schema, s))
            .sum();
        // Each column is gathered before its file is built from it.
        memory.resize(2 * output + deletes as u64 + rows * NEW_ROW_BYTES + computed);
        let (schema, drop_before, expired) = (
            Arc::clone(&meta.schema),
            job.drop_deleted_before,
            job.expired_before,
        );
        let cancel = CancelOnDrop::new();
        let flag = cancel.flag();
        // The job holds the memory, because it may outlive this call for a moment.
        let merging = segments.clone();
        let (merged, _memory) = pool
            .run(move || {
                let merged =
                    holdfast_segment::merge(&merging, drop_before, &schema, expired, &flag)?;
                let mut sources = merging.iter();
                sources.try_for_each(|segment| holdfast_scan::check_intact(segment))?;
                Ok::<_, Failure>((merged, memory))
            })
            .await??;
        let Merged {
            files: SegmentFiles { files, stats },
            dropped,
            new_rows,
        } = merged;
        let target = match stats {
            None => None,
            Some(stats) => {
                let merged = MergedSegment {
                    shard: job.shard,
                    id: SegmentId(self.parts.catalog.allocate_ids(1).await?),
                    partition,
                    deletes_lsn: manifest.covers_lsn,
                    level: sources.iter().map(|s| s.level).max().unwrap_or(0) + 1,
                    stats,
                    files,
                    sources: &segments,
                    new_rows: Arc::new(new_rows),
                };
                Some(self.store_merged(&meta, merged).await?)
            }
        };
        let created = self.now();
        let committed = manifests
            .update(job.shard, |current| {
                with_merged_segment(current, &sources, target.as_ref(), dropped, created)
            })
            .await;
        match committed {
            Ok(manifest) => {
                let took = self.parts.clock.monotonic().saturating_sub(started);
                counter!("holdfast_worker_compactions_total").increment(1);
                histogram!("holdfast_worker_compaction_seconds").record(took.as_secs_f64());
                let rows = target.as_ref().map_or(0, |t| t.rows);
                tracing::info!(shard = %job.shard, version = manifest.map_or(0, |m| m.version.0), sources = sources.len(), rows, ?took, "segments merged");
                Ok(Compacted {
                    outcome: JobOutcome::Done,
                    target: target.map(|t| t.id),
                })
            }
            Err(failure) => obsolete_or(failure).map(|()| OBSOLETE),
        }
    }

    /// Opens a segment with its graphs, which make it cheap to build that of the merged segment. If one can't be
    /// read, it opens the segment without them: a merge needs no index, and replaces the damaged one.
    async fn open_source(
        &self,
        entry: &SegmentEntry,
        meta: &CollectionMeta,
    ) -> Result<Arc<SealedSegment>, Failure> {
        let Components { store, pool, .. } = &self.parts;
        let mut with_graphs = entry.clone();
        with_graphs.indexes.retain(|index| {
            let definition = meta.indexes.iter().find(|i| i.id == index.index);
            definition
                .is_some_and(|i| matches!(i.kind, IndexKind::Hnsw { .. } | IndexKind::Ivf { .. }))
        });
        let opened = match holdfast_scan::index_files(store, &with_graphs, meta).await {
            Ok(graphs) => holdfast_scan::open_segment(store, pool, entry, meta, graphs).await,
            Err(failure) => Err(failure),
        };
        match opened {
            Err(failure) if !with_graphs.indexes.is_empty() => {
                tracing::warn!(segment = %entry.id, error = %failure, "a segment can't be opened with its graphs, so it is merged without them");
                holdfast_scan::open_segment(store, pool, entry, meta, Default::default()).await
            }
            opened => opened,
        }
    }

    /// Stores a merged segment with its graphs, and returns its entry for the manifest.
    async fn store_merged(
        &self,
        meta: &CollectionMeta,
        merged: MergedSegment<'_>,
    ) -> Result<SegmentEntry, Failure> {
        let indexes = self.index_merged(meta, &merged).await;
        let (shard, id, stats) = (merged.shard, merged.id, merged.stats);
        let mut files = Vec::with_capacity(merged.files.len());
        for file in merged.files {
            let path = paths::segment_file(shard, id, self.parts.epoch, 0, file.role);
            let object = self.parts.store.put(&path, file.bytes).await?;
            files.push(FileEntry {
                role: file.role,
                object,
            });
        }
        Ok(SegmentEntry {
            id,
            partition: merged.partition,
            rows: stats.rows,
            bytes: stats.bytes,
            min_ts: stats.min_ts,
            max_ts: stats.max_ts,
            pk_min: stats.pk_min,
            pk_max: stats.pk_max,
            deletes_lsn: merged.deletes_lsn,
            deleted_rows: stats.deleted_rows,
            files,
            indexes,
            level: merged.level,
            created: self.now(),
        })
    }

    /// Builds the dense indexes that a source has for the merged segment too, so that searches do not have to
    /// compare all its rows until a job builds them. Leaves out those for which there is no memory at the
    /// moment, and those that can't be built: no merge fails because of an index.
    async fn index_merged(
        &self,
        meta: &CollectionMeta,
        merged: &MergedSegment<'_>,
    ) -> Vec<IndexEntry> {
        let mut indexes = Vec::new();
        for index in &meta.indexes {
            let known = merged
                .sources
                .iter()
                .any(|s| s.indexes().any(|i| i == index.id));
            let build = holdfast_scan::index_build(SegmentIndex::Defined(index), &meta.schema);
            let field = meta.schema.field_by_id(index.field);
            let (true, Ok(Some(build)), Some(field)) = (known, build, field) else {
                continue;
            };
            let (builder, rows) = (self.options.graph_builder, merged.stats.rows);
            let bytes = match build {
                IndexBuild::Hnsw { params, layout, .. } => {
                    memory::of_graph(params, layout, builder, field, rows)
                }
                IndexBuild::Ivf { params, .. } => memory::of_clustered(params, field, rows),
                _ => continue,
            };
            // Opening files that are in memory may copy them.
            let bytes = bytes + merged.stats.bytes;
            let Ok(memory) = self.parts.budget.try_reserve(MemoryKind::Build, bytes) else {
                continue;
            };
            match self.merged_graph(meta, merged, index, build, memory).await {
                Ok(entry) => indexes.push(entry),
                Err(failure) => {
                    tracing::warn!(segment = %merged.id, index = %index.id, error = %failure, "a merged segment is stored without a graph; a job builds it later");
                }
            }
        }
        indexes
    }

    /// Builds and stores one graph of a merged segment.
    async fn merged_graph(
        &self,
        meta: &CollectionMeta,
        merged: &MergedSegment<'_>,
        index: &IndexMeta,
        build: IndexBuild,
        memory: Reservation,
    ) -> Result<IndexEntry, Failure> {
        let (id, partition, schema) = (merged.id, merged.partition, Arc::clone(&meta.schema));
        let files = merged.files.clone();
        let (sources, new_rows) = (merged.sources.to_vec(), Arc::clone(&merged.new_rows));
        let (index_id, field) = (index.id, index.field);
        let options = self.graph_options();
        let (graph_builder, done) = (options.builder.name(), options.progress.clone());
        let cancel = CancelOnDrop::new();
        let flag = cancel.flag();
        let building = self.parts.pool.run_parallel(move || {
            // Reads every byte of the files.
            let segment = SealedSegment::open(id, partition, schema, files, Vec::new())?;
            let sources: Vec<_> = sources
                .iter()
                .zip(&*new_rows)
                .map(|(segment, new_rows)| MergeSource { segment, new_rows })
                .collect();
            let built = holdfast_segment::build_merged_index(
                &segment, index_id, field, &build, &options, &sources, &flag,
            )?;
            let mut sources = sources.iter();
            sources.try_for_each(|source| holdfast_scan::check_intact(source.segment))?;
            Ok::<_, Failure>((built, memory))
        });
        let (bytes, _memory) = progress::logging(building, &done, id, merged.stats.rows).await??;
        tracing::info!(shard = %merged.shard, segment = %id, index = %index_id, rows = merged.stats.rows, bytes = bytes.len(), graph_builder, "index of a merged segment built");
        self.store_index(merged.shard, id, SegmentIndex::Defined(index), bytes)
            .await
    }
}

/// The next manifest, with `target` in place of `sources`. It omits the rows that were deleted up
/// to `dropped`, and the delete logs that every segment has absorbed.
fn with_merged_segment(
    current: Option<&Manifest>,
    sources: &[SegmentEntry],
    target: Option<&SegmentEntry>,
    dropped: Option<Timestamp>,
    created: Timestamp,
) -> Result<Option<NextManifest>, Failure> {
    let mut next = current.ok_or_else(no_longer_listed)?.next(created);
    next.complete_from = next.complete_from.max(dropped.unwrap_or_default());
    let before = next.segments.len();
    // If logs were folded into a source meanwhile, `target` lacks their deletes, and they are gone.
    let is_merged = |s: &SegmentEntry| {
        let mut sources = sources.iter();
        sources.any(|source| (source.id, source.deletes_lsn) == (s.id, s.deletes_lsn))
    };
    next.segments.retain(|s| !is_merged(s));
    if before - next.segments.len() != sources.len() {
        return Err(no_longer_listed());
    }
    next.segments.extend(target.cloned());
    delete_logs::remove_absorbed(&mut next);
    Ok(Some(next))
}
