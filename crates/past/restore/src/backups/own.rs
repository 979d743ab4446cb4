//! Backups in the server's own store.

use holdfast_backup::{Backup, Progress};
use holdfast_jobs::Claim;
use holdfast_proto::backup::NewBackup;
use holdfast_types::Failure;

use super::Backups;
use crate::exports::PinnedState;

impl Backups {
    /// Makes a backup that refers to the store's objects instead of copying them. Also returns a
    /// note if some objects were not verified.
    pub(super) async fn create_own_backup(
        &self,
        new: &NewBackup,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<(Backup, Option<String>), Failure> {
        let made = self.try_own_backup(new, progress, claim).await;
        if made.is_err()
            && let Err(error) = self.own_backups.withdraw_others().await
        {
            tracing::warn!(%error, "a backup that failed could not be withdrawn yet; garbage collection tries again");
        }
        made
    }

    async fn try_own_backup(
        &self,
        new: &NewBackup,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<(Backup, Option<String>), Failure> {
        let mut making = self.own_backups.begin(&new.backup().name).await?;
        progress.enter("reading the state");
        let (
            PinnedState {
                mut state, pins, ..
            },
            mut left_out,
        ) = self.state_now(new).await?;
        progress.enter("verifying");
        let verifier = self.scrub.verifier();
        let place = self.own_backups.place().await?;
        self.leave_out_damaged(&verifier, &mut state, &mut left_out)
            .await?;
        making.begun.left_out = left_out;
        claim.add_to_checkpoint(&[state.ts.0]).await?;
        let made = self.own_backups.complete(making, &state, pins, progress);
        let made = made.await?;
        place.add_copy(&made.name).await;
        Ok((made, verifier.unread()))
    }
}
