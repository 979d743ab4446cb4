//! The samples from which proxies learn the effort of searches (docs/formats/recall-samples.md).
//!
//! Nothing needs them, so they are replaced in place, and no copy of the store has them.

use std::{collections::HashSet, time::Duration};

use bytes::Bytes;
use futures::StreamExt;
use holdfast_crypto::Header;
use holdfast_types::{CollectionId, Failure};
use object_store::path::Path as Location;

use crate::{StorageError, Store, envelope};

/// The folder of the samples in a store.
pub(crate) const FOLDER: &str = "recall";
const MAGIC: [u8; 4] = *b"HFRS";
const VERSION: u32 = 1;
/// Samples that were not replaced for this long are deleted, because nobody sends such searches any more.
const KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 3_600);

fn name_of(collection: CollectionId, class: u64) -> String {
    format!("{FOLDER}/{}/{class:016x}", collection.0)
}

impl Store {
    /// The samples of a class of searches, if there are any.
    ///
    /// # Errors
    /// The store is unreachable, or the samples are damaged or locked.
    pub async fn recall_samples(
        &self,
        collection: CollectionId,
        class: u64,
    ) -> Result<Option<Bytes>, Failure> {
        let name = name_of(collection, class);
        let mut bytes = match self.get_named(&name).await {
            Err(StorageError::NotFound { .. }) => return Ok(None),
            found => found?,
        };
        if Header::parse(&bytes).is_ok() {
            bytes = self.keys().decrypt(name.as_bytes(), &bytes).await?.into();
        }
        match envelope::open(MAGIC, VERSION, &bytes) {
            Ok(samples) => Ok(Some(samples)),
            Err(problem) => Err(StorageError::Damaged {
                path: name,
                problem,
            }
            .into()),
        }
    }

    /// Replaces the samples of a class of searches. Those of an encrypted database are encrypted.
    ///
    /// # Errors
    /// The store is unreachable or full, or the database is locked.
    pub async fn put_recall_samples(
        &self,
        collection: CollectionId,
        class: u64,
        samples: &[u8],
    ) -> Result<(), Failure> {
        let name = name_of(collection, class);
        let mut bytes = envelope::seal(MAGIC, VERSION, samples);
        if let Some(key) = self.keys().write_key(collection).await? {
            bytes = key.encrypt(name.as_bytes(), &bytes).into();
        }
        Ok(self.put_named(&name, bytes).await?)
    }

    /// The collections that have samples.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn collections_with_recall_samples(
        &self,
    ) -> Result<HashSet<CollectionId>, StorageError> {
        let folder = Location::from(FOLDER);
        let listed = match self.objects().list_with_delimiter(Some(&folder)).await {
            Ok(listed) => listed.common_prefixes,
            Err(object_store::Error::NotFound { .. }) => Vec::new(),
            Err(error) => return Err(StorageError::of_store("list", &FOLDER, error)),
        };
        let ids = listed.iter().filter_map(|it| it.filename()?.parse().ok());
        Ok(ids.map(CollectionId).collect())
    }

    /// Deletes the samples that are old, and those of collections that do not `exist`.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn sweep_recall_samples(
        &self,
        exists: impl Fn(CollectionId) -> bool,
        now_ms: u64,
    ) -> Result<(), StorageError> {
        let mut listed = self.objects().list(Some(&Location::from(FOLDER)));
        while let Some(object) = listed.next().await {
            let object = match object {
                Ok(object) => object,
                // A folder that does not exist yet, or that has just lost its last file.
                Err(object_store::Error::NotFound { .. }) => continue,
                Err(error) => return Err(StorageError::of_store("list", &FOLDER, error)),
            };
            let name: &str = object.location.as_ref();
            let collection = name.split('/').nth(1).and_then(|it| it.parse().ok());
            let written_ms = u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0);
            let is_old = Duration::from_millis(now_ms.saturating_sub(written_ms)) > KEPT_FOR;
            if collection.is_some_and(|id| is_old || !exists(CollectionId(id))) {
                self.delete_named(name).await?;
            }
        }
        Ok(())
    }
}
