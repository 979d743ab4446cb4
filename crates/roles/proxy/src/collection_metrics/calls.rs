//! What is recorded by collection for a read or a write of rows. After the first call of its kind,
//! that takes a look-up and a few atomic additions, and allocates nothing.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use holdfast_types::CollectionId;
use metrics::{Counter, Histogram, counter, histogram, with_local_recorder};

use super::{CollectionMetrics, Slot};
use crate::{call::Call, grpc::CALLS, metrics::Outcome};

/// One collection's metric handles, in the order of [`CALLS`] up to the last call that is counted.
pub(super) struct Calls(Box<[OnceLock<Handles>]>);

impl Default for Calls {
    fn default() -> Self {
        let last = CALLS.iter().rposition(|call| call.kind.counted().is_some());
        Self((0..=last.unwrap_or(0)).map(|_| OnceLock::new()).collect())
    }
}

struct Handles {
    requests: Counter,
    errors: Counter,
    seconds: Histogram,
    rows: Counter,
    received: Counter,
    sent: Counter,
}

/// The metrics of one call on one collection.
pub(crate) struct CollectionCall<'c> {
    slot: Arc<Slot>,
    call: &'c Call,
}

impl CollectionMetrics {
    /// Counts the bytes of a request. `None` if the call has no metrics by collection.
    pub(crate) fn begin<'c>(
        &self,
        call: &'c Call,
        collection: CollectionId,
        bytes: usize,
    ) -> Option<CollectionCall<'c>> {
        call.kind.counted()?;
        let slot = self.slot(collection);
        let counted = CollectionCall { slot, call };
        counted.handles().received.increment(bytes as u64);
        Some(counted)
    }
}

impl CollectionCall<'_> {
    /// Counts the rows that the call wrote or returned, and the bytes of its answer.
    pub(crate) fn answered(&self, rows: u64, bytes: usize) {
        let handles = self.handles();
        handles.rows.increment(rows);
        handles.sent.increment(bytes as u64);
    }

    pub(crate) fn end(&self, outcome: Outcome, took: Duration) {
        let handles = self.handles();
        handles.requests.increment(1);
        handles.errors.increment(u64::from(outcome.is_error()));
        handles.seconds.record(took);
    }

    fn handles(&self) -> &Handles {
        let rpc = self.call.name;
        self.slot.calls.0[self.call.position].get_or_init(|| {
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
