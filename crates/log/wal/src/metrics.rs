//! Metrics of the local log.

use std::time::Duration;

use holdfast_types::{ChannelId, Lsn};
use metrics::{counter, gauge, histogram};

/// Metrics of one channel. The number of channels is small and fixed, so their ids can be labels.
#[derive(Debug)]
pub(crate) struct ChannelMetrics {
    channel: String,
}

impl ChannelMetrics {
    pub(crate) fn new(channel: ChannelId) -> Self {
        let metrics = Self {
            channel: channel.to_string(),
        };
        // Creates the counter at 0. An alert watches its increase, and would miss the first
        // rejections otherwise.
        metrics.rejected(0, "full");
        metrics
    }

    /// Records that a batch became durable.
    pub(crate) fn batch(&self, records: usize, bytes: usize, took: Duration, last: Lsn) {
        let channel = || self.channel.clone();
        counter!("holdfast_wal_appended_records_total", "channel" => channel())
            .increment(records as u64);
        counter!("holdfast_wal_appended_bytes_total", "channel" => channel())
            .increment(bytes as u64);
        histogram!("holdfast_wal_batch_records", "channel" => channel()).record(records as f64);
        histogram!("holdfast_wal_batch_seconds", "channel" => channel()).record(took);
        gauge!("holdfast_wal_committed_lsn", "channel" => channel()).set(last.0 as f64);
    }

    /// Records that appends were rejected. `reason` is one of a few fixed words.
    pub(crate) fn rejected(&self, records: usize, reason: &'static str) {
        counter!("holdfast_wal_rejected_records_total", "channel" => self.channel.clone(), "reason" => reason)
            .increment(records as u64);
    }

    /// Records how many bytes are waiting to be written.
    pub(crate) fn queued(&self, bytes: usize) {
        gauge!("holdfast_wal_queue_bytes", "channel" => self.channel.clone()).set(bytes as f64);
    }

    /// Records that a reader was too far behind for the ring and read from files.
    pub(crate) fn read_from_files(&self, bytes: usize) {
        counter!("holdfast_wal_file_read_bytes_total", "channel" => self.channel.clone())
            .increment(bytes as u64);
    }
}
