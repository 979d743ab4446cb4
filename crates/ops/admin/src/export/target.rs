//! The file of an export. It is written under a hidden name, and gets its final name when it is
//! complete.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, bail, ensure};
use holdfast_row_files::Format;

use super::Export;

/// A file that is being written. Dropping it removes the hidden name.
pub(super) struct Target {
    pub(super) path: PathBuf,
    pub(super) format: Format,
    partial: PathBuf,
    file: File,
    overwrite: bool,
}

impl Target {
    /// Creates the hidden file, and returns it for writing.
    pub(super) fn create(export: &Export) -> anyhow::Result<(Self, File)> {
        let (path, format) = choose(export)?;
        let shown = path.display();
        if let Ok(found) = path.symlink_metadata() {
            ensure!(found.is_file(), "{shown} exists, and is no regular file");
            ensure!(export.overwrite, exists(&path));
        }
        let name = path.file_name().context("--to: it names no file")?;
        let name = name.to_string_lossy();
        let process = std::process::id();
        let partial = path.with_file_name(format!(".{name}.{process}.partial"));
        let file = File::create_new(&partial);
        let file = file.with_context(|| format!("cannot create {}", partial.display()))?;
        let target = Self {
            path,
            format,
            partial,
            file,
            overwrite: export.overwrite,
        };
        let file = target.file.try_clone()?;
        Ok((target, file))
    }

    /// Syncs the file and gives it its final name. Returns its size in bytes.
    pub(super) fn publish(&self) -> io::Result<u64> {
        self.file.sync_all()?;
        // Unlike renaming, linking fails if the name was taken meanwhile.
        if self.overwrite || fs::hard_link(&self.partial, &self.path).is_err() {
            // Some file systems have no links.
            if !self.overwrite && self.path.symlink_metadata().is_ok() {
                return Err(ErrorKind::AlreadyExists.into());
            }
            fs::rename(&self.partial, &self.path)?;
        }
        File::open(self.partial.with_file_name("."))?.sync_all()?;
        Ok(self.file.metadata()?.len())
    }

    /// Says why the file could not be written, and what to do.
    pub(super) fn explain(&self, error: &io::Error) -> anyhow::Error {
        let advice = match error.kind() {
            ErrorKind::AlreadyExists => return anyhow!(exists(&self.path)),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
                ": make room, choose another disk, or export parts with --filter or --partition"
            }
            _ => "",
        };
        anyhow!("cannot write {}: {error}{advice}", self.path.display())
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        // The hidden file is already gone if it was renamed.
        drop(fs::remove_file(&self.partial));
    }
}

/// The name and the format of the file. Creates a folder if the path ends with a slash.
fn choose(export: &Export) -> anyhow::Result<(PathBuf, Format)> {
    let to = &export.to;
    if to.is_dir() || to.as_os_str().as_encoded_bytes().ends_with(b"/") {
        fs::create_dir_all(to).with_context(|| format!("cannot create {}", to.display()))?;
        let format = export.format.unwrap_or(Format::Parquet);
        let name = format!("{}.{}", export.collection, format.extension());
        return Ok((to.join(name), format));
    }
    let named = to.extension().and_then(|extension| extension.to_str());
    match (named.and_then(Format::of_extension), export.format) {
        (Some(named), Some(given)) if named != given => bail!(
            "--format: it is {}, and the name {} says otherwise",
            given.extension(),
            to.display()
        ),
        (Some(format), _) | (None, Some(format)) => Ok((to.clone(), format)),
        (None, None) => bail!(
            "--to: {} is no folder: end it with .parquet or .jsonl, or with / for a new folder",
            to.display()
        ),
    }
}

fn exists(path: &Path) -> String {
    format!(
        "{} exists: choose another name, or replace it with --overwrite",
        path.display()
    )
}
