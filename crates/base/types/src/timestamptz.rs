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
    /// It has another form, or names a day or an hour that there is not.
    #[error(
        "Does not match any known format: write a date that exists, with the year first, like 2025-05-01T23:59:59+08:00"
    )]
    Form,
    /// It is a number, whose unit is unknown.
    #[error(
        "Does not match any known format: a number may count days, seconds or milliseconds. Write it like 2025-05-01T23:59:59Z (with date_format=\"iso\" in to_json of pandas and datasets), or put @ before seconds since 1970"
    )]
    Number,
    /// It has no offset, and there is no collection whose zone would apply.
    #[error(
        "it has no time zone: end it with a time of day and Z for UTC, or an offset like +01:00"
    )]
    NoZone,
    /// It ends with `ago`, but what comes before is not a clear duration.
    #[error(
        "write a number and the whole name of its unit, like '10 minutes ago' or '2 months ago'"
    )]
    Age,
    /// It is earlier than any [`crate::Timestamp`].
    #[error("it is before 1970")]
    BeforeEpoch,
    /// No place on earth has its offset.
    #[error("UTC offset hour {0} is out of the valid range [-12, 14]")]
    Offset(i64),
    /// It is outside of [`RANGE`].
    #[error("it is not in the years 0 to 9999")]
    Range,
}

impl TimeError {
    /// The message about this text, which may be long.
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
    /// `InvalidArgument`: there is none.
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

    /// Its name in the database.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.iana_name().unwrap_or("UTC")
    }

    /// Reads a time. One without an offset is what clocks in this zone show. Digits beyond microseconds
    /// are cut off.
    ///
    /// When clocks are changed, a time may not occur, or occur twice. As in Milvus, it then gets the
    /// offset before the change in a zone west of Greenwich if it occurs twice, and east of it if it
    /// does not occur; otherwise the one after.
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
    /// The form has no place for the seconds that some offsets had before 1972, so the text names
    /// the same instant with the next offset that can be read back. Rounding up keeps midnight in its day.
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

/// A number on the calendar or the clock.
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
    /// Whose clocks count.
    pub zone: Zone,
    /// If there are any, a time is a list of these numbers instead of text.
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
