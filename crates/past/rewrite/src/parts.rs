//! Turns the columns of stored rows into the parts of a write.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_select::take::take_record_batch;
use holdfast_meta::{CollectionMeta, KeyPartitions};
use holdfast_node_api::write::{EncodedRows, WritePart};
use holdfast_runtime::CpuPool;
use holdfast_segment::{CancelOnDrop, default_column, function_output};
use holdfast_types::{CollectionSchema, Failure, FieldId, PartitionId, PkList, columns};

use crate::stored_fields;

/// The values of some rows, by the ids of their fields.
pub type Columns = HashMap<FieldId, ArrayRef>;

/// The offsets of an Arrow column have 32 bits.
const COLUMN_BYTES_MAX: usize = i32::MAX as usize;

/// The write that stores rows in `partition`, or where their partition key says. Of several rows
/// with one key, only the last is stored.
///
/// Fields without a column get their default or null, and local functions compute theirs. Missing
/// embeddings are null, even in a required field, until [`crate::Rewrite::add_vectors`] fills them.
///
/// # Errors
/// `InvalidArgument` if a required value is missing.
pub async fn encode(
    pool: &CpuPool,
    meta: &Arc<CollectionMeta>,
    partition: PartitionId,
    mut values: Columns,
) -> Result<Vec<WritePart>, Failure> {
    let meta = Arc::clone(meta);
    let waiting = CancelOnDrop::new();
    let cancel = waiting.flag();
    let work = move || {
        let schema = &*meta.schema;
        let stored = complete(schema, &mut values)?;
        for function in schema.local_functions() {
            let input = |id| values.get(&id).cloned();
            let output = function_output(function, schema, input, COLUMN_BYTES_MAX, &cancel)?;
            values.insert(function.output, output);
        }
        let all = stored.fields.iter().filter_map(|it| values.remove(&it.id));
        let rows = RecordBatch::try_new(columns::row_schema(&stored), all.collect());
        divide(&meta, partition, &rows.map_err(unbuildable)?)
    };
    pool.run(work).await?
}

/// The columns that rows have of the stored fields of their own definition.
#[must_use]
pub fn columns_of(schema: &CollectionSchema, rows: &RecordBatch) -> Columns {
    stored_fields(schema)
        .filter_map(|it| Some((it.id, Arc::clone(columns::column(rows, it.id)?))))
        .collect()
}

/// The keys under which rows are stored.
///
/// # Errors
/// `Internal` if the rows lack that column.
pub fn keys_of(schema: &CollectionSchema, rows: &RecordBatch) -> Result<PkList, Failure> {
    values_of(rows, schema.primary().id)
}

/// The rows with these numbers.
///
/// # Errors
/// `Internal` if a number is too large.
pub fn take_rows(rows: &RecordBatch, numbers: Vec<u32>) -> Result<RecordBatch, Failure> {
    take_record_batch(rows, &UInt32Array::from(numbers)).map_err(unbuildable)
}

/// Encodes the rows with these numbers for the log.
pub(crate) fn encode_rows(rows: &RecordBatch, numbers: Vec<u32>) -> Result<EncodedRows, Failure> {
    EncodedRows::encode(take_rows(rows, numbers)?).map_err(unbuildable)
}

/// Adds the columns that `values` lack of the stored fields. Returns the schema of the result.
fn complete(schema: &CollectionSchema, values: &mut Columns) -> Result<CollectionSchema, Failure> {
    let count = values.values().next().map_or(0, |column| column.len());
    let mut stored = schema.clone();
    // The owner of a channel refuses rows without a field that was resumed meanwhile. With a null
    // column, they would keep their missing vector.
    stored.fields.retain(|field| !field.is_paused());
    for field in &mut stored.fields {
        if schema.is_computed(field.id) {
            continue;
        }
        let column = values
            .entry(field.id)
            .or_insert_with(|| default_column(field, count));
        if field.nullable || column.null_count() == 0 {
            continue;
        }
        if schema.embedding_of(field.id).is_none() {
            return Err(Failure::invalid(format!(
                "field {}: it is not nullable, and some rows have no value",
                field.name
            )));
        }
        field.nullable = true;
    }
    Ok(stored)
}

/// Divides rows by shard and partition.
fn divide(
    meta: &CollectionMeta,
    partition: PartitionId,
    rows: &RecordBatch,
) -> Result<Vec<WritePart>, Failure> {
    let keys = keys_of(&meta.schema, rows)?;
    let partitions: Vec<PartitionId> = match meta.schema.partition_key() {
        Some(field) => {
            let partitions = KeyPartitions::of(meta)?;
            let values = values_of(rows, field.id)?;
            let of_rows = values.iter().map(|it| partitions.partition_of(&it));
            of_rows.collect()
        }
        None => vec![partition; keys.len()],
    };
    let last_rows: HashMap<_, u32> = keys.iter().zip(0..).collect();
    let mut places: BTreeMap<(u32, PartitionId), Vec<u32>> = BTreeMap::new();
    for ((row, key), partition) in (0..).zip(keys.iter()).zip(partitions) {
        if last_rows[&key] == row {
            let place = (meta.shard_of(&key), partition);
            places.entry(place).or_default().push(row);
        }
    }
    let mut parts = Vec::with_capacity(places.len());
    for ((shard, partition), numbers) in places {
        parts.push(WritePart {
            shard,
            partition,
            rows: Some(encode_rows(rows, numbers)?),
            deletes: None,
            updates: None,
        });
    }
    Ok(parts)
}

/// The values of a primary key or a partition key.
fn values_of(rows: &RecordBatch, field: FieldId) -> Result<PkList, Failure> {
    let values = columns::column(rows, field).and_then(|column| PkList::from_array(&**column));
    values.ok_or_else(|| Failure::internal(format!("stored rows lack their keys in field {field}")))
}

fn unbuildable(error: impl std::fmt::Display) -> Failure {
    Failure::internal(format!("stored rows can't be written again: {error}"))
}
