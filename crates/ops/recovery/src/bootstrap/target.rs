//! The data directory that a bootstrap fills.
//!
//! It is filled in place, because it may be the mount point of a volume. Until it is complete, a marker
//! file keeps servers from starting on it.

use std::{
    fs::{self, DirEntry, File},
    io,
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use holdfast_stores::{DataDir, UNFINISHED_BOOTSTRAP};

/// Directory entries that do not count as data: what file systems put on a new volume, and the lock
/// file of a process that wrote nothing.
const NOT_DATA: [&str; 4] = ["lost+found", ".snapshot", ".zfs", "LOCK"];

/// A data directory that is being filled. Unless it is published, it is left as it was found.
pub(super) struct NewDirectory {
    pub(super) data: DataDir,
    root: PathBuf,
    existed: bool,
    is_published: bool,
}

/// Whether a server or a complete bootstrap has left data in a directory.
pub fn has_server_data(root: &Path) -> bool {
    let has = |name| root.join(name).exists();
    !has(UNFINISHED_BOOTSTRAP)
        && ["meta.redb", "wal", "objects", "cluster"]
            .into_iter()
            .any(has)
}

fn contents(root: &Path) -> io::Result<Vec<DirEntry>> {
    let mut entries: Vec<DirEntry> = match fs::read_dir(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries?.collect::<Result<_, _>>()?,
    };
    entries.retain(|entry| NOT_DATA.iter().all(|name| entry.file_name() != *name));
    Ok(entries)
}

fn check_empty(root: &Path) -> anyhow::Result<()> {
    let shown = root.display();
    ensure!(
        !root.join(UNFINISHED_BOOTSTRAP).exists(),
        "an earlier bootstrap of {shown} was interrupted, or is still running: empty the directory if not"
    );
    ensure!(
        contents(root)
            .with_context(|| shown.to_string())?
            .is_empty(),
        "{shown} is not empty: choose a new directory"
    );
    Ok(())
}

impl NewDirectory {
    /// Starts a bootstrap in `root`, which must be missing or empty.
    pub(super) fn begin(root: &Path) -> anyhow::Result<Self> {
        let existed = root.exists();
        check_empty(root)?;
        let data = DataDir::lock(root)?;
        // Check again under the lock, because a failed bootstrap removes everything in the
        // directory.
        check_empty(root)?;
        let new = Self {
            data,
            root: std::path::absolute(root)?,
            existed,
            is_published: false,
        };
        File::create(root.join(UNFINISHED_BOOTSTRAP))
            .and_then(|marker| marker.sync_all())
            .and_then(|()| new.sync())
            .with_context(|| format!("cannot write to {}", root.display()))?;
        Ok(new)
    }

    /// Lets servers start on the directory.
    pub(super) fn publish(mut self) -> anyhow::Result<()> {
        self.is_published = true;
        self.sync()
            .and_then(|()| fs::remove_file(self.root.join(UNFINISHED_BOOTSTRAP)))
            .and_then(|()| self.sync())
            .with_context(|| format!("cannot finish {}", self.root.display()))
    }

    fn sync(&self) -> io::Result<()> {
        if let Some(parent) = self.root.parent().filter(|_| !self.existed) {
            File::open(parent)?.sync_all()?;
        }
        File::open(&self.root)?.sync_all()
    }

    fn clear(&self) -> io::Result<()> {
        let mut entries = contents(&self.root)?;
        entries.sort_by_key(|entry| entry.file_name() == UNFINISHED_BOOTSTRAP);
        for entry in entries {
            if entry.file_type()?.is_dir() {
                fs::remove_dir_all(entry.path())?;
            } else {
                fs::remove_file(entry.path())?;
            }
        }
        fs::remove_file(self.root.join("LOCK"))?;
        if !self.existed {
            fs::remove_dir(&self.root)?;
        }
        Ok(())
    }
}

impl Drop for NewDirectory {
    fn drop(&mut self) {
        if !self.is_published
            && let Err(error) = self.clear()
        {
            tracing::warn!(%error, "the unfinished data directory could not be emptied");
        }
    }
}
