//! Searches in two steps: an index names candidates, and the caller compares the best of them.
//!
//! The caller can rank the candidates of several indexes together, and have their vectors read from
//! disk at the same time.

use std::cmp::Ordering;

use holdfast_types::Metric;

use crate::{
    kernel::{Scan, prefetch, prefetch_ends, with_distance},
    search::Neighbor,
    vectors::{QueryVector, VectorData},
};

/// Number of vectors that are prefetched ahead of the one that is being compared.
pub(crate) const ROWS_AHEAD: usize = 3;
/// Number of vectors whose addresses are translated before the first one is compared.
const ADDRESSES_AHEAD: usize = 32;

/// A candidate row whose distance is only estimated, because its full vector has not been compared.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Estimate {
    /// The segment row.
    pub row: u32,
    /// The distance as estimated from the row's quantized codes.
    pub distance: f32,
    /// By how much the exact distance may be smaller.
    pub margin: f32,
}

/// A row that has been compared, with its *rank*: the larger of its distance and the least distance that
/// its estimate allowed for. The hits of a search are the rows of the lowest rank. So a row whose least
/// distance is beyond the last hit's rank need not be compared, and comparing it changes no hit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RankedNeighbor {
    /// The row and its exact distance.
    pub neighbor: Neighbor,
    /// The rank, which is not below the distance.
    pub rank: f32,
}

impl RankedNeighbor {
    /// Ranks a row that had this least distance. A least distance that is NaN counts for nothing.
    #[must_use]
    pub fn new(neighbor: Neighbor, least: f32) -> Self {
        let is_too_far = least > neighbor.distance;
        Self {
            neighbor,
            // The sum is never -0, which would be ordered before 0.
            rank: if is_too_far {
                least + 0.0
            } else {
                neighbor.distance
            },
        }
    }

    /// Orders rows by rank, then distance, then number.
    #[must_use]
    pub fn cmp_by_rank(&self, other: &Self) -> Ordering {
        let by_rank = self.rank.total_cmp(&other.rank);
        by_rank.then(self.neighbor.cmp(&other.neighbor))
    }

    /// Keeps the `k` rows of the lowest rank, and orders them by distance, then number.
    pub fn keep_best(rows: &mut Vec<Self>, k: usize) {
        if rows.len() > k {
            rows.select_nth_unstable_by(k, Self::cmp_by_rank);
            rows.truncate(k);
        }
        rows.sort_unstable_by_key(|it| it.neighbor);
    }
}

impl From<Neighbor> for RankedNeighbor {
    /// A row that no estimate could have ruled out.
    fn from(neighbor: Neighbor) -> Self {
        Self {
            neighbor,
            rank: neighbor.distance,
        }
    }
}

/// The rows of one index that may be hits of one query, each once, in any order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Estimates {
    /// Rows whose exact distance is known.
    pub exact: Vec<Neighbor>,
    /// Rows whose distance is only estimated.
    pub estimated: Vec<Estimate>,
    /// The estimate above which rows were left out. Set only if the margins are assumed, in which
    /// case the caller must correct them by the errors that it observes. `estimated` is then ordered by
    /// distance, then row.
    pub reach: Option<f32>,
}

impl Estimates {
    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.exact.len() + self.estimated.len()
    }

    /// Whether there is no row.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl From<Vec<Neighbor>> for Estimates {
    fn from(exact: Vec<Neighbor>) -> Self {
        Self {
            exact,
            ..Self::default()
        }
    }
}

/// The distances from `query` to these rows of `data`, as every search computes them.
///
/// # Panics
/// If the rows are sparse, one of them does not exist, or the query does not fit them
/// ([`VectorData::check_query`]).
#[must_use]
pub fn exact_distances(
    data: &VectorData<'_>,
    query: &QueryVector,
    metric: Metric,
    rows: &[u32],
) -> Vec<f32> {
    with_distance(data, query, metric, Distances { data, rows })
}

struct Distances<'a> {
    data: &'a VectorData<'a>,
    rows: &'a [u32],
}

impl Scan for Distances<'_> {
    type Out = Vec<f32>;

    fn run(self, distance: impl Fn(usize) -> f32) -> Self::Out {
        let Self { data, rows } = self;
        for &row in rows.iter().take(ADDRESSES_AHEAD) {
            prefetch_ends(data.row_bytes(row as usize));
        }
        for &row in rows.iter().take(ROWS_AHEAD) {
            prefetch(data.row_bytes(row as usize));
        }
        let compare = |(i, &row): (usize, &u32)| {
            if let Some(&ahead) = rows.get(i + ROWS_AHEAD) {
                prefetch(data.row_bytes(ahead as usize));
            }
            distance(row as usize)
        };
        rows.iter().enumerate().map(compare).collect()
    }
}
