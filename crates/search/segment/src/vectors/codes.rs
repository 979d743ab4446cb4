//! The 8-bit codes that speed up exact searches of a column of vectors. They are built once the
//! column is scanned often, so rows that are only loaded, flushed and indexed never pay for them.

use holdfast_index::{Cancel, FlatCodes, flat_codes_cost};

use super::VectorColumn;
use crate::{SearchSpec, built_on_use::BuiltOnUse};

/// The number of scans of the whole column after which codes are built. Building them takes about
/// as long as those scans.
const SCANS_BEFORE: usize = 8;
/// A scan of fewer vectors than this compares them directly.
const ROWS_MIN: usize = 256;

/// The codes of one column, and the count of scanned vectors that decides when to build them.
#[derive(Debug, Default)]
pub(crate) struct LazyCodes(BuiltOnUse<FlatCodes>);

impl LazyCodes {
    /// Counts a scan of `passing` vectors, and returns the codes if they speed it up. New codes take
    /// spare memory from the budget of `cancel`; if it has none, the caller accounts for [`Self::bytes`].
    pub(crate) fn for_search(
        &self,
        column: &VectorColumn,
        spec: &SearchSpec,
        passing: usize,
        cancel: &Cancel,
    ) -> Option<&FlatCodes> {
        if passing < ROWS_MIN || column.is_windowed() {
            return None;
        }
        if self.is_build_due(column) {
            let bytes = FlatCodes::bytes_for(column.positions(), column.dim);
            let build = || FlatCodes::build(&column.data().ok()?, spec.metric);
            self.0.build(bytes, cancel, build);
        } else {
            self.0.record_work(passing * spec.queries.len());
        }
        self.of_metric(spec)
    }

    /// The cost of a scan of `passing` vectors, in comparisons of full vectors. It includes the
    /// build of the codes if that is due.
    pub(crate) fn scan_cost(
        &self,
        column: &VectorColumn,
        spec: &SearchSpec,
        passing: usize,
    ) -> usize {
        if passing < ROWS_MIN {
            passing
        } else if self.is_build_due(column) {
            SCANS_BEFORE * column.positions()
        } else {
            let by_codes = || flat_codes_cost(column.dim, passing);
            self.of_metric(spec).map_or(passing, |_| by_codes())
        }
    }

    /// Bytes of memory that the codes take.
    pub(crate) fn bytes(&self) -> usize {
        self.0.get().map_or(0, FlatCodes::bytes)
    }

    fn is_build_due(&self, column: &VectorColumn) -> bool {
        self.0.is_due(SCANS_BEFORE * column.positions())
    }

    fn of_metric(&self, spec: &SearchSpec) -> Option<&FlatCodes> {
        self.0.get().filter(|codes| codes.metric() == spec.metric)
    }
}
