//! When the backups of a schedule are due: at an interval, or by a five-field cron expression in
//! UTC.

use std::{fmt, str::FromStr};

use super::calendar;

const MINUTE_MS: u64 = 60_000;
const DAY_MINUTES: u64 = 24 * 60;
/// The maximum gap between two days that match a cron expression: 29 February may be eight years
/// away.
const SEARCHED_DAYS: u64 = 8 * 366 + 1;
const TEXT_BYTES_MAX: usize = 512;
/// The name and the range of each field of cron. Sunday is 0 and 7.
const FIELDS: [(&str, u8, u8); 5] = [
    ("minute", 0, 59),
    ("hour", 0, 23),
    ("day of the month", 1, 31),
    ("month", 1, 12),
    ("day of the week", 0, 7),
];

/// When backups are due. It is read from and shown as `1h` or `30 2 * * *`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timing {
    text: String,
    rule: Rule,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Rule {
    /// At each multiple of this many milliseconds since 1970, so `1h` is on the hour.
    Every(u64),
    Cron {
        /// A bit for each value of each of [`FIELDS`].
        sets: [u64; 5],
        /// As in cron, either field of days suffices if neither begins with `*`.
        either_day: bool,
    },
}

impl Timing {
    /// The first time after this one at which a backup is due, in Unix milliseconds; `u64::MAX` for
    /// never.
    #[must_use]
    pub fn next_after(&self, unix_ms: u64) -> u64 {
        let ([minutes, hours, days, months, weekdays], either_day) = match self.rule {
            Rule::Every(ms) => return (unix_ms / ms).saturating_add(1).saturating_mul(ms),
            Rule::Cron { sets, either_day } => (sets, either_day),
        };
        let has = |set: u64, value: u64| (set >> value) & 1 == 1;
        let is_due_on = |day: &u64| {
            calendar(day.saturating_mul(DAY_MINUTES * MINUTE_MS)).is_some_and(|date| {
                let weekday = u64::from(date.weekday().number_days_from_sunday());
                let by_week = has(weekdays, weekday) || (weekday == 0 && has(weekdays, 7));
                let by_month = has(days, date.day().into());
                let is_day = (by_week && by_month) || (either_day && (by_week || by_month));
                is_day && has(months, u8::from(date.month()).into())
            })
        };
        let first = unix_ms / MINUTE_MS + 1;
        let today = first / DAY_MINUTES;
        let days = (today..today + SEARCHED_DAYS).filter(is_due_on);
        let mut all = days.flat_map(|day| first.max(day * DAY_MINUTES)..(day + 1) * DAY_MINUTES);
        let found = all.find(|at| has(minutes, at % 60) && has(hours, at / 60 % 24));
        found.map_or(u64::MAX, |at| at * MINUTE_MS)
    }
}

impl FromStr for Timing {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("it has more than {TEXT_BYTES_MAX} bytes"));
        }
        let fields: Vec<&str> = text.split_whitespace().collect();
        let rule = match (fields.len(), humantime::parse_duration(text)) {
            (_, Ok(every)) if every.as_secs() > 0 && every.subsec_nanos() == 0 => {
                Rule::Every(every.as_secs().saturating_mul(1_000))
            }
            (5, Err(_)) => {
                let mut sets = [0; 5];
                for ((set, field), (name, min, max)) in sets.iter_mut().zip(&fields).zip(FIELDS) {
                    *set = values(field, min, max).ok_or_else(|| {
                        format!("{field:?} is no {name}: write * or numbers from {min} to {max}, as in 1,3-5 or */2")
                    })?;
                }
                let either_day = !fields[2].starts_with('*') && !fields[4].starts_with('*');
                Rule::Cron { sets, either_day }
            }
            _ => {
                return Err(format!(
                    "{text:?} is neither whole seconds, such as 1h, nor five fields of cron, such as \"30 2 * * *\""
                ));
            }
        };
        let text = fields.join(" ");
        let timing = Self { text, rule };
        match calendar(timing.next_after(0)) {
            Some(_) => Ok(timing),
            None => Err(format!("{:?} is never due", timing.text)),
        }
    }
}

impl fmt::Display for Timing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The values of a field of cron, as bits.
fn values(field: &str, min: u8, max: u8) -> Option<u64> {
    let mut set = 0;
    for part in field.split(',') {
        let (range, step) = part.split_once('/').unwrap_or((part, "1"));
        let (first, last): (u8, u8) = match range.split_once('-') {
            _ if range == "*" => (min, max),
            Some((first, last)) => (first.parse().ok()?, last.parse().ok()?),
            // Programs disagree about what one value with a step means.
            None => (part.parse().ok()?, part.parse().ok()?),
        };
        let step: usize = step.parse().ok()?;
        if step == 0 || first < min || last < first || max < last {
            return None;
        }
        set = (first..=last)
            .step_by(step)
            .fold(set, |set, value| set | (1_u64 << value));
    }
    Some(set)
}
