//! Reads log segments from object storage.

use bytes::Bytes;
use holdfast_journal::{
    manifest::LogManifest,
    object::{FOOTER_LEN, Footer, ObjectHead, ObjectIndex},
};
use holdfast_types::{ChannelId, Lsn};
use holdfast_wal_protocol::{Entry, meta::ManifestRef};

use crate::{error::LogStoreError, names::Folder, store::LogStore};

pub(crate) fn damaged(key: &str, problem: impl Into<String>) -> LogStoreError {
    LogStoreError::Damaged {
        key: key.to_owned(),
        problem: problem.into(),
    }
}

/// A log segment in object storage.
#[derive(Debug)]
pub struct StoredSegment {
    store: LogStore,
    folder: Folder,
    manifest: LogManifest,
    /// The object that was read last, with its index.
    open: Option<(usize, ObjectIndex)>,
}

impl LogStore {
    /// Opens the segment whose log manifest the metadata refers to.
    ///
    /// # Errors
    /// [`LogStoreError`].
    pub async fn open_segment(
        &self,
        log: ChannelId,
        named: &ManifestRef,
    ) -> Result<StoredSegment, LogStoreError> {
        let key = &*named.key;
        let folder = Folder::of(self.cluster, key).filter(|f| f.log == log && f.manifest() == key);
        let folder =
            folder.ok_or_else(|| damaged(key, "its name is not that of a log manifest"))?;
        let bytes = self.read_named(named).await?;
        let manifest = LogManifest::decode(&bytes).map_err(|problem| damaged(key, problem))?;
        if (manifest.segment().log, manifest.segment().segment) != (log, folder.segment) {
            return Err(damaged(key, "it belongs to another segment"));
        }
        Ok(StoredSegment {
            store: self.clone(),
            folder,
            manifest,
            open: None,
        })
    }

    /// Reads an object that the metadata refers to, and verifies it against the reference.
    ///
    /// # Errors
    /// [`LogStoreError`].
    pub async fn read_named(&self, named: &ManifestRef) -> Result<Bytes, LogStoreError> {
        let bytes = self.get(&named.key).await?;
        if bytes.len() as u64 != named.bytes || crc32c::crc32c(&bytes) != named.checksum {
            return Err(damaged(
                &named.key,
                "it differs from the object that the metadata refers to",
            ));
        }
        Ok(bytes)
    }

    /// The footer and the length of an object.
    pub(crate) async fn footer(
        &self,
        key: &str,
        head: &ObjectHead,
    ) -> Result<(Footer, u64), LogStoreError> {
        let len = self.len(key).await?;
        let Some(at) = len.checked_sub(FOOTER_LEN as u64) else {
            return Err(damaged(key, "cut short"));
        };
        let bytes = self.get_range(key, at..len).await?;
        let footer = Footer::read(head, len, &bytes).map_err(|e| damaged(key, e.problem))?;
        Ok((footer, len))
    }
}

impl StoredSegment {
    /// Total size of the segment's objects, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.manifest.bytes()
    }

    /// Whether this is the segment that `named` refers to.
    #[must_use]
    pub fn is_named_by(&self, named: &ManifestRef) -> bool {
        *named.key == self.folder.manifest()
    }

    /// LSN of the segment's last entry.
    #[must_use]
    pub fn last(&self) -> Lsn {
        self.manifest.segment().last
    }

    /// Reads some entries, beginning with `from`. Returns none if `from` is not in this segment.
    ///
    /// # Errors
    /// [`LogStoreError`].
    pub async fn read(&mut self, from: Lsn) -> Result<Vec<Entry>, LogStoreError> {
        let Some((number, head)) = self.manifest.find(from) else {
            return Ok(Vec::new());
        };
        let key = self.folder.part(number);
        let wrong = |e: holdfast_journal::object::ObjectError| damaged(&key, e.problem);
        if self.open.as_ref().is_none_or(|(open, _)| *open != number) {
            let (footer, len) = self.store.footer(&key, &head).await?;
            let part = &self.manifest.parts()[number];
            if len != part.bytes || footer.digest != part.digest {
                return Err(damaged(
                    &key,
                    "it differs from the object that the log manifest refers to",
                ));
            }
            let index = self.store.get_range(&key, footer.index.clone()).await?;
            self.open = Some((number, footer.index(&index).map_err(wrong)?));
        }
        let Some((_, index)) = &self.open else {
            return Ok(Vec::new());
        };
        let Some(block) = index.find(from) else {
            return Ok(Vec::new());
        };
        let range = index.blocks[block].range.clone();
        let bytes = self.store.get_range(&key, range).await?;
        let mut entries = index.entries(block, &bytes).map_err(wrong)?;
        entries.retain(|entry| entry.lsn >= from);
        if let Some(bad) = entries.iter().find(|e| !e.is_intact(head.log)) {
            return Err(damaged(&key, format!("entry {} is not intact", bad.lsn)));
        }
        Ok(entries)
    }
}
