//! The 8-bit codes of the vectors of a chunk. They are built once the chunk is searched often, so
//! rows that are only loaded and flushed never pay for them.

use std::sync::{
    OnceLock,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use holdfast_index::FlatCodes;

use crate::{SearchSpec, vectors::VectorColumn};

/// The number of exact scans after which codes are built. Building them takes about as long as
/// those scans.
const SCANS_BEFORE: usize = 8;
/// Minimum number of vectors for which codes are built.
pub(super) const ROWS_MIN: usize = 256;

/// How many times faster a row is compared by its codes than by its vector.
pub(super) const SPEEDUP: usize = 3;

#[derive(Debug, Default)]
pub(super) struct LazyCodes {
    scans: AtomicUsize,
    codes: OnceLock<Option<FlatCodes>>,
}

impl LazyCodes {
    /// Counts a search, and returns the codes if there are any for its metric.
    pub(super) fn for_search(
        &self,
        column: &VectorColumn,
        spec: &SearchSpec,
    ) -> Option<&FlatCodes> {
        let queries = spec.queries.len();
        let before = self.scans.fetch_add(queries, Relaxed);
        // Exactly one search builds the codes. Other searches do not wait for it.
        if (before..before + queries).contains(&SCANS_BEFORE) {
            self.codes
                .get_or_init(|| FlatCodes::build(&column.data().ok()?, spec.metric));
        }
        self.get().filter(|codes| codes.metric() == spec.metric)
    }

    pub(super) fn bytes(&self) -> usize {
        self.get().map_or(0, FlatCodes::bytes)
    }

    fn get(&self) -> Option<&FlatCodes> {
        self.codes.get()?.as_ref()
    }
}
