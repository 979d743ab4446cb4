//! Writes growing segments as the files of sealed ones.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_index::Cancel;
use holdfast_types::{CollectionSchema, FieldId, PartitionId, Pk, Timestamp, time::visible};

use super::{GrowingSegment, chunk::Chunk, locate};
use crate::{
    Compression, SegmentError, SegmentFiles,
    compression::CompressedColumns,
    functions,
    updates::{Folding, UpdatedRows},
    vectors::VectorColumn,
    write::Files,
    write::{self, Source, SourceRow},
};

/// Fewer dead rows than this are not worth a segment of their own.
pub const DEAD_ROWS_MIN: usize = 1_024;
/// Dead rows get a segment of their own only if at least one in this many rows is dead.
const DEAD_SHARE_DIVISOR: usize = 5;

/// Which rows of a growing segment are written.
#[derive(Clone, Copy, Debug)]
pub enum SealedRows {
    /// For a flush: every row that a read can still see, with the timestamp of its delete.
    Readable {
        /// No read is older than this, so rows that were deleted by then are left out, and
        /// updates up to then are folded into the columns.
        oldest_read: Timestamp,
        /// The timestamp at which the flush ends; not before `oldest_read`. Later deletes stay in
        /// the log. Otherwise the files would have an upsert's delete without its new row.
        up_to: Timestamp,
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

/// A row to write: its key, its timestamp, the index of its source, and its row number in that
/// source.
type Kept = (Pk, Timestamp, u32, u32);

/// The rows of growing segments, divided into sealed segments that are written one at a time.
pub struct SealPlan {
    schema: Arc<CollectionSchema>,
    sources: Vec<Source>,
    /// The partition of each source.
    partitions: Vec<PartitionId>,
    /// The rows of each segment, sorted by key, then timestamp.
    segments: Vec<Vec<SourceRow>>,
    row_bytes: u64,
    complete_from: Timestamp,
}

impl SealPlan {
    /// Divides the rows of growing segments with one schema into segments of at most `size`. If many
    /// rows are dead, they are kept apart from the live ones: only reads of the past need them, so
    /// they need no index.
    ///
    /// # Errors
    /// [`SegmentError::Cancelled`]; [`SegmentError::Internal`] without segments.
    pub fn new(
        segments: &[&GrowingSegment],
        rows: SealedRows,
        size: SegmentSize,
        cancel: &Cancel,
    ) -> Result<Self, SegmentError> {
        let mut plan = Self::select(segments, rows, cancel)?;
        let all = plan.segments.remove(0);
        let dead = all.iter().filter(|row| row.deleted.is_some()).count();
        let (live, dead) = if dead >= DEAD_ROWS_MIN.max(all.len() / DEAD_SHARE_DIVISOR) {
            all.into_iter().partition(|row| row.deleted.is_none())
        } else {
            (all, Vec::new())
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
    fn select(
        segments: &[&GrowingSegment],
        rows: SealedRows,
        cancel: &Cancel,
    ) -> Result<Self, SegmentError> {
        let none = || SegmentError::Internal("there is no segment to seal".to_owned());
        let mut plan = Self {
            schema: Arc::clone(&segments.first().ok_or_else(none)?.schema),
            sources: Vec::with_capacity(segments.len()),
            partitions: segments.iter().map(|s| s.partition).collect(),
            segments: Vec::new(),
            row_bytes: 1,
            complete_from: Timestamp::ZERO,
        };
        let snapshots: Vec<_> = segments.iter().map(|s| s.snapshot()).collect();
        let chunks = || snapshots.iter().flat_map(|chunks| chunks.iter());
        let len: usize = chunks().map(|chunk| chunk.len()).sum();
        let bytes: usize = chunks().map(|chunk| chunk.bytes()).sum();
        plan.row_bytes = bytes.div_ceil(len.max(1)).max(1) as u64;
        let mut order = Vec::with_capacity(len);
        for (segment, chunks) in segments.iter().zip(&snapshots) {
            plan.add_source(chunks, &segment.updates, rows, &mut order, cancel)?;
        }
        order.sort_unstable();
        let source_row = |(_, _, source, row): Kept| SourceRow {
            source,
            row,
            deleted: match rows {
                SealedRows::Readable { up_to, .. } => locate(&snapshots[source as usize], row)
                    .and_then(|(c, i)| c.deleted(i))
                    .filter(|deleted| *deleted <= up_to),
                SealedRows::VisibleAt(_) => None,
            },
        };
        plan.segments = vec![order.into_iter().map(source_row).collect()];
        Ok(plan)
    }

    /// Adds a growing segment's chunks as a source, and appends the rows to be written to `kept`.
    fn add_source(
        &mut self,
        chunks: &[Arc<Chunk>],
        updates: &UpdatedRows,
        rows: SealedRows,
        kept: &mut Vec<Kept>,
        cancel: &Cancel,
    ) -> Result<(), SegmentError> {
        let source = self.sources.len() as u32;
        for chunk in chunks {
            cancel.check()?;
            for i in 0..chunk.len() {
                let inserted = chunk.timestamp(i);
                let is_kept = match (rows, chunk.deleted(i)) {
                    (SealedRows::VisibleAt(at), deleted) => visible(inserted, deleted, at),
                    // The row was replaced within its own batch, and was never visible.
                    (_, Some(deleted)) if deleted <= inserted => false,
                    (SealedRows::Readable { oldest_read, .. }, Some(deleted))
                        if deleted <= oldest_read =>
                    {
                        self.complete_from = self.complete_from.max(deleted);
                        false
                    }
                    (SealedRows::Readable { .. }, _) => true,
                };
                if is_kept {
                    kept.push((chunk.key(i)?, inserted, source, (chunk.base() + i) as u32));
                }
            }
        }
        let vectors = self
            .schema
            .vectors()
            .map(|field| vectors_of(chunks, field.id))
            .collect::<Result<_, _>>()?;
        let batches = chunks
            .iter()
            .map(|chunk| (chunk.base(), chunk.scalars().clone()))
            .collect();
        let (folded_until, kept_until) = match rows {
            SealedRows::Readable { oldest_read, up_to } => (oldest_read, up_to),
            SealedRows::VisibleAt(at) => (at, at),
        };
        let folding = Folding {
            updates: updates.clone(),
            folded_until,
            kept_until,
            has_newer_fields: true,
        };
        self.complete_from = self.complete_from.max(folding.last_folded());
        let mut source = Source {
            folding,
            batches,
            compressed: CompressedColumns::default(),
            vectors,
        };
        functions::complete(&self.schema, &mut source, cancel)?;
        self.sources.push(source);
        Ok(())
    }

    /// Returns the number of live rows per partition in the planned segment with index `segment`.
    #[must_use]
    pub fn partitions(&self, segment: usize) -> BTreeMap<PartitionId, u64> {
        let rows = self.segments[segment].iter();
        write::live_rows(rows.map(|row| (self.partitions[row.source as usize], row)))
    }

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

    /// Writes the files of the planned segment with index `segment`.
    ///
    /// # Errors
    /// [`SegmentError::Unsupported`] if a column is too large for the file format;
    /// [`SegmentError::Cancelled`].
    pub fn write(
        &self,
        segment: usize,
        compression: Compression,
        cancel: &Cancel,
    ) -> Result<SegmentFiles, SegmentError> {
        let rows = &self.segments[segment];
        write::write(
            None,
            &self.schema,
            (&self.sources, rows),
            Files::All,
            compression,
            cancel,
        )
    }
}

impl GrowingSegment {
    /// Writes all rows that any read can see as the files of one segment.
    ///
    /// # Errors
    /// As [`SealPlan::write`].
    pub fn seal(
        &self,
        compression: Compression,
        cancel: &Cancel,
    ) -> Result<SegmentFiles, SegmentError> {
        let rows = SealedRows::Readable {
            oldest_read: Timestamp::ZERO,
            up_to: Timestamp::MAX,
        };
        SealPlan::select(&[self], rows, cancel)?.write(0, compression, cancel)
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
