//! The scalar columns and the timestamps of a segment: mapped as a whole, or read by ranges.
//!
//! All values are returned as they are stored. The caller decompresses those of compressed columns.

use std::{borrow::Cow, collections::BTreeMap, ops::Range, sync::Arc};

use arrow_array::{Array, ArrayRef, RecordBatch, RecordBatchOptions, UInt64Array, new_empty_array};
use arrow_schema::{DataType as Arrow, Schema};
use arrow_select::{concat::concat, interleave::interleave};
use holdfast_expr::{FieldAccess, Predicate};
use holdfast_index::MissingBlocks;
use holdfast_types::{CollectionSchema, FieldId, Timestamp, columns, schema::TIMESTAMP_FIELD};

use super::Core;
use crate::{
    SegmentError,
    compression::{CompressedColumns, texts::Decompressor},
    error::all,
    fields::{self, downcast},
    file::ranged::{ArrayLayout, RangedArrow, runs_of},
    shredding::{self, FieldColumns},
    table::{self, RowChunk},
};

/// When a filter must fetch its columns, it also prefetches them for the next chunks, up to this
/// many bytes.
const READ_AHEAD_BYTES: usize = 32 << 20;

/// The Columns file. Its record batches are called chunks. There is at least one.
#[derive(Debug)]
pub(super) enum Scalars {
    Whole(Vec<ScalarChunk>),
    /// A file that is read by ranges. All chunks but the last have the same number of rows.
    Ranged(RangedArrow),
    /// Some rows of another segment, as one chunk.
    Slice(Arc<Core>, Range<usize>),
}

/// One record batch of the Columns file.
#[derive(Debug)]
pub(super) struct ScalarChunk {
    pub(super) base: usize,
    pub(super) batch: RecordBatch,
    pub(super) timestamps: UInt64Array,
}

impl RowChunk for ScalarChunk {
    fn scalars(&self) -> &RecordBatch {
        &self.batch
    }

    fn base(&self) -> usize {
        self.base
    }
}

impl Scalars {
    /// The chunks, for merges and index builds.
    ///
    /// # Panics
    /// If the file is read by ranges.
    pub(super) fn whole(&self) -> &[ScalarChunk] {
        match self {
            Self::Whole(chunks) => chunks,
            Self::Ranged(file) => panic!("{} was not opened as a whole", file.name()),
            Self::Slice(..) => panic!("a slice has no chunks of its own"),
        }
    }

    /// Number of chunks.
    pub(super) fn chunks(&self) -> usize {
        match self {
            Self::Whole(chunks) => chunks.len(),
            Self::Ranged(file) => file.batches.len(),
            Self::Slice(..) => 1,
        }
    }

    /// Whether reads may lack blocks.
    pub(super) fn is_ranged(&self) -> bool {
        match self {
            Self::Whole(_) => false,
            Self::Ranged(_) => true,
            Self::Slice(of, _) => of.scalars.is_ranged(),
        }
    }

    /// The number that the first row has in the file.
    pub(super) fn first_row(&self) -> u32 {
        match self {
            Self::Whole(_) | Self::Ranged(_) => 0,
            Self::Slice(_, rows) => rows.start as u32,
        }
    }

    fn rows_in_file(&self, rows: &[u32]) -> Vec<u32> {
        rows.iter().map(|row| self.first_row() + row).collect()
    }

    fn stored_schema(&self) -> &Schema {
        match self {
            Self::Whole(chunks) => chunks[0].batch.schema_ref(),
            Self::Ranged(file) => &file.schema,
            Self::Slice(of, _) => of.scalars.stored_schema(),
        }
    }

    /// The length in bytes of a row's text, if the file is mapped and has that field.
    pub(super) fn text_bytes(
        &self,
        field: FieldId,
        decompressor: Option<&Decompressor>,
        row: u32,
    ) -> Option<u64> {
        match self {
            Self::Whole(chunks) => table::text_bytes(chunks, field, decompressor, row),
            Self::Ranged(_) => None,
            Self::Slice(of, _) => {
                of.scalars
                    .text_bytes(field, decompressor, self.first_row() + row)
            }
        }
    }

    /// The values of a field in one or more adjacent rows.
    pub(super) fn column_of_rows(
        &self,
        schema: &CollectionSchema,
        field: FieldId,
        rows: Range<usize>,
    ) -> Result<ArrayRef, SegmentError> {
        match columns::position(self.stored_schema(), field) {
            Some(at) => self.array_of_rows(at, rows),
            None => default_column(schema, field, rows.len()),
        }
    }

    /// Adjacent rows of the column at this position. Rows of one mapped chunk are not copied.
    fn array_of_rows(&self, position: usize, rows: Range<usize>) -> Result<ArrayRef, SegmentError> {
        let chunk_rows = self.rows_of(0).len();
        let parts: Vec<ArrayRef> = all((rows.start / chunk_rows..rows.end.div_ceil(chunk_rows))
            .map(|chunk| {
                let base = chunk * chunk_rows;
                let own = rows.start.saturating_sub(base)..chunk_rows.min(rows.end - base);
                match self {
                    Self::Ranged(file) => file.read(layout(file, chunk, position), &[own]),
                    Self::Whole(_) | Self::Slice(..) => {
                        Ok(self.arrays(chunk, &[position])?[0].slice(own.start, own.len()))
                    }
                }
            }))?;
        Ok(concat(
            &parts.iter().map(|part| &**part).collect::<Vec<_>>(),
        )?)
    }

    /// The rows of a chunk.
    pub(super) fn rows_of(&self, chunk: usize) -> Range<usize> {
        let (base, rows) = match self {
            Self::Whole(chunks) => (chunks[chunk].base, chunks[chunk].batch.num_rows()),
            Self::Ranged(file) => (chunk * file.batches[0].rows, file.batches[chunk].rows),
            Self::Slice(_, rows) => (0, rows.len()),
        };
        base..base + rows
    }

    /// Returns a chunk with at least the values that `filter` reads. `selected_rows` is the number
    /// of rows for which the filter will be evaluated.
    pub(super) fn batch(
        &self,
        chunk: usize,
        filter: &Predicate,
        selected_rows: usize,
    ) -> Result<Cow<'_, RecordBatch>, SegmentError> {
        let mut accesses = Vec::new();
        filter.visit_accesses(&mut |access| accesses.push(access));
        // Shredded keys are assembled for all rows, which costs more than parsing a few documents.
        if let Self::Whole(chunks) = self
            && (2 * selected_rows < self.rows_of(chunk).len()
                || accesses.iter().all(|access| access.path.is_empty()))
        {
            return Ok(Cow::Borrowed(&chunks[chunk].batch));
        }
        self.project(chunk, accesses).map(Cow::Owned)
    }

    /// A chunk with only the fields of these accesses. JSON documents may lack their other keys.
    pub(super) fn project(
        &self,
        chunk: usize,
        mut accesses: Vec<&FieldAccess>,
    ) -> Result<RecordBatch, SegmentError> {
        let stored = self.stored_schema();
        accesses.sort_by_key(|access| access.field);
        let fields: Vec<FieldColumns<'_>> = accesses
            .chunk_by(|a, b| a.field == b.field)
            .filter_map(|accesses| FieldColumns::of(stored, accesses))
            .collect();
        let positions: Vec<usize> = fields.iter().flat_map(FieldColumns::positions).collect();
        let mut arrays = self.arrays(chunk, &positions)?.into_iter();
        let columns = all(fields.iter().map(|field| {
            let own: Vec<ArrayRef> = arrays.by_ref().take(field.positions().count()).collect();
            field.assemble(&own)
        }))?;
        // Documents that are assembled from shredded keys are plain, even if the field is compressed.
        let schema = fields.iter().zip(&columns).map(|(it, column)| {
            let field = stored.field(it.field).clone();
            field.with_data_type(column.data_type().clone())
        });
        let schema = Schema::new(schema.collect::<Vec<_>>());
        let options = RecordBatchOptions::new().with_row_count(Some(self.rows_of(chunk).len()));
        Ok(RecordBatch::try_new_with_options(
            schema.into(),
            columns,
            &options,
        )?)
    }

    /// The columns at these positions in a chunk.
    fn arrays(&self, chunk: usize, positions: &[usize]) -> Result<Vec<ArrayRef>, SegmentError> {
        let file = match self {
            Self::Whole(chunks) => {
                let column = |at: &usize| Arc::clone(chunks[chunk].batch.column(*at));
                return Ok(positions.iter().map(column).collect());
            }
            Self::Ranged(file) => file,
            Self::Slice(of, rows) => {
                return all(positions
                    .iter()
                    .map(|at| of.scalars.array_of_rows(*at, rows.clone())));
            }
        };
        let layouts = |chunk: usize| positions.iter().map(move |at| layout(file, chunk, *at));
        all(layouts(chunk).map(|array| read_whole(file, array))).map_err(|error| {
            error.with_blocks(|missing| {
                let mut bytes = 0;
                for next in chunk..file.batches.len() {
                    if bytes >= READ_AHEAD_BYTES {
                        break;
                    }
                    bytes += layouts(next).map(ArrayLayout::bytes).sum::<usize>();
                    layouts(next).for_each(|array| missing.add(file.blocks_of(array)));
                }
            })
        })
    }

    /// The column of a field or of the timestamps, chunk by chunk.
    pub(super) fn columns(
        &self,
        schema: &CollectionSchema,
        field: FieldId,
    ) -> Result<Vec<ArrayRef>, SegmentError> {
        match self {
            Self::Whole(chunks) => {
                let column = |chunk: &ScalarChunk| fields::column(&chunk.batch, schema, field);
                chunks.iter().map(column).collect()
            }
            Self::Slice(of, rows) => Ok(vec![of.scalars.column_of_rows(
                schema,
                field,
                rows.clone(),
            )?]),
            Self::Ranged(file) => {
                let place = columns::position(&file.schema, field);
                all(file.batches.iter().map(|batch| match place {
                    Some(at) => read_whole(file, &batch.columns[at]),
                    None => default_column(schema, field, batch.rows),
                }))
            }
        }
    }

    /// The bytes that [`Self::columns`] copies. 0 if the file is mapped.
    pub(super) fn bytes_to_read(&self, field: FieldId) -> usize {
        self.layouts(field).map(ArrayLayout::bytes).sum()
    }

    /// Whether it is known without reading that a field has no nulls.
    pub(super) fn has_no_nulls(&self, field: FieldId) -> bool {
        let without = self.layouts(field).filter(|array| !array.has_nulls());
        without.count() == self.chunks()
    }

    /// Returns the values of a field, or of the timestamp column, in the order of `rows`. The rows
    /// must exist.
    pub(super) fn gather(
        &self,
        schema: &CollectionSchema,
        field: FieldId,
        rows: &[u32],
    ) -> Result<ArrayRef, SegmentError> {
        match self {
            Self::Whole(chunks) => table::gather(chunks, schema, field, rows),
            Self::Slice(of, _) => of.scalars.gather(schema, field, &self.rows_in_file(rows)),
            Self::Ranged(file) => match columns::position(&file.schema, field) {
                Some(at) => gather(file, at, rows),
                None => default_column(schema, field, rows.len()),
            },
        }
    }

    /// Like [`Self::gather`], for paths into one JSON field. The documents may lack their other keys.
    /// `None` if there is no path, or if the file is mapped or is older than the field.
    pub(super) fn gather_paths(
        &self,
        paths: &[&FieldAccess],
        rows: &[u32],
    ) -> Option<Result<ArrayRef, SegmentError>> {
        match self {
            Self::Whole(_) => None,
            Self::Slice(of, _) => of.scalars.gather_paths(paths, &self.rows_in_file(rows)),
            Self::Ranged(file) => {
                let columns = FieldColumns::of(&file.schema, paths)?;
                let arrays = all(columns.positions().map(|at| gather(file, at, rows)));
                Some(arrays.and_then(|arrays| columns.assemble(&arrays)))
            }
        }
    }

    /// Returns the timestamps of `rows`, which must exist.
    pub(super) fn timestamps(&self, rows: &[u32]) -> Result<Vec<Timestamp>, SegmentError> {
        if let Self::Slice(of, _) = self {
            return of.scalars.timestamps(&self.rows_in_file(rows));
        }
        let Self::Ranged(file) = self else {
            return Ok(rows.iter().map(|r| self.timestamp(*r as usize)).collect());
        };
        let at = columns::position(&file.schema, TIMESTAMP_FIELD);
        let column = gather(
            file,
            at.ok_or(SegmentError::UnknownField(TIMESTAMP_FIELD))?,
            rows,
        )?;
        let values = downcast::<UInt64Array>(&*column)?.values();
        Ok(values.iter().copied().map(Timestamp).collect())
    }

    /// The timestamp of a row that exists.
    ///
    /// # Panics
    /// If the file is read by ranges.
    #[inline]
    pub(super) fn timestamp(&self, row: usize) -> Timestamp {
        let chunks = self.whole();
        let chunk = &chunks[chunks.partition_point(|chunk| chunk.base <= row) - 1];
        Timestamp(chunk.timestamps.value(row - chunk.base))
    }

    /// All blocks of a field and its shredded keys. Empty unless the file is read by ranges.
    pub(super) fn blocks_of(&self, field: FieldId) -> MissingBlocks {
        let Self::Ranged(file) = self else {
            return MissingBlocks::default();
        };
        let keys = shredding::key_positions(&file.schema, field)
            .flat_map(|at| file.batches.iter().map(move |batch| &batch.columns[at]));
        let arrays = self.layouts(field).chain(keys);
        MissingBlocks(arrays.flat_map(|array| file.blocks_of(array).0).collect())
    }

    /// The blocks that are read first for a field of a row. Empty unless the file is read by
    /// ranges.
    pub(super) fn blocks_of_row(&self, field: FieldId, row: u32) -> MissingBlocks {
        if let Self::Slice(of, _) = self {
            return of.scalars.blocks_of_row(field, self.first_row() + row);
        }
        let Self::Ranged(file) = self else {
            return MissingBlocks::default();
        };
        let (chunk, at) = address(file, row as usize);
        let array = self.layouts(field).nth(chunk);
        array.map_or_else(MissingBlocks::default, |a| {
            file.blocks_of_rows(a, at..at + 1)
        })
    }

    /// Where a field is in each chunk. Empty if the file is mapped, or is older than the field.
    fn layouts(&self, field: FieldId) -> impl Iterator<Item = &ArrayLayout> {
        let column = match self {
            Self::Whole(_) | Self::Slice(..) => None,
            Self::Ranged(file) => columns::position(&file.schema, field).map(|at| (file, at)),
        };
        let column = column.into_iter();
        column.flat_map(|(file, at)| file.batches.iter().map(move |batch| &batch.columns[at]))
    }
}

fn layout(file: &RangedArrow, chunk: usize, column: usize) -> &ArrayLayout {
    &file.batches[chunk].columns[column]
}

/// The chunk of a row, and the row's position in it.
fn address(file: &RangedArrow, row: usize) -> (usize, usize) {
    let rows = file.batches[0].rows;
    (row / rows, row % rows)
}

/// Reads a whole array. If blocks are missing, requests all of the array's blocks at once, instead
/// of its offsets first.
fn read_whole(file: &RangedArrow, array: &ArrayLayout) -> Result<ArrayRef, SegmentError> {
    let read = file.read(array, std::slice::from_ref(&(0..array.len())));
    read.map_err(|error| error.with_blocks(|missing| *missing = file.blocks_of(array)))
}

fn gather(file: &RangedArrow, column: usize, rows: &[u32]) -> Result<ArrayRef, SegmentError> {
    // For each chunk that has requested rows: its index among such chunks, and those rows.
    let mut wanted: BTreeMap<usize, (usize, Vec<usize>)> = BTreeMap::new();
    let mut addresses = Vec::with_capacity(rows.len());
    for row in rows {
        let (chunk, at) = address(file, *row as usize);
        let next = wanted.len();
        let (part, own) = wanted.entry(chunk).or_insert_with(|| (next, Vec::new()));
        addresses.push((*part, own.len()));
        own.push(at);
    }
    let mut wanted: Vec<_> = wanted.into_iter().collect();
    wanted.sort_unstable_by_key(|(_, (part, _))| *part);
    let read = |(chunk, (_, rows))| file.read(layout(file, chunk, column), &runs_of(rows));
    let parts: Vec<ArrayRef> = all(wanted.into_iter().map(read))?;
    match &parts[..] {
        [] => Ok(new_empty_array(file.schema.field(column).data_type())),
        [only] => Ok(Arc::clone(only)),
        _ => {
            let parts: Vec<&dyn Array> = parts.iter().map(|part| &**part).collect();
            Ok(interleave(&parts, &addresses)?)
        }
    }
}

fn default_column(
    schema: &CollectionSchema,
    id: FieldId,
    rows: usize,
) -> Result<ArrayRef, SegmentError> {
    let field = schema.field_by_id(id);
    let field = field.ok_or(SegmentError::UnknownField(id))?;
    Ok(fields::default_column(field, rows))
}

/// Validates the footer and batch metadata of a Columns file that is read by ranges, as `open` does
/// for a mapped file. Returns the number of rows.
pub(super) fn check_ranged(
    schema: &CollectionSchema,
    file: &RangedArrow,
    compressed: &CompressedColumns,
) -> Result<usize, String> {
    let rows = super::open::check_batches(file.batches.iter().map(|batch| batch.rows))?;
    let arrays = |id: FieldId| {
        let at = columns::position(&file.schema, id)?;
        let has_nulls = file.batches.iter().any(|b| b.columns[at].has_nulls());
        Some((file.schema.field(at).data_type(), has_nulls))
    };
    for field in schema.fields.iter().filter(|f| !f.data_type.has_vectors()) {
        super::open::check_column(field, arrays(field.id), compressed)?;
    }
    match arrays(TIMESTAMP_FIELD) {
        Some((Arrow::UInt64, false)) => Ok(rows),
        _ => Err("a row has no timestamp".to_owned()),
    }
}
