//! Keeps garbage collection away from the files that a running task has chosen.

use holdfast_storage::gc::Pins;
use holdfast_types::{Code, Failure};
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

/// The pins of this coordinator, and the tasks that are about to add some.
#[derive(Default)]
pub(crate) struct Pinning {
    /// Objects that are needed although no manifest lists them.
    pub(crate) pins: Pins,
    choosing: RwLock<()>,
}

impl Pinning {
    /// Returns the guard to hold between loading a manifest and pinning its files.
    pub(crate) async fn begin(&self) -> RwLockReadGuard<'_, ()> {
        self.choosing.read().await
    }

    /// Returns the guard to hold while files are deleted without the usual grace period.
    ///
    /// # Errors
    /// `RateLimited` while a task has loaded a manifest, and has not pinned its files yet.
    pub(crate) fn exclude(&self) -> Result<RwLockWriteGuard<'_, ()>, Failure> {
        self.choosing.try_write().map_err(|_| {
            Failure::new(
                Code::RateLimited,
                "a backup or a restore is choosing its files: try again when it is done",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn nothing_is_deleted_early_while_a_task_chooses_its_files() {
        let pinning = Pinning::default();
        let choosing = pinning.begin().await;
        assert_eq!(pinning.exclude().unwrap_err().code, Code::RateLimited);
        drop(choosing);
        let deleting = pinning.exclude().unwrap();
        assert!(pinning.begin().now_or_never().is_none());
        drop(deleting);
        assert!(pinning.begin().now_or_never().is_some());
    }
}
