//! Removes the unpublished collections that failed or interrupted restores and branches have left.
//!
//! Whoever holds `restore_lock`, and `branch_lock` for writing, knows that every unpublished collection
//! is such an orphan.

use holdfast_jobs::Claim;
use holdfast_types::Failure;

use super::Backups;

impl Backups {
    /// Cleans up after failed or interrupted restores, including test restores.
    pub async fn remove_remains(&self) {
        let _one_at_a_time = self.restore_lock.lock().await;
        let unfinished = self.give_up_unfinished().await;
        let test_restores = if self.maintains_first_group() {
            self.drop_test_database().await
        } else {
            Ok(())
        };
        if let Err(error) = unfinished.and(test_restores) {
            tracing::warn!(%error, "the data of an unfinished restore could not be removed yet; the next restore tries again");
        }
    }

    /// Cleans up after a failed branch. If a restore is running, the clean-up is left to the next
    /// restore.
    pub(super) async fn remove_remains_of_branch(&self) {
        if let Ok(_one_at_a_time) = self.restore_lock.try_lock()
            && let Err(error) = self.give_up_unfinished().await
        {
            tracing::warn!(%error, "an unfinished branch could not be removed yet; the next restore tries again");
        }
    }

    pub(super) async fn give_up_unfinished(&self) -> Result<(), Failure> {
        let _no_branches = self.branch_lock.write().await;
        let catalog = &self.catalog;
        let target = self.restore_target();
        if self.maintains_first_group() {
            catalog.finish_renaming().await?;
        }
        for id in catalog.unfinished_restores().await? {
            if catalog.snapshot().maintains_id(id) && target.give_up(id).await? {
                tracing::info!(collection = %id, "the data of an unfinished restore was removed");
            }
        }
        Ok(())
    }

    /// Waits until the restores and the branches that are under way have ended.
    pub(crate) async fn wait_for_restores(&self, claim: &Claim) {
        drop(claim.lock(&self.restore_lock).await);
        drop(self.branch_lock.write().await);
    }

    /// Whether this site maintains the first replication group, and so does the work that concerns
    /// no single database.
    fn maintains_first_group(&self) -> bool {
        let snapshot = self.catalog.snapshot();
        (snapshot.topology()).is_none_or(|topology| topology.is_maintained(&topology.groups[0]))
    }
}
