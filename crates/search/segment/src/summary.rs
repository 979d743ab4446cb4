//! Summaries of the rows that match a query: the first rows in an order, or aggregates.
//!
//! A summary is built from batches of rows, in any order, and those of different segments and nodes
//! are merged. Its size depends on the limit or the number of groups, not on the number of rows.

mod aggregate;
mod elements;
mod input;
mod matching;
mod sort;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use self::{
    aggregate::{
        Accumulator, Aggregate, AggregateFunction, AggregateSpec, Groups, MAX_GROUPS, PartialGroup,
    },
    elements::add_by_element,
    input::{Input, InputValues},
    matching::{MatchingPart, MatchingRows, SummaryQuery},
    sort::{Direction, SortKey, SortedRow, TopRows, is_sortable},
};
use crate::{RowRef, SegmentError};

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

    /// What the summary reads from each row. An input occurs once for each of its uses.
    fn inputs(&self) -> Vec<Input>;

    /// How many of the first inputs the rows are sorted or grouped by.
    fn key_count(&self) -> usize;

    /// The sort keys and the number of rows, if only the first rows in an order matter.
    fn order(&self) -> Option<(Arc<[SortKey]>, usize)> {
        None
    }

    /// Adds rows. `values` has one entry for each of [`Self::inputs`].
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] if a value has the wrong type, or if there are too many groups.
    fn add(&mut self, values: &[InputValues], rows: &[RowRef]) -> Result<(), SegmentError>;

    /// Merges in a summary of other rows, which has the same parameters.
    ///
    /// # Errors
    /// As [`Self::add`].
    fn merge(&mut self, other: Self) -> Result<(), SegmentError>;

    /// The summary's approximate memory, in bytes.
    fn bytes(&self) -> u64;
}
