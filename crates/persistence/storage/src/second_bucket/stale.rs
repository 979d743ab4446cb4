//! After a seeding, replaces the files that the second bucket has from an abandoned history.
//!
//! A primary that went back to a snapshot uses names again, often for files of the same size. The
//! seeding has replaced them in the first store, and the copier would take them for copied. Manifests
//! are not affected, because their names have a random part.

use std::collections::BTreeMap;

use holdfast_meta::{Range, keys};
use holdfast_types::{Code, Failure};

use super::{Files, Session};
use crate::{ObjectInfo, ObjectPath, StorageError, manifests, transfer::Destination};

impl Session<'_> {
    /// Replaces the files of the `present` manifests where the bucket has other bytes.
    pub(super) async fn replace_stale(
        &self,
        files: &Files,
        present: &Range,
    ) -> Result<(), Failure> {
        for item in &present.items {
            if item.key.starts_with(keys::MANIFESTS)
                && let Ok((shard, pointer)) = manifests::parse(&item.key, &item.value)
            {
                let newest = files.newest.get(&shard).map(|(_, path)| path);
                match self.replace_in_shard(&pointer.manifest, newest).await {
                    // The scrub reports the damage, and the other shards go on.
                    Err(failure) if failure.code == Code::Corrupt => {}
                    replaced => replaced?,
                }
            }
        }
        Ok(())
    }

    /// Replaces the stale files of one manifest. It does not read the files that the bucket's `newest`
    /// manifest names with the same hash.
    async fn replace_in_shard(
        &self,
        manifest: &ObjectInfo,
        newest: Option<&ObjectPath>,
    ) -> Result<(), Failure> {
        let manifest = self.parts.manifests.manifest(manifest).await?;
        let newest = match newest {
            Some(path) => self.read_manifest(path).await?,
            None => None,
        };
        let mut hashes = BTreeMap::new();
        if let Some(newest) = &newest {
            hashes.extend(newest.objects().map(|it| (&it.path, it.blake3)));
        }
        let files = Vec::from_iter(manifest.objects());
        for file in files {
            if hashes.get(&file.path) == Some(&file.blake3) {
                continue;
            }
            match self.second.verify(file).await {
                // The copier puts the missing files.
                Ok(()) | Err(StorageError::NotFound { .. }) => {}
                Err(StorageError::Damaged { .. }) => Destination::copy(self, file).await?,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}
