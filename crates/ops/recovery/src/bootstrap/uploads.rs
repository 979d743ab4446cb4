//! Reads the uploaded segments of a log whose end is lost.
//!
//! They may be all that is left, and come from a copy of the bucket that was made while they were
//! written and deleted. So each is verified, and its records show how far the log reaches.

use holdfast_history::LogContents;
use holdfast_log_store::{LogStore, LogStoreError};
use holdfast_storage::mirror::bootstrap::Recovered;
use holdfast_types::ChannelId;
use holdfast_wal_protocol::bootstrap::UploadedSegment;

/// Reads a segment. `None` if one of its objects is missing or damaged.
pub(super) async fn read(
    objects: &LogStore,
    log: ChannelId,
    segment: &UploadedSegment,
    recovered: &Recovered,
) -> Result<Option<LogContents>, LogStoreError> {
    let catalog = recovered.catalog();
    let reading = async {
        let mut stored = objects.open_segment(log, &segment.manifest).await?;
        let mut contents = LogContents::default();
        let mut next = segment.first;
        loop {
            let entries = stored.read(next).await?;
            if entries.is_empty() {
                return Ok::<_, LogStoreError>(contents);
            }
            for entry in entries {
                next = entry.lsn.next();
                contents.note(entry.lsn, entry.payload, &catalog, recovered);
            }
        }
    };
    match reading.await {
        Ok(contents) => Ok(Some(contents)),
        Err(LogStoreError::Missing { .. } | LogStoreError::Damaged { .. }) => Ok(None),
        Err(other) => Err(other),
    }
}
