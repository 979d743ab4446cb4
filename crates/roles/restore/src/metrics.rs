//! Metrics of schedules.

use std::time::Duration;

use holdfast_meta::{Schedule, ScheduleStatus};
use metrics::gauge;

/// Sets how old the newest good backup and trial of a schedule are, and how late the next ones.
pub(crate) fn schedule(schedule: &Schedule, status: &ScheduleStatus, now_ms: u64) {
    let since = |ms: u64| Duration::from_millis(now_ms.saturating_sub(ms)).as_secs_f64();
    let (backup_ms, trial_ms) = (status.backup.good_ms, status.trial.good_ms);
    for (kind, good_ms, due_ms) in [
        ("backup", backup_ms, Some(schedule.backup_after(backup_ms))),
        ("trial", trial_ms, schedule.trial_after(trial_ms)),
    ] {
        if let Some(due_ms) = due_ms {
            let age = since(good_ms.max(schedule.created_ms));
            set_schedule(schedule.name(), kind, age, since(due_ms));
        }
    }
}

/// Zeroes the gauges of a schedule that is removed, or that another coordinator runs.
pub(crate) fn no_schedule(name: &str) {
    for kind in ["backup", "trial"] {
        set_schedule(name, kind, 0.0, 0.0);
    }
}

fn set_schedule(name: &str, kind: &'static str, age: f64, overdue: f64) {
    gauge!("holdfast_schedule_age_seconds", "schedule" => name.to_owned(), "kind" => kind).set(age);
    gauge!("holdfast_schedule_overdue_seconds", "schedule" => name.to_owned(), "kind" => kind)
        .set(overdue);
}
