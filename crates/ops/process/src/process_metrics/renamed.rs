//! Metrics that had other names in earlier releases. They are served under both, so that dashboards
//! and alerts keep working.

use std::fmt::Write;

/// The name of a counter or gauge, and its deprecated name.
const RENAMED: &[(&str, &str)] = &[
    ("holdfast_build_info", "holdfast_version"),
    (
        "holdfast_journal_appended_bytes_total",
        "holdfast_journal_append_bytes",
    ),
    (
        "holdfast_journal_rejected_submissions_total",
        "holdfast_journal_reject_submissions",
    ),
    ("holdfast_journal_syncs_total", "holdfast_journal_syncs"),
    (
        "holdfast_log_maintenance_copied_segments_total",
        "holdfast_log_keeper_copied_segments",
    ),
    (
        "holdfast_log_maintenance_damaged_logs",
        "holdfast_log_keeper_damaged_logs",
    ),
    (
        "holdfast_log_maintenance_damaged_reads_total",
        "holdfast_log_keeper_damaged_places",
    ),
    (
        "holdfast_log_maintenance_deleted_objects_total",
        "holdfast_log_keeper_deleted_objects",
    ),
    (
        "holdfast_log_maintenance_dropped_segments_total",
        "holdfast_log_keeper_dropped_segments",
    ),
    (
        "holdfast_log_maintenance_object_storage_down",
        "holdfast_log_keeper_object_storage_down",
    ),
    (
        "holdfast_log_maintenance_repaired_records_total",
        "holdfast_log_keeper_mended_entries",
    ),
    (
        "holdfast_log_maintenance_scrubbed_bytes_total",
        "holdfast_log_keeper_scrubbed_bytes",
    ),
    (
        "holdfast_log_maintenance_under_replicated_segments",
        "holdfast_log_keeper_under_replicated_segments",
    ),
    (
        "holdfast_log_maintenance_unreadable_segments",
        "holdfast_log_keeper_unreadable_segments",
    ),
    (
        "holdfast_log_maintenance_uploaded_segments_total",
        "holdfast_log_keeper_uploaded_segments",
    ),
    (
        "holdfast_meta_etcd_member_failures_total",
        "holdfast_meta_etcd_member_failures",
    ),
    (
        "holdfast_meta_etcd_operations_total",
        "holdfast_meta_etcd_operations",
    ),
    (
        "holdfast_meta_etcd_watch_streams_total",
        "holdfast_meta_etcd_watch_streams",
    ),
    (
        "holdfast_query_node_cold_reads_total",
        "holdfast_query_node_reads_that_open_segments_total",
    ),
    (
        "holdfast_quorum_wal_dropped_requests_total",
        "holdfast_quorum_wal_requests_dropped",
    ),
    (
        "holdfast_quorum_wal_stalled_reads_total",
        "holdfast_quorum_wal_unreadable",
    ),
    (
        "holdfast_routing_retried_reads_total",
        "holdfast_routes_shares_asked_again_total",
    ),
    (
        "holdfast_runtime_cpu_long_jobs",
        "holdfast_runtime_cpu_long_works",
    ),
    (
        "holdfast_runtime_cpu_pending_jobs",
        "holdfast_runtime_cpu_pending_works",
    ),
    (
        "holdfast_wal_appended_bytes_total",
        "holdfast_wal_append_bytes",
    ),
    (
        "holdfast_wal_appended_records_total",
        "holdfast_wal_append_records",
    ),
    (
        "holdfast_wal_file_read_bytes_total",
        "holdfast_wal_file_read_bytes",
    ),
    (
        "holdfast_wal_rejected_records_total",
        "holdfast_wal_reject_records",
    ),
];

/// Appends the renamed metrics to a page in Prometheus's text format, under their deprecated names.
pub(crate) fn with_deprecated_names(mut page: String) -> String {
    let mut copies = String::new();
    for line in page.lines() {
        let (is_type, named) = match line.strip_prefix("# TYPE ") {
            Some(rest) => (true, rest),
            None => (false, line),
        };
        let (name, rest) = named.split_at(named.find([' ', '{']).unwrap_or(0));
        let Some((_, deprecated)) = RENAMED.iter().find(|(current, _)| *current == name) else {
            continue;
        };
        // Writing to a string can't fail.
        let _ = if is_type {
            writeln!(
                copies,
                "# HELP {deprecated} Deprecated: use {name}.\n# TYPE {deprecated}{rest}"
            )
        } else {
            writeln!(copies, "{deprecated}{rest}")
        };
    }
    page += &copies;
    page
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process_metrics::{PAGE, row};

    #[test]
    fn a_renamed_metric_is_served_under_both_names() {
        let page = "# HELP holdfast_journal_syncs_total Syncs.\n\
            # TYPE holdfast_journal_syncs_total counter\n\
            holdfast_journal_syncs_total 7\n\n\
            # TYPE holdfast_ready gauge\n\
            holdfast_ready{roles=\"holdfast_build_info\"} 1\n\n\
            # TYPE holdfast_build_info gauge\n\
            holdfast_build_info{version=\"1 (a)\"} 1\n\n";
        let copies = "# HELP holdfast_journal_syncs Deprecated: use holdfast_journal_syncs_total.\n\
            # TYPE holdfast_journal_syncs counter\n\
            holdfast_journal_syncs 7\n\
            # HELP holdfast_version Deprecated: use holdfast_build_info.\n\
            # TYPE holdfast_version gauge\n\
            holdfast_version{version=\"1 (a)\"} 1\n";
        assert_eq!(
            with_deprecated_names(page.to_owned()),
            [page, copies].concat()
        );
    }

    #[test]
    fn every_renamed_metric_exists_and_has_one_series_for_each_set_of_labels() {
        for (current, _) in RENAMED {
            let found = PAGE
                .lines()
                .filter_map(row)
                .find(|(name, ..)| name == current);
            assert!(
                matches!(found, Some((_, "counter" | "gauge", _))),
                "{current}"
            );
        }
    }
}
