//! Which rows have outlived their time to live.
//!
//! A collection has either one TTL for all rows, which counts from when each was written, or a
//! `Timestamptz` field that says when each row expires.

use crate::{FieldId, Timestamp};

/// The rows that a read leaves out, or a merge drops, because they have expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TtlCutoff {
    /// Rows written at or before this timestamp have expired.
    pub written: Option<Timestamp>,
    /// Rows whose value in this `Timestamptz` field is at or before this time, in microseconds,
    /// have expired. A row without a value never expires.
    pub field: Option<(FieldId, i64)>,
}

impl TtlCutoff {
    /// Creates a cutoff, or returns `None` if both parts are `None`.
    #[must_use]
    pub fn new(written: Option<Timestamp>, field: Option<(FieldId, i64)>) -> Option<Self> {
        (written.is_some() || field.is_some()).then_some(Self { written, field })
    }

    /// Returns the cutoff that expires rows whose value in `field` is at or before `unix_ms`.
    #[must_use]
    pub fn by_field(field: FieldId, unix_ms: u64) -> Self {
        let micros = i64::try_from(unix_ms.saturating_mul(1_000)).unwrap_or(i64::MAX);
        Self {
            written: None,
            field: Some((field, micros)),
        }
    }
}

impl From<Timestamp> for TtlCutoff {
    fn from(written: Timestamp) -> Self {
        Self {
            written: Some(written),
            field: None,
        }
    }
}

/// How the values of a `Timestamptz` field are spread over the rows of a segment. It shows how many
/// have expired without reading any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeDeciles {
    /// The field.
    pub field: FieldId,
    /// The minimum, the nine deciles and the maximum of the times. Null counts as `i64::MAX`.
    pub times: [i64; 11],
}

impl TimeDeciles {
    /// Computes the deciles of `times`, which has one entry per row. Returns `None` if it is empty.
    #[must_use]
    pub fn of(field: FieldId, mut times: Vec<i64>) -> Option<Self> {
        times.first()?;
        times.sort_unstable();
        let decile = |tenths: usize| times[(times.len() * tenths).div_ceil(10).saturating_sub(1)];
        Some(Self {
            field,
            times: std::array::from_fn(decile),
        })
    }

    /// How many whole tenths of the rows have a time at or before this one. `None` if no row has.
    #[must_use]
    pub fn tenths_up_to(&self, micros: i64) -> Option<usize> {
        self.times
            .partition_point(|time| *time <= micros)
            .checked_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deciles_give_the_whole_tenths_that_have_expired() {
        for rows in [1_usize, 2, 7, 10, 11, 95] {
            let times = (1..).take(rows).map(|row: i64| -row).collect();
            let deciles = TimeDeciles::of(FieldId(101), times).unwrap();
            for expired in 0..=rows {
                let cutoff = i64::try_from(expired).unwrap() - i64::try_from(rows).unwrap() - 1;
                let expected = (expired > 0).then_some(10 * expired / rows);
                assert_eq!(
                    deciles.tenths_up_to(cutoff),
                    expected,
                    "{expired} of {rows}"
                );
            }
        }
        assert_eq!(TimeDeciles::of(FieldId(101), Vec::new()), None);
    }
}
