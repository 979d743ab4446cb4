//! Schema changes that are sent again because their answer was lost.

use std::time::Duration;

use futures::future::BoxFuture;
use holdfast_types::Failure;

use crate::CoordinatorService;

/// A receipt is kept for one to two times this period. Callers repeat a request for 15 seconds.
const RECEIPT_PERIOD: Duration = Duration::from_secs(120);

impl CoordinatorService {
    /// As [`holdfast_meta::Catalog::once`].
    pub(crate) async fn once(
        &self,
        change: BoxFuture<'_, Result<(), Failure>>,
    ) -> Result<bool, Failure> {
        let has_run = Box::pin(self.parts.catalog.once(change)).await?;
        if !has_run {
            // The earlier attempt may have ended before it had told the nodes.
            self.reconcile_work.wake();
        }
        Ok(has_run)
    }

    /// Deletes old receipts. Never returns.
    pub(crate) async fn forget_receipts(&self) {
        let mut revision = 0;
        loop {
            tokio::time::sleep(RECEIPT_PERIOD).await;
            match self.parts.catalog.forget_receipts(revision).await {
                Ok(present) => revision = present,
                Err(error) => {
                    tracing::debug!(%error, "old receipts can't be deleted; it is tried again");
                }
            }
        }
    }
}
