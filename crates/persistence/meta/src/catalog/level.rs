//! Raises the format level of the store.

use bytes::Bytes;
use holdfast_types::{Code, Failure};

use super::Catalog;
use crate::{
    Expect, FormatLevel, MetaError, Txn,
    format_level::{cluster_id_in, defers_erasure},
    keys,
};

impl Catalog {
    /// Raises the store to a level, together with `txn`, whose conditions say that no older
    /// process is a member. Returns false when a condition failed, and true also when the store has
    /// that level already.
    ///
    /// A process of level 1 may run without being a member: it is still starting, or was cut off.
    /// Such processes exit when the key of the timeline is written, so it is written again with its
    /// value.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn raise_format_level(&self, to: FormatLevel, txn: Txn) -> Result<bool, Failure> {
        let _ddl = self.take_turn(&self.ddl).await?;
        let stored = self.store.get(keys::FORMAT_LEVEL).await?;
        let value = stored.as_ref().map(|stored| &stored.value);
        let level = FormatLevel::decode(value)?;
        if let Some(stored) = stored.as_ref().filter(|_| level >= to) {
            self.wait_for_revision(stored.mod_revision).await?;
            return Ok(true);
        }
        let timeline = self.store.get(keys::TIMELINE).await?;
        let number = timeline.as_ref().map(|timeline| timeline.value.clone());
        let cluster = self.store.get(keys::CLUSTER_ID).await?;
        let mut txn = txn
            .expect_unchanged(keys::FORMAT_LEVEL, stored.as_ref())
            .expect_unchanged(keys::TIMELINE, timeline.as_ref())
            .expect_unchanged(keys::CLUSTER_ID, cluster.as_ref())
            .put(keys::FORMAT_LEVEL, to.encode(defers_erasure(value)?))
            .put(keys::TIMELINE, number.unwrap_or(Bytes::from_static(b"0")));
        if let Some(cluster) = cluster {
            let id = cluster_id_in(&cluster.value);
            let id = id.ok_or_else(|| MetaError::damaged(keys::CLUSTER_ID, "not an identity"))?;
            txn = txn.put(keys::CLUSTER_ID, to.cluster_id_value(id));
        }
        self.commit(txn).await
    }

    /// Makes a new store keep the deadline for erasure of an upgraded one, whose data it takes over.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn stop_deferring_erasure(&self) -> Result<(), Failure> {
        let _ddl = self.take_turn(&self.ddl).await?;
        let snapshot = self.snapshot();
        if snapshot.defaults().defers_erasure {
            let value = snapshot.format_level().encode(false);
            self.commit(Txn::new().put(keys::FORMAT_LEVEL, value))
                .await?;
        }
        Ok(())
    }

    /// Gives the empty store of a new standby site the lower level of its primary.
    ///
    /// # Errors
    /// This release does not write that level, or the store fails.
    pub async fn adopt_format_level(&self, level: FormatLevel) -> Result<(), Failure> {
        if level < FormatLevel::PREVIOUS {
            return Err(Failure::new(
                Code::Unsupported,
                format!(
                    "the primary is at format level {level}, which this release does not write: upgrade the primary first"
                ),
            ));
        }
        let _ddl = self.take_turn(&self.ddl).await?;
        let snapshot = self.snapshot();
        if level < snapshot.format_level() {
            let value = level.encode(snapshot.defaults().defers_erasure);
            let txn = Txn::new().expect(keys::TOPOLOGY, Expect::Absent);
            self.commit(txn.put(keys::FORMAT_LEVEL, value)).await?;
        }
        Ok(())
    }
}
