//! Lets the segments of a read reserve memory from the budget.

use std::sync::Arc;

use holdfast_index::{Cancel, MemorySource, SparePriority};
use holdfast_runtime::{CpuPool, MemoryBudget, MemoryKind};

/// Segments may take at most `1 / SPARE_DIVISOR` of the memory budget as spare memory.
const SPARE_DIVISOR: u64 = 5;

#[derive(Debug)]
struct Budget(Arc<MemoryBudget>);

impl MemorySource for Budget {
    fn reserve(&self, bytes: u64, cancel: &Cancel) -> Result<Box<dyn Send>, String> {
        match self.0.reserve_in_job(bytes, || cancel.is_cancelled()) {
            Ok(memory) => Ok(Box::new(memory)),
            Err(over) => Err(over.to_string()),
        }
    }

    fn reserve_spare(&self, bytes: u64, priority: SparePriority) -> Option<Box<dyn Send + Sync>> {
        let spare = self.0.total() / SPARE_DIVISOR;
        let limit = match priority {
            SparePriority::High => spare,
            SparePriority::Low => spare / 2,
        };
        let wanted = self.0.used(MemoryKind::Sealed).saturating_add(bytes);
        if wanted > limit {
            return None;
        }
        Some(Box::new(
            self.0.try_reserve(MemoryKind::Sealed, bytes).ok()?,
        ))
    }

    fn lend(&self, bytes: u64, recall: Box<dyn FnOnce() + Send>) -> Option<Box<dyn Send + Sync>> {
        Some(Box::new(self.0.lend(bytes, recall)?))
    }
}

/// Attaches the pool's memory budget to `cancel`, so that segments can reserve from it.
#[must_use]
pub fn within_budget(pool: &CpuPool, cancel: Cancel) -> Cancel {
    match pool.budget() {
        Some(budget) => cancel.with_memory(Arc::new(Budget(Arc::clone(budget)))),
        None => cancel,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_memory_is_counted_and_ends_at_a_fifth_of_the_budget() {
        let budget = Budget(MemoryBudget::new(1_000));
        let first = budget.reserve_spare(150, SparePriority::High);
        assert_eq!(budget.0.used(MemoryKind::Sealed), 150);
        assert!(budget.reserve_spare(51, SparePriority::High).is_none());
        drop(first);
        assert!(budget.reserve_spare(200, SparePriority::High).is_some());
    }

    #[test]
    fn data_of_low_priority_leaves_half_of_the_spare_memory() {
        let budget = Budget(MemoryBudget::new(1_000));
        let _codes = budget.reserve_spare(100, SparePriority::Low).unwrap();
        assert!(budget.reserve_spare(1, SparePriority::Low).is_none());
        assert!(budget.reserve_spare(100, SparePriority::High).is_some());
    }
}
