//! Summaries of the rows that match a query: the first rows in an order, or aggregates.
//!
//! A summary is built from batches of rows, in any order, and those of different segments and nodes
//! are merged. Its size depends on the limit or the number of groups, not on the number of rows.

mod aggregate;
mod elements;
mod sort;
#[cfg(test)]
mod tests;

use arrow_array::RecordBatch;
use holdfast_index::BitSet;
use holdfast_types::{FieldId, SegmentId};

pub use self::{
    aggregate::{
        Accumulator, Aggregate, AggregateFunction, AggregateSpec, Groups, MAX_GROUPS, PartialGroup,
    },
    elements::add_by_element,
    sort::{Direction, SortKey, SortedRow, TopRows},
};
use crate::{Holder, RowRef, SegmentError};

/// The rows of a segment that match a query.
#[derive(Clone, Debug)]
pub struct MatchingRows {
    /// The segment.
    pub segment: SegmentId,
    /// The kind of node that has it.
    pub holder: Holder,
    /// One bit per row.
    pub rows: BitSet,
}

/// What is known about the rows that were added so far.
pub trait Summary: Sized + Send + 'static {
    /// What a client can do if there is no memory for it.
    const REMEDY: &'static str;
    /// Whether, with an `element_filter`, it takes a row once for each element that passes.
    const COUNTS_ELEMENTS: bool = false;

    /// The same summary of no rows.
    #[must_use]
    fn empty(&self) -> Self;

    /// The fields that it reads, each once.
    fn fields(&self) -> Vec<FieldId>;

    /// How many copies of a row's value of this field it may make. A request can name a field often.
    fn copies(&self, field: FieldId) -> usize;

    /// Adds rows. `batch` has their [`Self::fields`].
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] if a field has the wrong type, or if there are too many groups.
    fn add(&mut self, batch: &RecordBatch, rows: &[RowRef]) -> Result<(), SegmentError>;

    /// Adds the same summary of other rows.
    ///
    /// # Errors
    /// As [`Self::add`].
    fn merge(&mut self, other: Self) -> Result<(), SegmentError>;

    /// About how much memory it takes.
    fn bytes(&self) -> u64;
}

/// The fields in ascending order, each once.
fn distinct(fields: impl Iterator<Item = FieldId>) -> Vec<FieldId> {
    let mut fields: Vec<FieldId> = fields.collect();
    fields.sort_unstable();
    fields.dedup();
    fields
}
