//! A chunk of a growing segment: rows that were appended together, or merged later.

use std::{
    borrow::Cow,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use arrow_array::{ArrayRef, Int64Array, RecordBatch, UInt32Array, UInt64Array};
use arrow_select::{concat::concat, take::take};
use holdfast_expr::Predicate;
use holdfast_index::{BitSet, Cancel, FlatCodes};
use holdfast_types::{
    CollectionSchema, FieldId, Pk, Timestamp, TtlCutoff, columns, schema::TIMESTAMP_FIELD,
    time::visible,
};

use crate::{
    SearchSpec, SegmentError,
    explain::FilterTrace,
    fields,
    filter::{self, TextMatches, dictionary::GroupingRound, in_memory::Lookups},
    table::{self, RowChunk},
    terms::TermCache,
    updates::UpdatedRows,
    vectors::{self, LazyCodes, VectorColumn},
};

/// Maximum rows of a merged chunk.
pub(super) const ROWS_MAX: usize = 65_536;
/// Maximum size of a merged chunk in bytes. Larger chunks are searched no faster, and each merge
/// copies the rows.
pub(super) const BYTES_MAX: usize = 2 << 20;
/// The delete timestamp of a row that is not deleted.
const ALIVE: u64 = u64::MAX;

#[derive(Debug)]
pub(crate) struct Chunk {
    base: usize,
    /// `$ts` first, then the fields.
    scalars: RecordBatch,
    timestamps: UInt64Array,
    keys: ArrayRef,
    vectors: Vec<(FieldId, VectorColumn)>,
    /// The lazily built 8-bit codes of each column in `vectors`.
    codes: Box<[LazyCodes]>,
    /// Timestamp of each row's earliest delete. Changed only under the segment's write lock.
    deleted: Box<[AtomicU64]>,
    /// A bit for each row that has a delete, at any time.
    has_delete: Box<[AtomicU64]>,
    /// The timestamps of the oldest and the newest row.
    ts_range: (Timestamp, Timestamp),
    bytes: usize,
    /// The part of `bytes` that is in `scalars`.
    pub(super) scalar_bytes: usize,
    pub(super) lookups: Lookups,
    /// Cached term statistics for text searches.
    pub(super) terms: TermCache,
}

impl Chunk {
    /// A chunk of rows as a client wrote them. Fields that they lack are filled.
    pub(super) fn new(
        schema: &CollectionSchema,
        rows: &RecordBatch,
        ts: Timestamp,
    ) -> Result<Self, SegmentError> {
        let len = rows.num_rows();
        let mut scalars: Vec<(FieldId, ArrayRef)> = vec![(
            TIMESTAMP_FIELD,
            Arc::new(UInt64Array::from(vec![ts.0; len])),
        )];
        let mut vectors = Vec::new();
        for field in &schema.fields {
            let column = fields::column(rows, schema, field.id)?;
            if *column.data_type() != columns::arrow_type(field) {
                return Err(SegmentError::Internal(format!(
                    "field {} has a column of {}",
                    field.name,
                    column.data_type()
                )));
            }
            if field.data_type.has_vectors() {
                vectors.push((field.id, VectorColumn::from_rows(field, &column)?));
            } else {
                scalars.push((field.id, column));
            }
        }
        let scalars = table::batch_of(schema, scalars, len)?;
        Self::from_parts(schema, 0, scalars, vectors, alive(len))
    }

    fn from_parts(
        schema: &CollectionSchema,
        base: usize,
        scalars: RecordBatch,
        vectors: Vec<(FieldId, VectorColumn)>,
        deleted: Box<[AtomicU64]>,
    ) -> Result<Self, SegmentError> {
        let columns: usize = scalars
            .columns()
            .iter()
            .map(|column| vectors::array_bytes(&**column))
            .sum();
        let vector_bytes: usize = vectors.iter().map(|(_, v)| v.bytes()).sum();
        let bytes = columns + vector_bytes + deleted.len() * size_of::<AtomicU64>();
        let timestamps = table::timestamps(&scalars)?.clone();
        let all = || timestamps.values().iter().copied().map(Timestamp);
        let has_delete = deleted.chunks(64).map(|rows| {
            let bit = |(i, ts): (usize, &AtomicU64)| u64::from(ts.load(Relaxed) != ALIVE) << i;
            AtomicU64::new(rows.iter().enumerate().map(bit).sum())
        });
        Ok(Self {
            base,
            has_delete: has_delete.collect(),
            ts_range: (
                all().min().unwrap_or_default(),
                all().max().unwrap_or_default(),
            ),
            timestamps,
            keys: fields::column(&scalars, schema, schema.primary().id)?,
            scalars,
            codes: vectors.iter().map(|_| LazyCodes::default()).collect(),
            vectors,
            lookups: Lookups::new(deleted.len()),
            deleted,
            bytes,
            scalar_bytes: columns,
            terms: TermCache::default(),
        })
    }

    /// Merges chunks, keeping the order of rows. Callers ensure that there is no writer at the same
    /// time, so that no delete is lost.
    pub(super) fn merge(
        schema: &CollectionSchema,
        chunks: &[Arc<Self>],
    ) -> Result<Self, SegmentError> {
        let base = chunks.first().map_or(0, |chunk| chunk.base);
        let len = chunks.iter().map(|chunk| chunk.len()).sum();
        let mut scalars = Vec::new();
        let mut vector_columns = Vec::new();
        let ids = std::iter::once(TIMESTAMP_FIELD).chain(schema.fields.iter().map(|f| f.id));
        for id in ids {
            match schema.field_by_id(id).filter(|f| f.data_type.has_vectors()) {
                Some(field) if field.data_type.is_vector_array() => {
                    let columns = chunks.iter().map(|chunk| {
                        let column = chunk.vectors(id).ok_or(SegmentError::UnknownField(id))?;
                        let lists = column.lists().ok_or(SegmentError::UnknownField(id))?;
                        lists.column(field, column.values().clone())
                    });
                    let all = concat_all(&columns.collect::<Result<Vec<_>, _>>()?)?;
                    vector_columns.push((id, VectorColumn::from_rows(field, &all)?));
                }
                Some(field) => {
                    let mut rows: Option<Vec<u32>> = None;
                    let mut values = Vec::new();
                    let any_null = chunks
                        .iter()
                        .any(|chunk| chunk.vectors(id).is_some_and(|v| v.rows().is_some()));
                    for chunk in chunks {
                        let column = chunk.vectors(id).ok_or(SegmentError::UnknownField(id))?;
                        if any_null {
                            let shift = (chunk.base - base) as u32;
                            let own: Vec<u32> = match column.rows() {
                                Some(rows) => rows.to_vec(),
                                None => (0..chunk.len() as u32).collect(),
                            };
                            rows.get_or_insert_default()
                                .extend(own.into_iter().map(|row| row + shift));
                        }
                        values.push(column.values().clone());
                    }
                    let column =
                        VectorColumn::new(field, concat_all(&values)?, rows.map(Into::into), len)?;
                    vector_columns.push((id, column));
                }
                None => {
                    let columns: Vec<ArrayRef> = chunks
                        .iter()
                        .map(|chunk| fields::column(&chunk.scalars, schema, id))
                        .collect::<Result<_, _>>()?;
                    scalars.push((id, concat_all(&columns)?));
                }
            }
        }
        let deleted = chunks
            .iter()
            .flat_map(|chunk| chunk.deleted.iter())
            .map(|ts| AtomicU64::new(ts.load(Relaxed)))
            .collect();
        let scalars = table::batch_of(schema, scalars, len)?;
        Self::from_parts(schema, base, scalars, vector_columns, deleted)
    }

    pub(super) fn set_base(&mut self, base: usize) {
        self.base = base;
    }

    /// Number of the first row.
    pub(super) fn base(&self) -> usize {
        self.base
    }

    /// All columns except vectors.
    pub(super) fn scalars(&self) -> &RecordBatch {
        &self.scalars
    }

    /// Returns the subset of `rows` for which the filter is true without their updates.
    pub(super) fn passing(
        &self,
        schema: &CollectionSchema,
        filter: &Predicate,
        texts: &TextMatches<'_>,
        rows: BitSet,
        trace: FilterTrace<'_>,
        cancel: &Cancel,
    ) -> Result<BitSet, SegmentError> {
        let batch = self.to_filter(schema, filter)?;
        self.lookups
            .passing((&batch, schema, rows), filter, texts, trace, cancel)
    }

    /// Returns `rows` without the full groups of a round, by the values that the rows have at `at`.
    pub(super) fn outside_groups(
        &self,
        schema: &CollectionSchema,
        round: &GroupingRound<'_>,
        mut rows: BitSet,
        (updates, at): (&UpdatedRows, Timestamp),
        cancel: &Cancel,
    ) -> Result<BitSet, SegmentError> {
        let updates = updates.slice(self.base as u32);
        let gather = |field, rows: &[u32]| {
            updates.gather(field, rows, at, |rows| {
                let column = fields::column(&self.scalars, schema, field)?;
                Ok(take(&column, &UInt32Array::from(rows.to_vec()), None)?)
            })
        };
        let source = (&self.lookups.dictionaries, &self.scalars as _);
        let source = round.is_stored(&updates).then_some(source);
        round.remove_full_groups(source, &gather, schema, &mut rows, cancel)?;
        Ok(rows)
    }

    /// The batch for evaluating `predicate`.
    fn to_filter(
        &self,
        schema: &CollectionSchema,
        predicate: &Predicate,
    ) -> Result<Cow<'_, RecordBatch>, SegmentError> {
        filter::with_presence(predicate, &self.scalars, schema, |field| {
            match self.vectors(field) {
                Some(vectors) => Ok(vectors.presence(0..self.len())),
                // The field was added after these rows, so none of them has a vector.
                None => {
                    let added = schema.field_by_id(field);
                    let added = added.ok_or(SegmentError::UnknownField(field))?;
                    Ok(VectorColumn::all_null(added, self.len())?.presence(0..self.len()))
                }
            }
        })
    }

    /// The elements of `rows` that pass the filter's `element_filter`, numbered through all rows of
    /// the chunk. `None` if the filter has none.
    pub(super) fn passing_elements(
        &self,
        schema: &CollectionSchema,
        filter: &Predicate,
        rows: &BitSet,
        cancel: &Cancel,
    ) -> Result<Option<BitSet>, SegmentError> {
        let Some((_, condition)) = filter.element_filter() else {
            return Ok(None);
        };
        let batch = self.to_filter(schema, condition)?;
        let elements =
            filter::elements::Elements::eval(condition, &batch, schema, rows.words(), cancel)?;
        Ok(Some(elements.into_passing()))
    }

    pub(super) fn len(&self) -> usize {
        self.deleted.len()
    }

    /// Memory that the rows take, in bytes. Counts only the parts of buffers that belong to the
    /// chunk.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn vectors(&self, field: FieldId) -> Option<&VectorColumn> {
        self.vectors
            .iter()
            .find(|(id, _)| *id == field)
            .map(|(_, vectors)| vectors)
    }

    /// The codes for an exact search of `passing` vectors, if the chunk is searched often enough to have some.
    pub(super) fn codes(&self, spec: &SearchSpec, passing: usize) -> Option<&FlatCodes> {
        let at = self.vectors.iter().position(|(id, _)| *id == spec.field)?;
        // The codes count as memory of the growing segment, so they take none from the read's budget.
        self.codes[at].for_search(&self.vectors[at].1, spec, passing, &Cancel::new())
    }

    /// The cost of an exact search of `passing` vectors, in comparisons of full vectors.
    pub(super) fn scan_cost(&self, spec: &SearchSpec, passing: usize) -> usize {
        let at = self.vectors.iter().position(|(id, _)| *id == spec.field);
        at.map_or(0, |at| {
            self.codes[at].scan_cost(&self.vectors[at].1, spec, passing)
        })
    }

    pub(super) fn codes_bytes(&self) -> usize {
        self.codes.iter().map(LazyCodes::bytes).sum()
    }

    pub(super) fn timestamp(&self, i: usize) -> Timestamp {
        Timestamp(self.timestamps.value(i))
    }

    pub(super) fn key(&self, i: usize) -> Result<Pk, SegmentError> {
        table::key_at(&*self.keys, i)
    }

    /// Timestamp of the row's earliest delete.
    pub(super) fn deleted(&self, i: usize) -> Option<Timestamp> {
        let ts = self.deleted[i].load(Relaxed);
        (ts != ALIVE).then_some(Timestamp(ts))
    }

    /// Marks a row as deleted. The caller holds the segment's write lock, and has checked that the
    /// row has no earlier delete.
    pub(super) fn delete(&self, i: usize, ts: Timestamp) {
        self.deleted[i].store(ts.0, Relaxed);
        self.has_delete[i / 64].fetch_or(1 << (i % 64), Relaxed);
    }

    /// The rows that are visible at `at` and have not expired. `only` restricts them to these rows of the
    /// segment, which ascend.
    pub(super) fn visible(
        &self,
        schema: &CollectionSchema,
        at: Timestamp,
        ttl_before: Option<TtlCutoff>,
        only: Option<&[u32]>,
    ) -> Result<BitSet, SegmentError> {
        let TtlCutoff { written, field } = ttl_before.unwrap_or_default();
        let mut words = vec![0_u64; self.len().div_ceil(64)];
        let timestamps: &[u64] = self.timestamps.values();
        let bit = |i: usize| {
            let inserted = Timestamp(timestamps[i]);
            let counts = visible(inserted, self.deleted(i), at)
                && written.is_none_or(|expired| inserted > expired);
            u64::from(counts) << (i % 64)
        };
        let (oldest, newest) = self.ts_range;
        match only {
            // Only deletes can hide a row, so the timestamps of the others need not be read.
            None if newest <= at && written.is_none_or(|expired| oldest > expired) => {
                let parts = words.iter_mut().zip(&self.has_delete);
                for ((word, has_delete), first) in parts.zip((0..).step_by(64)) {
                    let mut unclear = has_delete.load(Relaxed);
                    *word = !unclear;
                    while unclear != 0 {
                        *word |= bit(first + unclear.trailing_zeros() as usize);
                        unclear &= unclear - 1;
                    }
                }
            }
            None => {
                for (word, first) in words.iter_mut().zip((0..).step_by(64)) {
                    let rows = first..timestamps.len().min(first + 64);
                    *word = rows.fold(0, |word, i| word | bit(i));
                }
            }
            Some(only) => {
                let first_from = |row| only.partition_point(|it| (*it as usize) < row);
                for row in &only[first_from(self.base)..first_from(self.base + self.len())] {
                    let i = *row as usize - self.base;
                    words[i / 64] |= bit(i);
                }
            }
        }
        let mut rows = BitSet::from_words(words, self.len());
        if let Some((field, now)) = field {
            let times = fields::column(&self.scalars, schema, field)?;
            let times = fields::downcast::<Int64Array>(&*times)?;
            for i in rows.clone().ones() {
                if arrow_array::Array::is_valid(times, i) && times.value(i) <= now {
                    rows.clear(i);
                }
            }
        }
        Ok(rows)
    }
}

impl RowChunk for Arc<Chunk> {
    fn scalars(&self) -> &RecordBatch {
        &self.scalars
    }

    fn base(&self) -> usize {
        self.base
    }
}

fn alive(len: usize) -> Box<[AtomicU64]> {
    (0..len).map(|_| AtomicU64::new(ALIVE)).collect()
}

fn concat_all(columns: &[ArrayRef]) -> Result<ArrayRef, SegmentError> {
    let arrays: Vec<&dyn arrow_array::Array> = columns.iter().map(|column| &**column).collect();
    Ok(concat(&arrays)?)
}
