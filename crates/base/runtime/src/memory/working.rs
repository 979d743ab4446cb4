//! Memory that a job on the CPU pool reserves while it runs, because the amount is not known
//! earlier.

use std::sync::{Arc, Condvar, Mutex, PoisonError};

use super::{MemoryBudget, MemoryKind, OverBudget, Reservation, count_refusals};

/// Counts the jobs that hold a [`WorkingMemory`].
#[derive(Debug, Default)]
pub(super) struct Holders {
    count: Mutex<usize>,
    released: Condvar,
}

/// A reservation that other jobs may be waiting for. Its job must not ask for a second one.
#[derive(Debug)]
pub struct WorkingMemory(Reservation);

impl MemoryBudget {
    /// Reserves query memory from within a CPU job. If it does not fit, blocks while other jobs
    /// hold working memory: they only compute, so they will release it. Otherwise the segments of
    /// one read would make each other fail.
    ///
    /// # Errors
    /// [`OverBudget`] if the bytes can never fit, there is no job to wait for, or `is_cancelled`
    /// returns true.
    pub fn reserve_in_job(
        self: &Arc<Self>,
        bytes: u64,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<WorkingMemory, OverBudget> {
        let Holders { count, released } = &self.holders;
        let mut count = count.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            match self.take(MemoryKind::Query, bytes) {
                Ok(reservation) => {
                    *count += 1;
                    return Ok(WorkingMemory(reservation));
                }
                Err(over) if *count == 0 || bytes > over.limit || is_cancelled() => {
                    count_refusals(MemoryKind::Query, 1);
                    return Err(over);
                }
                Err(_) => count = released.wait(count).unwrap_or_else(PoisonError::into_inner),
            }
        }
    }
}

impl Drop for WorkingMemory {
    fn drop(&mut self) {
        self.0.resize(0);
        let Holders { count, released } = &self.0.budget.holders;
        *count.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        released.notify_all();
    }
}
