//! The pauses between retries.

use std::time::Duration;

/// Exponential backoff with jitter.
///
/// The pause doubles with each failure up to a maximum. A random part of up to a quarter is taken
/// off, so that callers that failed together do not retry together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    retries: u32,
}

impl Backoff {
    /// Pauses that begin at `first` and never exceed `max`.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self {
            first,
            max,
            retries: 0,
        }
    }

    /// The pause that follows `retries` earlier ones, for callers that count attempts themselves.
    #[must_use]
    pub fn pause_after(&self, retries: u32) -> Duration {
        let doubled = self.first.saturating_mul(2_u32.saturating_pow(retries));
        let longest = doubled.min(self.max);
        longest - (longest / 4).mul_f64(rand::random())
    }

    /// The pause before the next attempt.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.pause_after(self.retries);
        self.retries = self.retries.saturating_add(1);
        pause
    }

    /// Sleeps until the next attempt is due.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_pause()).await;
    }

    /// Begins again with the first pause, after a success.
    pub fn reset(&mut self) {
        self.retries = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pauses_double_up_to_the_maximum_until_a_reset() {
        let mut backoff = Backoff::new(SECOND, 5 * SECOND);
        for _ in 0..2 {
            for longest in [1, 2, 4, 5, 5].map(Duration::from_secs) {
                let pause = backoff.next_pause();
                assert!((longest * 3 / 4..=longest).contains(&pause), "{pause:?}");
            }
            backoff.reset();
        }
    }

    #[test]
    fn pauses_at_the_maximum_differ_and_never_overflow() {
        for max in [SECOND, Duration::MAX] {
            let backoff = Backoff::new(max, max);
            let pauses: HashSet<_> = (0..20).map(|_| backoff.pause_after(u32::MAX)).collect();
            assert!(pauses.len() > 1 && pauses.iter().all(|pause| *pause <= max));
        }
    }
}
