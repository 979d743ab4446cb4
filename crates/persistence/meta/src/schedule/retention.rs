//! Which backups of a schedule stay.

use std::{collections::BTreeSet, fmt, str::FromStr};

use super::calendar;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// A retention rule's name, and a function that maps a time to the number of its period.
type Period = (&'static str, fn(u64) -> u64);
const PERIODS: [Period; 5] = [
    ("last", |ms| ms),
    ("hourly", |ms| ms / HOUR_MS),
    ("daily", |ms| ms / DAY_MS),
    // Weeks begin on Monday, and 1970 began on a Thursday.
    ("weekly", |ms| (ms / DAY_MS + 3) / 7),
    // The first day of the month.
    ("monthly", |ms| {
        ms / DAY_MS + 1 - calendar(ms).map_or(1, |date| u64::from(date.day()))
    }),
];

/// A retention policy, written like `hourly=24,daily=14`: keep the newest backup of each of the
/// last 24 hours that have one, and so on. Periods without a backup don't count, so nothing is lost
/// while backups fail. Without any rule, all backups are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention([usize; 5]);

impl Retention {
    /// Returns the backup times that no rule keeps, oldest first.
    #[must_use]
    pub fn expired(&self, times_ms: &BTreeSet<u64>) -> Vec<u64> {
        if *self == Self::default() {
            return Vec::new();
        }
        let mut kept = BTreeSet::new();
        for (count, (_, period)) in self.0.into_iter().zip(PERIODS) {
            let mut newest: Vec<u64> = times_ms.iter().rev().copied().collect();
            newest.dedup_by_key(|ms| period(*ms));
            kept.extend(newest.into_iter().take(count));
        }
        times_ms.difference(&kept).copied().collect()
    }
}

impl FromStr for Retention {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut counts = [0; 5];
        for rule in text.split_terminator(',') {
            let (name, count) = rule.trim().split_once('=').unwrap_or_default();
            let at = PERIODS.iter().position(|(known, _)| *known == name);
            match (at, count.parse()) {
                (Some(at), Ok(count @ 1..)) if counts[at] == 0 => counts[at] = count,
                _ => {
                    return Err("it takes last, hourly, daily, weekly or monthly, each once and with a number from 1 on, as in hourly=24,daily=14".to_owned());
                }
            }
        }
        Ok(Self(counts))
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules = self
            .0
            .into_iter()
            .zip(PERIODS)
            .filter(|(count, _)| *count > 0);
        let rules: Vec<String> = rules
            .map(|(count, (name, _))| format!("{name}={count}"))
            .collect();
        f.write_str(&rules.join(","))
    }
}
