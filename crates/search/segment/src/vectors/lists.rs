//! Arrays of vectors: a column of all their elements, and which of them each row has.

use std::{ops::Range, sync::Arc};

use arrow_array::{Array, ArrayRef, BooleanArray, ListArray, cast::AsArray, new_empty_array};
use arrow_buffer::{BooleanBuffer, MutableBuffer, NullBuffer, OffsetBuffer};
use arrow_schema::{DataType as Arrow, Field};
use holdfast_index::Cancel;
use holdfast_types::{FieldSchema, columns};
use roaring::RoaringBitmap;

use super::VectorColumn;
use crate::{
    SegmentError,
    scratch::{self, Scratch},
};

/// Maps each row of a vector array field to its elements. Kept in memory even if the vectors are in
/// a file.
#[derive(Clone, Debug)]
pub(crate) struct Lists {
    /// The element offsets of the rows, starting at 0. A null row has no elements.
    offsets: OffsetBuffer<i32>,
    nulls: Option<NullBuffer>,
}

impl Lists {
    /// Copies and checks offsets, which need not begin with 0, and the validity of the rows.
    pub(super) fn new(offsets: &[i32], nulls: Option<&NullBuffer>) -> Result<Self, SegmentError> {
        let lengths = offsets.windows(2).enumerate().map(|(row, ends)| {
            let length = usize::try_from(ends[1].checked_sub(ends[0])?).ok()?;
            (length == 0 || nulls.is_none_or(|nulls| nulls.is_valid(row))).then_some(length)
        });
        let lengths: Vec<usize> = lengths.collect::<Option<_>>().ok_or_else(|| {
            SegmentError::Internal("offsets descend, or a null row has vectors".to_owned())
        })?;
        Self::of_lengths(lengths, nulls.map(|nulls| nulls.iter().collect()))
    }

    fn of_lengths(lengths: Vec<usize>, nulls: Option<NullBuffer>) -> Result<Self, SegmentError> {
        if i32::try_from(lengths.iter().sum::<usize>()).is_err() {
            let problem = "a field cannot have 2^31 vectors in one segment";
            return Err(SegmentError::Unsupported(problem.to_owned()));
        }
        Ok(Self {
            offsets: OffsetBuffer::from_lengths(lengths),
            nulls: nulls.filter(|nulls| nulls.null_count() > 0),
        })
    }

    /// The first element of each row, and then the number of elements.
    pub(crate) fn offsets(&self) -> &[i32] {
        &self.offsets
    }

    /// The validity bitmap, or `None` if no row is null.
    pub(crate) fn nulls(&self) -> Option<&NullBuffer> {
        self.nulls.as_ref()
    }

    /// Number of rows, null ones included.
    pub(crate) fn rows(&self) -> usize {
        self.offsets.len() - 1
    }

    /// The elements of a row.
    pub(crate) fn elements(&self, row: usize) -> Range<usize> {
        self.offsets[row] as usize..self.offsets[row + 1] as usize
    }

    /// The row that has an element.
    pub(crate) fn row_of(&self, element: usize) -> usize {
        let offsets = self.offsets();
        offsets.partition_point(|start| *start as usize <= element) - 1
    }

    /// The lists of adjacent rows, and the range of their elements.
    pub(super) fn slice(&self, rows: Range<usize>) -> Result<(Self, Range<usize>), SegmentError> {
        let nulls = self.nulls().map(|all| all.slice(rows.start, rows.len()));
        let lists = Self::new(&self.offsets[rows.start..=rows.end], nulls.as_ref())?;
        Ok((
            lists,
            self.offsets[rows.start] as usize..self.offsets[rows.end] as usize,
        ))
    }

    /// The elements of a row. `None` if it is null, or does not exist.
    pub(super) fn get(&self, row: usize) -> Option<Range<usize>> {
        let is_there = row < self.rows() && self.nulls().is_none_or(|nulls| nulls.is_valid(row));
        is_there.then(|| self.elements(row))
    }

    /// Number of elements of all rows.
    pub(super) fn element_count(&self) -> usize {
        self.offsets[self.rows()] as usize
    }

    pub(super) fn null_rows(&self) -> RoaringBitmap {
        let valid = self.nulls().into_iter().flat_map(NullBuffer::iter);
        let null = (0_u32..).zip(valid).filter(|(_, is_valid)| !is_valid);
        null.map(|(row, _)| row).collect()
    }

    /// Lists with the lengths and nulls of these rows. Their elements have no meaning.
    pub(super) fn presence(&self, rows: Range<usize>) -> ArrayRef {
        let nulls = self.nulls().map(|all| all.slice(rows.start, rows.len()));
        let count = (self.offsets[rows.end] - self.offsets[rows.start]) as usize;
        let offsets = OffsetBuffer::from_lengths(rows.map(|row| self.elements(row).len()));
        let item = Arc::new(Field::new("item", Arrow::Boolean, false));
        let values = BooleanArray::new(BooleanBuffer::new_unset(count), None);
        Arc::new(ListArray::new(item, offsets, Arc::new(values), nulls))
    }

    /// Memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        size_of_val(self.offsets()) + self.nulls().map_or(0, |nulls| nulls.len() / 8)
    }

    /// Builds the field's Arrow list column from these offsets and nulls, with `elements` as its
    /// values.
    pub(crate) fn column(
        &self,
        field: &FieldSchema,
        elements: ArrayRef,
    ) -> Result<ArrayRef, SegmentError> {
        let Arrow::List(item) = columns::arrow_type(field) else {
            return Err(no_lists(field));
        };
        let lists = ListArray::try_new(item, self.offsets.clone(), elements, self.nulls.clone())?;
        Ok(Arc::new(lists))
    }
}

/// The vectors in a column of lists. They are not copied.
pub(super) fn from_rows(
    field: &FieldSchema,
    column: &ArrayRef,
) -> Result<VectorColumn, SegmentError> {
    let column = column.as_list_opt::<i32>().ok_or_else(|| no_lists(field))?;
    let lists = Lists::new(column.value_offsets(), column.nulls())?;
    let first = column.value_offsets()[0] as usize;
    let count = lists.element_count();
    let elements = column.values().slice(first, count);
    Ok(VectorColumn {
        lists: Some(lists),
        ..VectorColumn::new(&field.element(), elements, None, count)?
    })
}

/// Gathers rows into one list column. Each of `places` is an index into `from` and a row in that
/// column, or `None` for a null row. With `scratch`, the vectors go to a temporary file.
pub(crate) fn gather(
    scratch: Option<Scratch<'_>>,
    field: &FieldSchema,
    from: &[&VectorColumn],
    places: impl Iterator<Item = Option<(usize, usize)>>,
    cancel: &Cancel,
) -> Result<ArrayRef, SegmentError> {
    let sources = from.iter().map(|column| column.lists());
    let sources: Vec<&Lists> = sources
        .collect::<Option<_>>()
        .ok_or_else(|| no_lists(field))?;
    let rows = places.map(|place| {
        let (column, row) = place?;
        Some((column, sources[column].get(row)?))
    });
    let rows: Vec<Option<(usize, Range<usize>)>> = rows.collect();
    let lengths = rows
        .iter()
        .map(|row| row.as_ref().map_or(0, |(_, run)| run.len()));
    let nulls = rows.iter().map(Option::is_some).collect();
    let lists = Lists::of_lengths(lengths.collect(), Some(nulls))?;
    let element = field.element();
    let runs = rows.iter().flatten();
    let elements = if lists.element_count() == 0 {
        new_empty_array(&columns::arrow_type(&element))
    } else if let [column] = from
        && let Some(windowed) = &column.windowed
    {
        windowed.read_runs(&runs.map(|(_, run)| run.clone()).collect::<Vec<_>>())?
    } else {
        let data = from.iter().map(|column| column.data());
        let data = &data.collect::<Result<Vec<_>, _>>()?;
        let vectors = runs.flat_map(|(column, run)| {
            let data = &data[*column];
            run.clone().map(move |at| data.row_bytes(at))
        });
        let bytes = match scratch {
            Some(scratch) => scratch::joined(scratch, vectors, cancel)?,
            None => {
                let each = element.vector_bytes().unwrap_or(0);
                let mut bytes = MutableBuffer::new(each * lists.element_count());
                vectors.for_each(|vector| bytes.extend_from_slice(vector));
                bytes.into()
            }
        };
        scratch::dense(&element, bytes)?
    };
    lists.column(field, elements)
}

fn no_lists(field: &FieldSchema) -> SegmentError {
    SegmentError::Internal(format!("the vectors of field {} are no lists", field.name))
}
