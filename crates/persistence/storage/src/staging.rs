//! What a site has received for seeding, until it is installed (`docs/formats/topology.md`).
//!
//! The summary is written last and deleted first. Records are named by their hashes, so a process that
//! was replaced and still writes can't change what a summary names.

use bytes::Bytes;
use holdfast_types::{Code, Failure};

use crate::{Digest, StorageError, Store, envelope};

const MAGIC: [u8; 4] = *b"HFSD";
const FORMAT_VERSION: u32 = 1;
const SUMMARY: &str = "summary";

/// The staged seed of one group.
#[derive(Clone, Debug)]
pub struct Staging<'s> {
    store: &'s Store,
    folder: String,
}

impl<'s> Staging<'s> {
    /// Opens the staging area of the replication group with this name.
    #[must_use]
    pub fn new(store: &'s Store, group: &str) -> Self {
        let folder = format!("seed/{group}");
        Self { store, folder }
    }

    /// Stores some records, and returns their name.
    ///
    /// # Errors
    /// The store is unreachable or full.
    pub async fn put_records(&self, payload: &[u8]) -> Result<String, StorageError> {
        let name = format!("records-{}", Digest::of(payload));
        self.put(&name, payload).await?;
        Ok(name)
    }

    /// Stores the summary, which makes the seed complete.
    ///
    /// # Errors
    /// The store is unreachable or full.
    pub async fn put_summary(&self, payload: &[u8]) -> Result<(), StorageError> {
        self.put(SUMMARY, payload).await
    }

    /// The summary, if the seed is complete.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn summary(&self) -> Result<Option<Bytes>, Failure> {
        if self.store.has_named(&self.path(SUMMARY)).await? {
            self.get(SUMMARY).await.map(Some)
        } else {
            Ok(None)
        }
    }

    /// The payload of an object.
    ///
    /// # Errors
    /// `Corrupt` if the object is missing or damaged; or the store is unreachable.
    pub async fn get(&self, name: &str) -> Result<Bytes, Failure> {
        let path = self.path(name);
        let bytes = self.store.get_named(&path).await?;
        envelope::open(MAGIC, FORMAT_VERSION, &bytes)
            .map_err(|problem| Failure::new(Code::Corrupt, format!("{path} is damaged: {problem}")))
    }

    /// Deletes the group's staged seed.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn clear(&self) -> Result<(), StorageError> {
        let mut paths = self.store.list_named(&self.folder).await?;
        paths.sort_by_key(|path| !path.ends_with(SUMMARY));
        for path in paths {
            self.store.delete_named(&path).await?;
        }
        Ok(())
    }

    async fn put(&self, name: &str, payload: &[u8]) -> Result<(), StorageError> {
        let bytes = envelope::seal(MAGIC, FORMAT_VERSION, payload);
        self.store.put_named(&self.path(name), bytes).await
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.folder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_seed_keeps_its_names_and_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open_local(dir.path()).unwrap();
        let staging = Staging::new(&store, "shop");
        staging.put_records(b"abc").await.unwrap();
        staging.put_summary(b"abc").await.unwrap();
        for name in [
            "records-6437b3ac38465133ffb63b75273a8db548c558465d79db03fd359c6cd5bd9d85",
            "summary",
        ] {
            let stored = store.get_named(&format!("seed/shop/{name}")).await.unwrap();
            assert_eq!(stored, envelope::seal(*b"HFSD", 1, b"abc"));
            assert_eq!(staging.get(name).await.unwrap(), "abc");
        }
    }
}
