//! The archive: the records of a channel's log as objects, shortly after they were acknowledged.
//!
//! A file has consecutive records. Committed records never differ, so files may overlap: two owners
//! of a channel need not agree on who writes which. But after a bootstrap or a seeding, the log
//! may use a position for another record. So each [timeline](crate::timeline) has its own files, and a
//! **fork** says up to which position those of the timeline before belong to it.
//!
//! A **flush mark** says which manifests replace the records up to a position. Without it, an archive
//! whose old files were deleted could not be told from one that has lost them.
//!
//! | module    | responsibility                                             |
//! |-----------|------------------------------------------------------------|
//! | `names`   | the names of the objects                                   |
//! | [`codec`] | their bytes                                                |
//! | `file`    | reads and encodes one file, within the memory budget       |
//! | `folders` | which folders have to be listed                            |
//! | `listing` | which files make up the history of a timeline                  |
//! | `repair`  | verifies single files, and writes them again               |
//! | `read`    | records from a position on                                 |
//! | `backfill` | older records at a site that was seeded                   |
//! | `level_3` | deletes lost records in place, at format level 3           |
//! | `filter`  | removes records that only some collections would need      |
//! | `sizes`   | how many bytes it has                                      |
//! | `cleanup` | combines small files, and deletes what is no longer needed |

mod backfill;
mod cleanup;
pub mod codec;
mod file;
mod filter;
mod folders;
mod level_3;
mod listing;
mod names;
mod read;
mod repair;
mod sizes;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use holdfast_types::{ChannelId, Code, Coded, CollectionId, Epoch, Lsn, ShardId, Timestamp};
use parking_lot::Mutex;

use crate::{
    StorageError, Store,
    timeline::{ServerId, Timeline},
};
use names::{Kind, Name};

pub use filter::{Cursor, Verdict};
pub use listing::Listing;
pub use names::FOLDER;
pub use repair::ArchivedFile;
pub use sizes::FolderSizes;

/// The number of files per folder, which is one page of a bucket's listing.
const FOLDER_FILES: usize = 1_000;

/// One record of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedRecord {
    /// The record's position in the log.
    pub lsn: Lsn,
    /// The epoch of the writer that appended the record.
    pub epoch: Epoch,
    /// The record's bytes; never empty.
    pub payload: Bytes,
}

/// Says that every record up to a position is in a manifest, or belongs to no collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlushMark {
    /// The position up to which all records are flushed.
    pub lsn: Lsn,
    /// The last record of the log when the mark was made.
    pub end: Lsn,
    /// Every record with this timestamp or a lower one is at or before [`Self::end`].
    pub ts: Timestamp,
    /// For each shard on the channel, the position that its manifest must cover to replace the
    /// records.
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
        /// The last record that is missing.
        last: Lsn,
    },
    /// A record that the reader needs was removed on purpose.
    #[error("the write at {} is gone: the collection's history was purged, or its recovery window was shorter; choose a later time", .0.to_utc())]
    Removed(Timestamp),
    /// The object store is unreachable, or a file is damaged.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Coded for ArchiveError {
    fn code(&self) -> Code {
        match self {
            Self::Gap { .. } => Code::Corrupt,
            Self::Removed(_) => Code::SnapshotTooOld,
            Self::Storage(error) => error.code(),
        }
    }
}

/// The archive of one channel, as one timeline sees it.
#[derive(Clone, Debug)]
pub struct Archive {
    store: Arc<Store>,
    timeline: u64,
    /// As [`Timeline::server`].
    server: Option<ServerId>,
    channel: ChannelId,
    folder_files: usize,
    /// See [`Self::for_collections`].
    wanted: Option<Arc<BTreeMap<CollectionId, Lsn>>>,
    /// The state for writing, shared by clones. `None` until [`Self::resume`] was called.
    writer: Arc<Mutex<Option<Writer>>>,
}

/// What a channel's owner remembers about the archive, so that it need not list it again.
#[derive(Clone, Copy, Debug)]
struct Writer {
    /// The start of the folder that takes the next file, and how many files it has.
    folder: (Lsn, usize),
    /// Files up to this position are no longer candidates for combining.
    combined: Lsn,
    /// Up to this position, the originals of combined files have been deleted.
    swept: Lsn,
    /// Folders that start before this are empty for good, although the store may still list them.
    emptied: Lsn,
}

impl Archive {
    /// The archive of a channel in this timeline of the metadata.
    #[must_use]
    pub fn new(store: Arc<Store>, timeline: Timeline, channel: ChannelId) -> Self {
        Self {
            store,
            timeline: timeline.number,
            server: timeline.server,
            channel,
            folder_files: FOLDER_FILES,
            wanted: None,
            writer: Arc::default(),
        }
    }

    /// Opens the archive of the latest timeline that has archived records, or of `timeline` if that
    /// is later. Writes may be acknowledged before a timeline has a complete copy of the
    /// definitions.
    pub(crate) async fn newest(
        store: Arc<Store>,
        timeline: Timeline,
        channel: ChannelId,
    ) -> Result<Self, StorageError> {
        let archive = Self::new(store, timeline, channel);
        let overview = archive.overview().await?;
        // A fork with nothing else was left by an abandoned attempt.
        let names = overview.names.iter().map(|(name, _)| name);
        let marks = names.filter(|name| !matches!(name.kind, Kind::Fork { .. }));
        let folders = overview.folders.iter().map(|folder| folder.timeline);
        let timeline = marks
            .map(|name| name.timeline)
            .chain(folders)
            .fold(timeline.number, u64::max);
        Ok(Self {
            timeline,
            ..archive
        })
    }

    /// Finds out where the archive ends, and writes from there on. Returns a listing that has at least
    /// the files after the newest flush mark.
    ///
    /// # Errors
    /// The object store is unreachable.
    pub async fn resume(&self) -> Result<Listing, StorageError> {
        let overview = self.overview().await?;
        let marked = Listing::new(self.timeline, overview.names.clone()).marked();
        let listing = self.list_some(&overview, marked.next(), usize::MAX).await?;
        let folders = listing.files.iter().filter_map(|file| file.name.folder());
        let own: Vec<Lsn> = folders
            .filter(|it| it.timeline == self.timeline && it.start > listing.fork)
            .map(|it| it.start)
            .collect();
        let start = own.iter().copied().max().unwrap_or(listing.last().next());
        *self.writer.lock() = Some(Writer {
            folder: (start, own.iter().filter(|its| **its == start).count()),
            combined: marked,
            swept: marked,
            emptied: Lsn(0),
        });
        Ok(listing)
    }

    /// Writes records as one file. They are durable when this returns.
    ///
    /// # Errors
    /// The object store is unreachable or full. The same records may be put again, in any files.
    ///
    /// # Panics
    /// If the records are not consecutive.
    pub async fn put(&self, records: Vec<ArchivedRecord>) -> Result<(), StorageError> {
        let Some(first) = records.first().map(|record| record.lsn) else {
            return Ok(());
        };
        let (start, files) = match self.writer().await?.folder {
            (start, files) if start <= first && files < self.folder_files => (start, files),
            _ => (first, 0),
        };
        self.put_into(start, records).await?;
        self.remember(|writer| writer.folder = (start, files + 1));
        Ok(())
    }

    /// Writes at least one record as a file of the folder that begins at `start`.
    async fn put_into(&self, start: Lsn, records: Vec<ArchivedRecord>) -> Result<(), StorageError> {
        let first = records[0].lsn;
        let last = records[records.len() - 1].lsn;
        let kind = if records.iter().any(|it| filter::is_placeholder(&it.payload)) {
            Kind::Filtered { start, first, last }
        } else {
            Kind::Records { start, first, last }
        };
        let name = self.name(kind);
        let bytes = self.encode(name, records).await?;
        self.store.put_named(&name.to_string(), bytes).await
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

    /// Makes the records up to `last` a part of the later timeline `timeline` as well. The log of that timeline must
    /// not have other records at these positions, and must not end before `last`.
    pub(crate) async fn fork(&self, timeline: u64, last: Lsn) -> Result<(), StorageError> {
        if last == Lsn(0) {
            return Ok(());
        }
        let parent = self.timeline;
        let name = Name {
            timeline,
            ..self.name(Kind::Fork { parent, last })
        };
        let note = "Up to this record, the archive of the earlier era belongs to this one.\n";
        let note = Bytes::from_static(note.as_bytes());
        self.store.put_named(&name.to_string(), note).await
    }

    fn name(&self, kind: Kind) -> Name {
        Name {
            channel: self.channel,
            timeline: self.timeline,
            kind,
        }
    }

    async fn writer(&self) -> Result<Writer, StorageError> {
        loop {
            if let Some(writer) = *self.writer.lock() {
                return Ok(writer);
            }
            self.resume().await?;
        }
    }

    fn remember(&self, change: impl FnOnce(&mut Writer)) {
        if let Some(writer) = self.writer.lock().as_mut() {
            change(writer);
        }
    }
}

/// The channels that have objects in the archive.
pub(crate) async fn channels(store: &Store) -> Result<Vec<ChannelId>, StorageError> {
    let (_, folders) = store.list_top(FOLDER).await?;
    Ok(folders
        .iter()
        .filter_map(|name| name.rsplit('/').next()?.parse().ok().map(ChannelId))
        .collect())
}
