//! The hybrid logical timestamp that every row, delete and commit carries.

use std::{
    fmt,
    time::{Duration, UNIX_EPOCH},
};

const LOGICAL_BITS: u32 = 18;
/// Length of a time in RFC 3339 with nanoseconds and an offset.
const RFC_3339_LENGTH_MAX: usize = 35;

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

    /// The end of the millisecond that a text in RFC 3339 names, with any offset from UTC.
    #[must_use]
    pub fn from_rfc3339(text: &str) -> Option<Self> {
        if text.len() > RFC_3339_LENGTH_MAX || !text.is_ascii() {
            return None;
        }
        let text = text.to_ascii_uppercase().replacen(' ', "T", 1);
        let (local, offset_ms) = match text.strip_suffix('Z') {
            Some(local) => (local, 0),
            None => {
                let (local, offset) = text.split_at(text.len().checked_sub("+00:00".len())?);
                (local, offset_ms(offset)?)
            }
        };
        if local.contains(['+', 'Z']) {
            return None;
        }
        let time = humantime::parse_rfc3339(&format!("{local}Z")).ok()?;
        let ms = u64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
        ms.checked_add_signed(-offset_ms).map(Self::end_of_unix_ms)
    }

    /// A time as people give it: as for [`Self::from_rfc3339`], or like `10 minutes ago`.
    #[must_use]
    pub fn parse(text: &str, now_ms: u64) -> Option<Self> {
        let Some(age) = text.trim().strip_suffix("ago") else {
            return Self::from_rfc3339(text.trim());
        };
        let age = humantime::parse_duration(age.trim()).ok()?;
        let ms = now_ms.checked_sub(u64::try_from(age.as_millis()).ok()?)?;
        Some(Self::end_of_unix_ms(ms))
    }

    /// The next later timestamp.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// How far `+02:00` or the like is ahead of UTC.
fn offset_ms(text: &str) -> Option<i64> {
    let [sign, h1, h2, b':', m1, m2] = *text.as_bytes() else {
        return None;
    };
    let digit = |byte: u8| char::from(byte).to_digit(10).map(i64::from);
    let (hours, minutes) = (digit(h1)? * 10 + digit(h2)?, digit(m1)? * 10 + digit(m2)?);
    let ms = (hours < 24 && minutes < 60).then_some((hours * 60 + minutes) * 60_000)?;
    match sign {
        b'+' => Some(ms),
        b'-' => Some(-ms),
        _ => None,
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
            ("1h 5s ago", NOW_MS - 3_605_000),
        ] {
            let read = Timestamp::parse(text, NOW_MS).unwrap();
            assert_eq!(read.next(), Timestamp::from_unix_ms(ms + 1), "{text}");
        }
        for text in [
            "",
            "ago",
            "yesterday",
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
            assert_eq!(Timestamp::parse(text, NOW_MS), None, "{text}");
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
        let (insert, delete) = (Timestamp(10), Some(Timestamp(20)));
        let seen: Vec<bool> = [9, 10, 19, 20, 21]
            .map(|at| visible(insert, delete, Timestamp(at)))
            .into();
        assert_eq!(seen, [false, true, true, false, false]);
        assert!(visible(insert, None, Timestamp::MAX));
    }
}
