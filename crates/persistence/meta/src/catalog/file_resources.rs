//! Files of words that analyzers can name.

use holdfast_types::{Code, Failure, limits::MAX_NAME_LENGTH};

use super::{ATTEMPTS_MAX, Catalog, changed_too_often, put};
use crate::{Txn, TxnOutcome, codec, keys};

/// Maximum number of file resources.
const RESOURCES_MAX: usize = 64;

/// A named file, with the content that it had when it was added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileResource {
    /// Never changes and is never reused.
    pub id: i64,
    /// Unique in the server.
    pub name: String,
    /// The path from which the file was read.
    pub path: String,
    /// The file's text, of at most [`Self::BYTES_MAX`] bytes.
    pub content: String,
}

impl FileResource {
    /// Maximum size of a file. It has to fit into the definition of a collection.
    pub const BYTES_MAX: u64 = 768 << 10;
}

/// Returns the key of a file resource, or `None` if the name is invalid.
fn key_of(name: &str) -> Option<String> {
    let is_name = (1..=MAX_NAME_LENGTH).contains(&name.len()) && !name.contains(char::is_control);
    is_name.then(|| format!("{}{name}", keys::FILE_RESOURCES))
}

impl Catalog {
    /// Adds a file resource. If one with this name and path exists, that stays as it is.
    ///
    /// # Errors
    /// `InvalidArgument` for a bad or taken name; `QuotaExceeded`;
    /// any error of the store.
    pub async fn add_file_resource(&self, resource: &FileResource) -> Result<(), Failure> {
        let name = &resource.name;
        let key = key_of(name).ok_or_else(|| {
            Failure::invalid(format!(
                "a file resource name has 1 to {MAX_NAME_LENGTH} bytes, none of them a control character"
            ))
        })?;
        for _ in 0..ATTEMPTS_MAX {
            if let Some((present, _)) = self.read::<FileResource>(&key).await? {
                return (present.path == resource.path).then_some(()).ok_or_else(|| {
                    Failure::invalid(format!(
                        "file resource {name} already exists, with the path {}: remove it first",
                        present.path
                    ))
                });
            }
            if self.store.range(keys::FILE_RESOURCES).await?.items.len() >= RESOURCES_MAX {
                let full = format!("there are {RESOURCES_MAX} file resources already: remove one");
                return Err(Failure::new(Code::QuotaExceeded, full));
            }
            let txn = put(Txn::new().expect_unchanged(&key, None), &key, resource)?;
            if self.store.txn(txn).await? != TxnOutcome::Failed {
                return Ok(());
            }
        }
        Err(changed_too_often("a file resource"))
    }

    /// Removes a file resource, if it exists.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn remove_file_resource(&self, name: &str) -> Result<(), Failure> {
        if let Some(key) = key_of(name) {
            self.store.txn(Txn::new().delete(key)).await.map(drop)?;
        }
        Ok(())
    }

    /// The file resource of this name.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn file_resource(&self, name: &str) -> Result<Option<FileResource>, Failure> {
        let Some(key) = key_of(name) else {
            return Ok(None);
        };
        Ok(self.read(&key).await?.map(|(resource, _)| resource))
    }

    /// All file resources, by name.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn file_resources(&self) -> Result<Vec<FileResource>, Failure> {
        let items = self.store.range(keys::FILE_RESOURCES).await?.items;
        let decoded = items.iter().map(|it| codec::decode(&it.key, &it.value));
        Ok(decoded.collect::<Result<_, _>>()?)
    }
}
