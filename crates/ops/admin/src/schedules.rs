//! Calls of administrators about schedules of backups. The coordinator finds them in the metadata store.

use holdfast_meta::{Schedule, StoredSchedule, Tiering};
use holdfast_proto::{
    admin as pb,
    backup::{self, BackupTask},
};
use holdfast_types::Failure;

use crate::AdminService;

type Answer = Result<pb::ScheduleList, Failure>;

impl AdminService {
    pub(crate) async fn add_schedule(&self, schedule: pb::Schedule) -> Answer {
        let schedule = from_wire(schedule, self.region.clock.unix_ms())?;
        self.region.catalog.add_schedule(&schedule).await?;
        self.schedules().await
    }

    pub(crate) async fn remove_schedule(&self, name: &str) -> Answer {
        self.region.catalog.remove_schedule(name).await?;
        self.schedules().await
    }

    pub(crate) async fn schedules(&self) -> Answer {
        let (all, _) = self.region.catalog.schedules().await?;
        let now_ms = self.region.clock.unix_ms();
        let schedules = all.into_iter().map(|read| info(read, now_ms)).collect();
        Ok(pb::ScheduleList { schedules })
    }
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
    let task = create.map(BackupTask::Create);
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
    let backup_ms = known(status.backup.good_ms);
    let trial_ms = known(status.trial.good_ms);
    let shrinkage = crate::verdict::shrinkage(&status);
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
            create: Some(schedule.template),
            when: schedule.timing.to_string(),
            keep: schedule.retention.to_string(),
            trial_every_ms: schedule.trial_every_ms.unwrap_or(0),
            storage_class: tiering.class,
            storage_class_after_ms: tiering.after_ms,
        }),
        next_ms,
        backup_ms,
        trial_ms,
        problems: problems.chain(shrinkage).collect(),
    }
}
