//! Chooses the queries that are sampled, and limits what samples cost.

use std::time::Duration;

/// The share of the time of searches that is spent on the usual samples.
const SHARE: f64 = 0.03;
/// The usual samples are taken from at most one in this many queries.
const SPACING: f32 = 32.0;
/// Unspent time is saved for at most this many samples.
const SAVED_MAX: f64 = 16.0;
/// The most extra samples in a row. That is enough to learn about three kinds of queries.
const EXTRA_MAX: f32 = 1_500.0;
/// Over a long time, at most one in this many queries is an extra sample, however often they change.
const QUERIES_PER_EXTRA: f32 = 32.0;

/// The sampling budget of one class of searches.
#[derive(Default)]
pub(super) struct Budget {
    /// The unspent time, in seconds.
    credit: f64,
    /// Seconds that the last sample took. `None` before the first.
    cost: Option<f64>,
    /// The extra samples that later queries have not made up for yet.
    extra: f32,
    /// The state of Knuth's linear congruential generator.
    random: u64,
}

impl Budget {
    /// Adds the share of a search that took this long.
    pub(super) fn earn(&mut self, took: Duration) {
        let credit_max = SAVED_MAX * self.cost.unwrap_or(0.0);
        self.credit = (self.credit + SHARE * took.as_secs_f64()).min(credit_max);
    }

    /// Whether to sample a query. `spacing` asks for an extra sample from one in that many queries.
    ///
    /// The choice is random, because every n-th query might always be from the same application.
    pub(super) fn choose(&mut self, spacing: Option<f32>) -> bool {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        let draw = (self.random >> 40) as f32 / (1 << 24) as f32;
        self.extra = (self.extra - 1.0 / QUERIES_PER_EXTRA).max(0.0);
        if self.extra < EXTRA_MAX && spacing.is_some_and(|spacing| draw * spacing < 1.0) {
            self.extra += 1.0;
            return true;
        }
        let Some(cost) = self
            .cost
            .filter(|cost| self.credit >= *cost && draw * SPACING < 1.0)
        else {
            return false;
        };
        self.credit -= cost;
        true
    }

    /// Notes the time that one sample took.
    pub(super) fn set_cost(&mut self, took: Duration) {
        self.cost = Some(took.as_secs_f64());
    }
}
