//! The index of a data frame, as pandas writes it.

use std::{ops::Range, sync::Arc};

use ::parquet::file::metadata::FileMetaData;
use arrow_array::{ArrayRef, Int64Array};
use serde::Deserialize;
use serde_json::value::RawValue;

/// Whether a column is an index that had no name.
pub(super) fn is_unnamed_index(name: &str) -> bool {
    let level = name.strip_prefix("__index_level_");
    let level = level.and_then(|rest| rest.strip_suffix("__"));
    level.is_some_and(|level| level.parse::<u32>().is_ok())
}

/// A named index whose values are evenly spaced. It is not a column: only the file's metadata has
/// it.
#[derive(Debug, Deserialize)]
pub(super) struct RangeIndex {
    pub(super) name: String,
    start: i64,
    stop: i64,
    step: i64,
}

impl RangeIndex {
    /// Returns a file's range index, if its length equals the row count. A program that rewrote the
    /// file may have kept stale metadata.
    pub(super) fn of(file: &FileMetaData) -> Option<Self> {
        #[derive(Deserialize)]
        struct Frame<'a> {
            #[serde(borrow)]
            index_columns: [&'a RawValue; 1],
        }
        let frame = super::logical::note(file, "pandas")?;
        let [index] = serde_json::from_str::<Frame>(frame).ok()?.index_columns;
        let index: Self = serde_json::from_str(index.get()).ok()?;
        let length = index.stop.checked_sub(index.start)?;
        let step = index.step;
        let rows = length.unsigned_abs().div_ceil(step.unsigned_abs().max(1));
        let fits = length.signum() == step.signum() && i64::try_from(rows) == Ok(file.num_rows());
        fits.then_some(index)
    }

    /// The index values of these rows.
    pub(super) fn column(&self, rows: Range<u64>) -> ArrayRef {
        let numbers = rows.map(|row| self.start + row.cast_signed() * self.step);
        Arc::new(Int64Array::from_iter_values(numbers))
    }
}
