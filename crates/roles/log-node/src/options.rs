//! Settings of a log-node.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Settings of a log-node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// Maximum bytes of entries that wait for the disk. Beyond that, appends are refused as busy.
    pub pending_bytes_max: u64,
    /// Maximum number of entries in one answer.
    pub read_entries_max: usize,
    /// Approximate bytes of the newest entries kept in memory. Readers that follow a log closely
    /// are served from there.
    pub recent_bytes_max: u64,
    /// Maximum number of concurrent reads of the disk.
    pub reads_max: usize,
    /// Interval between checks of the disk's free space.
    #[serde(with = "humantime_serde")]
    pub space_check_interval: Duration,
    /// Interval between increments of the disk's generation. If an old copy of the disk is started,
    /// it is recognised as old only if it was made before the last increment.
    #[serde(with = "humantime_serde")]
    pub generation_interval: Duration,
    /// If less than this share of the disk is free, in percent, writers are asked to slow down, and
    /// new segments go to other log-nodes if there are any.
    pub free_percent_low: u8,
    /// If less than this share of the disk is free, in percent, the log-node refuses entries.
    pub free_percent_min: u8,
    /// Settings of the journal.
    pub journal: holdfast_journal::Options,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            pending_bytes_max: 64 << 20,
            read_entries_max: 4096,
            recent_bytes_max: 64 << 20,
            reads_max: 16,
            space_check_interval: Duration::from_secs(1),
            generation_interval: Duration::from_secs(10),
            free_percent_low: 20,
            free_percent_min: 5,
            journal: holdfast_journal::Options::default(),
        }
    }
}

impl Options {
    /// Refuses values that are out of range.
    ///
    /// # Errors
    /// Names the setting and the problem.
    pub fn validate(&self) -> Result<(), String> {
        if self.pending_bytes_max == 0 {
            return Err("pending_bytes_max: 0 would refuse everything".to_owned());
        }
        if self.read_entries_max == 0 || self.reads_max == 0 {
            return Err("read_entries_max, reads_max: 0 would refuse everything".to_owned());
        }
        if self.space_check_interval < Duration::from_millis(10) {
            return Err(format!(
                "space_check_interval: {:?} is below 10ms",
                self.space_check_interval
            ));
        }
        if self.generation_interval < Duration::from_millis(10) {
            return Err(format!(
                "generation_interval: {:?} is below 10ms",
                self.generation_interval
            ));
        }
        if self.free_percent_low > 90 || self.free_percent_min > self.free_percent_low {
            return Err(format!(
                "free_percent_min, free_percent_low: {} and {} are not in ascending order, or above 90",
                self.free_percent_min, self.free_percent_low
            ));
        }
        self.journal.validate().map_err(|e| e.to_string())
    }
}
