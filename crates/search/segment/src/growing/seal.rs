//! Writes a growing segment as the files of sealed ones.

use std::sync::Arc;

use holdfast_index::Cancel;
use holdfast_types::{CollectionSchema, FieldId, Timestamp, time::visible};

use super::{GrowingSegment, chunk::Chunk, locate};
use crate::{
    SegmentError, SegmentFiles, functions,
    vectors::VectorColumn,
    write::{self, Source, SourceRow},
};

/// Fewer dead rows than this are not worth a segment of their own.
pub const DEAD_ROWS_MIN: usize = 1_024;
/// Nor are they if fewer than one in this many rows are dead.
const DEAD_SHARE_DIVISOR: usize = 5;

/// Which rows of a growing segment are written.
#[derive(Clone, Copy, Debug)]
pub enum SealedRows {
    /// For a flush: every row that a read can still see, with the timestamp of its delete.
    Readable {
        /// No read is older than this, so rows that were deleted by then are left out.
        oldest_read: Timestamp,
    },
    /// For a backup: the rows that are visible at this timestamp, as if they had never been deleted.
    /// No row with this or an earlier timestamp may be added any more.
    VisibleAt(Timestamp),
}

/// The maximum size of a sealed segment.
#[derive(Clone, Copy, Debug)]
pub struct SegmentSize {
    /// Rows, dead ones included.
    pub rows: u64,
    /// Bytes, estimated from the average size of a row.
    pub bytes: u64,
}

/// The rows of a growing segment, divided into sealed segments that are written one at a time.
pub struct SealPlan {
    schema: Arc<CollectionSchema>,
    source: Source,
    /// The rows of each segment, sorted by key, then timestamp.
    segments: Vec<Vec<SourceRow>>,
    row_bytes: u64,
    complete_from: Timestamp,
}

impl SealPlan {
    /// The estimated size of each segment in bytes.
    #[must_use]
    pub fn sizes(&self) -> Vec<u64> {
        let bytes = |rows: &Vec<SourceRow>| rows.len() as u64 * self.row_bytes;
        self.segments.iter().map(bytes).collect()
    }

    /// Reads before this timestamp would miss rows that were left out.
    #[must_use]
    pub fn complete_from(&self) -> Timestamp {
        self.complete_from
    }

    /// Writes the files of one segment, counted from 0.
    ///
    /// # Errors
    /// [`SegmentError::Unsupported`] if a column is too large for the file format;
    /// [`SegmentError::Cancelled`].
    pub fn write(&self, segment: usize, cancel: &Cancel) -> Result<SegmentFiles, SegmentError> {
        let sources = std::slice::from_ref(&self.source);
        write::write(&self.schema, sources, &self.segments[segment], cancel)
    }
}

impl GrowingSegment {
    /// Writes all rows that any read can see as the files of one segment.
    ///
    /// # Errors
    /// As [`SealPlan::write`].
    pub fn seal(&self, cancel: &Cancel) -> Result<SegmentFiles, SegmentError> {
        let oldest_read = Timestamp::ZERO;
        self.select(SealedRows::Readable { oldest_read }, cancel)?
            .write(0, cancel)
    }

    /// Divides the rows into segments of at most `size`. If many rows are dead, they are kept apart
    /// from the live ones: only reads of the past need them, so they need no index.
    ///
    /// # Errors
    /// [`SegmentError::Cancelled`].
    pub fn plan_seal(
        &self,
        rows: SealedRows,
        size: SegmentSize,
        cancel: &Cancel,
    ) -> Result<SealPlan, SegmentError> {
        let mut plan = self.select(rows, cancel)?;
        let all = plan.segments.remove(0);
        let dead = all.iter().filter(|row| row.deleted.is_some()).count();
        let (live, dead) = match dead >= DEAD_ROWS_MIN.max(all.len() / DEAD_SHARE_DIVISOR) {
            true => all.into_iter().partition(|row| row.deleted.is_none()),
            false => (all, Vec::new()),
        };
        let rows_max = size.rows.min(size.bytes / plan.row_bytes).max(1) as usize;
        for rows in [live, dead].into_iter().filter(|rows| !rows.is_empty()) {
            // Equal parts, so that the last one is not tiny.
            let part = rows.len().div_ceil(rows.len().div_ceil(rows_max));
            plan.segments.extend(rows.chunks(part).map(<[_]>::to_vec));
        }
        Ok(plan)
    }

    /// A plan with these rows in one segment.
    fn select(&self, rows: SealedRows, cancel: &Cancel) -> Result<SealPlan, SegmentError> {
        let chunks = self.snapshot();
        let len: usize = chunks.iter().map(|chunk| chunk.len()).sum();
        let mut order = Vec::with_capacity(len);
        let mut complete_from = Timestamp::ZERO;
        for chunk in &chunks {
            cancel.check()?;
            for i in 0..chunk.len() {
                let inserted = chunk.timestamp(i);
                let is_kept = match (rows, chunk.deleted(i)) {
                    (SealedRows::VisibleAt(at), deleted) => visible(inserted, deleted, at),
                    // It was replaced within its own batch, and never visible.
                    (_, Some(deleted)) if deleted <= inserted => false,
                    (SealedRows::Readable { oldest_read }, Some(deleted))
                        if deleted <= oldest_read =>
                    {
                        complete_from = complete_from.max(deleted);
                        false
                    }
                    (SealedRows::Readable { .. }, _) => true,
                };
                if is_kept {
                    order.push((chunk.key(i)?, inserted, (chunk.base() + i) as u32));
                }
            }
        }
        order.sort_unstable();
        let source_row = |(_, _, row)| SourceRow {
            source: 0,
            row,
            deleted: match rows {
                SealedRows::Readable { .. } => locate(&chunks, row).and_then(|(c, i)| c.deleted(i)),
                SealedRows::VisibleAt(_) => None,
            },
        };
        let segments = vec![order.into_iter().map(source_row).collect()];
        let vectors = self
            .schema
            .vectors()
            .map(|field| vectors_of(&chunks, field.id))
            .collect::<Result<_, _>>()?;
        let batches = chunks
            .iter()
            .map(|chunk| (chunk.base(), chunk.scalars().clone()))
            .collect();
        let mut source = Source { batches, vectors };
        functions::complete(&self.schema, &mut source, cancel)?;
        let bytes: usize = chunks.iter().map(|chunk| chunk.bytes()).sum();
        Ok(SealPlan {
            schema: Arc::clone(&self.schema),
            source,
            segments,
            row_bytes: bytes.div_ceil(len.max(1)).max(1) as u64,
            complete_from,
        })
    }
}

fn vectors_of(
    chunks: &[Arc<Chunk>],
    field: FieldId,
) -> Result<Vec<(usize, VectorColumn)>, SegmentError> {
    chunks
        .iter()
        .map(|chunk| {
            let column = chunk
                .vectors(field)
                .ok_or(SegmentError::UnknownField(field))?;
            Ok((chunk.base(), column.clone()))
        })
        .collect()
}
