//! Has a worker fold a shard's delete logs into its segments when the logs are many or old, the
//! shard has many changes, or a client compacts it. Only folding shows which segments they concern.
//!
//! The merge loop folds only while the shard has no running merge, because a merge is abandoned if
//! the deletes of its sources are folded meanwhile.

use std::sync::Arc;

use holdfast_node_api::worker::{CompactionJob, JobOutcome};
use holdfast_storage::Manifest;
use holdfast_types::{Code, CollectionId, Failure, Timestamp};

use crate::{CoordinatorService, merge_plans, metrics::Job};

/// A delete log older than `erase_after` divided by this, an hour by default, is folded however
/// small it is. That erases its keys, and makes its rows count as dead.
const LOG_AGE_DIVISOR: u32 = 24;

/// What became of the delete logs of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Folding {
    /// The logs were not folded. If there are too many, merges have to absorb them.
    Skipped,
    /// Some or all logs were folded, so the manifest has changed.
    Done,
    /// Folding failed or has to wait for a merge, and is retried later.
    Postponed,
}

impl CoordinatorService {
    /// Requests folding of the deletes that are too recent for a merge, so that their rows stop
    /// counting against disk quotas.
    pub(crate) fn request_folds(&self, manifests: &[Arc<Manifest>], droppable: Timestamp) {
        for manifest in manifests {
            if manifest
                .delete_logs
                .iter()
                .any(|log| log.max_ts > droppable)
            {
                self.requested_folds.lock().insert(manifest.shard);
                self.merge_work.announce(manifest.shard.collection);
            }
        }
    }

    /// The timestamp up to which the deletes of a collection are folded, however few they are.
    fn fold_before(&self, collection: CollectionId) -> Timestamp {
        let usual = self.options.usual_erase_after();
        let snapshot = self.parts.catalog.snapshot();
        let own = snapshot
            .collection(collection)
            .and_then(|meta| meta.erase_after());
        let age = own.map_or(usual, |own| own.min(usual)) / LOG_AGE_DIVISOR;
        let erased = self.compactions.lock().erased_until(collection);
        self.restore.window.start_of_window(age).max(erased)
    }

    /// Folds the delete logs of a manifest, if they need it. Rows that were deleted up to `droppable`
    /// may be dropped.
    pub(crate) async fn fold_delete_logs(
        &self,
        manifest: &Manifest,
        droppable: Timestamp,
    ) -> Folding {
        let shard = manifest.shard;
        let clock = &self.parts.clock;
        let old = self.fold_before(shard.collection);
        let churn = merge_plans::churn(manifest, droppable);
        if let Some(last) = churn {
            let mut all = self.churn.lock();
            let known = all.entry(shard.collection).or_insert(last);
            *known = last.max(*known);
        }
        let is_merging = self.compactions.lock().is_merging(shard);
        let is_changing =
            churn.is_some() || merge_plans::updates::are_many_in_logs(manifest, droppable);
        // Churn alone does not hold up small merges while a large one runs.
        let is_due = merge_plans::needs_folding(manifest, old) || (is_changing && !is_merging);
        let is_requested = !is_merging
            && self.requested_folds.lock().remove(&shard)
            && !manifest.delete_logs.is_empty();
        if !(is_due || is_requested) {
            return Folding::Skipped;
        }
        if is_merging {
            return Folding::Postponed;
        }
        let must_wait = self
            .fold_failures
            .lock()
            .must_wait(shard, clock.monotonic());
        if !must_wait {
            let job = CompactionJob {
                shard,
                sources: Vec::new(),
                drop_deleted_before: Timestamp::ZERO,
                expired_before: None,
                parts: 1,
                retires_sources: false,
                division: None,
                only_folds_updates: false,
            };
            let failure = match self.parts.worker.compact(job).await {
                Ok(compacted) if compacted.outcome == JobOutcome::Done => {
                    self.fold_failures.lock().note_success(shard);
                    return Folding::Done;
                }
                Ok(_) => Failure::new(Code::Conflict, "the worker finds nothing to do"),
                Err(failure) => {
                    Job::Merge.failed();
                    tracing::warn!(%shard, error = %failure, "delete logs could not be folded");
                    failure
                }
            };
            let mut failures = self.fold_failures.lock();
            failures.note_failure(shard, &failure, clock.monotonic());
        }
        let needs_action = self.fold_failures.lock().reportable(shard).is_some();
        if needs_action {
            Folding::Skipped
        } else {
            Folding::Postponed
        }
    }
}
