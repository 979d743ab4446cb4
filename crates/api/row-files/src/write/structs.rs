//! The fields of a struct as one column of lists of structs.

use std::{io, sync::Arc};

use arrow_array::{Array, ArrayRef, ListArray, StructArray, UInt8Array, cast::AsArray};
use arrow_buffer::OffsetBuffer;
use arrow_schema::{ArrowError, Field};
use holdfast_proto::milvus::schema::{FieldData, field_data::Field as Payload};
use holdfast_types::{FieldSchema, schema::struct_field_name};

/// A field with its column.
pub(super) type Member<'a> = (&'a FieldSchema, &'a ArrayRef);

/// Flattens the columns of an answer, replacing each struct by its fields under their full names.
pub(super) fn unnested(answer: Vec<FieldData>) -> Vec<FieldData> {
    let mut columns = Vec::with_capacity(answer.len());
    for data in answer {
        match data.field {
            Some(Payload::StructArrays(members)) => {
                columns.extend(members.fields.into_iter().map(|member| FieldData {
                    field_name: struct_field_name(&data.field_name, &member.field_name),
                    ..member
                }));
            }
            field => columns.push(FieldData { field, ..data }),
        }
    }
    columns
}

/// Groups columns by their key in a row: one field, or all fields of a struct.
pub(super) fn by_key<'a>(
    fields: &'a [FieldSchema],
    columns: &'a [ArrayRef],
) -> Vec<Vec<Member<'a>>> {
    let all: Vec<Member<'a>> = fields.iter().zip(columns).collect();
    let keys = all.chunk_by(|(a, _), (b, _)| a.top_name() == b.top_name());
    keys.map(<[_]>::to_vec).collect()
}

/// The columns of a Parquet file, from those that [`super::columns::plain`] makes.
pub(super) fn nested(
    fields: &[FieldSchema],
    columns: &[ArrayRef],
) -> io::Result<(Vec<Field>, Vec<ArrayRef>)> {
    let keys = by_key(fields, columns).into_iter().map(|members| {
        let (first, column) = members[0];
        let column = match first.parent {
            Some(_) => lists_of_structs(&members).map_err(io::Error::other)?,
            None => Arc::clone(column),
        };
        let field = Field::new(first.top_name(), column.data_type().clone(), first.nullable);
        Ok((field, column))
    });
    keys.collect()
}

/// Combines the members into one column of lists of structs. All members have the same offsets and
/// nulls.
fn lists_of_structs(members: &[Member<'_>]) -> Result<ArrayRef, ArrowError> {
    let mut fields = Vec::new();
    let mut values = Vec::new();
    for (field, column) in members {
        let elements = bytes_as_lists(column.as_list::<i32>().values())?;
        let data_type = elements.data_type().clone();
        fields.push(Field::new(field.short_name(), data_type, false));
        values.push(elements);
    }
    let structs = StructArray::try_new(fields.into(), values, None)?;
    let first = members[0].1.as_list::<i32>();
    let lists = ListArray::try_new(
        item_of(&structs),
        first.offsets().clone(),
        Arc::new(structs),
        first.nulls().cloned(),
    );
    Ok(Arc::new(lists?))
}

/// Within a struct, imports read binary vectors as lists of bytes. Other columns stay as they are.
fn bytes_as_lists(column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let Some(vectors) = column.as_fixed_size_binary_opt() else {
        return Ok(Arc::clone(column));
    };
    let bytes = UInt8Array::from(vectors.value_data().to_vec());
    let lengths = vectors.iter().map(|vector| vector.map_or(0, <[u8]>::len));
    let offsets = OffsetBuffer::from_lengths(lengths);
    let lists = ListArray::try_new(item_of(&bytes), offsets, Arc::new(bytes), None);
    Ok(Arc::new(lists?))
}

fn item_of(elements: &dyn Array) -> Arc<Field> {
    Arc::new(Field::new("element", elements.data_type().clone(), false))
}
