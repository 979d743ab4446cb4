//! The task that copies the local models that the collections' functions run.

use std::{collections::BTreeSet, time::Duration};

use holdfast_types::Failure;

use super::{BACKOFF, Session, Task};
use crate::Digest;

/// How often the definitions are polled for a new model.
const LOOK_EVERY: Duration = Duration::from_millis(250);

impl Session<'_> {
    pub(super) async fn copy_models(&self) -> Result<!, Failure> {
        let progress = &self.parts.progress;
        let mut copied = BTreeSet::new();
        let mut pause = BACKOFF;
        loop {
            let needed = self.state.lock().await.models();
            let mut problem = None;
            for hash in &needed - &copied {
                progress.behind(Task::Models);
                match self.copy_model(hash).await {
                    Ok(()) => drop(copied.insert(hash)),
                    Err(failure) => problem = Some(failure),
                }
            }
            if let Some(failure) = problem {
                progress.failed(Task::Models, &failure);
                pause.wait().await;
            } else {
                progress.done(Task::Models);
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
    }

    async fn copy_model(&self, hash: Digest) -> Result<(), Failure> {
        let first = self.parts.manifests.store();
        if self.second.copy_lacking_model(first, hash).await? {
            return Ok(());
        }
        Err(Failure::invalid(format!(
            "the server's store lacks the model {hash}: put its files into models.dir of a node, and restart that"
        )))
    }
}
