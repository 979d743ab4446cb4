//! Compaction: merges several sealed segments into one, or divides their rows by the clustering key
//! or by partitions.

mod division;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use holdfast_index::Cancel;
use holdfast_types::{CollectionSchema, FieldId, FileRole, PartitionId, Pk, Timestamp, TtlCutoff};

use crate::{
    Compression, Files, Scratch, SealedSegment, SegmentError, SegmentFile, SegmentFiles, file,
    filter::ranges,
    functions,
    growing::DEAD_ROWS_MIN,
    table,
    updates::Folding,
    vectors::VectorColumn,
    write::{self, Source, SourceRow},
};

pub use self::division::Destination;

/// The rows of merged segments, as new segments that are written one at a time.
pub struct Merge {
    schema: Arc<CollectionSchema>,
    sources: Vec<Source>,
    /// Number of rows of each source.
    lengths: Vec<usize>,
    /// The rows of each new segment, sorted by key, then timestamp. None is empty.
    parts: Vec<Vec<SourceRow>>,
    /// The Centroids file of each new segment. Empty unless the rows are placed by their vectors.
    centroids: Vec<Bytes>,
    dropped: Option<Timestamp>,
}

/// A source of a merge that keeps its deleted rows, for reads of the past.
#[derive(Debug)]
pub struct RetiredSource {
    /// The segment's index among the merge's sources.
    pub source: usize,
    /// The source's new Deletes file, which marks all but its retained deleted rows as never
    /// visible.
    pub deletes: Bytes,
    /// Reads at or after this timestamp see no row of the source.
    pub last_delete: Timestamp,
}

impl RetiredSource {
    /// Whether so many rows of a segment are dead that keeping its files is better than copying them.
    #[must_use]
    pub fn pays_off(dead: u64, rows: u64) -> bool {
        rows >= DEAD_ROWS_MIN as u64 && dead >= rows / 8
    }
}

impl Merge {
    /// Chooses the rows of one new segment.
    ///
    /// Leaves out rows that were deleted at or before `drop_deleted_before`, and rows that have
    /// expired. Updates up to that timestamp are folded into the columns. Other deleted rows are kept
    /// with the timestamps of their deletes, so that the results of reads at timestamps from
    /// `drop_deleted_before` on do not change. Deletes that arrive later are not included. `schema` may
    /// be newer than the segments; then missing fields are filled, also by functions.
    ///
    /// # Errors
    /// [`SegmentError::Cancelled`], or an error from computing a function's output.
    pub fn new(
        segments: &[Arc<SealedSegment>],
        drop_deleted_before: Timestamp,
        schema: &Arc<CollectionSchema>,
        ttl_before: Option<TtlCutoff>,
        cancel: &Cancel,
    ) -> Result<Self, SegmentError> {
        let until = (Some(drop_deleted_before), drop_deleted_before);
        Self::choose(segments, until, schema, ttl_before, cancel)
    }

    /// Takes all rows of one segment, and folds its updates up to `folded_until` into the columns.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn folding(
        segment: &Arc<SealedSegment>,
        folded_until: Timestamp,
        schema: &Arc<CollectionSchema>,
        cancel: &Cancel,
    ) -> Result<Self, SegmentError> {
        let segments = std::slice::from_ref(segment);
        Self::choose(segments, (None, folded_until), schema, None, cancel)
    }

    fn choose(
        segments: &[Arc<SealedSegment>],
        (drop_deleted_before, folded_until): (Option<Timestamp>, Timestamp),
        schema: &Arc<CollectionSchema>,
        ttl_before: Option<TtlCutoff>,
        cancel: &Cancel,
    ) -> Result<Self, SegmentError> {
        let mut source_rows: Vec<SourceRow> = Vec::new();
        let mut dropped: Option<Timestamp> = None;
        for (source, segment) in (0_u32..).zip(segments) {
            cancel.check()?;
            let unexpired = ttl_before
                .map(|cutoff| segment.unexpired(cutoff))
                .transpose()?;
            let mut deletes = segment.deletes().into_iter().peekable();
            for row in 0..segment.len() {
                let row = row as u32;
                let deleted = deletes.next_if(|(r, _)| *r == row).map(|(_, ts)| ts);
                // Not counted in `dropped`: reads at earlier timestamps do not return expired rows
                // either.
                if unexpired
                    .as_ref()
                    .is_some_and(|rows| !rows.get(row as usize))
                {
                    continue;
                }
                if deleted.is_some() && deleted <= drop_deleted_before {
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
            let x = &segments[a.source as usize];
            let y = &segments[b.source as usize];
            let i = a.row as usize;
            let j = b.row as usize;
            x.keys()
                .compare_with(i, y.keys(), j)
                .then_with(|| x.timestamp(i).cmp(&y.timestamp(j)))
        });
        let sources = segments
            .iter()
            .map(|segment| source(segment, schema, folded_until, cancel))
            .collect::<Result<Vec<_>, _>>()?;
        let folded = sources.iter().map(|source| source.folding.last_folded());
        let dropped = dropped.max(folded.max().filter(|ts| *ts > Timestamp::ZERO));
        Ok(Self {
            schema: Arc::clone(schema),
            sources,
            centroids: Vec::new(),
            lengths: segments.iter().map(|segment| segment.len()).collect(),
            parts: Vec::from_iter(Some(source_rows).filter(|rows| !rows.is_empty())),
            dropped,
        })
    }

    /// Retires each source that has many deleted rows and that `may_retire` allows: those rows stay
    /// in the source instead of being copied. Call it before the rows are divided.
    pub fn retire_sources(&mut self, may_retire: impl Fn(usize) -> bool) -> Vec<RetiredSource> {
        let mut dead = vec![Vec::new(); self.lengths.len()];
        for row in self.parts.iter().flatten() {
            dead[row.source as usize].extend(row.deleted.map(|ts| (row.row, ts)));
        }
        let mut retired = Vec::new();
        let mut is_retired = vec![false; dead.len()];
        for (source, (dead, &rows)) in dead.into_iter().zip(&self.lengths).enumerate() {
            // A retired segment would lack the updates that only delete logs have.
            let is_updated = !self.sources[source].folding.updates.is_empty();
            if is_updated
                || !may_retire(source)
                || !RetiredSource::pays_off(dead.len() as u64, rows as u64)
            {
                continue;
            }
            let mut deletes: Vec<_> = (0..rows as u32).map(|row| (row, Timestamp::ZERO)).collect();
            let mut last_delete = Timestamp::ZERO;
            for (row, ts) in dead {
                deletes[row as usize].1 = ts;
                last_delete = last_delete.max(ts);
            }
            is_retired[source] = true;
            retired.push(RetiredSource {
                source,
                deletes: file::deletes::write(&deletes),
                last_delete,
            });
        }
        for rows in &mut self.parts {
            rows.retain(|row| row.deleted.is_none() || !is_retired[row.source as usize]);
        }
        self.parts.retain(|rows| !rows.is_empty());
        retired
    }

    /// Divides the rows into up to `count` segments of equal length, with ascending ranges of the
    /// clustering key. Adjacent segments may share their boundary value.
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] if the schema has no clustering key.
    pub fn divided(mut self, count: usize) -> Result<Self, SegmentError> {
        let ([rows], 2..) = (&self.parts[..], count) else {
            return Ok(self);
        };
        let key = self.schema.fields.iter().find(|f| f.is_clustering_key);
        let key = key.ok_or_else(|| {
            SegmentError::Invalid("the collection has no clustering key".to_owned())
        })?;
        let column = write::column_parts(&self.schema, &self.sources, key.id)?;
        let mut order = ranges::ascending(&column, &write::addresses(&self.sources, rows))?;
        let parts = order.chunks_mut(rows.len().div_ceil(count)).map(|part| {
            part.sort_unstable();
            part.iter().map(|at| rows[*at as usize]).collect()
        });
        self.parts = parts.collect();
        Ok(self)
    }

    /// Divides the rows into segments by group, where `group_of` maps a partition key value to its
    /// group. A group with more than `1 / count` of the rows becomes several segments.
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] if the schema has no partition key.
    pub fn divided_by_partition_key(
        mut self,
        count: usize,
        group_of: impl Fn(&Pk) -> usize,
    ) -> Result<Self, SegmentError> {
        let Some(rows) = self.parts.pop() else {
            return Ok(self);
        };
        let mut groups: BTreeMap<usize, Vec<SourceRow>> = BTreeMap::new();
        for (group, row) in self.by_partition_key(&rows, group_of)?.iter().zip(&rows) {
            groups.entry(*group).or_default().push(*row);
        }
        let rows_max = rows.len().div_ceil(count.max(1));
        for rows in groups.into_values() {
            let part = rows.len().div_ceil(rows.len().div_ceil(rows_max));
            self.parts.extend(rows.chunks(part).map(<[_]>::to_vec));
        }
        Ok(self)
    }

    /// The partitions of each new segment, with their numbers of live rows.
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] if the schema has no partition key.
    pub fn partitions(
        &self,
        partition_of: impl Fn(&Pk) -> PartitionId,
    ) -> Result<Vec<BTreeMap<PartitionId, u64>>, SegmentError> {
        let of_part = |rows: &Vec<SourceRow>| -> Result<_, SegmentError> {
            let partitions = self.by_partition_key(rows, &partition_of)?;
            Ok(write::live_rows(partitions.into_iter().zip(rows)))
        };
        self.parts.iter().map(of_part).collect()
    }

    /// Maps the partition key value of each row with `of_value`.
    fn by_partition_key<T>(
        &self,
        rows: &[SourceRow],
        of_value: impl Fn(&Pk) -> T,
    ) -> Result<Vec<T>, SegmentError> {
        let key = self.schema.partition_key().ok_or_else(|| {
            SegmentError::Invalid("the collection has no partition key".to_owned())
        })?;
        let column = write::column_parts(&self.schema, &self.sources, key.id)?;
        let addresses = write::addresses(&self.sources, rows).into_iter();
        addresses
            .map(|(part, row)| table::key_at(&*column[part], row).map(|value| of_value(&value)))
            .collect()
    }

    /// The number of rows of each new segment. Empty if no row is left.
    #[must_use]
    pub fn rows(&self) -> Vec<u64> {
        self.parts.iter().map(|rows| rows.len() as u64).collect()
    }

    /// The fields with updates, if the only new segment has the rows of the only source in the same order.
    /// All that was built from other fields then fits the new segment too. Otherwise `None`.
    #[must_use]
    pub fn only_changes(&self) -> Option<Vec<FieldId>> {
        let ([source], [rows]) = (&self.sources[..], &self.parts[..]) else {
            return None;
        };
        let is_same = rows.iter().map(|it| it.row as usize).eq(0..self.lengths[0]);
        Some(source.folding.updates.fields()).filter(|fields| is_same && !fields.is_empty())
    }

    /// The timestamp of the earliest delete among the rows of a new segment.
    #[must_use]
    pub fn first_delete(&self, part: usize) -> Option<Timestamp> {
        self.parts[part].iter().filter_map(|row| row.deleted).min()
    }

    /// The latest timestamp among the deletes whose rows were left out, and the updates that are folded.
    /// A read at an earlier timestamp may miss rows or values.
    #[must_use]
    pub fn dropped(&self) -> Option<Timestamp> {
        self.dropped
    }

    /// Writes the new segment with this number. Only its keys and deletes are built in memory.
    ///
    /// # Errors
    /// [`SegmentError::Unsupported`] if a column is too large for the file format;
    /// [`SegmentError::Scratch`]; [`SegmentError::Cancelled`].
    pub fn write(
        &self,
        part: usize,
        wanted: Files,
        scratch: Scratch<'_>,
        compression: Compression,
        cancel: &Cancel,
    ) -> Result<SegmentFiles, SegmentError> {
        let rows = self.parts.get(part).map_or(&[][..], Vec::as_slice);
        let (schema, sources) = (&self.schema, &self.sources);
        let mut segment = write::write(
            Some(scratch),
            schema,
            (sources, rows),
            wanted,
            compression,
            cancel,
        )?;
        if let (Some(bytes), Some(stats)) = (self.centroids.get(part), &mut segment.stats) {
            stats.bytes += bytes.len() as u64;
            segment
                .files
                .push(SegmentFile::new(FileRole::Centroids, bytes.clone()));
        }
        Ok(segment)
    }

    /// For each source segment, maps its rows to their rows in the new segment `part`. `None` for
    /// rows that are not in that segment.
    #[must_use]
    pub fn new_rows(&self, part: usize) -> Vec<Vec<Option<u32>>> {
        let mut new_rows: Vec<_> = self.lengths.iter().map(|len| vec![None; *len]).collect();
        for (new, old) in (0_u32..).zip(&self.parts[part]) {
            new_rows[old.source as usize][old.row as usize] = Some(new);
        }
        new_rows
    }
}

fn source(
    segment: &SealedSegment,
    schema: &CollectionSchema,
    folded_until: Timestamp,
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
        folding: Folding {
            updates: segment.updates().clone(),
            folded_until,
            kept_until: Timestamp::MAX,
            has_newer_fields: false,
        },
        batches: segment.batches(),
        compressed: segment.compressed().clone(),
        vectors,
    };
    functions::complete(schema, &mut source, cancel)?;
    Ok(source)
}

#[cfg(test)]
pub(crate) mod tests;
