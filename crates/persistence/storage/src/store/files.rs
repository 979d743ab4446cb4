//! Reads and listings of a local directory, with fewer system calls than the object store makes.
//!
//! A start lists and reads a few small objects for each collection. The object store would look up
//! each listed file three times, and change threads twice for each read.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read},
    path::PathBuf,
};

use bytes::Bytes;
use object_store::path::Path as Location;
use tokio::time::Instant;

use super::{Backing, Store, blocking};
use crate::local_folder::leftovers::is_staged;
use crate::{
    StorageError,
    monitor::{Fault, Operation},
};

impl Store {
    /// The file or folder of this name, if objects are files without a layer in front of them.
    pub(super) fn plain_file(
        &self,
        operation: &'static str,
        name: &str,
    ) -> Result<Option<PathBuf>, StorageError> {
        match &self.backing {
            Backing::Local { files, .. } if self.is_plain => files
                .path_to_filesystem(&Location::from(name))
                .map(Some)
                .map_err(|e| StorageError::of_store(operation, &name, e)),
            Backing::Local { .. } | Backing::Remote { .. } => Ok(None),
        }
    }

    /// The size of a file and its bytes. It is not read if it has another size than `expected`.
    pub(super) async fn read_plain(
        &self,
        name: &str,
        file: PathBuf,
        expected: Option<u64>,
    ) -> Result<(u64, Bytes), StorageError> {
        let started = Instant::now();
        let result = read(name, file, expected).await;
        self.note_plain(Operation::Get, started, result)
    }

    /// The names of all objects in a folder, in no particular order. Follows symbolic links.
    pub(super) async fn list_plain(
        &self,
        name: &str,
        folder: PathBuf,
    ) -> Result<Vec<String>, StorageError> {
        let started = Instant::now();
        let result = list(name, folder).await;
        self.note_plain(Operation::List, started, result)
    }

    /// Tells the monitor of a call that has gone past the object store. Returns its result.
    fn note_plain<T>(
        &self,
        operation: Operation,
        started: Instant,
        result: Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if let Some(monitor) = &self.monitor {
            let error = result.as_ref().err();
            let error = error.filter(|it| matches!(it, StorageError::Unavailable { .. }));
            monitor.note_fault(operation, started, error.map(|it| Fault::of_folder(it)));
        }
        result
    }
}

async fn read(
    name: &str,
    file: PathBuf,
    expected: Option<u64>,
) -> Result<(u64, Bytes), StorageError> {
    blocking("get", &name, move || {
        let file = File::open(file)?;
        let found = file.metadata()?;
        if found.is_dir() {
            return Err(ErrorKind::NotFound.into());
        }
        let size = found.len();
        let mut bytes = Vec::new();
        if expected.is_none_or(|expected| expected == size) {
            bytes.try_reserve_exact(usize::try_from(size).unwrap_or(usize::MAX))?;
            file.take(size).read_to_end(&mut bytes)?;
        }
        Ok((size, bytes.into()))
    })
    .await
}

async fn list(name: &str, folder: PathBuf) -> Result<Vec<String>, StorageError> {
    let mut folders = vec![(Location::from(name).to_string(), folder)];
    blocking("list", &name, move || {
        let mut names = Vec::new();
        while let Some((prefix, folder)) = folders.pop() {
            let entries = match fs::read_dir(&folder) {
                Err(e) if e.kind() == ErrorKind::NotADirectory && folder.is_file() => None,
                entries => unless_gone(entries)?,
            };
            for entry in entries.into_iter().flatten() {
                let Some(entry) = unless_gone(entry)? else {
                    break;
                };
                let kind = entry.file_type().and_then(|kind| {
                    if kind.is_symlink() {
                        Ok(fs::metadata(entry.path())?.file_type())
                    } else {
                        Ok(kind)
                    }
                });
                let (Some(kind), Ok(file)) = (unless_gone(kind)?, entry.file_name().into_string())
                else {
                    continue;
                };
                let name = [prefix.as_str(), file.as_str()].join("/");
                if kind.is_dir() {
                    folders.push((name, entry.path()));
                } else if kind.is_file() && !is_staged(&file) {
                    names.push(name);
                }
            }
        }
        Ok(names)
    })
    .await
}

/// Turns a "not found" error into `None`: the file does not exist yet, or was just deleted.
fn unless_gone<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::Coded;

    use super::*;
    use crate::{Digest, ObjectInfo, ObjectPath};

    #[tokio::test]
    async fn plain_files_are_listed_and_read_as_the_object_store_does_it() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        let keys = "data/1/0/2.1.0/keys";
        for name in [keys, "data/1/0/2.1.0/keys#1", "data/a b", "other/file"] {
            fs::create_dir_all(at(name).parent().unwrap()).unwrap();
            fs::write(at(name), b"bytes").unwrap();
        }
        fs::create_dir(at("data/empty")).unwrap();
        std::os::unix::fs::symlink(at("other"), at("data/linked")).unwrap();
        std::os::unix::fs::symlink(at("nothing"), at("data/broken")).unwrap();
        let plain = Store::open_local(root.path()).unwrap();
        let layered = Store::open_local_through(root.path(), |files| files).unwrap();
        assert!(plain.plain_file("get", keys).unwrap().is_some());
        assert!(layered.plain_file("get", keys).unwrap().is_none());

        for store in [&plain, &layered] {
            let listed = store.list_named("data").await.unwrap();
            assert_eq!(listed, [keys, "data/a b", "data/linked/file"]);
            for folder in ["nothing", "data/empty", keys] {
                assert!(store.list_named(folder).await.unwrap().is_empty());
            }
            assert_eq!(store.get_named(keys).await.unwrap(), "bytes");
            for name in ["nothing", "data/1", "data/../other/file"] {
                let missing = store.get_named(name).await.unwrap_err();
                assert!(matches!(missing, StorageError::NotFound { .. }), "{name}");
            }
        }
        for written in ["bytes", "other", "few", "many more"] {
            let info = ObjectInfo {
                path: ObjectPath::parse(keys).unwrap(),
                size: written.len() as u64,
                blake3: Digest::of(written.as_bytes()),
                encryption: None,
            };
            let read = async |store: &Store| {
                let read = store.read(&info).await;
                read.map_err(|error| error.to_failure().message)
            };
            assert_eq!(read(&plain).await, read(&layered).await);
            assert_eq!(read(&plain).await.is_ok(), written == "bytes");
        }
    }
}
