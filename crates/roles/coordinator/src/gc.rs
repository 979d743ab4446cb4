//! The loops that free space in the store.

use std::sync::Arc;

use holdfast_runtime::Shutdown;
use holdfast_types::Failure;

use crate::CoordinatorService;

impl CoordinatorService {
    /// Measures the store and keeps the history within its budget, until `shutdown`.
    pub fn start_budget(&self, shutdown: &Shutdown) {
        let space = Arc::clone(&self.restore.space);
        let period = self.options.gc_interval;
        let keeping = async move { space.keep_budget(period).await };
        drop(shutdown.spawn(shutdown.token().run_until_cancelled_owned(keeping)));
    }

    /// Deletes unreachable objects periodically, until `shutdown`.
    pub(crate) async fn delete_unreachable_objects(&self, shutdown: &Shutdown) {
        while !shutdown.triggered_within(self.options.gc_interval).await {
            tokio::select! {
                () = shutdown.triggered() => return,
                collected = Box::pin(self.collect_garbage()) => if let Err(failure) = collected {
                    tracing::warn!(
                        error = %failure,
                        "unreachable objects could not be deleted; it is tried again"
                    );
                }
            }
        }
    }

    /// Looks for unreachable objects once, and deletes those that have waited long enough.
    ///
    /// # Errors
    /// A store is unreachable, or it is unknown what is needed. The next pass continues.
    pub async fn collect_garbage(&self) -> Result<(), Failure> {
        Box::pin(self.restore.collect_garbage()).await
    }
}
