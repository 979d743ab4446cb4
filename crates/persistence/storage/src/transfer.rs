//! Copies objects between this store and another one, such as the location of a backup.
//!
//! An object passes through memory in parts, so copies of large objects take little memory. It is
//! hashed on the way. If its bytes are not those that were once written, nothing appears at the
//! destination.

mod copier;

use std::fmt::Display;

use bytes::Bytes;
use futures::{
    StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use object_store::{
    MultipartUpload, ObjectStore, ObjectStoreExt, PutPayload, path::Path as Location,
};

use crate::{
    Digest, ObjectInfo, StorageError, Store,
    store::{blocking, hash, location},
};

pub use copier::{Destination, copy_lacking};

/// Size of the parts in which objects are read and written. S3 allows at least 5 MiB, and at most
/// 10 000 parts.
pub(crate) const PART_BYTES: u64 = 8 << 20;

/// Called before each part is read. It may wait, which limits the speed.
pub trait Throttle: Send + Sync {
    /// Waits until a part of this many bytes may be read.
    fn acquire(&self, bytes: u64) -> BoxFuture<'_, ()>;
}

/// Lets a copy run as fast as it can.
pub(crate) struct FullSpeed;

impl Throttle for FullSpeed {
    fn acquire(&self, _: u64) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// An object of any store.
#[derive(Clone, Copy)]
pub struct Place<'p> {
    /// The store.
    pub objects: &'p dyn ObjectStore,
    /// The object's path in the store.
    pub location: &'p Location,
}

/// The expected size and hash of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Content {
    /// The size in bytes.
    pub size: u64,
    /// The hash of the bytes.
    pub blake3: Digest,
}

impl Content {
    /// Computes the size and hash of `bytes`.
    ///
    /// # Errors
    /// The process is exiting.
    pub async fn of(bytes: Bytes) -> Result<Self, StorageError> {
        Ok(Self {
            size: bytes.len() as u64,
            blake3: hash(&"bytes", &bytes).await?,
        })
    }
}

impl From<&ObjectInfo> for Content {
    fn from(object: &ObjectInfo) -> Self {
        Self {
            size: object.size,
            blake3: object.blake3,
        }
    }
}

impl Store {
    /// Copies an object of this store to another one. Replaces what is there.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] and [`StorageError::NotFound`] if the object here is damaged or
    /// missing, or a store is unreachable. Nothing has appeared at the destination.
    pub async fn copy_to(
        &self,
        object: &ObjectInfo,
        to: Place<'_>,
        throttle: &dyn Throttle,
    ) -> Result<(), StorageError> {
        let from = Place {
            objects: self.objects(),
            location: &location(&object.path),
        };
        let copied = copy(from, to, object.into(), throttle).await;
        self.classify(object, copied).await
    }

    /// Copies an object of another store to this one. Its name must not be in use here for
    /// different bytes. The copy is durable when this returns.
    ///
    /// # Errors
    /// As [`Self::copy_to`], with the other store as the source.
    pub async fn copy_from(
        &self,
        from: Place<'_>,
        object: &ObjectInfo,
        throttle: &dyn Throttle,
    ) -> Result<(), StorageError> {
        let to = Place {
            objects: self.objects(),
            location: &location(&object.path),
        };
        copy(from, to, object.into(), throttle).await?;
        self.sync_above(&object.path).await
    }

    /// Copies an object within the store to a name that must never have been used. A folder uses a
    /// hard link, and a bucket a server-side copy. If that is not possible, the bytes pass through
    /// this process. Returns whether they did.
    ///
    /// # Errors
    /// The object is missing, or the store is unreachable. If the bytes pass through here, also that
    /// the object is damaged.
    pub async fn copy_within(
        &self,
        from: &ObjectInfo,
        to: &ObjectInfo,
        throttle: &dyn Throttle,
    ) -> Result<bool, StorageError> {
        let source = location(&from.path);
        match self.objects().copy(&source, &location(&to.path)).await {
            Ok(()) => self.sync_above(&to.path).await.map(|()| false),
            Err(missing @ object_store::Error::NotFound { .. }) => {
                Err(StorageError::of_store("copy", &from.path, missing))
            }
            Err(error) => {
                tracing::debug!(object = %from.path, %error, "the store does not copy by itself");
                self.copy_from(self.place(&source), to, throttle).await?;
                Ok(true)
            }
        }
    }

    /// An object of this store.
    pub fn place<'p>(&'p self, location: &'p Location) -> Place<'p> {
        Place {
            objects: self.objects(),
            location,
        }
    }
}

/// Reads an object and checks its size and hash.
///
/// # Errors
/// The object is missing or damaged, or its store is unreachable.
pub async fn verify(
    object: Place<'_>,
    content: Content,
    throttle: &dyn Throttle,
) -> Result<(), StorageError> {
    let parts = read(object, content, throttle).await?;
    let mut parts = verified(parts, object.location, content);
    while parts.try_next().await?.is_some() {}
    Ok(())
}

pub(crate) async fn copy(
    from: Place<'_>,
    to: Place<'_>,
    content: Content,
    throttle: &dyn Throttle,
) -> Result<(), StorageError> {
    let parts = read(from, content, throttle).await?;
    upload(verified(parts, from.location, content), to, content.size).await
}

/// An object's bytes as a stream of parts.
pub(crate) type Parts<'p, E> = BoxStream<'p, Result<Bytes, E>>;

pub(crate) async fn read<'p>(
    Place { objects, location }: Place<'p>,
    content: Content,
    throttle: &'p dyn Throttle,
) -> Result<Parts<'p, StorageError>, StorageError> {
    let found = objects.head(location).await;
    let found = found.map_err(|e| StorageError::of_store("head", location, e))?;
    if found.size != content.size {
        let problem = format!("it has {} bytes, not {}", found.size, content.size);
        return Err(StorageError::damaged(location, problem));
    }
    let starts = stream::iter((0..content.size).step_by(PART_BYTES as usize));
    let parts = starts.then(move |start| async move {
        let end = content.size.min(start + PART_BYTES);
        throttle.acquire(end - start).await;
        let part = objects.get_range(location, start..end).await;
        part.map_err(|e| StorageError::of_store("get", location, e))
    });
    Ok(parts.boxed())
}

/// Passes `parts` through, and ends with an error if their size or hash differs from `content`.
pub(crate) fn verified<'p, E: From<StorageError> + Send + 'p>(
    parts: Parts<'p, E>,
    name: &'p (impl Display + Sync),
    content: Content,
) -> Parts<'p, E> {
    let start = (parts, blake3::Hasher::new());
    let checked = stream::try_unfold(start, move |(mut parts, mut hasher)| async move {
        if hasher.count() <= content.size
            && let Some(part) = parts.try_next().await?
        {
            let hashed = part.clone();
            let hashing = move || {
                hasher.update(&hashed);
                Ok(hasher)
            };
            return Ok(Some((
                part,
                (parts, blocking("hash", name, hashing).await?),
            )));
        }
        let found = Digest(*hasher.finalize().as_bytes());
        if found == content.blake3 {
            return Ok(None);
        }
        let problem = format!("its BLAKE3 is {found}, not {}", content.blake3);
        Err(E::from(StorageError::damaged(name, problem)))
    });
    checked.boxed()
}

/// Writes an object of `size` bytes. It appears only if the parts end without an error.
pub(crate) async fn upload<E: From<StorageError> + Send>(
    parts: Parts<'_, E>,
    to: Place<'_>,
    size: u64,
) -> Result<(), E> {
    let putting = |e| StorageError::of_store("put", to.location, e);
    let upload = if size > PART_BYTES {
        Some(to.objects.put_multipart(to.location).await)
    } else {
        None
    };
    let mut upload = match upload {
        // The object is small, or the destination does not support multipart uploads.
        None | Some(Err(object_store::Error::NotImplemented { .. })) => {
            let parts: Vec<Bytes> = parts.try_collect().await?;
            let put = to.objects.put(to.location, PutPayload::from_iter(parts));
            return Ok(put.await.map(drop).map_err(putting)?);
        }
        Some(upload) => upload.map_err(putting)?,
    };
    let done = send(parts, &mut *upload, to.location).await;
    if done.is_err()
        && let Err(error) = upload.abort().await
    {
        tracing::debug!(object = %to.location, %error, "a copy that failed could not be removed");
    }
    done
}

/// Completes an upload with parts of exactly [`PART_BYTES`], which some buckets require.
async fn send<E: From<StorageError> + Send>(
    mut parts: Parts<'_, E>,
    upload: &mut dyn MultipartUpload,
    to: &Location,
) -> Result<(), E> {
    let putting = |e| StorageError::of_store("put", to, e);
    let mut held = Vec::new();
    let mut room = PART_BYTES as usize;
    while let Some(mut part) = parts.try_next().await? {
        while part.len() >= room {
            held.push(part.split_to(room));
            room = PART_BYTES as usize;
            let full = PutPayload::from_iter(std::mem::take(&mut held));
            upload.put_part(full).await.map_err(putting)?;
        }
        room -= part.len();
        held.extend((!part.is_empty()).then_some(part));
    }
    if !held.is_empty() {
        let rest = PutPayload::from_iter(held);
        upload.put_part(rest).await.map_err(putting)?;
    }
    Ok(upload.complete().await.map(drop).map_err(putting)?)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_types::{CollectionId, Epoch, FileRole, SegmentId, ShardId};
    use object_store::memory::InMemory;

    use super::*;
    use crate::{
        paths,
        testing::{Fault, FaultyStore},
    };

    fn path(segment: i64) -> crate::ObjectPath {
        let shard = ShardId {
            collection: CollectionId(1),
            index: 0,
        };
        paths::segment_file(shard, SegmentId(segment), Epoch(1), 0, FileRole::Keys)
    }

    #[tokio::test]
    async fn small_and_large_objects_travel_and_come_back() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open_local(dir.path()).unwrap();
        let elsewhere = InMemory::new();
        for (segment, size) in (1..).zip([1, PART_BYTES, PART_BYTES + 1, 3 * PART_BYTES]) {
            let bytes: Bytes = (0..size).map(|i| (i * 7 % 251) as u8).collect();
            let object = store.put(&path(segment), bytes.clone()).await.unwrap();
            let place = Place {
                objects: &elsewhere,
                location: &Location::from(format!("{segment}")),
            };
            store.copy_to(&object, place, &FullSpeed).await.unwrap();
            verify(place, (&object).into(), &FullSpeed).await.unwrap();
            let back = ObjectInfo {
                path: path(segment + 100),
                ..object
            };
            store.copy_from(place, &back, &FullSpeed).await.unwrap();
            assert!(store.read(&back).await.unwrap() == bytes);
        }
    }

    #[tokio::test]
    async fn an_object_gets_a_further_name() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open_local(dir.path()).unwrap();
        let object = store.put(&path(1), Bytes::from_static(b"rows")).await;
        let object = object.unwrap();
        let further = ObjectInfo {
            path: path(2),
            ..object.clone()
        };
        let copied = store.copy_within(&object, &further, &FullSpeed);
        assert!(!copied.await.unwrap());
        store.delete(&object.path).await.unwrap();
        assert_eq!(store.read(&further).await.unwrap(), "rows");
        assert_eq!(store.size(&further.path).await.unwrap(), Some(4));
        let missing = store.copy_within(&object, &further, &FullSpeed).await;
        assert!(matches!(missing, Err(StorageError::NotFound { .. })));
    }

    #[tokio::test]
    async fn a_damaged_object_never_arrives() {
        let dir = tempfile::tempdir().unwrap();
        let mut faults = None;
        let store = Store::open_local_through(dir.path(), |files| {
            let layer = FaultyStore::new(files);
            faults = Some(Arc::clone(&layer));
            layer
        });
        let store = store.unwrap();
        let faults = faults.unwrap();
        let elsewhere = InMemory::new();
        let place = Place {
            objects: &elsewhere,
            location: &Location::from("copy"),
        };
        for size in [100, 2 * PART_BYTES] {
            let bytes = Bytes::from(vec![7; usize::try_from(size).unwrap()]);
            let name = path(i64::try_from(size).unwrap());
            let object = store.put(&name, bytes).await.unwrap();
            faults.fail_gets([Some(Fault::FlippedBit(9))]);
            let refused = store.copy_to(&object, place, &FullSpeed).await;
            assert!(
                matches!(refused, Err(StorageError::Damaged { .. })),
                "{refused:?}"
            );
            let missing = elsewhere.head(place.location).await.unwrap_err();
            assert!(matches!(missing, object_store::Error::NotFound { .. }));
        }
    }
}
