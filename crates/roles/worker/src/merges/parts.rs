//! Builds the new segments of a merge, and their indexes, in temporary files.
//!
//! A new segment gets every index that a source has. If that is not possible the merge fails, and the
//! sources stay. Only a merge that drops rows, folds updates or fills a field goes on, because nothing
//! else does that.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_meta::CollectionMeta;
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_scan::CancelOnDrop;
use holdfast_segment::{
    Files, IndexBuild, Merge, MergeSource, SealedSegment, SegmentError, SegmentFiles,
};
use holdfast_storage::SegmentEntry;
use holdfast_types::{
    Code, CollectionId, CollectionSchema, Failure, FieldId, FileRole, IndexId, SegmentId, Timestamp,
};

use super::kept::Kept;
use crate::{memory, progress, service::WorkerService};

/// A merge of more bytes than this does not begin unless the local disk has room for it.
const UNCHECKED_BYTES_MAX: u64 = 64 << 20;

/// A merge whose rows are chosen.
pub(super) struct Merging {
    pub(super) collection: CollectionId,
    pub(super) rows: Merge,
    pub(super) sources: Vec<Arc<SealedSegment>>,
    pub(super) memory: Reservation,
}

/// A new segment that is not stored yet.
pub(super) struct Part {
    pub(super) id: SegmentId,
    pub(super) files: SegmentFiles,
    pub(super) indexes: Vec<(IndexId, Bytes)>,
    pub(super) kept: Kept,
    pub(super) first_delete: Option<Timestamp>,
}

/// An index that the new segments get.
#[derive(Clone)]
struct Wanted {
    index: IndexId,
    field: FieldId,
    build: IndexBuild,
    /// The memory for building the index over the largest new segment.
    bytes: u64,
}

impl Merging {
    fn check_intact(&self) -> Result<(), Failure> {
        let mut sources = self.sources.iter();
        sources.try_for_each(|source| holdfast_scan::check_intact(source))
    }
}

/// The schema with which a segment that lacks its Vector files is opened.
fn without_vectors(schema: &CollectionSchema) -> Arc<CollectionSchema> {
    let mut scalars = schema.clone();
    scalars
        .fields
        .retain(|field| !field.data_type.has_vectors());
    scalars.functions.clear();
    Arc::new(scalars)
}

impl WorkerService {
    /// Builds the new segments. `entries` are the manifest entries of the sources.
    pub(super) async fn build_parts(
        &self,
        meta: &CollectionMeta,
        entries: &[SegmentEntry],
        merging: Arc<Merging>,
    ) -> Result<Vec<Part>, Failure> {
        let rows = merging.rows.rows();
        if rows.is_empty() {
            return merging.check_intact().map(|()| Vec::new());
        }
        let lacks_output = |entry| memory::of_missing_outputs(&meta.schema, entry) > 0;
        let kept_rows: u64 = rows.iter().sum();
        let all: u64 = entries.iter().map(|e| e.rows).sum();
        let kept = Kept::of(meta, entries, &merging.rows);
        let must_finish = kept_rows < all || kept.is_some() || entries.iter().any(lacks_output);
        let (files, schema) = match kept {
            Some(_) => (Files::WithoutVectors, without_vectors(&meta.schema)),
            None => (Files::All, Arc::clone(&meta.schema)),
        };
        let kept = kept.unwrap_or_default();
        let objects = entries.iter().flat_map(SegmentEntry::objects);
        let bytes = objects.map(|object| object.size).sum::<u64>() - kept.bytes();
        self.check_disk(bytes / all * kept_rows).await?;
        let mut wanted = self.wanted_indexes(meta, entries, &rows)?;
        wanted.retain(|wanted| kept.indexes.iter().all(|it| it.index != wanted.index));
        let budget = &self.parts.budget;
        let room = budget
            .limit(MemoryKind::Build)
            .saturating_sub(merging.memory.bytes());
        while let Some(largest) = wanted.pop_if(|index| must_finish && index.bytes > room) {
            tracing::warn!(index = %largest.index, bytes = largest.bytes, "a segment is rewritten without an index, because the memory budget is too small for it");
        }
        let memory = Arc::new(match wanted.last() {
            Some(largest) => self.reserve_for_merge(largest.bytes).await?,
            None => budget.charge(MemoryKind::Build, 0),
        });
        let first = self.parts.catalog.allocate_ids(rows.len() as u32).await?;
        let mut parts = Vec::with_capacity(rows.len());
        for (number, id) in (0..rows.len()).zip(first..) {
            let mut part = Part {
                id: SegmentId(id),
                files: self.write_part(meta, &merging, number, files).await?,
                indexes: Vec::new(),
                kept: kept.clone(),
                first_delete: merging
                    .rows
                    .first_delete(number)
                    .filter(|_| files == Files::WithoutVectors),
            };
            let stats = part.files.stats.as_ref();
            // The reads of a namespace use no index of a segment that it shares.
            let is_shared = part
                .files
                .files
                .iter()
                .any(|file| file.role == FileRole::Namespaces);
            if stats.is_some_and(|stats| stats.rows > stats.deleted_rows)
                && !is_shared
                && !wanted.is_empty()
            {
                let schema = Arc::clone(&schema);
                let files = part.files.files.clone();
                let id = part.id;
                let partition = entries[0].partition;
                let open = move || SealedSegment::open(id, partition, schema, files, Vec::new());
                let segment = Arc::new(self.parts.pool.run(open).await??);
                for index in &wanted {
                    let building = self.index_part(&merging, number, &segment, index, &memory);
                    match building.await {
                        Ok(bytes) => part.indexes.push((index.index, bytes)),
                        Err(failure) if must_finish && failure.code != Code::Unavailable => {
                            tracing::warn!(segment = %id, index = %index.index, error = %failure, "a segment is rewritten without an index");
                        }
                        Err(failure) => return Err(failure),
                    }
                }
            }
            parts.push(part);
        }
        Ok(parts)
    }

    /// Refuses a merge that would fill the local disk, which writes and reads may need too. `bytes`
    /// is the size of the merge's result.
    async fn check_disk(&self, bytes: u64) -> Result<(), Failure> {
        if bytes <= UNCHECKED_BYTES_MAX {
            return Ok(());
        }
        let needed = 2 * bytes;
        let free = self.parts.store.disk_space().await?.free;
        if needed <= free {
            return Ok(());
        }
        Err(Failure::new(
            Code::Unavailable,
            format!(
                "the merge needs {} MiB of the worker's local disk, which has {} MiB free: enlarge the disk, or \
                 lower coordinator.large_segment_bytes",
                needed >> 20,
                free >> 20
            ),
        ))
    }

    /// The indexes that any source has, in ascending order of build memory. `rows` has the row
    /// count of each new segment.
    fn wanted_indexes(
        &self,
        meta: &CollectionMeta,
        entries: &[SegmentEntry],
        rows: &[u64],
    ) -> Result<Vec<Wanted>, Failure> {
        let together = SegmentEntry {
            rows: rows.iter().sum(),
            files: entries.iter().flat_map(|e| e.files.clone()).collect(),
            saved_bytes: entries.iter().flat_map(|e| e.saved_bytes.clone()).collect(),
            ..entries[0].clone()
        };
        let largest = rows.iter().copied().max().unwrap_or(0);
        let mut wanted = Vec::new();
        for definition in meta.segment_indexes() {
            let mut built = entries.iter().flat_map(|entry| &entry.indexes);
            if !built.any(|built| built.index == definition.id()) {
                continue;
            }
            let build = holdfast_scan::index_build(definition, &meta.schema)?;
            let field = meta.schema.field_by_id(definition.field());
            if let (Some(build), Some(field)) = (build, field) {
                let builder = self.options.graph_builder;
                let bytes = memory::of_index_build(&build, builder, field, &together);
                wanted.push(Wanted {
                    index: definition.id(),
                    field: field.id,
                    build,
                    bytes: (u128::from(bytes) * u128::from(largest) / u128::from(together.rows))
                        as u64,
                });
            }
        }
        wanted.sort_by_key(|index| index.bytes);
        Ok(wanted)
    }

    async fn write_part(
        &self,
        meta: &CollectionMeta,
        merging: &Arc<Merging>,
        number: usize,
        wanted: Files,
    ) -> Result<SegmentFiles, Failure> {
        let merging = Arc::clone(merging);
        let store = Arc::clone(&self.parts.store);
        let compression = holdfast_scan::compression(meta);
        let cancel = CancelOnDrop::new();
        let flag = cancel.flag();
        let writing = self.parts.pool.run(move || {
            let files = merging.rows.write(
                number,
                wanted,
                &|fill| store.scratch(merging.collection, fill),
                compression,
                &flag,
            )?;
            merging.check_intact().map(|()| files)
        });
        writing.await?
    }

    /// Builds one index of a new segment. Graphs start from those of the sources.
    async fn index_part(
        &self,
        merging: &Arc<Merging>,
        number: usize,
        segment: &Arc<SealedSegment>,
        wanted: &Wanted,
        memory: &Arc<Reservation>,
    ) -> Result<Bytes, Failure> {
        let id = segment.id();
        let rows = segment.len() as u64;
        let index = wanted.index;
        let merging = Arc::clone(merging);
        let segment = Arc::clone(segment);
        let store = Arc::clone(&self.parts.store);
        let memory = Arc::clone(memory);
        let Wanted { field, build, .. } = wanted.clone();
        let options = self.graph_options();
        let is_graph = matches!(build, IndexBuild::Hnsw { .. });
        let graph_builder = is_graph.then(|| options.builder.name());
        let done = options.progress.clone();
        let cancel = CancelOnDrop::new();
        let flag = cancel.flag();
        let building = self.parts.pool.run_parallel(move || {
            let _memory = memory;
            let new_rows = merging.rows.new_rows(number);
            let sources = merging.sources.iter().zip(&new_rows);
            let sources: Vec<_> = sources
                .map(|(segment, new_rows)| MergeSource { segment, new_rows })
                .collect();
            let built = holdfast_segment::build_merged_index(
                &segment, index, field, &build, &options, &sources, &flag,
            )?;
            merging.check_intact()?;
            let written = store.scratch(merging.collection, &mut |out| out.write_all(&built));
            Ok::<_, Failure>(written.map_err(SegmentError::from)?)
        });
        let bytes = progress::logging(building, &done, id, rows).await??;
        tracing::info!(segment = %id, %index, rows, bytes = bytes.len(), graph_builder, "index of a merged segment built");
        Ok(bytes)
    }
}
