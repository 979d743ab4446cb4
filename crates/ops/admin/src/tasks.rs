//! Backups, restores, branches and history. The coordinator executes them.

use std::time::Duration;

use bytes::Bytes;
use holdfast_access::Principal;
use holdfast_admission::{audit::Event, recovery};
use holdfast_meta::Work;
use holdfast_node_api::coordinator::{
    CollectionName, InspectCopiesRequest, PurgeHistoryRequest, TrimHistoryRequest,
};
use holdfast_proto::{
    admin::{self as pb, job::Outcome, method, trim::What},
    backup::{self, logins_from_wire},
};
use holdfast_restore::locations::{SecondFolder, used_locations};
use holdfast_storage::second_bucket;
use holdfast_types::{Code, Failure, Timestamp, backup::Logins};

use crate::{
    AdminService,
    api::{Context, Refusal},
};

/// Polling interval for a task: short at first, because many tasks finish quickly.
const ASK_FIRST: Duration = Duration::from_millis(10);
const ASK_MAX: Duration = Duration::from_secs(1);

impl AdminService {
    /// Whether a user without the role `admin` may start, follow or cancel a task.
    pub(crate) async fn allows_task(
        &self,
        who: &Principal,
        path: &str,
        request: Bytes,
    ) -> Result<bool, Refusal> {
        let catalog = &self.region.catalog;
        let allows = |task: &_| recovery::allows_task(&catalog.snapshot(), who, task);
        if path == method::BACKUPS_GET.path || path == method::BACKUPS_CANCEL.path {
            let id = method::BACKUPS_GET.request(request)?.id;
            let work = catalog.job(id.cast_signed()).await?.map(|job| job.work);
            return Ok(matches!(&work, Some(Work::Backup(task, _)) if allows(task)));
        }
        let task = backup::task_from_wire(method::BACKUPS_START.request(request)?)?;
        if path != method::BACKUPS_START.path || !allows(&task) {
            return Ok(false);
        }
        let sources = self.region.coordinator.sources_of_task(task).await?;
        Ok(sources.iter().all(|it| recovery::allows_database(who, it)))
    }

    pub(crate) async fn start_task(
        &self,
        cx: &mut Context<'_>,
        task: pb::Task,
    ) -> Result<pb::Job, Failure> {
        let task = backup::task_from_wire(task)?;
        let job = if cx.caller.is_admin() {
            self.region.coordinator.start_backup_task(task).await?
        } else {
            self.proxy.admission.limiter.start_task(task).await?
        };
        let job = self.shown(cx.caller.principal(), job);
        if let Some(pending) = &mut cx.event {
            let event = &mut pending.event;
            cx.success = job
                .outcome
                .as_ref()
                .map_or("started", |it| result(it, event));
            if job.outcome.is_none() {
                event.details.push(("job", job.id.to_string()));
                let recording = self.clone().record_end(job.clone(), event.clone());
                drop(self.region.shutdown.spawn(recording));
            }
        }
        Ok(job)
    }

    /// Writes the second audit line of a task, whether or not its client waits for it.
    async fn record_end(self, job: pb::Job, mut event: Event) {
        let outcome = self.task_outcome(&Principal::Anybody, job).await;
        event.call = "EndBackupTask";
        event.result = outcome.map_or(Code::OutcomeUnknown.name(), |it| result(&it, &mut event));
        self.proxy.admission.audit.record(&event);
    }

    pub(crate) async fn task_state(
        &self,
        who: &Principal,
        id: u64,
        cancel: bool,
    ) -> Result<pb::Job, Failure> {
        let job = self.region.coordinator.backup_job_state(id, cancel).await?;
        Ok(self.shown(who, job))
    }

    /// Waits for the end of a task, also while the coordinator is replaced.
    pub(crate) async fn task_outcome(
        &self,
        who: &Principal,
        mut job: pb::Job,
    ) -> Result<Outcome, Failure> {
        let id = job.id;
        let mut pause = ASK_FIRST;
        let mut stops = false;
        while job.outcome.is_none() && !stops {
            stops = self.region.shutdown.triggered_within(pause).await;
            pause = (pause + pause / 8).min(ASK_MAX);
            // Unlike the coordinator, the metadata store still answers while this process stops.
            let stored = async {
                let found = self.find_job(id).await?;
                self.region.catalog.backup_job(&found).await
            };
            match tokio::time::timeout(3 * ASK_MAX, Box::pin(stored)).await {
                Ok(Ok(Some(state))) => job = self.shown(who, state),
                Ok(Err(gone)) if gone.code == Code::InvalidArgument => return Err(gone),
                _ => {}
            }
        }
        let why = format!("this process stops, and job {id} goes on: jobs/get has its outcome");
        job.outcome
            .ok_or_else(|| Failure::new(Code::OutcomeUnknown, why))
    }

    fn shown(&self, who: &Principal, mut job: pb::Job) -> pb::Job {
        if let Some(Outcome::Done(report)) = &mut job.outcome {
            recovery::hide_others(&self.region.catalog.snapshot(), who, report);
        }
        // Only a proxy knows whether its clients must log in.
        if let Some(Outcome::Done(report)) = &mut job.outcome
            && !self.gate.requires_login()
            && let Some(warning) =
                logins_from_wire(report.source_logins).and_then(Logins::warning_if_open)
        {
            report.notes.push(warning.to_owned());
        }
        job
    }

    pub(crate) async fn backup_locations(&self) -> Result<pb::BackupLocations, Failure> {
        let mut names = used_locations(&self.region.catalog, &*self.meta).await?;
        let named = self.config.store.backup_locations.keys();
        names.extend(
            named
                .filter(|name| **name != self.config.second_bucket.location)
                .cloned(),
        );
        names.remove("");
        let locations = names.into_iter().collect();
        Ok(pb::BackupLocations { locations })
    }

    pub(crate) async fn trim_history(&self, trim: pb::Trim) -> Result<pb::Trimmed, Failure> {
        let coordinator = &self.region.coordinator;
        let only_dropped = trim.only_dropped;
        let done = match trim.what {
            Some(What::KeepMs(keep_ms)) => {
                let request = TrimHistoryRequest { keep_ms };
                coordinator.trim_history(&request).await?
            }
            Some(What::Purge(it)) => {
                let name = CollectionName {
                    database: it.database,
                    collection: it.collection,
                };
                let request = PurgeHistoryRequest { name, only_dropped };
                coordinator.purge_history(&request).await?
            }
            None => return Err(Failure::invalid("it needs keep_ms or purge")),
        };
        Ok(pb::Trimmed {
            freed_bytes: done.freed_bytes,
            begin: done.begin,
        })
    }

    pub(crate) async fn renew_second_bucket(&self) -> Result<pb::RenewedSecondBucket, Failure> {
        let region = &self.region;
        let request = InspectCopiesRequest::default();
        let copies = region.coordinator.inspect_copies(&request).await?;
        if copies.second_bucket_lag_ms.is_none() {
            return Err(Failure::invalid(
                "this server has no second bucket: set second_bucket.location",
            ));
        }
        if SecondFolder::give_up(&*self.meta, &self.config.second_bucket.location).await? {
            // A copy that has vanished leaves nothing to keep.
            return Ok(pb::RenewedSecondBucket::default());
        }
        let now = Timestamp::from_unix_ms(region.clock.unix_ms());
        let renewing = second_bucket::renew(&*self.meta, now);
        // The move may take hours, which must not keep this process from stopping.
        let stop = region.shutdown.token();
        let renewed = stop.run_until_cancelled(renewing).await;
        let (location, folder) = renewed.ok_or_else(|| {
            let problem =
                "this process stops, and the renewal goes on without it: repeat the command";
            Failure::new(Code::Unavailable, problem)
        })??;
        let kept = if self.config.store.backup_locations.contains_key(&location) {
            format!("the folder {folder} of the location {location}")
        } else {
            format!("{}/{folder}", location.trim_end_matches('/'))
        };
        Ok(pb::RenewedSecondBucket { kept })
    }
}

/// The result of a task in the audit log. The message of a failure may quote a filter, so the event
/// gets only its code.
fn result(outcome: &Outcome, event: &mut Event) -> &'static str {
    match outcome {
        Outcome::Done(report) if report.damage.is_empty() => "ok",
        Outcome::Done(_) => "incomplete",
        Outcome::Failed(why) => {
            event.details.push(("error", why.code.clone()));
            "failed"
        }
    }
}
