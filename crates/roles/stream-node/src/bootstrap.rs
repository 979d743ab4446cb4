//! What the metadata store keeps about a channel, bootstrapped from its log after the store was lost.

use bytes::Bytes;
use holdfast_meta::{claim_value, envelope, keys};
use holdfast_types::{ChannelId, Epoch, Failure, Lsn, Timestamp};

use crate::checkpoint::CheckpointPosition;

/// A channel whose metadata were lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostChannel {
    /// The channel.
    pub id: ChannelId,
    /// The highest epoch that anybody may have used.
    pub epoch: Epoch,
    /// The position before the first record that is left in the log. Records are only removed once
    /// nothing needs them.
    pub before: Lsn,
    /// A timestamp up to which log and manifests have all records. A standby site reads at it without
    /// asking its primary, so it must not come from the clock.
    pub closed: Timestamp,
    /// Writes and reads may have been answered up to this timestamp, or up to `closed`.
    pub now: Timestamp,
}

impl LostChannel {
    /// Keys and values from which the next owner starts. It replays all that is left of the log.
    ///
    /// # Errors
    /// The epoch can't be stored.
    pub fn keys(self) -> Result<Vec<(String, Bytes)>, Failure> {
        let Self {
            id,
            epoch,
            before,
            closed,
            now,
        } = self;
        let claim = keys::channel_epoch(id);
        let checkpoint = keys::channel_checkpoint(id);
        let ceiling = keys::channel_ceiling(id);
        let position = CheckpointPosition {
            lsn: before,
            ts: closed,
        };
        // A channel that was never opened has no epoch yet.
        let claimed = claim_value(&claim, epoch.max(Epoch(1)), "bootstrap")?;
        let replayed = envelope::seal(&checkpoint, &position.to_bytes());
        let read = envelope::seal(&ceiling, &now.max(closed).0.to_le_bytes());
        Ok(vec![
            (claim, claimed),
            (checkpoint, replayed),
            (ceiling, read),
        ])
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_meta::{MemoryStore, MetaStore, Txn};

    use super::*;
    use crate::{checkpoint::Checkpoint, claim::Claim, watermark::Watermark};

    #[tokio::test]
    async fn the_next_owner_starts_from_what_was_made_again() {
        let lost = LostChannel {
            id: ChannelId(3),
            epoch: Epoch(7),
            before: Lsn(40),
            closed: Timestamp(500),
            now: Timestamp(900),
        };
        let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
        for (key, value) in lost.keys().unwrap() {
            meta.txn(Txn::new().put(key, value))
                .await
                .map(drop)
                .unwrap();
        }
        let (claim, _) = Claim::take(&meta, lost.id, "test").await.unwrap();
        assert_eq!(claim.epoch(), Epoch(8));
        let checkpoint = Checkpoint::open(claim.clone()).await.unwrap();
        let stored = checkpoint.stored().await;
        assert_eq!((stored.lsn, stored.ts), (lost.before, lost.closed));
        let watermark = Watermark::open(claim).await.unwrap();
        assert_eq!(watermark.ceiling(), lost.now);
    }
}
