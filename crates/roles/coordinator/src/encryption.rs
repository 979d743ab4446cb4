//! What the loops of the coordinator must know about encrypted databases.

use std::sync::Arc;

use holdfast_meta::CollectionMeta;
use holdfast_storage::{Manifest, StoredBounds};
use holdfast_types::Failure;

use crate::CoordinatorService;

impl CoordinatorService {
    /// Whether work on a collection would fail for lack of its key. The loops pass over it, and come
    /// back to it in turn.
    pub(crate) fn is_locked(&self, meta: &CollectionMeta) -> bool {
        self.parts.store.keys().check(meta.database).is_err()
    }

    /// The manifests of a collection, with plain bounds if its rows expire by a field. No commit
    /// accepts such a manifest.
    pub(crate) async fn manifests_to_plan(
        &self,
        meta: &CollectionMeta,
    ) -> Result<Vec<Arc<Manifest>>, Failure> {
        let mut manifests = self.manifests_of(meta).await?;
        for manifest in &mut manifests {
            if meta.ttl_field().is_some() && manifest.is_encrypted() {
                for segment in &mut Arc::make_mut(manifest).segments {
                    let bounds = self.parts.store.bounds(segment).await?.into_owned();
                    segment.bounds = StoredBounds::Plain(bounds);
                }
            }
        }
        Ok(manifests)
    }
}
