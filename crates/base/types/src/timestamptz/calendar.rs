//! Dates of the Gregorian calendar, for any year.
//!
//! The instants of `jiff` end a day before the year 9999 does, whose last second is a common way to
//! write "never". The calendar repeats every 400 years, so dates are computed in the cycle from 1970.

use jiff::{civil::DateTime, tz::Offset};

const CYCLE_YEARS: i64 = 400;
/// The length of the 400-year cycle after which dates and weekdays repeat.
pub(super) const CYCLE_SECONDS: i64 = 146_097 * 86_400;

/// A date and time of day, without a time zone.
#[derive(Clone, Copy, Debug)]
pub(super) struct Civil {
    pub(super) year: i64,
    pub(super) month: i64,
    pub(super) day: i64,
    pub(super) hour: i64,
    pub(super) minute: i64,
    pub(super) second: i64,
}

impl Civil {
    /// Converts seconds since the Unix epoch.
    pub(super) fn of(seconds: i64) -> Self {
        let time = jiff::Timestamp::from_second(seconds.rem_euclid(CYCLE_SECONDS));
        let shown = Offset::UTC.to_datetime(time.expect("it is in the years 1970 to 2369"));
        Self {
            year: i64::from(shown.year()) + CYCLE_YEARS * seconds.div_euclid(CYCLE_SECONDS),
            month: shown.month().into(),
            day: shown.day().into(),
            hour: shown.hour().into(),
            minute: shown.minute().into(),
            second: shown.second().into(),
        }
    }

    /// The seconds since 1970 began. `None` if there is no such date or time.
    pub(super) fn seconds(self) -> Option<i64> {
        let cycles = (self.year - 1970).div_euclid(CYCLE_YEARS);
        let small = |number: i64| i8::try_from(number).ok();
        let shown = DateTime::new(
            i16::try_from(self.year - CYCLE_YEARS * cycles).ok()?,
            small(self.month)?,
            small(self.day)?,
            small(self.hour)?,
            small(self.minute)?,
            small(self.second)?,
            0,
        );
        let time = Offset::UTC.to_timestamp(shown.ok()?).ok()?;
        Some(time.as_second() + CYCLE_SECONDS * cycles)
    }

    /// Returns the number of months since January of the year 0.
    pub(super) fn month_number(self) -> i64 {
        12 * self.year + self.month - 1
    }
}

/// When the month with this [`Civil::month_number`] begins, in seconds since 1970 began.
pub(super) fn start_of_month(number: i64) -> i64 {
    let first = Civil {
        year: number.div_euclid(12),
        month: number.rem_euclid(12) + 1,
        day: 1,
        hour: 0,
        minute: 0,
        second: 0,
    };
    first.seconds().expect("every month has a first day")
}
