//! Cancels work that nobody waits for.

use holdfast_index::Cancel;
use holdfast_text::Analyzer;

/// Cancels work when it is dropped, for example because the future that waits for the result is
/// dropped. That has no effect on work that is done.
#[derive(Debug, Default)]
pub struct CancelOnDrop(Cancel);

impl CancelOnDrop {
    /// Creates a guard with a new cancel flag that is not set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The flag, for the work to poll.
    #[must_use]
    pub fn flag(&self) -> Cancel {
        self.0.clone()
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// Returns a copy of `analyzer` that stops early when `cancel` is set. Check `cancel` before using
/// its results.
#[must_use]
pub fn cancellable(analyzer: &Analyzer, cancel: &Cancel) -> Analyzer {
    let cancel = cancel.clone();
    analyzer.until(move || cancel.is_cancelled())
}
