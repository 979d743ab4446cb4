//! The first manifest of a shard of a branch.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{try_join_all, try_join3};
use holdfast_types::ShardId;

use super::{CommitError, LoadError, Manifests, NextManifest, successor};
use crate::{Manifest, paths};

impl Manifests {
    /// Commits the first manifest of a new shard, whose segments may use files of other
    /// collections. The caller must keep those files pinned until this returns, and must have
    /// checked that every process understands such manifests.
    ///
    /// # Errors
    /// As [`Self::commit`]. It can't be repeated for the same shard.
    ///
    /// # Cancel safety
    /// As [`Self::commit`].
    pub async fn commit_branch(
        &self,
        shard: ShardId,
        first: NextManifest,
    ) -> Result<Arc<Manifest>, CommitError> {
        let manifest = successor(shard, None, None, first)?;
        let ancestors = manifest.ancestors().into_iter();
        let notes: Vec<_> = ancestors.map(|id| paths::ancestor(shard, id)).collect();
        let puts = notes.iter().map(|note| self.store.put(note, Bytes::new()));
        let puts: Vec<_> = puts.collect();
        let noting = async { Ok::<_, LoadError>(try_join_all(puts).await?) };
        // These run concurrently, in one round trip. The pointer moves last, so no manifest in use
        // shares files without an ancestor note.
        let checking = self.is_dropped(shard.collection);
        let (_, is_dropped, object) = try_join3(noting, checking, self.put(&manifest)).await?;
        if is_dropped {
            return Err(CommitError::Dropped { shard });
        }
        self.point_to(manifest, object, None, None).await
    }
}
