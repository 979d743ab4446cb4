//! Removes the temporary files of puts that a crash has interrupted. No listing shows them, so no
//! deletion of objects finds them, although they may have users' rows.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use crate::{StorageError, archive, models, paths::FOLDERS, recall_samples, store::blocking};

/// Deletes the temporary files older than `age` below these folders of a location, and returns their
/// number. Only a location that is the full path of a folder has any.
///
/// # Errors
/// A folder can't be read, or a file can't be deleted.
pub async fn sweep_staged_files(
    location: &str,
    folders: impl IntoIterator<Item = &str>,
    now_ms: u64,
    age: Duration,
) -> Result<usize, StorageError> {
    let root = Path::new(location);
    if !root.is_absolute() {
        return Ok(0);
    }
    let folders = Vec::from_iter(folders.into_iter().map(|folder| root.join(folder)));
    blocking("sweep", &location, move || {
        remove_staged(folders, now_ms, age)
    })
    .await
}

/// The folders of an object store or a second bucket that are swept.
pub(crate) fn store_folders() -> impl Iterator<Item = &'static str> {
    let others = [archive::FOLDER, models::FOLDER, recall_samples::FOLDER];
    FOLDERS.into_iter().chain(others)
}

/// Deletes the temporary files older than `age` below `folders`, and returns their number. Blocks.
pub(crate) fn remove_staged(
    mut folders: Vec<PathBuf>,
    now_ms: u64,
    age: Duration,
) -> io::Result<usize> {
    let mut swept = 0;
    while let Some(folder) = folders.pop() {
        let entries = match fs::read_dir(&folder) {
            Ok(entries) => entries,
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            Err(e) => return Err(e),
        };
        for entry in entries {
            let entry = entry?;
            let kind = entry.file_type()?;
            if kind.is_dir() {
                folders.push(entry.path());
            } else if kind.is_file() && is_staged(&entry.file_name().to_string_lossy()) {
                let Ok(meta) = entry.metadata() else {
                    continue; // published or removed just now
                };
                let written = meta.modified()?.duration_since(UNIX_EPOCH);
                let written_ms = written.map_or(0, |d| d.as_millis());
                if u128::from(now_ms).saturating_sub(written_ms) < age.as_millis() {
                    continue;
                }
                match fs::remove_file(entry.path()) {
                    Ok(()) => swept += 1,
                    Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                    Err(e) => return Err(e),
                }
            }
        }
    }
    Ok(swept)
}

/// Whether the name is that of a put that has not finished.
pub(crate) fn is_staged(name: &str) -> bool {
    name.rsplit_once('#').is_some_and(|(base, number)| {
        !base.is_empty() && !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit())
    })
}
