//! Settings of the scrub.

use std::time::Duration;

use holdfast_runtime::Reloadable;
use serde::{Deserialize, Serialize};

const DEFAULT_RATE: u64 = 32 << 20;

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
    /// Maximum bytes per second that these passes read. With 0, there is no limit. The default rises with
    /// the size of the store, so that a pass ends within `interval`.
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
            bytes_per_second: Reloadable::from(DEFAULT_RATE),
            repair: true,
            at_bootstrap: true,
        }
    }
}

impl ScrubOptions {
    /// The bytes per second at which a store of this size is read; 0 for no limit.
    pub(super) fn rate_for(&self, stored_bytes: u64) -> u64 {
        // The store and the second bucket each get a third of the interval.
        let needed = stored_bytes
            .saturating_mul(3)
            .checked_div(self.interval.as_secs());
        match self.bytes_per_second.get() {
            DEFAULT_RATE => DEFAULT_RATE.max(needed.unwrap_or(0)),
            chosen => chosen,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_rate_follows_the_size_of_the_store() {
        let mut options = ScrubOptions::default();
        assert_eq!(options.rate_for(1 << 30), DEFAULT_RATE);
        assert_eq!(options.rate_for(86_400 << 30), 3 << 30);
        options.bytes_per_second = 1_000.into();
        assert_eq!(options.rate_for(86_400 << 30), 1_000);
    }
}
