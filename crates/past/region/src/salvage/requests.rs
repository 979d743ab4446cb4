//! The request ids of the writes that apply a salvage. They say how old their rows really are.
//!
//! A third site may have saved the first part of what the old primary has saved. What was applied from
//! there must not pass for a newer change, which the rest would have to leave alone.

use holdfast_types::Timestamp;
use holdfast_wal::record::{Receipt, Record};

/// The upper half of the client. The lower one is random, so that no write passes for a repeated one.
const CLIENT: u64 = u32::from_be_bytes(*b"HFSV") as u64;

/// A new id for a write of changes that were first made up to this timestamp.
pub(super) fn salvage_request(made: Timestamp) -> (u64, u64) {
    ((CLIENT << 32) | u64::from(rand::random::<u32>()), made.0)
}

/// The timestamp in such an id; `None` for any other write.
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
