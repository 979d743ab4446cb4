//! Exact search: compares every allowed row.

mod batch;
mod codes;
mod shortlist;

use holdfast_types::Metric;

pub(crate) use self::codes::Rescore;
pub use self::{
    batch::{BATCH_QUERIES, flat_search_batch},
    codes::FlatCodes,
};
use crate::{
    allow::AllowedRows,
    estimates::ROWS_AHEAD,
    kernel::{Scan, prefetch, with_distance},
    search::{Cancel, Cancelled, DistanceRange, Neighbor, TopK},
    sparse::{SparseScoring, flat_sparse_search},
    vectors::{QueryVector, VectorData},
};

/// Rows compared between two checks of the cancel flag. They take a few hundred microseconds at
/// most.
const ROWS_PER_POLL: usize = 1024;

/// The exact `k` nearest allowed rows with a distance in `within`, ordered by distance, then row.
///
/// Sparse rows are compared by inner product, as in [`flat_sparse_search`].
///
/// # Errors
/// [`Cancelled`] soon after `cancel` is set.
///
/// # Panics
/// If the query does not fit the rows. Callers check this first, with [`VectorData::check_query`].
pub fn flat_search(
    data: &VectorData<'_>,
    query: &QueryVector,
    metric: Metric,
    allow: AllowedRows<'_>,
    k: usize,
    within: &DistanceRange,
    cancel: &Cancel,
) -> Result<Vec<Neighbor>, Cancelled> {
    if let (VectorData::Sparse(rows), QueryVector::Sparse(query)) = (data, query) {
        let scoring = SparseScoring::InnerProduct;
        return flat_sparse_search(rows, query, scoring, allow, k, within, cancel);
    }
    let scan = Flat {
        data,
        rows: data.len(),
        allow,
        k,
        within,
        cancel,
    };
    with_distance(data, query, metric, scan)
}

struct Flat<'a> {
    data: &'a VectorData<'a>,
    rows: usize,
    allow: AllowedRows<'a>,
    k: usize,
    within: &'a DistanceRange,
    cancel: &'a Cancel,
}

impl Scan for Flat<'_> {
    type Out = Result<Vec<Neighbor>, Cancelled>;

    fn run(self, distance: impl Fn(usize) -> f32) -> Self::Out {
        self.cancel.check()?;
        if self.k == 0 {
            return Ok(Vec::new());
        }
        let mut top = TopK::new(self.k, self.rows);
        let mut compare = |row: usize| {
            let distance = distance(row);
            if self.within.contains(distance) {
                top.offer(Neighbor {
                    row: row as u32,
                    distance,
                });
            }
        };
        match self.allow {
            AllowedRows::All => {
                for row in 0..self.rows {
                    if row % ROWS_PER_POLL == 0 {
                        self.cancel.check()?;
                    }
                    compare(row);
                }
            }
            AllowedRows::Bits(bits) => {
                let rows = || bits.ones().take_while(|&row| row < self.rows);
                let mut ahead = rows().skip(ROWS_AHEAD);
                for (seen, row) in rows().enumerate() {
                    // The hardware prefetcher already handles consecutive rows.
                    if let Some(ahead) = ahead.next().filter(|it| *it > row + 2 * ROWS_AHEAD) {
                        prefetch(self.data.row_bytes(ahead));
                    }
                    if seen % ROWS_PER_POLL == 0 {
                        self.cancel.check()?;
                    }
                    compare(row);
                }
            }
        }
        Ok(top.into_sorted())
    }
}

#[cfg(test)]
mod tests;
