//! Plain copies of the encrypted objects of a local store, which searches can map.
//!
//! The copies are unnamed files, so each disappears when its last reader or the process ends. On a
//! full disk they are kept in memory, so that reads go on.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Read, Write},
    path::PathBuf,
    sync::{Arc, Weak},
};
use std::{io::Seek, sync::atomic::Ordering::Relaxed};

use holdfast_crypto::{CHUNK_BYTES, DataKey, HEADER_BYTES, STORED_CHUNK_BYTES};
use holdfast_types::{Code, Coded};
use parking_lot::Mutex;

use super::{
    Store, blocking,
    scratch::{space_of, unnamed_file},
};
use crate::map::copied::Copied;
use crate::{
    Digest, ObjectInfo, StorageError,
    cipher::{Cipher, StreamDecryptor},
    map::{HUGE_PAGE, MappedFile},
};

/// The ciphertext size of one huge page of plaintext. A copy is written in such steps, so that the
/// kernel caches it in huge pages.
const STEP_BYTES: usize = HUGE_PAGE / CHUNK_BYTES * STORED_CHUNK_BYTES;

/// The copies that are in use.
#[derive(Default)]
pub(super) struct DecryptedFiles(Mutex<HashMap<Digest, Weak<MappedFile>>>);

impl DecryptedFiles {
    pub(super) fn in_use(&self, object: &ObjectInfo) -> Option<Arc<MappedFile>> {
        let copy = self.0.lock().get(&object.blake3)?.upgrade();
        copy.filter(|copy| !copy.is_damaged())
    }

    /// The plain bytes of the object in `file`.
    pub(super) async fn get(
        &self,
        store: &Store,
        file: PathBuf,
        object: &ObjectInfo,
        key: &DataKey,
    ) -> Result<Arc<MappedFile>, StorageError> {
        if let Some(copy) = self.in_use(object) {
            return Ok(copy);
        }
        let decryption = Decryption {
            object: object.clone(),
            key: key.clone(),
            folder: store.cache_folder.clone(),
            log_reserve: store.space.reserve(),
            memory_max: store.space.memory_for_copies.load(Relaxed),
        };
        let work = move || Ok(decryption.run(&File::open(file)?));
        let copy = Arc::new(blocking("map", &object.path, work).await??);
        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            all.retain(|_, copy| copy.strong_count() > 0);
            let in_use = all.len();
            all.reserve(in_use);
        }
        all.insert(object.blake3, Arc::downgrade(&copy));
        Ok(copy)
    }
}

/// The blocking work of making one copy.
struct Decryption {
    object: ObjectInfo,
    key: DataKey,
    folder: PathBuf,
    log_reserve: u64,
    memory_max: u64,
}

impl Decryption {
    fn run(&self, from: &File) -> Result<MappedFile, StorageError> {
        match self.copy_to_disk(from) {
            Err(full) if full.code() == Code::QuotaExceeded => {
                let mut copy =
                    Copied::zeroed(self.object.plain_size(), self.memory_max).map_err(|_| full)?;
                self.decrypt(from, copy.bytes_mut())?;
                Ok(copy.into())
            }
            copied => copied,
        }
    }

    fn copy_to_disk(&self, from: &File) -> Result<MappedFile, StorageError> {
        let object = &self.object;
        let copy = unnamed_file(&self.folder).map_err(|e| self.write_error(e))?;
        // Leave room for the log, which may use the same disk. Only a standalone server says how
        // much it needs.
        let margin = match self.log_reserve {
            0 => object.size,
            reserve => reserve / 2,
        };
        if space_of(&self.folder)
            .map_err(|e| self.write_error(e))?
            .free
            < object.size + margin
        {
            return Err(self.write_error(io::ErrorKind::StorageFull.into()));
        }
        self.decrypt(from, &copy)?;
        MappedFile::open(&copy, object.plain_size(), object.path.as_str())
            .map_err(|e| self.write_error(e))
    }

    fn decrypt(&self, mut from: &File, mut copy: impl Write) -> Result<(), StorageError> {
        let damaged =
            |problem: &dyn ToString| StorageError::damaged(&self.object.path, problem.to_string());
        let mut cipher = StreamDecryptor::new(&self.object, &self.key)?;
        let mut step = HEADER_BYTES + STEP_BYTES;
        let mut stored = Vec::with_capacity(self.object.size.min(step as u64) as usize);
        let mut plain = Vec::new();
        from.rewind().map_err(|e| damaged(&e))?;
        while from
            .take(step as u64)
            .read_to_end(&mut stored)
            .map_err(|e| damaged(&e))?
            > 0
        {
            cipher
                .update(&stored, &mut plain)
                .map_err(|e| damaged(&e))?;
            copy.write_all(&plain).map_err(|e| self.write_error(e))?;
            stored.clear();
            plain.clear();
            step = STEP_BYTES;
        }
        cipher.finish(&mut plain).map_err(|e| damaged(&e))?;
        copy.write_all(&plain).map_err(|e| self.write_error(e))
    }

    /// A failure of the cache's disk must not look like a missing or damaged object.
    fn write_error(&self, error: io::Error) -> StorageError {
        let copy = format!(
            "{} (its decrypted copy in {})",
            self.object.path,
            self.folder.display()
        );
        StorageError::of_io("write", &copy, error)
    }
}
