//! The file under redb. In addition to redb's own backend, it reserves disk space when the file
//! grows, and records which kind of operation failed.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use redb::{BackendError, StorageBackend, backends::FileBackend};
#[cfg(test)]
use rustix::io::Errno;

/// Failures and header writes since the file was opened.
#[derive(Debug, Default)]
pub(super) struct Health {
    sync_failed: AtomicBool,
    header_written: AtomicBool,
}

impl Health {
    /// Whether an fsync has failed.
    pub(super) fn sync_failed(&self) -> bool {
        self.sync_failed.load(Ordering::Acquire)
    }

    /// Starts to watch for writes of redb's header. A commit takes effect with that write.
    pub(super) fn watch_header(&self) {
        self.header_written.store(false, Ordering::Release);
    }

    /// Whether the header may have changed since [`Self::watch_header`].
    pub(super) fn header_was_written(&self) -> bool {
        self.header_written.load(Ordering::Acquire)
    }
}

/// Failures that tests inject.
#[cfg(test)]
#[derive(Debug, Default)]
pub(super) struct Faults {
    /// The disk is too full for the file to grow.
    pub(super) no_growth: AtomicBool,
    /// Every write fails with ENOSPC.
    pub(super) no_writes: AtomicBool,
    /// Writes of the header fail with ENOSPC.
    pub(super) no_header: AtomicBool,
    /// Every fsync fails with EIO.
    pub(super) no_sync: AtomicBool,
}

#[derive(Debug)]
pub(super) struct Backend {
    inner: FileBackend,
    /// A second handle to the file that redb uses.
    file: File,
    health: Arc<Health>,
    #[cfg(test)]
    faults: Arc<Faults>,
}

impl Backend {
    pub(super) fn new(
        file: File,
        health: Arc<Health>,
        #[cfg(test)] faults: Arc<Faults>,
    ) -> io::Result<Self> {
        Ok(Self {
            file: file.try_clone()?,
            inner: FileBackend::new(file),
            health,
            #[cfg(test)]
            faults,
        })
    }

    fn write_through(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        #[cfg(test)]
        if self.faults.no_writes.load(Ordering::Acquire)
            || (offset == 0 && self.faults.no_header.load(Ordering::Acquire))
        {
            return Err(BackendError::Io(Errno::NOSPC.into()));
        }
        self.inner.write(offset, data)
    }

    /// The first bytes of the file; `None` when it is shorter or can't be read.
    fn header(&self, len: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.inner.read(0, &mut bytes).ok()?;
        Some(bytes)
    }

    /// Grows the file and reserves its blocks. So a full disk is noticed here, before anything is
    /// written, and not in the middle of a commit.
    fn grow(&self, from: u64, to: u64) -> io::Result<()> {
        #[cfg(test)]
        if self.faults.no_growth.load(Ordering::Acquire) {
            return Err(Errno::NOSPC.into());
        }
        self.reserve(from, to).inspect_err(|_| {
            // Frees blocks that were reserved before the error.
            if let Err(error) = self.inner.set_len(from) {
                tracing::warn!(
                    %error,
                    "the metadata file could not be cut back to its old size"
                );
            }
        })
    }

    /// Gives the file blocks from its end at `from` up to `to`. If the file system can't reserve
    /// blocks, this writes zeros, because a hole could not be written once the disk is full.
    fn reserve(&self, from: u64, to: u64) -> io::Result<()> {
        if !holdfast_os::allocate(&self.file, from..to)? {
            let mut file = &self.file;
            file.seek(SeekFrom::Start(from))?;
            io::copy(&mut io::repeat(0).take(to - from), &mut file)?;
        }
        Ok(())
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        self.inner.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.inner.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let now = self.inner.len()?;
        if len > now {
            Ok(self.grow(now, len)?)
        } else {
            self.inner.set_len(len)
        }
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        #[cfg(test)]
        if self.faults.no_sync.load(Ordering::Acquire) {
            self.health.sync_failed.store(true, Ordering::Release);
            return Err(BackendError::Io(Errno::IO.into()));
        }
        self.inner.sync_data().inspect_err(|_| {
            self.health.sync_failed.store(true, Ordering::Release);
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if offset > 0 {
            return self.write_through(offset, data);
        }
        let before = self.header(data.len());
        let result = self.write_through(offset, data);
        // A failed write that left the header unchanged does not count.
        let untouched = result.is_err() && before.is_some() && self.header(data.len()) == before;
        if !untouched {
            self.health.header_written.store(true, Ordering::Release);
        }
        result
    }

    fn close(&self) -> Result<(), BackendError> {
        self.inner.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.inner.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.inner.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.inner.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.inner.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.inner.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.inner.query_lock_range(start, end)
    }
}
