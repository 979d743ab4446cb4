//! Reads a stored vector as a query vector.

use arrow_array::{
    Array, ArrayRef, ArrowPrimitiveType, BinaryArray, FixedSizeBinaryArray,
    cast::AsArray,
    types::{Float16Type, Float32Type, Int8Type},
};
use half::bf16;
use holdfast_index::QueryVector;
use holdfast_types::{FieldSchema, VectorType};

use crate::SegmentError;

/// The vector of one row of a field's column. `None` if it is null.
///
/// # Errors
/// [`SegmentError::Internal`] if the column does not have the field's type, or no such row.
pub fn query_vector(
    column: &ArrayRef,
    row: usize,
    field: &FieldSchema,
) -> Result<Option<QueryVector>, SegmentError> {
    if row >= column.len() {
        return Err(SegmentError::Internal(format!(
            "row {row} of a column with {} rows",
            column.len()
        )));
    }
    if column.is_null(row) {
        return Ok(None);
    }
    let vector = field.data_type.vector().and_then(|kind| match kind {
        VectorType::Float => list::<Float32Type>(column, row).map(QueryVector::F32),
        VectorType::Float16 => list::<Float16Type>(column, row).map(QueryVector::F16),
        VectorType::Int8 => list::<Int8Type>(column, row).map(QueryVector::I8),
        VectorType::BFloat16 => fixed(column, row).map(|bytes| {
            QueryVector::Bf16(
                bytes
                    .as_chunks::<2>()
                    .0
                    .iter()
                    .map(|b| bf16::from_le_bytes(*b))
                    .collect(),
            )
        }),
        VectorType::Binary => fixed(column, row).map(|bytes| QueryVector::Binary(bytes.to_vec())),
        VectorType::Sparse => column.as_any().downcast_ref::<BinaryArray>().map(|c| {
            let pairs = c.value(row).as_chunks::<8>().0;
            QueryVector::Sparse(
                pairs
                    .iter()
                    .map(|p| {
                        let index = &p[..4];
                        let value = &p[4..];
                        let word = |b: &[u8]| b.try_into().expect("4 bytes");
                        (
                            u32::from_le_bytes(word(index)),
                            f32::from_le_bytes(word(value)),
                        )
                    })
                    .collect(),
            )
        }),
    });
    vector.map(Some).ok_or_else(|| {
        SegmentError::Internal(format!(
            "field {} has a column of {}",
            field.name,
            column.data_type()
        ))
    })
}

fn list<T: ArrowPrimitiveType>(column: &ArrayRef, row: usize) -> Option<Vec<T::Native>> {
    let elements = column.as_fixed_size_list_opt()?.value(row);
    Some(elements.as_primitive_opt::<T>()?.values().to_vec())
}

fn fixed(column: &ArrayRef, row: usize) -> Option<&[u8]> {
    column
        .as_fixed_size_binary_opt()
        .map(|c: &FixedSizeBinaryArray| c.value(row))
}
