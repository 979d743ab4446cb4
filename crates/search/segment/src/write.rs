//! Writes rows as the files of a sealed segment.

use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch, StringArray, UInt32Array, cast::AsArray};
use arrow_schema::{DataType as Arrow, Field, Schema};
use arrow_select::interleave::interleave;
use bytes::Bytes;
use holdfast_index::Cancel;
use holdfast_types::{
    Category, CollectionSchema, FieldSchema, FileRole, PkList, Timestamp, columns,
    schema::TIMESTAMP_FIELD,
};

use crate::{
    SegmentError, SegmentFile, SegmentFiles, SegmentStats, fields, file, sparse_column, table,
    vectors::VectorColumn,
};

/// Maximum rows of a record batch in the Columns file.
pub(crate) const BATCH_ROWS: usize = 65_536;
/// Maximum size of a text column in a record batch, in bytes. Arrow's offsets have only 32 bits.
const BATCH_TEXT_BYTES: usize = 1 << 30;
/// Name of the column of a Vector file that has the row numbers. Only present if some rows have no
/// vector.
pub(crate) const ROW_COLUMN: &str = "$row";

/// A segment whose rows are written to a new one.
pub(crate) struct Source {
    /// Batches of scalar columns, each with the number of its first row.
    pub(crate) batches: Vec<(usize, RecordBatch)>,
    /// For each vector field in schema order: its columns, each with the number of its first row.
    pub(crate) vectors: Vec<Vec<(usize, VectorColumn)>>,
}

/// A row that is written to the new segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SourceRow {
    pub(crate) source: u32,
    pub(crate) row: u32,
    /// Timestamp of the row's earliest delete.
    pub(crate) deleted: Option<Timestamp>,
}

/// Writes the rows `source_rows`, which must be sorted by key, then timestamp.
pub(crate) fn write(
    schema: &CollectionSchema,
    sources: &[Source],
    source_rows: &[SourceRow],
    cancel: &Cancel,
) -> Result<SegmentFiles, SegmentError> {
    if source_rows.is_empty() {
        return Ok(SegmentFiles {
            files: Vec::new(),
            stats: None,
        });
    }
    u32::try_from(source_rows.len())
        .map_err(|_| SegmentError::Unsupported("a segment cannot have 2^32 rows".to_owned()))?;
    let batches = scalar_batches(schema, sources, source_rows, cancel)?;
    let mut files = vec![SegmentFile {
        role: FileRole::Columns,
        name: FileRole::Columns.to_string(),
        bytes: file::arrow::write(batches[0].schema_ref(), &batches)?,
    }];
    let vectors = schema.fields.iter().filter(|f| f.data_type.is_vector());
    for (place, field) in vectors.enumerate() {
        cancel.check()?;
        let role = FileRole::Vector(field.id);
        files.push(SegmentFile {
            role,
            name: role.to_string(),
            bytes: vector_file(field, place, sources, source_rows)?,
        });
    }
    let (keys, min_ts, max_ts) = keys_and_ts_range(schema, &batches)?;
    let deletes: Vec<(u32, Timestamp)> = (0_u32..)
        .zip(source_rows)
        .filter_map(|(row, source_row)| Some((row, source_row.deleted?)))
        .collect();
    for (role, bytes) in [
        (FileRole::Keys, file::keys::write(&keys)?),
        (FileRole::Deletes, file::deletes::write(&deletes)),
    ] {
        files.push(SegmentFile {
            role,
            name: role.to_string(),
            bytes,
        });
    }
    let stats = SegmentStats {
        rows: source_rows.len() as u64,
        bytes: files.iter().map(|f| f.bytes.len() as u64).sum(),
        min_ts,
        max_ts,
        pk_min: keys.get(0),
        pk_max: keys.get(keys.len() - 1),
        deleted_rows: deletes.len() as u64,
    };
    Ok(SegmentFiles {
        files,
        stats: Some(stats),
    })
}

fn keys_and_ts_range(
    schema: &CollectionSchema,
    batches: &[RecordBatch],
) -> Result<(PkList, Timestamp, Timestamp), SegmentError> {
    let primary = schema.primary().id;
    let (mut ints, mut texts) = (Vec::new(), Vec::new());
    let (mut min, mut max) = (u64::MAX, 0);
    for batch in batches {
        let column = columns::column(batch, primary).and_then(|c| PkList::from_array(&**c));
        match column {
            Some(PkList::Int(keys)) => ints.extend(keys),
            Some(PkList::Str(keys)) => texts.extend(keys),
            None => {
                return Err(SegmentError::Internal(
                    "the primary key column is missing or has a wrong type".to_owned(),
                ));
            }
        }
        for timestamp in table::timestamps(batch)?.values() {
            min = min.min(*timestamp);
            max = max.max(*timestamp);
        }
    }
    let keys = if texts.is_empty() {
        PkList::Int(ints)
    } else {
        PkList::Str(texts)
    };
    Ok((keys, Timestamp(min), Timestamp(max)))
}

/// The scalar columns and the timestamps. All batches except the last have the same number of rows.
fn scalar_batches(
    schema: &CollectionSchema,
    sources: &[Source],
    source_rows: &[SourceRow],
    cancel: &Cancel,
) -> Result<Vec<RecordBatch>, SegmentError> {
    let ids: Vec<_> = std::iter::once(TIMESTAMP_FIELD)
        .chain(
            schema
                .fields
                .iter()
                .filter(|f| !f.data_type.is_vector())
                .map(|f| f.id),
        )
        .collect();
    // All batches have the same schema, so a field is nullable if any source has a null.
    let mut columns: Vec<(Field, Vec<ArrayRef>)> = Vec::new();
    for id in &ids {
        let mut arrays = Vec::new();
        for source in sources {
            for (_, batch) in &source.batches {
                arrays.push(fields::column(batch, schema, *id)?);
            }
        }
        let nulls = arrays.iter().any(|array| array.null_count() > 0);
        columns.push((table::field_of(schema, *id, nulls)?, arrays));
    }
    let firsts: Vec<usize> = sources
        .iter()
        .scan(0, |next, source| {
            let first = *next;
            *next += source.batches.len();
            Some(first)
        })
        .collect();
    let addresses: Vec<(usize, usize)> = source_rows
        .iter()
        .map(|source_row| {
            let batches = &sources[source_row.source as usize].batches;
            let at = source_row.row as usize;
            let batch = batches.partition_point(|(base, _)| *base <= at) - 1;
            (
                firsts[source_row.source as usize] + batch,
                at - batches[batch].0,
            )
        })
        .collect();
    let arrow = Arc::new(Schema::new(
        columns.iter().map(|(f, _)| f.clone()).collect::<Vec<_>>(),
    ));
    let step = batch_rows(schema, &columns, &addresses);
    let mut batches = Vec::with_capacity(addresses.len().div_ceil(step));
    for addresses in addresses.chunks(step) {
        cancel.check()?;
        let arrays = columns
            .iter()
            .map(|(_, arrays)| {
                let arrays: Vec<&dyn Array> = arrays.iter().map(|a| &**a).collect();
                interleave(&arrays, addresses)
            })
            .collect::<Result<Vec<_>, _>>()?;
        batches.push(RecordBatch::try_new(arrow.clone(), arrays)?);
    }
    Ok(batches)
}

/// The number of rows per batch: a multiple of 64, and small enough that no text column exceeds its
/// maximum size.
fn batch_rows(
    schema: &CollectionSchema,
    columns: &[(Field, Vec<ArrayRef>)],
    addresses: &[(usize, usize)],
) -> usize {
    let mut rows = BATCH_ROWS;
    for (field, arrays) in columns {
        // The timestamps have no field.
        let Some(field) = columns::field_id(field).and_then(|id| schema.field_by_id(id)) else {
            continue;
        };
        let length: &dyn Fn(usize, usize) -> usize =
            match field.data_type.element_or_self().category() {
                Category::Bool | Category::Integer | Category::Floating => continue,
                // Vectors have files of their own, and arrays hold no arrays.
                Category::Array | Category::Vector => continue,
                Category::Text | Category::Json if !field.data_type.is_array() => {
                    &|array, row| text_len(arrays[array].as_string::<i32>(), row)
                }
                Category::Text | Category::Json => &|array, row| {
                    let list = arrays[array].as_list::<i32>();
                    let offsets = list.value_offsets();
                    let text = list.values().as_string::<i32>().value_offsets();
                    (text[offsets[row + 1] as usize] - text[offsets[row] as usize]) as usize
                },
            };
        while rows > 64
            && addresses.chunks(rows).any(|batch| {
                batch
                    .iter()
                    .map(|(array, row)| length(*array, *row))
                    .sum::<usize>()
                    > BATCH_TEXT_BYTES
            })
        {
            rows /= 2;
        }
    }
    rows
}

fn text_len(column: &StringArray, row: usize) -> usize {
    column.value_length(row) as usize
}

/// Writes the vectors of a field as one column. If some rows have no vector, a second column has
/// the row numbers.
fn vector_file(
    field: &FieldSchema,
    place: usize,
    sources: &[Source],
    source_rows: &[SourceRow],
) -> Result<Bytes, SegmentError> {
    let columns: Vec<(usize, usize, &VectorColumn)> = sources
        .iter()
        .enumerate()
        .flat_map(|(i, source)| {
            source.vectors[place]
                .iter()
                .map(move |(base, column)| (i, *base, column))
        })
        .collect();
    let mut addresses = Vec::with_capacity(source_rows.len());
    let mut rows = Vec::new();
    for (row, source_row) in (0_u32..).zip(source_rows) {
        let (source, at) = (source_row.source as usize, source_row.row as usize);
        let part = columns
            .partition_point(|(s, base, _)| (*s, *base) <= (source, at))
            .checked_sub(1)
            .filter(|part| columns[*part].0 == source);
        let position = part.and_then(|part| {
            let (_, base, column) = columns[part];
            let position = column.position((at - base) as u32)? as usize;
            (position < column.positions()).then_some((part, position))
        });
        if let Some(address) = position {
            addresses.push(address);
            rows.push(row);
        }
    }
    let arrays: Vec<&dyn Array> = columns.iter().map(|(_, _, c)| &**c.values()).collect();
    let values = match field.data_type.is_dense_vector() {
        _ if addresses.is_empty() => arrow_array::new_empty_array(&columns::arrow_type(field)),
        false => sparse_column::gather(&arrays, &addresses)?,
        true => interleave(&arrays, &addresses)?,
    };
    let column = columns::arrow_field(field).with_nullable(false);
    let mut fields = vec![column.with_data_type(values.data_type().clone())];
    let mut arrays = vec![values];
    if rows.len() < source_rows.len() {
        fields.push(Field::new(ROW_COLUMN, Arrow::UInt32, false));
        arrays.push(Arc::new(UInt32Array::from(rows)));
    }
    let schema = Arc::new(Schema::new(fields));
    let batch = RecordBatch::try_new(schema.clone(), arrays)?;
    file::arrow::write(&schema, &[batch])
}
