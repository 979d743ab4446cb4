//! Settings of the scrub.

use std::time::Duration;

use holdfast_runtime::Reloadable;
use serde::{Deserialize, Serialize};

/// Settings of the scrub.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ScrubOptions {
    /// How often every byte of the store and of the second bucket is verified. With 0, never.
    #[serde(with = "humantime_serde")]
    pub interval: Duration,
    /// Shortest pause between quick passes, which find missing and rewritten files. With 0, none runs.
    #[serde(with = "humantime_serde")]
    pub quick_interval: Duration,
    /// Maximum bytes per second that these passes read. With 0, there is no limit.
    pub bytes_per_second: Reloadable<u64>,
    /// Whether damage is repaired without a command.
    pub repair: bool,
    /// Whether a bootstrap reads all files of the collections, or only compares their sizes.
    pub at_bootstrap: bool,
}

impl Default for ScrubOptions {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(24 * 3_600),
            quick_interval: Duration::from_secs(60),
            bytes_per_second: Reloadable::from(32 << 20),
            repair: true,
            at_bootstrap: true,
        }
    }
}
