//! Transfers objects between the stores of two sites. The primary reads them in parts, and a
//! standby site writes them under the same names.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use holdfast_types::{CollectionId, Failure, ShardId};
use object_store::ObjectStoreExt;

use crate::{
    Manifest, ObjectInfo, ObjectPath, StorageError, Store,
    manifests::{self, LoadError},
    paths::{self, ObjectName},
    store::location,
    transfer,
};

/// The shard of a pointer's key, and the manifest that its value names.
///
/// # Errors
/// The key or the value is damaged.
pub fn pointer(key: &str, value: &Bytes) -> Result<(ShardId, ObjectInfo), LoadError> {
    let (shard, pointer) = manifests::parse(key, value)?;
    Ok((shard, pointer.manifest))
}

impl Store {
    /// Reads a byte range of an object without verifying it.
    ///
    /// # Errors
    /// The object is missing or shorter, or the store is unreachable.
    pub async fn read_part(
        &self,
        path: &ObjectPath,
        range: Range<u64>,
    ) -> Result<Bytes, StorageError> {
        let read = self.objects().get_range(&location(path), range).await;
        read.map_err(|error| StorageError::of_store("get", path, error))
    }

    /// Writes an object of another site as its bytes arrive. It is durable when this returns.
    ///
    /// # Errors
    /// Any error of `parts`; `Corrupt` if they are not the object's bytes; or the store fails.
    /// Nothing wrong appears under the object's name.
    pub async fn receive(
        &self,
        object: &ObjectInfo,
        parts: impl Stream<Item = Result<Bytes, Failure>> + Send,
    ) -> Result<(), Failure> {
        let parts = transfer::verified(parts.boxed(), &object.path, object.into());
        transfer::upload(parts, self.place(&location(&object.path)), object.size).await?;
        Ok(self.sync_above(&object.path).await?)
    }

    /// Writes a manifest of another site, after the notes of the ancestors that it names.
    ///
    /// # Errors
    /// The store fails.
    pub async fn receive_manifest(
        &self,
        object: &ObjectInfo,
        manifest: &Manifest,
        bytes: Bytes,
    ) -> Result<(), StorageError> {
        for ancestor in manifest.ancestors() {
            let note = paths::ancestor(manifest.shard, ancestor);
            self.put_named(note.as_str(), Bytes::new()).await?;
        }
        self.put_named(object.path.as_str(), bytes).await
    }

    /// For each collection in `newest`, which lists the primary's newest manifests, deletes all
    /// other manifests and any proof that the collection was dropped.
    ///
    /// # Errors
    /// The store fails.
    pub async fn discard_diverged(
        &self,
        newest: &BTreeMap<CollectionId, Vec<ObjectPath>>,
    ) -> Result<(), StorageError> {
        let listed: Vec<_> = self.list("man").try_collect().await?;
        for object in listed {
            let name = object.path.name();
            let decides = matches!(
                name,
                ObjectName::Manifest { .. } | ObjectName::Dropped { .. }
            );
            let kept = newest.get(&name.collection());
            if decides && kept.is_some_and(|kept| !kept.contains(&object.path)) {
                self.delete(&object.path).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use holdfast_types::{Code, Epoch, Lsn};

    use super::*;
    use crate::Digest;

    #[tokio::test]
    async fn an_object_appears_only_if_its_bytes_are_right() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open_local(folder.path()).unwrap();
        let shard = ShardId {
            collection: CollectionId(7),
            index: 0,
        };
        for (attempt, size) in [(0, 1_000), (1, transfer::PART_BYTES as usize + 1_000)] {
            let mut bytes = vec![1; size];
            bytes[size - 1] = 2;
            let object = ObjectInfo {
                path: paths::delete_log(shard, Lsn(1), Lsn(2), Epoch(1), attempt),
                size: size as u64,
                blake3: Digest::of(&bytes),
                encryption: None,
            };
            let parts = |bytes: &[u8]| {
                let parts = bytes.chunks(3 << 20).map(Bytes::copy_from_slice);
                stream::iter(parts.map(Ok).collect::<Vec<_>>())
            };
            for wrong in [vec![1; size], bytes[1..].to_vec()] {
                let refused = store.receive(&object, parts(&wrong)).await.unwrap_err();
                assert_eq!(refused.code, Code::Corrupt);
                assert_eq!(store.size(&object.path).await.unwrap(), None);
            }
            store.receive(&object, parts(&bytes)).await.unwrap();
            store.verify(&object).await.unwrap();
        }
    }
}
