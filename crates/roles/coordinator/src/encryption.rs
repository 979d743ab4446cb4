//! What the loops of the coordinator must know about encrypted databases.

use std::sync::Arc;

use holdfast_meta::CollectionMeta;
use holdfast_storage::{Manifest, StoredBounds};
use holdfast_types::Failure;

use crate::CoordinatorService;

impl CoordinatorService {
    /// Whether a collection's encryption key is unavailable. The loops skip such a collection until
    /// its next periodic visit.
    pub(crate) fn is_locked(&self, meta: &CollectionMeta) -> bool {
        self.parts.store.keys().check(meta.database).is_err()
    }

    /// A collection's manifests for planning, with segment bounds decrypted if rows expire by a
    /// field or have namespaces. A decrypted manifest can't be committed.
    pub(crate) async fn manifests_to_plan(
        &self,
        meta: &CollectionMeta,
    ) -> Result<Vec<Arc<Manifest>>, Failure> {
        let mut manifests = self.manifests_of(meta).await?;
        for manifest in &mut manifests {
            if (meta.ttl_field().is_some() || meta.schema.has_namespaces())
                && manifest.is_encrypted()
            {
                for segment in &mut Arc::make_mut(manifest).segments {
                    let bounds = self.parts.store.bounds(segment).await?.into_owned();
                    segment.bounds = StoredBounds::Plain(bounds);
                }
            }
        }
        Ok(manifests)
    }
}
