//! What a local directory needs beyond files: durable folders, and the removal of temporary files.

use std::{
    collections::HashSet,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    ObjectPath,
    local_folder::leftovers::{remove_staged, store_folders},
};

/// Maximum number of folders remembered as durable. When it is reached, all are forgotten, and
/// synced again when they are next used.
const REMEMBERED_MAX: usize = 16_384;

/// The folders of an object directory.
#[derive(Clone, Debug)]
pub(super) struct Directories(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    root: PathBuf,
    /// Folders, relative to the root, whose entry in their parent folder is known to be on disk.
    durable: Mutex<HashSet<PathBuf>>,
}

impl Directories {
    /// Makes sure that the root itself is on disk.
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        let root = root.canonicalize()?;
        for folder in root.ancestors().take(2) {
            sync(folder)?;
        }
        Ok(Self(Arc::new(Inner {
            root,
            durable: Mutex::default(),
        })))
    }

    /// Makes sure that the entries of all folders above a file are on disk.
    ///
    /// The put itself syncs the file, its folder, and the folders that it created. It does not sync
    /// folders that another put is about to sync, or that a process created just before it was
    /// killed. Without this call, such a put could return, and its object could be lost in a power
    /// failure because a folder above it is missing.
    pub(super) fn sync_above(&self, path: &ObjectPath) -> io::Result<()> {
        self.sync_above_name(path.as_str())
    }

    /// Like [`Self::sync_above`], for a file that is not named like an object of a shard.
    pub(super) fn sync_above_name(&self, name: &str) -> io::Result<()> {
        let folders = || Path::new(name).ancestors().skip(1);
        // The root's own entry is synced when it is opened.
        for folder in folders().filter(|f| !f.as_os_str().is_empty()) {
            if self.0.durable.lock().contains(folder) {
                continue;
            }
            let parent = folder.parent().unwrap_or(Path::new(""));
            sync(&self.0.root.join(parent))?;
            let mut durable = self.0.durable.lock();
            if durable.len() >= REMEMBERED_MAX {
                durable.clear();
            }
            durable.insert(folder.to_owned());
        }
        Ok(())
    }

    /// Forgets the folders above a deleted file, because they may have been deleted with it.
    pub(super) fn forget_above(&self, path: &ObjectPath) {
        let mut durable = self.0.durable.lock();
        for folder in Path::new(path.as_str()).ancestors().skip(1) {
            durable.remove(folder);
        }
    }

    /// Deletes temporary files (`<name>#<digits>`) older than `age`. Returns their number.
    pub(super) fn sweep_staged(&self, now_ms: u64, age: Duration) -> io::Result<usize> {
        let folders = store_folders().map(|folder| self.0.root.join(folder));
        remove_staged(folders.collect(), now_ms, age)
    }
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::{fs, time::UNIX_EPOCH};

    use super::*;

    #[test]
    fn only_old_staged_files_are_swept() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("data/1/0/2.3.0");
        fs::create_dir_all(&folder).unwrap();
        for name in ["keys", "keys#1", "keys#27", "keys#x", "#1"] {
            fs::write(folder.join(name), b"").unwrap();
        }
        fs::write(root.path().join("elsewhere#1"), b"").unwrap();
        let directories = Directories::open(root.path()).unwrap();
        let now = fs::metadata(folder.join("keys"))
            .unwrap()
            .modified()
            .unwrap();
        let now = u64::try_from(now.duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap();

        let hour = Duration::from_secs(3_600);
        assert_eq!(directories.sweep_staged(now + 3_590_000, hour).unwrap(), 0);
        assert_eq!(directories.sweep_staged(now + 3_610_000, hour).unwrap(), 2);
        let mut left: Vec<_> = fs::read_dir(&folder)
            .unwrap()
            .map(|e| e.unwrap().file_name().into_string().unwrap())
            .collect();
        left.sort();
        assert_eq!(left, ["#1", "keys", "keys#x"]);
        assert!(root.path().join("elsewhere#1").exists());
    }

    #[test]
    fn folders_of_a_deleted_file_are_synced_again() {
        let root = tempfile::tempdir().unwrap();
        let path = ObjectPath::parse("data/1/0/2.3.0/keys").unwrap();
        let directories = Directories::open(root.path()).unwrap();
        let missing = directories.sync_above(&path).unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);

        fs::create_dir_all(root.path().join("data/1/0/2.3.0")).unwrap();
        directories.sync_above(&path).unwrap();
        assert_eq!(directories.0.durable.lock().len(), 4);
        directories.forget_above(&path);
        assert!(directories.0.durable.lock().is_empty());
    }
}
