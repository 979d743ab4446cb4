//! The columns of answers, with types that other programs read.

use std::{io, sync::Arc};

use arrow_array::{
    Array, ArrayRef, ArrowPrimitiveType, Float32Array, ListArray, PrimitiveArray, StringArray,
    cast::AsArray,
    types::{Float16Type, Float32Type, Int8Type},
};
use arrow_buffer::OffsetBuffer;
use arrow_schema::Field;
use holdfast_proto::{elements, field_data, json::write::put_sparse, milvus::schema::FieldData};
use holdfast_types::{
    DataType, FieldSchema, VectorType,
    limits::{MAX_ARRAY_CAPACITY, MAX_VARCHAR_LENGTH},
};

/// Takes the column of a field out of an answer.
pub(super) fn take(
    answer: &mut Vec<FieldData>,
    field: &FieldSchema,
    rows: usize,
) -> io::Result<ArrayRef> {
    let found = answer.iter().position(|data| data.field_name == field.name);
    let found =
        found.ok_or_else(|| io::Error::other(format!("field {}: it was dropped", field.name)))?;
    // Rows stay as they are stored, whatever the field demands of new ones.
    let stored = FieldSchema {
        data_type: field.declared_type().clone(),
        default: None,
        type_params: Vec::new(),
        max_length: field.max_length.and(Some(MAX_VARCHAR_LENGTH)),
        max_capacity: field.max_capacity.and(Some(MAX_ARRAY_CAPACITY)),
        ..field.clone()
    };
    let column = field_data::to_column(answer.swap_remove(found), &stored, rows);
    plain(column.map_err(|f| io::Error::other(f.message))?, &stored)
}

/// A column in the layout of [`holdfast_types::columns`] as files have it. Dense vectors become lists of
/// any length, because pyarrow does not read nulls among those of a fixed one. Numbers of 16 bits are
/// widened, which is exact. Sparse vectors become JSON, times text in UTC, and geometries WKT.
pub(super) fn plain(column: ArrayRef, field: &FieldSchema) -> io::Result<ArrayRef> {
    if field.data_type.is_vector_array() {
        let (_, offsets, vectors, nulls) = column.as_list::<i32>().clone().into_parts();
        let vectors = plain(vectors, &field.element())?;
        let item = Arc::new(Field::new("element", vectors.data_type().clone(), false));
        let lists = ListArray::try_new(item, offsets, vectors, nulls);
        return Ok(Arc::new(lists.map_err(io::Error::other)?));
    }
    if [DataType::Timestamptz, DataType::Geometry].contains(&field.data_type) {
        let damaged = || io::Error::other(format!("field {}: a value is damaged", field.name));
        return Ok(Arc::new(field_data::as_texts(&column).ok_or_else(damaged)?));
    }
    let Some(kind) = field.data_type.vector() else {
        return Ok(column);
    };
    let items: ArrayRef = match kind {
        VectorType::Binary => return Ok(column),
        VectorType::Sparse => return sparse(&column),
        VectorType::Float => elements_of::<Float32Type>(&column),
        VectorType::Int8 => elements_of::<Int8Type>(&column),
        VectorType::Float16 => {
            let items = column.as_fixed_size_list().values();
            let items = items.as_primitive::<Float16Type>().values().iter();
            Arc::new(Float32Array::from_iter_values(items.map(|x| x.to_f32())))
        }
        VectorType::BFloat16 => {
            let items = elements::bf16s(column.as_fixed_size_binary().value_data());
            let items = items.map_err(io::Error::other)?.into_iter();
            Arc::new(Float32Array::from_iter_values(items.map(|x| x.to_f32())))
        }
    };
    let item = Arc::new(Field::new("element", items.data_type().clone(), false));
    let lengths = std::iter::repeat_n(field.dim.unwrap_or(0) as usize, column.len());
    let offsets = OffsetBuffer::from_lengths(lengths);
    let lists = ListArray::try_new(item, offsets, items, column.nulls().cloned());
    Ok(Arc::new(lists.map_err(io::Error::other)?))
}

/// The elements of all vectors. Those of a null vector may be marked as null, which no list allows.
fn elements_of<T: ArrowPrimitiveType>(column: &ArrayRef) -> ArrayRef {
    let items = column.as_fixed_size_list().values().as_primitive::<T>();
    Arc::new(PrimitiveArray::<T>::new(items.values().clone(), None))
}

/// Each vector as a text like `{"7":0.5}`.
fn sparse(column: &ArrayRef) -> io::Result<ArrayRef> {
    let text = |bytes: &[u8]| -> io::Result<String> {
        let mut text = Vec::new();
        put_sparse(&mut text, bytes);
        String::from_utf8(text).map_err(io::Error::other)
    };
    let vectors = column.as_binary::<i32>().iter();
    let texts = vectors.map(|vector| vector.map(text).transpose());
    Ok(Arc::new(texts.collect::<io::Result<StringArray>>()?))
}
