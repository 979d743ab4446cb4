//! Follows a seeding at format level 3, which begins no timeline.

use holdfast_types::Failure;

use super::{Forks, Session};

impl Session<'_> {
    /// Deletes the records after these forks, for a site that has stayed in its timeline.
    pub(in crate::second_bucket) async fn truncate_archives(
        &self,
        forks: &Forks,
    ) -> Result<(), Failure> {
        for (channel, fork) in forks {
            self.history
                .archive(*channel)
                .await?
                .truncate(*fork)
                .await?;
        }
        Ok(())
    }
}
