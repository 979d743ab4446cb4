//! The memory that a read takes step by step: for its filters, and for hits that it keeps.

use std::sync::Arc;

use holdfast_runtime::{MemoryBudget, MemoryKind, Reservation};
use holdfast_types::{Coded, Failure};

/// This much is granted even if the budget is exhausted, because a short filter is no reason to
/// refuse a call.
const ALWAYS_BYTES: u64 = 256 << 10;

/// What a read has reserved. Dropping it releases that.
pub(crate) struct ReadMemory {
    budget: Arc<MemoryBudget>,
    held: Reservation,
}

impl ReadMemory {
    /// Creates an empty reservation.
    pub(crate) fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self {
            budget: Arc::clone(budget),
            held: budget.charge(MemoryKind::Query, 0),
        }
    }

    /// Creates a reservation on a private, unlimited budget.
    #[cfg(test)]
    pub(crate) fn unlimited() -> Self {
        Self::new(&MemoryBudget::new(u64::MAX))
    }

    /// Reserves more, without waiting.
    ///
    /// # Errors
    /// `QuotaExceeded`, with the `remedy`.
    pub(crate) fn reserve(&mut self, bytes: u64, remedy: &str) -> Result<(), Failure> {
        let all = self.held.bytes().saturating_add(bytes);
        if all <= ALWAYS_BYTES {
            self.held.resize(all);
            return Ok(());
        }
        let more = self.budget.try_reserve(MemoryKind::Query, bytes);
        self.held
            .merge(more.map_err(|over| over.to_failure().within(remedy))?);
        Ok(())
    }
}
