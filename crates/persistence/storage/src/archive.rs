//! The archive: the records of a channel's log as objects, shortly after they were acknowledged.
//!
//! A file has consecutive records. Committed records never differ, so files may overlap: two owners
//! of a channel need not agree on who writes which. But after the metadata were bootstrapped, the log
//! may use a position for another record. So each [era](crate::mirror) has its own files, and a
//! **fork** says up to which position those of the era before belong to it.
//!
//! A **flush mark** says which manifests replace the records up to a position. Without it, an archive
//! whose old files were deleted could not be told from one that has lost them.
//!
//! | module    | responsibility                                             |
//! |-----------|------------------------------------------------------------|
//! | `names`   | the names of the objects                                   |
//! | [`codec`] | their bytes                                                |
//! | `listing` | which files make up the history of an era                  |
//! | `read`    | records from a position on                                 |
//! | `cleanup` | combines small files, and deletes what is no longer needed |

mod cleanup;
pub mod codec;
mod listing;
mod names;
mod read;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use holdfast_types::{ChannelId, Code, Coded, Epoch, Lsn, ShardId, Timestamp};

use crate::{StorageError, Store, store::blocking};
use codec::RecordFile;
use names::{Kind, Name};

pub use listing::Listing;
pub use names::FOLDER;

/// Larger buffers are not copied or verified on an async thread.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// One record of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedRecord {
    /// Its position.
    pub lsn: Lsn,
    /// The epoch of the writer that appended it.
    pub epoch: Epoch,
    /// Its bytes, at least one.
    pub payload: Bytes,
}

/// Says that every record up to a position is in a manifest, or belongs to no collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlushMark {
    /// The position.
    pub lsn: Lsn,
    /// The last record of the log when the mark was made.
    pub end: Lsn,
    /// Every record with this timestamp or a lower one is at or before [`Self::end`].
    pub ts: Timestamp,
    /// The shards on the channel, each with what its manifest must cover to replace the records.
    pub shards: BTreeMap<ShardId, Lsn>,
}

/// Why records can't be read.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// Records are missing, and later ones were archived.
    #[error("the archive of channel {channel} has a gap: it lacks records {first} to {last}")]
    Gap {
        /// The channel.
        channel: ChannelId,
        /// The first record that is missing.
        first: Lsn,
        /// The last one.
        last: Lsn,
    },
    /// The object store is unreachable, or a file is damaged.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Coded for ArchiveError {
    fn code(&self) -> Code {
        match self {
            Self::Gap { .. } => Code::Corrupt,
            Self::Storage(error) => error.code(),
        }
    }
}

/// The archive of one channel, as one era sees it.
#[derive(Clone, Debug)]
pub struct Archive {
    store: Arc<Store>,
    era: u64,
    channel: ChannelId,
}

impl Archive {
    /// The archive of a channel in this era of the metadata.
    #[must_use]
    pub fn new(store: Arc<Store>, era: u64, channel: ChannelId) -> Self {
        Self {
            store,
            era,
            channel,
        }
    }

    /// The archive of the last era in which records were archived, or that of `era` if it is later.
    /// Writes may be acknowledged before an era has a complete copy of the definitions.
    pub(crate) async fn newest(
        store: Arc<Store>,
        era: u64,
        channel: ChannelId,
    ) -> Result<Self, StorageError> {
        let archive = Self::new(store, era, channel);
        let names = archive.names().await?.into_iter().map(|(name, _)| name);
        // A fork with nothing else was left by an abandoned attempt.
        let used = names.filter(|name| !matches!(name.kind, Kind::Fork { .. }));
        let era = used.map(|name| name.era).fold(era, u64::max);
        Ok(Self { era, ..archive })
    }

    /// Lists its content.
    ///
    /// # Errors
    /// The object store is unreachable.
    pub async fn list(&self) -> Result<Listing, StorageError> {
        Ok(Listing::new(self.era, self.names().await?))
    }

    /// Writes records as one file. They are durable when this returns.
    ///
    /// # Errors
    /// The object store is unreachable or full. The same records may be put again, in any files.
    ///
    /// # Panics
    /// If the records are not consecutive.
    pub async fn put(&self, records: Vec<ArchivedRecord>) -> Result<(), StorageError> {
        let (Some(first), Some(last)) = (records.first(), records.last()) else {
            return Ok(());
        };
        let (first, last) = (first.lsn, last.lsn);
        let name = self.name(Kind::Records { first, last }).to_string();
        let size = records.iter().map(|record| record.payload.len()).sum();
        let file = RecordFile {
            channel: self.channel,
            era: self.era,
            records,
        };
        let bytes = compute(&name, size, move || codec::encode_records(&file)).await?;
        self.store.put_named(&name, bytes).await
    }

    /// Writes a flush mark. Its position must be archived, or be in a gap.
    ///
    /// # Errors
    /// The object store is unreachable or full.
    pub async fn put_mark(&self, mark: &FlushMark) -> Result<(), StorageError> {
        let name = self.name(Kind::Mark(mark.lsn)).to_string();
        self.store.put_named(&name, codec::encode_mark(mark)).await
    }

    /// The flush marks of a listing. Those that are damaged or were deleted since are left out: a
    /// mark is only evidence.
    ///
    /// # Errors
    /// The object store is unreachable.
    pub async fn read_marks(&self, listing: &Listing) -> Result<Vec<FlushMark>, StorageError> {
        let mut marks = Vec::new();
        for (lsn, name) in &listing.marks {
            let bytes = match self.store.get_named(&name.to_string()).await {
                Err(StorageError::NotFound { .. }) => continue,
                read => read?,
            };
            match codec::decode_mark(&bytes) {
                Ok(mark) if mark.lsn == *lsn => marks.push(mark),
                Ok(_) => tracing::warn!(%name, "a flush mark has another position than its name"),
                Err(problem) => tracing::warn!(%name, problem, "a flush mark is damaged"),
            }
        }
        Ok(marks)
    }

    /// Makes the records up to `last` a part of the later era `era` as well. The log of that era must
    /// not have other records at these positions, and must not end before `last`.
    pub(crate) async fn fork(&self, era: u64, last: Lsn) -> Result<(), StorageError> {
        if last == Lsn(0) {
            return Ok(());
        }
        let parent = self.era;
        let name = Name {
            era,
            ..self.name(Kind::Fork { parent, last })
        };
        let note = "Up to this record, the archive of the earlier era belongs to this one.\n";
        let note = Bytes::from_static(note.as_bytes());
        self.store.put_named(&name.to_string(), note).await
    }

    fn name(&self, kind: Kind) -> Name {
        Name {
            channel: self.channel,
            era: self.era,
            kind,
        }
    }

    /// The channel's objects of all eras, with their sizes.
    async fn names(&self) -> Result<Vec<(Name, u64)>, StorageError> {
        let listed = self.store.list_sizes(&names::folder(self.channel)).await?;
        let parsed = listed.into_iter();
        let parsed = parsed.filter_map(|(name, size)| Some((Name::parse(&name)?, size)));
        Ok(parsed.collect())
    }
}

/// Works on `bytes` bytes of an object, off the async threads if they are many.
async fn compute<T: Send + 'static>(
    name: &str,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StorageError> {
    if bytes <= INLINE_BYTES_MAX {
        return Ok(work());
    }
    blocking("convert", &name, move || Ok(work())).await
}
