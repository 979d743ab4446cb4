//! The settings of the window, and the windows that they allow a collection.

use std::time::Duration;

use holdfast_meta::property::parse_window;
use holdfast_types::Failure;
use serde::{Deserialize, Serialize};

use super::WINDOW;

/// The window of the collections of a test restore, which no minimum applies to. No client can set it.
pub(crate) const NO_WINDOW: &str = "none";

/// Settings of recovery.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RecoveryOptions {
    /// How far back any moment can be restored, and so how long deleted rows and dropped
    /// collections stay in the object store. With `"0s"`, nothing is kept. The property
    /// `recovery.window` of a collection takes precedence. The same in all coordinators and
    /// proxies.
    #[serde(with = "humantime_serde")]
    pub window: Duration,
    /// Limit for the bytes of history: the archive, and the files that only the window needs. Above
    /// it, the oldest history is given up. With 0, there is no limit.
    pub history_bytes_max: u64,
    /// History younger than this is not given up for that limit, nor for a local disk that fills
    /// up: writes are refused instead. No collection can have a shorter window of its own. It does
    /// not lengthen `recovery.window`.
    #[serde(with = "humantime_serde")]
    pub window_min: Duration,
    /// No collection can have a longer window, for which the writes of all others would stay in the
    /// archive too. With `"0s"`, there is no limit.
    #[serde(with = "humantime_serde")]
    pub window_max: Duration,
}

impl Default for RecoveryOptions {
    fn default() -> Self {
        Self {
            window: Duration::from_secs(24 * 3_600),
            history_bytes_max: 0,
            window_min: Duration::ZERO,
            window_max: Duration::ZERO,
        }
    }
}

impl RecoveryOptions {
    /// Checks what the types can't express.
    ///
    /// # Errors
    /// The key and what is wrong with its value.
    pub fn validate(&self) -> Result<(), String> {
        if self.window_max.is_zero() || self.window_max >= self.window {
            Ok(())
        } else {
            Err("window_max: it is shorter than window".to_owned())
        }
    }

    /// How far users without the role `admin` may shorten the window of a collection.
    #[must_use]
    pub fn window_min_of_tenants(&self) -> Duration {
        if self.window_min.is_zero() {
            self.window
        } else {
            self.clamp(Duration::ZERO)
        }
    }

    /// Checks a new value of the property `recovery.window`.
    ///
    /// # Errors
    /// `InvalidArgument` if the settings do not allow it.
    pub fn check_window(&self, value: &str) -> Result<(), Failure> {
        let asked = parse_window(value)?;
        let allowed = self.clamp(asked);
        let (bound, setting) = match asked.cmp(&allowed) {
            std::cmp::Ordering::Equal => return Ok(()),
            std::cmp::Ordering::Less => ("least", "window_min"),
            std::cmp::Ordering::Greater => ("most", "window_max"),
        };
        let allowed = humantime_serde::re::humantime::format_duration(allowed);
        Err(Failure::invalid(format!(
            "invalid {WINDOW} value: {value}, expected: at {bound} {allowed}, by the server's setting recovery.{setting}"
        )))
    }

    /// The window of a collection whose property has the value `own`. An invalid value counts as unset.
    pub(super) fn window_for(&self, own: Option<&str>) -> Duration {
        if own == Some(NO_WINDOW) {
            return Duration::ZERO;
        }
        let own = own.and_then(|value| parse_window(value).ok());
        own.map_or(self.window, |own| self.clamp(own))
    }

    /// The nearest window that a collection can have.
    fn clamp(&self, window: Duration) -> Duration {
        let window = window.max(self.window_min.min(self.window));
        if self.window_max.is_zero() {
            window
        } else {
            window.min(self.window_max)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    /// A window of 24 hours, which collections may change to between 2 and 48.
    fn limited() -> RecoveryOptions {
        RecoveryOptions {
            window_min: HOUR * 2,
            window_max: HOUR * 48,
            ..RecoveryOptions::default()
        }
    }

    #[test]
    fn a_stored_window_is_kept_within_the_limits_of_the_server() {
        // The case, the property, and the window in hours.
        let rows = [
            ("unset", None, 24),
            ("invalid", Some("soon"), 24),
            ("allowed", Some("3h"), 3),
            ("too short", Some("0s"), 2),
            ("too long", Some("100h"), 48),
            ("a test restore", Some(NO_WINDOW), 0),
        ];
        for (name, own, hours) in rows {
            assert_eq!(limited().window_for(own), HOUR * hours, "{name}");
        }
    }

    #[test]
    fn a_refused_window_names_the_setting_that_forbids_it() {
        let refusal = |value| limited().check_window(value).unwrap_err().message;
        assert_eq!(limited().check_window("2h"), Ok(()));
        assert_eq!(limited().check_window("48h"), Ok(()));
        assert!(
            refusal("1h").ends_with("at least 2h, by the server's setting recovery.window_min")
        );
        assert!(
            refusal("49h").ends_with("at most 2days, by the server's setting recovery.window_max")
        );
        assert!(refusal(NO_WINDOW).contains("invalid"));
    }
}
