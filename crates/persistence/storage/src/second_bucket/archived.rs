//! Which records the second bucket has received, so that a loss of its archive can be noticed.
//!
//! Records that are not flushed leave no trace outside `archive/`. Without a note elsewhere, a bucket
//! that has lost this folder would look like that of a server which nobody has written to.

use bytes::Bytes;
use holdfast_types::{ChannelId, Failure, Lsn};

use super::Session;
use crate::{StorageError, Store};

/// The name of the note that a channel's archive has records.
fn note_of(channel: ChannelId) -> String {
    format!("second-bucket.archive-{channel}")
}

/// Whether a second bucket has received records of a channel.
pub(crate) async fn had_archive(store: &Store, channel: ChannelId) -> Result<bool, StorageError> {
    store.has_named(&note_of(channel)).await
}

impl Session<'_> {
    /// Notes where a channel's archive ends when the bucket is opened.
    pub(super) async fn note_opened(&self, channel: ChannelId, last: Lsn) -> Result<(), Failure> {
        self.parts.progress.set_copied(channel, Lsn(0));
        if last > Lsn(0) {
            return self.note_copied(channel, last).await;
        }
        // A failover may have taken all records of the channel back.
        if had_archive(&self.second, channel).await?
            && self.parts.server.last_record(channel).await? == Lsn(0)
        {
            self.second.delete_named(&note_of(channel)).await?;
        }
        Ok(())
    }

    /// Notes that the bucket has a channel's records up to `last`.
    pub(super) async fn note_copied(&self, channel: ChannelId, last: Lsn) -> Result<(), Failure> {
        let progress = &self.parts.progress;
        let is_first = progress.copied().get(&channel) <= Some(&Lsn(0));
        if is_first && !had_archive(&self.second, channel).await? {
            let text = Bytes::from_static(b"The archive of this channel has records.\n");
            self.second.put_named(&note_of(channel), text).await?;
        }
        progress.set_copied(channel, last);
        Ok(())
    }
}
