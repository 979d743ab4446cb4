//! Dispatches a task to the module that does its work, and cleans up after one that has failed.

use holdfast_backup::Progress;
use holdfast_jobs::Claim;
use holdfast_meta::DueCause;
use holdfast_proto::backup::{BackupReport, BackupTask};
use holdfast_types::{Failure, Timestamp};

use super::Backups;

impl Backups {
    /// Answers a task that only reads a little, and so does not run as a job. Returns `None` for
    /// any other task.
    pub(super) async fn read_backups(
        &self,
        task: &BackupTask,
    ) -> Option<Result<BackupReport, Failure>> {
        if let BackupTask::List(list) = task {
            return Some(Box::pin(self.list_backups(list)).await);
        }
        if let BackupTask::ListDropped(list) = task {
            return Some(Box::pin(self.window.list_dropped(list.only())).await);
        }
        None
    }

    /// Does the work of a task, or what remains after an earlier attempt: see `resume`.
    pub(super) async fn carry_out(
        &self,
        task: &BackupTask,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        self.window.check_moment_of(task).await?;
        let restores_collections = matches!(
            task,
            BackupTask::Restore(_)
                | BackupTask::RestoreAt(_)
                | BackupTask::RestoreSnapshot(_)
                | BackupTask::RestoreDropped(_)
        );
        let catalog = &self.catalog;
        let before = restores_collections.then(|| catalog.snapshot());
        let done = Box::pin(self.dispatch(task, progress, claim)).await;
        let Some(before) = before else {
            return done;
        };
        // A restore that fails may have published some collections.
        let has_new =
            (catalog.snapshot().collections()).any(|it| before.collection(it.id).is_none());
        if has_new || done.as_ref().is_ok_and(|it| !it.restored.is_empty()) {
            let what = format!("the restore of job {}", claim.job().id);
            let noted = catalog.note_backup_due(DueCause::Rows, &what).await;
            // An error would make the operator repeat a restore that is done.
            return done.map(|mut report| {
                let advice = |failure: Failure| {
                    format!(
                        "make a backup now, because no schedule knows of this restore: {failure}"
                    )
                };
                report.notes.extend(noted.err().map(advice));
                report
            });
        }
        done
    }

    async fn dispatch(
        &self,
        task: &BackupTask,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        match task {
            BackupTask::Create(new) => self.create_backup(new, progress, claim).await,
            BackupTask::List(list) => Box::pin(self.list_backups(list)).await,
            BackupTask::Verify(backup) => self.verify_backup(backup, progress).await,
            BackupTask::VerifyByRestore(backup) => {
                self.verify_by_restore(backup, progress, claim).await
            }
            BackupTask::Delete(backup) => self.delete_backup(backup, progress, claim).await,
            BackupTask::Restore(restore) => self.restore_backup(restore, progress, claim).await,
            BackupTask::Undo(it) => self.undo_once(&it.database, &it.collection, claim).await,
            BackupTask::Branch(branch) => Box::pin(self.make_branch(branch, progress, claim)).await,
            BackupTask::RestoreAt(restore) => {
                Box::pin(self.restore_at(restore, progress, claim)).await
            }
            BackupTask::RestoreRows(restore) => {
                Box::pin(self.restore_rows(restore, progress, claim)).await
            }
            BackupTask::RestoreNamespace(restore) => {
                Box::pin(self.restore_namespace(restore, progress, claim)).await
            }
            BackupTask::UndoDelete(undo) => Box::pin(self.undo_delete(undo, progress, claim)).await,
            BackupTask::ListDropped(list) => Box::pin(self.window.list_dropped(list.only())).await,
            BackupTask::CreateSnapshot(new) => {
                Box::pin(self.create_snapshot(new, progress, claim)).await
            }
            BackupTask::RestoreSnapshot(restore) => {
                Box::pin(self.restore_snapshot(restore, progress, claim)).await
            }
            BackupTask::RestoreDropped(restore) => {
                Box::pin(self.restore_dropped(restore, progress, claim)).await
            }
            BackupTask::History(it) => {
                progress.enter("reading the history");
                Box::pin(self.window.report_history(
                    &it.database,
                    &it.collection,
                    Timestamp(it.deletes_since),
                ))
                .await
            }
        }
    }

    /// Cleans up after a failed or cancelled task.
    pub(super) async fn clean_up_after(&self, task: &BackupTask) {
        match task {
            BackupTask::Restore(_) | BackupTask::VerifyByRestore(_) | BackupTask::Undo(_) => {
                self.remove_remains().await;
            }
            BackupTask::Branch(_)
            | BackupTask::RestoreAt(_)
            | BackupTask::RestoreSnapshot(_)
            | BackupTask::RestoreNamespace(_)
            | BackupTask::RestoreDropped(_) => self.remove_remains_of_branch().await,
            BackupTask::Create(new) => self.abandon_backup(new.backup()).await,
            BackupTask::List(_)
            | BackupTask::Verify(_)
            | BackupTask::Delete(_)
            | BackupTask::RestoreRows(_)
            | BackupTask::UndoDelete(_)
            | BackupTask::ListDropped(_)
            | BackupTask::CreateSnapshot(_)
            | BackupTask::History(_) => {}
        }
    }
}
