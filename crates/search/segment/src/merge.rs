//! Compaction: merges several sealed segments into one.

use std::sync::Arc;

use holdfast_index::Cancel;
use holdfast_types::{CollectionSchema, Timestamp};

use crate::{
    SealedSegment, SegmentError, SegmentFiles, functions,
    vectors::VectorColumn,
    write::{self, Source, SourceRow},
};

/// The result of merging segments.
#[derive(Debug)]
pub struct Merged {
    /// The files of the new segment. Empty if no row is left.
    pub files: SegmentFiles,
    /// The latest timestamp among the deletes whose rows were left out. A read at an earlier
    /// timestamp may miss rows.
    pub dropped: Option<Timestamp>,
    /// For each merged segment, the new row of each of its rows. `None` for rows that were left out.
    pub new_rows: Vec<Vec<Option<u32>>>,
}

/// Merges `segments` into one, sorted by key, then timestamp.
///
/// Leaves out rows that were deleted at or before `drop_deleted_before`, and rows that were written
/// at or before `ttl_before`. Other deleted rows are kept with the timestamps of their deletes, so
/// that the results of reads at timestamps from `drop_deleted_before` on do not change. Deletes
/// that arrive during the merge are not included. `schema` may be newer than the segments; then
/// missing fields are filled, also by functions.
///
/// # Errors
/// [`SegmentError::Unsupported`] if a column is too large for the file format;
/// [`SegmentError::Cancelled`].
pub fn merge(
    segments: &[Arc<SealedSegment>],
    drop_deleted_before: Timestamp,
    schema: &CollectionSchema,
    ttl_before: Option<Timestamp>,
    cancel: &Cancel,
) -> Result<Merged, SegmentError> {
    let mut source_rows: Vec<SourceRow> = Vec::new();
    let mut dropped: Option<Timestamp> = None;
    for (source, segment) in (0_u32..).zip(segments) {
        cancel.check()?;
        let mut deletes = segment.deletes().into_iter().peekable();
        for row in 0..segment.len() {
            let row = row as u32;
            let deleted = deletes.next_if(|(r, _)| *r == row).map(|(_, ts)| ts);
            // Not counted in `dropped`: reads at earlier timestamps do not return expired rows
            // either.
            if ttl_before.is_some_and(|expired| segment.timestamp(row as usize) <= expired) {
                continue;
            }
            if deleted.is_some_and(|ts| ts <= drop_deleted_before) {
                dropped = dropped.max(deleted);
            } else {
                source_rows.push(SourceRow {
                    source,
                    row,
                    deleted,
                });
            }
        }
    }
    // The rows of each segment are already sorted. The stable sort detects such runs and merges
    // them.
    source_rows.sort_by(|a, b| {
        let (x, y) = (&segments[a.source as usize], &segments[b.source as usize]);
        let (i, j) = (a.row as usize, b.row as usize);
        x.keys()
            .compare_with(i, y.keys(), j)
            .then_with(|| x.timestamp(i).cmp(&y.timestamp(j)))
    });
    let sources = segments
        .iter()
        .map(|segment| source(segment, schema, cancel))
        .collect::<Result<Vec<_>, _>>()?;
    let files = write::write(schema, &sources, &source_rows, cancel)?;
    let mut new_rows: Vec<_> = segments.iter().map(|s| vec![None; s.len()]).collect();
    for (new, old) in (0_u32..).zip(&source_rows) {
        new_rows[old.source as usize][old.row as usize] = Some(new);
    }
    Ok(Merged {
        files,
        dropped,
        new_rows,
    })
}

fn source(
    segment: &SealedSegment,
    schema: &CollectionSchema,
    cancel: &Cancel,
) -> Result<Source, SegmentError> {
    let vectors = schema
        .vectors()
        .map(|field| {
            let column = match segment.vectors(field.id) {
                Ok(column) => column.clone(),
                // The field was added after the schema with which the segment was opened.
                Err(SegmentError::UnknownField(_)) => VectorColumn::all_null(field, segment.len())?,
                Err(error) => return Err(error),
            };
            Ok(vec![(0, column)])
        })
        .collect::<Result<_, SegmentError>>()?;
    let mut source = Source {
        batches: segment.batches(),
        vectors,
    };
    functions::complete(schema, &mut source, cancel)?;
    Ok(source)
}
