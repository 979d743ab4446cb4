//! Writes the Vector file of one field.

use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::{DataType as Arrow, Field, Schema};
use arrow_select::interleave::interleave;
use bytes::Bytes;
use holdfast_index::Cancel;
use holdfast_types::{FieldSchema, columns};

use super::{ROW_COLUMN, Source, SourceRow, Written};
use crate::{
    SegmentError,
    compression::terms,
    file,
    scratch::{self, Scratch},
    sparse_column,
    vectors::{StoredVectors, VectorColumn, lists},
};

/// Writes the vectors of a field as one column. If some rows have no vector, a second column has
/// the row numbers. The column of an array of vectors has a list, or null, for every row.
pub(super) fn vector_file(
    scratch: Option<Scratch<'_>>,
    (field, place): (&FieldSchema, usize),
    sources: &[Source],
    source_rows: &[SourceRow],
    packs_terms: bool,
    cancel: &Cancel,
) -> Result<Written, SegmentError> {
    let columns: Vec<(usize, usize, &VectorColumn)> = sources
        .iter()
        .enumerate()
        .flat_map(|(i, source)| {
            source.vectors[place]
                .iter()
                .map(move |(base, column)| (i, *base, column))
        })
        .collect();
    let from: Vec<&VectorColumn> = columns.iter().map(|(_, _, c)| *c).collect();
    let places = source_rows.iter().map(|source_row| {
        let source = source_row.source as usize;
        let at = source_row.row as usize;
        let part = columns
            .partition_point(|(s, base, _)| (*s, *base) <= (source, at))
            .checked_sub(1)
            .filter(|part| columns[*part].0 == source)?;
        Some((part, at - columns[part].1))
    });
    if field.data_type.is_vector_array() {
        let column = lists::gather(scratch, field, &from, places, cancel)?;
        let bytes = one_batch(scratch, vec![columns::arrow_field(field)], vec![column])?;
        let saved_bytes = None;
        return Ok(Written { bytes, saved_bytes });
    }
    let mut addresses = Vec::with_capacity(source_rows.len());
    let mut rows = Vec::new();
    for (row, place) in (0_u32..).zip(places) {
        let position = place.and_then(|(part, at)| {
            let column = from[part];
            let position = column.position(at as u32)? as usize;
            (position < column.positions()).then_some((part, position))
        });
        if let Some(address) = position {
            addresses.push(address);
            rows.push(row);
        }
    }
    let stored: Vec<StoredVectors<'_>> = from.iter().map(|column| column.stored()).collect();
    let values = match (scratch, field.data_type.is_dense_vector()) {
        _ if addresses.is_empty() => arrow_array::new_empty_array(&columns::arrow_type(field)),
        (_, false) => {
            let places = addresses.iter().copied();
            sparse_column::rewrite(scratch, &stored, places, packs_terms, cancel)?
        }
        (Some(scratch), true) => scratch::vectors(scratch, field, &from, &addresses, cancel)?,
        (None, true) => {
            let arrays: Vec<&dyn Array> = stored.iter().map(|it| it.values).collect();
            interleave(&arrays, &addresses)?
        }
    };
    let mut column = columns::arrow_field(field)
        .with_nullable(false)
        .with_data_type(values.data_type().clone());
    let mut saved_bytes = None;
    if packs_terms {
        column = terms::packed_field(&column);
        saved_bytes = Some(sparse_column::saved_bytes(&field.name, &*values)?);
    }
    let mut fields = vec![column];
    let mut arrays = vec![values];
    if rows.len() < source_rows.len() {
        fields.push(Field::new(ROW_COLUMN, Arrow::UInt32, false));
        arrays.push(Arc::new(UInt32Array::from(rows)));
    }
    let bytes = one_batch(scratch, fields, arrays)?;
    Ok(Written { bytes, saved_bytes })
}

/// A file with these columns in one record batch.
fn one_batch(
    scratch: Option<Scratch<'_>>,
    fields: Vec<Field>,
    arrays: Vec<ArrayRef>,
) -> Result<Bytes, SegmentError> {
    let schema = Arc::new(Schema::new(fields));
    let batch = RecordBatch::try_new(schema.clone(), arrays)?;
    match scratch {
        None => file::arrow::write(&schema, &[batch]),
        Some(scratch) => scratch::file(scratch, |out| {
            file::arrow::write_to(out, &schema, std::iter::once(Ok(batch.clone())))
        }),
    }
}
