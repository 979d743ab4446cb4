//! The folders and single files that a collection has its documents from.
//!
//! They are stored in a property, which other users of the collection can change. So they never choose
//! what is read: they only name, and narrow down, what the command was given.

use std::{
    io,
    path::{Component, Path, PathBuf},
};

use anyhow::Context;
use holdfast_proto::{
    kv::{self, pair},
    milvus::common::KeyValuePair,
};
use holdfast_types::property::IMPORT_FOLDERS;
use serde::{Deserialize, Serialize};

use super::Patterns;
use crate::{Options, collection::DEFAULT_PARTITION};

/// Maximum size of what a collection remembers for all its namespaces and partitions. Each description
/// of the collection carries it.
const REMEMBERED_BYTES_MAX: usize = 64 << 10;

/// A folder, or a file that was given by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Folder {
    /// What the paths of its documents begin with. No other folder has the same.
    pub(super) name: String,
    /// Its absolute path. Links stay in it, because they may be moved to a new version of the folder.
    pub(super) location: String,
    #[serde(flatten)]
    pub(super) patterns: Patterns,
}

/// The folders of one collection, namespace or partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct Folders {
    /// The key of the property.
    key: String,
    pub(super) all: Vec<Folder>,
}

impl Folders {
    /// What a collection with these properties remembers for the part that the options name.
    pub(crate) fn recall(properties: &[KeyValuePair], options: &Options) -> anyhow::Result<Self> {
        let partition = options.partition.as_ref();
        let partition = partition.filter(|it| *it != DEFAULT_PARTITION);
        let key = match options.namespace.as_ref().or(partition) {
            Some(part) => format!("{IMPORT_FOLDERS}.{part}"),
            None => IMPORT_FOLDERS.to_owned(),
        };
        let all = serde_json::from_str(kv::get(properties, &key).unwrap_or("[]"));
        let all = all.with_context(|| {
            format!("the collection's property {key} is damaged: remove it with drop_collection_properties")
        })?;
        Ok(Self { key, all })
    }

    /// Forgets the folders of these names.
    pub(crate) fn without(&self, names: &[String]) -> Self {
        let mut rest = self.clone();
        rest.all.retain(|it| !names.contains(&it.name));
        rest
    }

    /// The property that stores the folders. `None` if the `others` leave no room for it.
    pub(crate) fn as_property(&self, others: &[KeyValuePair]) -> Option<KeyValuePair> {
        let value = serde_json::to_string(&self.all).expect("all keys are strings");
        let others = others.iter();
        let others = others.filter(|it| is_folders_key(&it.key) && it.key != self.key);
        let taken: usize = others.map(|it| it.key.len() + it.value.len()).sum();
        (taken + value.len() <= REMEMBERED_BYTES_MAX).then(|| pair(&self.key, value))
    }
}

/// Whether a property has the folders of a collection, or of one of its parts.
pub(crate) fn is_folders_key(key: &str) -> bool {
    key.strip_prefix(IMPORT_FOLDERS)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// The location under which a given path is remembered.
pub(super) fn location_of(given: &Path) -> io::Result<PathBuf> {
    if given.components().any(|it| it == Component::ParentDir) {
        return resolve(given);
    }
    Ok(std::path::absolute(given)?.components().collect())
}

/// The path by which a walk would reach a folder or a file. Of all links, only one to a file stays.
pub(super) fn resolve(path: &Path) -> io::Result<PathBuf> {
    let target = path.canonicalize()?;
    let path = std::path::absolute(path)?;
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) if !target.is_dir() => Ok(parent.canonicalize()?.join(name)),
        _ => Ok(target),
    }
}
