//! Columns of sparse vectors. Their offsets have 32 bits, or 64 if the vectors take 2 GiB or more: a merge can
//! compute that much for a segment that is older than a BM25 function.

use std::{io::Write, sync::Arc};

use arrow_array::{
    Array, ArrayRef, BinaryArray, GenericBinaryArray, LargeBinaryArray, OffsetSizeTrait,
    builder::GenericBinaryBuilder,
};
use arrow_buffer::{Buffer, OffsetBuffer};
use arrow_schema::DataType as Arrow;
use holdfast_index::{Cancel, SparseOffsets, SparseRows};

use crate::{
    SegmentError,
    compression::terms,
    fields::downcast,
    scratch::{self, Scratch},
    vectors::StoredVectors,
};

/// Maximum bytes of a column whose offsets have 32 bits.
const SMALL_BYTES_MAX: usize = i32::MAX as usize;

/// A column of sparse vectors with 32-bit or 64-bit offsets.
#[derive(Clone, Copy)]
pub(crate) enum Column<'a> {
    Small(&'a BinaryArray),
    Large(&'a LargeBinaryArray),
}

impl<'a> Column<'a> {
    pub(crate) fn of(column: &'a dyn Array) -> Result<Self, SegmentError> {
        match column.data_type() {
            Arrow::LargeBinary => downcast(column).map(Self::Large),
            _ => downcast(column).map(Self::Small),
        }
    }

    pub(crate) fn value(self, row: usize) -> Option<&'a [u8]> {
        match self {
            Self::Small(column) => column.is_valid(row).then(|| column.value(row)),
            Self::Large(column) => column.is_valid(row).then(|| column.value(row)),
        }
    }
}

/// The vectors of a column in the form that the `index` crate reads, without a check of their offsets.
pub(crate) fn rows(column: &dyn Array) -> Result<SparseRows<'_>, SegmentError> {
    let (offsets, bytes) = match Column::of(column)? {
        Column::Small(column) => (
            SparseOffsets::Small(column.value_offsets()),
            column.value_data(),
        ),
        Column::Large(column) => (
            SparseOffsets::Large(column.value_offsets()),
            column.value_data(),
        ),
    };
    Ok(SparseRows::checked(offsets, bytes))
}

/// The vectors at these positions, each the number of a column and a row in it, as one column.
pub(crate) fn gather(
    columns: &[&dyn Array],
    places: &[(usize, usize)],
) -> Result<ArrayRef, SegmentError> {
    gather_up_to(SMALL_BYTES_MAX, columns, places)
}

/// Like [`gather`], for stored columns without nulls. The terms of the result are packed if `packs`.
/// With `scratch`, the result is backed by a temporary file.
pub(crate) fn rewrite(
    scratch: Option<Scratch<'_>>,
    from: &[StoredVectors<'_>],
    mut places: impl Iterator<Item = (usize, usize)>,
    packs: bool,
    cancel: &Cancel,
) -> Result<ArrayRef, SegmentError> {
    let columns = from.iter().map(|it| Column::of(it.values));
    let columns: Vec<Column<'_>> = columns.collect::<Result<_, _>>()?;
    let mut lengths = Vec::new();
    let mut converted = Vec::new();
    let mut write_all = |out: &mut dyn Write| {
        for (column, row) in places.by_ref() {
            cancel.check()?;
            let mut value = columns[column].value(row).unwrap_or_default();
            if from[column].packed_in.is_some() != packs {
                converted.clear();
                match from[column].packed_in {
                    Some(file) => terms::unpack(file, value, &mut converted)?,
                    None => terms::pack(value, &mut converted)?,
                }
                value = &converted;
            }
            lengths.push(value.len());
            out.write_all(value)?;
        }
        Ok(())
    };
    let values = match scratch {
        Some(scratch) => Buffer::from(scratch::file(scratch, write_all)?),
        None => {
            let mut values = Vec::new();
            write_all(&mut values)?;
            Buffer::from_vec(values)
        }
    };
    if values.len() <= SMALL_BYTES_MAX {
        let offsets = OffsetBuffer::from_lengths(lengths);
        return Ok(Arc::new(BinaryArray::try_new(offsets, values, None)?));
    }
    let offsets = OffsetBuffer::from_lengths(lengths);
    Ok(Arc::new(LargeBinaryArray::try_new(offsets, values, None)?))
}

/// The bytes that packing saves in a column of packed terms, which are in `file`.
pub(crate) fn saved_bytes(file: &str, packed: &dyn Array) -> Result<u64, SegmentError> {
    let column = Column::of(packed)?;
    let mut saved = 0;
    for row in (0..packed.len()).filter_map(|row| column.value(row)) {
        saved += terms::unpacked_bytes(file, row)?.saturating_sub(row.len()) as u64;
    }
    Ok(saved)
}

fn gather_up_to(
    small_bytes_max: usize,
    columns: &[&dyn Array],
    places: &[(usize, usize)],
) -> Result<ArrayRef, SegmentError> {
    let columns = columns.iter().map(|column| Column::of(*column));
    let columns: Vec<Column<'_>> = columns.collect::<Result<_, _>>()?;
    let values = || {
        places
            .iter()
            .map(|(column, row)| columns[*column].value(*row))
    };
    let bytes = values().flatten().map(<[u8]>::len).sum();
    Ok(if bytes <= small_bytes_max {
        Arc::new(joined::<i32>(values(), places.len(), bytes))
    } else {
        Arc::new(joined::<i64>(values(), places.len(), bytes))
    })
}

fn joined<'a, O: OffsetSizeTrait>(
    values: impl Iterator<Item = Option<&'a [u8]>>,
    rows: usize,
    bytes: usize,
) -> GenericBinaryArray<O> {
    let mut column = GenericBinaryBuilder::<O>::with_capacity(rows, bytes);
    values.for_each(|value| column.append_option(value));
    column.finish()
}

#[cfg(test)]
mod tests {
    use holdfast_types::{DataType, FieldId, FieldSchema};

    use super::*;
    use crate::vectors::{self, VectorColumn};

    /// A vector with one entry.
    fn entry(dim: u32) -> Vec<u8> {
        [dim.to_le_bytes(), 1.5_f32.to_le_bytes()].concat()
    }

    #[test]
    fn columns_of_both_kinds_have_the_same_vectors() {
        let field = FieldSchema::plain(FieldId(100), "terms", DataType::SPARSE_VECTOR);
        let small: BinaryArray = [3, 5, 7].map(|dim| Some(entry(dim))).into_iter().collect();
        let places = [(0, 2), (0, 0)];
        let large = gather_up_to(8, &[&small], &places).unwrap();
        assert_eq!(large.data_type(), &Arrow::LargeBinary);
        let column = VectorColumn::new(&field, large.clone(), None, 2).unwrap();
        let found = rows(&large).unwrap();
        assert_eq!(found.row(0).collect::<Vec<_>>(), [(7, 1.5)]);
        assert_eq!(found.row(1).collect::<Vec<_>>(), [(3, 1.5)]);

        // Answers and later merges have small columns again.
        let fetched = vectors::gather(&field, &[(0, &column)], &[1]).unwrap();
        assert_eq!(fetched.data_type(), &Arrow::Binary);
        let merged = gather(&[&small, &large], &[(1, 0), (0, 1)]).unwrap();
        let expect: BinaryArray = [7, 5].map(|dim| Some(entry(dim))).into_iter().collect();
        assert_eq!(&*merged, &expect as &dyn Array);
    }
}
