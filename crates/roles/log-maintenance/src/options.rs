//! Settings of a log-node's maintenance.

use std::time::Duration;

use holdfast_runtime::Reloadable;
use holdfast_wal_protocol::{
    maintenance::{LOSS_GRACE, LocalRetention, PROGRESS_TIMEOUT},
    place::CopyRule,
};
use serde::{Deserialize, Serialize};

/// Settings of the maintenance that runs next to each log-node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// Interval between maintenance passes. Each reads the state of all logs and asks the other
    /// log-nodes.
    #[serde(with = "humantime_serde")]
    pub pass_interval: Duration,
    /// Minimum copies of a log segment until it is in object storage. Repairs aim at more if the
    /// segment was written with more, or if `quorum_wal.copies` is higher.
    pub copies: usize,
    /// A log-node that does not answer for this long counts as lost, and its segments are
    /// re-replicated.
    #[serde(with = "humantime_serde")]
    pub loss_grace: Duration,
    /// If a log-node makes no progress with uploading or copying a segment for this long, the next
    /// one in line does it.
    #[serde(with = "humantime_serde")]
    pub progress_timeout: Duration,
    /// Time until object storage is tried again after a failure. Meanwhile segments are copied
    /// between log-nodes.
    #[serde(with = "humantime_serde")]
    pub store_retry_pause: Duration,
    /// Maximum bytes of segments that stay on this disk although they are in object storage. The
    /// oldest are dropped first.
    pub local_bytes_max: u64,
    /// Maximum time that segments stay on this disk although they are in object storage.
    #[serde(with = "humantime_serde")]
    pub local_age_max: Duration,
    /// Interval between scans for unreachable objects in object storage.
    #[serde(with = "humantime_serde")]
    pub garbage_interval: Duration,
    /// How long unreachable objects are kept, for readers that still use them.
    #[serde(with = "humantime_serde")]
    pub garbage_grace: Duration,
    /// Pause between scrubs. A scrub reads all sealed segments on this disk to find damage.
    #[serde(with = "humantime_serde")]
    pub scrub_interval: Duration,
    /// Maximum bytes per second that a scrub reads.
    pub scrub_bytes_per_second: Reloadable<u64>,
    /// Time until a request to another log-node is retried.
    #[serde(with = "humantime_serde")]
    pub resend_after: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            pass_interval: Duration::from_secs(5),
            copies: CopyRule::default().copies,
            loss_grace: LOSS_GRACE,
            progress_timeout: PROGRESS_TIMEOUT,
            store_retry_pause: Duration::from_secs(30),
            local_bytes_max: 4 << 30,
            local_age_max: Duration::from_secs(3600),
            garbage_interval: Duration::from_secs(600),
            garbage_grace: Duration::from_secs(600),
            scrub_interval: Duration::from_secs(24 * 3600),
            scrub_bytes_per_second: Reloadable::from(32 << 20),
            resend_after: Duration::from_millis(500),
        }
    }
}

impl Options {
    /// Refuses values that are out of range.
    ///
    /// # Errors
    /// Names the setting and the problem.
    pub fn validate(&self) -> Result<(), String> {
        let times = [
            ("pass_interval", self.pass_interval),
            ("progress_timeout", self.progress_timeout),
            ("store_retry_pause", self.store_retry_pause),
            ("garbage_interval", self.garbage_interval),
            ("scrub_interval", self.scrub_interval),
            ("resend_after", self.resend_after),
        ];
        for (name, value) in times {
            if value < Duration::from_millis(10) {
                return Err(format!("{name}: {value:?} is below 10ms"));
            }
        }
        if !(2..=9).contains(&self.copies) {
            return Err(format!("copies: {} is not in 2..=9", self.copies));
        }
        if self.scrub_bytes_per_second.get() == 0 {
            return Err("scrub_bytes_per_second: 0 would never end".to_owned());
        }
        Ok(())
    }

    pub(crate) fn rule(&self) -> CopyRule {
        CopyRule {
            copies: self.copies,
            ..CopyRule::default()
        }
    }

    pub(crate) fn local(&self) -> LocalRetention {
        LocalRetention {
            bytes: self.local_bytes_max,
            age: self.local_age_max,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_out_of_range_are_refused_by_name() {
        fn check(change: impl Fn(&mut Options), expect: &str) {
            let mut options = Options::default();
            assert_eq!(options.validate(), Ok(()));
            change(&mut options);
            let refused = options.validate().unwrap_err();
            assert!(refused.starts_with(expect), "{refused}");
        }
        check(|o| o.pass_interval = Duration::ZERO, "pass_interval");
        check(|o| o.scrub_interval = Duration::ZERO, "scrub_interval");
        check(|o| o.copies = 1, "copies");
        check(
            |o| o.scrub_bytes_per_second = 0.into(),
            "scrub_bytes_per_second",
        );
    }
}
