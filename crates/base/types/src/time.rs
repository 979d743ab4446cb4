//! The hybrid logical timestamp that every row, delete and commit carries.

use std::{
    fmt,
    time::{Duration, UNIX_EPOCH},
};

use crate::timestamptz::{TimeError, parse_instant};

const LOGICAL_BITS: u32 = 18;
/// Maximum length of the text of a time. The text can be part of a collection's name, which is
/// logged.
const TEXT_BYTES_MAX: usize = 40;
/// The digits of a timestamp since 1983. Unix seconds, milliseconds and microseconds have fewer.
const DIGITS: std::ops::RangeInclusive<usize> = 18..=19;

/// `physical unix milliseconds << 18 | logical counter`, the form that Milvus clients expect.
///
/// A row is visible at `T` iff `insert <= T` and no delete of its key has a timestamp in
/// `(insert, T]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The earliest timestamp.
    pub const ZERO: Self = Self(0);
    /// The latest timestamp.
    pub const MAX: Self = Self(u64::MAX);

    /// The first timestamp of a millisecond. Milliseconds after the year 4199 saturate.
    #[must_use]
    pub fn from_unix_ms(ms: u64) -> Self {
        Self(ms.min(u64::MAX >> LOGICAL_BITS) << LOGICAL_BITS)
    }

    /// Milliseconds since the Unix epoch.
    #[must_use]
    pub fn unix_ms(self) -> u64 {
        self.0 >> LOGICAL_BITS
    }

    /// The date and time in UTC, to the millisecond: `2026-12-22T09:45:00.123Z`.
    #[must_use]
    pub fn to_utc(self) -> String {
        let time = UNIX_EPOCH + Duration::from_millis(self.unix_ms());
        humantime::format_rfc3339_millis(time).to_string()
    }

    /// The last timestamp of a millisecond, so that a read at it sees all that was written in it.
    #[must_use]
    pub fn end_of_unix_ms(ms: u64) -> Self {
        Self(Self::from_unix_ms(ms).0 | ((1 << LOGICAL_BITS) - 1))
    }

    /// Whether this stands for a time on a clock, as the last timestamp of a millisecond does. No
    /// record has such a timestamp. Any other one names a position of the log, whatever clocks did.
    #[must_use]
    pub fn is_time(self) -> bool {
        self == Self::end_of_unix_ms(self.unix_ms())
    }

    /// The same position of the log, as a timestamp that does not [stand for a time](Self::is_time).
    #[must_use]
    pub fn as_position(self) -> Self {
        Self(self.0 - u64::from(self.is_time()))
    }

    /// The text that [`Self::from_moment`] reads as this timestamp: a time, or else the number.
    #[must_use]
    pub fn to_moment(self) -> String {
        if self.is_time() {
            self.to_utc()
        } else {
            self.to_string()
        }
    }

    /// Parses the number of a timestamp. `None` for any other text, such as a Unix time.
    #[must_use]
    pub fn from_digits(text: &str) -> Option<Self> {
        let is_number = DIGITS.contains(&text.len()) && text.bytes().all(|it| it.is_ascii_digit());
        text.parse().ok().filter(|_| is_number).map(Self)
    }

    /// Parses a moment: the number of a timestamp, or a time in a form of [`Self::from_text`].
    ///
    /// # Errors
    /// [`TimeError`].
    pub fn from_moment(text: &str) -> Result<Self, TimeError> {
        Self::from_digits(text).map_or_else(|| Self::from_text(text), Ok)
    }

    /// Parses a time with an offset, in any form of [`crate::Zone::parse`]. Returns the last
    /// timestamp of that millisecond.
    ///
    /// # Errors
    /// [`TimeError`].
    pub fn from_text(text: &str) -> Result<Self, TimeError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(TimeError::Form);
        }
        let micros = u64::try_from(parse_instant(text)?).map_err(|_| TimeError::BeforeEpoch)?;
        Ok(Self::end_of_unix_ms(micros / 1_000))
    }

    /// Parses a moment in a form of [`Self::from_moment`], or `now`, or a relative time like `10
    /// minutes ago`.
    ///
    /// # Errors
    /// [`TimeError`].
    pub fn parse(text: &str, now_ms: u64) -> Result<Self, TimeError> {
        let lower = text.trim().to_ascii_lowercase();
        let age = match lower.strip_suffix("ago") {
            None if lower == "now" => Duration::ZERO,
            None => return Self::from_moment(text.trim()),
            // `10M` is months for some programs, and minutes for most people.
            Some(_)
                if text
                    .split(|c: char| !c.is_alphabetic())
                    .any(|unit| unit == "M") =>
            {
                return Err(TimeError::Age);
            }
            Some(age) => {
                let unit = age.strip_prefix("an ").or_else(|| age.strip_prefix("a "));
                let age = unit.map_or_else(|| age.to_owned(), |unit| format!("1 {unit}"));
                humantime::parse_duration(age.trim()).map_err(|_| TimeError::Age)?
            }
        };
        let ms = now_ms.checked_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        ms.map(Self::end_of_unix_ms).ok_or(TimeError::BeforeEpoch)
    }

    /// The next later timestamp.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Whether a row that was inserted at `insert` is visible at `at`. `deleted` is the timestamp of
/// its earliest later delete.
///
/// This is the one definition of visibility. Every read path calls it or is tested against it. A
/// row whose `deleted` equals its `insert` was replaced within its own batch and is never visible.
#[must_use]
pub fn visible(insert: Timestamp, deleted: Option<Timestamp>, at: Timestamp) -> bool {
    insert <= at && deleted.is_none_or(|d| d > at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_those_of_the_calendar() {
        for (ms, expect) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (951_868_800_000, "2000-03-01T00:00:00.000Z"),
            (1_798_761_600_123, "2027-01-01T00:00:00.123Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(Timestamp::from_unix_ms(ms).to_utc(), expect);
        }
    }

    #[test]
    fn a_time_is_read_as_the_end_of_its_millisecond() {
        const NOW_MS: u64 = 1_798_761_600_123;
        for (text, ms) in [
            ("2027-01-01T00:00:00.123Z", NOW_MS),
            ("2027-01-01 00:00:00.123999z", NOW_MS),
            ("2027-01-01T05:30:00.123+05:30", NOW_MS),
            ("2026-12-31T16:00:00-08:00", NOW_MS - 123),
            ("10 minutes ago", NOW_MS - 600_000),
            ("10 Minutes ago", NOW_MS - 600_000),
            ("an hour ago", NOW_MS - 3_600_000),
            ("now", NOW_MS),
            ("2027-01-01 01:00:00 +0100", NOW_MS - 123),
            ("@1798761600", NOW_MS - 123),
            ("1h 5s ago", NOW_MS - 3_605_000),
        ] {
            let read = Timestamp::parse(text, NOW_MS).unwrap();
            assert_eq!(read.next(), Timestamp::from_unix_ms(ms + 1), "{text}");
        }
        for text in [
            "",
            "ago",
            "yesterday",
            "10M ago",
            "10 minutes",
            "100 years ago",
            "2027-01-01",
            "2027-01-01T00:00:00",
            "2027-02-30T00:00:00Z",
            "2027-01-01T00:00:00+24:00",
            "2027-01-01T00:00:00+00:00Z",
            "2027-01-01T00:00:0\u{e9}00:00",
            "1970-01-01T00:00:00+01:00",
        ] {
            assert!(Timestamp::parse(text, NOW_MS).is_err(), "{text}");
        }
    }

    #[test]
    fn a_moment_is_a_time_or_the_number_of_a_timestamp() {
        let time = Timestamp::end_of_unix_ms(1_798_761_600_123);
        let position = time.as_position();
        assert_eq!(time.to_moment(), "2027-01-01T00:00:00.123Z");
        assert_eq!((position.next(), position.as_position()), (time, position));
        for moment in [time, position, time.next()] {
            assert_eq!(Timestamp::parse(&moment.to_moment(), 0).unwrap(), moment);
        }
        for text in ["1798761600", "1798761600123", "+71534560902905854"] {
            assert!(Timestamp::from_moment(text).is_err(), "{text}");
        }
    }

    #[test]
    fn milliseconds_survive_the_round_trip() {
        let ts = Timestamp::from_unix_ms(1_763_700_000_123);
        assert_eq!(ts.unix_ms(), 1_763_700_000_123);
        assert_eq!(ts.next().unix_ms(), 1_763_700_000_123);
    }

    #[test]
    fn a_row_is_visible_from_its_insert_until_just_before_its_delete() {
        let insert = Timestamp(10);
        let delete = Some(Timestamp(20));
        let seen: Vec<bool> = [9, 10, 19, 20, 21]
            .map(|at| visible(insert, delete, Timestamp(at)))
            .into();
        assert_eq!(seen, [false, true, true, false, false]);
        assert!(visible(insert, None, Timestamp::MAX));
    }
}
