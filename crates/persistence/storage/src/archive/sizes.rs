//! Measures the archive. Only the folders at its two ends change, so the others are listed once.

use std::collections::HashMap;

use holdfast_types::Lsn;

use super::Archive;
use crate::StorageError;

/// In this many of the newest folders, files may still be put or combined.
const OPEN_FOLDERS: usize = 3;

/// Caches the last position and size of the archive's middle folders, by timeline and start.
/// Discard it after the archive was filtered.
#[derive(Debug, Default)]
pub struct FolderSizes(HashMap<(u64, Lsn), (Lsn, u64)>);

impl Archive {
    /// The parts of the archive, each with its last position and its bytes.
    ///
    /// # Errors
    /// The object store is unreachable.
    pub async fn sizes(&self, known: &mut FolderSizes) -> Result<Vec<(Lsn, u64)>, StorageError> {
        let folders = self.overview().await?.folders;
        let mut parts = Vec::new();
        let mut middle = HashMap::new();
        for (i, folder) in folders.iter().enumerate() {
            let key = (folder.timeline, folder.start);
            let is_closed = i > 0 && i + OPEN_FOLDERS < folders.len();
            if let Some(whole) = known.0.get(&key).filter(|_| is_closed) {
                middle.insert(key, *whole);
                continue;
            }
            let files = self.files_in(&[*folder]).await?.into_iter();
            let files = files.filter_map(|(name, size)| Some((name.span()?.1, size)));
            if is_closed {
                middle.insert(
                    key,
                    files.fold((Lsn(0), 0), |all, file| (all.0.max(file.0), all.1 + file.1)),
                );
            } else {
                parts.extend(files);
            }
        }
        parts.extend(middle.values().copied());
        known.0 = middle;
        Ok(parts)
    }
}
