//! Raises the effort of a collection's searches, when a proxy has measured that they miss their target.

use holdfast_meta::CollectionMeta;
use holdfast_node_api::coordinator::RaiseEffortRequest;
use holdfast_types::{
    CollectionId, Failure,
    property::{EFFORT, Owner},
};

use crate::CoordinatorService;

impl CoordinatorService {
    pub(crate) async fn raise_effort(&self, request: &RaiseEffortRequest) -> Result<(), Failure> {
        let RaiseEffortRequest {
            collection,
            from,
            to,
        } = *request;
        let value = to.to_string();
        Owner::Collection.check(EFFORT, &value)?;
        let catalog = &self.parts.catalog;
        let raise = |old: &CollectionMeta| {
            for channel in &old.shards {
                catalog.snapshot().check_writable(*channel)?;
            }
            let mut new = old.clone();
            // Another proxy or an operator may have changed the effort since it was measured.
            if old.search_effort().total_cmp(&from).is_eq() && to > from {
                new.properties.insert(EFFORT.to_owned(), value.clone());
            }
            Ok(new)
        };
        let id = CollectionId(collection);
        let raised = catalog.update_collection(id, Some(self.hlc.next()), raise);
        let effort = raised.await?.search_effort();
        tracing::info!(collection = %id, measured_at = from, effort, "a proxy has found that searches miss their recall target, and asked for a higher search.effort");
        Ok(())
    }
}
