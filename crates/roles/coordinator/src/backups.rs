//! Tasks about backups: they run here, because the coordinator knows all definitions and deletes
//! unreachable objects.
//!
//! | module    | what it knows                                            |
//! |-----------|----------------------------------------------------------|
//! | `jobs`    | which tasks were started, and how they ended             |
//! | `state`   | the state of all collections at one timestamp            |
//! | `create`  | making, listing, verifying and deleting backups          |
//! | `own`     | backups in the server's own store                        |
//! | `restore` | restoring collections, and undoing that                  |
//! | `trial`   | proving a backup by restoring it on trial                |
//! | `users`   | users and roles in backups                               |
//! | `compare` | comparing what nodes answer with the rows in files       |

mod compare;
mod create;
mod jobs;
mod own;
mod restore;
mod state;
mod trial;
mod users;

use std::sync::Arc;

use futures::{StreamExt, stream::FuturesUnordered};
use holdfast_runtime::Shutdown;
use holdfast_types::{
    Code, Failure,
    backup::{BackupJob, BackupJobRequest, BackupOutcome, BackupReport, BackupTask},
};

pub(crate) use self::jobs::BackupJobs;
use self::jobs::Job;
pub use self::users::{restore_users, users_of};
use crate::CoordinatorService;

impl CoordinatorService {
    pub(crate) async fn start_backup_task(&self, task: BackupTask) -> Result<BackupJob, Failure> {
        self.backup_jobs.start(task)
    }

    pub(crate) async fn backup_job_state(
        &self,
        request: BackupJobRequest,
    ) -> Result<BackupJob, Failure> {
        let job = self.backup_jobs.find(request.id)?;
        if request.cancel {
            job.cancel();
        }
        Ok(job.now())
    }

    /// Runs the tasks that are started, until `shutdown`. Then those that run are abandoned.
    pub(crate) async fn run_backup_jobs(&self, shutdown: &Shutdown) {
        if let Err(failure) = self.give_up_unfinished_restores().await {
            tracing::warn!(error = %failure, "the data of an unfinished restore could not be removed yet; the next restore tries again");
        }
        if let Err(failure) = self.drop_trials().await {
            tracing::warn!(error = %failure, "the collections of an interrupted trial could not be dropped yet; the next trial drops them");
        }
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                () = shutdown.triggered() => return,
                job = self.backup_jobs.next() => running.push(self.run_backup_job(job)),
                Some(()) = running.next(), if !running.is_empty() => {}
            }
        }
    }

    async fn run_backup_job(&self, job: Arc<Job>) {
        let outcome = tokio::select! {
            outcome = self.carry_out(&job) => outcome,
            () = job.cancelled() => Err(Failure::new(Code::Conflict, after_cancel(&job.task))),
        };
        if outcome.is_err()
            && let BackupTask::Restore(_) | BackupTask::VerifyByRestore(_) | BackupTask::Undo { .. } =
                &job.task
            && let Err(error) = self.remove_remains().await
        {
            tracing::warn!(%error, "the data of a failed restore could not be removed yet; the next restore tries again");
        }
        let (id, took) = (job.id, job.progress.now().elapsed);
        match &outcome {
            Ok(_) => tracing::info!(job = id, ?took, "a task about backups is done"),
            Err(failure) => {
                tracing::warn!(job = id, error = %failure, ?took, "a task about backups failed");
            }
        }
        job.end(match outcome {
            Ok(report) => BackupOutcome::Done(report),
            Err(Failure { code, message }) => BackupOutcome::Failed {
                code: code.name().to_owned(),
                message,
            },
        });
    }

    async fn carry_out(&self, job: &Job) -> Result<BackupReport, Failure> {
        let progress = &job.progress;
        match &job.task {
            BackupTask::Create(new) => self.create_backup(new, progress).await,
            BackupTask::List { location, name } => {
                self.list_backups(location, name.as_deref()).await
            }
            BackupTask::Verify(backup) => self.verify_backup(backup, progress).await,
            BackupTask::VerifyByRestore(backup) => self.verify_by_restore(backup, progress).await,
            BackupTask::Delete(backup) => self.delete_backup(backup, progress).await,
            BackupTask::Restore(restore) => self.restore_backup(restore, progress).await,
            BackupTask::Undo {
                database,
                collection,
            } => self.undo_restore(database, collection).await,
        }
    }
}

/// Tells a user what a cancelled task has left.
fn after_cancel(task: &BackupTask) -> &'static str {
    match task {
        BackupTask::Create(_) => {
            "cancelled; what was copied stays, so that the next attempt need not copy it again"
        }
        BackupTask::Restore(_) => {
            "cancelled; collections that had got their names already stay, and everything else that was copied is removed"
        }
        BackupTask::Delete(_) => {
            "cancelled; delete the backup again to go on; until then what only it needed may stay, and new backups may be refused there for half an hour"
        }
        BackupTask::List { .. }
        | BackupTask::Verify(_)
        | BackupTask::VerifyByRestore(_)
        | BackupTask::Undo { .. } => "cancelled",
    }
}
