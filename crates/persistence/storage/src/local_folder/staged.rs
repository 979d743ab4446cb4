//! A file that is written under a temporary name, and gets its final name once it is complete and on disk.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::fs::FileExt,
    path::PathBuf,
};

use object_store::PutPayload;
use tempfile::{NamedTempFile, TempPath};

/// A file is synced whenever this many more bytes were written. Fewer would make large writes slow on a
/// disk with slow syncs, and more would make the log wait longer.
pub(super) const BYTES_PER_SYNC: usize = 2 << 20;

/// What to do if a file already has the final name.
#[derive(Clone, Copy, Debug)]
pub(super) enum IfExists {
    Fail,
    Replace,
}

/// A file named `<target>#<number>`, which listings skip. It is deleted if it is dropped unpublished.
#[derive(Debug)]
pub(super) struct StagedFile {
    file: NamedTempFile,
    root: PathBuf,
    target: PathBuf,
}

impl StagedFile {
    /// Creates an empty file beside `target`, and the missing folders between `root` and `target`.
    pub(super) fn create(root: PathBuf, target: PathBuf) -> io::Result<Self> {
        let mut number = 1_u64;
        loop {
            let mut path = target.clone().into_os_string();
            path.push(format!("#{number}"));
            match File::create_new(&path) {
                Ok(file) => {
                    let file = NamedTempFile::from_parts(file, TempPath::try_from_path(path)?);
                    return Ok(Self { file, root, target });
                }
                Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
                // The folder is new, or was just deleted with its last file.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    fs::create_dir_all(target.parent().ok_or(error)?)?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Writes `part` at `offset`, and syncs the file at every multiple of [`BYTES_PER_SYNC`].
    pub(super) fn write_at(&self, mut offset: usize, part: &PutPayload) -> io::Result<()> {
        let file = self.file.as_file();
        for chunk in part {
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                let until_sync = BYTES_PER_SYNC - offset % BYTES_PER_SYNC;
                let count = rest.len().min(until_sync);
                file.write_all_at(&rest[..count], offset as u64)?;
                if count == until_sync {
                    file.sync_data()?;
                }
                offset += count;
                rest = &rest[count..];
            }
        }
        Ok(())
    }

    /// Gives the file its final name. The file and all folders up to the root are on disk afterwards.
    pub(super) fn publish(self, if_exists: IfExists) -> io::Result<()> {
        self.file.as_file().sync_all()?;
        // This closes the file. Some network file systems store the bytes only then.
        let staged = self.file.into_temp_path();
        match if_exists {
            IfExists::Fail => fs::hard_link(&staged, &self.target)?,
            IfExists::Replace => staged.persist(&self.target)?,
        }
        let folders = self.target.ancestors().skip(1);
        folders
            .take_while(|folder| folder.starts_with(&self.root))
            .try_for_each(|folder| File::open(folder)?.sync_all())
    }
}
