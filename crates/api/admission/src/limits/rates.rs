//! Token buckets that can go into debt, as Milvus's do.
//!
//! A bucket holds the tokens of one second. A request of any size passes while the bucket is not in
//! debt, and later ones wait until the debt is paid. So the rate holds on average, and no request is
//! too large for it.

use std::{collections::HashMap, time::Duration};

use holdfast_meta::limits::Limit;
use parking_lot::Mutex;

use super::{Rule, Scope};

/// The token buckets of a proxy. A missing bucket counts as full.
#[derive(Default)]
pub(super) struct Buckets(Mutex<HashMap<(Scope, Limit), Bucket>>);

#[derive(Clone, Copy)]
struct Bucket {
    tokens: f64,
    /// The refill rate when the bucket was last used, in tokens per second.
    rate: f64,
    at: Duration,
}

impl Bucket {
    fn tokens_at(self, now: Duration, rate: f64) -> f64 {
        (self.tokens + now.saturating_sub(self.at).as_secs_f64() * rate).min(rate)
    }
}

impl Buckets {
    /// Takes `amount` from the bucket of each rule. `share` is this process's fraction of each
    /// rate. If a bucket is in debt, takes nothing and returns its rule as the error.
    pub(super) fn take(
        &self,
        rules: &[Rule],
        share: f64,
        amount: f64,
        now: Duration,
    ) -> Result<(), Rule> {
        let mut buckets = self.0.lock();
        let tokens = |buckets: &HashMap<(Scope, Limit), Bucket>, rule: &Rule| {
            let bucket = buckets.get(&(rule.scope, rule.limit));
            let rate = rule.value * share;
            bucket.map_or(rate, |bucket| bucket.tokens_at(now, rate))
        };
        if let Some(rule) = rules.iter().find(|rule| tokens(&buckets, rule) < 0.0) {
            return Err(*rule);
        }
        // Evict the buckets of dropped collections before the map grows.
        if buckets.len() == buckets.capacity() {
            buckets.retain(|_, bucket| bucket.tokens_at(now, bucket.rate) < bucket.rate);
            let kept = buckets.len();
            buckets.reserve(kept + 1);
        }
        for rule in rules {
            let bucket = Bucket {
                tokens: tokens(&buckets, rule) - amount,
                rate: rule.value * share,
                at: now,
            };
            buckets.insert((rule.scope, rule.limit), bucket);
        }
        Ok(())
    }
}
