//! Compares a second bucket that has no labels: an earlier release has written it, or it has lost
//! them together with its catalog. A bucket that passes gets a label.

use bytes::Bytes;
use futures::TryStreamExt;
use holdfast_meta::Range;
use holdfast_types::{ChannelId, Code, Coded, Failure, Lsn};

use super::{Contents, Session, has_later};
use crate::{archive::Archive, mirror::Position};

impl Session<'_> {
    pub(super) fn has_later_revision(&self, bucket: &Contents<'_>, present: &Range) -> bool {
        let ours = Position {
            timeline: self.mirror_timeline,
            revision: present.revision,
        };
        bucket.catalog.is_some_and(|(position, timeline)| {
            position > ours || timeline.number > self.timeline.number
        })
    }

    /// Compares the record at `last`, which is the bucket's last one, in both archives.
    pub(super) async fn compare_record(
        &self,
        bucket: &Contents<'_>,
        channel: ChannelId,
        [ours, theirs]: [&Archive; 2],
        last: Lsn,
    ) -> Result<Option<String>, Failure> {
        let payloads = payload(ours, last).await?.zip(payload(theirs, last).await?);
        let is_same = match (payloads, bucket.catalog) {
            (Some((ours, theirs)), _) => ours == theirs,
            // Idle channels have no record left, so the verdict of the earlier release stands.
            (None, Some((_, timeline))) => {
                let number = timeline.number;
                let marker = format!("second-bucket.diverged/{number}.{channel}.{last}");
                !self.second.has_named(&marker).await?
            }
            (None, None) => {
                return Ok(Some(format!(
                    "it has lost its schemas and its label, and its records of channel {channel} can't be compared \
                     with those of this server"
                )));
            }
        };
        Ok((!is_same).then(|| has_later(&format!("records of channel {channel}"))))
    }
}

/// The bytes of a record; `None` if it is deleted or damaged.
async fn payload(archive: &Archive, lsn: Lsn) -> Result<Option<Bytes>, Failure> {
    match archive.read(lsn).try_next().await {
        Err(error) if matches!(error.code(), Code::Corrupt | Code::SnapshotTooOld) => Ok(None),
        read => Ok(read?.into_iter().flatten().next().map(|it| it.payload)),
    }
}
