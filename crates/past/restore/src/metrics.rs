//! Metrics of schedules, and of the space in the store.

use std::time::Duration;

use holdfast_meta::{Schedule, ScheduleStatus};
use holdfast_storage::space::Usage;
use metrics::{counter, gauge};

/// Sets the gauges for the age of a schedule's newest good backup and test restore, and for how
/// overdue the next ones are.
pub(crate) fn schedule(schedule: &Schedule, status: &ScheduleStatus, now_ms: u64) {
    let since = |ms: u64| Duration::from_millis(now_ms.saturating_sub(ms)).as_secs_f64();
    set_shrunk(schedule.name(), status.shrunk_ms.is_some());
    let backup_ms = status.backup.good_ms;
    let trial_ms = status.trial.good_ms;
    for (kind, good_ms, due_ms) in [
        ("backup", backup_ms, Some(schedule.backup_after(backup_ms))),
        ("trial", trial_ms, schedule.test_restore_after(trial_ms)),
    ] {
        if let Some(due_ms) = due_ms {
            let age = since(good_ms.max(schedule.created_ms));
            set_schedule(schedule.name(), kind, age, since(due_ms));
        }
    }
}

/// Zeroes the gauges of a schedule that is removed, or that another coordinator runs.
pub(crate) fn no_schedule(name: &str) {
    set_shrunk(name, false);
    for kind in ["backup", "trial"] {
        set_schedule(name, kind, 0.0, 0.0);
    }
}

fn set_shrunk(name: &str, has_shrunk: bool) {
    gauge!("holdfast_schedule_shrunk", "schedule" => name.to_owned()).set(u8::from(has_shrunk));
}

fn set_schedule(name: &str, kind: &'static str, age: f64, overdue: f64) {
    gauge!("holdfast_schedule_age_seconds", "schedule" => name.to_owned(), "kind" => kind).set(age);
    gauge!("holdfast_schedule_overdue_seconds", "schedule" => name.to_owned(), "kind" => kind)
        .set(overdue);
}

/// Sets what the store's bytes are used for.
pub(crate) fn usage(usage: &Usage) {
    for (purpose, bytes) in usage.by_purpose() {
        gauge!("holdfast_store_bytes", "purpose" => purpose).set(bytes as f64);
    }
    gauge!("holdfast_disk_free_bytes").set(usage.disk.free as f64);
    gauge!("holdfast_disk_bytes").set(usage.disk.total as f64);
    let ms = usage.history_from.map_or(0, |from| {
        usage.measured.unix_ms().saturating_sub(from.unix_ms())
    });
    gauge!("holdfast_history_seconds").set(Duration::from_millis(ms).as_secs_f64());
}

/// Counts the times that history was given up without a command.
pub(crate) fn trims(reason: &'static str, count: u64) {
    counter!("holdfast_history_trims_total", "reason" => reason).increment(count);
}
