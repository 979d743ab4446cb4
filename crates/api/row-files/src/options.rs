//! Settings of bulk imports.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Maximum number of files of an import, whatever the settings say: their names are in one value of
/// the metadata store.
const FILES_MAX: usize = 1_024;

/// Settings of bulk imports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// Where clients may import files from: the full path of a folder on the server's machine, or
    /// `s3://bucket/prefix` with the settings of `store.s3`; likewise `gs://` and `az://`. Empty: nowhere.
    pub location: String,
    /// Whether a database may import only the files in the folder named after it within `location`.
    pub by_database: bool,
    /// Maximum number of files of an import: 1 to 1024.
    pub files_max: usize,
    /// Maximum size of a file, in bytes, also after it is decompressed.
    pub file_bytes_max: u64,
    /// An import whose files have at least this many bytes writes segments directly, instead of
    /// sending its rows through the log.
    pub direct_bytes_min: u64,
    /// Maximum number of running or pending imports of one database. Four run at the same time.
    pub unfinished_max: usize,
    /// How long a finished import stays listed.
    #[serde(with = "humantime_serde")]
    pub keep: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            location: String::new(),
            by_database: false,
            files_max: FILES_MAX,
            file_bytes_max: 16 << 30,
            direct_bytes_min: 64 << 20,
            unfinished_max: 1_024,
            keep: Duration::from_secs(24 * 3_600),
        }
    }
}

impl Options {
    /// Validates the settings.
    ///
    /// # Errors
    /// The key and what is wrong with its value.
    pub fn validate(&self) -> Result<(), String> {
        let starts = ["/", "s3://", "gs://", "az://"];
        let is_place = starts.iter().any(|it| self.location.starts_with(it));
        if !self.location.is_empty() && !is_place {
            return Err(format!(
                "location: {:?} is neither the full path of a folder nor like s3://bucket/prefix",
                self.location
            ));
        }
        if !(1..=FILES_MAX).contains(&self.files_max) {
            return Err(format!(
                "files_max: {} is not in 1..={FILES_MAX}",
                self.files_max
            ));
        }
        if self.file_bytes_max == 0 || self.unfinished_max == 0 {
            return Err("file_bytes_max, unfinished_max: they must be at least 1".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_wrong_values_are_named() {
        assert_eq!(Options::default().validate(), Ok(()));
        let check = |options: Options, key: &str| {
            let problem = options.validate().unwrap_err();
            assert!(problem.starts_with(key), "{problem}");
        };
        let given = Options::default;
        let location = "imports".to_owned();
        check(
            Options {
                location,
                ..given()
            },
            "location",
        );
        let files_max = 5_000;
        check(
            Options {
                files_max,
                ..given()
            },
            "files_max",
        );
    }
}
