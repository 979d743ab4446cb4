//! Aggregates with an `element_filter`, which count a row once for each of its elements that pass.

use arrow_array::RecordBatch;
use holdfast_expr::Predicate;
use holdfast_types::CollectionSchema;

use super::{InputValues, Summary};
use crate::{RowRef, SegmentError, error::all, filter::passing_offsets};

/// Adds each row once for each of its elements that pass the filter's `element_filter`. `batch` has
/// the fields of that condition, and `values` the inputs of the summary.
///
/// # Errors
/// As [`Summary::add`] and [`passing_offsets`].
pub fn add_by_element(
    summary: &mut impl Summary,
    filter: &Predicate,
    schema: &CollectionSchema,
    batch: &RecordBatch,
    values: &[InputValues],
    rows: &[RowRef],
) -> Result<(), SegmentError> {
    let offsets = passing_offsets(filter, batch, schema)?;
    // Each round adds the rows that have one more element, so no copy is larger than the batch.
    let mut left: Vec<u32> = (0..rows.len() as u32).collect();
    for round in 0.. {
        left.retain(|row| offsets[*row as usize].len() > round);
        if left.is_empty() {
            break;
        }
        let values: Vec<InputValues> = all(values.iter().map(|it| it.take(&left)))?;
        let own: Vec<RowRef> = left.iter().map(|row| rows[*row as usize]).collect();
        summary.add(&values, &own)?;
    }
    Ok(())
}
