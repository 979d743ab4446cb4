//! Settings of the quorum log's clients.

use std::time::Duration;

use holdfast_wal_protocol::place::CopyRule;
use serde::{Deserialize, Serialize};

/// Settings of the quorum log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// Size at which a channel accepts no more records, in bytes. It counts the records that are
    /// not durable yet. The last accepted one may exceed it.
    pub window_bytes: usize,
    /// Maximum number of records per channel that are not durable yet.
    pub window_records: usize,
    /// Approximate maximum size of one message to a log-node, in bytes.
    pub batch_bytes: usize,
    /// Size at which a log segment is sealed and the next one begins, in bytes.
    pub segment_bytes: u64,
    /// Age at which a log segment that is not empty is sealed and the next one begins.
    #[serde(with = "humantime_serde")]
    pub segment_age: Duration,
    /// Interval between heartbeats. An idle log sends half as many.
    #[serde(with = "humantime_serde")]
    pub heartbeat_interval: Duration,
    /// Time after which a message without an answer is sent again.
    #[serde(with = "humantime_serde")]
    pub resend_after: Duration,
    /// How far a log-node may lag behind before writes wait for it, in bytes.
    pub lag_bytes_max: u64,
    /// A log-node that makes no progress for this long gets no more of the current log segment. The
    /// same happens if the other log-nodes have to wait for it for half of this time.
    #[serde(with = "humantime_serde")]
    pub stall_timeout: Duration,
    /// If nothing could be written for this long, only because log-nodes lack free disk space,
    /// writes are refused.
    #[serde(with = "humantime_serde")]
    pub full_after: Duration,
    /// How long a recovery waits for a lost copy before it replaces it with one on another
    /// log-node.
    #[serde(with = "humantime_serde")]
    pub replace_after: Duration,
    /// Maximum time that a writer waits for log-nodes to confirm that it is still the writer.
    #[serde(with = "humantime_serde")]
    pub confirm_timeout: Duration,
    /// Time between requests of a reader at the end of a log, if the log-node cannot delay its
    /// answer until there are new records.
    #[serde(with = "humantime_serde")]
    pub poll_interval: Duration,
    /// Copies of each log segment.
    pub copies: usize,
    /// Durable copies required before a write is acknowledged.
    pub quorum: usize,
    /// Zones that those copies must span. Use 1 if all log-nodes are in one zone; the cluster then
    /// survives the failure of a node, but not of the zone.
    pub zones: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            window_bytes: 32 << 20,
            window_records: 4096,
            batch_bytes: 1 << 20,
            segment_bytes: 128 << 20,
            segment_age: Duration::from_secs(600),
            heartbeat_interval: Duration::from_millis(50),
            resend_after: Duration::from_millis(500),
            lag_bytes_max: 32 << 20,
            stall_timeout: Duration::from_secs(2),
            full_after: Duration::from_secs(4),
            replace_after: Duration::from_secs(3),
            confirm_timeout: Duration::from_secs(1),
            poll_interval: Duration::from_millis(5),
            copies: 3,
            quorum: 2,
            zones: 2,
        }
    }
}

impl Options {
    /// Checks that all values are in range.
    ///
    /// # Errors
    /// A message that names the setting.
    pub fn validate(&self) -> Result<(), String> {
        let positive = [
            ("window_bytes", self.window_bytes),
            ("window_records", self.window_records),
            ("batch_bytes", self.batch_bytes),
        ];
        for (name, value) in positive {
            if value == 0 {
                return Err(format!("{name}: 0 is below 1"));
            }
        }
        if self.segment_bytes < 1 << 16 {
            return Err(format!(
                "segment_bytes: {} is below 65536",
                self.segment_bytes
            ));
        }
        let times = [
            ("segment_age", self.segment_age),
            ("heartbeat_interval", self.heartbeat_interval),
            ("resend_after", self.resend_after),
            ("stall_timeout", self.stall_timeout),
            ("full_after", self.full_after),
            ("replace_after", self.replace_after),
            ("confirm_timeout", self.confirm_timeout),
            ("poll_interval", self.poll_interval),
        ];
        for (name, value) in times {
            if value < Duration::from_millis(1) {
                return Err(format!("{name}: {value:?} is below 1ms"));
            }
        }
        if !(2..=9).contains(&self.copies) {
            return Err(format!("copies: {} is not in 2..=9", self.copies));
        }
        if self.quorum < 2 || self.quorum > self.copies || self.quorum * 2 <= self.copies {
            return Err(format!(
                "quorum: {} is not a majority of {} copies, or is below 2",
                self.quorum, self.copies
            ));
        }
        if self.zones == 0 || self.zones > self.quorum {
            return Err(format!(
                "zones: {} is not in 1..={}",
                self.zones, self.quorum
            ));
        }
        Ok(())
    }

    /// Interval between the heartbeats that all writers of a process share.
    pub(crate) fn shared_heartbeat_interval(&self) -> Duration {
        // With a shorter interval, a writer's own heartbeats would never be due, and only those
        // repeat its confirmation requests.
        self.heartbeat_interval * 2
    }

    /// How many copies a log segment has, and how many of them an acknowledgement needs.
    #[must_use]
    pub fn rule(&self) -> CopyRule {
        CopyRule {
            copies: self.copies,
            quorum: self.quorum,
            zones: self.zones,
            ..CopyRule::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_would_lose_data_are_refused_by_name() {
        fn check(change: impl Fn(&mut Options), expect: &str) {
            let mut options = Options::default();
            assert_eq!(options.validate(), Ok(()));
            change(&mut options);
            let refused = options.validate().unwrap_err();
            assert!(refused.starts_with(expect), "{refused}");
        }
        check(|o| o.quorum = 1, "quorum");
        check(|o| o.copies = 4, "quorum");
        check(|o| o.quorum = 4, "quorum");
        check(|o| o.zones = 0, "zones");
        check(|o| o.zones = 3, "zones");
        check(|o| o.copies = 1, "copies");
        check(|o| o.window_bytes = 0, "window_bytes");
        check(|o| o.segment_bytes = 1, "segment_bytes");
        check(
            |o| o.heartbeat_interval = Duration::ZERO,
            "heartbeat_interval",
        );
    }
}
