//! Time as an input, so that tests and simulations control it.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant, UNIX_EPOCH},
};

use crate::steady_clock::Step;

/// A source of time. The default methods trust the wall clock; a server uses a
/// [`SteadyClock`](crate::SteadyClock), which does not.
pub trait Clock: Send + Sync + fmt::Debug {
    /// Wall-clock milliseconds since the Unix epoch. May jump forwards or backwards.
    fn unix_ms(&self) -> u64;

    /// Time since a fixed moment. Never goes back.
    fn monotonic(&self) -> Duration;

    /// The machine's own wall clock in Unix milliseconds, which also dates its files.
    fn machine_ms(&self) -> u64 {
        self.unix_ms()
    }

    /// A lower bound of the current time in Unix milliseconds. Any time up to it has passed.
    fn earliest_ms(&self) -> u64 {
        self.unix_ms()
    }

    /// Returns a cutoff in Unix milliseconds: anything dated at or before it is at least `age` old,
    /// even if the clock has jumped since. All expiry uses this cutoff.
    fn unix_ms_ago(&self, age: Duration) -> u64 {
        let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        self.unix_ms().saturating_sub(age)
    }

    /// Whether the clock has run long enough that data may be deleted based on
    /// [`Self::unix_ms_ago`]. Soon after a start, the clock may have been wrong all along.
    fn is_proven(&self, _age: Duration) -> bool {
        true
    }

    /// The jumps that [`Self::unix_ms`] is known to have made, oldest first.
    fn steps(&self) -> Vec<Step> {
        Vec::new()
    }
}

/// The machine's clock.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    start: Instant,
}

impl SystemClock {
    /// A clock whose monotonic time starts now.
    #[must_use]
    pub fn new() -> Self {
        Self {
            start: Instant::now(),
        }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    #[expect(
        clippy::disallowed_methods,
        reason = "the only place that reads the machine's clock"
    )]
    fn unix_ms(&self) -> u64 {
        // A clock set before 1970 reads as 0; the hybrid clock then continues from its last
        // timestamp.
        std::time::SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }
}

/// A clock that only moves when a test moves it.
#[derive(Clone, Debug, Default)]
pub struct ManualClock {
    wall_ms: Arc<AtomicU64>,
    monotonic_ms: Arc<AtomicU64>,
}

impl ManualClock {
    /// A clock that shows `unix_ms`.
    #[must_use]
    pub fn new(unix_ms: u64) -> Self {
        let clock = Self::default();
        clock.set(unix_ms);
        clock
    }

    /// Sets the wall clock, forwards or backwards. Monotonic time does not change.
    pub fn set(&self, unix_ms: u64) {
        self.wall_ms.store(unix_ms, Ordering::SeqCst);
    }

    /// Advances both clocks.
    pub fn advance(&self, by: Duration) {
        let ms = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
        self.wall_ms.fetch_add(ms, Ordering::SeqCst);
        self.monotonic_ms.fetch_add(ms, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn unix_ms(&self) -> u64 {
        self.wall_ms.load(Ordering::SeqCst)
    }

    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.monotonic_ms.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wall_clock_jump_leaves_monotonic_time_alone() {
        let clock = ManualClock::new(1_000);
        clock.advance(Duration::from_millis(5));
        clock.set(10);
        assert_eq!(clock.unix_ms(), 10);
        assert_eq!(clock.monotonic(), Duration::from_millis(5));
    }

    #[test]
    fn the_system_clock_is_past_2020_and_monotonic() {
        let clock = SystemClock::new();
        assert!(clock.unix_ms() > 1_577_836_800_000);
        let before = clock.monotonic();
        assert!(clock.monotonic() >= before);
    }
}
