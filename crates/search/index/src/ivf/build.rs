//! The parameters of an IVF index, the memory that a build needs, and its steps.

use holdfast_types::{Metric, VectorType};

use super::{
    kmeans::{Points, cluster},
    space::Space,
    write::{Clusters, REFINED_TAIL, write_index},
};
use crate::{
    Cancelled,
    error::BuildError,
    hnsw::BuildProgress,
    kernel::lookup::{BITS_MAX, ROWS, TAIL, bits_for},
    rows::FloatRows,
    search::Cancel,
    vectors::VectorData,
};

/// Average number of rows of a list if `nlist` is not given.
const LIST_ROWS: usize = 256;
/// Without `nlist`, there are at most this many lists for the square root of the rows. With more, a search
/// would spend longer on ranking the lists than it saves in scanning them.
const LISTS_PER_ROOT: usize = 2;
/// Minimum average number of rows of a list. In shorter ones, many slots of the blocks would be empty.
const LIST_ROWS_MIN: usize = 64;
/// A row is long if it is more than this many times as far from the mean as the median row.
const LONG_FACTOR: f32 = 2.0;
/// Bytes of a row in k-means besides its codes: its step and length, its lists, and its move.
const CLUSTERING_BYTES: u64 = 80;
/// Bytes of a build that do not depend on the rows.
const FIXED_BYTES: u64 = 1 << 20;

/// Parameters for building an IVF index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IvfParams {
    /// Number of lists, unless there are too few rows for it. `None` means one list for 256 rows,
    /// and at most twice the square root of the rows.
    pub nlist: Option<u32>,
    /// Whether the index also has 8-bit codes, so that a search reads fewer vectors.
    pub refine: bool,
}

impl IvfParams {
    /// Maximum number of dimensions.
    pub const DIM_MAX: usize = BITS_MAX;

    /// An upper estimate of the peak bytes that [`build_ivf`] allocates. It excludes the input
    /// vectors.
    #[must_use]
    pub fn build_bytes(self, rows: u64, dim: usize) -> u64 {
        let bits = bits_for(dim).unwrap_or(BITS_MAX);
        // Splitting long lists adds a few lists. The last block of each list may have a single row.
        let lists = self.lists(rows as usize) as u64 * 3 / 2;
        let blocks = rows / ROWS as u64 + lists;
        let refined = usize::from(self.refine) * ROWS * (bits + REFINED_TAIL);
        let block = (4 * (bits + TAIL) + refined) as u64;
        let centroids = lists * (bits as u64 + CLUSTERING_BYTES);
        let clustering = rows * (bits as u64 + CLUSTERING_BYTES) + centroids;
        // The sections exist twice while they are copied into the file.
        let writing = 2 * (blocks * block + centroids) + 12 * rows;
        clustering.max(writing) + FIXED_BYTES
    }

    /// The number of lists to aim for.
    fn lists(self, rows: usize) -> usize {
        let default = rows.div_ceil(LIST_ROWS).min(LISTS_PER_ROOT * rows.isqrt());
        let asked = self.nlist.map_or(default, |n| n as usize);
        asked.min(rows / LIST_ROWS_MIN).max(1)
    }
}

/// Builds the index over dense, non-binary vectors and returns the file's bytes, for
/// [`super::IvfIndex::open`]. Runs on the current rayon pool.
///
/// # Errors
/// [`BuildError::Unsupported`] for binary and sparse vectors, more than [`IvfParams::DIM_MAX`] dimensions,
/// and a metric that does not apply; [`BuildError::Cancelled`].
pub fn build_ivf(
    data: &VectorData<'_>,
    metric: Metric,
    params: IvfParams,
    progress: &BuildProgress,
    cancel: &Cancel,
) -> Result<Vec<u8>, BuildError> {
    cancel.check()?;
    let data_type = data.data_type();
    let dim = data.dim();
    let rows = FloatRows::new(*data, metric).filter(|_| metric.applies_to(data_type));
    let (Some(rows), Some(bits)) = (rows, bits_for(dim)) else {
        return Err(BuildError::Unsupported {
            what: format!("an IVF index over {data_type} of {dim} dimensions by {metric}"),
        });
    };
    if data.len() >= 1 << 31 {
        return Err(BuildError::TooLarge { what: "rows" });
    }
    let space = Space::fit(&rows, bits);
    let (points, outliers) = Points::of_rows(&rows, &space, cancel)?;
    let placed = (0..data.len() as u32).filter(|row| outliers.binary_search(row).is_err());
    let nlist = params.lists(data.len() - outliers.len());
    let mut usual: Vec<u32> = placed.collect();
    let long = match metric {
        Metric::Ip if nlist > 1 => take_long_rows(&points, &mut usual),
        _ => Vec::new(),
    };
    let long_lists = (nlist * long.len()).div_ceil(data.len().max(1));
    let mut lists = cluster(&points, usual, nlist - long_lists, cancel)?;
    lists.extend(cluster(&points, long, long_lists, cancel)?);
    let clusters = Clusters {
        nlist,
        centroids: points.means(&lists),
        lists,
        outliers,
        space,
    };
    drop(points);
    // Codes that are not smaller than the vectors would save no read.
    let element_bytes = match data_type {
        VectorType::Float => 4,
        VectorType::Float16 | VectorType::BFloat16 => 2,
        VectorType::Int8 | VectorType::Binary | VectorType::Sparse => 1,
    };
    let refine = params.refine && bits < dim * element_bytes;
    write_index(&rows, data_type, clusters, refine, progress, cancel)
}

/// Divides dense vectors into about `count` clusters, as the lists of an index are made. Rows that are
/// too long or not finite are in none.
pub(crate) fn clusters(
    data: VectorData<'_>,
    count: usize,
    cancel: &Cancel,
) -> Result<Vec<Vec<u32>>, Cancelled> {
    let (Some(rows), Some(bits)) = (FloatRows::new(data, Metric::L2), bits_for(data.dim())) else {
        return Ok(Vec::new());
    };
    let (points, outliers) = Points::of_rows(&rows, &Space::fit(&rows, bits), cancel)?;
    let placed = (0..data.len() as u32).filter(|row| outliers.binary_search(row).is_err());
    cluster(&points, placed.collect(), count, cancel)
}

/// Removes and returns the rows that are unusually far from the mean, always fewer than half. By
/// inner product they are hits even for queries far from the other rows in their direction, so they
/// get their own lists. `rows` must not be empty.
fn take_long_rows(points: &Points, rows: &mut Vec<u32>) -> Vec<u32> {
    let mut squares: Vec<f32> = rows.iter().map(|&row| points.size(row).square).collect();
    let median = *squares
        .select_nth_unstable_by(rows.len() / 2, f32::total_cmp)
        .1;
    let is_long = |row: &mut u32| points.size(*row).square > LONG_FACTOR * LONG_FACTOR * median;
    rows.extract_if(.., is_long).collect()
}
