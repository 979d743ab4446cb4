//! Clocks that differ from each other, and jump together.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::SeqCst},
    },
    time::Duration,
};

use holdfast_runtime::{Clock, SystemClock};

/// The machine's clock with an offset. Only jumps forward count as time that has passed.
#[derive(Debug, Default)]
pub(crate) struct OffsetClock {
    pub(crate) machine: SystemClock,
    pub(crate) skew_ms: AtomicI64,
    pub(crate) jumped_ms: AtomicI64,
}

impl Clock for OffsetClock {
    fn unix_ms(&self) -> u64 {
        let offset = self.skew_ms.load(SeqCst) + self.jumped_ms.load(SeqCst);
        self.machine.unix_ms().saturating_add_signed(offset)
    }

    fn monotonic(&self) -> Duration {
        self.machine.monotonic() + Duration::from_millis(self.jumped_ms.load(SeqCst).unsigned_abs())
    }
}

/// The clock of a stream-node: it jumps with the coordinator's, but no time passes for it then. So
/// nothing is flushed while garbage is collected.
#[derive(Debug)]
pub(crate) struct NodeClock {
    pub(crate) jumps: Arc<OffsetClock>,
    pub(crate) skew_ms: i64,
}

impl Clock for NodeClock {
    fn unix_ms(&self) -> u64 {
        let offset = self.skew_ms + self.jumps.jumped_ms.load(SeqCst);
        self.jumps.machine.unix_ms().saturating_add_signed(offset)
    }

    fn monotonic(&self) -> Duration {
        self.jumps.machine.monotonic()
    }
}
