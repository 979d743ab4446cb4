//! The memory that jobs need.

use holdfast_index::{
    GraphBuilder, HnswLayout, HnswParams, IvfParams, build_bytes, sparse_build_memory,
};
use holdfast_runtime::OverBudget;
use holdfast_segment::IndexBuild;
use holdfast_storage::SegmentEntry;
use holdfast_types::{Code, CollectionSchema, Failure, FieldSchema, FileRole};

/// Bytes that an index over scalars takes while it is built, for each byte of its column: the values with their
/// rows, sorted, then the parts of the file, then the file.
const COPIES: u64 = 6;
/// Like [`COPIES`], for a prefilter index: three entries for each character, or a term for each
/// JSON value.
const PREFILTER_COPIES: u64 = 24;
/// Bytes for each row of an R-tree: its bounds, sorted and by level, then the parts of the file, then the file.
const RTREE_ROW: u64 = 160;
/// Bytes of an entry of a sparse vector: its dimension and its value.
const SPARSE_ENTRY: u64 = 8;
/// Bytes for each band of a MinHash signature: its hash and its row, times [`COPIES`].
const MINHASH_BAND: u64 = COPIES * 16;

/// Bytes that a merge keeps for each row: where it comes from, where it goes, and its key.
const MERGED_ROW: u64 = 96;
/// Bytes that a merge takes for each byte of Keys files: the keys, the parts of their file, then the file.
const KEY_COPIES: u64 = 3;
/// Bytes of a merge's files that are in memory at a time, at most: a record batch, and buffers.
const MERGE_BUFFERS: u64 = 32 << 20;

/// Bytes that merging these segments needs, without their deletes and indexes. Columns and vectors
/// pass through temporary files.
pub(crate) fn of_merge(schema: &CollectionSchema, sources: &[SegmentEntry]) -> u64 {
    let each = sources.iter().map(|source| {
        source.rows * MERGED_ROW
            + KEY_COPIES * source.uncompressed_file_bytes(FileRole::Keys)
            + of_missing_outputs(schema, source)
    });
    let bytes: u64 = sources.iter().map(SegmentEntry::uncompressed_bytes).sum();
    each.sum::<u64>() + bytes.min(MERGE_BUFFERS)
}

/// Bytes that building this index over a segment needs, besides the mapped files.
pub(crate) fn of_index_build(
    build: &IndexBuild,
    builder: GraphBuilder,
    field: &FieldSchema,
    segment: &SegmentEntry,
) -> u64 {
    let vectors = holdfast_scan::indexed_vectors(field, segment);
    match build {
        IndexBuild::Hnsw { params, layout, .. } => {
            of_graph(*params, *layout, builder, field, vectors)
        }
        IndexBuild::Ivf { params, .. } => of_ivf(*params, field, vectors),
        IndexBuild::Sparse | IndexBuild::SparseBm25 => {
            let role = FileRole::Vector(field.id);
            let bytes = segment.uncompressed_file_bytes(role);
            // Packed terms are unpacked into a buffer, which may be half empty.
            let is_packed = segment.bytes_saved_in(role) > 0;
            let unpacked = if is_packed { 2 * bytes } else { 0 };
            sparse_build_memory(segment.rows, bytes / SPARSE_ENTRY) + unpacked
        }
        IndexBuild::Prefilter(_) => {
            let longest = field.max_length.map_or(u64::MAX, u64::from);
            let columns = segment.uncompressed_file_bytes(FileRole::Columns);
            PREFILTER_COPIES * columns.min(longest.saturating_mul(segment.rows))
        }
        IndexBuild::MinHash(params) => MINHASH_BAND * vectors * u64::from(params.bands),
        IndexBuild::RTree => RTREE_ROW * segment.rows,
        IndexBuild::Scalar(_) | IndexBuild::JsonPath { .. } | IndexBuild::Text => {
            COPIES * segment.uncompressed_file_bytes(FileRole::Columns)
        }
    }
}

/// Bytes that building a graph over this many rows needs.
fn of_graph(
    params: HnswParams,
    layout: HnswLayout,
    builder: GraphBuilder,
    field: &FieldSchema,
    rows: u64,
) -> u64 {
    let dim = field.dim.unwrap_or(0) as usize;
    build_bytes(rows, dim, params, layout, builder)
}

/// Bytes that building an IVF index over this many rows needs.
fn of_ivf(params: IvfParams, field: &FieldSchema, rows: u64) -> u64 {
    params.build_bytes(rows, field.dim.unwrap_or(0) as usize)
}

/// Bytes that a merge adds to a segment that is older than some functions: their outputs, first computed and then
/// in their files. Terms are about as large as their texts.
pub(crate) fn of_missing_outputs(schema: &CollectionSchema, segment: &SegmentEntry) -> u64 {
    let outputs = schema
        .local_functions()
        .filter_map(|f| schema.field_by_id(f.output));
    let has = |role: FileRole| segment.files.iter().any(|file| file.role == role);
    let missing = outputs.filter(|output| !has(FileRole::Vector(output.id)));
    let bytes = missing.map(|output| match output.vector_bytes() {
        Some(bytes) => segment.rows * bytes as u64,
        None => segment.uncompressed_file_bytes(FileRole::Columns),
    });
    2 * bytes.sum::<u64>()
}

/// The failure of a job that gets no memory. If the job can never fit, the message says what to
/// change, and the coordinator reports it to clients that wait for the index. Other jobs are
/// retried.
pub(crate) fn failure(over: OverBudget) -> Failure {
    if over.bytes <= over.limit {
        let message = format!("{over}: if that lasts, raise memory_budget of the worker");
        return Failure::new(Code::Unavailable, message);
    }
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    Failure::new(
        Code::QuotaExceeded,
        format!(
            "this needs {} MiB of memory, and the memory budget of the worker leaves it {} MiB at most: raise \
             memory_budget there",
            mib(over.bytes),
            mib(over.limit)
        ),
    )
}
