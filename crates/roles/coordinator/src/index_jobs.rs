//! Finds missing indexes, and computes the progress of index builds. Does no I/O.

use std::sync::Arc;

use holdfast_meta::{CollectionMeta, IndexKind, IndexMeta, SegmentIndex};
use holdfast_node_api::{coordinator::IndexProgress, stream_node::FreshSegment, worker::IndexJob};
use holdfast_storage::{Manifest, SegmentEntry};
use holdfast_types::{CollectionSchema, FileRole, Timestamp};

/// Whether the segment needs an index file. It does not if a search compares all rows anyway, or if
/// the segment is older than the field and has no vectors of it.
fn needs_file(
    schema: &CollectionSchema,
    index: SegmentIndex<'_>,
    segment: &SegmentEntry,
    rows_min: u64,
) -> bool {
    if segment.live_rows() == 0 {
        return false;
    }
    let SegmentIndex::Defined(index) = index else {
        return segment.rows >= rows_min;
    };
    match index.kind {
        IndexKind::Flat | IndexKind::BinFlat => return false,
        IndexKind::Hnsw { .. }
        | IndexKind::Ivf { .. }
        | IndexKind::SparseInverted
        | IndexKind::SparseBm25(_)
        | IndexKind::MinHashLsh(_)
        | IndexKind::RTree
        | IndexKind::Inverted
        | IndexKind::Bitmap
        | IndexKind::Ngram { .. }
        | IndexKind::StlSort => {}
    }
    let is_vector = index.metric.is_some();
    let has_vectors = || {
        let role = FileRole::Vector(index.field);
        segment.files.iter().any(|f| f.role == role)
    };
    let field = schema.field_by_id(index.field);
    let size = field.map_or(segment.rows, |field| {
        holdfast_scan::indexed_vectors(field, segment)
    });
    size >= rows_min && (!is_vector || has_vectors())
}

fn has_index(index: SegmentIndex<'_>, segment: &SegmentEntry) -> bool {
    segment.indexes.iter().any(|i| i.index == index.id())
}

/// The missing index files, those of the oldest segments first.
pub(crate) fn missing(
    meta: &CollectionMeta,
    manifests: &[Arc<Manifest>],
    rows_min: u64,
) -> Vec<IndexJob> {
    let mut jobs = Vec::new();
    for manifest in manifests {
        for segment in &manifest.segments {
            let lacking = meta.segment_indexes().filter(|i| {
                needs_file(&meta.schema, *i, segment, rows_min) && !has_index(*i, segment)
            });
            jobs.extend(lacking.map(|index| IndexJob {
                shard: manifest.shard,
                segment: segment.id,
                index: index.id(),
            }));
        }
    }
    jobs.sort_by_key(|job| (job.segment, job.index));
    jobs
}

/// The progress of an index. Unflushed rows count as indexed, because searches compare them one by
/// one. Of flushed segments, only those with a row written at or before `until` count.
pub(crate) fn progress(
    schema: &CollectionSchema,
    index: &IndexMeta,
    manifests: &[Arc<Manifest>],
    fresh: &[FreshSegment],
    until: Option<Timestamp>,
    rows_min: u64,
) -> IndexProgress {
    let fresh_rows: u64 = fresh.iter().map(|s| s.rows).sum();
    let mut progress = IndexProgress {
        index: index.id.0,
        indexed_rows: fresh_rows,
        total_rows: fresh_rows,
        pending_rows: 0,
        failure: None,
    };
    let counted = manifests
        .iter()
        .flat_map(|m| &m.segments)
        .filter(|s| s.live_rows() > 0 && until.is_none_or(|until| s.min_ts <= until));
    let index = SegmentIndex::Defined(index);
    for segment in counted {
        progress.total_rows += segment.rows;
        if needs_file(schema, index, segment, rows_min) && !has_index(index, segment) {
            progress.pending_rows += segment.rows;
        } else {
            progress.indexed_rows += segment.rows;
        }
    }
    progress
}

#[cfg(test)]
mod tests;
