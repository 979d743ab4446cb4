//! Builds files and columns outside of memory, in temporary files that the caller provides.

use std::{
    io::{self, Write},
    sync::Arc,
};

use arrow_array::{
    ArrayRef, FixedSizeBinaryArray, FixedSizeListArray, Float16Array, Float32Array, Int8Array,
};
use arrow_buffer::Buffer;
use arrow_schema::DataType as Arrow;
use bytes::Bytes;
use holdfast_index::Cancel;
use holdfast_types::{FieldSchema, columns};

use crate::{SegmentError, vectors::VectorColumn};

/// Writes the content of a file.
pub type Fill<'a> = &'a mut dyn FnMut(&mut dyn Write) -> io::Result<()>;
/// Creates a temporary file, lets the callback write it, and returns its bytes. They should be
/// memory-mapped rather than on the heap.
pub type Scratch<'a> = &'a dyn Fn(Fill<'_>) -> io::Result<Bytes>;

/// Writes a temporary file with `fill`, and returns its bytes.
pub(crate) fn file(
    scratch: Scratch<'_>,
    mut fill: impl FnMut(&mut dyn Write) -> Result<(), SegmentError>,
) -> Result<Bytes, SegmentError> {
    Ok(scratch(&mut |out| fill(out).map_err(io::Error::other))?)
}

/// Gathers dense vectors into one column that is backed by a temporary file. Each of `places` is an index
/// into `from` and a position in that column.
pub(crate) fn vectors(
    scratch: Scratch<'_>,
    field: &FieldSchema,
    from: &[&VectorColumn],
    places: &[(usize, usize)],
    cancel: &Cancel,
) -> Result<ArrayRef, SegmentError> {
    let from = from.iter().map(|column| column.data());
    let from: Vec<_> = from.collect::<Result<_, _>>()?;
    let rows = places
        .iter()
        .map(|&(column, at)| from[column].row_bytes(at));
    dense(field, joined(scratch, rows, cancel)?)
}

/// Concatenates `rows` in a temporary file. The buffer is aligned for any element type.
pub(crate) fn joined<'a>(
    scratch: Scratch<'_>,
    mut rows: impl Iterator<Item = &'a [u8]>,
    cancel: &Cancel,
) -> Result<Buffer, SegmentError> {
    let bytes = file(scratch, |out| {
        for row in rows.by_ref() {
            cancel.check()?;
            out.write_all(row)?;
        }
        Ok(())
    })?;
    let is_aligned = (bytes.as_ptr() as usize).is_multiple_of(align_of::<f32>());
    Ok(if is_aligned {
        Buffer::from(bytes)
    } else {
        Buffer::from_slice_ref(&bytes)
    })
}

/// A column of dense vectors over the bytes of their elements.
pub(crate) fn dense(field: &FieldSchema, values: Buffer) -> Result<ArrayRef, SegmentError> {
    let unknown = || SegmentError::Internal(format!("{} has no dense vectors", field.name));
    match columns::arrow_type(field) {
        Arrow::FixedSizeBinary(width) => {
            let column = FixedSizeBinaryArray::try_new(width, values, None)?;
            Ok(Arc::new(column))
        }
        Arrow::FixedSizeList(item, dim) => {
            let elements: ArrayRef = match item.data_type() {
                Arrow::Float32 => Arc::new(Float32Array::new(values.into(), None)),
                Arrow::Float16 => Arc::new(Float16Array::new(values.into(), None)),
                Arrow::Int8 => Arc::new(Int8Array::new(values.into(), None)),
                _ => return Err(unknown()),
            };
            let column = FixedSizeListArray::try_new(item, dim, elements, None)?;
            Ok(Arc::new(column))
        }
        _ => Err(unknown()),
    }
}
