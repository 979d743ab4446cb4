//! A write whose rows are in segment files instead of the log.

use arrow_array::RecordBatch;
use bytes::Bytes;
use holdfast_proto::persisted::record as pb;
use holdfast_types::{CollectionId, PartitionId, PkList, Timestamp};

use super::{RecordError, decode_keys};

/// The record of a bulk import. It has the same effect as a write of the imported rows at its
/// timestamp.
#[derive(Clone, Debug, PartialEq)]
pub struct ImportRecord {
    /// The record's timestamp, and that of all rows.
    pub ts: Timestamp,
    /// The collection.
    pub collection: CollectionId,
    /// See [`super::WriteRecord::request`].
    pub request: Option<(u64, u64)>,
    /// One entry per shard and partition. No key is in two of them.
    pub parts: Vec<ImportPart>,
}

/// The rows that an import adds to one shard and partition.
#[derive(Clone, Debug, PartialEq)]
pub struct ImportPart {
    /// The shard, from 0.
    pub shard: u32,
    /// The partition.
    pub partition: PartitionId,
    /// The keys of the rows, which replace older rows in all of the shard.
    pub keys: PkList,
    /// The segments that have the rows, as `holdfast_storage::imported` encodes them.
    pub segments: Vec<Bytes>,
    /// The rows. They are not logged, so this is empty until a reader has fetched them.
    pub rows: Vec<RecordBatch>,
}

impl ImportRecord {
    pub(super) fn decode(import: pb::Import) -> Result<Self, RecordError> {
        let pb::Import {
            ts,
            collection,
            client,
            sequence,
            parts,
        } = import;
        let parts = parts.into_iter().enumerate().map(|(i, part)| {
            let pb::ImportPart {
                shard,
                partition,
                keys,
                segments,
            } = part;
            Ok(ImportPart {
                shard,
                partition: PartitionId(partition),
                keys: decode_keys(i, keys.ok_or(RecordError::Keys { part: i })?)?,
                segments,
                rows: Vec::new(),
            })
        });
        Ok(Self {
            ts: Timestamp(ts),
            collection: CollectionId(collection),
            request: client.zip(sequence),
            parts: parts.collect::<Result<_, RecordError>>()?,
        })
    }
}
