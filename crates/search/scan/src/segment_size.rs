//! How large a segment may be, so that there is memory to write it and to build an index over it.

use holdfast_index::{GraphBuilder, HnswLayout, HnswParams, IvfParams, build_bytes};
use holdfast_meta::{CollectionMeta, IndexKind};
use holdfast_segment::SegmentSize;
use holdfast_storage::SegmentEntry;
use holdfast_types::{FieldSchema, FileRole};

/// An index build, or the files of a segment, may take the memory budget divided by this. So there
/// is room for them alongside writes and reads.
const BUDGET_DIVISOR: u64 = 4;
/// Maximum memory for an index build over a large segment. The index file is at most half this
/// size, and must fit into one object.
const LARGE_BUILD_BYTES_MAX: u64 = 8 << 30;
/// Bytes that an index over scalars or texts takes while it is built, for each byte of its column.
const SCALAR_INDEX_COPIES: u64 = 6;
/// The number of rows for which build memory is estimated. The estimate is then scaled linearly.
const SAMPLE: u64 = 1 << 20;

/// Returns a collection's maximum segment size, for workers with this memory budget and graph
/// builder.
#[must_use]
pub fn segment_size_max(meta: &CollectionMeta, budget: u64, builder: GraphBuilder) -> SegmentSize {
    let memory = budget / BUDGET_DIVISOR;
    let mut size = SegmentSize {
        rows: u64::MAX,
        bytes: memory,
    };
    for field in meta.schema.vectors() {
        let vector = field.data_type.element_or_self().vector();
        if !vector.is_some_and(HnswParams::supports) {
            continue;
        }
        let vectors = memory / (index_bytes(meta, field, builder).max(SAMPLE) / SAMPLE);
        match element_bytes(field) {
            None => size.rows = size.rows.min(vectors),
            // For arrays of vectors, limit the bytes, because the row count does not bound the
            // number of vectors.
            Some(each) => size.bytes = size.bytes.min(vectors.saturating_mul(each)),
        }
    }
    size
}

/// How many vectors an index over this field of a segment has, at most. For other fields than arrays of
/// vectors, the number of rows.
#[must_use]
pub fn indexed_vectors(field: &FieldSchema, segment: &SegmentEntry) -> u64 {
    let Some(each) = element_bytes(field) else {
        return segment.rows;
    };
    let files = segment.files.iter();
    let files = files.filter(|file| file.role == FileRole::Vector(field.id));
    files.map(|file| file.object.size).sum::<u64>() / each
}

/// The size of one vector, if the field has arrays of them.
#[must_use]
pub fn element_bytes(field: &FieldSchema) -> Option<u64> {
    let bytes = field.data_type.element()?.vector()?.bytes(field.dim?)?;
    Some(bytes.max(1) as u64)
}

/// Returns the maximum segment size for a merge of full segments. Only one such merge runs at a
/// time, so each of its index builds may take half of the budget. The result's `bytes` excludes
/// dense vectors, except those in arrays.
#[must_use]
pub fn large_size_max(meta: &CollectionMeta, budget: u64, builder: GraphBuilder) -> SegmentSize {
    let build = (budget / 2).min(LARGE_BUILD_BYTES_MAX);
    let indexed = segment_size_max(meta, build * BUDGET_DIVISOR, builder);
    SegmentSize {
        rows: indexed.rows,
        bytes: indexed.bytes.min(build / SCALAR_INDEX_COPIES),
    }
}

/// Memory for building the index of a field over [`SAMPLE`] rows.
fn index_bytes(meta: &CollectionMeta, field: &FieldSchema, builder: GraphBuilder) -> u64 {
    let dim = field.dim.unwrap_or(0) as usize;
    let index = meta.indexes.iter().find(|index| index.field == field.id);
    let (params, layout) = match index.map(|index| &index.kind) {
        Some(&IndexKind::Hnsw {
            m,
            ef_construction,
            layout,
        }) => (
            HnswParams::nearest(m, ef_construction),
            crate::index_kind::hnsw_layout(layout),
        ),
        Some(&IndexKind::Ivf { nlist, refine }) => {
            // Assume the worst case: an `nlist` that is too large for a segment costs as much per
            // row as any larger value.
            let nlist = nlist.map(|_| u32::MAX);
            return IvfParams { nlist, refine }.build_bytes(SAMPLE, dim);
        }
        _ => (HnswParams::TYPICAL, HnswLayout::Compact),
    };
    build_bytes(SAMPLE, dim, params, layout, builder)
}
