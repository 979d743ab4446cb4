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
    /// The kind of node that has the segment.
    pub holder: Holder,
    /// The number by which a [`RowRef`] names the first row. It is not 0 for the slice of a namespace.
    pub first_row: u32,
    /// One bit per row, set if the row matches.
    pub rows: BitSet,
}

/// A mergeable result that is accumulated over rows, such as the top rows of a sort or grouped
/// aggregates.
pub trait Summary: Sized + Send + 'static {
    /// Advice for the client, shown if the summary does not fit into memory.
    const REMEDY: &'static str;
    /// Whether a row is added once for each element that passes an `element_filter`.
    const COUNTS_ELEMENTS: bool = false;

    /// Returns an empty summary with the same parameters.
    #[must_use]
    fn empty(&self) -> Self;

    /// The distinct fields that the summary reads.
    fn fields(&self) -> Vec<FieldId>;

    /// How many copies of a row's value of `field` the summary may make. A request can name a field
    /// many times.
    fn copies(&self, field: FieldId) -> usize;

    /// Adds rows. `batch` has their [`Self::fields`].
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] if a field has the wrong type, or if there are too many groups.
    fn add(&mut self, batch: &RecordBatch, rows: &[RowRef]) -> Result<(), SegmentError>;

    /// Merges in a summary of other rows, which has the same parameters.
    ///
    /// # Errors
    /// As [`Self::add`].
    fn merge(&mut self, other: Self) -> Result<(), SegmentError>;

    /// The summary's approximate memory, in bytes.
    fn bytes(&self) -> u64;
}

/// The fields in ascending order, each once.
fn distinct(fields: impl Iterator<Item = FieldId>) -> Vec<FieldId> {
    let mut fields: Vec<FieldId> = fields.collect();
    fields.sort_unstable();
    fields.dedup();
    fields
}
