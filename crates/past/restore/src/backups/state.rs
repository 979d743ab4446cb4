//! The state of all collections at one timestamp, without stopping anything.
//!
//! First every channel reports its position, so that the timestamp is after every write that was
//! acknowledged before the task began. It is chosen while no definition is being changed. Then the
//! owners of the shards export them as they were at that timestamp, whatever is written meanwhile.

use std::collections::BTreeSet;

use holdfast_backup::LeftOut;
use holdfast_node_api::read::Guarantee;
use holdfast_proto::backup::{BackupScope, NewBackup};
use holdfast_types::{Code, Failure};

use super::Backups;
use crate::{
    STORE_WAIT,
    exports::{PinnedState, Selection, select, whole},
};

/// How many times a new timestamp is chosen because a collection was dropped or truncated
/// meanwhile.
const TRIES_MAX: usize = 10;

impl Backups {
    /// The present state of what a backup is to contain, and the damaged collections that it lacks.
    ///
    /// # Errors
    /// `DatabaseNotFound`, `CollectionNotFound`; or a node or a store is unreachable.
    pub(crate) async fn state_now(
        &self,
        new: &NewBackup,
    ) -> Result<(PinnedState, Vec<LeftOut>), Failure> {
        let (logins, users) = self.users_now(new.with_users).await?;
        let (mut pinned, left_out) = self.intact_state(&new.scopes).await?;
        pinned.state.logins = logins;
        pinned.state.users = users;
        Ok((pinned, left_out))
    }

    /// The present state of some collections, or of all, without users.
    pub(super) async fn present_state(
        &self,
        scopes: &[BackupScope],
    ) -> Result<PinnedState, Failure> {
        whole(self.intact_state(scopes).await?)
    }

    async fn intact_state(
        &self,
        scopes: &[BackupScope],
    ) -> Result<(PinnedState, Vec<LeftOut>), Failure> {
        let mut tries = 0;
        loop {
            tries += 1;
            let exporting = Box::pin(self.try_state(scopes));
            match self.store.unless_down(STORE_WAIT, exporting).await {
                Err(failure)
                    if tries < TRIES_MAX
                        && matches!(
                            failure.code,
                            Code::Conflict | Code::CollectionNotFound | Code::SnapshotTooOld
                        )
                        && self.has_all(scopes) =>
                {
                    tracing::info!(error = %failure, "choosing a later timestamp for a backup");
                }
                state => return state,
            }
        }
    }

    fn has_all(&self, scopes: &[BackupScope]) -> bool {
        select(&self.catalog.snapshot(), scopes).is_ok()
    }

    async fn try_state(
        &self,
        scopes: &[BackupScope],
    ) -> Result<(PinnedState, Vec<LeftOut>), Failure> {
        self.wait_for_other_homes(scopes).await?;
        let (snapshot, ts) = self.exports.present().await?;
        self.exports
            .export_intact(select(&snapshot, scopes)?, ts, &*self.scrub)
            .await
    }

    /// Waits for the writes to these collections that other sites have acknowledged. Their timestamps
    /// may be ahead of the clock here.
    async fn wait_for_other_homes(&self, scopes: &[BackupScope]) -> Result<(), Failure> {
        let streams = &self.streams;
        let snapshot = self.catalog.snapshot();
        let Selection { collections, .. } = select(&snapshot, scopes)?;
        let mut asked = BTreeSet::new();
        for meta in collections {
            // One read is enough for all collections on the same channels.
            if !snapshot.is_home_of(&meta) && asked.insert(meta.shards.clone()) {
                let point = streams.read_point(meta.id.into(), Guarantee::Strong).await;
                point.map_err(|f| f.within(format_args!("collection {}", meta.name)))?;
            }
        }
        Ok(())
    }
}
