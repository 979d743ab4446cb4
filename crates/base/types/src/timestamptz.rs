//! The values of `Timestamptz` fields: microseconds since the Unix epoch, and their text in a time zone.
//!
//! | module     | responsibility                                   |
//! |------------|--------------------------------------------------|
//! | `calendar` | dates, for years beyond those that `jiff` has    |
//! | `text`     | the forms in which clients write a time          |
//! | `interval` | ISO 8601 durations, and what adding one does     |

mod calendar;
mod interval;
#[cfg(test)]
mod tests;
mod text;

use std::{fmt, ops::RangeInclusive};

use jiff::tz::{TimeZone, TimeZoneDatabase};

use crate::Failure;
use calendar::{CYCLE_SECONDS, Civil};
pub use interval::{Interval, Thresholds};

const MICROS: i64 = 1_000_000;
/// The times that a field can hold: from `0000-01-01T00:00:00+14:00` to the end of the year 9999 at
/// `-12:00`.
pub const RANGE: RangeInclusive<i64> = -62_167_269_600 * MICROS..=253_402_344_000 * MICROS - 1;
/// The year 8770. From then on, the offsets of a zone are looked up in one cycle of the calendar.
const LAST_CYCLE_SECONDS: i64 = 17 * CYCLE_SECONDS;

/// Why a text is not a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    /// The text has an unknown format, or names a day or an hour that does not exist.
    #[error(
        "Does not match any known format: write a date that exists, with the year first, like 2025-05-01T23:59:59+08:00"
    )]
    Form,
    /// The text is a number, whose unit is unknown.
    #[error(
        "Does not match any known format: a number may count days, seconds or milliseconds. Write it like 2025-05-01T23:59:59Z (with date_format=\"iso\" in to_json of pandas and datasets), or put @ before seconds since 1970"
    )]
    Number,
    /// The text has no offset, and there is no collection whose time zone would apply.
    #[error(
        "it has no time zone: end it with a time of day and Z for UTC, or an offset like +01:00"
    )]
    NoZone,
    /// The text ends with `ago`, but what comes before is not an unambiguous duration.
    #[error(
        "write a number and the whole name of its unit, like '10 minutes ago' or '2 months ago'"
    )]
    Age,
    /// The time is earlier than any [`crate::Timestamp`].
    #[error("it is before 1970")]
    BeforeEpoch,
    /// The offset is outside the range of real time zones.
    #[error("UTC offset hour {0} is out of the valid range [-12, 14]")]
    Offset(i64),
    /// The time is outside of [`RANGE`].
    #[error("it is not in the years 0 to 9999")]
    Range,
}

impl TimeError {
    /// Returns the error message for `text`, which is shortened if it is long.
    #[must_use]
    pub fn about(self, text: &str) -> String {
        format!("invalid timestamp string: '{}'. {self}", shortened(text))
    }
}

/// The beginning of a client's text, for an error message.
#[must_use]
pub fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(64)]
}

/// Reads a time that must have an offset, as microseconds since the Unix epoch.
pub(crate) fn parse_instant(text: &str) -> Result<i64, TimeError> {
    let written = text::read(text)?;
    Ok((written.seconds - written.offset.ok_or(TimeError::NoZone)?) * MICROS + written.micros)
}

/// A time zone of the IANA database, which is part of the binary.
#[derive(Clone, PartialEq, Eq)]
pub struct Zone(TimeZone);

impl Zone {
    /// The zone of a collection that names none.
    pub const UTC: Self = Self(TimeZone::UTC);

    /// The zone with exactly this name, such as `Asia/Shanghai`.
    ///
    /// # Errors
    /// `InvalidArgument` if there is no such zone.
    pub fn named(name: &str) -> Result<Self, Failure> {
        let found = TimeZoneDatabase::bundled().get(shortened(name)).ok();
        let found = found.filter(|zone| zone.iana_name() == Some(name));
        found.map(Self).ok_or_else(|| {
            Failure::invalid(format!(
                "unknown or invalid IANA Time Zone ID: {}; write one like Asia/Shanghai or UTC",
                shortened(name)
            ))
        })
    }

    /// The zone's IANA name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.iana_name().unwrap_or("UTC")
    }

    /// Parses a time as microseconds since the Unix epoch. A time without an offset is local time
    /// in this zone. Digits beyond microseconds are truncated.
    ///
    /// Around a daylight saving change, a local time may be skipped or repeated. As in Milvus, a
    /// repeated time west of Greenwich and a skipped time east of it get the offset from before the
    /// change. The other cases get the offset from after it.
    ///
    /// # Errors
    /// [`TimeError`].
    pub fn parse(&self, text: &str) -> Result<i64, TimeError> {
        let written = text::read(text)?;
        let offset = written
            .offset
            .unwrap_or_else(|| self.offset(written.seconds - self.offset(written.seconds)));
        let micros = (written.seconds - offset) * MICROS + written.micros;
        if RANGE.contains(&micros) {
            Ok(micros)
        } else {
            Err(TimeError::Range)
        }
    }

    /// The time in RFC 3339, as clocks in this zone show it: `2025-05-01T23:59:59.25+08:00`.
    ///
    /// RFC 3339 can't express the seconds that some offsets had before 1972, so the same instant is
    /// shown with the next offset that can be parsed again. Rounding up keeps midnight in its day.
    #[must_use]
    pub fn format(&self, micros: i64) -> String {
        let seconds = micros.div_euclid(MICROS);
        let offset = (self.offset(seconds) + 59).div_euclid(60) * 60;
        let offset = offset.clamp(*text::OFFSETS.start(), *text::OFFSETS.end());
        text::write(
            Civil::of(seconds + offset),
            micros.rem_euclid(MICROS),
            offset,
        )
    }

    /// How many seconds clocks are ahead of UTC at this second since the Unix epoch.
    fn offset(&self, seconds: i64) -> i64 {
        let seconds = if seconds >= LAST_CYCLE_SECONDS {
            LAST_CYCLE_SECONDS + seconds % CYCLE_SECONDS
        } else {
            // No zone had changed its clocks yet.
            seconds.max(-LAST_CYCLE_SECONDS)
        };
        let time = jiff::Timestamp::from_second(seconds).expect("it is in the years -4830 to 9170");
        self.0.to_offset(time).seconds().into()
    }
}

impl Default for Zone {
    fn default() -> Self {
        Self::UTC
    }
}

impl fmt::Debug for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A component of a date and time, such as the year or the hour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum TimePart {
    Year,
    Month,
    Day,
    Hour,
    Minute,
    Second,
    Microsecond,
}

impl TimePart {
    /// The part with this name, in any letter case.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let all = [
            ("year", Self::Year),
            ("month", Self::Month),
            ("day", Self::Day),
            ("hour", Self::Hour),
            ("minute", Self::Minute),
            ("second", Self::Second),
            ("microsecond", Self::Microsecond),
        ];
        let mut all = all.into_iter();
        all.find_map(|(known, part)| known.eq_ignore_ascii_case(name).then_some(part))
    }
}

/// How an answer shows times. The default is text in UTC.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimeFormat {
    /// The time zone in which times are shown.
    pub zone: Zone,
    /// If not empty, a time is shown as a list of these components instead of as text.
    pub parts: Vec<TimePart>,
}

impl TimeFormat {
    /// The [`Self::parts`] of a time.
    #[must_use]
    pub fn parts_of(&self, micros: i64) -> Vec<i64> {
        let seconds = micros.div_euclid(MICROS);
        let shown = Civil::of(seconds + self.zone.offset(seconds));
        let number = |part: &TimePart| match part {
            TimePart::Year => shown.year,
            TimePart::Month => shown.month,
            TimePart::Day => shown.day,
            TimePart::Hour => shown.hour,
            TimePart::Minute => shown.minute,
            TimePart::Second => shown.second,
            TimePart::Microsecond => micros.rem_euclid(MICROS),
        };
        self.parts.iter().map(number).collect()
    }
}
