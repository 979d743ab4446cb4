//! Filling and damaging disks.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::ensure;
use rand::{RngExt, rngs::StdRng};

/// Name of the file that fills a disk.
const FILLER: &str = "filler";

/// A small file system in memory that can be filled without affecting anything else. Needs root.
/// Unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a file system of `bytes` bytes at a directory, which is created if it is missing.
    ///
    /// # Errors
    /// `mount` fails.
    pub fn make(at: &Path, bytes: u64) -> anyhow::Result<Self> {
        fs::create_dir_all(at)?;
        let size = format!("size={bytes}");
        let done = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(at)
            .output()?;
        let said = String::from_utf8_lossy(&done.stderr).into_owned();
        ensure!(done.status.success(), "mount: {said}");
        Ok(Self(at.to_owned()))
    }

    /// Fills the disk except for `spare_bytes` bytes.
    ///
    /// # Errors
    /// Writing fails for a reason other than a full disk.
    pub fn fill(&self, spare_bytes: u64) -> anyhow::Result<()> {
        let file = File::create(self.0.join(FILLER))?;
        let chunk = vec![0x55; 64 << 10];
        let mut at = 0;
        loop {
            match file.write_at(&chunk, at) {
                Ok(written) => at += written as u64,
                Err(error) if error.kind() == io::ErrorKind::StorageFull => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(file.set_len(at.saturating_sub(spare_bytes))?)
    }

    /// Frees the disk again.
    ///
    /// # Errors
    /// The disk fails.
    pub fn remove_filler(&self) -> anyhow::Result<()> {
        Ok(fs::remove_file(self.0.join(FILLER))?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let done = Command::new("umount").arg("-l").arg(&self.0).status();
        if !done.is_ok_and(|status| status.success()) {
            tracing::warn!(at = %self.0.display(), "cannot unmount a small disk");
        }
    }
}

/// Inode numbers of all files of length `len` in a directory and its subdirectories. They do not
/// change when a file is renamed.
///
/// # Errors
/// The disk fails. Files that are removed meanwhile are not an error.
pub fn inodes(dir: &Path, len: u64) -> io::Result<BTreeSet<u64>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.metadata() {
            Ok(about) if about.is_dir() => found.extend(inodes(&entry.path(), len)?),
            Ok(about) if about.len() == len => drop(found.insert(about.ino())),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(found)
}

/// Copies a folder whose files may change meanwhile. Files that vanish are left out.
///
/// # Errors
/// The disk fails.
pub fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let path = entry.path();
        let copy = to.join(entry.file_name());
        let copied = if path.is_dir() {
            copy_folder(&path, &copy)
        } else {
            fs::copy(&path, &copy).map(drop)
        };
        match copied {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            copied => copied?,
        }
    }
    Ok(())
}

/// Flips one bit in each of `bytes` random bytes of the files in a directory. Returns the
/// positions.
///
/// # Errors
/// The directory has no files with content, or the disk fails.
pub fn flip_bits(dir: &Path, rng: &mut StdRng, bytes: usize) -> anyhow::Result<Vec<String>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let len = entry.metadata()?.len();
        if entry.file_type()?.is_file() && len > 0 {
            files.push((entry.path(), len));
        }
    }
    ensure!(!files.is_empty(), "{} is empty", dir.display());
    // Directory entries have no fixed order, but the seed must decide.
    files.sort();
    let all: u64 = files.iter().map(|(_, len)| len).sum();
    let mut flipped = Vec::new();
    for _ in 0..bytes {
        // Every byte is equally likely, so small files mostly stay intact.
        let mut at = rng.random_range(0..all);
        let mut hit = files.iter();
        let path = loop {
            let (path, len) = hit.next().expect("a position below the sum is in a file");
            match at.checked_sub(*len) {
                Some(beyond) => at = beyond,
                None => break path,
            }
        };
        flip_byte(path, at, 1 << rng.random_range(0..8))?;
        flipped.push(format!("{}@{at}", path.display()));
    }
    Ok(flipped)
}

/// Flips the given bits of one byte.
///
/// # Errors
/// The disk fails, or the file is shorter.
pub fn flip_byte(path: &Path, at: u64, bits: u8) -> anyhow::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    byte[0] ^= bits;
    Ok(file.write_all_at(&byte, at)?)
}
