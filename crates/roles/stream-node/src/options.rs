//! Settings of the stream-node.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Settings of the stream-node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// A shard is flushed when its new rows take this much memory, and earlier when three quarters
    /// of them, and 32 MiB, are replaced or deleted rows. At least 1 MiB.
    pub segment_bytes_max: u64,
    /// A shard is flushed when the log has grown by this much since the first row that is not
    /// flushed. This limits how much a restart has to replay. At least 1 MiB.
    pub replay_bytes_max: u64,
    /// A shard is flushed, at the latest, when its oldest unflushed row is about this old. Until
    /// then the archive must keep the log from that row on, and a restore replays it.
    #[serde(with = "humantime_serde")]
    pub unflushed_age_max: Duration,
    /// A shard of an indexed collection is flushed early, so that its new rows get the index, when
    /// they take this much memory and are enough for an index. At least 1 MiB; as much as
    /// `stream_node.segment_bytes_max` turns early flushes off.
    pub early_flush_bytes: u64,
    /// An early flush waits until no row was inserted for this long. While the new rows are being
    /// searched, it only waits this long after the last flush.
    #[serde(with = "humantime_serde")]
    pub early_flush_delay: Duration,
    /// How long a flushed segment still answers reads of older manifest versions, counted from the
    /// flush and from the last such read. Also how long the log is kept after a flush made it
    /// unnecessary.
    #[serde(with = "humantime_serde")]
    pub linger: Duration,
    /// Interval between rounds of maintenance: dropping segments that are past `linger`, trimming
    /// the log, and checking whether a flush is due.
    #[serde(with = "humantime_serde")]
    pub maintenance_interval: Duration,
    /// How long a write waits for memory before it is refused.
    #[serde(with = "humantime_serde")]
    pub memory_wait_max: Duration,
    /// Maximum size of the writes in flight to the log. At least 1 MiB.
    pub inflight_bytes_max: u64,
    /// Maximum backoff before a failed flush is retried.
    #[serde(with = "humantime_serde")]
    pub flush_retry_max: Duration,
    /// How far ahead of this node's clock the timestamp of a read may be.
    #[serde(with = "humantime_serde")]
    pub future_read_max: Duration,
    /// Whether the log is archived: copied to the object store continuously. If not, losing the
    /// log's disks loses what was not flushed.
    pub archive: bool,
    /// Interval between puts into the archive, per channel that is written to. Losing the log's
    /// disks loses the writes of up to this interval plus one put. From 10 ms to 1 h.
    #[serde(with = "humantime_serde")]
    pub archive_interval: Duration,
    /// Interval between passes that combine small files of the archive and delete old ones. What is
    /// obsolete stays at least this long, for anyone who reads or copies the archive. From 10 ms to
    /// 1 h.
    #[serde(with = "humantime_serde")]
    pub archive_cleanup_interval: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes_max: 512 << 20,
            replay_bytes_max: 512 << 20,
            unflushed_age_max: Duration::from_secs(3_600),
            early_flush_bytes: 8 << 20,
            early_flush_delay: Duration::from_secs(3),
            linger: Duration::from_secs(5),
            maintenance_interval: Duration::from_millis(500),
            memory_wait_max: Duration::from_secs(2),
            inflight_bytes_max: 256 << 20,
            flush_retry_max: Duration::from_secs(10),
            future_read_max: Duration::from_secs(5),
            archive: true,
            archive_interval: Duration::from_millis(500),
            archive_cleanup_interval: Duration::from_secs(300),
        }
    }
}

impl Options {
    /// Validates the settings.
    ///
    /// # Errors
    /// The key, and what is wrong with its value.
    pub fn validate(&self) -> Result<(), String> {
        for (key, bytes, least) in [
            ("segment_bytes_max", self.segment_bytes_max, 1 << 20),
            ("replay_bytes_max", self.replay_bytes_max, 1 << 20),
            ("early_flush_bytes", self.early_flush_bytes, 1 << 20),
            ("inflight_bytes_max", self.inflight_bytes_max, 1 << 20),
        ] {
            if bytes < least {
                return Err(format!("{key}: {bytes} is less than {least}"));
            }
        }
        if self.maintenance_interval.is_zero() {
            return Err("maintenance_interval: it must not be zero".to_owned());
        }
        let least = Duration::from_millis(10);
        let most = Duration::from_secs(3_600);
        if !(least..=most).contains(&self.archive_interval) {
            return Err(format!(
                "archive_interval: {:?} is not in 10ms..=1h; to turn the archive off, set archive = false",
                self.archive_interval
            ));
        }
        if !(least..=most).contains(&self.archive_cleanup_interval) {
            return Err(format!(
                "archive_cleanup_interval: {:?} is not in 10ms..=1h",
                self.archive_cleanup_interval
            ));
        }
        Ok(())
    }
}
