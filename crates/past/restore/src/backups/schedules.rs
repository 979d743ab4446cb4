//! The loop that starts the jobs of schedules: backups, test restores, deletions of what has expired, and
//! transitions to a cheaper storage class.
//!
//! Schedules run ordinary jobs. A schedule's status names each job until its outcome is recorded,
//! and is saved in the transaction that adds the job. So the next coordinator resumes where this
//! one stopped.

use std::{collections::HashSet, time::Duration};

use futures::future::join_all;
use holdfast_backup::Progress;
use holdfast_meta::{
    CollectionMeta, Job, JobState, Schedule, ScheduleStep, StoredSchedule, Transition, Work,
};
use holdfast_proto::backup::{BackupOutcome, BackupTask, NewBackup, Problem};
use holdfast_runtime::Shutdown;
use holdfast_types::{Code, Failure};
use tokio::time::{sleep, timeout};

use super::Backups;
use crate::{kept_names::is_name_of_state, metrics, window::are_related};

/// Polling interval for the schedules, while there are any.
const LOOK_PERIOD: Duration = Duration::from_secs(1);
/// Pause after the metadata store has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// Timeout for listing a backup location, which delays the other schedules.
const LIST_MAX: Duration = Duration::from_secs(60);

impl Backups {
    /// Starts the jobs that are due, until `shutdown`.
    pub async fn run_schedules(&self, shutdown: &Shutdown) {
        let mut measured = HashSet::new();
        while !shutdown.is_triggered() {
            tokio::select! {
                () = shutdown.triggered() => {}
                looked = self.look_at_schedules(&mut measured) => if let Err(error) = looked {
                    tracing::warn!(%error, "schedules can't go on; trying again");
                    shutdown.triggered_within(FAILURE_PAUSE).await;
                }
            }
        }
        measured.iter().for_each(|name| metrics::no_schedule(name));
    }

    /// Advances all schedules, and waits until that is worthwhile again. `measured` has the names of
    /// those with metrics.
    async fn look_at_schedules(&self, measured: &mut HashSet<String>) -> Result<(), Failure> {
        let (all, revision) = self.catalog.schedules().await?;
        let names = all.iter().map(|it| it.schedule.name().to_owned()).collect();
        for read in &all {
            // The cause may have been repaired while no coordinator was running.
            if read.status.backup.problem.is_some() && !measured.contains(read.schedule.name()) {
                self.watch_location(&read.schedule.template.backup().location);
            }
        }
        for removed in std::mem::replace(measured, names).difference(measured) {
            metrics::no_schedule(removed);
            self.watched_backups.lock().remove(removed);
        }
        if all.is_empty() {
            return self.catalog.wait_for_schedules(revision).await;
        }
        let advancing: Vec<_> = all.iter().map(|it| self.advance_schedule(it)).collect();
        let advanced = join_all(advancing).await;
        sleep(LOOK_PERIOD).await;
        advanced.into_iter().collect()
    }

    async fn advance_schedule(&self, read: &StoredSchedule) -> Result<(), Failure> {
        let schedule = &read.schedule;
        let mut status = read.status.clone();
        let now_ms = self.clock.unix_ms();
        metrics::schedule(schedule, &status, now_ms);
        for step in [
            &mut status.backup,
            &mut status.trial,
            &mut status.transition,
        ] {
            if self.note_outcome(schedule, step).await? == Some(true) {
                step.good_ms = step.started_ms;
            }
        }
        let newest_ms = status.backup.good_ms;
        if let Some(job) = read
            .status
            .backup
            .job
            .filter(|_| newest_ms != read.status.backup.good_ms)
            && let Some(rows) = self.rows_backed_up_by(job).await?
        {
            let comparing = Box::pin(self.emptied_collection(schedule, status.whole_ms, newest_ms));
            let emptied = in_time(comparing).await.unwrap_or_else(|error| {
                tracing::warn!(schedule = schedule.name(), %error, "two backups can't be compared, so only the sum of their rows is checked");
                None
            });
            status.note_rows(rows, emptied);
            if status.shrunk_ms.is_none() {
                // The next backup is compared with this, and a copy may be dropped without a loss.
                let counting = Box::pin(self.rows_without_copies(schedule, newest_ms));
                match in_time(counting).await {
                    Ok(rows) => status.rows = rows,
                    Err(error) => tracing::warn!(
                        schedule = schedule.name(),
                        %error,
                        "the newest backup can't be read, so the rows of its branches count too"
                    ),
                }
            }
        }
        if newest_ms != read.status.backup.good_ms {
            let finding = Box::pin(self.forgotten_backups(schedule, &read.status, newest_ms));
            status.forgotten_ms = in_time(finding).await?;
        }
        // A deletion that has failed is tried again after the next backup.
        if self.note_outcome(schedule, &mut status.deletion).await? == Some(false) {
            status.deletion.good_ms = newest_ms;
        }
        // A backup that came early displaces none: the operator may still be restoring from them.
        let before_ms = read.status.backup.good_ms;
        if before_ms > 0 && before_ms < newest_ms && newest_ms < schedule.backup_after(before_ms) {
            status.deletion.good_ms = newest_ms;
        }
        // A partial backup does not count as good, but older ones of its kind expire.
        if let Some(id) = read.status.backup.job
            && status.backup.job.is_none()
            && status.backup.problem.is_some()
            && self
                .catalog
                .job(id)
                .await?
                .is_some_and(|job| matches!(job.state, JobState::Completed))
        {
            status.deletion.good_ms = status.backup.started_ms;
        }
        let mut jobs = Vec::new();
        // A transition reads all backups, so it takes turns with deletions.
        let is_reading = status.transition.job.is_some();
        if !is_reading && status.deletion.job.is_none() && status.deletion.good_ms != newest_ms {
            match in_time(Box::pin(self.next_expired(schedule, &status))).await {
                Ok(Some(backup)) => {
                    let task = work_of(BackupTask::Delete(backup));
                    jobs.push(self.job_of(&mut status.deletion, task, now_ms).await?);
                }
                done => {
                    status.deletion.good_ms = newest_ms;
                    status.deletion.problem = done.err().map(|failure| failure.message);
                }
            }
        }
        // A deletion yields to a backup, so back-to-back backups would leave all objects.
        let is_idle = status.backup.job.is_none() && status.deletion.job.is_none();
        let is_regular = schedule.next_backup(&status, now_ms) <= now_ms;
        if is_regular {
            self.watched_backups.lock().remove(schedule.name());
        }
        let is_due = is_idle
            && (is_regular
                || Box::pin(self.is_due_early(schedule, &status.backup, now_ms)).await?
                || Box::pin(self.is_repaired(schedule, &status.backup, now_ms)).await?);
        if is_due {
            let task = work_of(BackupTask::Create(NewBackup {
                backup: Some(schedule.backup_at(now_ms)),
                ..schedule.template.clone()
            }));
            jobs.push(self.job_of(&mut status.backup, task, now_ms).await?);
        }
        let next_test_restore = schedule.next_test_restore(&status, now_ms);
        if status.trial.job.is_none() && next_test_restore.is_some_and(|at| at <= now_ms) {
            let task = work_of(BackupTask::VerifyByRestore(schedule.backup_at(newest_ms)));
            jobs.push(self.job_of(&mut status.trial, task, now_ms).await?);
        }
        let next_transition = schedule.next_transition(&status, now_ms);
        if let Some(tiering) = &schedule.tiering
            && !is_reading
            && status.deletion.job.is_none()
            && next_transition.is_some_and(|at| at <= now_ms)
        {
            let age = Duration::from_millis(tiering.after_ms);
            let work = Work::Transition(Transition {
                location: schedule.template.backup().location.clone(),
                storage_class: tiering.class.clone(),
                before_ms: self.clock.unix_ms_ago(age),
                moved: 0,
            });
            jobs.push(self.job_of(&mut status.transition, work, now_ms).await?);
        }
        if status == read.status {
            return Ok(());
        }
        self.catalog.advance_schedule(read, &status, &jobs).await
    }

    /// Whether a restore, a wrong clock, a new collection or a new model has come after the newest backup
    /// in the location of a schedule for the whole server.
    async fn is_due_early(
        &self,
        schedule: &Schedule,
        last: &ScheduleStep,
        now_ms: u64,
    ) -> Result<bool, Failure> {
        let location = &schedule.template.backup().location;
        // Failures have their own pause, and the names of backups have whole seconds.
        if location.is_empty()
            || !schedule.template.scopes.is_empty()
            || last.problem.is_some()
            || last.started_ms / 1_000 == now_ms / 1_000
        {
            return Ok(false);
        }
        let catalog = &self.catalog;
        let revision = catalog.due_events().await?.last();
        let mut records = catalog.backup_records().await?;
        records.retain(|it| it.backup.location == *location);
        if revision > 0 && records.iter().all(|it| it.revision < revision) {
            return Ok(true);
        }
        Ok(match records.iter().find(|it| it.is_of_whole_server()) {
            Some(newest) => self.is_outgrown(schedule, newest).await,
            None => false,
        })
    }

    /// The rows in the backup that a job has made.
    async fn rows_backed_up_by(&self, job: i64) -> Result<Option<u64>, Failure> {
        let catalog = &self.catalog;
        let Some(job) = catalog.job(job).await? else {
            return Ok(None);
        };
        let Some(BackupOutcome::Done(report)) =
            catalog.backup_job(&job).await?.and_then(|it| it.outcome)
        else {
            return Ok(None);
        };
        Ok(report
            .backups
            .first()
            .map(|backup| backup.collections.iter().map(|it| it.rows).sum()))
    }

    /// A collection that has rows in the schedule's backup of `before_ms`, and none in that of `after_ms`.
    /// Rows that expire are no loss.
    async fn emptied_collection(
        &self,
        schedule: &Schedule,
        before_ms: u64,
        after_ms: u64,
    ) -> Result<Option<String>, Failure> {
        if before_ms == 0 {
            return Ok(None);
        }
        let newest = schedule.backup_at(after_ms);
        let location = self.open_location(&newest.location).await?;
        let after = location.read(&newest.name).await?;
        let mut empty = Vec::from_iter(&after.collections);
        empty.retain(|it| it.rows == 0 && !it.meta.has_ttl());
        if empty.is_empty() {
            return Ok(None);
        }
        let before = location.read(&schedule.backup_at(before_ms).name).await?;
        let filled = before.collections.iter().filter(|it| it.rows > 0);
        let filled: HashSet<_> = filled.map(|it| it.meta.id).collect();
        let emptied = empty.into_iter().find(|it| filled.contains(&it.meta.id));
        Ok(emptied.map(|it| format!("{}.{}", after.database_of(it), it.meta.name)))
    }

    /// The rows in a schedule's backup. Of a collection, its branches and what restores and replacements
    /// have kept of it, only the largest counts.
    async fn rows_without_copies(
        &self,
        schedule: &Schedule,
        started_ms: u64,
    ) -> Result<u64, Failure> {
        let name = schedule.backup_at(started_ms);
        let location = self.open_location(&name.location).await?;
        let backup = location.read(&name.name).await?;
        let mut families: Vec<(&CollectionMeta, u64)> = Vec::new();
        for collection in &backup.collections {
            let meta = &collection.meta;
            match families
                .iter_mut()
                .find(|(first, _)| are_copies(first, meta))
            {
                Some((_, rows)) => *rows = collection.rows.max(*rows),
                None => families.push((meta, collection.rows)),
            }
        }
        Ok(families.iter().map(|(_, rows)| rows).sum())
    }

    /// Makes the next job of a step. It is not stored yet.
    async fn job_of(
        &self,
        step: &mut ScheduleStep,
        work: Work,
        now_ms: u64,
    ) -> Result<Job, Failure> {
        let id = self.catalog.allocate_ids(1).await?;
        step.job = Some(id);
        step.started_ms = now_ms;
        Ok(Job::new(id, work, now_ms))
    }

    /// If the job of a step has ended, notes that and returns whether it has succeeded.
    async fn note_outcome(
        &self,
        schedule: &Schedule,
        step: &mut ScheduleStep,
    ) -> Result<Option<bool>, Failure> {
        let catalog = &self.catalog;
        let Some(id) = step.job else {
            return Ok(None);
        };
        let problem = match catalog.job(id).await? {
            None => Some("its outcome is forgotten".to_owned()),
            Some(job) => match &job.state {
                JobState::Pending | JobState::Running => return Ok(None),
                JobState::Failed { reason, .. } => Some(reason.clone()),
                // A deletion yields to running backups. `next_expired` reports one that nobody is making.
                JobState::Completed
                    if matches!(job.work, Work::Backup(BackupTask::Delete(_), _)) =>
                {
                    None
                }
                JobState::Completed => {
                    match catalog.backup_job(&job).await?.and_then(|it| it.outcome) {
                        Some(BackupOutcome::Done(report)) => report.damage.into_iter().next(),
                        Some(BackupOutcome::Failed(Problem { message, .. })) => Some(message),
                        None => None,
                    }
                }
            },
        };
        if problem.is_some() {
            tracing::warn!(
                schedule = schedule.name(),
                job = id,
                "a job of a schedule has failed; `holdfast jobs show ID` says why"
            );
        }
        step.job = None;
        step.problem = problem.map(|why| format!("job {id}: {why}"));
        Ok(Some(step.problem.is_none()))
    }
}

/// Whether two collections go back to the same one, or one was kept when the other took its name.
fn are_copies(a: &CollectionMeta, b: &CollectionMeta) -> bool {
    let is_kept = is_name_of_state(&a.name, &b.name) || is_name_of_state(&b.name, &a.name);
    are_related(a, b) || (a.database == b.database && is_kept)
}

/// Gives up on a backup location after [`LIST_MAX`].
async fn in_time<T>(listing: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let silent = |_| Err(Failure::new(Code::Unavailable, "its place does not answer"));
    timeout(LIST_MAX, listing).await.unwrap_or_else(silent)
}

fn work_of(task: BackupTask) -> Work {
    Work::Backup(task, Progress::new(None).now())
}
