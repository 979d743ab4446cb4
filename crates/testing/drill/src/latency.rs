//! Latencies and their quantiles.

use std::time::Duration;

use tokio::time::Instant;

/// Latencies with their start times, sorted by latency.
#[derive(Clone, Debug, Default)]
pub struct Latencies(Vec<(Instant, Duration)>);

impl Latencies {
    /// Adds latencies.
    pub fn extend(&mut self, more: impl IntoIterator<Item = (Instant, Duration)>) {
        self.0.extend(more);
        self.0.sort_unstable_by_key(|(_, took)| *took);
    }

    /// Number of latencies.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether no latency was recorded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the `share` quantile of the latencies; 1 gives the maximum. Zero if there are none.
    #[must_use]
    pub fn quantile(&self, share: f64) -> Duration {
        let last = self.0.len().saturating_sub(1);
        let at = (last as f64 * share).round() as usize;
        self.0.get(at.min(last)).map_or(Duration::ZERO, |t| t.1)
    }

    /// Number of latencies above `bound`.
    #[must_use]
    pub fn slower_than(&self, bound: Duration) -> usize {
        self.0.iter().filter(|(_, took)| *took > bound).count()
    }

    /// Number of latencies above `bound` that `other` does not explain: nothing in `other` took at
    /// least half as long at the same time.
    #[must_use]
    pub fn slower_unexplained(&self, bound: Duration, other: &Self) -> usize {
        let slow = self.0.iter().filter(|(_, took)| *took > bound);
        let alone = slow.filter(|(began, took)| {
            let excused = |(start, lasted): &(Instant, Duration)| {
                *lasted * 2 >= *took && *start < *began + *took && *began < *start + *lasted
            };
            !other.0.iter().rev().any(excused)
        });
        alone.count()
    }

    /// Splits the latencies into those of requests that ended by `moment`, and the rest.
    #[must_use]
    pub fn split(self, moment: Instant) -> (Self, Self) {
        let ended = |(began, took): &(Instant, Duration)| *began + *took <= moment;
        let (before, after) = self.0.into_iter().partition(ended);
        (Self(before), Self(after))
    }
}

impl IntoIterator for Latencies {
    type Item = (Instant, Duration);
    type IntoIter = std::vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_of_a_hundred_values() {
        let now = Instant::now();
        let mut latencies = Latencies::default();
        latencies.extend((0..=100).rev().map(|i| (now, Duration::from_millis(i))));
        for (share, millis) in [(0.0, 0), (0.5, 50), (0.99, 99), (1.0, 100)] {
            assert_eq!(latencies.quantile(share), Duration::from_millis(millis));
        }
        assert_eq!(latencies.slower_than(Duration::from_millis(97)), 3);
        let mut other = Latencies::default();
        let probe = |begin, millis| {
            (
                now + Duration::from_millis(begin),
                Duration::from_millis(millis),
            )
        };
        other.extend([probe(50, 49), probe(99, 60)]);
        let alone = latencies.slower_unexplained(Duration::from_millis(97), &other);
        assert_eq!(alone, 1, "98 is excused by nobody, 99 neither");
        let (before, after) = latencies.split(now + Duration::from_millis(9));
        assert_eq!((before.len(), after.len()), (10, 91));
        assert_eq!(Latencies::default().quantile(0.5), Duration::ZERO);
    }
}
