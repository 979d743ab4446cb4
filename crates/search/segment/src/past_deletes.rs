//! Which rows of a stored segment were visible at an earlier time, written as a Deletes file.
//!
//! With such a file, a copy of the segment permanently shows the rows of that earlier time. Only
//! the rows' keys, deletes and timestamps are read.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_types::{Namespace, Pk, PkList, Timestamp};

use crate::{
    DamagedSegment, SegmentError, SegmentFile, Updates, UpdatesFile,
    file::{self, blocks::damaged, keys::Keys},
    table,
    updates::with_later_updates,
};

/// The keys and the deletes of a stored segment.
#[derive(Debug)]
pub struct StoredDeletes {
    keys: Keys,
    deletes: Vec<(u32, Timestamp)>,
}

/// The deletes of a segment at an earlier time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastDeletes {
    /// A Deletes file for the segment.
    pub file: Bytes,
    /// Number of rows that `file` marks as deleted.
    pub rows: u64,
}

impl StoredDeletes {
    /// Opens the Keys file and the Deletes file of a segment, and verifies every byte.
    ///
    /// # Errors
    /// [`DamagedSegment`].
    pub fn open(keys: &SegmentFile, deletes: &SegmentFile) -> Result<Self, DamagedSegment> {
        let keys = Keys::open(&keys.name, &keys.bytes)?;
        let deletes = file::deletes::read(&deletes.name, &deletes.bytes, keys.len())?;
        Ok(Self { keys, deletes })
    }

    /// Whether the Deletes file has a delete after `at`.
    #[must_use]
    pub fn has_later_than(&self, at: Timestamp) -> bool {
        self.deletes.iter().any(|(_, deleted)| *deleted > at)
    }

    /// Whether the segment has a row with one of these keys, deleted or not.
    #[must_use]
    pub fn has_any(&self, keys: &PkList) -> bool {
        keys.iter().any(|key| !self.keys.rows(&key).is_empty())
    }

    /// The keys of a namespace's rows that the Deletes file does not list, in ascending order.
    pub fn live_keys(&self, namespace: &Namespace) -> impl Iterator<Item = Pk> {
        let rows = self.keys.rows_of_namespace(namespace);
        let mut is_live = vec![true; rows.len()];
        for &(row, _) in &self.deletes {
            if rows.contains(&(row as usize)) {
                is_live[row as usize - rows.start] = false;
            }
        }
        let live = rows.zip(is_live).filter(|(_, is_live)| *is_live);
        live.map(|(row, _)| self.keys.get(row))
    }

    /// The Updates file of the segment with its updates up to `at`, or `None` if it has none by then.
    /// `own` is its present file, which lacks `later`. `max_ts` is the timestamp of its newest row.
    ///
    /// # Errors
    /// [`SegmentError::Damaged`] if `own` is damaged.
    pub fn updates_at(
        &self,
        own: Option<&SegmentFile>,
        later: &[Arc<Updates>],
        max_ts: Timestamp,
        at: Timestamp,
    ) -> Result<Option<UpdatesFile>, SegmentError> {
        with_later_updates((&self.keys, &self.deletes, max_ts), own, later, at)
    }

    /// Marks every row as deleted that is not visible at `at`. `later` are deletes that the file
    /// does not have, each with its timestamp. Rows with the timestamp `truncated` or an earlier one
    /// are gone. `columns` is the Columns file.
    ///
    /// # Errors
    /// [`DamagedSegment`] if the Columns file is damaged, or belongs to other rows.
    pub fn at(
        &self,
        columns: &SegmentFile,
        later: &[(Timestamp, PkList)],
        truncated: Timestamp,
        at: Timestamp,
    ) -> Result<PastDeletes, DamagedSegment> {
        let inserted = timestamps(columns)?;
        if inserted.len() != self.keys.len() {
            let problem = format!("{} rows, not {}", inserted.len(), self.keys.len());
            return Err(damaged(&columns.name, 0, problem));
        }
        let mut dead: Vec<Option<Timestamp>> = inserted
            .iter()
            .map(|&row| (row > at || row <= truncated).then_some(at))
            .collect();
        let mut mark = |row: usize, deleted: Timestamp| {
            let earlier = dead[row].map_or(deleted, |known| known.min(deleted));
            dead[row] = Some(earlier);
        };
        for &(row, deleted) in self.deletes.iter().filter(|(_, deleted)| *deleted <= at) {
            mark(row as usize, deleted);
        }
        for (deleted, keys) in later.iter().filter(|(deleted, _)| *deleted <= at) {
            for row in self.keys.rows_of_all(keys) {
                if inserted[row] < *deleted {
                    mark(row, *deleted);
                }
            }
        }
        let rows = (0_u32..).zip(dead);
        let deletes: Vec<(u32, Timestamp)> = rows
            .filter_map(|(row, deleted)| Some((row, deleted?)))
            .collect();
        Ok(PastDeletes {
            rows: deletes.len() as u64,
            file: file::deletes::write(&deletes),
        })
    }
}

/// The timestamps of all rows.
fn timestamps(columns: &SegmentFile) -> Result<Vec<Timestamp>, DamagedSegment> {
    let batches = file::arrow::read(&columns.name, &columns.bytes)?.batches;
    let mut all = Vec::new();
    for batch in &batches {
        let column = table::timestamps(batch);
        let column = column.map_err(|e| damaged(&columns.name, 0, e.to_string()))?;
        all.extend(column.values().iter().copied().map(Timestamp));
    }
    Ok(all)
}

#[cfg(test)]
mod tests;
