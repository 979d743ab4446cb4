//! Chooses the queries that are repeated, within a share of the time that searches take.

use std::time::Duration;

/// The share of the time of searches that may be spent on repeating them.
const SHARE: f64 = 0.015;
/// Nothing is repeated before this number of queries: so few samples would say nothing.
const QUERIES_MIN: usize = 256;
/// At most one in this many queries is repeated.
const SPACING: usize = 32;
/// The most queries of one search that are repeated to measure recall.
const BATCH_MAX: usize = 16;
/// The number of samples that are exempt from the budget, at the start and after each correction.
const FREE_SAMPLES: usize = 32;

/// The sampling budget of one class of searches.
#[derive(Default)]
pub(super) struct Budget {
    queries: usize,
    /// The query count at which samples were last chosen.
    chosen_at: usize,
    samples: usize,
    /// The sample count at which the latest free samples began.
    hurried_at: usize,
    /// The unspent time budget, in seconds.
    credit: f64,
    /// Seconds that the last sample took.
    cost: f64,
    is_busy: bool,
}

impl Budget {
    /// Counts a search, and returns the positions of its queries to repeat. If there are any, [`Self::pay`]
    /// or [`Self::discard`] must follow.
    pub(super) fn choose(&mut self, queries: usize, took: Duration) -> Vec<usize> {
        // Exclude this search's own time, or slow queries would be chosen more often than others.
        let earned = (self.credit / self.cost.max(1e-6)) as usize;
        self.credit =
            (self.credit + SHARE * took.as_secs_f64()).min(BATCH_MAX as f64 * self.cost.max(1e-6));
        self.queries += queries;
        if self.is_busy || self.queries < QUERIES_MIN {
            return Vec::new();
        }
        let due = (self.queries - self.chosen_at) / SPACING;
        let count = earned
            .max(self.free_left())
            .min(due)
            .min(queries)
            .min(BATCH_MAX);
        if count > 0 {
            self.chosen_at = self.queries;
            self.is_busy = true;
        }
        (0..count)
            .map(|i| (self.samples + i * queries / count) % queries)
            .collect()
    }

    /// Charges the time that the last chosen samples took to the budget.
    pub(super) fn pay(&mut self, samples: usize, took: Duration) {
        self.cost = took.as_secs_f64() / samples as f64;
        self.credit -= self.cost * samples.saturating_sub(self.free_left()) as f64;
        self.samples += samples;
        self.is_busy = false;
    }

    /// Forgets the last chosen samples, so that others are taken in their place.
    pub(super) fn discard(&mut self) {
        self.is_busy = false;
    }

    /// Takes the next samples soon, to see whether a correction was enough.
    pub(super) fn hurry(&mut self) {
        self.hurried_at = self.samples;
    }

    fn free_left(&self) -> usize {
        (self.hurried_at + FREE_SAMPLES).saturating_sub(self.samples)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_take_between_one_and_two_percent_of_the_time() {
        const QUERIES: usize = 100_000;
        const COST: usize = 10;
        let millis = |count: usize| Duration::from_millis(count as u64);
        for batch in [1, 100, 5_000] {
            let mut budget = Budget::default();
            for _ in 0..QUERIES / batch {
                let chosen = budget.choose(batch, millis(batch));
                assert!(chosen.iter().all(|&at| at < batch));
                if !chosen.is_empty() {
                    budget.pay(chosen.len(), millis(COST * chosen.len()));
                }
            }
            let spent = COST * budget.samples;
            assert!(
                (QUERIES / 100..QUERIES / 50).contains(&spent),
                "{batch}: {spent}"
            );
        }
    }
}
