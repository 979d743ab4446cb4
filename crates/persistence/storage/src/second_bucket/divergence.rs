//! Notices that a server has gone back to an older state without a bootstrap, as after the restore of
//! a volume snapshot. The second bucket then has the only copy of the later records, and the server gives
//! their positions to other records.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::TryStreamExt;
use holdfast_types::{ChannelId, Code, Coded, Failure, Lsn};
use tokio::time::{sleep, timeout};

use super::{Session, claim};
use crate::archive::{Archive, ArchivedRecord};

/// How long the owner of a channel may take to answer, or to archive a record.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// What the server knows about the last record of the second bucket.
enum Comparison {
    /// The server and the second bucket have the same record at that position.
    Same,
    /// The server's log ends earlier, or has another record at that position.
    Diverged,
    /// The record can't be compared: it is missing or damaged at the server or in the second bucket.
    Unknown,
}

impl Session<'_> {
    /// Fails if the second bucket's archive of a channel, which ends at `last`, is not a prefix of
    /// the server's log.
    pub(super) async fn check_not_diverged(
        &self,
        channel: ChannelId,
        last: Lsn,
    ) -> Result<(), Failure> {
        // The server deletes its record after the recovery window, so a marker keeps the result.
        let marker = format!(
            "second-bucket.diverged/{}.{channel}.{last}",
            self.timeline.number
        );
        match self.compare_record(channel, last).await? {
            Comparison::Same => return Ok(()),
            _ if self.second.has_named(&marker).await? => {}
            Comparison::Unknown => return Ok(()),
            Comparison::Diverged => self.second.put_named(&marker, Bytes::new()).await?,
        }
        Err(claim::has_more(&format!("records of channel {channel}")))
    }

    async fn compare_record(&self, channel: ChannelId, lsn: Lsn) -> Result<Comparison, Failure> {
        let archive = |store| Archive::new(Arc::clone(store), self.timeline, channel);
        let first = archive(self.parts.manifests.store());
        let ours = if first.list().await?.last() >= lsn {
            read_payload(&first, lsn).await?
        } else {
            // The first store may have been wiped, so only the log can tell.
            let asking = timeout(ANSWER_MAX, self.parts.server.last_record(channel));
            let silent = |_| {
                Failure::new(
                    Code::Unavailable,
                    format!("the owner of channel {channel} does not answer"),
                )
            };
            if asking.await.map_err(silent)?? < lsn {
                return Ok(Comparison::Diverged);
            }
            let read = || {
                timeout(
                    ANSWER_MAX,
                    self.parts
                        .server
                        .archived_records(channel, first.clone(), lsn),
                )
            };
            let mut records = read().await.map_err(silent)?;
            // Either the record is about to be archived, or the log has trimmed it and it never will be.
            if records.as_ref().is_ok_and(Vec::is_empty) {
                sleep(ANSWER_MAX).await;
                records = read().await.map_err(silent)?;
            }
            first_payload(records)?
        };
        Ok(
            match ours.zip(read_payload(&archive(&self.second), lsn).await?) {
                Some((ours, theirs)) if ours == theirs => Comparison::Same,
                Some(_) => Comparison::Diverged,
                None => Comparison::Unknown,
            },
        )
    }
}

async fn read_payload(archive: &Archive, lsn: Lsn) -> Result<Option<Bytes>, Failure> {
    let read = archive.read(lsn).try_next().await;
    first_payload(
        read.map(Option::unwrap_or_default)
            .map_err(|error| error.to_failure()),
    )
}

/// The bytes of the first record that was read. `None` if that record is deleted or damaged.
fn first_payload(read: Result<Vec<ArchivedRecord>, Failure>) -> Result<Option<Bytes>, Failure> {
    match read {
        Err(failure) if matches!(failure.code, Code::Corrupt | Code::SnapshotTooOld) => Ok(None),
        read => Ok(read?.into_iter().next().map(|record| record.payload)),
    }
}
