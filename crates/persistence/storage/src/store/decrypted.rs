//! Plain copies of the encrypted objects of a local store, which searches can map.
//!
//! They are files without a name, so each is gone when its last reader is, or the process.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

use holdfast_crypto::{CHUNK_BYTES, DataKey, HEADER_BYTES, STORED_CHUNK_BYTES};
use parking_lot::Mutex;

use super::{
    Store, blocking,
    scratch::{space_of, unnamed_file},
};
use crate::{
    Digest, ObjectInfo, StorageError,
    cipher::{Cipher, StreamDecryptor},
    map::{HUGE_PAGE, MappedFile},
};

/// The stored bytes of a huge page. A copy is written in such pages, so that it is cached in them.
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
        let (folder, info) = (store.cache_folder.clone(), object.clone());
        let cipher = StreamDecryptor::new(object, key)?;
        let work = move || Ok(decrypt(&File::open(file)?, &info, cipher, &folder));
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

fn decrypt(
    from: &File,
    object: &ObjectInfo,
    mut cipher: StreamDecryptor,
    folder: &Path,
) -> Result<MappedFile, StorageError> {
    let damaged = |problem: &dyn ToString| StorageError::damaged(&object.path, problem.to_string());
    // A failure of the cache's disk must not look like a missing or damaged object.
    let copying = |error| {
        let copy = format!(
            "{} (its decrypted copy in {})",
            object.path,
            folder.display()
        );
        StorageError::of_io("write", &copy, error)
    };
    let mut copy = unnamed_file(folder).map_err(copying)?;
    // The log may need the same disk.
    if space_of(folder).map_err(copying)?.free / 2 < object.size {
        return Err(copying(io::ErrorKind::StorageFull.into()));
    }
    let (mut stored, mut plain, mut step) = (Vec::new(), Vec::new(), HEADER_BYTES + STEP_BYTES);
    stored.reserve(object.size.min(step as u64) as usize);
    while from
        .take(step as u64)
        .read_to_end(&mut stored)
        .map_err(|e| damaged(&e))?
        > 0
    {
        cipher
            .update(&stored, &mut plain)
            .map_err(|e| damaged(&e))?;
        copy.write_all(&plain).map_err(copying)?;
        stored.clear();
        plain.clear();
        step = STEP_BYTES;
    }
    cipher.finish(&mut plain).map_err(|e| damaged(&e))?;
    copy.write_all(&plain).map_err(copying)?;
    MappedFile::open(&copy, object.plain_size(), object.path.as_str()).map_err(copying)
}
