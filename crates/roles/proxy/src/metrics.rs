//! Metrics of the proxy.

use std::{sync::OnceLock, time::Duration};

use holdfast_admission::audit::ABANDONED;
use holdfast_types::Code;
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};

use crate::{activity::Counts, call::Call, grpc::CALLS};

/// How an admitted call has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Succeeded,
    /// The primary has answered the call. That site counts how it ended.
    Forwarded,
    Failed(Code),
    /// The client has disconnected, or its deadline has passed.
    Abandoned,
}

impl Outcome {
    /// The name in metrics and in the audit log.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Succeeded => "ok",
            Self::Forwarded => "forwarded",
            Self::Failed(code) => code.name(),
            Self::Abandoned => ABANDONED,
        }
    }

    pub(crate) fn is_error(self) -> bool {
        matches!(self, Self::Failed(_) | Self::Abandoned)
    }
}

/// The series of each call. Finding them by their labels costs far more than recording a value.
pub(crate) struct Calls {
    /// In the order of [`CALLS`]. A call has series once it has been made.
    series: Box<[OnceLock<Series>]>,
    pub(crate) activity: Counts,
}

struct Series {
    in_flight: Gauge,
    seconds: Histogram,
    succeeded: OnceLock<Counter>,
}

impl Default for Calls {
    fn default() -> Self {
        Self {
            series: CALLS.iter().map(|_| OnceLock::new()).collect(),
            activity: Counts::default(),
        }
    }
}

impl Calls {
    pub(crate) fn begin(&self, call: &Call) {
        self.series(call).in_flight.increment(1.0);
    }

    /// Counts a call by its outcome, and records how long it took unless it was abandoned.
    pub(crate) fn end(&self, call: &Call, outcome: Outcome, took: Duration) {
        let series = self.series(call);
        series.in_flight.decrement(1.0);
        let total = || requests_total(call, outcome);
        if outcome == Outcome::Succeeded {
            series.succeeded.get_or_init(total).increment(1);
        } else {
            total().increment(1);
        }
        if outcome.is_error() {
            self.activity.add_failure();
        }
        if outcome != Outcome::Abandoned {
            series.seconds.record(took.as_secs_f64());
            if let Some(counted) = call.kind.counted() {
                self.activity.add(counted, took);
            }
        }
    }

    fn series(&self, call: &Call) -> &Series {
        self.series[call.position].get_or_init(|| Series {
            in_flight: gauge!("holdfast_proxy_requests_in_flight", "rpc" => call.name),
            seconds: histogram!("holdfast_proxy_request_seconds", "rpc" => call.name),
            succeeded: OnceLock::new(),
        })
    }
}

fn requests_total(call: &Call, outcome: Outcome) -> Counter {
    counter!("holdfast_proxy_requests_total", "rpc" => call.name, "outcome" => outcome.name())
}

/// Creates the counters of searches, queries and writes that fail with these codes, with value 0.
pub fn create_failure_counters(codes: &[Code]) {
    for call in CALLS.iter().filter(|call| call.kind.counted().is_some()) {
        for code in codes {
            requests_total(call, Outcome::Failed(*code)).increment(0);
        }
    }
}

/// Counts a bounded read that a standby site answered without contact to its primary.
pub(crate) fn stale_read() {
    counter!("holdfast_region_stale_reads_total").increment(1);
}
