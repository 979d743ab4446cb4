//! Chooses the shard and partition of each row.
//!
//! The hashes that choose them must never change, because stored rows were placed by them.

use std::collections::{BTreeMap, HashSet};

use arrow_array::{Array, RecordBatch, UInt32Array, cast::AsArray, types::Int64Type};
use arrow_select::take::take_record_batch;
use holdfast_expr::Predicate;
use holdfast_meta::{CollectionMeta, KeyPartitions};
use holdfast_node_api::write::{EncodedRows, WritePart};
use holdfast_types::{ChannelId, Failure, FieldId, PartitionId, Pk, PkList, Value, columns};

use crate::{
    resolve::{self, DEFAULT_PARTITION},
    write::rows::keys_of,
};

/// The partitions that rows go to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RowRouter {
    /// All rows go to this partition.
    One(PartitionId),
    /// The hash of the partition key decides.
    ByKey {
        /// The partition key.
        field: FieldId,
        partitions: KeyPartitions,
    },
    /// The partition of each row.
    Rows(Vec<PartitionId>),
}

impl RowRouter {
    /// The router for a request that names `partition`, which is empty if the request names none.
    pub(crate) fn of(meta: &CollectionMeta, partition: &str) -> Result<Self, Failure> {
        let Some(key) = meta.schema.partition_key() else {
            // With namespaces, the name is that of a namespace.
            let name = if partition.is_empty() || meta.schema.has_namespaces() {
                DEFAULT_PARTITION
            } else {
                partition
            };
            return Ok(Self::One(resolve::partition(meta, name)?));
        };
        if !partition.is_empty() {
            return Err(Failure::invalid(
                "partition_name: not support manually specifying the partition names if partition key mode is used",
            ));
        }
        Ok(Self::ByKey {
            field: key.id,
            partitions: KeyPartitions::of(meta)?,
        })
    }

    /// The write that stores `rows`: one part per shard and partition.
    ///
    /// If rows have the same key and would go to different partitions, only the last one is stored.
    ///
    /// This encodes the rows, so call it on the CPU pool.
    pub(crate) fn parts(
        &self,
        meta: &CollectionMeta,
        rows: RecordBatch,
    ) -> Result<Vec<WritePart>, Failure> {
        let rows = super::missing_vectors::without_paused(&meta.schema, rows);
        let primary = meta.schema.primary();
        if let (Self::One(partition), 1) = (self, meta.shards.len()) {
            return Ok(vec![part_of(0, *partition, rows)?]);
        }
        let keys = keys_of(column(&rows, primary.id)?, primary)?;
        let mut parts: BTreeMap<(u32, PartitionId), Vec<u32>> = BTreeMap::new();
        match self {
            Self::One(partition) => {
                for (row, key) in (0u32..).zip(keys.iter()) {
                    parts
                        .entry((shard(meta, &key), *partition))
                        .or_default()
                        .push(row);
                }
            }
            Self::Rows(partitions) => {
                for ((row, key), partition) in (0u32..).zip(keys.iter()).zip(partitions) {
                    parts
                        .entry((shard(meta, &key), *partition))
                        .or_default()
                        .push(row);
                }
            }
            Self::ByKey { field, partitions } => {
                let values = column(&rows, *field)?.as_ref();
                let row_partitions = (0..rows.num_rows())
                    .map(|row| key_partition(values, row, partitions))
                    .collect::<Result<Vec<_>, _>>()?;
                let mut seen = HashSet::new();
                for (row, partition) in row_partitions.into_iter().enumerate().rev() {
                    let key = keys.get(row);
                    let shard = shard(meta, &key);
                    if seen.insert(key) {
                        let row = u32::try_from(row)
                            .map_err(|_| Failure::invalid("num_rows: too many rows at once"))?;
                        parts.entry((shard, partition)).or_default().push(row);
                    }
                }
                parts.values_mut().for_each(|rows| rows.reverse());
            }
        }
        parts
            .into_iter()
            .map(|((shard, partition), at)| part_of(shard, partition, rows_at(&rows, at)?))
            .collect()
    }
}

/// The part that stores these rows.
fn part_of(shard: u32, partition: PartitionId, rows: RecordBatch) -> Result<WritePart, Failure> {
    Ok(WritePart {
        partition,
        rows: Some(encoded(rows)?),
        ..WritePart::empty(shard)
    })
}

fn encoded(rows: RecordBatch) -> Result<EncodedRows, Failure> {
    EncodedRows::encode(rows)
        .map_err(|e| Failure::internal(format!("rows can't be encoded for the log: {e}")))
}

fn rows_at(rows: &RecordBatch, positions: Vec<u32>) -> Result<RecordBatch, Failure> {
    take_record_batch(rows, &UInt32Array::from(positions))
        .map_err(|e| Failure::internal(format!("rows of a shard can't be taken: {e}")))
}

/// The write that logs a batch of updates: one part per shard.
pub(crate) fn update_parts(
    meta: &CollectionMeta,
    updates: RecordBatch,
) -> Result<Vec<WritePart>, Failure> {
    let part = |shard, updates| {
        Ok(WritePart {
            updates: Some(encoded(updates)?),
            ..WritePart::empty(shard)
        })
    };
    if meta.shards.len() == 1 {
        return Ok(vec![part(0, updates)?]);
    }
    let primary = meta.schema.primary();
    let mut of_shards: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for (row, key) in (0..).zip(keys_of(column(&updates, primary.id)?, primary)?.iter()) {
        of_shards.entry(shard(meta, &key)).or_default().push(row);
    }
    let parts = of_shards.into_iter();
    parts
        .map(|(shard, rows)| part(shard, rows_at(&updates, rows)?))
        .collect()
}

/// The write that deletes the rows with these stored keys: one part per shard.
///
/// # Errors
/// The collection has no partition.
pub fn delete_parts(meta: &CollectionMeta, keys: &PkList) -> Result<Vec<WritePart>, Failure> {
    // Deletes apply to the whole shard, so any partition will do.
    let partition =
        meta.partitions.first().map(|p| p.id).ok_or_else(|| {
            Failure::internal(format!("collection {} has no partition", meta.name))
        })?;
    let mut parts: BTreeMap<u32, Vec<Pk>> = BTreeMap::new();
    for key in keys.iter() {
        parts.entry(shard(meta, &key)).or_default().push(key);
    }
    let part = |(shard, keys): (u32, Vec<Pk>)| WritePart {
        shard,
        partition,
        rows: None,
        deletes: Some(keys.into_iter().collect()),
        updates: None,
    };
    Ok(parts.into_iter().map(part).collect())
}

/// Splits the keys by the channel of their shard.
pub(crate) fn split_by_channel(meta: &CollectionMeta, keys: PkList) -> Vec<PkList> {
    if channels(meta) <= 1 {
        return vec![keys];
    }
    let mut all: BTreeMap<Option<ChannelId>, Vec<Pk>> = BTreeMap::new();
    for key in keys.iter() {
        all.entry(meta.shards.get(shard(meta, &key) as usize).copied())
            .or_default()
            .push(key);
    }
    all.into_values().map(PkList::from_iter).collect()
}

/// Number of channels that the collection's shards are on.
pub(crate) fn channels(meta: &CollectionMeta) -> usize {
    meta.shards.iter().collect::<HashSet<_>>().len()
}

/// The shard of a key.
pub(crate) fn shard(meta: &CollectionMeta, key: &Pk) -> u32 {
    meta.shard_of(key)
}

/// The partition for a row, by the value of its partition key: `values` at `row`.
fn key_partition(
    values: &dyn Array,
    row: usize,
    partitions: &KeyPartitions,
) -> Result<PartitionId, Failure> {
    if values.is_null(row) {
        return Err(Failure::invalid(format!(
            "the partition key must not be null[row number={row}]"
        )));
    }
    let value = if let Some(ints) = values.as_primitive_opt::<Int64Type>() {
        Pk::Int(ints.value(row))
    } else if let Some(texts) = values.as_string_opt::<i32>() {
        Pk::Str(texts.value(row).into())
    } else {
        return Err(Failure::internal(format!(
            "a partition key of {}",
            values.data_type()
        )));
    };
    Ok(partitions.partition_of(&value))
}

/// The partitions that hold all rows which can pass the filter. `None` unless the filter names the
/// values of a partition key.
pub(crate) fn partitions_passing(
    meta: &CollectionMeta,
    filter: &Predicate,
) -> Result<Option<Vec<PartitionId>>, Failure> {
    let key = meta.schema.partition_key();
    let Some(values) = key.and_then(|key| filter.equal_values(key.id)) else {
        return Ok(None);
    };
    let partitions = KeyPartitions::of(meta)?;
    let mut passing = Vec::with_capacity(values.len());
    for value in values {
        let value = match value {
            Value::Int(i) => Pk::Int(i),
            Value::Str(s) => Pk::Str(s.into()),
            Value::Null | Value::Bool(_) | Value::Float(_) | Value::List(_) => return Ok(None),
        };
        passing.push(partitions.partition_of(&value));
    }
    passing.sort_unstable();
    passing.dedup();
    Ok(Some(passing))
}

fn column(rows: &RecordBatch, field: FieldId) -> Result<&arrow_array::ArrayRef, Failure> {
    columns::column(rows, field)
        .ok_or_else(|| Failure::internal(format!("rows without a column of field {field}")))
}
