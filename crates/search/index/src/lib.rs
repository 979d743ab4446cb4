//! Distance kernels, exact search, and the HNSW, IVF, sparse and scalar indexes.
//!
//! | module      | what it contains                             |
//! |-------------|----------------------------------------------|
//! | [`vectors`] | borrowed vector columns, and query vectors   |
//! | `rows`      | reads rows of any dense type as f32          |
//! | [`allow`]   | bit sets, and which rows a search may return |
//! | [`search`]  | hits, the range of distances, cancellation   |
//! | [`estimates`] | candidates, before their vectors are read  |
//! | `kernel`    | distance functions, chosen once per search   |
//! | `rotation`  | the random rotation before 1-bit codes       |
//! | [`flat`]    | exact search                                 |
//! | [`sign_scan`] | the scan that rules out rows by 1-bit codes |
//! | `selection` | the nearest rows that a scan has found       |
//! | [`max_sim`] | exact distances between lists of vectors     |
//! | [`method`]  | chooses between a walk and a scan            |
//! | [`hnsw`]    | the graph index over dense vectors           |
//! | [`ivf`]     | the IVF index over dense vectors       |
//! | [`calibration`] | how far a search must go for a recall    |
//! | [`centroids`] | clusters of rows, for whole segments       |
//! | [`sparse`]  | inverted lists over sparse vectors           |
//! | [`scalar`]  | indexes over scalar and array columns        |
//! | [`rtree`]   | the index over the bounds of geometries      |
//! | [`ranges`]  | files of which only some blocks are at hand  |
//! | [`error`]   | why building or opening an index failed      |
//! | `aligned`   | arrays on cache lines and huge pages         |
//! | `reused`    | buffers that a thread keeps between queries  |
//! | `file`      | the container format of all index files      |

mod aligned;
pub mod allow;
pub mod calibration;
pub mod centroids;
pub mod error;
pub mod estimates;
mod file;
pub mod flat;
#[cfg(test)]
mod golden;
pub mod hnsw;
pub mod ivf;
mod kernel;
pub mod max_sim;
pub mod method;
pub mod ranges;
mod reused;
mod rotation;
mod rows;
pub mod rtree;
pub mod scalar;
pub mod search;
mod selection;
pub mod sign_scan;
pub mod sparse;
pub mod vectors;

pub use allow::{AllowedRows, BitSet};
pub use calibration::RecallTarget;
pub use centroids::{Centroids, Clustering, VectorAddress};
pub use error::{BuildError, DamagedIndex};
pub use estimates::{Estimate, Estimates, RankedNeighbor, exact_distances};
pub use flat::{BATCH_QUERIES, FlatCodes, flat_search, flat_search_batch};
pub use hnsw::{
    BuildProgress, DerivedBytes, GraphBuilder, HnswBuild, HnswEffort, HnswIndex, HnswLayout,
    HnswParams, HnswPlan, MergedIndex, build_bytes, build_hnsw, calibrate_hnsw,
    lay_out_derived_and_calibrate, lay_out_fast,
};
pub use ivf::{IvfIndex, IvfParams, IvfSearch, build_ivf, calibrate_ivf};
pub use kernel::with_wide_vectors;
pub use max_sim::ListQuery;
pub use method::{Choice, Forced, ScanShape, flat_codes_cost, is_too_small_for_index, lists_nanos};
pub use ranges::{FileBlock, MissingBlocks, RangedFile, ReadError, read_unverified};
pub use rtree::{RTreeIndex, build_rtree};
pub use scalar::{RowLists, ScalarIndex, ScalarIndexKind, build_scalar};
pub use search::{
    Cancel, Cancelled, DistanceRange, MemorySource, Neighbor, SearchMethod, SearchStats,
    SpareMemory, SparePriority,
};
pub use sign_scan::{ScannedColumn, SignCodes, SignEncoder, SignScan, has_sign_codes};
pub use sparse::{
    SparseIndex, SparseScoring, SparseValues, TermStatistics, build_sparse, flat_sparse_search,
    flat_term_statistics, sparse_build_memory, sparse_distances,
};
pub use vectors::{
    BadSparseRows, QueryMismatch, QueryVector, SparseOffsets, SparseRows, VectorData,
};
