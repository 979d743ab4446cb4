//! Calls of administrators about schedules of backups. The coordinator finds them in the metadata store.

use holdfast_admission::audit::{Class, Names};
use holdfast_meta::{Schedule, StoredSchedule, Tiering};
use holdfast_proto::{
    admin::{
        self as pb,
        schedules_server::{Schedules, SchedulesServer},
    },
    backup,
};
use holdfast_types::{Failure, backup::BackupTask};
use tonic::{Request, Response, Status};

use crate::{Proxy, backups::REQUEST_BYTES_MAX, jobs::answer};

type Answer = Result<Response<pb::ScheduleList>, Status>;

impl Proxy {
    /// The service that adds, lists and removes schedules.
    #[must_use]
    pub fn into_schedules_server(self) -> SchedulesServer<Self> {
        SchedulesServer::new(self).max_decoding_message_size(REQUEST_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl Schedules for Proxy {
    async fn add(&self, request: Request<pb::Schedule>) -> Answer {
        let names = |schedule: &pb::Schedule| {
            let backup = schedule.create.as_ref().and_then(|it| it.backup.as_ref());
            about(backup.map_or("", |backup| &backup.name))
        };
        let admitted = self
            .admission
            .admit_admin("AddSchedule", Class::Definition, request, names);
        let (schedule, event) = admitted.await?;
        let added = async {
            let schedule = from_wire(schedule, self.clock.unix_ms())?;
            self.catalog.add_schedule(&schedule).await?;
            list(self).await
        };
        answer(added.await, event)
    }

    async fn list(&self, request: Request<pb::ListSchedules>) -> Answer {
        let admitted = self
            .admission
            .admit_admin("ListSchedules", Class::Read, request, |_| Names::default());
        let (_, event) = admitted.await?;
        answer(list(self).await, event)
    }

    async fn remove(&self, request: Request<pb::ScheduleName>) -> Answer {
        let names = |schedule: &pb::ScheduleName| about(&schedule.name);
        let admitted =
            self.admission
                .admit_admin("RemoveSchedule", Class::Definition, request, names);
        let (pb::ScheduleName { name }, event) = admitted.await?;
        let removed = async {
            self.catalog.remove_schedule(&name).await?;
            list(self).await
        };
        answer(removed.await, event)
    }
}

fn about(schedule: &str) -> Names {
    Names {
        subject: format!("schedule {schedule}"),
        ..Names::default()
    }
}

async fn list(proxy: &Proxy) -> Result<pb::ScheduleList, Failure> {
    let (all, _) = proxy.catalog.schedules().await?;
    let now_ms = proxy.clock.unix_ms();
    let schedules = all.into_iter().map(|read| info(read, now_ms)).collect();
    Ok(pb::ScheduleList { schedules })
}

fn from_wire(wire: pb::Schedule, created_ms: u64) -> Result<Schedule, Failure> {
    let pb::Schedule {
        create,
        when,
        keep,
        trial_every_ms,
        storage_class,
        storage_class_after_ms,
    } = wire;
    let task = create.map(pb::task::Task::Create);
    let BackupTask::Create(template) = backup::task_from_wire(pb::Task { task })? else {
        return Err(Failure::internal("a schedule creates no backup"));
    };
    Ok(Schedule {
        template,
        timing: when
            .parse()
            .map_err(|e| Failure::invalid(format!("when: {e}")))?,
        retention: keep
            .parse()
            .map_err(|e| Failure::invalid(format!("keep: {e}")))?,
        trial_every_ms: (trial_every_ms > 0).then_some(trial_every_ms),
        tiering: Tiering::new(storage_class, storage_class_after_ms),
        created_ms,
    })
}

fn info(
    StoredSchedule {
        schedule, status, ..
    }: StoredSchedule,
    now_ms: u64,
) -> pb::ScheduleInfo {
    let next_ms = schedule.next_backup(&status, now_ms);
    let known = |ms: u64| (ms > 0).then_some(ms);
    let create = match backup::task_to_wire(BackupTask::Create(schedule.template)).task {
        Some(pb::task::Task::Create(create)) => Some(create),
        _ => None,
    };
    let (backup_ms, trial_ms) = (known(status.backup.good_ms), known(status.trial.good_ms));
    let steps = [
        ("backup", status.backup),
        ("trial", status.trial),
        ("deletion", status.deletion),
        ("transition", status.transition),
    ];
    let problems = steps
        .into_iter()
        .filter_map(|(what, step)| Some(format!("the last {what} has failed: {}", step.problem?)));
    let tiering = schedule.tiering.unwrap_or_default();
    pb::ScheduleInfo {
        schedule: Some(pb::Schedule {
            create,
            when: schedule.timing.to_string(),
            keep: schedule.retention.to_string(),
            trial_every_ms: schedule.trial_every_ms.unwrap_or(0),
            storage_class: tiering.class,
            storage_class_after_ms: tiering.after_ms,
        }),
        next_ms,
        backup_ms,
        trial_ms,
        problems: problems.collect(),
    }
}
