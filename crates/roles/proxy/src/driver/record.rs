//! Times a call, and tells the metrics, the console, the list of slow requests and the audit log how
//! it ended.

use std::time::Duration;

use holdfast_admission::audit::{Names, Pending};
use holdfast_meta::CollectionMeta;
use holdfast_types::Failure;

use super::Driver;
use crate::{collection_metrics::CollectionCall, metrics::Outcome, slow};

/// An admitted call. It is recorded when this is dropped, so one whose client gave up is recorded too.
pub(super) struct Record<'a> {
    driver: Driver<'a>,
    names: Names,
    /// `None` if the audit log does not record the call.
    event: Option<Pending>,
    /// `None` if the call has no metrics by collection.
    collection: Option<CollectionCall<'a>>,
    started: Duration,
    outcome: Outcome,
}

impl<'a> Record<'a> {
    pub(super) fn start(driver: Driver<'a>, names: Names, event: Option<Pending>) -> Self {
        driver.proxy.calls.begin(driver.call);
        Self {
            driver,
            names,
            event,
            collection: None,
            started: driver.proxy.clock.monotonic(),
            outcome: Outcome::Abandoned,
        }
    }

    /// Counts the call, whose request has these bytes, for a collection too. Only one that exists is
    /// taken, so that clients can't invent labels.
    pub(super) fn attribute_to(&mut self, collection: &CollectionMeta, bytes: usize) {
        let Driver { proxy, call, .. } = self.driver;
        self.collection = (proxy.collection_metrics).begin(call, collection.public_id(), bytes);
    }

    /// Notes that the call wrote or returned these rows, with an answer of these bytes.
    pub(super) fn answered(&mut self, rows: u64, bytes: usize, is_forwarded: bool) {
        self.outcome = if is_forwarded {
            Outcome::Forwarded
        } else {
            Outcome::Succeeded
        };
        if let Some(collection) = &self.collection {
            collection.answered(rows, bytes);
        }
    }

    pub(super) fn failed(&mut self, failure: &Failure) {
        self.outcome = Outcome::Failed(failure.code);
        let rpc = self.driver.call.name;
        tracing::debug!(rpc, code = failure.code.name(), %failure, "a call failed");
    }
}

impl Drop for Record<'_> {
    fn drop(&mut self) {
        let Driver { proxy, call, .. } = self.driver;
        let took = proxy.clock.monotonic().saturating_sub(self.started);
        if let Some(event) = self.event.take() {
            event.done(self.outcome.name());
        }
        proxy.calls.end(call, self.outcome, took);
        if let Some(collection) = &self.collection {
            collection.end(self.outcome, took);
        }
        slow::note(proxy, call.name, self.driver.caller, &self.names, took);
    }
}
