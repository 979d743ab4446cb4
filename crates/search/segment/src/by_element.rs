//! Searches by element: the vectors of all arrays are searched as if each were a row, and the hits
//! are then given the rows that they belong to.

use holdfast_index::{BitSet, Neighbor, RankedNeighbor};

use crate::{
    GroupValue, Hit, SegmentError,
    vectors::{Lists, VectorColumn},
};

/// A search's hits and their groups, identified by row or element number as in [`Numbering`].
type Found = Vec<(Neighbor, Option<GroupValue>)>;

/// Maps a search's result numbers to rows. They are row numbers, or for arrays of vectors, element
/// numbers that run through all added columns.
#[derive(Default)]
pub(crate) struct Numbering<'a> {
    /// For arrays: the number of the first element and the first row of each column, ascending.
    columns: Vec<(u32, u32, &'a Lists)>,
    elements: u32,
}

impl<'a> Numbering<'a> {
    /// Creates the numbering for a single column that has all rows of a segment.
    pub(crate) fn of(column: &'a VectorColumn) -> Self {
        let mut numbering = Self::default();
        numbering.add(0, column);
        numbering
    }

    /// Adds a column that begins at this row. Returns the number of its first row or element.
    pub(crate) fn add(&mut self, first_row: u32, column: &'a VectorColumn) -> u32 {
        let Some(lists) = column.lists() else {
            return first_row;
        };
        let first = self.elements;
        self.columns.push((first, first_row, lists));
        self.elements += column.len() as u32;
        first
    }

    /// Returns the row of a result number, and for an element also its position in the row's array.
    pub(crate) fn place(&self, number: u32) -> (u32, Option<u32>) {
        let before = self.columns.partition_point(|(first, ..)| *first <= number);
        let Some(&(first, first_row, lists)) = self.columns[..before].last() else {
            return (number, None);
        };
        let element = (number - first) as usize;
        let row = lists.row_of(element);
        let position = element - lists.elements(row).start;
        (first_row + row as u32, Some(position as u32))
    }

    /// The row of each number.
    pub(crate) fn rows(&self, numbers: &[u32]) -> Vec<u32> {
        numbers.iter().map(|number| self.place(*number).0).collect()
    }

    /// Converts numbered results to hits. `of_rows` builds the hits once the numbers are mapped to
    /// rows.
    pub(crate) fn hits(
        &self,
        mut found: Found,
        of_rows: impl FnOnce(Found) -> Result<Vec<Hit>, SegmentError>,
    ) -> Result<Vec<Hit>, SegmentError> {
        if self.columns.is_empty() {
            return of_rows(found);
        }
        let mut positions = Vec::with_capacity(found.len());
        for (neighbor, _) in &mut found {
            let (row, position) = self.place(neighbor.row);
            neighbor.row = row;
            positions.push(position);
        }
        let mut hits = of_rows(found)?;
        for (hit, position) in hits.iter_mut().zip(positions) {
            hit.element = position;
        }
        Ok(hits)
    }

    /// Like [`Self::hits`], for results that have ranks and no groups.
    pub(crate) fn ranked_hits(
        &self,
        found: &[RankedNeighbor],
        of_rows: impl FnOnce(Found) -> Result<Vec<Hit>, SegmentError>,
    ) -> Result<Vec<Hit>, SegmentError> {
        let neighbors = found.iter().map(|it| (it.neighbor, None));
        let mut hits = self.hits(neighbors.collect(), of_rows)?;
        for (hit, found) in hits.iter_mut().zip(found) {
            hit.rank = found.rank;
        }
        Ok(hits)
    }
}

/// The elements of these rows.
pub(crate) fn elements_of(lists: &Lists, rows: &BitSet) -> BitSet {
    let len = lists.offsets().last().map_or(0, |end| *end as usize);
    let mut words = vec![0_u64; len.div_ceil(64)];
    for row in rows.ones() {
        let mut left = lists.elements(row);
        while !left.is_empty() {
            let word = left.start / 64;
            let bit = left.start % 64;
            let count = left.len().min(64 - bit);
            words[word] |= u64::MAX >> (64 - count) << bit;
            left.start += count;
        }
    }
    BitSet::from_words(words, len)
}
