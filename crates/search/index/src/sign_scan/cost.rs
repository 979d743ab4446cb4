//! When 1-bit codes save time, and what a scan costs. Times are in nanoseconds on a 2 GHz Xeon.

use holdfast_types::VectorType;

use super::{
    blocks::GATHER_COST,
    encoder::{CENTRE_SAMPLE, bits_for},
};
use crate::kernel::lookup::BITS_MAX;

/// Minimum dimension for 1-bit codes. Below it, a code has a third of the bytes of its vector or more.
const DIM_MIN: usize = 64;
/// About how many rows are not ruled out, for each hit.
const SURVIVORS_PER_HIT: usize = 12;

/// Whether vectors of this type and dimension can have 1-bit codes.
#[must_use]
pub fn has_sign_codes(data_type: VectorType, dim: usize) -> bool {
    let is_dense = !matches!(data_type, VectorType::Binary | VectorType::Sparse);
    is_dense && (DIM_MIN..=BITS_MAX).contains(&dim)
}

/// What the cost of a scan depends on. It must not include which codes exist, because replicas would
/// then choose differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanShape {
    /// The dimension of the vectors, which are neither binary nor sparse.
    pub dim: usize,
    /// The number of allowed rows.
    pub passing: usize,
    /// The number of hits.
    pub k: usize,
    /// Whether rows are compared by the 8-bit codes of a graph, and not by their vectors.
    pub by_bytes: bool,
}

impl ScanShape {
    /// Whether the scan rules out rows by their 1-bit codes. If so, there are enough rows for
    /// [`SignEncoder::of_first_rows`](super::SignEncoder::of_first_rows).
    #[must_use]
    pub fn uses_signs(&self) -> bool {
        (DIM_MIN..=BITS_MAX).contains(&self.dim)
            && self.passing >= CENTRE_SAMPLE
            && self.nanos_with_signs(usize::MAX) < self.nanos_without_signs()
    }

    /// The time of the scan in a column of `rows` rows, once the codes that it uses are derived.
    #[must_use]
    pub fn nanos(&self, rows: usize) -> usize {
        if self.uses_signs() {
            self.nanos_with_signs(rows)
        } else {
            self.nanos_without_signs()
        }
    }

    /// The time of comparing all allowed rows.
    #[must_use]
    pub fn nanos_without_signs(&self) -> usize {
        let eighths = if self.by_bytes { 1 } else { 6 };
        self.passing * (10 + self.dim * eighths / 8)
    }

    fn nanos_with_signs(&self, rows: usize) -> usize {
        let bits = bits_for(self.dim);
        let preparation = 12 * bits;
        let estimates = rows.min(GATHER_COST * self.passing) * (bits + 128) / 80;
        let scattered_row = if self.by_bytes {
            40 + self.dim / 4
        } else {
            60 + self.dim
        };
        preparation + estimates + self.k.min(self.passing) * SURVIVORS_PER_HIT * scattered_row
    }
}
