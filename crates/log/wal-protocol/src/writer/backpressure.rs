//! Backpressure: a log is written as fast as its slowest holder, unless that one is much slower
//! than the others.
//!
//! Entries are kept in memory until each holder has them, and this memory is limited. One of three
//! equal holders is always the slowest. If it were left out for that, a log that is written at full
//! speed would soon have only two copies. So appends wait for it, unless it is silent, or keeps the
//! others waiting for more than half of the time.

use std::time::Duration;

use holdfast_types::Lsn;

use super::{machine::Writer, target::HolderState};

/// Bytes that even a slow connection and disk transfer in a millisecond: about 32 MB per second.
const SLOW_BYTES_PER_MS: usize = 32 << 10;

impl Writer {
    /// Whether appends must wait, because the buffer is full of entries that some holder still
    /// lacks.
    pub(super) fn is_throttled(&self) -> bool {
        let most = self.options.window_bytes as u64 + self.options.lag_bytes_max;
        self.buffered_bytes() >= most
    }

    /// Leaves out holders that are not worth waiting for. `passed` is the time since the last call.
    pub(super) fn tick_backpressure(&mut self, now: Duration, passed: Duration) {
        let is_throttled = self.is_throttled();
        self.waited_for_slowest = if is_throttled && self.committed == self.last {
            self.waited_for_slowest + passed
        } else {
            self.waited_for_slowest.saturating_sub(passed)
        };
        // The slowest holders have everything up to here, and lack the next entry.
        let held = self.dropped;
        if !is_throttled || held >= self.committed {
            // More than one holder delays the uncommitted entries.
            return;
        }
        // A single large entry may take this long.
        let more = self.time_for_next(held);
        let is_slow = self.waited_for_slowest > self.options.stall_timeout / 2 + more;
        let absence = self.options.resend_after + more;
        let is_left = |peer: &HolderState| {
            let is_silent = now.saturating_sub(peer.last_heard) > absence;
            !peer.excluded && peer.durable <= held && (is_slow || is_silent)
        };
        for peer in self.targets_mut().flat_map(|t| &mut t.peers) {
            if is_left(peer) {
                peer.left_behind = true;
                peer.excluded = true;
            }
        }
        if is_slow {
            self.waited_for_slowest = Duration::ZERO;
        }
    }

    /// Additional time that the entry after `durable` may take because of its size.
    pub(super) fn time_for_next(&self, durable: Lsn) -> Duration {
        let next = self.index(durable.next());
        let bytes = next.map_or(0, |index| self.buffer[index].entry.payload.len());
        Duration::from_millis((bytes / SLOW_BYTES_PER_MS) as u64)
    }
}
