//! Finds the objects that the retained manifest versions name, and remembers eight bytes of each.

use std::{
    collections::{HashMap, HashSet},
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use futures::{StreamExt, stream};
use holdfast_types::{Code, Coded, Lsn, ManifestVersion, ShardId};

use crate::{
    Manifests, ObjectInfo, ObjectPath, StorageError,
    manifests::{BULK_READS, LoadError},
    paths,
};

/// A hash of an object's path. Fingerprints only ever keep objects, so a collision can't delete one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Fingerprint(u64);

impl Fingerprint {
    pub(super) fn of(path: &ObjectPath) -> Self {
        let mut hasher = DefaultHasher::new();
        path.hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// Which manifest versions before the newest a pass retains.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retained {
    pub(super) now_ms: u64,
    pub(super) versions_max: usize,
    pub(super) age_max: Duration,
}

/// The newest manifest of a shard whose retained versions were all read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Newest {
    pub(super) version: ManifestVersion,
    pub(super) covers_lsn: Lsn,
}

/// The objects that were reachable from any of the pointers that a pass has followed.
#[derive(Debug)]
pub(super) struct Marks {
    retained: Retained,
    /// The marked objects, in ascending order.
    objects: Vec<Fingerprint>,
    /// Where each shard's pointer led last, and what is there unless a manifest is damaged.
    shards: HashMap<ShardId, (ObjectPath, Option<Newest>)>,
}

impl Marks {
    pub(super) fn new(retained: Retained) -> Self {
        Self {
            retained,
            objects: Vec::new(),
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
                Ok((newest, objects)) => {
                    self.objects.extend(objects);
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
        self.objects.sort_unstable();
        self.objects.dedup();
        Ok(())
    }

    pub(super) fn contains(&self, path: &ObjectPath) -> bool {
        self.objects.binary_search(&Fingerprint::of(path)).is_ok()
    }

    /// The newest manifest of a shard, if all that the shard needs is marked.
    pub(super) fn newest(&self, shard: ShardId) -> Option<Newest> {
        self.shards.get(&shard)?.1
    }
}

/// Finds what the retained versions of a shard need, starting at the newest one in `object`.
async fn reachable(
    manifests: &Manifests,
    object: ObjectInfo,
    retained: Retained,
) -> Result<(Newest, HashSet<Fingerprint>), LoadError> {
    let mut manifest = manifests.manifest_in_bulk(&object).await?;
    let shard = manifest.shard;
    let newest = Newest {
        version: manifest.version,
        covers_lsn: manifest.covers_lsn,
    };
    let mut objects = HashSet::from([Fingerprint::of(&object.path)]);
    for kept in 0.. {
        objects.extend(manifest.paths().map(Fingerprint::of));
        for ancestor in manifest.ancestors() {
            objects.insert(Fingerprint::of(&paths::ancestor(shard, ancestor)));
        }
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
        objects.insert(Fingerprint::of(&previous.object.path));
    }
    Ok((newest, objects))
}
