//! Reads the archive of a channel up to a timestamp, and waits for the records that it still lacks.

use std::{sync::Arc, time::Duration};

use futures::{TryStreamExt, stream::BoxStream};
use holdfast_storage::archive::{Archive, ArchiveError, ArchivedRecord};
use holdfast_types::{ChannelId, Code, Coded, Failure, Lsn, Timestamp};
use holdfast_wal::record::Record;

use crate::RestoreService;

/// Polling interval for the end of the archive.
const POLL: Duration = Duration::from_millis(50);
/// How long the archive may stall while records are missing at its end.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The records of a channel from a position on.
pub(super) struct Records {
    archive: Archive,
    channel: ChannelId,
    batches: BoxStream<'static, Result<Vec<ArchivedRecord>, ArchiveError>>,
    next: Lsn,
    /// No record after this one is wanted.
    last: Lsn,
}

impl RestoreService {
    /// The records after `after`, at least up to `until`. From now on, all records of the channel are
    /// later than that.
    pub(super) async fn records(
        &self,
        channel: ChannelId,
        after: Lsn,
        until: Timestamp,
    ) -> Result<Records, Failure> {
        let last = self
            .parts
            .streams
            .point_of_channel(channel, until)
            .await?
            .lsn;
        let era = self.window.history.era().await?;
        let archive = Archive::new(Arc::clone(&self.parts.store), era, channel);
        Ok(Records {
            batches: archive.read(after.next()),
            archive,
            channel,
            next: after.next(),
            last,
        })
    }
}

impl Records {
    /// The next records; `None` after the last.
    ///
    /// # Errors
    /// `Corrupt` for a gap or a damaged file; `Unavailable` if the archive does not catch up.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<ArchivedRecord>>, Failure> {
        let mut waited = Duration::ZERO;
        while self.next <= self.last {
            if let Some(batch) = self.batches.try_next().await? {
                self.next = batch.last().map_or(self.next, |record| record.lsn.next());
                return Ok(Some(batch));
            }
            if waited >= WAIT_MAX {
                return Err(Failure::new(
                    Code::Unavailable,
                    format!(
                        "the archive of channel {} lacks records {} to {}: the object store fails, stream_node.archive_interval is long, or stream_node.archive is off",
                        self.channel, self.next, self.last
                    ),
                ));
            }
            tokio::time::sleep(POLL).await;
            waited += POLL;
            self.batches = self.archive.read(self.next);
        }
        Ok(None)
    }
}

/// Decodes a record. Its rows keep the whole file of the archive in memory.
pub(super) fn decode(archived: &ArchivedRecord) -> Result<Record, Failure> {
    let record = Record::decode(archived.payload.clone());
    record.map_err(|e| (e.to_failure()).within(format_args!("archived record {}", archived.lsn)))
}
