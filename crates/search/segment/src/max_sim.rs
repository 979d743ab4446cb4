//! Exact searches by lists of vectors, for growing and sealed segments.

use std::ops::Range;

use holdfast_index::{Cancel, ListQuery, Neighbor};

use crate::{
    SegmentError,
    error::all,
    vectors::{Lists, VectorColumn},
};

/// Rows are compared in batches of this many, which stay in the processor's cache if the query
/// vectors take turns.
const BATCH_ROWS: usize = 16;

/// The column of a field with arrays of vectors.
#[derive(Clone, Copy)]
pub(crate) struct ListColumn<'a> {
    pub(crate) vectors: &'a VectorColumn,
    pub(crate) lists: &'a Lists,
}

impl<'a> ListColumn<'a> {
    pub(crate) fn of(vectors: &'a VectorColumn) -> Result<Self, SegmentError> {
        let no_lists = || SegmentError::Internal("MAX_SIM over single vectors".to_owned());
        let lists = vectors.lists().ok_or_else(no_lists)?;
        Ok(Self { vectors, lists })
    }

    /// Returns the `rows` that have at least one vector. No other row can be a hit.
    pub(crate) fn filled(&self, rows: impl Iterator<Item = usize>) -> Vec<u32> {
        let filled = rows.filter(|row| !self.lists.elements(*row).is_empty());
        filled.map(|row| row as u32).collect()
    }

    /// The numbers of the vectors of each row.
    pub(crate) fn elements(&self, rows: &[u32]) -> impl Iterator<Item = Range<usize>> {
        rows.iter().map(|row| self.lists.elements(*row as usize))
    }

    /// The number of vectors in these rows.
    pub(crate) fn count(&self, rows: &[u32]) -> usize {
        self.elements(rows).map(|list| list.len()).sum()
    }

    /// The `k` nearest of these rows, nearest first.
    pub(crate) fn nearest(
        &self,
        query: &ListQuery,
        rows: &[u32],
        k: usize,
        cancel: &Cancel,
    ) -> Result<Vec<Neighbor>, SegmentError> {
        let batches = all(rows.chunks(BATCH_ROWS).map(|rows| {
            let lists: Vec<_> = self.elements(rows).collect();
            self.vectors.list_distances(query, &lists, cancel)
        }))?;
        let scored = rows.iter().zip(batches.into_iter().flatten());
        let scored = scored.map(|(&row, distance)| Neighbor { row, distance });
        Ok(nearest_of(scored.collect(), k))
    }
}

/// The `k` nearest, nearest first.
pub(crate) fn nearest_of(mut found: Vec<Neighbor>, k: usize) -> Vec<Neighbor> {
    if found.len() > k {
        found.select_nth_unstable(k);
        found.truncate(k);
        found.shrink_to_fit();
    }
    found.sort_unstable();
    found
}
