//! Reads rows by their number from the chunks of a segment.

use std::sync::Arc;

use arrow_array::{
    Array, ArrayRef, RecordBatch, RecordBatchOptions, StringArray, UInt64Array, new_null_array,
};
use arrow_schema::{Field, Schema};
use arrow_select::interleave::interleave;
use holdfast_types::{CollectionSchema, FieldId, Pk, columns, schema::TIMESTAMP_FIELD};

use crate::{
    SegmentError,
    compression::texts::{Decompressor, StoredText},
    fields::{self, downcast},
};

/// Consecutive rows of a segment.
pub(crate) trait RowChunk {
    /// The scalar columns and `$ts`. Vectors are stored separately.
    fn scalars(&self) -> &RecordBatch;
    /// Number of the first row.
    fn base(&self) -> usize;
}

/// The column of a scalar field for these rows, in the given order.
pub(crate) fn gather<P: RowChunk>(
    chunks: &[P],
    schema: &CollectionSchema,
    field: FieldId,
    rows: &[u32],
) -> Result<ArrayRef, SegmentError> {
    if rows.is_empty() {
        let empty = if field == TIMESTAMP_FIELD {
            arrow_schema::DataType::UInt64
        } else {
            let definition = schema
                .field_by_id(field)
                .ok_or(SegmentError::UnknownField(field))?;
            columns::arrow_type(definition)
        };
        return Ok(new_null_array(&empty, 0));
    }
    let addresses = addresses(chunks, rows)?;
    let mut used: Vec<usize> = addresses.iter().map(|(chunk, _)| *chunk).collect();
    used.sort_unstable();
    used.dedup();
    let arrays: Vec<ArrayRef> = used
        .iter()
        .map(|chunk| fields::column(chunks[*chunk].scalars(), schema, field))
        .collect::<Result<_, _>>()?;
    let addresses: Vec<(usize, usize)> = addresses
        .into_iter()
        .map(|(chunk, row)| (used.partition_point(|u| *u < chunk), row))
        .collect();
    let arrays: Vec<&dyn Array> = arrays.iter().map(|a| &**a).collect();
    Ok(interleave(&arrays, &addresses)?)
}

/// The length in bytes of a row's text. `None` if there is no such row, or no such column of texts.
pub(crate) fn text_bytes<P: RowChunk>(
    chunks: &[P],
    field: FieldId,
    decompressor: Option<&Decompressor>,
    row: u32,
) -> Option<u64> {
    let row = row as usize;
    let chunk = chunks[..chunks.partition_point(|chunk| chunk.base() <= row)].last()?;
    let column = columns::column(chunk.scalars(), field)?;
    let has_texts = decompressor.is_some() || column.as_any().is::<StringArray>();
    let at = row - chunk.base();
    let text =
        (has_texts && at < column.len()).then(|| StoredText::of(&**column, decompressor, at));
    Some(text?.len().ok()? as u64)
}

/// For each row, the index of its chunk and its position in the chunk.
pub(crate) fn addresses<P: RowChunk>(
    chunks: &[P],
    rows: &[u32],
) -> Result<Vec<(usize, usize)>, SegmentError> {
    let total = chunks
        .last()
        .map_or(0, |last| last.base() + last.scalars().num_rows());
    rows.iter()
        .map(|row| {
            let at = *row as usize;
            if at >= total {
                return Err(SegmentError::NoSuchRow {
                    row: *row,
                    rows: total,
                });
            }
            let chunk = chunks.partition_point(|chunk| chunk.base() <= at) - 1;
            Ok((chunk, at - chunks[chunk].base()))
        })
        .collect()
}

/// The timestamps of the rows of a batch.
pub(crate) fn timestamps(batch: &RecordBatch) -> Result<&UInt64Array, SegmentError> {
    let column = columns::column(batch, TIMESTAMP_FIELD)
        .ok_or(SegmentError::UnknownField(TIMESTAMP_FIELD))?;
    downcast(&**column)
}

/// The key at a position of a key column.
pub(crate) fn key_at(column: &dyn Array, row: usize) -> Result<Pk, SegmentError> {
    if let Some(ints) = column.as_any().downcast_ref::<arrow_array::Int64Array>() {
        return Ok(Pk::Int(ints.value(row)));
    }
    let text: &StringArray = downcast(column)?;
    Ok(Pk::Str(text.value(row).into()))
}

/// A batch with these columns: fields of the schema, or the timestamp.
pub(crate) fn batch_of(
    schema: &CollectionSchema,
    columns: Vec<(FieldId, ArrayRef)>,
    rows: usize,
) -> Result<RecordBatch, SegmentError> {
    let mut fields = Vec::with_capacity(columns.len());
    let mut arrays = Vec::with_capacity(columns.len());
    for (id, array) in columns {
        fields.push(field_of(schema, id, array.null_count() > 0)?);
        arrays.push(array);
    }
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(
        Arc::new(Schema::new(fields)),
        arrays,
        &options,
    )?)
}

/// The batch with an additional column. It is found by the id `field`, but may have another type
/// than that field.
pub(crate) fn with_column(
    batch: &RecordBatch,
    schema: &CollectionSchema,
    field: FieldId,
    column: ArrayRef,
) -> Result<RecordBatch, SegmentError> {
    let added = field_of(schema, field, true)?.with_data_type(column.data_type().clone());
    let mut fields = batch.schema_ref().fields().to_vec();
    fields.push(Arc::new(added));
    let mut columns = batch.columns().to_vec();
    columns.push(column);
    Ok(RecordBatch::try_new(
        Arc::new(Schema::new(fields)),
        columns,
    )?)
}

/// The Arrow field of a column. Nullable if the schema says so or if there are nulls, which older
/// rows can have.
pub(crate) fn field_of(
    schema: &CollectionSchema,
    id: FieldId,
    nulls: bool,
) -> Result<Field, SegmentError> {
    if id == TIMESTAMP_FIELD {
        return Ok(columns::timestamp_field());
    }
    let field = schema
        .field_by_id(id)
        .ok_or(SegmentError::UnknownField(id))?;
    let arrow = columns::arrow_field(field);
    let nullable = arrow.is_nullable() || nulls;
    Ok(arrow.with_nullable(nullable))
}
