//! The forms in which a time is written, in fields, filters, files and flags alike.
//!
//! ```text
//! 2025-05-01
//! 2025-05-01T23:59[:59[.fraction]][ ][Z | UTC | GMT | +08 | +0800 | +08:00[:00]]
//! @1746143999[.fraction]
//! ```
//!
//! A space may replace the `T`, slashes may replace the dashes, and letters have any case.

use std::ops::RangeInclusive;

use super::{TimeError, calendar::Civil};

/// The offsets that places on earth have, in seconds.
pub(super) const OFFSETS: RangeInclusive<i64> = -12 * 3_600..=14 * 3_600;

/// A time as it was written.
pub(super) struct Written {
    /// The local time as seconds since 1970, with no offset applied.
    pub(super) seconds: i64,
    /// The fraction of the second.
    pub(super) micros: i64,
    /// The UTC offset in seconds, if the text has one.
    pub(super) offset: Option<i64>,
}

pub(super) fn read(text: &str) -> Result<Written, TimeError> {
    let text = text.trim();
    let written = match text.strip_prefix('@') {
        Some(seconds) => Rest(seconds.as_bytes()).unix_time(),
        None => Rest(text.as_bytes()).time(),
    };
    let written = written.ok_or_else(|| {
        if text.parse().is_ok_and(f64::is_finite) {
            TimeError::Number
        } else {
            TimeError::Form
        }
    })?;
    match written.offset {
        Some(offset) if !OFFSETS.contains(&offset) => Err(TimeError::Offset(offset / 3_600)),
        _ => Ok(written),
    }
}

/// RFC 3339, without zeros at the end of the fraction.
pub(super) fn write(shown: Civil, micros: i64, offset: i64) -> String {
    let Civil {
        year,
        month,
        day,
        hour,
        minute,
        second,
    } = shown;
    let sign = if year < 0 { "-" } else { "" };
    let year = year.abs();
    let mut text = format!("{sign}{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}");
    if micros != 0 {
        text.push_str(format!(".{micros:06}").trim_end_matches('0'));
    }
    if offset == 0 {
        return text + "Z";
    }
    let sign = if offset < 0 { '-' } else { '+' };
    let minutes = offset.abs() / 60;
    format!("{text}{sign}{:02}:{:02}", minutes / 60, minutes % 60)
}

/// What has not been read yet.
struct Rest<'t>(&'t [u8]);

impl Rest<'_> {
    fn time(mut self) -> Option<Written> {
        // Offsets move the first and the last times into these years. Answers show them so.
        let year = if self.take("-0001") {
            -1
        } else if self.take("10000") || self.take("+10000") {
            10_000
        } else {
            self.digits(4)?
        };
        let dash = if self.0.starts_with(b"/") { "/" } else { "-" };
        let mut shown = Civil {
            year,
            month: self.two_after(dash)?,
            day: self.two_after(dash)?,
            hour: 0,
            minute: 0,
            second: 0,
        };
        let mut micros = 0;
        if self.take("T") || self.take(" ") {
            shown.hour = self.digits(2).or_else(|| self.digits(1))?;
            shown.minute = self.two_after(":")?;
            if self.take(":") {
                (shown.second, micros) = (self.digits(2)?, self.fraction()?);
            }
        } else if !self.0.is_empty() {
            return None;
        }
        let offset = if self.0.is_empty() && (0..=9_999).contains(&year) {
            None
        } else {
            Some(self.offset()?)
        };
        let seconds = shown.seconds()?;
        self.0.is_empty().then_some(Written {
            seconds,
            micros,
            offset,
        })
    }

    /// Seconds since 1970 began in UTC.
    fn unix_time(mut self) -> Option<Written> {
        /// The number of digits of the Unix time at the end of the year 9999.
        const DIGITS_MAX: usize = 12;
        let count = self.0.iter().take_while(|c| c.is_ascii_digit()).count();
        let written = Written {
            seconds: self.digits(count.clamp(1, DIGITS_MAX))?,
            micros: self.fraction()?,
            offset: Some(0),
        };
        self.0.is_empty().then_some(written)
    }

    /// The fraction of a second in microseconds, or 0 if none is next.
    fn fraction(&mut self) -> Option<i64> {
        if !self.take(".") && !self.take(",") {
            return Some(0);
        }
        let mut micros = self.digits(1)? * 100_000;
        let mut unit = 10_000;
        while let Some(digit) = self.digits(1) {
            micros += digit * unit;
            unit /= 10;
        }
        Some(micros)
    }

    /// An offset in seconds.
    fn offset(&mut self) -> Option<i64> {
        self.take(" ");
        if self.take("Z") || self.take("UTC") || self.take("GMT") {
            return Some(0);
        }
        let (sign, hours) = if self.0.starts_with(b"-") {
            (-1, self.two_after("-")?)
        } else {
            (1, self.two_after("+")?)
        };
        let colon = if self.0.starts_with(b":") { ":" } else { "" };
        let mut sixtieths = || {
            if self.0.is_empty() {
                Some(0)
            } else {
                self.two_after(colon).filter(|number| *number < 60)
            }
        };
        let minutes = sixtieths()?;
        let seconds = sixtieths()?;
        Some(sign * (3_600 * hours + 60 * minutes + seconds))
    }

    fn two_after(&mut self, separator: &str) -> Option<i64> {
        self.take(separator).then(|| self.digits(2))?
    }

    /// Takes a number of exactly this many digits, if one is next.
    fn digits(&mut self, count: usize) -> Option<i64> {
        let (digits, rest) = self.0.split_at_checked(count)?;
        let number = digits.iter().try_fold(0, |number, byte| {
            Some(10 * number + i64::from(char::from(*byte).to_digit(10)?))
        })?;
        self.0 = rest;
        Some(number)
    }

    /// Takes this text in any letter case, if it is next.
    fn take(&mut self, text: &str) -> bool {
        let parts = self.0.split_at_checked(text.len());
        let rest = parts
            .and_then(|(next, rest)| next.eq_ignore_ascii_case(text.as_bytes()).then_some(rest));
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }
}
