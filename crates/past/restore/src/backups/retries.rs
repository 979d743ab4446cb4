//! Notices that the cause of a schedule's failed backup was repaired, so that it is retried at once.

use std::{path::Path, time::Duration};

use holdfast_meta::{BackupRecord, Schedule, ScheduleStep};
use holdfast_types::Failure;
use tokio::time::{Instant, timeout};

use super::Backups;

/// Pause between two attempts to open a location that has failed.
const WATCH_INTERVAL: Duration = Duration::from_secs(3);
/// Timeout for such an attempt, which delays the other schedules.
const OPEN_MAX: Duration = Duration::from_secs(5);

impl Backups {
    /// Has the schedules of a location retry their failed backups as soon as it can be opened.
    pub(super) fn watch_location(&self, location: &str) {
        if !location.is_empty() {
            let mut watched = self.watched_locations.lock();
            watched.insert(location.to_owned(), Instant::now());
        }
    }

    /// Whether the last backup of a schedule has failed, and the next is likely to succeed: its
    /// location opens again, or another backup there has succeeded since.
    pub(super) async fn is_repaired(
        &self,
        schedule: &Schedule,
        last: &ScheduleStep,
        now_ms: u64,
    ) -> Result<bool, Failure> {
        // The names of backups have whole seconds.
        if last.problem.is_none() || last.started_ms / 1_000 == now_ms / 1_000 {
            return Ok(false);
        }
        let location = &schedule.template.backup().location;
        let since = last.started_ms + 1..=now_ms;
        let has_succeeded = |it: &BackupRecord| {
            Path::new(&it.backup.location) == Path::new(location)
                && it.has_everything
                && it.requested_ms.is_some_and(|ms| since.contains(&ms))
        };
        let records = self.catalog.backup_records().await?;
        Ok(records.iter().any(has_succeeded) || self.opens_again(location).await)
    }

    async fn opens_again(&self, location: &str) -> bool {
        let next = self.watched_locations.lock().get(location).copied();
        if next.is_none_or(|at| Instant::now() < at) {
            return false;
        }
        let opening = async {
            self.catalog.check_may_write_to(location).await?;
            self.open_for_backups(location).await
        };
        let opened = timeout(OPEN_MAX, opening).await;
        let mut watched = self.watched_locations.lock();
        if matches!(opened, Ok(Err(_))) {
            watched.insert(location.to_owned(), Instant::now() + WATCH_INTERVAL);
            return false;
        }
        // A folder that hangs would hold a thread for each attempt, so it waits for the usual retry.
        watched.remove(location);
        opened.is_ok()
    }
}
