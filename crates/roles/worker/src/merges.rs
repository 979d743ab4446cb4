//! Merges segments, with the indexes that they have.
//!
//! The new segments and their indexes are built in temporary files, and stored only when all are
//! complete. So garbage collection can't mistake the first ones for garbage, however long it takes.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use self::division::Dividing;
use holdfast_meta::{CollectionMeta, KeyPartitions, partition_key};
use holdfast_node_api::worker::{Compacted, CompactionJob, JobOutcome};
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_scan::CancelOnDrop;
use holdfast_segment::{Merge, RetiredSource, SealedSegment, SegmentFiles};
use holdfast_storage::{
    Bounds, FileEntry, Manifest, NextManifest, SegmentEntry, Store, Uncommitted, paths,
};
use holdfast_types::{Failure, FileRole, Lsn, PartitionId, Pk, Sector, SegmentId, Timestamp};
use metrics::{counter, histogram};

use self::{
    kept::Kept,
    parts::{Merging, Part},
};
use crate::{
    delete_logs, kinds, memory,
    service::{Components, OBSOLETE, WorkerService, no_longer_listed, obsolete_or},
};

mod division;
mod kept;
mod parts;

/// Merges are urgent when deletes of served segments take more than the memory budget divided by
/// this.
const URGENT_DELETES_DIVISOR: u64 = 4;
/// An urgent merge may exceed the memory budget if it needs no more than the budget divided by
/// this.
const URGENT_MERGE_DIVISOR: u64 = 2;

/// The partitions of a new segment, with their numbers of live rows.
type PartitionRows = BTreeMap<PartitionId, u64>;

/// What a merge of rows of several partitions has to know.
struct Mixing {
    partitions: KeyPartitions,
    /// The first partition of each quarter of the narrowest range that has all rows.
    firsts: Vec<PartitionId>,
}

impl Mixing {
    /// Divides the rows by the quarters of their partition range if `count` is more than 1. Also
    /// returns the partitions of each new segment.
    fn divide(
        &self,
        mut rows: Merge,
        count: usize,
    ) -> Result<(Merge, Vec<PartitionRows>), Failure> {
        if count > 1 {
            rows = rows.divided_by_partition_key(count, |value: &Pk| {
                let partition = self.partitions.partition_of(value);
                self.firsts.partition_point(|first| *first <= partition)
            })?;
        }
        let partitions = rows.partitions(|value| self.partitions.partition_of(value))?;
        Ok((rows, partitions))
    }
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
        // The sources may have a field that the snapshot lacks yet, and its values would be lost.
        let Some(meta) = Box::pin(self.parts.catalog.latest(job.shard.collection)).await? else {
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
        let meta = kinds::of_merge(&meta, &sources);
        let may_retire = |source: &SegmentEntry| {
            job.retires_sources
                && source.retired_at.is_none()
                && memory::of_missing_outputs(&meta.schema, source) == 0
        };
        let may_retire: Vec<bool> = sources.iter().map(may_retire).collect();
        let partition = sources[0].partition;
        let is_mixed = (sources.iter()).any(|s| s.is_mixed() || s.partition != partition);
        let mixing = is_mixed.then(|| self.mixing(&meta, &sources)).transpose()?;
        let dividing = match (&job.division, &sources[..]) {
            (Some(division), _) => {
                let sector = sources[0].sector;
                Some(Box::pin(Dividing::prepare(store, &meta, &manifest, sector, division)).await?)
            }
            (None, [only]) if job.parts == 1 && !job.only_folds_updates => {
                Box::pin(Dividing::in_place(store, &meta, only)).await?
            }
            (None, _) => None,
        };
        let is_dividing = dividing.is_some();
        let needed = memory::of_merge(&meta.schema, &sources);
        // Narrow rows take more memory than disk. A merge that drops most of them must not wait for that.
        let source_bytes: u64 = sources.iter().map(SegmentEntry::uncompressed_bytes).sum();
        let mut memory = self.reserve_for_merge(needed.min(source_bytes)).await?;
        let segments = match self.open_sources(store, &sources, &meta).await {
            Ok(segments) => segments,
            Err(failure) => {
                let uncached = holdfast_scan::uncached_after(store, failure)?;
                self.open_sources(&uncached, &sources, &meta).await?
            }
        };
        holdfast_scan::apply_delete_logs(store, pool, &manifest.delete_logs, &segments).await?;
        let segments: Vec<_> = segments.into_iter().map(|(_, segment)| segment).collect();
        let deletes: usize = segments.iter().map(|s| s.memory_bytes()).sum();
        memory.resize(needed + deletes as u64);
        let collection = meta.id;
        let schema = Arc::clone(&meta.schema);
        let drop_before = job.drop_deleted_before;
        let expired = job.expired_before;
        let count = job.parts;
        let cancel = CancelOnDrop::new();
        let flag = cancel.flag();
        // The job holds the memory, because it may outlive this call for a moment.
        let choose = move || {
            let mut rows = match &segments[..] {
                [only] if job.only_folds_updates => {
                    Merge::folding(only, drop_before, &schema, &flag)?
                }
                all => Merge::new(all, drop_before, &schema, expired, &flag)?,
            };
            let retired = rows.retire_sources(|source| may_retire[source]);
            let sectors = dividing.map(|it| it.divide(&mut rows, &flag)).transpose()?;
            let (rows, partitions) = match mixing {
                Some(mixing) => mixing.divide(rows, count as usize)?,
                None => (rows.divided(count as usize)?, Vec::new()),
            };
            let merging = Merging {
                collection,
                rows,
                sources: segments,
                memory,
            };
            Ok::<_, Failure>((Arc::new(merging), partitions, sectors, retired))
        };
        let (merging, partitions, sectors, retired) = if is_dividing {
            pool.run_parallel(choose).await??
        } else {
            pool.run(choose).await??
        };
        let dropped = merging.rows.dropped();
        let parts = self.build_parts(&meta, &sources, merging).await?;
        let sectors = sectors.filter(|_| job.division.is_some());
        let places = places_of(&parts, &sources, sectors, is_mixed);
        let attempt = Uncommitted::new(store);
        let mut targets = Vec::with_capacity(parts.len());
        let mut partitions = partitions.into_iter();
        for (part, (sector, clustering_run)) in parts.into_iter().zip(places) {
            let storing = self.store_part(&attempt, &meta, &manifest, &sources, part);
            let target = SegmentEntry {
                clustering_run,
                sector,
                ..storing.await?
            };
            let mut target = target.in_partitions(partitions.next().unwrap_or_default());
            if job.only_folds_updates {
                // The deadlines of dead and expired rows must not begin again.
                target.created = sources[0].created;
                target.level = sources[0].level.max(1);
            }
            targets.push(target);
        }
        let mut added = targets.clone();
        for retired in retired {
            let source = &sources[retired.source];
            added.push(
                self.store_retired(&attempt, &manifest, source, retired)
                    .await?,
            );
        }
        let created = self.now();
        let commit = manifests.update(job.shard, |current| {
            with_merged_segments(current, &sources, &added, dropped, created)
        });
        match attempt.commit(manifests, job.shard, Box::pin(commit)).await {
            Ok(manifest) => {
                let took = self.parts.clock.monotonic().saturating_sub(started);
                counter!("holdfast_worker_compactions_total").increment(1);
                histogram!("holdfast_worker_compaction_seconds").record(took.as_secs_f64());
                let rows: u64 = targets.iter().map(|t| t.rows).sum();
                tracing::info!(shard = %job.shard, version = manifest.map_or(0, |m| m.version.0), sources = sources.len(), targets = targets.len(), retired = added.len() - targets.len(), rows, ?took, "segments merged");
                if let Some(division) = &job.division {
                    let sector = format!("{:x}", sources[0].sector.number());
                    if division.vector_field.is_some() {
                        tracing::info!(shard = %job.shard, sector, division.to_children, "rows divided by vector");
                    } else {
                        tracing::info!(shard = %job.shard, sector, division.to_children, "rows divided by namespace");
                    }
                }
                Ok(Compacted {
                    outcome: JobOutcome::Done,
                    target: targets.first().map(|t| t.id),
                })
            }
            Err(failure) => obsolete_or(failure).map(|()| OBSOLETE),
        }
    }

    /// Prepares a merge of rows of several partitions, if the collection and the store allow it.
    fn mixing(&self, meta: &CollectionMeta, sources: &[SegmentEntry]) -> Result<Mixing, Failure> {
        if meta.schema.partition_key().is_none() {
            return Err(Failure::invalid(
                "segments of several partitions can't be merged",
            ));
        }

        let spans = sources.iter().map(SegmentEntry::partition_span);
        let span = spans.fold(sources[0].partition_span(), |a, b| {
            (a.0.min(b.0), a.1.max(b.1))
        });
        let all = meta.partition_range();
        let range = partition_key::narrowest(&all, span, |_| true);
        Ok(Mixing {
            partitions: KeyPartitions::of(meta)?,
            firsts: partition_key::quarters(range).map(|q| q[0]).collect(),
        })
    }

    /// The segments, each with the position up to which its own files have the deletes.
    async fn open_sources(
        &self,
        store: &Store,
        sources: &[SegmentEntry],
        meta: &CollectionMeta,
    ) -> Result<Vec<(Lsn, Arc<SealedSegment>)>, Failure> {
        let mut segments = Vec::with_capacity(sources.len());
        for entry in sources {
            let segment = self.open_source(store, entry, meta).await?;
            segments.push((entry.deletes_lsn, segment));
        }
        Ok(segments)
    }

    /// Opens a segment with its graphs, from which the merged segment's graph is cheap to build. If
    /// a graph can't be read, opens the segment without them: a merge needs no index, and replaces
    /// the damaged one.
    pub(crate) async fn open_source(
        &self,
        store: &Store,
        entry: &SegmentEntry,
        meta: &CollectionMeta,
    ) -> Result<Arc<SealedSegment>, Failure> {
        let pool = &self.parts.pool;
        let mut with_graphs = entry.clone();
        with_graphs.indexes.retain(|index| {
            let definition = meta.indexes.iter().find(|i| i.id == index.index);
            definition.is_some_and(|i| {
                i.kind_of_file(&index.kind)
                    .is_ok_and(|kind| kind.has_links_for(&i.kind))
            })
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

    /// Stores the Deletes file of a retired source, and returns its entry. The entry has a new id,
    /// because query-nodes keep the deletes of an open segment across versions.
    async fn store_retired(
        &self,
        attempt: &Uncommitted,
        manifest: &Manifest,
        source: &SegmentEntry,
        retired: RetiredSource,
    ) -> Result<SegmentEntry, Failure> {
        let id = SegmentId(self.parts.catalog.allocate_ids(1).await?);
        let path = paths::segment_file(manifest.shard, id, self.parts.epoch, 0, FileRole::Deletes);
        let mut entry = SegmentEntry {
            id,
            deletes_lsn: manifest.covers_lsn,
            indexes: Vec::new(),
            clustering_run: None,
            created: self.now(),
            retired_at: Some(retired.last_delete),
            ..source.clone()
        };
        entry.set_deletes(attempt.put(&path, retired.deletes).await?, source.rows);
        Ok(entry)
    }

    /// Stores a new segment with its indexes, and returns its entry for the manifest.
    async fn store_part(
        &self,
        attempt: &Uncommitted,
        meta: &CollectionMeta,
        manifest: &Manifest,
        sources: &[SegmentEntry],
        part: Part,
    ) -> Result<SegmentEntry, Failure> {
        let shard = manifest.shard;
        let id = part.id;
        let SegmentFiles { files, stats } = part.files;
        let stats = stats.ok_or_else(|| Failure::internal("a merged segment has no rows"))?;
        let Kept {
            files: mut stored,
            mut saved_bytes,
            mut indexes,
        } = part.kept;
        stored.retain(|kept| files.iter().all(|new| new.role != kept.role));
        saved_bytes.extend(stats.saved_bytes);
        for file in files {
            let path = paths::segment_file(shard, id, self.parts.epoch, 0, file.role);
            let object = attempt.put(&path, file.bytes).await?;
            stored.push(FileEntry {
                role: file.role,
                object,
            });
        }
        for (index, bytes) in part.indexes {
            if let Some(definition) = meta.segment_index(index) {
                indexes.push(
                    self.store_index(attempt, shard, id, definition, bytes)
                        .await?,
                );
            }
        }
        let bounds = Bounds {
            pk_min: stats.pk_min,
            pk_max: stats.pk_max,
            times: stats.times,
        };
        saved_bytes.sort_by_key(|(role, _)| stored.iter().position(|file| file.role == *role));
        let mut entry = SegmentEntry {
            id,
            partition: sources[0].partition,
            mixed: Vec::new(),
            rows: stats.rows,
            bytes: stored.iter().map(|file| file.object.size).sum(),
            saved_bytes,
            min_ts: stats.min_ts,
            max_ts: stats.max_ts,
            bounds: self.parts.store.stored_bounds(&stored, bounds).await?,
            deletes_lsn: manifest.covers_lsn,
            deleted_rows: stats.deleted_rows,
            files: stored,
            indexes,
            level: sources.iter().map(|s| s.level).max().unwrap_or(0) + 1,
            clustering_run: None,
            // Merge planning assumes that no delete or update of a segment is later than `created`, and
            // timestamps may be ahead of the clock.
            created: match (stats.deleted_rows, &stats.updates) {
                (0, None) => self.now(),
                _ => self.now().max(manifest.covers_ts),
            },
            retired_at: None,
            sector: Sector::ROOT,
            first_delete: part.first_delete,
            fields: meta.schema.fields.iter().map(|field| field.id).collect(),
            updates: None,
        };
        holdfast_scan::note_updates(&mut entry, stats.updates.as_ref());
        Ok(entry)
    }
}

/// The sector and the run of each new segment. `sectors` is the result of the job's division.
fn places_of(
    parts: &[Part],
    sources: &[SegmentEntry],
    sectors: Option<Vec<Option<Sector>>>,
    is_mixed: bool,
) -> Vec<(Sector, Option<SegmentId>)> {
    const NOWHERE: (Sector, Option<SegmentId>) = (Sector::ROOT, None);
    let run = parts.first().map(|part| part.id);
    let place = match (sectors, sources) {
        (Some(sectors), _) => {
            return sectors
                .into_iter()
                .map(|sector| sector.map_or(NOWHERE, |sector| (sector, run)))
                .collect();
        }
        _ if is_mixed => NOWHERE,
        _ if parts.len() > 1 => (Sector::ROOT, run),
        (_, [only]) => (only.sector, only.clustering_run),
        _ => NOWHERE,
    };
    vec![place; parts.len()]
}

/// The next manifest, with `targets` in place of `sources`. It omits the rows that were deleted up
/// to `dropped`, and the delete logs that every segment has absorbed.
fn with_merged_segments(
    current: Option<&Manifest>,
    sources: &[SegmentEntry],
    targets: &[SegmentEntry],
    dropped: Option<Timestamp>,
    created: Timestamp,
) -> Result<Option<NextManifest>, Failure> {
    let mut next = current.ok_or_else(no_longer_listed)?.next(created);
    next.complete_from = next.complete_from.max(dropped.unwrap_or_default());
    let before = next.segments.len();
    // If delete logs were folded into a source meanwhile, `targets` lack their deletes, and the
    // logs are gone.
    let merged: HashSet<_> = sources.iter().map(|s| (s.id, s.deletes_lsn)).collect();
    next.segments
        .retain(|s| !merged.contains(&(s.id, s.deletes_lsn)));
    if before - next.segments.len() != sources.len() {
        return Err(no_longer_listed());
    }
    next.segments.extend_from_slice(targets);
    delete_logs::remove_absorbed(&mut next);
    Ok(Some(next))
}
