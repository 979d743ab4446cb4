//! What is recorded by collection for a read or a write of rows. After the first call of its kind,
//! that takes a few look-ups and atomic additions, and allocates nothing.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use holdfast_admission::audit::Names;
use holdfast_runtime::Clock;
use metrics::{Counter, Histogram, counter, histogram, with_local_recorder};

use super::Slot;
use crate::{Proxy, past};

/// The calls that are recorded.
const RPCS: [&str; 6] = [
    "Search",
    "HybridSearch",
    "Query",
    "Insert",
    "Upsert",
    "Delete",
];

/// One collection's metric handles for each call, in the order of [`RPCS`].
#[derive(Default)]
pub(super) struct Calls([OnceLock<Handles>; RPCS.len()]);

struct Handles {
    requests: Counter,
    errors: Counter,
    seconds: Histogram,
    rows: Counter,
    received: Counter,
    sent: Counter,
}

/// A call in progress. It counts as an error unless [`succeeded`](Self::succeeded) is called, which
/// includes calls that the client abandons.
pub(crate) struct Call<'p> {
    clock: &'p dyn Clock,
    slot: Arc<Slot>,
    /// The call's index in [`RPCS`].
    rpc: usize,
    started: Duration,
    has_succeeded: bool,
}

impl<'p> Call<'p> {
    /// Starts recording a call. `None` if it is not in [`RPCS`], or if the collection does not
    /// exist, so that clients can't invent labels.
    pub(crate) fn start(proxy: &'p Proxy, rpc: &str, names: &Names, bytes: usize) -> Option<Self> {
        let rpc = RPCS.iter().position(|known| *known == rpc)?;
        let snapshot = proxy.snapshot();
        let collection = snapshot.resolve(&names.database, past::split(&names.collection).0);
        let call = Self {
            clock: &*proxy.clock,
            slot: proxy.collection_metrics.slot(collection.ok()?.public_id()),
            rpc,
            started: proxy.clock.monotonic(),
            has_succeeded: false,
        };
        call.handles().received.increment(bytes as u64);
        Some(call)
    }

    /// Ends a call that wrote or returned these rows, with an answer of these bytes.
    pub(crate) fn succeeded(mut self, rows: u64, bytes: usize) {
        self.has_succeeded = true;
        self.handles().rows.increment(rows);
        self.handles().sent.increment(bytes as u64);
    }

    fn handles(&self) -> &Handles {
        let rpc = RPCS[self.rpc];
        self.slot.calls.0[self.rpc].get_or_init(|| {
            with_local_recorder(&self.slot.series, || Handles {
                requests: counter!("holdfast_collection_requests_total", "rpc" => rpc),
                errors: counter!("holdfast_collection_errors_total", "rpc" => rpc),
                seconds: histogram!("holdfast_collection_request_seconds", "rpc" => rpc),
                rows: counter!("holdfast_collection_rows_total", "rpc" => rpc),
                received: counter!("holdfast_collection_received_bytes_total", "rpc" => rpc),
                sent: counter!("holdfast_collection_sent_bytes_total", "rpc" => rpc),
            })
        })
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let handles = self.handles();
        handles.requests.increment(1);
        handles.errors.increment(u64::from(!self.has_succeeded));
        handles
            .seconds
            .record(self.clock.monotonic().saturating_sub(self.started));
    }
}
