//! The first manifest of a shard of a branch.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use holdfast_types::ShardId;

use super::{CommitError, LoadError, Manifests, NextManifest, successor};
use crate::{Manifest, paths};

impl Manifests {
    /// Commits the first manifest of a new shard, whose segments may have files of other collections.
    /// The caller keeps those from being collected until this returns, and has made sure that every
    /// process understands such manifests.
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
        // Notes first, so that no manifest shares files without one.
        let ancestors = manifest.ancestors().into_iter();
        let notes: Vec<_> = ancestors.map(|id| paths::ancestor(shard, id)).collect();
        let puts = notes.iter().map(|note| self.store.put(note, Bytes::new()));
        let puts: Vec<_> = puts.collect();
        try_join_all(puts).await.map_err(LoadError::from)?;
        self.write(manifest, None, None).await
    }
}
