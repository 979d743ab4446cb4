//! Lists of old segments, which have no keys of their own in the metadata store.

use holdfast_types::ChannelId;
use holdfast_wal_protocol::{
    messages::ProcessId,
    meta::{ManifestRef, SegmentListRef},
    segment_list::SegmentList,
};

use crate::{error::LogStoreError, names, store::LogStore, stored::damaged};

impl LogStore {
    /// Writes a segment list that may only replace the list `before`. Each attempt of a writer must
    /// have its own number. Returns the reference to record in the metadata, or `None` if the list
    /// is empty.
    ///
    /// # Errors
    /// [`LogStoreError`].
    pub async fn put_list(
        &self,
        log: ChannelId,
        list: &SegmentList,
        before: Option<&ManifestRef>,
        (writer, attempt): (&ProcessId, u64),
    ) -> Result<Option<SegmentListRef>, LogStoreError> {
        let key = names::list(self.cluster, log, before, writer, attempt);
        let bytes = list.encode(log, &key);
        let named = ManifestRef {
            bytes: bytes.len() as u64,
            checksum: crc32c::crc32c(&bytes),
            key: key.as_str().into(),
        };
        let Some(list_ref) = list.reference(named) else {
            return Ok(None);
        };
        self.put(&key, bytes.clone()).await?;
        if self.get(&key).await? != bytes {
            return Err(damaged(
                &key,
                "it reads back differently from what was written",
            ));
        }
        Ok(Some(list_ref))
    }

    /// Reads the list that the metadata refers to.
    ///
    /// # Errors
    /// [`LogStoreError`].
    pub async fn read_list(
        &self,
        log: ChannelId,
        named: &ManifestRef,
    ) -> Result<SegmentList, LogStoreError> {
        let bytes = self.read_named(named).await?;
        SegmentList::decode(log, &named.key, &bytes).map_err(|bad| damaged(&bad.key, bad.problem))
    }
}
