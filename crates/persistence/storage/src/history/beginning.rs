//! Remembers in the metadata where the history begins. Without that, a history that was lost with its
//! store could not be told from one that has just begun.

use holdfast_meta::{Txn, envelope};
use holdfast_types::Timestamp;

use super::History;
use crate::manifests::LoadError;

/// Key of the timeline and the timestamp of the oldest base, each as 8 bytes, little-endian.
const BEGINNING: &str = "coordinator/window-begins";

impl History {
    /// Returns where the history should begin if it has lost moments at or after `wanted`, or
    /// `None` if it has not.
    ///
    /// # Errors
    /// A store is unreachable.
    pub async fn lost_since(&self, wanted: Timestamp) -> Result<Option<Timestamp>, LoadError> {
        // The listing comes first, because a trim forgets the beginning before it deletes anything.
        let oldest = self
            .list()
            .await?
            .oldest_base()
            .map_or(Timestamp::MAX, |base| base.ts);
        Ok(self
            .noted_beginning()
            .await?
            .map(|noted| noted.max(wanted))
            .filter(|due| *due < oldest))
    }

    /// Remembers the oldest base, unless that would hide the loss of moments from `wanted` on.
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn note_beginning(
        &self,
        oldest: Timestamp,
        wanted: Timestamp,
    ) -> Result<(), LoadError> {
        let is_due = self
            .noted_beginning()
            .await?
            .is_none_or(|noted| noted != oldest && oldest <= noted.max(wanted));
        if !is_due {
            return Ok(());
        }
        let value = [self.timeline().await?.number, oldest.0]
            .map(u64::to_le_bytes)
            .concat();
        self.commit(Txn::new().put(BEGINNING, envelope::seal(BEGINNING, &value)))
            .await
    }

    /// Forgets the beginning, before moments of the window are given up on purpose.
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn forget_beginning(&self) -> Result<(), LoadError> {
        self.commit(Txn::new().delete(BEGINNING)).await
    }

    async fn noted_beginning(&self) -> Result<Option<Timestamp>, LoadError> {
        let Some(stored) = self.manifests.meta().get(BEGINNING).await? else {
            return Ok(None);
        };
        let payload = envelope::open(BEGINNING, &stored.value)?;
        let of_this_timeline = payload.strip_prefix(&self.timeline().await?.number.to_le_bytes());
        Ok(of_this_timeline
            .and_then(|ts| ts.try_into().ok())
            .map(|ts| Timestamp(u64::from_le_bytes(ts))))
    }
}
