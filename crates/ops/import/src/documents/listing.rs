//! Finds the documents among files and folders, and gives each the path that its passages store.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};
use holdfast_documents::Format;

use crate::Unreadable;

/// A file that is split into passages.
pub(crate) struct Document {
    pub(super) file: PathBuf,
    pub(super) format: Format,
}

/// What some files and folders contain.
#[derive(Default)]
pub(crate) struct Listing {
    /// The documents by their paths. A path begins with the name of the file or folder that the user
    /// gave, so it does not depend on the working directory.
    pub(crate) documents: BTreeMap<String, Document>,
    /// The files of other formats.
    pub(crate) others: Vec<String>,
    /// The symbolic links that are not followed.
    links: Vec<String>,
    /// The folders that can't be listed, and the documents that are no regular files.
    pub(super) unreadable: Vec<Unreadable>,
}

impl Listing {
    /// Lists these files, and all that these folders contain, except what is hidden.
    pub(crate) fn of(paths: &[PathBuf]) -> anyhow::Result<Self> {
        let mut listing = Self::default();
        let mut roots = BTreeMap::new();
        for given in paths {
            let unreadable = || format!("cannot read {}", given.display());
            let root = given.canonicalize().with_context(unreadable)?;
            // The name of a link stays the same when the link is moved to a new version of a folder.
            let name = given.file_name().or(root.file_name()).unwrap_or_default();
            let name = name.to_string_lossy().into_owned();
            match roots.insert(name.clone(), root.clone()) {
                Some(other) if other == root => {}
                Some(other) => bail!(
                    "{} and {} would both get the path {name}: give a folder that has both",
                    other.display(),
                    root.display()
                ),
                None if root.is_dir() => {
                    listing.walk(&root, &root, &name).with_context(unreadable)?;
                }
                None if Format::of(given).is_some() => listing.add(given, name),
                None => bail!(
                    "{} is no document: its name must end with {}",
                    given.display(),
                    Format::ENDINGS
                ),
            }
        }
        Ok(listing)
    }

    /// Whether there is no document, not even one that can't be read.
    pub(crate) fn is_empty(&self) -> bool {
        self.documents.is_empty() && self.unreadable.is_empty()
    }

    /// Notes on what is left out.
    pub(crate) fn notes(&self) -> Vec<String> {
        let note = |what: &str, paths: &[String]| {
            let first = paths.first()?;
            let count = paths.len();
            Some(format!("{what} are left out: {count}, such as {first}."))
        };
        let others = note("Files of other formats", &self.others);
        let links = note("Links to folders, or out of the folder,", &self.links);
        others.into_iter().chain(links).collect()
    }

    fn walk(&mut self, root: &Path, folder: &Path, folder_path: &str) -> io::Result<()> {
        let mut entries = fs::read_dir(folder)?.collect::<Result<Vec<_>, _>>()?;
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with('.') {
                continue;
            }
            let path = format!("{folder_path}/{name}");
            let file = entry.path();
            let kind = entry.file_type()?;
            // Whoever supplies documents must not be able to publish other files of this machine.
            let is_followed = |target: PathBuf| target.starts_with(root) && !target.is_dir();
            if kind.is_symlink() && file.canonicalize().is_ok_and(|it| !is_followed(it)) {
                self.links.push(path);
            } else if !kind.is_dir() {
                self.add(&file, path);
            } else if let Err(error) = self.walk(root, &file, &path) {
                self.unreadable.push(Unreadable {
                    path: format!("{path}/"),
                    reason: error.to_string(),
                });
            }
        }
        Ok(())
    }

    fn add(&mut self, file: &Path, path: String) {
        let Some(format) = Format::of(file) else {
            self.others.push(path);
            return;
        };
        let reason = match file.metadata() {
            Err(error) => error.to_string(),
            Ok(found) if !found.is_file() => "it is not a regular file".to_owned(),
            Ok(_) if self.documents.contains_key(&path) => {
                "its name is not UTF-8, and reads like that of another file: rename it".to_owned()
            }
            Ok(_) => {
                let file = file.to_owned();
                self.documents.insert(path, Document { file, format });
                return;
            }
        };
        self.unreadable.push(Unreadable { path, reason });
    }
}
