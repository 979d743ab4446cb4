//! Gives stored rows their timestamp, for segments that are written before it is known.

use std::sync::Arc;

use arrow_array::{RecordBatch, UInt64Array};
use bytes::Bytes;
use holdfast_types::{Failure, FileRole, Timestamp, columns, schema::TIMESTAMP_FIELD};

use crate::{SegmentError, SegmentFile, file};

/// Returns a copy of a Columns file in which every row has the timestamp `ts`. No other file of a
/// segment without deletes depends on timestamps.
///
/// # Errors
/// The file is damaged. The error names it as `name`.
pub fn columns_at(name: &str, bytes: &Bytes, ts: Timestamp) -> Result<SegmentFile, Failure> {
    let stored = file::arrow::read(name, bytes)?;
    let place = columns::position(&stored.schema, TIMESTAMP_FIELD)
        .ok_or(SegmentError::UnknownField(TIMESTAMP_FIELD))?;
    let batches = stored.batches.iter().map(|batch| {
        let mut arrays = batch.columns().to_vec();
        arrays[place] = Arc::new(UInt64Array::from(vec![ts.0; batch.num_rows()]));
        RecordBatch::try_new(batch.schema(), arrays)
    });
    let batches = batches
        .collect::<Result<Vec<_>, _>>()
        .map_err(SegmentError::from)?;
    Ok(SegmentFile {
        role: FileRole::Columns,
        name: FileRole::Columns.to_string(),
        bytes: file::arrow::write(&stored.schema, &batches)?,
    })
}
