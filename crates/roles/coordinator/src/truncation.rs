//! Removes all rows of a collection, once.
//!
//! The rows go before the transaction that has the request's receipt. So all attempts agree on the
//! collection first, and its channels recognize a repeat by the request id in their logs.

use holdfast_meta::{Attempt, FormatLevel};
use holdfast_node_api::coordinator::CollectionName;
use holdfast_types::{Code, CollectionId, Failure};

use crate::{CoordinatorService, collections::with_client_name};

impl CoordinatorService {
    pub(crate) async fn truncate_collection(&self, name: &CollectionName) -> Result<(), Failure> {
        let (id, request) = self.truncation_target(name).await?;
        // Check both stores first: the first step deletes the rows, and the later steps need both.
        self.parts.catalog.confirm(id).await?;
        self.parts.store.check_answers().await?;
        let truncated = match request {
            Some(request) => self.parts.streams.truncate_once(id.into(), request).await?,
            None => self.parts.streams.truncate(id.into()).await?,
        };
        self.hlc.observe(truncated);
        let changed = self.parts.catalog.update_collection(id, None, |old| {
            let mut new = old.clone();
            new.truncated = old.truncated.max(truncated);
            Ok(new)
        });
        changed.await.map_err(|failure| {
            let failure = with_client_name(failure, name);
            Failure::new(
                Code::OutcomeUnknown,
                format!("the rows are removed, but the catalog does not say so: {failure}"),
            )
        })?;
        self.announce_segments(id);
        Ok(())
    }

    /// Returns the collection to truncate, and the request id to log if the call may be repeated.
    async fn truncation_target(
        &self,
        name: &CollectionName,
    ) -> Result<(CollectionId, Option<u64>), Failure> {
        let resolve = || self.resolve(name).map(|meta| meta.id);
        let Some(attempt) = Attempt::current() else {
            return Ok((resolve()?, None));
        };
        let (id, level) = self
            .parts
            .catalog
            .target_of(attempt.request, resolve)
            .await?;
        if level < FormatLevel::V4 {
            // Release 0.5.0 made the first attempt before the store was raised, and logged no request id.
            return Err(Failure::new(
                Code::Unsupported,
                "the truncate was interrupted by the upgrade, and is not repeated: send it again if the rows that were written since may go too",
            ));
        }
        Ok((id, Some(attempt.request)))
    }
}
