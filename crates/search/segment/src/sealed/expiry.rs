//! Finds the rows whose per-row time to live has not expired.
//!
//! Each read has a different time, but the result stays the same until the next row expires, so the
//! last result is cached.

use std::{ops::Range, sync::Arc};

use arrow_array::Int64Array;
use holdfast_index::BitSet;
use holdfast_types::{FieldId, Timestamp, TtlCutoff};
use parking_lot::Mutex;

use super::{Core, SealedSegment, visibility::RowSet};
use crate::{SegmentError, fields::downcast};

/// The cached set of unexpired rows, with its expiry field and the time range in which it is valid.
#[derive(Debug, Default)]
pub(super) struct Unexpired(Mutex<Option<(FieldId, Range<i64>, RowSet)>>);

impl SealedSegment {
    /// The rows that have not expired by their latest values, deleted ones included.
    pub(crate) fn unexpired(&self, cutoff: TtlCutoff) -> Result<BitSet, SegmentError> {
        let core = &*self.core;
        let mut rows = match cutoff.field {
            Some((field, now)) => core.unexpired(field, now)?.into_bits(self.len()),
            None => BitSet::full(self.len()),
        };
        if let Some(expired) = cutoff.written {
            for row in (0..self.len()).filter(|row| core.timestamp(*row) <= expired) {
                rows.clear(row);
            }
        }
        if core.updates.concern_expiry(cutoff) {
            let stored = |field, rows: &[u32]| core.gather_stored(field, rows);
            let all = BitSet::full(self.len());
            core.updates
                .correct_expiry((cutoff, Timestamp::MAX), &all, &mut rows, &stored)?;
        }
        Ok(rows)
    }
}

impl Core {
    /// The rows whose stored value in a `Timestamptz` field is null or after `now`, deleted ones included.
    pub(super) fn unexpired(&self, field: FieldId, now: i64) -> Result<RowSet, SegmentError> {
        if let Some((known, holds, rows)) = &*self.unexpired.0.lock()
            && *known == field
            && holds.contains(&now)
        {
            return Ok(rows.clone());
        }
        let mut bits = BitSet::full(self.keys.len());
        let mut holds = i64::MIN..i64::MAX;
        let columns = self.scalars.columns(&self.read_schema.get(), field)?;
        for (chunk, column) in columns.iter().enumerate() {
            let times = downcast::<Int64Array>(&**column)?;
            for (row, time) in self.scalars.rows_of(chunk).zip(times) {
                match time {
                    Some(time) if time <= now => {
                        bits.clear(row);
                        holds.start = holds.start.max(time);
                    }
                    Some(time) => holds.end = holds.end.min(time),
                    None => {}
                }
            }
        }
        let rows = if bits.count() == self.keys.len() {
            RowSet::All
        } else {
            RowSet::Some(Arc::new(bits))
        };
        *self.unexpired.0.lock() = Some((field, holds, rows.clone()));
        Ok(rows)
    }
}
