//! The repairs that exports and garbage collection ask for when they meet damage.

use async_trait::async_trait;
use holdfast_node_api::coordinator::ScrubRequest;
use holdfast_types::CollectionId;

use super::{Pass, Scrub};
use crate::repairs::Repairs;

#[async_trait]
impl Repairs for Scrub {
    async fn repair_collection(&self, id: CollectionId) -> bool {
        let request = ScrubRequest {
            repairs: true,
            only_live: true,
            collections: vec![id.0],
            ..ScrubRequest::default()
        };
        let report = Box::pin(self.run(&request)).await;
        report.is_ok_and(|report| report.findings.iter().any(|it| it.repair.is_some()))
    }

    async fn repair_oldest_base(&self) {
        let request = ScrubRequest {
            repairs: self.repairs_by_itself(),
            ..ScrubRequest::default()
        };
        if let Err(error) = Pass::new(self, request).scrub_oldest_base().await {
            tracing::warn!(%error, "the oldest base of the history could not be checked");
        }
    }
}
