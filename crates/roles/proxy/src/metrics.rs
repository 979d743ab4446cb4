//! Metrics of the proxy.

use std::time::Duration;

use holdfast_admission::audit::ABANDONED;
use holdfast_runtime::Clock;
use holdfast_types::Failure;
use metrics::{counter, gauge, histogram};

/// Outcome of a call that the primary has answered. That site counts how it ended.
pub(crate) const FORWARDED: &str = "forwarded";

/// A call in progress. If it is dropped before it is done, it counts as abandoned: its client
/// disconnected.
pub(crate) struct Call {
    rpc: &'static str,
    started: Duration,
    outcome: &'static str,
}

impl Call {
    pub(crate) fn start(rpc: &'static str, clock: &dyn Clock) -> Self {
        gauge!("holdfast_proxy_requests_in_flight", "rpc" => rpc).increment(1.0);
        Self {
            rpc,
            started: clock.monotonic(),
            outcome: ABANDONED,
        }
    }

    /// Counts the call by its outcome and records how long it took.
    pub(crate) fn done(
        mut self,
        clock: &dyn Clock,
        outcome: &'static str,
        failure: Option<&Failure>,
    ) {
        self.outcome = outcome;
        let took = clock.monotonic().saturating_sub(self.started);
        histogram!("holdfast_proxy_request_seconds", "rpc" => self.rpc).record(took.as_secs_f64());
        if let Some(failure) = failure {
            tracing::debug!(rpc = self.rpc, code = failure.code.name(), %failure, "a call failed");
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        gauge!("holdfast_proxy_requests_in_flight", "rpc" => self.rpc).decrement(1.0);
        counter!("holdfast_proxy_requests_total", "rpc" => self.rpc, "outcome" => self.outcome)
            .increment(1);
    }
}

/// A bounded read was answered by a standby site that has lost its primary.
pub(crate) fn stale_read() {
    counter!("holdfast_region_stale_reads_total").increment(1);
}
