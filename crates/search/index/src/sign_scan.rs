//! The scan that rules out most rows by their 1-bit codes, with or without an index.
//!
//! A row's code gives the *least* distance that the row is likely to have. The *rank* of a row is the
//! larger of that and its real distance, and a scan returns the `k` rows of the lowest rank. So it
//! loses a hit only if the row's code errs by more than the recall target allows for.
//!
//! Ranks depend only on rows and query. Stored codes spare a scan most comparisons. Without them it
//! compares all rows, encodes the nearest, and returns the same.
//!
//! | module        | what it does                                                         |
//! |---------------|----------------------------------------------------------------------|
//! | [`encoder`]   | turns rows into codes, and prepares queries for them                 |
//! | [`codes`]     | the codes of a column, which are derived in memory                   |
//! | [`blocks`]    | a copy of the codes that scans ask for, in blocks                    |
//! | [`estimated`] | the least distances of all allowed rows                              |
//! | [`survivors`] | compares rows until all others are ruled out                         |

mod blocks;
mod codes;
mod encoder;
mod estimated;
mod survivors;
#[cfg(test)]
pub(crate) mod tests;

use std::{
    ops::{Bound, RangeInclusive},
    sync::Arc,
};

use holdfast_types::VectorType;

pub use self::{codes::SignCodes, encoder::SignEncoder};
pub(crate) use self::{
    encoder::{CENTRE_SAMPLE, bits_for, deviations},
    survivors::{Comparer, Wanted, survivors},
};
use crate::{
    allow::AllowedRows,
    estimates::{RankedNeighbor, exact_distances},
    kernel::lookup::BITS_MAX,
    search::{Cancel, Cancelled, DistanceRange, Neighbor},
    vectors::{QueryVector, VectorData},
};

/// Rows compared between two checks of the cancel flag.
const ROWS_PER_POLL: usize = 1024;

/// The dimensions that 1-bit codes serve. Below them, a code has a third of the bytes of its vector or more.
pub(crate) const SIGN_DIMS: RangeInclusive<usize> = 64..=BITS_MAX;

/// Whether vectors of this type and dimension can have 1-bit codes.
#[must_use]
pub fn has_sign_codes(data_type: VectorType, dim: usize) -> bool {
    !matches!(data_type, VectorType::Binary | VectorType::Sparse) && SIGN_DIMS.contains(&dim)
}

/// One of the columns that a scan goes through.
#[derive(Clone, Copy)]
pub struct ScannedColumn<'a> {
    /// The vectors.
    pub data: VectorData<'a>,
    /// The codes of `data`. A scan derives some of those that are missing. `None` if `data` does not
    /// outlive the scan.
    pub codes: Option<&'a SignCodes>,
    /// The rows of `data` that may be hits.
    pub allow: AllowedRows<'a>,
    /// The number that the scan gives to the first row of `data`. The numbers of a column must be
    /// above those of the columns before it.
    pub first: u32,
}

/// A search of rows without an index. It compares the vectors of the rows that their codes do not rule out.
pub struct SignScan<'a> {
    /// The rows. [`has_sign_codes`] must be true of their vectors.
    pub columns: &'a [ScannedColumn<'a>],
    /// The encoder of all columns, whose metric is that of the search. A column must get an equal one
    /// in every scan by that metric.
    pub encoder: &'a Arc<SignEncoder>,
    /// The number of hits.
    pub k: usize,
    /// The recall target. Without one, next to no hit is lost.
    pub recall: Option<f32>,
    /// The distances that hits may have.
    pub within: &'a DistanceRange,
    /// Rows whose rank is beyond this are left out, because other segments have enough better ones.
    pub bound: f32,
    /// Called with the numbers of the rows whose vectors are compared next, if they are scattered.
    pub read_ahead: &'a dyn Fn(&[u32]),
    /// Also gives the spare memory for codes.
    pub cancel: &'a Cancel,
}

impl SignScan<'_> {
    /// The hits, ordered by distance, then number. Their distances are exact.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// If the query does not fit the rows ([`VectorData::check_query`]).
    pub fn run(&self, query: &QueryVector) -> Result<Vec<RankedNeighbor>, Cancelled> {
        if self.k == 0 {
            return Ok(Vec::new());
        }
        // A range is expected to have all its rows, also those at its ends.
        let recall = self.recall.filter(|_| *self.within == DistanceRange::ALL);
        let within = self.within.up_to(self.bound);
        let end = |bound| match bound {
            Bound::Included(end) | Bound::Excluded(end) => Some(end),
            Bound::Unbounded => None,
        };
        let wanted = Wanted {
            k: self.k,
            start: end(within.from),
            bound: end(within.to).unwrap_or(f32::INFINITY),
            deviations: deviations(recall),
        };
        let by_vectors = ByVectors { scan: self, query };
        let rows = survivors(
            self.columns,
            self.encoder,
            query,
            wanted,
            &by_vectors,
            self.cancel,
        )?;
        let rows = rows
            .into_iter()
            .filter(|(row, _)| within.contains(row.distance));
        let mut hits = Vec::from_iter(rows.map(|(row, least)| RankedNeighbor::new(row, least)));
        RankedNeighbor::keep_best(&mut hits, self.k);
        Ok(hits)
    }
}

/// Compares rows exactly.
struct ByVectors<'a> {
    scan: &'a SignScan<'a>,
    query: &'a QueryVector,
}

impl Comparer for ByVectors<'_> {
    /// A scan then takes about twice as long.
    const SCANNED_PER_DERIVED: usize = 4;

    fn distances(&self, mut rows: &[u32]) -> Result<Vec<f32>, Cancelled> {
        let scan = self.scan;
        // More rows lie close enough together for the disk's read-ahead.
        if rows.len() <= ROWS_PER_POLL {
            (scan.read_ahead)(rows);
        }
        let metric = scan.encoder.metric();
        let mut distances = Vec::with_capacity(rows.len());
        while let Some(&next) = rows.first() {
            scan.cancel.check()?;
            let column = column_of(scan.columns, next);
            let own = rows.iter().map(|row| row - column.first);
            let own = own.take_while(|row| (*row as usize) < column.data.len());
            let own = Vec::from_iter(own.take(ROWS_PER_POLL));
            distances.extend(exact_distances(&column.data, self.query, metric, &own));
            rows = &rows[own.len()..];
        }
        Ok(distances)
    }

    fn at_least(&self, row: Neighbor) -> Option<f32> {
        let from_start = DistanceRange {
            to: Bound::Unbounded,
            ..*self.scan.within
        };
        from_start.contains(row.distance).then_some(row.distance)
    }

    fn at_most(&self, row: Neighbor) -> f32 {
        self.at_least(row).unwrap_or(f32::INFINITY)
    }
}

/// The column that has the row with this number.
fn column_of<'a, 'b>(columns: &'a [ScannedColumn<'b>], row: u32) -> &'a ScannedColumn<'b> {
    &columns[columns.partition_point(|column| column.first <= row) - 1]
}
