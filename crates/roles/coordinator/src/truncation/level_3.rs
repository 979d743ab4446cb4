//! Truncations at format level 3, whose records have no request id.

use holdfast_meta::Attempt;
use holdfast_types::{Code, Failure};

/// Refuses an attempt that could remove the rows written since an earlier one. The caller's router
/// then stops repeating, and reports an unknown outcome.
pub(super) fn refuse_repeat(attempt: Attempt) -> Result<(), Failure> {
    if !attempt.is_repeat {
        return Ok(());
    }
    Err(Failure::new(
        Code::Unsupported,
        "the truncate was interrupted, and is not repeated before `holdfast upgrade finish`: send it again if the rows that were written since may go too",
    ))
}
