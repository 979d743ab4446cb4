//! The memory of one reader.

use std::{io, sync::Arc, time::Duration};

use holdfast_runtime::{MemoryBudget, MemoryKind, Reservation};
use tokio::runtime::Handle;

/// The memory for two pieces on their way into the log, each in three forms: raw, as columns, and
/// encoded.
const PIECES_BYTES: u64 = 8 << 20;
/// How long a reader waits for memory that others use.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// What a reader has reserved of the memory budget.
#[derive(Debug)]
pub struct Memory {
    budget: Arc<MemoryBudget>,
    held: Reservation,
}

impl Memory {
    /// Creates an empty reservation.
    #[must_use]
    pub fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self {
            budget: Arc::clone(budget),
            held: budget.charge(MemoryKind::Build, 0),
        }
    }

    /// Moves the reservation out, leaving this one empty.
    pub(crate) fn take(&mut self) -> Self {
        let nothing = Self::new(&self.budget);
        std::mem::replace(self, nothing)
    }

    /// Makes sure that memory is reserved for the pieces and for `bytes` besides them. Waits for
    /// it.
    pub(crate) fn cover(&mut self, bytes: u64) -> io::Result<()> {
        let needed = PIECES_BYTES.saturating_add(bytes);
        let Some(more) = needed.checked_sub(self.held.bytes()) else {
            self.held.resize(needed);
            return Ok(());
        };
        if more == 0 {
            return Ok(());
        }
        let limit = self.budget.limit(MemoryKind::Build);
        if needed > limit {
            return Err(io::Error::other(format!(
                "it needs {needed} bytes of memory at once, and there are never more than {limit}: write the file with smaller rows or pages, or raise memory_budget"
            )));
        }
        let more =
            Handle::current().block_on(self.budget.reserve(MemoryKind::Build, more, WAIT_MAX));
        self.held.merge(more.map_err(|over| {
            io::Error::new(
                io::ErrorKind::OutOfMemory,
                format!(
                    "{over}: write the file with smaller rows or pages, or raise memory_budget"
                ),
            )
        })?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_never_fit_is_refused_at_once() {
        let mut memory = Memory::new(&MemoryBudget::new(1 << 30));
        let refused = memory.cover(1 << 30).unwrap_err();
        // Not a retriable kind.
        assert_eq!(refused.kind(), io::ErrorKind::Other);
        assert!(refused.to_string().contains("raise memory_budget"));
    }
}
