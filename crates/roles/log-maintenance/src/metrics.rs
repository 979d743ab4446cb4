//! Names of the metrics.

pub(crate) const UNDER_REPLICATED: &str = "holdfast_log_maintenance_under_replicated_segments";
pub(crate) const UNREADABLE: &str = "holdfast_log_maintenance_unreadable_segments";
pub(crate) const DAMAGED_LOGS: &str = "holdfast_log_maintenance_damaged_logs";
pub(crate) const STORE_DOWN: &str = "holdfast_log_maintenance_object_storage_down";
pub(crate) const UPLOADED: &str = "holdfast_log_maintenance_uploaded_segments_total";
pub(crate) const COPIED: &str = "holdfast_log_maintenance_copied_segments_total";
pub(crate) const DROPPED: &str = "holdfast_log_maintenance_dropped_segments_total";
pub(crate) const OBJECTS_DELETED: &str = "holdfast_log_maintenance_deleted_objects_total";
pub(crate) const SCRUBBED: &str = "holdfast_log_maintenance_scrubbed_bytes_total";
pub(crate) const DAMAGED: &str = "holdfast_log_maintenance_damaged_reads_total";
pub(crate) const REPAIRED: &str = "holdfast_log_maintenance_repaired_records_total";
