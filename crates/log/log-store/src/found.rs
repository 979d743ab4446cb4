//! Finds uploaded segments by listing their objects, for use when the metadata is lost.

use std::collections::BTreeMap;

use holdfast_journal::manifest::LogManifest;
use holdfast_types::{ChannelId, LogSegment};
use holdfast_wal_protocol::{bootstrap::UploadedSegment, meta::ManifestRef};

use crate::{error::LogStoreError, names::Attempt, store::LogStore};

impl LogStore {
    /// All segments that were uploaded completely. A log manifest is written last, so an upload
    /// without one, or with a damaged one, is skipped.
    ///
    /// # Errors
    /// [`LogStoreError::Unavailable`].
    pub async fn find_segments(
        &self,
    ) -> Result<BTreeMap<ChannelId, BTreeMap<LogSegment, UploadedSegment>>, LogStoreError> {
        let mut found: BTreeMap<ChannelId, BTreeMap<LogSegment, UploadedSegment>> = BTreeMap::new();
        for (folder, names) in self.list().await?.folders {
            let key = folder.manifest();
            if !names.contains(&key) {
                continue;
            }
            let bytes = match self.get(&key).await {
                Ok(bytes) => bytes,
                Err(LogStoreError::Missing { .. }) => continue,
                Err(other) => return Err(other),
            };
            let Ok(manifest) = LogManifest::decode(&bytes) else {
                tracing::warn!(key, "a log manifest is damaged: its upload is passed over");
                continue;
            };
            let segment = manifest.segment();
            let uploaded = UploadedSegment {
                epoch: segment.epoch,
                first: segment.first,
                last: segment.last,
                manifest: ManifestRef {
                    bytes: bytes.len() as u64,
                    checksum: crc32c::crc32c(&bytes),
                    key: key.into(),
                },
                is_rebuilt: folder.path.ends_with(&format!("/{}/", Attempt::REBUILT)),
            };
            let of_log = found.entry(segment.log).or_default();
            of_log.insert(segment.segment, uploaded);
        }
        Ok(found)
    }
}
