//! The 8-bit codes that speed up exact searches of a column of vectors. They are built once the
//! column is scanned often, so rows that are only loaded, flushed and indexed never pay for them.

use std::{
    fmt,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use holdfast_index::{FlatCodes, MemorySource, SparePriority};
use parking_lot::Mutex;

use super::VectorColumn;
use crate::SearchSpec;

/// The number of scans of the whole column after which codes are built. Building them takes about
/// as long as those scans.
const SCANS_BEFORE: usize = 8;
/// A scan of fewer vectors than this compares them directly.
const ROWS_MIN: usize = 256;
/// How many times faster a row is compared by its codes than by its vector.
const SPEEDUP: usize = 3;

/// The codes of one column, and the count of scanned vectors that decides when to build them.
#[derive(Debug, Default)]
pub(crate) struct LazyCodes {
    /// The number of vectors that searches have compared since the last attempt to build the codes.
    compared: AtomicUsize,
    /// Held by the search that builds the codes. Other searches do not wait for it.
    building: Mutex<()>,
    /// Holds `None` if the vectors can have no codes.
    built: OnceLock<Option<Built>>,
}

/// Codes together with their reservation in the memory budget.
struct Built {
    codes: FlatCodes,
    _memory: Option<Box<dyn Send + Sync>>,
}

impl fmt::Debug for Built {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.codes.fmt(f)
    }
}

impl LazyCodes {
    /// Counts a scan of `passing` vectors, and returns the codes if they speed it up. New codes take
    /// spare memory from `memory`; without it, the caller accounts for [`Self::bytes`].
    pub(crate) fn for_search(
        &self,
        column: &VectorColumn,
        spec: &SearchSpec,
        passing: usize,
        memory: Option<&dyn MemorySource>,
    ) -> Option<&FlatCodes> {
        if passing < ROWS_MIN || column.is_ranged() {
            return None;
        }
        if self.is_build_due(column) {
            self.build(column, spec, memory);
        } else if self.built.get().is_none() {
            self.compared
                .fetch_add(passing * spec.queries.len(), Relaxed);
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
            self.of_metric(spec).map_or(passing, |_| passing / SPEEDUP)
        }
    }

    /// Bytes of memory that the codes take.
    pub(crate) fn bytes(&self) -> usize {
        self.get().map_or(0, FlatCodes::bytes)
    }

    fn is_build_due(&self, column: &VectorColumn) -> bool {
        self.built.get().is_none()
            && self.compared.load(Relaxed) >= SCANS_BEFORE * column.positions()
    }

    /// Builds the codes, unless another search is doing so or there is no spare memory.
    fn build(&self, column: &VectorColumn, spec: &SearchSpec, memory: Option<&dyn MemorySource>) {
        let Some(_building) = self.building.try_lock() else {
            return;
        };
        self.compared.store(0, Relaxed);
        let bytes = FlatCodes::bytes_for(column.positions(), column.dim) as u64;
        let reserved = memory.and_then(|it| it.reserve_spare(bytes, SparePriority::Low));
        if memory.is_some() && reserved.is_none() {
            return;
        }
        self.built.get_or_init(|| {
            Some(Built {
                codes: FlatCodes::build(&column.data().ok()?, spec.metric)?,
                _memory: reserved,
            })
        });
    }

    fn of_metric(&self, spec: &SearchSpec) -> Option<&FlatCodes> {
        self.get().filter(|codes| codes.metric() == spec.metric)
    }

    fn get(&self) -> Option<&FlatCodes> {
        Some(&self.built.get()?.as_ref()?.codes)
    }
}
