//! Locks a directory, so that no second process writes there.

use std::{
    fs::{File, TryLockError},
    io,
    path::Path,
};

/// The lock on a directory. It is held until this is dropped or the process ends.
#[derive(Debug)]
pub struct DirLock {
    /// The kernel holds the lock as long as this file is open.
    _file: File,
}

impl DirLock {
    /// Locks `dir`, which must exist. Returns `None` if another process holds the lock.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn take(dir: &Path) -> io::Result<Option<Self>> {
        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(dir.join("lock"))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self { _file: file })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(e)) => Err(e),
        }
    }
}
