//! The memory of one request.

use std::{sync::Arc, time::Duration};

use holdfast_runtime::{MemoryBudget, MemoryKind, OverBudget, Reservation};
use holdfast_types::Coded;
use parking_lot::Mutex;

use crate::refusal::Refusal;

/// What a request has reserved of the memory budget. Dropping it releases that.
#[derive(Debug)]
pub(crate) struct Memory {
    budget: Arc<MemoryBudget>,
    kind: MemoryKind,
    wait_max: Duration,
    held: Mutex<Reservation>,
}

impl Memory {
    /// Creates an empty reservation. Growing it waits at most `wait_max` for memory.
    pub(crate) fn new(budget: &Arc<MemoryBudget>, kind: MemoryKind, wait_max: Duration) -> Self {
        Self {
            budget: Arc::clone(budget),
            kind,
            wait_max,
            held: Mutex::new(budget.charge(kind, 0)),
        }
    }

    /// Reserves `bytes` more, waiting a limited time for memory.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<(), Refusal> {
        let more = self.budget.reserve(self.kind, bytes as u64, self.wait_max);
        let more = more.await.map_err(refusal)?;
        self.held.lock().merge(more);
        Ok(())
    }

    /// Makes sure that `bytes` are reserved in total, without waiting.
    pub(crate) fn cover(&self, bytes: usize) -> Result<(), Refusal> {
        let mut held = self.held.lock();
        let more = (bytes as u64).saturating_sub(held.bytes());
        if more > 0 {
            let more = self.budget.try_reserve(self.kind, more);
            held.merge(more.map_err(refusal)?);
        }
        Ok(())
    }

    /// Resizes the reservation to the `bytes` that are actually in use.
    pub(crate) fn set(&self, bytes: usize) {
        self.held.lock().resize(bytes as u64);
    }
}

fn refusal(over: OverBudget) -> Refusal {
    let failure = over.to_failure().within(
        "quota exceeded[reason=memory]: nothing of the request was done; send it again later, send less at a time, or raise memory_budget",
    );
    failure.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_holds_what_it_needs_and_no_more() {
        let budget = MemoryBudget::new(100 << 20);
        let memory = Memory::new(&budget, MemoryKind::Incoming, Duration::from_secs(1));
        memory.reserve(1_000).await.unwrap();
        memory.cover(900).unwrap();
        assert_eq!(budget.used(MemoryKind::Incoming), 1_000);
        memory.cover(1_001).unwrap();
        assert_eq!(budget.used(MemoryKind::Incoming), 1_001);
        let refused = memory.cover(50 << 20).unwrap_err();
        assert_eq!(refused.code, 9, "quota exceeded: writes may use a quarter");
        memory.set(10);
        assert_eq!(budget.used(MemoryKind::Incoming), 10);
        drop(memory);
        assert_eq!(budget.used_total(), 0);
    }
}
