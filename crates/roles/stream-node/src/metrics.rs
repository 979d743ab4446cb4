//! What the stream-node measures.

use std::time::Duration;

use holdfast_wal::record::WriteCounts;
use metrics::{counter, gauge, histogram};

/// Counts the rows and deleted keys of a write, and how long it took from arrival to
/// acknowledgement.
pub(crate) fn write_done(counts: WriteCounts, seconds: f64) {
    counter!("holdfast_stream_rows_written_total").increment(counts.rows);
    counter!("holdfast_stream_rows_updated_total").increment(counts.updates);
    counter!("holdfast_stream_keys_deleted_total").increment(counts.deletes);
    histogram!("holdfast_stream_write_seconds").record(seconds);
}

/// Counts a write that was refused, by the name of its failure code.
pub(crate) fn write_refused(code: &'static str) {
    counter!("holdfast_stream_writes_refused_total", "code" => code).increment(1);
}

/// Counts a flush of one shard.
pub(crate) fn flush_done(rows: u64, bytes: u64, seconds: f64) {
    counter!("holdfast_stream_flushes_total").increment(1);
    counter!("holdfast_stream_flushed_rows_total").increment(rows);
    counter!("holdfast_stream_flushed_bytes_total").increment(bytes);
    histogram!("holdfast_stream_flush_seconds").record(seconds);
}

/// Counts a flush that failed and will be retried.
pub(crate) fn flush_failed() {
    counter!("holdfast_stream_flush_failures_total").increment(1);
}

/// Counts a file that was put into the archive, and the bytes of its records.
pub(crate) fn archived(bytes: u64) {
    counter!("holdfast_stream_archived_files_total").increment(1);
    counter!("holdfast_stream_archived_bytes_total").increment(bytes);
}

/// Counts an attempt to archive records that failed and will be retried.
pub(crate) fn archive_failed() {
    counter!("holdfast_stream_archive_failures_total").increment(1);
}

/// For how long the oldest record that is not archived has been waiting.
pub(crate) fn archive_lag(channel: u32, lag: Duration) {
    gauge!("holdfast_stream_archive_lag_seconds", "channel" => channel.to_string())
        .set(lag.as_secs_f64());
}

/// Position of the last applied record.
pub(crate) fn applied(channel: u32, lsn: u64) {
    gauge!("holdfast_stream_applied_lsn", "channel" => channel.to_string()).set(lsn as f64);
}

/// How far the timestamps of this node are ahead of its time.
pub(crate) fn timestamp_lead(ms: u64) {
    gauge!("holdfast_stream_timestamp_lead_seconds").set(ms as f64 / 1_000.0);
}

/// Number of log records that a start read.
pub(crate) fn replayed(channel: u32, records: u64) {
    gauge!("holdfast_stream_replayed_records", "channel" => channel.to_string())
        .set(records as f64);
}

/// How long one phase of a take-over took.
pub(crate) fn took_over(phase: &'static str, seconds: f64) {
    histogram!("holdfast_stream_take_over_seconds", "phase" => phase).record(seconds);
}

/// Counts a standby that had applied a record which the log does not have.
pub(crate) fn ahead_of_log() {
    counter!("holdfast_stream_ahead_of_log_total").increment(1);
}
