//! Durations in ISO 8601, and what adding one to a time does.
//!
//! As in Milvus, they are added in UTC, so a day has 24 hours. Months are added to the date, and days
//! that the new month lacks run over into the next: a month after 31 January 2025 is 3 March.

use std::ops::{Neg, Range};

use super::{
    MICROS,
    calendar::{Civil, start_of_month},
};

/// The limit in years, applied separately to an interval's months and to its remaining part. No two
/// times are further apart, and nothing overflows.
const YEARS_MAX: i64 = 20_000;
const DAY_SECONDS: i64 = 86_400;

/// A duration such as `P1Y2M3DT4H5M6S`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Interval {
    months: i64,
    seconds: i64,
}

/// Thresholds such that comparing `time` with one of them is equivalent to comparing `time +
/// interval` with a limit.
///
/// One threshold is not enough, because adding months is not monotonic: a month after 1 February
/// 2025 is before a month after 31 January.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// The month that becomes the limit's month when the interval is added, in microseconds.
    pub month: Range<i64>,
    /// The threshold for times before `month`.
    pub before: i64,
    /// The threshold for times in `month`.
    pub within: i64,
    /// The threshold for times after `month`.
    pub after: i64,
}

impl Thresholds {
    /// Returns a single threshold that is valid for all times. There is one except near the end of
    /// a month.
    #[must_use]
    pub fn only(&self) -> Option<i64> {
        (self.before >= self.month.start && self.within < self.month.end).then_some(self.within)
    }
}

impl Interval {
    /// Reads `P[nY][nM][nW][nD][T[nH][nM][nS]]` with whole numbers. `None` for other text, and for more than
    /// 20,000 years.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix('P')?;
        let (date, time) = text.split_once('T').unwrap_or((text, ""));
        let [years, months, weeks, days] = numbers(date, ['Y', 'M', 'W', 'D'])?;
        let [hours, minutes, seconds] = numbers(time, ['H', 'M', 'S'])?;
        let months = 12 * years + months;
        let seconds = DAY_SECONDS * (7 * weeks + days) + 3_600 * hours + 60 * minutes + seconds;
        (months <= 12 * YEARS_MAX && seconds <= 366 * DAY_SECONDS * YEARS_MAX)
            .then_some(Self { months, seconds })
    }

    /// Rewrites a comparison of `time + self` with `limit` as comparisons of `time` alone, which
    /// indexes can answer. `limit` must be in [`super::RANGE`].
    #[must_use]
    pub fn thresholds(self, limit: i64) -> Thresholds {
        let limit = limit - self.seconds * MICROS;
        let month = Civil::of(limit.div_euclid(MICROS)).month_number() - self.months;
        let start = |month: i64| start_of_month(month) * MICROS;
        // All times of one month are moved by the same amount.
        let threshold = |month: i64| limit - (start(month + self.months) - start(month));
        Thresholds {
            month: start(month)..start(month + 1),
            before: threshold(month - 1),
            within: threshold(month),
            after: threshold(month + 1),
        }
    }
}

impl Neg for Interval {
    type Output = Self;

    fn neg(self) -> Self {
        Self {
            months: -self.months,
            seconds: -self.seconds,
        }
    }
}

/// The numbers before these letters, which may be missing but not out of order.
fn numbers<const N: usize>(mut text: &str, units: [char; N]) -> Option<[i64; N]> {
    let mut numbers = [0; N];
    for (number, unit) in numbers.iter_mut().zip(units) {
        if let Some((digits, rest)) = text.split_once(unit) {
            // Twelve digits are more seconds than the longest interval has.
            let is_number = digits.len() <= 12 && digits.bytes().all(|b| b.is_ascii_digit());
            *number = digits.parse().ok().filter(|_| is_number)?;
            text = rest;
        }
    }
    text.is_empty().then_some(numbers)
}
