//! Schedules of backups, and what they have done.

use std::collections::HashMap;

use futures::StreamExt;
use holdfast_types::{Code, Failure};

use super::{ATTEMPTS_MAX, Catalog, changed_too_often, put};
use crate::{Job, Schedule, ScheduleStatus, Txn, TxnOutcome, Versioned, codec, keys};

/// Maximum number of schedules.
const SCHEDULES_MAX: usize = 16;

/// A schedule and its status, with the versions that the next change compares with.
#[derive(Clone, Debug)]
pub struct StoredSchedule {
    /// The schedule.
    pub schedule: Schedule,
    /// What the schedule has done so far.
    pub status: ScheduleStatus,
    versions: (Versioned, Option<Versioned>),
}

impl Catalog {
    /// Adds a schedule, unless the same one exists.
    ///
    /// # Errors
    /// `InvalidArgument` for a bad or taken name; `QuotaExceeded`;
    /// any error of the store.
    pub async fn add_schedule(&self, schedule: &Schedule) -> Result<(), Failure> {
        schedule.check()?;
        self.check_may_write_to(&schedule.template.backup().location)
            .await?;
        let name = schedule.name();
        let key = keys::schedule(schedule.name());
        for _ in 0..ATTEMPTS_MAX {
            if let Some((mut present, _)) = self.read::<Schedule>(&key).await? {
                present.created_ms = schedule.created_ms;
                return (present == *schedule).then_some(()).ok_or_else(|| {
                    Failure::invalid(format!(
                        "there is another schedule {name} already: remove it first, which leaves its backups"
                    ))
                });
            }
            if self.store.range(keys::SCHEDULES).await?.items.len() >= SCHEDULES_MAX {
                let full = format!("there are {SCHEDULES_MAX} schedules already: remove one");
                return Err(Failure::new(Code::QuotaExceeded, full));
            }
            let txn = put(Txn::new().expect_unchanged(&key, None), &key, schedule)?;
            if self.store.txn(txn).await? != TxnOutcome::Failed {
                return Ok(());
            }
        }
        Err(changed_too_often("a schedule"))
    }

    /// Removes a schedule. Jobs that it has started continue.
    ///
    /// # Errors
    /// `InvalidArgument` if there is none of this name; any error of the store.
    pub async fn remove_schedule(&self, name: &str) -> Result<(), Failure> {
        let key = keys::schedule(name);
        if self.store.get(&key).await?.is_none() {
            return Err(Failure::invalid(format!("there is no schedule {name}")));
        }
        let txn = Txn::new().delete(key).delete(keys::schedule_status(name));
        Ok(self.store.txn(txn).await.map(drop)?)
    }

    /// All schedules by name, and the revision at which they were read.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn schedules(&self) -> Result<(Vec<StoredSchedule>, u64), Failure> {
        let found = self.store.range(keys::SCHEDULES).await?;
        let statuses = self.store.range(&keys::schedule_status("")).await?.items;
        let mut statuses: HashMap<_, _> = statuses
            .into_iter()
            .map(|it| (it.key.clone(), it))
            .collect();
        let mut schedules = Vec::new();
        for version in found.items {
            let schedule: Schedule = codec::decode(&version.key, &version.value)?;
            let noted = statuses.remove(&keys::schedule_status(schedule.name()));
            let status = noted.as_ref().map(|it| codec::decode(&it.key, &it.value));
            schedules.push(StoredSchedule {
                schedule,
                status: status.transpose()?.unwrap_or_default(),
                versions: (version, noted),
            });
        }
        Ok((schedules, found.revision))
    }

    /// Waits until a schedule is added or removed after this revision.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn wait_for_schedules(&self, revision: u64) -> Result<(), Failure> {
        let mut changes = self.store.watch(keys::SCHEDULES, revision).await?;
        Ok(changes.next().await.transpose().map(drop)?)
    }

    /// Saves the status of a schedule and adds the jobs that it names, in one transaction. Does
    /// nothing if the schedule or its status has changed since it was read, so of two coordinators
    /// only one starts a job.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn advance_schedule(
        &self,
        read: &StoredSchedule,
        status: &ScheduleStatus,
        jobs: &[Job],
    ) -> Result<(), Failure> {
        let key = keys::schedule_status(read.schedule.name());
        let (schedule, noted) = &read.versions;
        let txn = Txn::new()
            .expect_unchanged(&schedule.key, Some(schedule))
            .expect_unchanged(&key, noted.as_ref());
        let mut txn = put(txn, &key, status)?;
        for job in jobs {
            txn = put(txn, &job.key(), job)?;
        }
        Ok(self.store.txn(txn).await.map(drop)?)
    }
}
