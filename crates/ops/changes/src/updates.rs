//! Turns the updates of a record into whole rows, which the coordinator reads.

use std::{collections::HashMap, sync::Arc};

use arrow_array::RecordBatch;
use holdfast_history::primary_keys;
use holdfast_meta::{CollectionMeta, KeyPartitions, collection_to_bytes};
use holdfast_node_api::coordinator::UpdatedRowsRequest;
use holdfast_proto::batch;
use holdfast_region::Region;
use holdfast_types::{Failure, FieldSchema, Lsn, Namespace, PartitionId, Pk, Timestamp};

use crate::events::json_rows;

/// The most rows that are read at a time.
const STEP_ROWS: u64 = 512;
/// Rows that are read at a time take at most this much, if their values are as large as the schema allows.
const STEP_BYTES_MAX: u64 = 64 << 20;

/// Where the log has a record.
#[derive(Clone, Copy)]
pub(crate) struct RecordPlace {
    pub(crate) term: u64,
    pub(crate) lsn: Lsn,
    pub(crate) ts: Timestamp,
}

/// The rows that some consecutive updates of a record have left.
pub(crate) struct UpdatedRows {
    /// The position in the record after the last of these updates.
    pub(crate) end: usize,
    /// The partition and the JSON of each row. A row that was gone at its update is missing, and so is one
    /// of a namespace that the reader does not follow.
    pub(crate) rows: HashMap<Pk, (PartitionId, String)>,
}

impl UpdatedRows {
    /// Reads the rows of some `updates` of a shard, beginning with the one at position `first`.
    pub(crate) async fn read(
        region: &Region,
        meta: &Arc<CollectionMeta>,
        (shard, place): (u32, RecordPlace),
        (updates, first): (&RecordBatch, usize),
        followed: Option<&Namespace>,
    ) -> Result<Self, Failure> {
        let row_bytes: u64 = meta
            .schema
            .fields
            .iter()
            .map(FieldSchema::value_bytes_max)
            .sum();
        let step = (STEP_BYTES_MAX / row_bytes.max(1)).clamp(1, STEP_ROWS) as usize;
        let end = updates.num_rows().min(first + step);
        let keys = updates
            .slice(first, end - first)
            .project(&[0])
            .map_err(internal)?;
        let primary = meta.schema.primary().id;
        let mut rows = HashMap::new();
        if let Some(namespace) = followed
            && !primary_keys(&keys, primary)?
                .iter()
                .any(|key| namespace.contains(&key))
        {
            return Ok(Self { end, rows });
        }

        let request = UpdatedRowsRequest {
            definition: collection_to_bytes(meta),
            shard,
            term: place.term,
            lsn: place.lsn.0,
            ts: place.ts.0,
            keys: batch::to_bytes(&keys).map_err(internal)?,
        };
        let reply = region.coordinator.updated_rows(&request).await?;
        let meta = Arc::clone(meta);
        let encoding = region.proxy.pool().run(move || {
            for found in reply.batches {
                let batch = batch::from_bytes(found.rows).map_err(internal)?;
                let partitions = partitions_of(&batch, PartitionId(found.partition), &meta)?;
                let encoded = partitions.into_iter().zip(json_rows(&batch, &meta)?);
                rows.extend(primary_keys(&batch, primary)?.iter().zip(encoded));
            }
            Ok(Self { end, rows })
        });
        encoding.await?
    }
}

/// The partition of each row of a segment that belongs to `partition`, or mixes those of a partition key.
fn partitions_of(
    rows: &RecordBatch,
    partition: PartitionId,
    meta: &CollectionMeta,
) -> Result<Vec<PartitionId>, Failure> {
    let Some(key) = meta.schema.partition_key() else {
        return Ok(vec![partition; rows.num_rows()]);
    };
    let partitions = KeyPartitions::of(meta)?;
    let values = primary_keys(rows, key.id)?;
    Ok(values
        .iter()
        .map(|value| partitions.partition_of(&value))
        .collect())
}

fn internal(error: impl std::fmt::Display) -> Failure {
    Failure::internal(error.to_string())
}
