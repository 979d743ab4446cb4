//! Schema changes at a coordinator of release 0.4.0, which ignores request ids.

use holdfast_members::Member;
use holdfast_meta::{Attempt, FormatLevel};
use holdfast_node_api::calls::Idempotency;
use holdfast_types::{Code, Failure};

/// Returns the idempotency that a call has at this coordinator.
///
/// # Errors
/// `OutcomeUnknown` if the attempt must not be sent, because it could apply its change twice.
pub(super) fn idempotency_at(
    coordinator: &Member,
    declared: Idempotency,
    attempt: Attempt,
) -> Result<Idempotency, Failure> {
    let knows_request_ids = coordinator.format_level > FormatLevel::V3.number();
    if knows_request_ids || declared != Idempotency::ByRequestId {
        return Ok(declared);
    }
    if attempt.is_repeat {
        return Err(Failure::new(
            Code::OutcomeUnknown,
            "the answer was lost, and a coordinator of the previous release has taken over: check whether the change was made",
        ));
    }
    Ok(Idempotency::NotIdempotent)
}
