//! Metrics of the etcd client.

use std::time::Duration;

use metrics::{Gauge, counter, gauge, histogram};

/// Records a finished operation. `result` is `ok` or the name of a [`Code`](holdfast_types::Code).
pub(crate) fn operation(operation: &'static str, result: &'static str, took: Duration) {
    histogram!("holdfast_meta_etcd_operation_seconds", "operation" => operation).record(took);
    counter!("holdfast_meta_etcd_operations_total", "operation" => operation, "result" => result)
        .increment(1);
}

/// Counts a request that a member failed, and that goes to the next member.
pub(crate) fn member_failed(operation: &'static str) {
    counter!("holdfast_meta_etcd_member_failures_total", "operation" => operation).increment(1);
}

/// The number of etcd's members that have a vote, and of those among them that don't work.
pub(crate) fn members(voters: usize, down: usize) {
    gauge!("holdfast_meta_etcd_members").set(voters as f64);
    gauge!("holdfast_meta_etcd_members_down").set(down as f64);
}

/// Counts a watch stream that was opened, for the first time or after a break.
pub(crate) fn watch_opened() {
    counter!("holdfast_meta_etcd_watch_streams_total").increment(1);
}

/// Whether the etcd that answers is outdated, and therefore refused.
pub(crate) fn outdated(outdated: bool) {
    gauge!("holdfast_meta_etcd_outdated").set(f64::from(u8::from(outdated)));
}

/// A gauge that shows that old history remains because this user may not compact it. Dropping it
/// resets the gauge.
pub(crate) struct CompactionDenied(Gauge);

impl CompactionDenied {
    pub(crate) fn new() -> Self {
        Self(gauge!("holdfast_meta_etcd_compaction_denied"))
    }

    pub(crate) fn set(&self, is_denied: bool) {
        self.0.set(f64::from(u8::from(is_denied)));
    }
}

impl Drop for CompactionDenied {
    fn drop(&mut self) {
        self.set(false);
    }
}

/// Size and quota of the largest database of a member, and the number of members that refuse writes
/// because they are full.
pub(crate) fn database_size(members: impl Iterator<Item = (u64, u64)>, full: usize) {
    if let Some((bytes, quota)) = members.max() {
        gauge!("holdfast_meta_etcd_database_bytes").set(bytes as f64);
        gauge!("holdfast_meta_etcd_quota_bytes").set(quota as f64);
    }
    gauge!("holdfast_meta_etcd_full_members").set(full as f64);
}
