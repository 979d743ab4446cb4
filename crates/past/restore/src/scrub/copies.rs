//! What the coordinator knows for the verdict: the state of the backups, the second bucket and the scrub.

use std::sync::atomic::Ordering::Relaxed;

use holdfast_node_api::coordinator::{CopiesReport, InspectCopiesRequest};
use holdfast_storage::{mirror::Mirror, second_bucket::Progress};
use holdfast_types::{Code, Failure};

use crate::{RestoreService, backups::Inspected};

impl RestoreService {
    /// See [`holdfast_node_api::Coordinator::inspect_copies`].
    ///
    /// # Errors
    /// The coordinator is starting or stopping, or the metadata store fails.
    pub async fn inspect_copies(
        &self,
        request: &InspectCopiesRequest,
    ) -> Result<CopiesReport, Failure> {
        if request.is_fresh {
            self.inspections.forget();
        }
        let scrubbed_ms = self.scrubber.full_ms.load(Relaxed);
        let parts = self
            .scrubber
            .parts
            .lock()
            .clone()
            .filter(|_| scrubbed_ms > 0)
            .ok_or_else(|| {
                Failure::new(Code::Unavailable, "the coordinator is starting or stopping")
            })?;
        let (backups, inspected) = tokio::join!(
            self.inspect_backups(),
            self.inspect_second_bucket(&parts.second_bucket)
        );
        let second = parts.second_bucket.status();
        Ok(CopiesReport {
            backups: backups?,
            second_bucket_lag_ms: second
                .as_ref()
                .map(|it| u64::try_from(it.lag.as_millis()).unwrap_or(u64::MAX)),
            second_bucket_problems: second
                .into_iter()
                .flat_map(|it| it.problems)
                .chain(inspected.err().map(|it| it.message))
                .collect(),
            damage: parts.findings.summary(1).1,
            unscrubbed_ms: self.parts.clock.unix_ms().saturating_sub(scrubbed_ms),
        })
    }

    /// Checks that the second bucket still has the catalog's mirror. An idle server writes nothing
    /// there, and would not notice that somebody has emptied it.
    async fn inspect_second_bucket(&self, second: &Progress) -> Result<(), Failure> {
        if !second.is_open() {
            return Ok(());
        }
        let inspection = async {
            if let Some(store) = second.store().await?
                && Mirror::new(store).read().await?.is_some()
            {
                return Ok(());
            }
            second.report_loss();
            Err(Failure::new(
                Code::Unavailable,
                "it was emptied, or a server was bootstrapped from it; an emptied one is being filled again",
            ))
        };
        self.inspections
            .run(Inspected::SecondBucket, Box::pin(inspection))
            .await
    }
}
