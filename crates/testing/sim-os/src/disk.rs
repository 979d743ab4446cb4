//! Simulated disks. Files are real, so they can be mapped. The simulation sets their modification
//! times, fails their writes, and remembers what was not synced. Changes of directories and lengths
//! are durable at once.

use std::{
    collections::BTreeMap,
    ffi::c_int,
    fs::{self, File},
    io::{self, Seek, SeekFrom, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    },
    path::Path,
    time::Duration,
};

use rand::RngExt;

use crate::{
    Process,
    descriptors::Fd,
    kernel::{Kernel, SysResult},
};

/// The folder of a run. Its path must be the same in each run, because paths appear in messages.
pub(crate) const ROOT: &str = "/proc/self/cwd";
const SYNC_TIME: Duration = Duration::from_micros(500);
/// A sector is written whole or not at all.
const SECTOR_BYTES: u64 = 512;
/// The size of a disk that is not [`Disk::Limited`].
const DISK_BYTES: u64 = 100 << 30;

/// The condition of a machine's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Disk {
    /// Everything succeeds.
    #[default]
    Healthy,
    /// No file can grow.
    Full,
    /// The files of the machine may take this many bytes, so deleting some makes room for others.
    Limited(u64),
    /// Writes and syncs fail with `EIO`.
    Failing,
    /// A sync takes about this long.
    Slow(Duration),
}

/// Creates a file whose bytes survive a power loss. Unlike a sync, it lets no other thread run.
///
/// # Errors
/// If the file exists, or can't be written.
pub fn create_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    File::options()
        .write(true)
        .create_new(true)
        .custom_flags(libc::O_DSYNC)
        .open(path)?
        .write_all(bytes)
}

/// The total length of the files in a folder and below it.
#[must_use]
pub fn used_bytes(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(found) if found.is_dir() => used_bytes(&entry.path()),
            found => found.map_or(0, |file| file.len()),
        })
        .sum()
}

/// A write that was not synced, and what it replaced.
struct Undo {
    offset: u64,
    len: u64,
    old_bytes: Vec<u8>,
    old_file_len: u64,
}

pub(crate) struct Inode {
    /// The inode number that is reported in place of the real one, which varies between runs.
    pub(crate) number: u64,
    pub(crate) modified: Duration,
    unsynced: Vec<Undo>,
}

pub(crate) struct OpenFile {
    file: File,
    process: Process,
    inode: u64,
    pub(crate) flags: c_int,
}

#[derive(Default)]
pub(crate) struct Files {
    pub(crate) open: BTreeMap<Fd, OpenFile>,
    /// The state of each file, by real inode number.
    inodes: BTreeMap<u64, Inode>,
    numbered: u64,
    /// The sorted entries of each open directory, and how many were read.
    pub(crate) listings: BTreeMap<usize, (Vec<libc::dirent64>, usize)>,
}

impl Files {
    /// Closes the files of a process, which releases their locks.
    pub(crate) fn close_all(&mut self, process: Process) {
        self.open.retain(|_, it| it.process != process);
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn errno(error: io::Error) -> c_int {
    error.raw_os_error().unwrap_or(libc::EIO)
}

impl Kernel {
    pub(crate) fn inode(&mut self, real_number: u64) -> &mut Inode {
        let modified = self.wall_clock();
        self.files.inodes.entry(real_number).or_insert_with(|| {
            self.files.numbered += 1;
            Inode {
                number: self.files.numbered,
                modified,
                unsynced: Vec::new(),
            }
        })
    }

    fn touch(&mut self, real_number: u64) {
        self.inode(real_number).modified = self.wall_clock();
    }

    /// Sets the modification time of a new file or directory, and of its parent.
    pub(crate) fn note_created(&mut self, path: &Path) -> SysResult<()> {
        let number = |path: &Path| fs::metadata(path).map(|it| it.ino()).map_err(errno);
        let created = number(path)?;
        // The real file system reuses inode numbers.
        self.files.inodes.remove(&created);
        self.touch(created);
        if let Some(Ok(parent)) = path.parent().map(number) {
            self.touch(parent);
        }
        Ok(())
    }

    /// Takes over a file that the running process has opened with these flags.
    pub(crate) fn adopt(&mut self, file: File, flags: c_int) -> SysResult<Fd> {
        let fd = file.as_raw_fd();
        let metadata = file.metadata().map_err(errno)?;
        if metadata.nlink() == 0 && metadata.len() == 0 {
            self.files.inodes.remove(&metadata.ino());
        }
        let open = OpenFile {
            file,
            process: self.process(),
            inode: metadata.ino(),
            flags,
        };
        self.files.open.insert(fd, open);
        Ok(fd)
    }

    /// The size of the running machine's disk, and its free bytes.
    pub(crate) fn disk_space(&self) -> (u64, u64) {
        let machine = self.machine_state();
        match machine.disk {
            Disk::Full => (DISK_BYTES, 0),
            Disk::Limited(size) => (
                size,
                size.saturating_sub(used_bytes(&Path::new(ROOT).join(&machine.name))),
            ),
            Disk::Healthy | Disk::Failing | Disk::Slow(_) => (DISK_BYTES, DISK_BYTES / 10 * 9),
        }
    }

    fn check_writable(&self, growth: u64) -> SysResult<()> {
        if self.machine_state().disk == Disk::Failing {
            return Err(libc::EIO);
        }
        if growth > 0 && growth > self.disk_space().1 {
            return Err(libc::ENOSPC);
        }
        Ok(())
    }

    /// Writes at an offset, or else at the file's position.
    pub(crate) fn write_file(&mut self, fd: Fd, bytes: &[u8], at: Option<u64>) -> SysResult<usize> {
        let open = &self.files.open[&fd];
        let mut file = &open.file;
        let inode = open.inode;
        let flags = open.flags;
        let len = bytes.len() as u64;
        let old_file_len = file.metadata().map_err(errno)?.len();
        let offset = match at {
            _ if flags & libc::O_APPEND != 0 => old_file_len,
            Some(offset) => offset,
            None => file.stream_position().map_err(errno)?,
        };
        self.check_writable((offset + len).saturating_sub(old_file_len))?;
        let mut old_bytes = vec![0; old_file_len.saturating_sub(offset).min(len) as usize];
        file.read_exact_at(&mut old_bytes, offset).map_err(errno)?;
        let changes_file = old_bytes != bytes;
        if at.is_none() {
            file.seek(SeekFrom::Start(offset + len)).map_err(errno)?;
        }
        // Logs fill their allocated files with zeros, which would be most of the work of a run.
        if changes_file {
            file.write_all_at(bytes, offset).map_err(errno)?;
            self.record("writes at", offset, bytes);
            if flags & libc::O_DSYNC == 0 {
                self.inode(inode).unsynced.push(Undo {
                    offset,
                    len,
                    old_bytes,
                    old_file_len,
                });
            }
        }
        self.touch(inode);
        Ok(bytes.len())
    }

    /// Sets a file's length. With `allocate` it only grows, and needs space for that.
    pub(crate) fn resize_file(&mut self, fd: Fd, len: u64, allocate: bool) -> SysResult<()> {
        let &OpenFile {
            ref file, inode, ..
        } = &self.files.open[&fd];
        let growth = len.saturating_sub(file.metadata().map_err(errno)?.len());
        self.check_writable(if allocate { growth } else { 0 })?;
        if growth > 0 || !allocate {
            file.set_len(len).map_err(errno)?;
            self.inode(inode).unsynced.clear();
            self.touch(inode);
        }
        Ok(())
    }

    pub(crate) fn sync_time(&mut self) -> Duration {
        match self.machine_state().disk {
            Disk::Slow(time) => self.about(time),
            _ => self.about(SYNC_TIME),
        }
    }

    pub(crate) fn sync_file(&mut self, fd: Fd) -> SysResult<()> {
        self.check_writable(0)?;
        if let Some(inode) = self.files.open.get(&fd).map(|it| it.inode) {
            self.inode(inode).unsynced.clear();
        }
        Ok(())
    }

    /// In each file below `path`, keeps the unsynced writes up to a random sector.
    pub(crate) fn lose_unsynced_writes(&mut self, path: &Path) -> io::Result<()> {
        let metadata = fs::symlink_metadata(path)?;
        if metadata.is_dir() {
            let entries = fs::read_dir(path)?.map(|entry| entry.map(|it| it.path()));
            let mut entries = entries.collect::<io::Result<Vec<_>>>()?;
            entries.sort();
            return entries
                .iter()
                .try_for_each(|it| self.lose_unsynced_writes(it));
        }
        let writes = std::mem::take(&mut self.inode(metadata.ino()).unsynced);
        let kept = self.rng.random_range(0..=writes.len());
        for (index, write) in writes.iter().enumerate().skip(kept).rev() {
            let written = if index == kept {
                self.rng.random_range(0..write.len)
            } else {
                0
            };
            let from = ((write.offset + written) / SECTOR_BYTES * SECTOR_BYTES).max(write.offset);
            let old_bytes = write.old_bytes.get((from - write.offset) as usize..);
            let file = File::options().write(true).open(path)?;
            file.write_all_at(old_bytes.unwrap_or_default(), from)?;
            file.set_len(write.old_file_len.max(from))?;
        }
        Ok(())
    }
}
