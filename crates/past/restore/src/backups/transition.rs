//! The job that moves the objects of old backups to a cheaper storage class.

use std::sync::Arc;

use holdfast_backup::Progress;
use holdfast_jobs::Claim;
use holdfast_meta::{Transition, Work};
use holdfast_types::Failure;

use super::Backups;
use crate::{backups::save_progress, locations::may_block};

impl Backups {
    /// Moves the objects of old backups to a cheaper storage class. A retry starts over, and skips
    /// the objects that were already moved.
    pub(crate) async fn run_transition(
        &self,
        transition: &Transition,
        claim: &Claim,
    ) -> Result<(), Failure> {
        let locations = Arc::clone(&self.locations);
        let it = transition.clone();
        let class =
            may_block(move || locations.storage_class(&it.location, &it.storage_class)).await?;
        let location = self.open_location(&transition.location).await?;
        let progress = Progress::new(None);
        let moved = tokio::select! {
            moved = location.transition(&*class, transition.before_ms, &progress) => moved?,
            lost = save_progress(claim, &progress) => return Err(lost),
        };
        let saving = claim.save(|job| {
            if let Work::Transition(transition) = &mut job.work {
                transition.moved = moved;
            }
        });
        saving.await.map(drop)
    }
}
