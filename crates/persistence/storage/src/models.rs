//! The files of local embedding models. Without them, a collection can neither store nor search texts.
//!
//! The files that decide a model's vectors are one object, `models/<hash>`. Its BLAKE3 is the `model_hash` of
//! the functions that run it, so every copy can be checked against a definition. Nothing deletes a model.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use holdfast_types::{CollectionSchema, Failure};
use object_store::{ObjectStoreExt, path::Path as Location};

use crate::{
    Digest, StorageError, Store,
    transfer::{self, Content, FullSpeed, Place, Throttle},
};

/// The folder of the models in a store.
pub(crate) const FOLDER: &str = "models";

/// The local models that the functions of these collections run.
pub fn needed_by<'s>(schemas: impl IntoIterator<Item = &'s CollectionSchema>) -> BTreeSet<Digest> {
    let hashes = schemas.into_iter().flat_map(CollectionSchema::model_hashes);
    hashes.filter_map(Digest::from_hex).collect()
}

fn location(hash: Digest) -> Location {
    Location::from(format!("{FOLDER}/{hash}"))
}

/// A model's name may have any characters, so its note is named by a hash of it.
fn note_name(model: &str) -> String {
    format!("{FOLDER}/names/{}", Digest::of(model.as_bytes()))
}

impl Store {
    /// The size and the hash of a model, if this store has it.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn find_model(&self, hash: Digest) -> Result<Option<Content>, StorageError> {
        let location = location(hash);
        match self.objects().head(&location).await {
            Ok(found) => Ok(Some(Content {
                size: found.size,
                blake3: hash,
            })),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(StorageError::of_store("head", &location, error)),
        }
    }

    /// Whether this store has a model, and its bytes have its hash.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn has_intact_model(&self, hash: Digest) -> Result<bool, StorageError> {
        let Some(model) = self.find_model(hash).await? else {
            return Ok(false);
        };
        match transfer::verify(self.place(&location(hash)), model, &FullSpeed).await {
            Err(StorageError::Damaged { .. }) => Ok(false),
            verified => verified.map(|()| true),
        }
    }

    /// Reads a part of a model, without any check.
    ///
    /// # Errors
    /// The model is missing, or the store is unreachable.
    pub async fn read_model_part(
        &self,
        hash: Digest,
        range: std::ops::Range<u64>,
    ) -> Result<Bytes, StorageError> {
        let location = location(hash);
        let read = self.objects().get_range(&location, range).await;
        read.map_err(|error| StorageError::of_store("get", &location, error))
    }

    /// Reads a whole model, and checks its hash.
    ///
    /// # Errors
    /// The model is missing or damaged, or the store is unreachable.
    pub async fn read_model(&self, model: Content) -> Result<Vec<u8>, StorageError> {
        let location = location(model.blake3);
        let parts = transfer::read(self.place(&location), model, &FullSpeed).await?;
        let mut parts = transfer::verified(parts, &location, model);
        let mut bytes = Vec::with_capacity(usize::try_from(model.size).unwrap_or(0));
        while let Some(part) = parts.try_next().await? {
            bytes.extend_from_slice(&part);
        }
        Ok(bytes)
    }

    /// Writes a model as its bytes arrive, and replaces what is there. It is durable when this returns.
    ///
    /// # Errors
    /// Any error of `parts`; `Corrupt` if they are not the model's bytes; or the store fails. Nothing wrong
    /// appears under the model's name.
    pub async fn receive_model(
        &self,
        model: Content,
        parts: impl Stream<Item = Result<Bytes, Failure>> + Send,
    ) -> Result<(), Failure> {
        let location = location(model.blake3);
        let parts = transfer::verified(parts.boxed(), &location, model);
        transfer::upload(parts, self.place(&location), model.size).await?;
        Ok(self.sync_above_named(location.as_ref()).await?)
    }

    /// Like [`Self::receive_model`], for bytes that are in memory.
    ///
    /// # Errors
    /// As [`Self::receive_model`].
    pub async fn put_model(&self, hash: Digest, bytes: Bytes) -> Result<(), Failure> {
        let model = Content {
            size: bytes.len() as u64,
            blake3: hash,
        };
        self.receive_model(model, stream::iter([Ok(bytes)])).await
    }

    /// Copies a model of this store to another place.
    ///
    /// # Errors
    /// The model is missing or damaged, or a store is unreachable.
    pub async fn copy_model_to(
        &self,
        model: Content,
        to: Place<'_>,
        throttle: &dyn Throttle,
    ) -> Result<(), StorageError> {
        transfer::copy(self.place(&location(model.blake3)), to, model, throttle).await
    }

    /// Copies a model into this store. It is durable when this returns.
    ///
    /// # Errors
    /// As [`Self::copy_model_to`].
    pub async fn copy_model_from(
        &self,
        from: Place<'_>,
        model: Content,
        throttle: &dyn Throttle,
    ) -> Result<(), StorageError> {
        let location = location(model.blake3);
        transfer::copy(from, self.place(&location), model, throttle).await?;
        self.sync_above_named(location.as_ref()).await
    }

    /// Copies a model from another store, unless this one has it. Returns whether this one has it now.
    pub(crate) async fn copy_lacking_model(
        &self,
        from: &Self,
        hash: Digest,
    ) -> Result<bool, StorageError> {
        if self.find_model(hash).await?.is_some() {
            return Ok(true);
        }
        let Some(model) = from.find_model(hash).await? else {
            return Ok(false);
        };
        let location = location(hash);
        let copied = self.copy_model_from(from.place(&location), model, &FullSpeed);
        copied.await.map(|()| true)
    }

    /// The note that says which files a model's name stood for last, if there is one.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn model_note(&self, name: &str) -> Result<Option<Bytes>, StorageError> {
        match self.get_named(&note_name(name)).await {
            Err(StorageError::NotFound { .. }) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Replaces [`Self::model_note`].
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn put_model_note(&self, name: &str, note: Bytes) -> Result<(), StorageError> {
        self.put_named(&note_name(name), note).await
    }
}
