//! The settings of the second bucket.

use std::time::Duration;

use anyhow::ensure;
use serde::{Deserialize, Serialize};

/// Another store that gets the history continuously, and is enough for `holdfast bootstrap`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SecondBucketConfig {
    /// Backup location of the second bucket, which must be empty at first. It needs
    /// `stream_node.archive`. Empty: there is none.
    pub location: String,
    /// How far back it keeps the history, and so deleted rows and dropped collections, whatever
    /// `recovery.window` is. At least 1s.
    #[serde(with = "humantime_serde")]
    pub retention: Duration,
}

impl Default for SecondBucketConfig {
    fn default() -> Self {
        Self {
            location: String::new(),
            retention: Duration::from_secs(24 * 3_600),
        }
    }
}

impl SecondBucketConfig {
    /// Whether there is a second bucket.
    pub fn is_on(&self) -> bool {
        !self.location.is_empty()
    }

    /// Checks what can be checked without asking a store.
    ///
    /// # Errors
    /// Names the setting that is wrong.
    pub fn validate(&self, store: &crate::StoreConfig) -> anyhow::Result<()> {
        let Self {
            location,
            retention,
        } = self;
        ensure!(
            retention.as_secs() >= 1,
            "retention: {retention:?} is less than 1s"
        );
        let is_known = location.starts_with('/')
            || location.contains("://")
            || store.backup_locations.contains_key(location);
        ensure!(
            !self.is_on() || is_known,
            "location: {location:?} is not the full path of a folder, a URL such as s3://bucket/prefix, or the name of one of \
             store.backup_locations"
        );
        Ok(())
    }
}
