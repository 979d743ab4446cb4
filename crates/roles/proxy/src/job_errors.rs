//! Keeps the last error of an import or an embedding job in its record, so that a job that waits says why.

use std::time::Duration;

use holdfast_jobs::{Claim, is_temporary};
use holdfast_models::{Patience, RefusedTexts};
use holdfast_types::{CollectionId, Failure};
use tokio::{sync::watch, time::Instant};

use crate::{Proxy, write::missing_vectors::JOB_PATIENCE};

/// The shortest time between two saved errors.
const SAVE_PAUSE: Duration = Duration::from_secs(1);
/// How many bytes of a job's reason may name refused rows.
pub(crate) const PLACES_BYTES_MAX: usize = 2_000;

/// The errors of one job in this process.
pub(crate) struct JobErrors {
    patience: Patience,
    last: watch::Receiver<String>,
}

impl JobErrors {
    pub(crate) fn new(deadline: Option<Instant>) -> Self {
        let (sender, last) = watch::channel(String::new());
        let patience = Patience {
            deadline,
            refused_texts: RefusedTexts::Skip,
            last_error: Some(sender),
            ..JOB_PATIENCE
        };
        Self { patience, last }
    }

    /// The patience of the job's calls of models, which report their errors here.
    pub(crate) fn patience(&self) -> Patience {
        self.patience.clone()
    }

    /// Awaits an attempt of the job, and notes its failure if another attempt follows.
    pub(crate) async fn noting(
        &self,
        attempt: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let outcome = attempt.await;
        if let Err(failure) = &outcome
            && is_temporary(failure.code)
        {
            self.patience.report(failure);
        }
        outcome
    }

    /// Saves the last error whenever there is a new one. Runs until it is dropped.
    pub(crate) async fn save(&self, proxy: &Proxy, claim: &Claim, collection: CollectionId) -> ! {
        let mut last = self.last.clone();
        while last.changed().await.is_ok() {
            let message = last.borrow_and_update().clone();
            let saving = async {
                // The error of a model server may quote a row.
                let text = proxy.keys.encrypt_text(collection, &message).await?;
                claim.save(|job| job.last_error.clone_from(&text)).await
            };
            if let Err(error) = Box::pin(saving).await {
                tracing::debug!(job = claim.job().id, %error, "the last error of a job can't be saved");
            }
            tokio::time::sleep(SAVE_PAUSE).await;
        }
        std::future::pending().await
    }
}
