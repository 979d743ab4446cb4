//! Finds what the retained manifest versions of all shards need.

use std::{collections::HashMap, time::Duration};

use futures::{StreamExt, stream};
use holdfast_types::{Code, Coded, ManifestVersion, ShardId};

use crate::{
    Manifests, ObjectInfo, ObjectPath, StorageError,
    history::Needs,
    manifests::{BULK_READS, LoadError},
};

/// Which manifest versions before the newest a pass retains.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retained {
    pub(super) now_ms: u64,
    pub(super) versions_max: usize,
    pub(super) age_max: Duration,
}

/// The objects that were reachable from any of the pointers that a pass has followed.
#[derive(Debug)]
pub(super) struct Marks {
    retained: Retained,
    pub(super) needs: Needs,
    /// Where each shard's pointer led last, and that version unless a manifest is damaged.
    shards: HashMap<ShardId, (ObjectPath, Option<ManifestVersion>)>,
}

impl Marks {
    pub(super) fn new(retained: Retained) -> Self {
        Self {
            retained,
            needs: Needs::default(),
            shards: HashMap::new(),
        }
    }

    /// Marks what these pointers lead to. Manifests never change, so only the shards whose pointers
    /// have moved since the last call are read.
    pub(super) async fn follow(
        &mut self,
        manifests: &Manifests,
        mut pointers: Vec<(ShardId, ObjectInfo)>,
    ) -> Result<(), LoadError> {
        pointers.retain(|(shard, newest)| {
            self.shards
                .get(shard)
                .is_none_or(|(path, _)| *path != newest.path)
        });
        let retained = self.retained;
        let reads = stream::iter(pointers).map(move |(shard, newest)| async move {
            (
                shard,
                newest.path.clone(),
                reachable(manifests, newest, retained).await,
            )
        });
        let mut reads = reads.buffer_unordered(BULK_READS).boxed();
        while let Some((shard, path, read)) = reads.next().await {
            let newest = match read {
                Ok((newest, needs)) => {
                    self.needs.merge(needs);
                    Some(newest)
                }
                // Without evidence, nothing of this shard is deleted. The other shards need not
                // wait.
                Err(error) if error.code() == Code::Corrupt => {
                    tracing::error!(%shard, error = %error.to_failure(), "a manifest can't be read; nothing of its shard is collected, nor files that it may share");
                    None
                }
                Err(error) => return Err(error),
            };
            self.shards.insert(shard, (path, newest));
        }
        Ok(())
    }

    /// The newest version of a shard, if all that the shard needs is marked.
    pub(super) fn newest(&self, shard: ShardId) -> Option<ManifestVersion> {
        self.shards.get(&shard)?.1
    }
}

/// Finds what the retained versions of a shard need, starting at the newest one in `object`.
async fn reachable(
    manifests: &Manifests,
    object: ObjectInfo,
    retained: Retained,
) -> Result<(ManifestVersion, Needs), LoadError> {
    let mut manifest = manifests.manifest_in_bulk(&object).await?;
    let newest = manifest.version;
    let mut needs = Needs::default();
    needs.add_manifest(&object.path, &manifest);
    needs.replay_after(manifest.shard, manifest.covers_lsn);
    for kept in 0.. {
        let Some(previous) = manifest.previous.clone() else {
            break;
        };
        let replaced_ms = retained.now_ms.saturating_sub(manifest.created.unix_ms());
        if kept >= retained.versions_max || Duration::from_millis(replaced_ms) > retained.age_max {
            break;
        }
        // A shard that waits for its turn must hold no manifest.
        drop(manifest);
        manifest = match manifests.manifest_in_bulk(&previous.object).await {
            Ok(manifest) => manifest,
            // The version was deleted earlier, under a stricter policy.
            Err(LoadError::Storage(StorageError::NotFound { .. })) => break,
            Err(error) => return Err(error),
        };
        needs.add_manifest(&previous.object.path, &manifest);
    }
    Ok((newest, needs))
}
