//! The compactions that clients request, as durable jobs.

use async_trait::async_trait;
use holdfast_jobs::{Claim, Executor};
use holdfast_meta::{Job, Work};
use holdfast_proto::backup::BackupJob;
use holdfast_types::Failure;

use crate::{CoordinatorService, merges::plan_of};

#[async_trait]
impl Executor for CoordinatorService {
    fn executes(&self, work: &Work) -> bool {
        matches!(work, Work::Compaction(_))
    }

    async fn execute(&self, claim: &Claim) -> Result<Option<BackupJob>, Failure> {
        let Work::Compaction(compaction) = &claim.job().work else {
            return Err(Failure::internal("this job is not a compaction"));
        };
        let work = |_| self.run_compaction(compaction, claim);
        claim.retry_if_resumed(work).await.map(|()| None)
    }

    async fn give_up(&self, job: &Job, failure: &Failure) -> String {
        tracing::warn!(job = job.id, error = %failure, "a job has failed");
        self.compactions.lock().cancel(plan_of(job));
        failure.message.clone()
    }
}
