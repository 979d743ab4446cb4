//! The forms in which clients write a time. They are those that Milvus reads.
//!
//! ```text
//! 2025-05-01T23:59:59[.fraction][Z | +08:00]
//! 2025-05-01 23:59:59[.fraction][Z | +08:00 | +08]
//! ```

use std::ops::RangeInclusive;

use super::{TimeError, calendar::Civil};

/// The offsets that places on earth have, in seconds.
const OFFSETS: RangeInclusive<i64> = -12 * 3_600..=14 * 3_600;

/// A time as it was written.
pub(super) struct Written {
    /// Seconds since 1970 began on the same clock.
    pub(super) seconds: i64,
    /// The fraction of the second.
    pub(super) micros: i64,
    /// How many seconds that clock is ahead of UTC, if the text says so.
    pub(super) offset: Option<i64>,
}

pub(super) fn read(text: &str) -> Result<Written, TimeError> {
    let written = Rest(text.as_bytes()).time().ok_or(TimeError::Form)?;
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
    let (sign, year) = (if year < 0 { "-" } else { "" }, year.abs());
    let mut text = format!("{sign}{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}");
    if micros != 0 {
        text.push_str(format!(".{micros:06}").trim_end_matches('0'));
    }
    if offset == 0 {
        return text + "Z";
    }
    let (sign, minutes) = (if offset < 0 { '-' } else { '+' }, offset.abs() / 60);
    format!("{text}{sign}{:02}:{:02}", minutes / 60, minutes % 60)
}

/// What has not been read yet.
struct Rest<'t>(&'t [u8]);

impl Rest<'_> {
    fn time(mut self) -> Option<Written> {
        // Offsets move the first and the last times into these years. Answers show them so.
        let year = if self.take("-0001") {
            -1
        } else if self.take("10000") {
            10_000
        } else {
            self.digits(4)?
        };
        let (month, day) = (self.two_after("-")?, self.two_after("-")?);
        let has_space = self.take(" ");
        if !has_space && !self.take("T") {
            return None;
        }
        let shown = Civil {
            year,
            month,
            day,
            hour: self.digits(2).or_else(|| self.digits(1))?,
            minute: self.two_after(":")?,
            second: self.two_after(":")?,
        };
        let micros = match self.take(".") || self.take(",") {
            true => self.fraction()?,
            false => 0,
        };
        let offset = match self.0.is_empty() && (0..=9_999).contains(&year) {
            true => None,
            false => Some(self.offset(has_space)?),
        };
        let seconds = shown.seconds()?;
        self.0.is_empty().then_some(Written {
            seconds,
            micros,
            offset,
        })
    }

    /// At least one digit, as microseconds.
    fn fraction(&mut self) -> Option<i64> {
        let (mut micros, mut unit) = (self.digits(1)? * 100_000, 10_000);
        while let Some(digit) = self.digits(1) {
            micros += digit * unit;
            unit /= 10;
        }
        Some(micros)
    }

    /// An offset in seconds. Postgres writes a space after the date, and may leave out the minutes.
    fn offset(&mut self, has_space: bool) -> Option<i64> {
        if self.take("Z") {
            return Some(0);
        }
        let (sign, hours) = match self.0.starts_with(b"-") {
            true => (-1, self.two_after("-")?),
            false => (1, self.two_after("+")?),
        };
        let minutes = match has_space && self.0.is_empty() {
            true => 0,
            false => self.two_after(":").filter(|minutes| *minutes < 60)?,
        };
        Some(sign * (3_600 * hours + 60 * minutes))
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

    /// Takes this text, if it is next.
    fn take(&mut self, text: &str) -> bool {
        let rest = self.0.strip_prefix(text.as_bytes());
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }
}
