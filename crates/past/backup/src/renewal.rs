//! Further copies of objects, for a write-once bucket.
//!
//! A full backup writes its objects again, and so does one that replaces a damaged object. Where the
//! bucket refuses that, the bytes go under a new name. All backups read the newest copy of an object.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use holdfast_storage::{Digest, StorageError};
use holdfast_types::{Failure, Timestamp};
use object_store::{ObjectMeta, path::Path};
use parking_lot::Mutex;

use crate::{
    Location,
    layout::{ObjectFile, object, renewed, renewed_folder},
};

/// For each object that has several copies, the number of its newest copy.
pub(crate) type Renewed = Mutex<HashMap<Digest, u64>>;

/// Whether the bucket has refused to replace an object.
pub(crate) fn is_retained(error: &StorageError) -> bool {
    match error {
        // Azure answers 409, which the library reports as `AlreadyExists` at the end of a multipart
        // upload.
        StorageError::AlreadyExists { .. } => true,
        StorageError::Unavailable { source, .. } => matches!(
            source.downcast_ref(),
            Some(object_store::Error::PermissionDenied { .. })
        ),
        _ => false,
    }
}

impl Location {
    /// Where the newest copy of an object is.
    pub(crate) fn object(&self, digest: Digest) -> Path {
        match self.renewed.lock().get(&digest) {
            Some(number) => renewed(digest, *number),
            None => object(digest),
        }
    }

    pub(crate) async fn with_renewed(self) -> Result<Self, Failure> {
        self.note_renewed(&self.list(&renewed_folder()).await?);
        Ok(self)
    }

    /// Records the newest copy of each object, from a complete listing of the objects.
    pub(crate) fn note_renewed(&self, files: &[ObjectMeta]) {
        let mut newest = HashMap::new();
        for name in files.iter().filter_map(|file| file.location.filename()) {
            if let Some(ObjectFile::Renewed(digest, number)) = ObjectFile::parse(name) {
                let known = newest.entry(digest).or_insert(number);
                *known = number.max(*known);
            }
        }
        *self.renewed.lock() = newest;
    }
}

/// Chooses the names under which one backup writes its objects.
pub(crate) struct ObjectWriter<'l> {
    location: &'l Location,
    ts: Timestamp,
    /// Set when the bucket first refuses an overwrite, so that later objects are uploaded only
    /// once.
    is_write_once: AtomicBool,
}

impl<'l> ObjectWriter<'l> {
    pub(crate) fn new(location: &'l Location, ts: Timestamp) -> Self {
        Self {
            location,
            ts,
            is_write_once: AtomicBool::new(false),
        }
    }

    /// Writes an object with `put`, so that it is the newest copy.
    pub(crate) async fn write<F>(
        &self,
        digest: Digest,
        put: impl Fn(Path) -> F,
    ) -> Result<(), Failure>
    where
        F: Future<Output = Result<(), StorageError>>,
    {
        let newest = self.location.renewed.lock().get(&digest).copied();
        if newest.is_none() && !self.is_write_once.load(Relaxed) {
            match put(object(digest)).await {
                Err(error) if is_retained(&error) => self.is_write_once.store(true, Relaxed),
                done => return Ok(done?),
            }
        }

        let number = self.ts.0.max(newest.unwrap_or(0).saturating_add(1));
        put(renewed(digest, number)).await?;
        self.location.renewed.lock().insert(digest, number);
        Ok(())
    }
}
