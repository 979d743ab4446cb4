//! Schedules: which backups the server makes by itself, when, and which of them stay.

mod retention;
#[cfg(test)]
mod tests;
mod timing;

use holdfast_types::{
    Failure, Timestamp,
    backup::{BackupName, NewBackup},
};
use time::OffsetDateTime;

pub use retention::Retention;
pub use timing::Timing;

use crate::check_no_secret;

/// Maximum length of the name of a schedule. Those of its backups are longer.
const NAME_LENGTH_MAX: usize = 64;
/// Time after which a backup that has failed is tried again, if the next one is not due before.
const BACKUP_RETRY_MS: u64 = 15 * 60_000;
/// The same for a trial, which costs more.
const TRIAL_RETRY_MS: u64 = 60 * 60_000;

/// A schedule. It is a definition, so the mirror has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The contents and location of each backup. The name is that of the schedule.
    pub template: NewBackup,
    /// When backups are due.
    pub timing: Timing,
    /// Which of them stay.
    pub retention: Retention,
    /// Milliseconds between two trial restores, if there are any.
    pub trial_every_ms: Option<u64>,
    /// When it was added, in Unix milliseconds.
    pub created_ms: u64,
}

/// What a schedule has done. It is not a definition: without it, the schedule starts over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduleStatus {
    /// Making backups.
    pub backup: ScheduleStep,
    /// Restoring the newest one on trial.
    pub trial: ScheduleStep,
    /// Deleting backups. Its `good_ms` is that of the backup after which nothing was left to do.
    pub deletion: ScheduleStep,
}

/// The jobs of one kind that a schedule starts. Times are Unix milliseconds, and 0 for none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduleStep {
    /// The job whose outcome is not noted yet.
    pub job: Option<i64>,
    /// When the last job began.
    pub started_ms: u64,
    /// When the last successful one began.
    pub good_ms: u64,
    /// Why the last one has failed.
    pub problem: Option<String>,
}

impl Schedule {
    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.template.backup.name
    }

    /// Refuses a name that its backups could not have, and a place that must not be stored.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let name = self.name();
        if !(1..=NAME_LENGTH_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
            return Err(Failure::invalid(format!(
                "the name of a schedule takes 1 to {NAME_LENGTH_MAX} letters, digits, hyphens and underscores"
            )));
        }
        check_no_secret(&self.template.backup.location)
    }

    /// Its backup that began at this time, with a name such as `hourly-20270105T100000Z`.
    #[must_use]
    pub fn backup_at(&self, started_ms: u64) -> BackupName {
        let time = Timestamp::from_unix_ms(started_ms)
            .to_utc()
            .replace(['-', ':'], "");
        let seconds = time.split('.').next().unwrap_or_default();
        BackupName {
            location: self.template.backup.location.clone(),
            name: format!("{}-{seconds}Z", self.name()),
        }
    }

    /// When a backup began, to the second, if it has the name of one of this schedule.
    #[must_use]
    pub fn time_of(&self, backup: &str) -> Option<u64> {
        let time = backup.strip_prefix(self.name())?.strip_prefix('-')?;
        let (year, month, day) = (time.get(..4)?, time.get(4..6)?, time.get(6..8)?);
        let (hour, minute, second) = (time.get(9..11)?, time.get(11..13)?, time.get(13..15)?);
        let text = format!("{year}-{month}-{day}T{hour}:{minute}:{second}Z");
        let started_ms = Timestamp::from_rfc3339(&text)?.unix_ms();
        (self.backup_at(started_ms).name == backup).then_some(started_ms)
    }

    /// When the backup after one that began at `last_ms` is due. The first one is due at once.
    #[must_use]
    pub fn backup_after(&self, last_ms: u64) -> u64 {
        match last_ms {
            0 => self.created_ms,
            _ => self.timing.next_after(last_ms),
        }
    }

    /// Like [`Self::backup_after`], for trials.
    #[must_use]
    pub fn trial_after(&self, last_ms: u64) -> Option<u64> {
        self.trial_every_ms.map(|every| match last_ms {
            0 => self.created_ms,
            _ => last_ms.saturating_add(every),
        })
    }

    /// When the next backup begins, unless one is still running then.
    #[must_use]
    pub fn next_backup(&self, status: &ScheduleStatus, now_ms: u64) -> u64 {
        let step = &status.backup;
        step.next(self.backup_after(step.started_ms), BACKUP_RETRY_MS, now_ms)
    }

    /// When the next trial begins. `None` without trials, or without a backup to try.
    #[must_use]
    pub fn next_trial(&self, status: &ScheduleStatus, now_ms: u64) -> Option<u64> {
        let step = &status.trial;
        let due = self.trial_after(step.started_ms)?;
        (status.backup.good_ms > 0).then(|| step.next(due, TRIAL_RETRY_MS, now_ms))
    }
}

impl ScheduleStep {
    fn next(&self, due_ms: u64, retry_ms: u64, now_ms: u64) -> u64 {
        // A clock that was far ahead must not stop backups until its time has come.
        if self.started_ms == 0 || self.started_ms > now_ms.saturating_add(retry_ms) {
            return now_ms;
        }
        match self.problem {
            Some(_) => due_ms.min(self.started_ms.saturating_add(retry_ms)),
            None => due_ms,
        }
    }
}

/// The date and time in UTC. `None` after the year 9999.
fn calendar(unix_ms: u64) -> Option<OffsetDateTime> {
    OffsetDateTime::from_unix_timestamp((unix_ms / 1_000).cast_signed()).ok()
}
