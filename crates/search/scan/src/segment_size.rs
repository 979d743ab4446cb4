//! How large a segment may be, so that there is memory to write it and to build an index over it.

use holdfast_index::{GraphBuilder, HnswLayout, HnswParams, IvfParams, build_bytes};
use holdfast_meta::{CollectionMeta, IndexKind};
use holdfast_segment::SegmentSize;
use holdfast_types::FieldSchema;

/// An index build, or the files of a segment, may take the memory budget divided by this. So there
/// is room for them alongside writes and reads.
const BUDGET_DIVISOR: u64 = 4;
/// The file of an index is at most half as large as the memory of its build, and must fit into one object.
const LARGE_BUILD_BYTES_MAX: u64 = 8 << 30;
/// Bytes that an index over scalars or texts takes while it is built, for each byte of its column.
const SCALAR_INDEX_COPIES: u64 = 6;
/// Number of rows for which the memory is computed. It grows in proportion.
const SAMPLE: u64 = 1 << 20;
/// The graph of a field that has no index yet.
const LIKELY: HnswParams = HnswParams {
    m: 16,
    ef_construction: 200,
};

/// The maximum, for workers with this memory budget and this builder.
#[must_use]
pub fn segment_size_max(meta: &CollectionMeta, budget: u64, builder: GraphBuilder) -> SegmentSize {
    let fields = meta.schema.vectors();
    let fields = fields.filter(|field| field.data_type.vector().is_some_and(HnswParams::supports));
    let rows = fields.map(|field| {
        let bytes = index_bytes(meta, field, builder).max(SAMPLE);
        budget / BUDGET_DIVISOR / (bytes / SAMPLE)
    });
    SegmentSize {
        rows: rows.min().unwrap_or(u64::MAX),
        bytes: budget / BUDGET_DIVISOR,
    }
}

/// The maximum for a merge of full segments. Only one runs at a time, so each of its index builds may take
/// half of the budget. `bytes` does not count dense vectors.
#[must_use]
pub fn large_size_max(meta: &CollectionMeta, budget: u64, builder: GraphBuilder) -> SegmentSize {
    let build = (budget / 2).min(LARGE_BUILD_BYTES_MAX);
    let indexed = segment_size_max(meta, build * BUDGET_DIVISOR, builder);
    SegmentSize {
        rows: indexed.rows,
        bytes: build / SCALAR_INDEX_COPIES,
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
            fast,
        }) => (
            HnswParams::nearest(m, ef_construction),
            HnswLayout::of(fast),
        ),
        Some(&IndexKind::Ivf { nlist, refine }) => {
            // Where `nlist` is too large for a segment, its rows cost as much as with any larger one.
            let nlist = nlist.map(|_| u32::MAX);
            return IvfParams { nlist, refine }.build_bytes(SAMPLE, dim);
        }
        _ => (LIKELY, HnswLayout::Compact),
    };
    build_bytes(SAMPLE, dim, params, layout, builder)
}
