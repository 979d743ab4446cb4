//! Calls of administrators about jobs. They need only the metadata store.

use holdfast_admission::audit::{Class, Names, Pending};
use holdfast_meta::{Job, JobState, Work};
use holdfast_proto::{
    admin::{
        self as pb,
        jobs_server::{Jobs, JobsServer},
    },
    backup, status,
};
use holdfast_types::Failure;
use tonic::{Request, Response, Status};

use crate::{
    Proxy,
    backups::{REQUEST_BYTES_MAX, names_of_job},
};

impl Proxy {
    /// The service that lists, shows and cancels jobs.
    #[must_use]
    pub fn into_jobs_server(self) -> JobsServer<Self> {
        JobsServer::new(self).max_decoding_message_size(REQUEST_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl Jobs for Proxy {
    async fn list(&self, request: Request<pb::ListJobs>) -> Result<Response<pb::JobList>, Status> {
        let admitted = self
            .admission
            .admit_admin("ListJobs", Class::Read, request, |_| Names::default());
        let (_, event) = admitted.await?;
        let list = self.catalog.jobs().await.map(|jobs| pb::JobList {
            jobs: jobs.iter().map(info).collect(),
        });
        answer(list, event)
    }

    async fn get(&self, request: Request<pb::JobId>) -> Result<Response<pb::JobInfo>, Status> {
        let admitted = self
            .admission
            .admit_admin("GetJob", Class::Read, request, names_of_job);
        let (pb::JobId { id }, event) = admitted.await?;
        answer(get(self, id).await, event)
    }

    async fn cancel(&self, request: Request<pb::JobId>) -> Result<Response<pb::JobInfo>, Status> {
        let admitted =
            self.admission
                .admit_admin("CancelJob", Class::Definition, request, names_of_job);
        let (pb::JobId { id }, event) = admitted.await?;
        answer(cancel(self, id).await, event)
    }
}

/// Notes the result of a call in the audit log, and builds its response.
pub(crate) fn answer<T>(
    result: Result<T, Failure>,
    event: Option<Pending>,
) -> Result<Response<T>, Status> {
    if let Some(event) = event {
        let failure = result.as_ref().err();
        event.done(failure.map_or("ok", |failure| failure.code.name()));
    }
    result
        .map(Response::new)
        .map_err(|failure| status::tonic_status(&failure))
}

async fn find(proxy: &Proxy, id: u64) -> Result<Job, Failure> {
    let found = proxy.catalog.job(id.cast_signed()).await?;
    found.ok_or_else(|| Failure::invalid(format!("there is no job {id}, or it ended long ago")))
}

async fn get(proxy: &Proxy, id: u64) -> Result<pb::JobInfo, Failure> {
    let job = find(proxy, id).await?;
    let mut info = info(&job);
    if let Work::Import(import) = &job.work {
        // This acknowledges rows that another process has written.
        proxy.forget_points(import.collection);
    }
    if let Work::Backup(task, _) = &job.work {
        info.task = Some(backup::task_to_wire(task.clone()));
        info.backup = proxy
            .catalog
            .backup_job(&job)
            .await?
            .map(backup::job_to_wire);
    }
    Ok(info)
}

async fn cancel(proxy: &Proxy, id: u64) -> Result<pb::JobInfo, Failure> {
    let job = find(proxy, id).await?;
    proxy.catalog.cancel_job(&job).await?;
    get(proxy, id).await
}

fn info(job: &Job) -> pb::JobInfo {
    let (kind, subject) = job.work.describe();
    let detail = match (&job.state, &job.work) {
        (JobState::Failed { reason, .. }, _) => reason.clone(),
        _ if job.is_cancelled && !job.has_ended() => "stopping".to_owned(),
        (JobState::Pending, _) => String::new(),
        (_, Work::Import(import)) if !import.is_checked => "checking the files".to_owned(),
        (_, Work::Import(import)) => {
            format!("{} of {} rows are stored", import.rows, import.rows_total())
        }
        (JobState::Running, Work::Backup(_, progress)) => progress.phase.clone(),
        (JobState::Running, Work::Compaction(_)) => "merging".to_owned(),
        (JobState::Running, Work::Transition(it)) => format!("moving objects to {}", it.class),
        (JobState::Completed, Work::Transition(it)) => {
            format!("{} objects were moved to {}", it.moved, it.class)
        }
        (JobState::Completed, Work::Backup(..) | Work::Compaction(_)) => String::new(),
    };
    pb::JobInfo {
        id: job.id.unsigned_abs(),
        kind: kind.to_owned(),
        subject,
        state: job.state_name().to_owned(),
        percent: job.percent,
        detail,
        created_ms: job.created_ms,
        ended_ms: job.ended_ms,
        attempts: job.attempt,
        task: None,
        backup: None,
    }
}
