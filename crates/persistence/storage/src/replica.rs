//! Objects between the stores of two sites. The primary reads them in parts, and a standby site
//! writes them under the same names.

use std::{collections::BTreeMap, ops::Range, pin::pin};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use holdfast_types::{CollectionId, Failure, ShardId};
use object_store::{MultipartUpload, ObjectStoreExt, PutPayload};

use crate::{
    Digest, Manifest, ObjectInfo, ObjectPath, StorageError, Store,
    manifests::{self, LoadError},
    paths::{self, ObjectName},
    store::{blocking, location},
};

/// A larger object is uploaded in parts of exactly this size, which some buckets require.
const PART_BYTES: usize = 8 << 20;

/// The shard of a pointer's key, and the manifest that its value names.
///
/// # Errors
/// One of them is damaged.
pub fn pointer(key: &str, value: &Bytes) -> Result<(ShardId, ObjectInfo), LoadError> {
    let (shard, pointer) = manifests::parse(key, value)?;
    Ok((shard, pointer.manifest))
}

impl Store {
    /// Some bytes of an object, without any check.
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
        let mut upload = None;
        let received = self.upload_checked(object, parts, &mut upload).await;
        if received.is_err()
            && let Some(mut upload) = upload
            && let Err(error) = upload.abort().await
        {
            tracing::debug!(object = %object.path, %error, "a copy that failed could not be removed");
        }
        received?;
        Ok(self.sync_above(&object.path).await?)
    }

    async fn upload_checked(
        &self,
        object: &ObjectInfo,
        parts: impl Stream<Item = Result<Bytes, Failure>> + Send,
        upload: &mut Option<Box<dyn MultipartUpload>>,
    ) -> Result<(), Failure> {
        let (path, place) = (&object.path, location(&object.path));
        let putting = |error| StorageError::of_store("put", path, error);
        let (mut parts, mut hasher) = (pin!(parts), blake3::Hasher::new());
        let (mut held, mut held_bytes, mut size) = (Vec::new(), 0, 0);
        let mut is_whole = object.size <= PART_BYTES as u64;
        while let Some(mut part) = parts.try_next().await? {
            size += part.len() as u64;
            if size > object.size {
                break;
            }
            let hashed = part.clone();
            let hashing = move || {
                hasher.update(&hashed);
                Ok(hasher)
            };
            hasher = blocking("hash", path, hashing).await?;
            if !is_whole && upload.is_none() {
                match self.objects().put_multipart(&place).await {
                    Err(object_store::Error::NotImplemented { .. }) => is_whole = true,
                    begun => *upload = Some(begun.map_err(putting)?),
                }
            }
            while let Some(upload) = upload.as_mut()
                && held_bytes + part.len() >= PART_BYTES
            {
                held.push(part.split_to(PART_BYTES - held_bytes));
                held_bytes = 0;
                let full = PutPayload::from_iter(std::mem::take(&mut held));
                upload.put_part(full).await.map_err(putting)?;
            }
            held_bytes += part.len();
            held.push(part);
        }
        if size != object.size || Digest(*hasher.finalize().as_bytes()) != object.blake3 {
            let problem = "the primary has sent other bytes than its manifest names";
            return Err(StorageError::damaged(path, problem).into());
        }
        let rest = PutPayload::from_iter(held);
        match upload {
            None => drop(self.objects().put(&place, rest).await.map_err(putting)?),
            Some(upload) => {
                if held_bytes > 0 {
                    upload.put_part(rest).await.map_err(putting)?;
                }
                upload.complete().await.map_err(putting)?;
            }
        }
        Ok(())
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

    /// Deletes a manifest that was received, and that no pointer will name.
    ///
    /// # Errors
    /// The store fails.
    pub async fn discard_manifest(&self, object: &ObjectInfo) -> Result<(), StorageError> {
        self.delete(&object.path).await
    }

    /// Deletes what contradicts these collections of the primary, each with its newest manifests:
    /// their other manifests, and proofs that they were dropped.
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

    #[tokio::test]
    async fn an_object_appears_only_if_its_bytes_are_right() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open_local(folder.path()).unwrap();
        let shard = ShardId {
            collection: CollectionId(7),
            index: 0,
        };
        for (attempt, size) in [(0, 1_000), (1, PART_BYTES + 1_000)] {
            let mut bytes = vec![1; size];
            bytes[size - 1] = 2;
            let object = ObjectInfo {
                path: paths::delete_log(shard, Lsn(1), Lsn(2), Epoch(1), attempt),
                size: size as u64,
                blake3: Digest::of(&bytes),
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
