//! Spare files: allocated and filled with zeros ahead of use, or kept from earlier use. A sync
//! after writing into such a file does not have to write the file's block map too.
//!
//! This makes each sync a little faster, but filling a file takes seconds. A writer that needs a
//! file at once therefore gets one that is not filled.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Instant,
};

use crate::{
    direct::begin_aligned,
    disk::{Disk, DiskFile, write_all_at},
};

const PREFIX: &str = "spare-";
/// Maximum number of zeros written at a time.
const ZEROS: usize = 1 << 20;

/// Sizes that apply to the files of a log.
#[derive(Clone, Copy, Debug)]
pub struct FileSizes {
    /// Length of an ordinary file.
    pub file_bytes: u64,
    /// Free space that allocations leave on the disk.
    pub reserve_bytes: u64,
}

/// A file that is ready for use. Its contents have no meaning.
#[derive(Debug)]
pub struct Spare {
    /// The file's temporary path, until it gets its final name.
    pub path: PathBuf,
    /// The open file.
    pub file: Arc<dyn DiskFile>,
}

/// The spare files of one directory.
#[derive(Debug)]
pub struct Spares {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    sizes: FileSizes,
    /// Maximum number of spare files to keep.
    kept_max: usize,
    stock: Mutex<Stock>,
    /// Held while a file is being created, so that a writer that needs one waits for it.
    making: Mutex<()>,
    /// A writer needs the next file soon.
    hurried: AtomicBool,
    /// Number of writers that are waiting for a file.
    waiting: AtomicUsize,
}

/// How fast a file is filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FillSpeed {
    Fast,
    Gentle,
}

#[derive(Debug, Default)]
struct Stock {
    spares: Vec<Spare>,
    made: u64,
}

impl Spares {
    /// Creates an empty stock of spare files for `dir`.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, dir: &Path, sizes: FileSizes, kept_max: usize) -> Self {
        Self {
            disk,
            dir: dir.to_owned(),
            sizes,
            kept_max,
            stock: Mutex::default(),
            making: Mutex::default(),
            hurried: AtomicBool::new(false),
            waiting: AtomicUsize::new(0),
        }
    }

    /// Whether a file of this name is a spare.
    #[must_use]
    pub fn is_spare(name: &str) -> bool {
        name.starts_with(PREFIX)
    }

    /// Adds a spare file found in the directory to the stock, or removes it if it cannot be used.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn adopt(&self, name: &str) -> io::Result<()> {
        let number = name.strip_prefix(PREFIX).and_then(|n| n.parse().ok());
        let path = self.dir.join(name);
        let file = self.disk.open(&path)?;
        let len = file.len()?;
        let mut stock = self.stock();
        stock.made = stock.made.max(number.unwrap_or(0));
        if len == self.sizes.file_bytes && stock.spares.len() < self.kept_max {
            stock.spares.push(Spare { path, file });
            return Ok(());
        }
        drop(stock);
        self.disk.remove(&path)
    }

    /// The sizes given to [`Self::new`].
    #[must_use]
    pub fn sizes(&self) -> FileSizes {
        self.sizes
    }

    /// Number of files in stock.
    #[must_use]
    pub fn count(&self) -> usize {
        self.stock().spares.len()
    }

    /// Returns a file of `capacity` bytes from the stock, or creates one. At least `leave` files
    /// stay in stock.
    ///
    /// # Errors
    /// Fails on a disk error, without changing anything. [`crate::is_full`] tells whether the disk
    /// is full.
    pub fn take(&self, capacity: u64, leave: usize) -> io::Result<Spare> {
        self.take_or_make(capacity, leave, self.sizes.reserve_bytes)
    }

    /// Like [`Self::take`], but may use up the whole stock and the reserve on the disk.
    ///
    /// # Errors
    /// Like [`Self::take`].
    pub fn take_from_reserve(&self, capacity: u64) -> io::Result<Spare> {
        self.take_or_make(capacity, 0, 0)
    }

    fn take_or_make(&self, capacity: u64, leave: usize, reserve: u64) -> io::Result<Spare> {
        let from_stock = || {
            let mut stock = self.stock();
            let serves = capacity == self.sizes.file_bytes && stock.spares.len() > leave;
            serves.then(|| stock.spares.pop()).flatten()
        };
        if let Some(spare) = from_stock() {
            return Ok(spare);
        }
        let _waiting = self.announce_waiting_writer();
        let _making = self.lock_making_urgently();
        // Another thread may have created a spare file in the meantime.
        match from_stock() {
            Some(spare) => Ok(spare),
            None => self.make(capacity, reserve, FillSpeed::Fast),
        }
    }

    /// Puts an unused file of `capacity` bytes back into the stock. Removes the file instead if it
    /// has another size or the stock is full.
    pub fn put_back(&self, spare: Spare, capacity: u64) {
        let mut stock = self.stock();
        if capacity == self.sizes.file_bytes && stock.spares.len() < self.kept_max {
            stock.spares.push(spare);
            return;
        }
        drop(stock);
        if let Err(e) = self.disk.remove(&spare.path) {
            // The next start finds and removes the file.
            tracing::warn!(
                path = %spare.path.display(), error = %e,
                "cannot remove an unused spare file: the next start removes it"
            );
        }
    }

    /// The path to which an old log file of `capacity` bytes is renamed to become a spare. `None`
    /// if it should be removed instead.
    #[must_use]
    pub fn path_for_recycling(&self, capacity: u64) -> Option<PathBuf> {
        let mut stock = self.stock();
        (capacity == self.sizes.file_bytes && stock.spares.len() < self.kept_max)
            .then(|| self.next_path(&mut stock))
    }

    /// Adds a recycled file to the stock, after it was renamed to [`Self::path_for_recycling`].
    pub fn add(&self, spare: Spare) {
        self.stock().spares.push(spare);
    }

    /// Removes all spare files, and with them the old log data that recycled files still hold.
    ///
    /// # Errors
    /// Fails on a disk error. The next start finds the files that are left.
    pub fn discard(&self) -> io::Result<()> {
        let spares = std::mem::take(&mut self.stock().spares);
        let mut paths = spares.iter().map(|spare| &spare.path);
        paths.try_for_each(|path| self.disk.remove(path))
    }

    /// Creates files until `wanted` are in stock.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn prepare(&self, wanted: usize) -> io::Result<()> {
        self.stock_up(wanted, FillSpeed::Fast)
    }

    /// Like [`Self::prepare`], for a writer that is waiting: files that can be allocated are not
    /// filled.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn prepare_at_once(&self, wanted: usize) -> io::Result<()> {
        let _waiting = self.announce_waiting_writer();
        self.prepare(wanted)
    }

    /// Like [`Self::prepare`], but leaves two thirds of the disk's time to other work until a
    /// writer waits for the file or will need it soon.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn prepare_gently(&self, wanted: usize) -> io::Result<()> {
        self.stock_up(wanted, FillSpeed::Gentle)
    }

    /// Announces that a writer needs the next file soon: it is created without pauses.
    pub fn hurry(&self) {
        self.hurried.store(true, Ordering::Relaxed);
    }

    fn stock_up(&self, wanted: usize, speed: FillSpeed) -> io::Result<()> {
        loop {
            // Locked again for each file, so that a writer does not have to wait for all of them.
            let _making = match speed {
                FillSpeed::Fast => self.lock_making_urgently(),
                FillSpeed::Gentle => lock(&self.making),
            };
            if self.count() >= wanted {
                return Ok(());
            }
            let spare = self.make(self.sizes.file_bytes, self.sizes.reserve_bytes, speed)?;
            self.stock().spares.push(spare);
        }
    }

    /// Suspends the filling of files with zeros until the returned guard is dropped.
    fn announce_waiting_writer(&self) -> WaitingWriter<'_> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        WaitingWriter(&self.waiting)
    }

    fn lock_making_urgently(&self) -> MutexGuard<'_, ()> {
        self.hurry();
        let making = lock(&self.making);
        self.hurried.store(false, Ordering::Relaxed);
        making
    }

    fn make(&self, capacity: u64, reserve: u64, speed: FillSpeed) -> io::Result<Spare> {
        let free = self.disk.space(&self.dir)?.free;
        if free < capacity.saturating_add(reserve) {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!(
                    "{free} bytes are free, but {capacity} are needed and {reserve} must stay free"
                ),
            ));
        }
        let path = self.next_path(&mut self.stock());
        let file = self.disk.create(&path)?;
        let filled = self.fill(&*file, capacity, speed);
        if let Err(e) = filled {
            if let Err(left) = self.disk.remove(&path) {
                // The next start finds and removes the file.
                tracing::warn!(
                    path = %path.display(), error = %left,
                    "cannot remove an incomplete spare file: the next start removes it"
                );
            }
            return Err(e);
        }
        Ok(Spare { path, file })
    }

    fn fill(&self, file: &dyn DiskFile, capacity: u64, speed: FillSpeed) -> io::Result<()> {
        let is_allocated = file.allocate(capacity)?;
        let part = usize::try_from(capacity).map_or(ZEROS, |all| all.min(ZEROS));
        let mut zeros = Vec::new();
        let begin = begin_aligned(&mut zeros, part);
        zeros.resize(begin + part, 0);
        let zeros = &zeros[begin..];
        let mut at = 0;
        while at < capacity {
            if is_allocated && self.waiting.load(Ordering::Relaxed) > 0 {
                break;
            }
            let len = (capacity - at).min(zeros.len() as u64);
            let len = usize::try_from(len).expect("at most the length of `zeros`");
            let began = Instant::now();
            write_all_at(file, &zeros[..len], at)?;
            at += len as u64;
            if speed == FillSpeed::Gentle && !self.hurried.load(Ordering::Relaxed) {
                thread::park_timeout(2 * began.elapsed());
            }
        }
        file.sync()?;
        self.disk.sync_dir(&self.dir)
    }

    fn next_path(&self, stock: &mut Stock) -> PathBuf {
        stock.made += 1;
        self.dir.join(format!("{PREFIX}{}", stock.made))
    }

    fn stock(&self) -> MutexGuard<'_, Stock> {
        lock(&self.stock)
    }
}

#[derive(Debug)]
struct WaitingWriter<'a>(&'a AtomicUsize);

impl Drop for WaitingWriter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // The guarded values change in single steps, so they are valid even after a panic in another
    // thread.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::SimDisk;

    /// Filling a file with zeros takes seconds. A log-node must not stall that long.
    #[test]
    fn a_waiting_writer_gets_a_file_that_is_not_filled() {
        let sizes = FileSizes {
            file_bytes: 8 << 20,
            reserve_bytes: 0,
        };
        let disk = SimDisk::new(1);
        let spares = Spares::new(Arc::new(disk.clone()), Path::new("/"), sizes, 2);
        let operations = |make: &dyn Fn() -> io::Result<()>| {
            let before = disk.operations();
            make().unwrap();
            disk.operations() - before
        };
        let filled = operations(&|| spares.prepare(1));
        assert!(filled > 8, "{filled}");
        let not_filled = operations(&|| spares.prepare_at_once(2));
        assert!(not_filled < 8, "{not_filled}");
        let len = spares.take(8 << 20, 0).unwrap().file.len();
        assert_eq!(len.unwrap(), 8 << 20);
    }

    /// A writer that has used up the last file must not wait for one that is being filled slowly.
    #[test]
    fn a_waiting_writer_speeds_up_the_file_that_is_being_made() {
        let sizes = FileSizes {
            file_bytes: 1 << 16,
            reserve_bytes: 0,
        };
        let spares = Spares::new(Arc::new(SimDisk::new(1)), Path::new("/"), sizes, 2);
        let making = lock(&spares.making);
        thread::scope(|scope| {
            let writer = scope.spawn(|| spares.prepare(1));
            let deadline = Instant::now() + Duration::from_secs(60);
            while !spares.hurried.load(Ordering::Relaxed) && Instant::now() < deadline {
                thread::yield_now();
            }
            let hurried = spares.hurried.load(Ordering::Relaxed);
            drop(making);
            writer.join().unwrap().unwrap();
            assert!(hurried);
        });
    }
}
