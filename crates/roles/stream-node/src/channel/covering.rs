//! Keeps later owners of a channel above the timestamp of an exact read.
//!
//! An owner starts above the [watermark](crate::watermark) and above every record of the log, so either
//! will do. The watermark serves many reads and works while the log's disks are full. A record works
//! while the metadata store is down.

use std::{pin::pin, sync::Arc, time::Duration};

use holdfast_types::{Code, CollectionId, Failure, Timestamp};
use holdfast_wal::record::{EncodedRecord, Record, WriteRecord};
use tokio::time::timeout;

use super::Channel;

/// If the watermark takes longer than this, the log is tried.
const WATERMARK_WAIT: Duration = Duration::from_millis(250);
/// The placeholder collection id of an empty write. No collection has it.
const NO_COLLECTION: CollectionId = CollectionId(0);

impl Channel {
    /// Makes sure that no later owner gives a record the timestamp `ts` or a lower one.
    ///
    /// # Errors
    /// The channel has another owner, or neither the metadata store nor the log takes a write.
    pub(super) async fn cover(self: &Arc<Self>, ts: Timestamp) -> Result<(), Failure> {
        let now_ms = self.node.components.clock.unix_ms();
        let mut storing = pin!(self.watermark.cover(ts, now_ms));
        match timeout(WATERMARK_WAIT, &mut storing).await {
            Ok(Err(failure)) if failure.code != Code::NotOwner => {
                let logged = self.log_timestamp_above(ts).await;
                logged.map_err(|in_log| in_log.within(failure))
            }
            Ok(stored) => stored,
            Err(_) => match self.log_timestamp_above(ts).await {
                Err(failure) if failure.code != Code::NotOwner => storing.await,
                logged => logged,
            },
        }
    }

    /// Appends a write that changes nothing, with a timestamp above `ts`.
    async fn log_timestamp_above(self: &Arc<Self>, ts: Timestamp) -> Result<(), Failure> {
        self.close_timestamp(ts).await?;
        // Another read may have done this meanwhile.
        if self.state.last_ts() >= ts {
            return Ok(());
        }
        let record = Record::Write(WriteRecord {
            receipt: None,
            dropped_namespace: None,
            ts: Timestamp::ZERO,
            collection: NO_COLLECTION,
            request: None,
            parts: Vec::new(),
        });
        let encoded = EncodedRecord::write(NO_COLLECTION, None, &[]);
        self.append_alone(record, encoded).await.map(drop)
    }
}
