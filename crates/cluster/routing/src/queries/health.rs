//! Tracks a query-node's failures, latency and load, to decide whether to ask it and when to hedge.
//!
//! No clock is read here: the time is an argument.

use std::time::Duration;

use holdfast_runtime::Backoff;
use tokio::time::Instant;

/// How long a node is avoided after its first failure. Each further failure doubles that.
const AVOIDED_MIN: Duration = Duration::from_millis(500);
/// Maximum time that a node is avoided without being tried.
const AVOIDED_MAX: Duration = Duration::from_secs(10);
/// One request at a time may probe a node that was avoided. The next probe is allowed after this
/// time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Latency that is assumed before anything is known.
const LATENCY_AT_FIRST: Duration = Duration::from_millis(100);
/// How far one answer moves the latency estimate.
const STEP: f64 = 0.1;

/// A node that answers sooner than this is never late.
const HEDGE_AFTER_MIN: Duration = Duration::from_millis(5);
/// A node that answers within this time never counts as dead.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// How long other nodes are preferred after a node was late. The time doubles with each consecutive
/// late answer.
const SLOW_MIN: Duration = Duration::from_millis(50);
const SLOW_MAX: Duration = Duration::from_secs(5);
/// How long a node's load report stays valid.
const REPORT_VALID_MAX: Duration = Duration::from_millis(100);

/// The observed failures, latency and load of one query-node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Health {
    /// Failures since the last answer.
    failures: u32,
    /// The node is not asked before this time.
    avoided_until: Option<Instant>,
    /// Estimated 95th percentile of the node's latency, in seconds.
    latency_p95: f64,
    /// How many times in a row the node was late.
    times_late: u32,
    /// Other nodes are preferred until this time.
    slow_until: Option<Instant>,
    /// The number of running searches that the node last reported, from all routers, and the time
    /// of the report.
    reported: Option<(u32, Instant)>,
    /// Number of this router's requests that the node has not answered yet.
    pub(crate) in_flight: u32,
    /// The node's incarnation that is known to support reads on a single replica.
    pub(crate) described: Option<u64>,
    /// How many reads the node can compute at once; at least 1.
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

    /// Whether the node is avoided after a failure. Unlike [`Self::may_be_asked`], this does not
    /// start a probe.
    pub(crate) fn is_avoided(&self, now: Instant) -> bool {
        self.avoided_until.is_some_and(|until| until > now)
    }

    /// Whether the node has failed and has not answered since.
    pub(crate) fn has_failed(&self) -> bool {
        self.failures > 0
    }

    /// Whether another node has recently answered a hedged request before this node did.
    pub(crate) fn is_slow(&self, now: Instant) -> bool {
        self.slow_until.is_some_and(|until| until > now)
    }

    /// The node's load on a logarithmic scale: 0 while it has a free thread, plus 1 each time its
    /// queue doubles.
    pub(crate) fn congestion(&self, now: Instant) -> u32 {
        let reported = self.reported.filter(|(_, at)| now - *at < REPORT_VALID_MAX);
        let running = self
            .in_flight
            .max(reported.map_or(0, |(searches, _)| searches));
        (running / self.threads).saturating_add(1).ilog2()
    }

    /// Records the number of running searches that the node reported.
    pub(crate) fn report(&mut self, searches: u32, now: Instant) {
        self.reported = Some((searches, now));
    }

    /// Records a successful answer and its latency.
    pub(crate) fn answered(&mut self, took: Duration) {
        if took <= self.hedge_after() {
            self.times_late = 0;
        }
        self.failures = 0;
        self.avoided_until = None;
        self.record_latency(took);
    }

    /// Records that the node had not answered after `took`, when another node had.
    pub(crate) fn was_late(&mut self, took: Duration, now: Instant) {
        // Compare with the timeout before this latency becomes part of the estimate.
        let is_dead = took >= self.timeout();
        self.record_latency(took);
        self.slow_until = Some(now + Backoff::new(SLOW_MIN, SLOW_MAX).pause_after(self.times_late));
        self.times_late = self.times_late.saturating_add(1);
        if is_dead {
            self.failed(now);
        }
    }

    /// Records a failed request, so that the node is avoided for a while.
    pub(crate) fn failed(&mut self, now: Instant) {
        let pause = Backoff::new(AVOIDED_MIN, AVOIDED_MAX).pause_after(self.failures);
        self.failures += 1;
        self.avoided_until = Some(now + pause);
    }

    /// The delay after which a request may be hedged by also sending it to another node.
    pub(crate) fn hedge_after(&self) -> Duration {
        Duration::from_secs_f64(self.latency_p95).max(HEDGE_AFTER_MIN)
    }

    /// How long to wait for this node before another node must be asked.
    pub(crate) fn timeout(&self) -> Duration {
        (self.hedge_after() * 4).max(TIMEOUT_MIN)
    }

    /// Updates the 95th percentile of latency without keeping samples. The estimate rises 19 times
    /// as fast as it falls, so it settles where 5% of answers take longer.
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
    /// The budget that each request earns: one request in twenty may be hedged.
    const EARNED: f64 = 0.05;
    /// Maximum number of hedged requests that the budget can accumulate.
    const SAVED_MAX: f64 = 10.0;

    /// Adds the budget that one request earns.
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
