//! The objects of salvages: records that only a former primary had (`docs/formats/salvage.md`).
//!
//! The summary is written last and deleted first, so a salvage that has one is complete.

use bytes::Bytes;
use holdfast_proto::persisted::salvage::Summary;
use prost::Message;

use crate::{StorageError, Store};
use crate::{archive::codec::decode_records, envelope};

const FOLDER: &str = "salvage";
const SUMMARY: &str = "summary";
const MAGIC: [u8; 4] = *b"HFSV";
const FORMAT_VERSION: u32 = 1;

/// The stored form of a summary.
#[must_use]
pub fn encode_summary(summary: &Summary) -> Bytes {
    envelope::seal(MAGIC, FORMAT_VERSION, &summary.encode_to_vec())
}

/// Reads what [`encode_summary`] has written.
///
/// # Errors
/// A message that says what is wrong.
pub fn decode_summary(bytes: &Bytes) -> Result<Summary, String> {
    Summary::decode(envelope::open(MAGIC, FORMAT_VERSION, bytes)?)
        .map_err(|error| error.to_string())
}

/// The salvages in a store. An id must be usable as the name of a folder.
#[derive(Clone, Copy, Debug)]
pub struct Salvages<'s>(pub &'s Store);

impl Salvages<'_> {
    /// Returns the ids of the complete salvages.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn ids(self) -> Result<Vec<String>, StorageError> {
        let names = self.0.list_named(FOLDER).await?;
        let ids = names.iter().filter_map(|name| {
            let (id, file) = name
                .strip_prefix(FOLDER)?
                .strip_prefix('/')?
                .split_once('/')?;
            (file == SUMMARY).then(|| id.to_owned())
        });
        Ok(ids.collect())
    }

    /// Reads a salvage's record file number `file`, or its summary if `file` is `None`.
    ///
    /// # Errors
    /// The object is missing, or the store is unreachable.
    pub async fn get(self, id: &str, file: Option<u32>) -> Result<Bytes, StorageError> {
        self.0.get_named(&name(id, file)).await
    }

    /// Writes a salvage's record file number `file`, or its summary if `file` is `None`. The object
    /// is durable when this returns.
    ///
    /// # Errors
    /// The store is unreachable or full.
    pub async fn put(self, id: &str, file: Option<u32>, bytes: Bytes) -> Result<(), StorageError> {
        self.0.put_named(&name(id, file), bytes).await
    }

    /// Reads all objects of a salvage.
    ///
    /// # Errors
    /// An object is missing or damaged, or the store is unreachable.
    pub async fn verify(self, id: &str) -> Result<(), StorageError> {
        let damaged = |file, problem: String| StorageError::damaged(&name(id, file), problem);
        let summary =
            decode_summary(&self.get(id, None).await?).map_err(|problem| damaged(None, problem))?;
        for file in (0..summary.files).map(Some) {
            decode_records(&self.get(id, file).await?).map_err(|problem| damaged(file, problem))?;
        }
        Ok(())
    }

    /// Deletes a salvage.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn delete(self, id: &str) -> Result<(), StorageError> {
        self.0.delete_named(&name(id, None)).await?;
        for name in self.0.list_named(&format!("{FOLDER}/{id}")).await? {
            self.0.delete_named(&name).await?;
        }
        Ok(())
    }
}

fn name(id: &str, file: Option<u32>) -> String {
    match file {
        Some(file) => format!("{FOLDER}/{id}/records-{file:010}"),
        None => format!("{FOLDER}/{id}/{SUMMARY}"),
    }
}
