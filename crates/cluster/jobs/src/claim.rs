//! A process's claim on a job: saving the job's record, retrying its work, and finishing it.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures::FutureExt;
use holdfast_meta::{Catalog, Job, JobState};
use holdfast_proto::backup::BackupJob;
use holdfast_runtime::{Backoff, Clock, Shutdown};
use holdfast_types::{Code, Failure};
use tokio::sync::{Mutex, MutexGuard};

use crate::{
    Executor,
    slot::{Slot, SlotState},
};

/// Maximum backoff between retries of a job after a transient failure.
const PAUSE_MAX: Duration = Duration::from_secs(30);
pub(crate) const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum consecutive transient failures without progress.
const FAILURES_MAX: u32 = 20;
/// Maximum consecutive process exits during a job that makes no durable progress.
const STARTS_MAX: u32 = 3;
/// How long an exiting process waits for the metadata store.
const STOP_MAX: Duration = Duration::from_secs(2);
/// Maximum length of a failure reason, in bytes. The reason may quote a file.
const REASON_BYTES_MAX: usize = 4 << 10;

/// The right to run a job, until another process claims it.
pub struct Claim {
    catalog: Arc<Catalog>,
    clock: Arc<dyn Clock>,
    job: Job,
    /// Whether [`Job::starts`] includes this process.
    is_counted: bool,
    pub(crate) slot: Slot,
}

impl Claim {
    pub(crate) fn new(catalog: Arc<Catalog>, clock: Arc<dyn Clock>, job: &Job) -> Self {
        Self {
            catalog,
            clock,
            job: job.clone(),
            is_counted: false,
            slot: Slot::default(),
        }
    }

    /// The job as it was when it was claimed.
    #[must_use]
    pub fn job(&self) -> &Job {
        &self.job
    }

    /// Whether an earlier attempt may have done some or all of the job's work.
    #[must_use]
    pub fn is_resumed(&self) -> bool {
        self.job.attempt > 1
    }

    /// Frees the job's concurrency slot while awaiting `wait`, such as a rate limit or a quota.
    /// Returns once the job has a slot again.
    pub async fn without_slot<T>(&self, wait: impl Future<Output = T>) -> T {
        self.slot.set(SlotState::Free);
        let outcome = wait.await;
        self.slot.take_again().await;
        outcome
    }

    /// Acquires a lock that other jobs may hold for a long time, and frees this job's concurrency
    /// slot while waiting.
    pub async fn lock<'m>(&self, mutex: &'m Mutex<()>) -> MutexGuard<'m, ()> {
        if let Ok(guard) = mutex.try_lock() {
            return guard;
        }
        self.slot.set(SlotState::Free);
        let guard = mutex.lock().await;
        // Take a slot without waiting, because the jobs that hold slots may need the lock. This can
        // exceed the concurrency limit by one.
        self.slot.set(SlotState::Held);
        guard
    }

    /// Applies `change` to the job's record in the metadata store, and returns the updated record.
    ///
    /// # Errors
    /// `Conflict` if another process has claimed the job; any error of the store.
    pub async fn save(&self, change: impl Fn(&mut Job)) -> Result<Job, Failure> {
        let now_ms = self.clock.unix_ms();
        let saved = self.catalog.update_job(&self.job, |job| {
            if job.attempt == self.job.attempt && !job.has_ended() {
                job.saved_ms = now_ms;
                change(job);
            }
        });
        let lost = || Failure::new(Code::Conflict, "another process runs this job");
        let saved = saved.await?.filter(|job| job.attempt == self.job.attempt);
        saved.ok_or_else(lost)
    }

    /// Returns the values that this attempt and earlier attempts have added to the job's
    /// checkpoint.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn checkpoint(&self) -> Result<Vec<u64>, Failure> {
        let job = self.catalog.job(self.job.id).await?;
        Ok(job.map(|job| job.checkpoint).unwrap_or_default())
    }

    /// Appends `values` to the job's checkpoint, so that a later attempt can recognise the result
    /// of the next step.
    ///
    /// # Errors
    /// As [`Self::save`]. After an error, the caller must not take the next step.
    pub async fn add_to_checkpoint(&self, values: &[u64]) -> Result<(), Failure> {
        let add = |job: &mut Job| job.checkpoint.extend(values);
        self.save(add).await.map(drop)
    }

    /// Retries `work` like [`Self::retry`] if the job was resumed, because other nodes may still be
    /// recovering from the same crash. A new job gets one attempt, so that its client learns of an
    /// outage at once.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub async fn retry_if_resumed<T, F>(&self, work: impl Fn(Job) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        if self.is_resumed() {
            self.retry(work).await
        } else {
            work(self.job.clone()).await
        }
    }

    /// Calls `work` with the current record, and again after each transient failure.
    ///
    /// # Errors
    /// The first permanent failure, or the last transient failure after too many retries without
    /// progress.
    pub async fn retry<T, F>(&self, work: impl Fn(Job) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut job = self.job.clone();
        let mut failures = 0;
        loop {
            let failure = match work(job.clone()).await {
                Err(failure) if is_temporary(failure.code) && failures < FAILURES_MAX => failure,
                ended => return ended,
            };
            let error = logged(&failure);
            tracing::warn!(job = job.id, error, "a job can't go on; trying again");
            let pause =
                tokio::time::sleep(Backoff::new(PAUSE_MIN, PAUSE_MAX).pause_after(failures));
            match failure.code {
                Code::QuotaExceeded | Code::RateLimited => self.without_slot(pause).await,
                _ => pause.await,
            }
            let now = self.save_patiently(|_| {}).await?;
            // Only durable progress resets `starts`.
            failures = if now.starts == 0 && now.work != job.work {
                0
            } else {
                failures + 1
            };
            job = now;
        }
    }

    /// Like [`Self::save`], but retries while the metadata store is down.
    async fn save_patiently(&self, change: impl Fn(&mut Job)) -> Result<Job, Failure> {
        patiently(|| self.save(&change)).await
    }

    /// Runs the job until it ends, or until `shutdown`. Returns the job's id.
    pub(crate) async fn run(
        mut self,
        executor: Arc<dyn Executor>,
        cancel: Shutdown,
        shutdown: Shutdown,
    ) -> i64 {
        let id = self.job.id;
        let until_ended = async {
            while let Err(error) = self.attempt(&*executor, &cancel).await {
                tracing::warn!(job = id, %error, "a job can't be saved; trying again");
                tokio::time::sleep(PAUSE_MIN).await;
            }
        };
        let is_stopped = tokio::select! {
            () = until_ended => false,
            () = shutdown.triggered() => true,
        };
        if is_stopped && self.is_counted {
            let uncount = self.save(|job| job.starts = job.starts.saturating_sub(1));
            if !matches!(tokio::time::timeout(STOP_MAX, uncount).await, Ok(Ok(_))) {
                tracing::debug!(job = id, "a job counts as interrupted by a crash");
            }
        }
        id
    }

    /// Claims the job and ends it with `failure`, without running it.
    pub(crate) async fn fail(
        mut self,
        executor: &dyn Executor,
        failure: Failure,
    ) -> Result<(), Failure> {
        if self.take().await? {
            self.end(executor, Err(failure)).await
        } else {
            Ok(())
        }
    }

    /// Claims the job. Returns `false` if the job has already ended.
    async fn take(&mut self) -> Result<bool, Failure> {
        let claimed = self.catalog.update_job(&self.job, |job| {
            if !job.has_ended() {
                job.state = JobState::Running;
                job.attempt = job.attempt.saturating_add(1);
                job.starts = job.starts.saturating_add((!self.is_counted).into());
            }
        });
        let Some(job) = claimed.await?.filter(|job| !job.has_ended()) else {
            return Ok(false);
        };
        self.job = job;
        self.is_counted = true;
        Ok(true)
    }

    /// Claims the job, runs it and ends it.
    async fn attempt(&mut self, executor: &dyn Executor, cancel: &Shutdown) -> Result<(), Failure> {
        if !self.take().await? {
            return Ok(());
        }
        let cancelled = Err(Failure::new(Code::Conflict, "cancelled"));
        let outcome = if self.job.is_cancelled {
            cancelled
        } else if self.job.starts > STARTS_MAX {
            Err(Failure::invalid(format!(
                "the server ended {STARTS_MAX} times while it ran this job. Its log may say why; if the job is not the reason, start it again"
            )))
        } else {
            tokio::select! {
                biased;
                done = AssertUnwindSafe(executor.execute(self)).catch_unwind() => {
                    done.unwrap_or_else(|_| Err(Failure::internal("a job panicked")))
                }
                () = cancel.triggered() => cancelled,
            }
        };
        self.end(executor, outcome).await
    }

    async fn end(
        &self,
        executor: &dyn Executor,
        outcome: Result<Option<BackupJob>, Failure>,
    ) -> Result<(), Failure> {
        let mut report_parts = 0;
        if let Ok(Some(report)) = &outcome {
            report_parts = patiently(|| self.catalog.save_report(&self.job, report)).await?;
        }
        let state = match outcome {
            Ok(_) => JobState::Completed,
            Err(mut failure) => {
                // A process that has lost the job must not clean up after its successor.
                let job = self.save_patiently(|_| {}).await?;
                let message = &mut failure.message;
                message.truncate(message.floor_char_boundary(REASON_BYTES_MAX));
                JobState::Failed {
                    reason: executor.give_up(&job, &failure).await,
                    code: failure.code.name().to_owned(),
                }
            }
        };
        let now_ms = self.clock.unix_ms();
        let ended = self.save_patiently(|job| {
            (job.state, job.ended_ms) = (state.clone(), Some(now_ms));
            if state == JobState::Completed {
                job.percent = 100;
                job.report_parts = report_parts;
            }
        });
        let job = ended.await?;
        let kind = job.work.kind();
        let state = job.state_name();
        let took = Duration::from_millis(now_ms.saturating_sub(job.created_ms));
        metrics::counter!("holdfast_jobs_ended_total", "kind" => kind, "state" => state)
            .increment(1);
        metrics::histogram!("holdfast_jobs_duration_seconds", "kind" => kind).record(took);
        tracing::info!(job = job.id, kind, state, ?took, "a job has ended");
        Ok(())
    }
}

/// Retries a request while the metadata store is down.
async fn patiently<T, F>(request: impl Fn() -> F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    loop {
        match request().await {
            Err(error) if is_temporary(error.code) && error.code != Code::Conflict => {
                tracing::warn!(%error, "a job waits for the metadata store");
            }
            answer => return answer,
        }
        tokio::time::sleep(PAUSE_MIN).await;
    }
}

/// Whether a retry can succeed after this failure.
#[must_use]
pub fn is_temporary(code: Code) -> bool {
    matches!(
        code,
        Code::RateLimited
            | Code::QuotaExceeded
            | Code::NotOwner
            | Code::Unavailable
            | Code::DeadlineExceeded
            | Code::OutcomeUnknown
            | Code::Conflict
    )
}

/// The part of a failure that may be logged. The reason for rejecting a file quotes its rows, and a
/// model server's error text may too. Only users who may read the job's state see those.
#[must_use]
pub fn logged(failure: &Failure) -> &str {
    if is_temporary(failure.code) || [Code::Internal, Code::Corrupt].contains(&failure.code) {
        failure.message.split('"').next().unwrap_or_default()
    } else {
        failure.code.name()
    }
}
