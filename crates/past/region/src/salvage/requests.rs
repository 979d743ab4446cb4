//! The request ids of the writes that apply a salvage. They say how old their rows really are.
//!
//! A third site may have salvaged a prefix of what the old primary salvaged. Writes applied from
//! that prefix must not look like newer changes, or the rest of the salvage would skip their keys.

use holdfast_types::Timestamp;
use holdfast_wal::record::{Receipt, Record};

/// The upper half of the client id of salvage writes. The lower half is random, so that no write is
/// taken for a retry.
const CLIENT: u64 = u32::from_be_bytes(*b"HFSV") as u64;

/// Returns a new request id for a write of salvaged changes that were originally made up to `made`.
pub(super) fn salvage_request(made: Timestamp) -> (u64, u64) {
    ((CLIENT << 32) | u64::from(rand::random::<u32>()), made.0)
}

/// Returns the original timestamp in an id from [`salvage_request`], or `None` for any other write.
pub(super) fn first_made(request: Option<(u64, u64)>) -> Option<Timestamp> {
    let (client, number) = request?;
    (client >> 32 == CLIENT).then_some(Timestamp(number))
}

/// The request id and the receipt of a write that had an idempotency key.
pub(super) fn receipt_of(record: &Record) -> Option<((u64, u64), Receipt)> {
    match record {
        Record::Write(write) => write.request.zip(write.receipt),
        Record::Import(_) | Record::Truncate { .. } => None,
    }
}
