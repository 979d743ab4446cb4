//! A segment's graph, with the blocks that are derived for it while it is searched and memory is spare
//! (docs/internals/graph-index.md).

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use holdfast_index::{Cancel, Cancelled, HnswIndex, HnswLayout, SpareMemory, VectorData};
use parking_lot::Mutex;

use crate::SearchSpec;

/// Minimum number of vectors for derived blocks. A smaller graph mostly stays in the processor's caches.
const VECTORS_MIN: usize = 20_000;
/// Blocks are derived after this many queries, so that a few searches cause no work.
const QUERIES_MIN: usize = 100;
/// Each further attempt waits for twice as many queries as the one before, up to this number. So a node
/// whose memory is often short does not spend its time on deriving.
const QUERIES_MAX: usize = 100_000;

/// An open graph.
#[derive(Debug)]
pub(super) struct Graph {
    stored: Arc<HnswIndex>,
    derived: Arc<Mutex<Option<Derived>>>,
    may_derive: AtomicBool,
    /// The queries that have gone without blocks since the last attempt to derive them.
    queries: AtomicUsize,
    /// The number of `queries` at which the next attempt is due.
    queries_due: AtomicUsize,
}

/// The same graph with derived blocks.
#[derive(Debug)]
struct Derived {
    index: Arc<HnswIndex>,
    _loan: SpareMemory,
}

impl Graph {
    pub(super) fn new(stored: HnswIndex, layout: HnswLayout) -> Self {
        Self {
            may_derive: (layout == HnswLayout::Derived && stored.len() >= VECTORS_MIN).into(),
            stored: Arc::new(stored),
            derived: Arc::default(),
            queries: AtomicUsize::new(0),
            queries_due: AtomicUsize::new(QUERIES_MIN),
        }
    }

    /// The graph as it is in its file.
    pub(super) fn stored(&self) -> &HnswIndex {
        &self.stored
    }

    /// The graph that one query of a search walks.
    pub(super) fn for_query(&self, spec: &SearchSpec) -> Arc<HnswIndex> {
        if self.may_derive.load(Relaxed) && !spec.params.is_repeatable {
            if let Some(derived) = &*self.derived.lock() {
                return Arc::clone(&derived.index);
            }
            self.queries.fetch_add(1, Relaxed);
        }
        Arc::clone(&self.stored)
    }

    /// Whether [`Self::derive_blocks`] has work to do.
    pub(super) fn are_blocks_due(&self) -> bool {
        self.queries.load(Relaxed) >= self.queries_due.load(Relaxed)
    }

    /// Derives the blocks if they are due, and memory can be borrowed for them. If that memory is
    /// recalled meanwhile, `cancel` is set.
    pub(super) fn derive_blocks(
        &self,
        data: &VectorData<'_>,
        cancel: &Cancel,
    ) -> Result<(), Cancelled> {
        if !self.are_blocks_due() {
            return Ok(());
        }
        let outcome = self.attempt(data, cancel);
        let due = self.queries_due.load(Relaxed);
        self.queries_due.store(QUERIES_MAX.min(2 * due), Relaxed);
        self.queries.store(0, Relaxed);
        outcome
    }

    fn attempt(&self, data: &VectorData<'_>, cancel: &Cancel) -> Result<(), Cancelled> {
        let Some(bytes) = self.stored.derived_bytes() else {
            self.may_derive.store(false, Relaxed);
            return Ok(());
        };
        let flag = cancel.clone();
        let Some(peak) = cancel.borrow_memory(bytes.kept + bytes.passing, move || flag.cancel())
        else {
            return Ok(());
        };
        let Some(derived) = self.stored.with_derived_blocks(data, cancel)? else {
            self.may_derive.store(false, Relaxed);
            return Ok(());
        };
        drop(peak);
        let place = Arc::downgrade(&self.derived);
        let recall = move || drop(place.upgrade().and_then(|it| it.lock().take()));
        // The lock makes a recall wait until there is something to free.
        let mut place = self.derived.lock();
        let loan = cancel.borrow_memory(bytes.kept, recall);
        *place = loan.map(|loan| Derived {
            index: Arc::new(derived),
            _loan: loan,
        });
        Ok(())
    }
}
