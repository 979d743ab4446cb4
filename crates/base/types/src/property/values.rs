//! Parses and checks the values of properties.

use std::{ops::Range, time::Duration};

use super::{EFFORT_MAX, GENERATED_KEYS_END, KEY_FLOOR_MAX, TTL, WINDOW};
use crate::{
    Failure,
    name::{NameOf, check_name},
};

/// The number of replicas that means one on every query-node of a group.
pub const ON_ALL_NODES: u32 = u32::MAX;
/// Maximum [`super::ERASE_AFTER`]: a hundred years.
const ERASE_AFTER_MAX: Duration = Duration::from_secs(3_155_760_000);
/// The maximum time to live: a hundred years, as in Milvus.
const TTL_SECONDS_MAX: i64 = 3_155_760_000;

pub(super) fn check_ttl(value: &str) -> Result<(), Failure> {
    let seconds: i64 = value.parse().map_err(|_| {
        Failure::invalid(format!(
            "collection TTL is not a valid positive integer: {TTL}={value}"
        ))
    })?;
    if !(-1..=TTL_SECONDS_MAX).contains(&seconds) {
        return Err(Failure::invalid(format!(
            "collection TTL is out of range, expect [-1, {TTL_SECONDS_MAX}], got {seconds}"
        )));
    }
    Ok(())
}

/// Whether the text means "yes", in any spelling that clients use. pymilvus sends `True`.
#[must_use]
pub fn is_on(value: &str) -> bool {
    ["true", "t", "1"]
        .iter()
        .any(|yes| value.trim().eq_ignore_ascii_case(yes))
}

/// Whether the text is `false`, with which a property of any type asks for nothing.
#[must_use]
pub fn is_false(value: &str) -> bool {
    value.eq_ignore_ascii_case("false")
}

/// Refuses any value except `true` and `false`.
///
/// # Errors
/// `InvalidArgument`.
pub fn check_bool(key: &str, value: &str) -> Result<(), Failure> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "false" => Ok(()),
        _ => Err(Failure::invalid(format!(
            "invalid {key} value: {value}, expected: true, false"
        ))),
    }
}

pub(super) fn check_warmup(key: &str, value: &str) -> Result<(), Failure> {
    match value {
        "disable" | "sync" | "async" => Ok(()),
        _ => Err(Failure::invalid(format!(
            "invalid warmup value for key {key}: invalid warmup policy: {value}, must be 'disable', 'sync' or 'async'"
        ))),
    }
}

/// Parses a number of replicas. `all` is [`ON_ALL_NODES`].
///
/// # Errors
/// `InvalidArgument`.
pub fn parse_replicas(key: &str, value: &str) -> Result<u32, Failure> {
    if value == "all" {
        return Ok(ON_ALL_NODES);
    }
    let replicas = value
        .trim()
        .parse()
        .ok()
        .filter(|n| (1..ON_ALL_NODES).contains(n));
    replicas.ok_or_else(|| {
        Failure::invalid(format!(
            "invalid {key} value: {value}, expected: a number from 1, or all"
        ))
    })
}

/// Parses names that are separated by commas.
///
/// # Errors
/// `InvalidArgument`.
pub fn parse_groups(key: &str, value: &str) -> Result<Vec<String>, Failure> {
    let names = value.split(',').map(|name| {
        let name = name.trim();
        check_name(NameOf::ResourceGroup, name).map_err(|f| f.within(key))?;
        Ok(name.to_owned())
    });
    names.collect()
}

/// Parses a consistency level, given by name or number. Returns its wire number.
///
/// # Errors
/// `InvalidArgument`.
pub fn parse_consistency(value: &str) -> Result<i32, Failure> {
    const NAMES: [&str; 5] = ["Strong", "Session", "Bounded", "Eventually", "Customized"];
    (0i32..)
        .zip(NAMES)
        .find(|(number, name)| value.eq_ignore_ascii_case(name) || value == number.to_string())
        .map(|(number, _)| number)
        .ok_or_else(|| Failure::invalid(format!("invalid consistency level: {value}")))
}

/// The duration in a value of [`super::ERASE_AFTER`], if it is valid.
#[must_use]
pub fn parse_erase_after(value: &str) -> Option<Duration> {
    let after = humantime::parse_duration(value).ok();
    after.filter(|after| (Duration::from_secs(1)..=ERASE_AFTER_MAX).contains(after))
}

/// The number in a value of [`super::KEY_FLOOR`], if it is valid.
#[must_use]
pub fn parse_key_floor(value: &str) -> Option<i64> {
    let floor = value.trim().parse().ok();
    floor.filter(|floor| (0..=KEY_FLOOR_MAX).contains(floor))
}

/// The range in a value of [`super::HIGH_KEYS`], if it is valid.
#[must_use]
pub fn parse_high_keys(value: &str) -> Option<Range<i64>> {
    let (start, end) = value.trim().split_once("..")?;
    let start: i64 = start.parse().ok()?;
    let end: i64 = end.parse().ok()?;
    (KEY_FLOOR_MAX <= start && start < end && end <= GENERATED_KEYS_END).then_some(start..end)
}

/// A value of [`super::EFFORT`]: from 1 to [`EFFORT_MAX`].
#[must_use]
pub fn parse_effort(value: &str) -> Option<f32> {
    let effort = value.trim().parse().ok();
    effort.filter(|effort| (1.0..=EFFORT_MAX).contains(effort))
}

/// A value of [`super::RECALL`]: above 0, and at most 1.
#[must_use]
pub fn parse_recall(value: &str) -> Option<f32> {
    value
        .trim()
        .parse()
        .ok()
        .filter(|&recall: &f32| recall > 0.0 && recall <= 1.0)
}

/// Parses the value of [`WINDOW`].
///
/// # Errors
/// `InvalidArgument` if it is not a duration.
pub fn parse_window(value: &str) -> Result<Duration, Failure> {
    humantime::parse_duration(value).map_err(|problem| {
        Failure::invalid(format!(
            "invalid {WINDOW} value: {value}, expected: a duration such as 7d, 12h or 0s ({problem})"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_to_live_is_a_number_of_seconds_up_to_a_century() {
        for good in ["-1", "0", "1", "3155760000"] {
            assert_eq!(check_ttl(good), Ok(()), "{good}");
        }
        for bad in ["", "x", "1.5", "-2", "3155760001", "99999999999999999999"] {
            let failure = check_ttl(bad).unwrap_err();
            assert!(
                failure.message.starts_with("collection TTL is "),
                "{failure}"
            );
        }
    }

    #[test]
    fn consistency_levels_have_names_and_numbers() {
        assert_eq!(parse_consistency("strong"), Ok(0));
        assert_eq!(parse_consistency("2"), Ok(2));
        assert_eq!(parse_consistency("Customized"), Ok(4));
        assert!(parse_consistency("5").is_err() && parse_consistency("").is_err());
    }
}
