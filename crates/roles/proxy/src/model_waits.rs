//! Limits the memory of calls that wait for a model server.
//!
//! Such calls keep their memory while they wait. With a slow or silent model server they would take
//! all of it, and calls that need no model would be refused. So they get only half.

use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_runtime::{MemoryBudget, MemoryKind};
use holdfast_types::{Code, Failure};

/// How many writes and reads wait for a model server.
#[derive(Debug, Default)]
pub(crate) struct ModelWaits {
    writes: AtomicUsize,
    reads: AtomicUsize,
}

/// Counts a call as waiting until it is dropped.
#[derive(Debug)]
pub(crate) struct Waiting<'w>(&'w AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ModelWaits {
    /// Admits a waiting call that has reserved its memory of this kind. The first one is always
    /// admitted, whatever its size.
    ///
    /// # Errors
    /// `RateLimited`: others wait already, and more than half of the memory is in use.
    pub(crate) fn admit(
        &self,
        budget: &MemoryBudget,
        kind: MemoryKind,
    ) -> Result<Waiting<'_>, Failure> {
        let count = match kind {
            MemoryKind::Incoming => &self.writes,
            _ => &self.reads,
        };
        let others = count.fetch_add(1, Ordering::Relaxed);
        let waiting = Waiting(count);
        if others > 0 && budget.used(kind) > budget.available(kind) / 2 {
            return Err(Failure::new(
                Code::RateLimited,
                format!(
                    "{others} calls wait for a model server already, and the remaining memory is kept for calls that need none: check the model server, or send this again later"
                ),
            ));
        }
        Ok(waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_that_wait_leave_half_of_the_memory_to_others() {
        let budget = MemoryBudget::new(4_000);
        let waits = ModelWaits::default();
        let kind = MemoryKind::Incoming;
        let _little = budget.charge(kind, 400);
        let first = waits.admit(&budget, kind).unwrap();
        let second = waits.admit(&budget, kind).unwrap();
        let _more_than_half = budget.charge(kind, 200);
        let refused = waits.admit(&budget, kind).unwrap_err();
        assert_eq!(refused.code, Code::RateLimited);
        waits.admit(&budget, MemoryKind::Query).unwrap();
        drop((first, second));
        waits.admit(&budget, kind).unwrap();
    }
}
