//! The file in which the cache keeps blocks: slots of equal size, which are used again.
//!
//! Nothing in the file says what a slot holds, so its contents end with the process.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::OnceLock,
};

/// Size of a slot. A block takes as many as it needs, anywhere in the file.
pub(super) const SLOT_BYTES: usize = 16 << 10;
/// Each page of this size has a checksum, so that a small read need not read a whole block.
const PAGE_BYTES: usize = 4 << 10;
/// Name of the file in the cache's folder.
pub(super) const FILE_NAME: &str = "blocks";

/// The file. It is created by the first write.
#[derive(Debug)]
pub(super) struct SlotFile {
    path: PathBuf,
    file: OnceLock<File>,
}

/// Where a block is in the file, and what it must read as.
#[derive(Debug)]
pub(super) struct Extent {
    pub(super) slots: Box<[u32]>,
    /// CRC32C of each page.
    checksums: Box<[u32]>,
    len: usize,
}

/// The slots that hold no block.
#[derive(Debug, Default)]
pub(super) struct FreeSlots {
    /// Those that take space on the disk, and count towards the cache's limit.
    pub(super) allocated: Vec<u32>,
    /// Those whose space was given back.
    holes: Vec<u32>,
    /// Number of slots in the file.
    end: u32,
}

impl SlotFile {
    /// Deletes the file of an earlier process.
    pub(super) fn open(folder: &Path) -> io::Result<Self> {
        let path = folder.join(FILE_NAME);
        match fs::remove_file(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => Ok(Self {
                path,
                file: OnceLock::new(),
            }),
        }
    }

    /// Writes a block into slots that nothing else uses.
    pub(super) fn write(&self, slots: &[u32], bytes: &[u8]) -> io::Result<Extent> {
        let file = self.file()?;
        for (slot, part) in slots.iter().zip(bytes.chunks(SLOT_BYTES)) {
            file.write_all_at(part, offset_of(*slot))?;
        }
        Ok(Extent {
            slots: slots.into(),
            checksums: bytes.chunks(PAGE_BYTES).map(crc32c::crc32c).collect(),
            len: bytes.len(),
        })
    }

    /// Fills `out` with the bytes of a block from `at` on, which must exist. Every page is verified.
    pub(super) fn read(&self, extent: &Extent, at: usize, out: &mut [u8]) -> io::Result<()> {
        let file = self.file()?;
        let mut buffer = [0; SLOT_BYTES];
        let (mut next, end) = (at, at + out.len());
        while next < end {
            let slot = next / SLOT_BYTES;
            let stop = end.min((slot + 1) * SLOT_BYTES);
            let first = next / PAGE_BYTES * PAGE_BYTES;
            let pages = &mut buffer[..stop.next_multiple_of(PAGE_BYTES).min(extent.len) - first];
            let offset = offset_of(extent.slots[slot]) + (first % SLOT_BYTES) as u64;
            file.read_exact_at(pages, offset)?;
            let mut checked = pages
                .chunks(PAGE_BYTES)
                .zip(&extent.checksums[first / PAGE_BYTES..]);
            if checked.any(|(page, expected)| crc32c::crc32c(page) != *expected) {
                let problem = "the disk returned other bytes than were written";
                return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
            }
            out[next - at..stop - at].copy_from_slice(&pages[next - first..stop - first]);
            next = stop;
        }
        Ok(())
    }

    /// Gives the space of up to `count` free slots back to the file system. Returns their number.
    pub(super) fn release(&self, free: &mut FreeSlots, count: usize) -> io::Result<usize> {
        let kept = free.allocated.len().saturating_sub(count);
        free.allocated.sort_unstable();
        let released = &free.allocated[kept..];
        for run in released.chunk_by(|a, b| a + 1 == *b) {
            let len = (run.len() * SLOT_BYTES) as u64;
            punch_hole(self.file()?, offset_of(run[0]), len)?;
        }
        let count = released.len();
        free.holes.extend(free.allocated.drain(kept..));
        Ok(count)
    }

    fn file(&self) -> io::Result<&File> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        let file = options.open(&self.path)?;
        Ok(self.file.get_or_init(|| file))
    }
}

impl FreeSlots {
    /// Adds slots whose space has been counted.
    pub(super) fn grow(&mut self, count: usize) {
        let reused = self.holes.len().min(count);
        let kept = self.holes.len() - reused;
        let end = self.end.saturating_add((count - reused) as u32);
        self.allocated.extend(self.holes.drain(kept..));
        self.allocated.extend(self.end..end);
        self.end = end;
    }
}

fn offset_of(slot: u32) -> u64 {
    u64::from(slot) * SLOT_BYTES as u64
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the standard library has no such call")]
fn punch_hole(file: &File, offset: u64, len: u64) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    let (offset, len) = (offset.cast_signed(), len.cast_signed());
    // SAFETY: the call takes numbers only, and the file is open and not mapped.
    match unsafe { libc::fallocate(file.as_raw_fd(), mode, offset, len) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(not(target_os = "linux"))]
fn punch_hole(_file: &File, _offset: u64, _len: u64) -> io::Result<()> {
    let problem = "the space of cached blocks can be freed only on Linux; enlarge the cache";
    Err(io::Error::new(io::ErrorKind::Unsupported, problem))
}
