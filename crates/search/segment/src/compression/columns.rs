//! The compressed columns of one Columns file. Readers handle them like any column of bytes, and
//! decompress the rows that they need at the end. Whoever needs many rows gets them in windows.

use std::{ops::Range, sync::Arc};

use arrow_array::{Array, ArrayRef, RecordBatch, cast::AsArray};
use arrow_schema::{DataType as Arrow, Schema};
use holdfast_expr::Predicate;
use holdfast_index::BitSet;
use holdfast_types::{CollectionSchema, FieldId, columns};

use super::texts::{Decompressor, StoredText, plain_column};
use crate::{DamagedSegment, SegmentError};

/// A window ends with the row that brings its texts to this size.
const WINDOW_BYTES: usize = 1 << 20;

/// The fields that are compressed in a file. Clones share their dictionaries.
#[derive(Clone, Debug, Default)]
pub(crate) struct CompressedColumns(Arc<[(FieldId, Decompressor)]>);

/// Some rows of a batch, with the texts of the selected ones.
pub(crate) struct Window {
    /// The number of the first row in the whole batch, a multiple of 64.
    pub(crate) first_row: usize,
    pub(crate) batch: RecordBatch,
    pub(crate) selected: BitSet,
}

impl CompressedColumns {
    /// Finds the compressed columns of a file. Those of dropped fields count too, because a read may
    /// have begun before the drop.
    pub(crate) fn open(
        file: &str,
        stored: &Schema,
        schema: &CollectionSchema,
    ) -> Result<Self, DamagedSegment> {
        let mut compressed = Vec::new();
        for (at, column) in stored.fields().iter().enumerate() {
            // Readers take the first column with a field's id.
            if let Some(id) = columns::field_id(column)
                && let Some(found) = Decompressor::open(file, column, schema.field_by_id(id))?
                && columns::position(stored, id) == Some(at)
            {
                compressed.push((id, found));
            }
        }
        Ok(Self(compressed.into()))
    }

    /// The decompressor of a field. `None` if its column is plain.
    pub(crate) fn get(&self, field: FieldId) -> Option<&Decompressor> {
        let found = self.0.iter().find(|(id, _)| *id == field);
        found.map(|(_, decompressor)| decompressor)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Memory of the dictionaries, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.iter().map(|(_, it)| it.memory_bytes()).sum()
    }

    /// Whether a filter reads a compressed field.
    pub(crate) fn is_read_by(&self, filter: &Predicate) -> bool {
        let mut is_read = false;
        if !self.0.is_empty() {
            filter.visit_accesses(&mut |access| is_read |= self.get(access.field).is_some());
        }
        is_read
    }

    /// Checks the header of each frame in a batch of the file, and returns the bytes that compression
    /// saves there.
    pub(crate) fn saved_bytes(&self, batch: &RecordBatch) -> Result<u64, DamagedSegment> {
        let mut saved = 0;
        for (field, decompressor) in &*self.0 {
            let frames = columns::column(batch, *field).map(|it| it.as_binary::<i32>());
            for frame in frames.into_iter().flatten().flatten() {
                saved += decompressor.text_bytes(frame)?.saturating_sub(frame.len()) as u64;
            }
        }
        Ok(saved)
    }

    /// The decompressor for values of a field. `None` also for documents that were assembled from
    /// shredded keys, which are plain.
    fn of_values(&self, field: FieldId, values: &dyn Array) -> Option<&Decompressor> {
        self.get(field)
            .filter(|_| *values.data_type() == Arrow::Binary)
    }

    /// Stored values of a field as plain ones.
    pub(crate) fn decompress(
        &self,
        field: FieldId,
        values: ArrayRef,
    ) -> Result<ArrayRef, SegmentError> {
        let Some(decompressor) = self.of_values(field, &*values) else {
            return Ok(values);
        };
        let rows = 0..values.len();
        plain_column(rows.map(|row| StoredText::of(&*values, Some(decompressor), row)))
    }

    /// Like [`Self::decompress`], in consecutive parts that each take little memory.
    pub(crate) fn decompress_in_parts(
        &self,
        field: FieldId,
        values: ArrayRef,
    ) -> impl Iterator<Item = Result<ArrayRef, SegmentError>> {
        let mut rest = 0..values.len();
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let first = rest.start;
            let taken = match self.of_values(field, &*values) {
                Some(it) => take_window(&[(&*values, it)], &mut rest).map(|rows| rows.len()),
                None => Ok(std::mem::take(&mut rest).len()),
            };
            let part = taken.map_err(SegmentError::from);
            Some(part.and_then(|len| self.decompress(field, values.slice(first, len))))
        })
    }

    /// Divides the `selected` rows of a batch among windows, in which the columns of `fields` are
    /// plain. Their texts are empty in rows that are not selected, and in all rows of the fields that
    /// are not `needed`, of which only the nulls matter.
    pub(crate) fn windows<'a>(
        &'a self,
        batch: &'a RecordBatch,
        (fields, needed): (&'a [FieldId], &'a [FieldId]),
        selected: &'a BitSet,
    ) -> impl Iterator<Item = Result<Window, SegmentError>> {
        let compressed = |field: &FieldId| {
            let values = &**columns::column(batch, *field)?;
            Some((values, self.of_values(*field, values)?))
        };
        let measured: Vec<_> = needed.iter().filter_map(compressed).collect();
        let mut rest = selected.ones().peekable();
        std::iter::from_fn(move || {
            rest.peek()?;
            let rows = take_window(&measured, &mut rest).map_err(SegmentError::from);
            Some(rows.and_then(|rows| self.window(batch, (fields, needed), &rows)))
        })
    }

    /// The window that selects `rows`, which ascend and are not empty.
    fn window(
        &self,
        batch: &RecordBatch,
        (fields, needed): (&[FieldId], &[FieldId]),
        rows: &[usize],
    ) -> Result<Window, SegmentError> {
        let range: Range<usize> = rows[0] / 64 * 64..rows[rows.len() - 1] + 1;
        let mut selected = BitSet::new(range.len());
        rows.iter().for_each(|row| selected.set(row - range.start));
        let (stored, mut arrays, _) = batch.slice(range.start, range.len()).into_parts();
        let mut schema = stored.fields().to_vec();
        for &field in fields {
            let Some(at) = columns::position(&stored, field) else {
                continue;
            };
            let values = &*arrays[at];
            let Some(decompressor) = self.of_values(field, values) else {
                continue;
            };
            let is_needed = needed.contains(&field);
            let text = |row| match StoredText::of(values, Some(decompressor), row) {
                StoredText::Compressed(..) if !(is_needed && selected.get(row)) => {
                    StoredText::Plain(&[])
                }
                text => text,
            };
            arrays[at] = plain_column((0..range.len()).map(text))?;
            schema[at] = Arc::new(stored.field(at).clone().with_data_type(Arrow::Utf8));
        }
        Ok(Window {
            first_row: range.start,
            batch: RecordBatch::try_new(Arc::new(Schema::new(schema)), arrays)?,
            selected,
        })
    }
}

/// Takes rows from `rest` until their texts in these columns fill a window.
fn take_window(
    columns: &[(&dyn Array, &Decompressor)],
    rest: &mut dyn Iterator<Item = usize>,
) -> Result<Vec<usize>, DamagedSegment> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    while bytes < WINDOW_BYTES
        && let Some(row) = rest.next()
    {
        for &(values, decompressor) in columns {
            bytes += StoredText::of(values, Some(decompressor), row).len()?;
        }
        rows.push(row);
    }
    Ok(rows)
}
