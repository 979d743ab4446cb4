//! One attempt to upload a log segment.

use bytes::Bytes;
use holdfast_journal::{
    manifest::{LogManifest, ManifestPart},
    object::{FOOTER_LEN, Footer, ObjectHead, encode},
};
use holdfast_types::{ChannelId, LogSegment, Lsn};
use holdfast_wal_protocol::{
    Entry,
    meta::{ManifestRef, SegmentDescriptor},
};

use crate::{
    error::LogStoreError,
    names::{Attempt, Folder},
    store::LogStore,
};

/// Up to this many bytes are encoded on the calling thread: handing them to another one would take
/// longer.
const INLINE_ENCODING_BYTES_MAX: usize = 64 << 10;

/// A running upload of a segment. If it is dropped, its objects stay until they are cleaned up;
/// [`Upload::discard`] deletes them at once.
#[derive(Debug)]
pub struct Upload {
    store: LogStore,
    folder: Folder,
    segment: ObjectHead,
    parts: Vec<ManifestPart>,
    waiting: Vec<Entry>,
    waiting_bytes: usize,
    next: Lsn,
}

impl LogStore {
    /// Starts to upload a segment that ended at `end`.
    #[must_use]
    pub fn upload(
        &self,
        log: ChannelId,
        segment: LogSegment,
        descriptor: &SegmentDescriptor,
        end: Lsn,
        attempt: Attempt,
    ) -> Upload {
        Upload {
            folder: Folder::new(self.cluster, log, segment, attempt),
            store: self.clone(),
            segment: ObjectHead {
                log,
                segment,
                epoch: descriptor.epoch,
                first: descriptor.first,
                last: end,
            },
            parts: Vec::new(),
            waiting: Vec::new(),
            waiting_bytes: 0,
            next: descriptor.first,
        }
    }
}

impl Upload {
    /// The next entry that is needed.
    #[must_use]
    pub fn next(&self) -> Lsn {
        self.next
    }

    /// Whether the upload has all entries.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.next > self.segment.last
    }

    /// Adds the next entries, and ignores those beyond the segment's end. Writes an object whenever
    /// there are enough.
    ///
    /// # Errors
    /// [`LogStoreError`]. The attempt has then failed permanently.
    pub async fn push(&mut self, entries: Vec<Entry>) -> Result<(), LogStoreError> {
        let last = self.segment.last;
        for entry in entries.into_iter().filter(|entry| entry.lsn <= last) {
            self.next = entry.lsn.next();
            self.waiting_bytes += entry.payload.len();
            self.waiting.push(entry);
            if self.waiting_bytes >= self.store.options.object_bytes {
                self.write().await?;
            }
        }
        Ok(())
    }

    async fn write(&mut self) -> Result<(), LogStoreError> {
        let entries = std::mem::take(&mut self.waiting);
        let bytes = std::mem::take(&mut self.waiting_bytes);
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return Ok(());
        };
        let head = ObjectHead {
            first: first.lsn,
            last: last.lsn,
            ..self.segment
        };
        let key = self.folder.part(self.parts.len());
        let block_bytes = self.store.options.block_bytes;
        let bytes = if bytes < INLINE_ENCODING_BYTES_MAX {
            encode(&head, &entries, block_bytes)?
        } else {
            let encoding =
                tokio::task::spawn_blocking(move || encode(&head, &entries, block_bytes));
            let encoded = encoding.await;
            encoded.map_err(|e| crate::stored::damaged(&key, e.to_string()))??
        };
        let wanted = Footer::read(
            &head,
            bytes.len() as u64,
            &bytes[bytes.len() - FOOTER_LEN..],
        )?;
        self.store.put(&key, Bytes::from(bytes)).await?;
        let (found, len) = self.store.footer(&key, &head).await?;
        if found != wanted {
            let problem = "it reads back differently from what was written";
            return Err(crate::stored::damaged(&key, problem));
        }
        self.parts.push(ManifestPart {
            first: head.first,
            last: head.last,
            bytes: len,
            digest: found.digest,
        });
        Ok(())
    }

    /// Writes the remaining entries and the log manifest. Returns the reference that the metadata
    /// should record.
    ///
    /// # Errors
    /// [`LogStoreError::NotWhole`] if entries are missing, or another [`LogStoreError`].
    pub async fn finish(&mut self) -> Result<ManifestRef, LogStoreError> {
        self.write().await?;
        let manifest = LogManifest::new(self.segment, self.parts.clone())?;
        let bytes = Bytes::from(manifest.encode());
        let key = self.folder.manifest();
        self.store.put(&key, bytes.clone()).await?;
        if self.store.get(&key).await? != bytes {
            let problem = "it reads back differently from what was written";
            return Err(crate::stored::damaged(&key, problem));
        }
        Ok(ManifestRef {
            bytes: bytes.len() as u64,
            checksum: crc32c::crc32c(&bytes),
            key: key.into(),
        })
    }

    /// Deletes all objects that this attempt wrote. The caller must be sure that the metadata does
    /// not refer to them, and never will.
    ///
    /// # Errors
    /// [`LogStoreError::Unavailable`]. Some objects are then left until they are cleaned up.
    pub async fn discard(self) -> Result<(), LogStoreError> {
        self.store.delete(&self.folder.manifest()).await?;
        for number in 0..=self.parts.len() {
            self.store.delete(&self.folder.part(number)).await?;
        }
        Ok(())
    }
}
