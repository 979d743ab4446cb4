//! Lets the segments of a read reserve memory from the budget.

use std::sync::Arc;

use holdfast_index::{Cancel, MemorySource};
use holdfast_runtime::{CpuPool, MemoryBudget};

#[derive(Debug)]
struct Budget(Arc<MemoryBudget>);

impl MemorySource for Budget {
    fn reserve(&self, bytes: u64, cancel: &Cancel) -> Result<Box<dyn Send>, String> {
        match self.0.reserve_in_job(bytes, || cancel.is_cancelled()) {
            Ok(memory) => Ok(Box::new(memory)),
            Err(over) => Err(over.to_string()),
        }
    }
}

/// The flag for a job of this pool.
pub(crate) fn within_budget(pool: &CpuPool, cancel: Cancel) -> Cancel {
    match pool.budget() {
        Some(budget) => cancel.with_memory(Arc::new(Budget(Arc::clone(budget)))),
        None => cancel,
    }
}
