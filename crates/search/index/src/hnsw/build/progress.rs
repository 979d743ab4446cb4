//! Progress reporting for index builds.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

/// How many rows a build has inserted. Clones share the number, so that another thread can read it.
#[derive(Clone, Debug, Default)]
pub struct BuildProgress(Arc<AtomicUsize>);

impl BuildProgress {
    /// Creates a counter that starts at zero rows.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Number of rows inserted so far.
    #[must_use]
    pub fn rows(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub(crate) fn add(&self, rows: usize) {
        self.0.fetch_add(rows, Relaxed);
    }
}
