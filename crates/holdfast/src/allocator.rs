//! Keeps the memory of the process close to what the budget counts: the allocator holds on to freed
//! memory, and is made to return it.

use std::{sync::Arc, time::Duration};

use holdfast_os::anonymous_bytes;
use holdfast_runtime::{MemoryBudget, MemoryKind};
use holdfast_settings::machine;

/// Interval between checks of the process's memory usage.
const PERIOD: Duration = Duration::from_millis(100);
/// A process that uses less than half of its budget, and about as much as at the last check, is
/// checked after this many periods.
const PERIODS_AT_REST: u32 = 5;
/// While the process is within its budget, freed memory is kept for this many periods. It is likely
/// to be needed again, and new pages cost more than the rows that are written to them.
const PERIODS_KEPT: u32 = 50;
/// The smallest amount of freed memory that is worth returning to the system.
const BYTES_MIN: u64 = 8 << 20;

/// Sets up the allocator. Must be called before there are other threads.
pub(crate) fn configure() {
    holdfast_os::configure_allocator(machine::cores());
}

/// Periodically returns freed memory to the system, and charges `budget` for files that were copied
/// into memory instead of mapped. Never returns.
pub(crate) async fn watch(budget: Arc<MemoryBudget>) {
    let mut files = budget.charge(MemoryKind::Sealed, 0);
    let mut trimming = Trimming::default();
    let mut periods = 1;
    let mut before = 0;
    loop {
        tokio::time::sleep(PERIOD * periods).await;
        trimming.periods = trimming.periods.saturating_add(periods - 1);
        files.resize(holdfast_storage::copied_file_bytes());
        let Some(resident) = anonymous_bytes() else {
            continue;
        };
        let is_at_rest = resident < budget.total() / 2 && resident.abs_diff(before) < BYTES_MIN / 8;
        periods = if is_at_rest { PERIODS_AT_REST } else { 1 };
        before = resident;
        let counted = || budget.used_total() + budget.lent();
        if trimming.is_due(resident, counted(), budget.total()) {
            let left = tokio::task::spawn_blocking(trim).await.ok().flatten();
            trimming.done(left.unwrap_or(resident), counted());
        }
    }
}

/// Decides when freed memory is returned.
#[derive(Debug, Default)]
struct Trimming {
    /// Resident bytes beyond what the budget counts, at their lowest since the last trim.
    overhead: u64,
    periods: u32,
}

impl Trimming {
    fn is_due(&mut self, resident: u64, counted: u64, budget: u64) -> bool {
        let overhead = resident.saturating_sub(counted);
        self.overhead = self.overhead.min(overhead);
        self.periods = self.periods.saturating_add(1);
        let has_grown = overhead >= self.overhead + BYTES_MIN;
        let wait = match (has_grown, resident > budget) {
            (true, true) => 0,
            (true, false) => PERIODS_KEPT,
            // Trim occasionally anyway: the budget does not show when unaccounted memory is freed.
            (false, _) => 6 * PERIODS_KEPT,
        };
        self.periods >= wait
    }

    fn done(&mut self, resident: u64, counted: u64) {
        self.overhead = resident.saturating_sub(counted);
        self.periods = 0;
    }
}

/// Returns the free pages of all heaps to the system. Returns the remaining anonymous memory.
fn trim() -> Option<u64> {
    holdfast_os::trim_allocator();
    anonymous_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_memory_is_returned_at_once_only_above_the_budget() {
        let periods_until_due = |resident_mib: u64, counted_mib: u64| {
            let mut trimming = Trimming::default();
            trimming.done(130 << 20, 100 << 20);
            (1..1_000).find(|_| trimming.is_due(resident_mib << 20, counted_mib << 20, 512 << 20))
        };
        assert_eq!(periods_until_due(600, 400), Some(1));
        assert_eq!(periods_until_due(400, 200), Some(50));
        // Nothing was freed, so frequent trimming would only cost time.
        assert_eq!(periods_until_due(530, 500), Some(300));
    }
}
