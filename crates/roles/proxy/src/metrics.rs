//! Metrics of the proxy.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use holdfast_admission::audit::ABANDONED;
use holdfast_runtime::Clock;
use holdfast_types::Failure;
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use parking_lot::RwLock;

use crate::activity::Counts;

/// Outcome of a call that the primary has answered. That site counts how it ended.
pub(crate) const FORWARDED: &str = "forwarded";

/// The series of each call. Finding them by their labels costs far more than recording a value.
#[derive(Default)]
pub(crate) struct Calls {
    series: RwLock<BTreeMap<&'static str, Arc<Series>>>,
    pub(crate) activity: Arc<Counts>,
}

struct Series {
    in_flight: Gauge,
    seconds: Histogram,
    succeeded: OnceLock<Counter>,
    activity: Arc<Counts>,
}

impl Calls {
    pub(crate) fn start(&self, rpc: &'static str, clock: &dyn Clock) -> Call {
        let known = self.series.read().get(rpc).cloned();
        let series = known.unwrap_or_else(|| {
            let series = Arc::new(Series {
                in_flight: gauge!("holdfast_proxy_requests_in_flight", "rpc" => rpc),
                seconds: histogram!("holdfast_proxy_request_seconds", "rpc" => rpc),
                succeeded: OnceLock::new(),
                activity: Arc::clone(&self.activity),
            });
            self.series.write().insert(rpc, Arc::clone(&series));
            series
        });
        series.in_flight.increment(1.0);
        Call {
            rpc,
            series,
            started: clock.monotonic(),
            outcome: ABANDONED,
        }
    }
}

/// A call in progress. If it is dropped before it is done, it counts as abandoned: its client
/// disconnected.
pub(crate) struct Call {
    rpc: &'static str,
    series: Arc<Series>,
    started: Duration,
    outcome: &'static str,
}

impl Call {
    /// Counts the call by its outcome and records how long it took.
    pub(crate) fn done(
        mut self,
        clock: &dyn Clock,
        outcome: &'static str,
        failure: Option<&Failure>,
    ) {
        self.outcome = outcome;
        let took = clock.monotonic().saturating_sub(self.started);
        self.series.seconds.record(took.as_secs_f64());
        self.series.activity.add(self.rpc, took);
        if let Some(failure) = failure {
            tracing::debug!(rpc = self.rpc, code = failure.code.name(), %failure, "a call failed");
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.series.in_flight.decrement(1.0);
        let rpc = self.rpc;
        let outcome = self.outcome;
        let find = || counter!("holdfast_proxy_requests_total", "rpc" => rpc, "outcome" => outcome);
        match outcome {
            "ok" => self.series.succeeded.get_or_init(find).increment(1),
            FORWARDED => find().increment(1),
            _ => {
                find().increment(1);
                self.series.activity.add_failure();
            }
        }
    }
}

/// Counts a bounded read that a standby site answered without contact to its primary.
pub(crate) fn stale_read() {
    counter!("holdfast_region_stale_reads_total").increment(1);
}
