//! Bytes that every row of a drill has, by which files with readable rows are found.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The last elements of every vector.
pub(crate) const MARKER: [f32; 2] = [0.687_312_4, -0.413_579_2];
/// The folder in which a server keeps plain copies of encrypted files.
const CACHE: &str = "cache";

/// The files in a folder and its subfolders that have a readable row, except those in a cache. Files
/// that vanish meanwhile are left out.
pub(crate) fn readable_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let marker = MARKER.map(f32::to_le_bytes);
    let has_marker = |bytes: Vec<u8>| memchr::memmem::find(&bytes, marker.as_flattened()).is_some();
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let files = match path.is_dir() {
            true if path.ends_with(CACHE) => continue,
            true => readable_files(&path),
            false => fs::read(&path).map(|bytes| Vec::from_iter(has_marker(bytes).then_some(path))),
        };
        match files {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            files => found.extend(files?),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::vector;

    #[test]
    fn a_vector_is_found_in_any_file_outside_a_cache() {
        let dir = tempfile::tempdir().unwrap();
        let row = vector(7).map(f32::to_le_bytes).concat();
        for (folder, bytes) in [("log", &row[..]), ("cache", &row), ("other", &row[..28])] {
            let folder = dir.path().join("node").join(folder);
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("file"), [b"odd", bytes].concat()).unwrap();
        }
        let found = readable_files(dir.path()).unwrap();
        assert_eq!(found, [dir.path().join("node/log/file")]);
    }
}
