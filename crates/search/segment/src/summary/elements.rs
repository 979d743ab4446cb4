//! Aggregates with an `element_filter`, which count a row once for each of its elements that pass.

use arrow_array::{RecordBatch, UInt32Array};
use arrow_select::take::take;
use holdfast_expr::Predicate;
use holdfast_types::CollectionSchema;

use super::Summary;
use crate::{RowRef, SegmentError, fields, filter::passing_offsets, table};

/// Adds each row once for each of its elements that pass the filter's `element_filter`. `batch` has
/// the fields of both the summary and that condition.
///
/// # Errors
/// As [`Summary::add`] and [`passing_offsets`].
pub fn add_by_element(
    summary: &mut impl Summary,
    filter: &Predicate,
    schema: &CollectionSchema,
    batch: &RecordBatch,
    rows: &[RowRef],
) -> Result<(), SegmentError> {
    let offsets = passing_offsets(filter, batch, schema)?;
    let wanted = summary.fields();
    // Each round adds the rows that have one more element, so no copy is larger than the batch.
    let mut left: Vec<u32> = (0..rows.len() as u32).collect();
    for round in 0.. {
        left.retain(|row| offsets[*row as usize].len() > round);
        if left.is_empty() {
            break;
        }
        let positions = UInt32Array::from(left.clone());
        let mut columns = Vec::with_capacity(wanted.len());
        for id in &wanted {
            let column = fields::column(batch, schema, *id)?;
            columns.push((*id, take(&*column, &positions, None)?));
        }
        let own: Vec<RowRef> = left.iter().map(|row| rows[*row as usize]).collect();
        summary.add(&table::batch_of(schema, columns, own.len())?, &own)?;
    }
    Ok(())
}
