//! What the answers of a query-node say about it: whether it should be asked, and when it is late.
//!
//! No clock is read here: the time is an argument.

use std::time::Duration;

use holdfast_runtime::Backoff;
use tokio::time::Instant;

/// How long a node is avoided after its first failure. Each further failure doubles that.
const AVOIDED_MIN: Duration = Duration::from_millis(500);
/// Maximum time that a node is avoided without being tried.
const AVOIDED_MAX: Duration = Duration::from_secs(10);
/// After a node was avoided, one request tries it. Another one may do so after this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Latency that is assumed before anything is known.
const LATENCY_AT_FIRST: Duration = Duration::from_millis(100);
/// How far one answer moves the estimate.
const STEP: f64 = 0.1;

/// A node that answers sooner than this is never late.
const HEDGE_AFTER_MIN: Duration = Duration::from_millis(5);
/// A node that answers within this time never counts as dead.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// How long others are preferred after a node was late. Each further time in a row doubles that.
const SLOW_MIN: Duration = Duration::from_millis(50);
const SLOW_MAX: Duration = Duration::from_secs(5);
/// How long a node's report of its load counts.
const REPORT_VALID_MAX: Duration = Duration::from_millis(100);

/// What is known of one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Health {
    /// Failures since the last answer.
    failures: u32,
    /// It is not asked before this time.
    avoided_until: Option<Instant>,
    /// Estimated 95th percentile of its latency, in seconds.
    latency_p95: f64,
    /// How often it was late since it last answered in time.
    times_late: u32,
    /// Others are preferred before this time.
    slow_until: Option<Instant>,
    /// How many searches it was running for all routers, and when.
    reported: Option<(u32, Instant)>,
    /// Requests of this router that it has not answered yet.
    pub(crate) in_flight: u32,
    /// The incarnation that has described itself as a replica.
    pub(crate) described: Option<u64>,
    /// How many reads it can compute at once; at least 1.
    pub(crate) threads: u32,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            failures: 0,
            avoided_until: None,
            latency_p95: LATENCY_AT_FIRST.as_secs_f64(),
            times_late: 0,
            slow_until: None,
            reported: None,
            in_flight: 0,
            described: None,
            threads: 1,
        }
    }
}

impl Health {
    /// Whether the node should be asked. After a failure it is avoided for a while, then one
    /// request may try it.
    pub(crate) fn may_be_asked(&mut self, now: Instant) -> bool {
        match self.avoided_until {
            None => true,
            Some(until) if until > now => false,
            Some(_) => {
                self.avoided_until = Some(now + PROBE_TIMEOUT);
                true
            }
        }
    }

    /// Whether the node is avoided. Unlike [`Self::may_be_asked`], this does not allow a try.
    pub(crate) fn is_avoided(&self, now: Instant) -> bool {
        self.avoided_until.is_some_and(|until| until > now)
    }

    /// Whether it has not answered since its last failure.
    pub(crate) fn has_failed(&self) -> bool {
        self.failures > 0
    }

    /// Whether another node has overtaken it recently.
    pub(crate) fn is_slow(&self, now: Instant) -> bool {
        self.slow_until.is_some_and(|until| until > now)
    }

    /// 0 while it has a free thread, and one more whenever its queue doubles.
    pub(crate) fn congestion(&self, now: Instant) -> u32 {
        let reported = self.reported.filter(|(_, at)| now - *at < REPORT_VALID_MAX);
        let running = self
            .in_flight
            .max(reported.map_or(0, |(searches, _)| searches));
        (running / self.threads).saturating_add(1).ilog2()
    }

    /// The node said how many searches it is running.
    pub(crate) fn report(&mut self, searches: u32, now: Instant) {
        self.reported = Some((searches, now));
    }

    /// The node answered after this time.
    pub(crate) fn answered(&mut self, took: Duration) {
        if took <= self.hedge_after() {
            self.times_late = 0;
        }
        self.failures = 0;
        self.avoided_until = None;
        self.record_latency(took);
    }

    /// The node had not answered after this time, when another one had.
    pub(crate) fn was_late(&mut self, took: Duration, now: Instant) {
        // Checked first: afterwards this latency is part of the estimate.
        let is_dead = took >= self.timeout();
        self.record_latency(took);
        self.slow_until = Some(now + Backoff::new(SLOW_MIN, SLOW_MAX).pause_after(self.times_late));
        self.times_late = self.times_late.saturating_add(1);
        if is_dead {
            self.failed(now);
        }
    }

    /// The node did not answer, or could not.
    pub(crate) fn failed(&mut self, now: Instant) {
        let pause = Backoff::new(AVOIDED_MIN, AVOIDED_MAX).pause_after(self.failures);
        self.failures += 1;
        self.avoided_until = Some(now + pause);
    }

    /// After this time, another node may be asked as well.
    pub(crate) fn hedge_after(&self) -> Duration {
        Duration::from_secs_f64(self.latency_p95).max(HEDGE_AFTER_MIN)
    }

    /// After this time, another node must be asked.
    pub(crate) fn timeout(&self) -> Duration {
        (self.hedge_after() * 4).max(TIMEOUT_MIN)
    }

    /// Estimates the quantile without keeping samples: the estimate rises 19 times as fast as it
    /// falls, so it rests where 5 of 100 answers take longer.
    fn record_latency(&mut self, took: Duration) {
        let above = took.as_secs_f64() > self.latency_p95;
        self.latency_p95 *= 1.0 + STEP * if above { 0.95 } else { -0.05 };
        // Limits the drift, so that the estimate soon follows when the node gets slower or faster.
        self.latency_p95 = self.latency_p95.clamp(0.001, 60.0);
    }
}

/// Limits how many requests are sent to a second node before the first has answered.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HedgeBudget(f64);

impl HedgeBudget {
    /// What each request adds: one in twenty may be sent twice.
    const EARNED: f64 = 0.05;
    /// Maximum that can be saved up.
    const SAVED_MAX: f64 = 10.0;

    /// A request was sent.
    pub(crate) fn earn(&mut self) {
        self.0 = (self.0 + Self::EARNED).min(Self::SAVED_MAX);
    }

    /// Whether a request may be sent twice. If so, it is deducted from the budget.
    pub(crate) fn spend(&mut self) -> bool {
        let enough = self.0 >= 1.0;
        if enough {
            self.0 -= 1.0;
        }
        enough
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn a_failed_node_is_avoided_then_tried_by_one_request() {
        let start = Instant::now();
        let mut health = Health::default();
        assert!(health.may_be_asked(start));
        health.failed(start);
        assert!(!health.may_be_asked(start + AVOIDED_MIN * 3 / 4 - MS));
        let later = start + AVOIDED_MIN;
        assert!(health.may_be_asked(later));
        assert!(!health.may_be_asked(later), "two requests try it");
        assert!(
            health.may_be_asked(later + PROBE_TIMEOUT),
            "a lost try blocks the node for ever"
        );
        health.failed(later);
        assert!(health.is_avoided(later + AVOIDED_MIN));
        assert!(!health.is_avoided(later + 2 * AVOIDED_MIN));
        for _ in 0..100 {
            health.failed(later);
        }
        assert!(!health.is_avoided(later + AVOIDED_MAX));
        health.answered(MS);
        assert!(health.may_be_asked(later));
    }

    #[tokio::test(start_paused = true)]
    async fn another_node_is_asked_after_the_95th_percentile() {
        let mut health = Health::default();
        for n in 0..20_000_u32 {
            // 1 to 100 ms, in a mixed order.
            health.answered(MS * (n * 37 % 100 + 1));
        }
        let hedge_after = health.hedge_after();
        assert!(
            (85 * MS..=105 * MS).contains(&hedge_after),
            "{hedge_after:?}"
        );
        assert_eq!(health.timeout(), TIMEOUT_MIN);
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_node_is_still_asked_and_a_dead_one_is_not() {
        let now = Instant::now();
        let mut health = Health::default();
        health.was_late(200 * MS, now);
        assert!(!health.is_avoided(now));
        health.was_late(TIMEOUT_MIN, now);
        assert!(health.is_avoided(now));
    }

    #[test]
    fn one_request_in_twenty_may_be_sent_twice() {
        let mut budget = HedgeBudget::default();
        let twice = (0..1_000)
            .filter(|_| {
                budget.earn();
                budget.spend()
            })
            .count();
        assert!((49..=50).contains(&twice), "{twice}");
    }
}
