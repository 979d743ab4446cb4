//! Settings of the query-node.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::policy::Warmup;

/// Settings of the query-node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// How long an older manifest version is still served, counted from when a newer one replaced
    /// it and from its last read.
    #[serde(with = "humantime_serde")]
    pub linger: Duration,
    /// Interval between checks for versions and segments that need not be served any more.
    #[serde(with = "humantime_serde")]
    pub maintenance_interval: Duration,
    /// Maximum time that a read waits for the log to be applied, or for a segment to load.
    #[serde(with = "humantime_serde")]
    pub wait_max: Duration,
    /// Maximum backoff before loading a manifest version is retried.
    #[serde(with = "humantime_serde")]
    pub retry_max: Duration,
    /// How long a segment that belongs to other query-nodes stays open after its last read.
    #[serde(with = "humantime_serde")]
    pub spare_linger: Duration,
    /// Maximum bytes of such segments per shard. Beyond that, the least recently read are closed
    /// earlier.
    pub spare_bytes_max: u64,
    /// When fields and indexes without a `warmup` property are loaded: `sync` before a load is
    /// complete, `async` in the background, `disable` when a read needs them.
    pub warmup: Warmup,
    /// With more loaded collections than this, the least recently read become idle: they are
    /// closed until the next read.
    pub active_collections_max: usize,
    /// Minimum time since its last read before a collection becomes idle. At least 1 s.
    #[serde(with = "humantime_serde")]
    pub idle_after: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            linger: Duration::from_secs(10),
            maintenance_interval: Duration::from_secs(1),
            wait_max: Duration::from_secs(30),
            retry_max: Duration::from_secs(10),
            spare_linger: Duration::from_secs(120),
            spare_bytes_max: 8 << 30,
            warmup: Warmup::Sync,
            active_collections_max: 4_096,
            idle_after: Duration::from_secs(60),
        }
    }
}

impl Options {
    /// Validates the settings.
    ///
    /// # Errors
    /// The key, and what is wrong with its value.
    pub fn validate(&self) -> Result<(), String> {
        if self.maintenance_interval.is_zero() {
            return Err("maintenance_interval: it must not be zero".to_owned());
        }
        if self.idle_after < Duration::from_secs(1) {
            return Err("idle_after: it must be at least 1s".to_owned());
        }
        Ok(())
    }
}
