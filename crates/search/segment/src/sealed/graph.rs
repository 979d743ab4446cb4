//! A segment's graph, with the blocks that are derived for it while memory is spare
//! (docs/internals/graph-index.md). Searches find the same with and without them.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use holdfast_index::{Cancel, Cancelled, HnswIndex, SpareMemory};
use parking_lot::Mutex;

/// A query without derived blocks takes about as long as deriving those of this many rows.
const ROWS_PER_QUERY: usize = 256;

/// An open graph.
#[derive(Debug)]
pub(super) struct Graph {
    stored: Arc<HnswIndex>,
    derived: Arc<Mutex<Option<Derived>>>,
    /// How many more queries must go without derived blocks until the next attempt to derive them. So a
    /// node whose memory is often short spends no more time on deriving than on those queries.
    patience: AtomicUsize,
}

/// The same graph with derived blocks.
#[derive(Debug)]
struct Derived {
    index: Arc<HnswIndex>,
    _loan: SpareMemory,
}

impl Graph {
    pub(super) fn new(stored: HnswIndex) -> Self {
        Self {
            stored: Arc::new(stored),
            derived: Arc::default(),
            patience: AtomicUsize::new(0),
        }
    }

    /// The graph as it is in its file.
    pub(super) fn stored(&self) -> &HnswIndex {
        &self.stored
    }

    /// The graph that one query of a search walks.
    pub(super) fn for_query(&self) -> Arc<HnswIndex> {
        if self.stored.derived_bytes().is_some() {
            if let Some(derived) = &*self.derived.lock() {
                return Arc::clone(&derived.index);
            }
            self.patience
                .update(Relaxed, Relaxed, |left| left.saturating_sub(1));
        }
        Arc::clone(&self.stored)
    }

    /// Whether [`Self::derive_blocks`] has work to do.
    pub(super) fn are_blocks_due(&self) -> bool {
        self.patience.load(Relaxed) == 0 && self.stored.derived_bytes().is_some()
    }

    /// Derives the blocks if they are due, and memory can be borrowed for them. If that memory is
    /// recalled meanwhile, `cancel` is set.
    pub(super) fn derive_blocks(&self, cancel: &Cancel) -> Result<(), Cancelled> {
        let Some(bytes) = self
            .stored
            .derived_bytes()
            .filter(|_| self.are_blocks_due())
        else {
            return Ok(());
        };
        let flag = cancel.clone();
        let peak = cancel.borrow_memory(bytes.kept + bytes.passing, move || flag.cancel());
        let derived = match peak {
            Some(_) => self.stored.with_derived_blocks(cancel),
            None => Ok(None),
        };
        drop(peak);
        let recalled = Arc::downgrade(&self.derived);
        let recall = move || drop(recalled.upgrade().and_then(|it| it.lock().take()));
        // The lock makes a recall wait until there is something to free.
        let mut place = self.derived.lock();
        self.patience
            .store(1 + self.stored.len() / ROWS_PER_QUERY, Relaxed);
        if let Some(index) = derived? {
            let loan = cancel.borrow_memory(bytes.kept, recall);
            *place = loan.map(|loan| Derived {
                index: Arc::new(index),
                _loan: loan,
            });
        }
        Ok(())
    }
}
