//! Metrics of the journal.

use std::time::Duration;

use metrics::{counter, gauge, histogram};

/// Records that a group became durable. Writing and syncing it took `took`.
pub(crate) fn group(submissions: usize, records: usize, bytes: usize, took: Duration) {
    counter!("holdfast_journal_syncs_total").increment(1);
    counter!("holdfast_journal_appended_bytes_total").increment(bytes as u64);
    histogram!("holdfast_journal_group_submissions").record(submissions as f64);
    histogram!("holdfast_journal_group_records").record(records as f64);
    histogram!("holdfast_journal_group_bytes").record(bytes as f64);
    histogram!("holdfast_journal_sync_seconds").record(took);
}

/// Records that submissions were rejected. `reason` is one of a few fixed words.
pub(crate) fn rejected(submissions: usize, reason: &'static str) {
    counter!("holdfast_journal_rejected_submissions_total", "reason" => reason)
        .increment(submissions as u64);
}

/// Records how many bytes are waiting to be written.
pub(crate) fn queued(bytes: usize) {
    gauge!("holdfast_journal_queue_bytes").set(bytes as f64);
}
