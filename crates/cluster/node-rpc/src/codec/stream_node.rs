//! Wire conversions for the messages that only stream-nodes use.

use holdfast_node_api::write::ResolvedName;
use holdfast_node_api::{
    live_keys::LiveKeys,
    read::{Guarantee, ReadPoint, ShardPoint},
    stream_node::{Flushed, FreshSegment, Shards},
    write::{WriteAck, WritePart, WriteRequest},
};
use holdfast_proto::internal::node as pb;
use holdfast_types::{
    CollectionId, DatabaseId, Failure, Lsn, ManifestVersion, Namespace, PartitionId, PkList,
    SegmentId, Timestamp,
};

use super::{Malformed, WireMessage, list, list_to_wire, optional, present, required};

impl WireMessage for WriteRequest {
    type Wire = pb::WriteRequest;

    fn into_wire(self) -> Result<pb::WriteRequest, Failure> {
        let Self {
            name,
            collection,
            unchanged_since,
            keeps_partition_keys,
            request,
            parts,
        } = self;
        Ok(pb::WriteRequest {
            collection: collection.0,
            unchanged_since: unchanged_since.map(|ts| ts.0),
            keeps_partition_keys,
            name: name.map(|it| pb::ResolvedName {
                database: it.database.0,
                name: it.name,
            }),
            request: request.map(|(client, sequence)| pb::WriteId { client, sequence }),
            parts: list_to_wire(parts)?,
        })
    }

    fn from_wire(wire: pb::WriteRequest) -> Result<Self, Malformed> {
        let pb::WriteRequest {
            name,
            collection,
            unchanged_since,
            keeps_partition_keys,
            request,
            parts,
        } = wire;
        Ok(Self {
            collection: CollectionId(collection),
            unchanged_since: unchanged_since.map(Timestamp),
            keeps_partition_keys,
            name: name.map(|it| ResolvedName {
                database: DatabaseId(it.database),
                name: it.name,
            }),
            request: request.map(|pb::WriteId { client, sequence }| (client, sequence)),
            parts: list("parts", parts)?,
        })
    }

    fn only_collection(&self) -> Option<CollectionId> {
        Some(self.collection)
    }
}

impl WireMessage for (WriteRequest, Namespace) {
    type Wire = pb::DropNamespaceRequest;

    fn into_wire(self) -> Result<pb::DropNamespaceRequest, Failure> {
        let (write, namespace) = self;
        Ok(pb::DropNamespaceRequest {
            write: Some(write.into_wire()?),
            namespace: namespace.name().to_owned(),
        })
    }

    fn from_wire(wire: pb::DropNamespaceRequest) -> Result<Self, Malformed> {
        let pb::DropNamespaceRequest { write, namespace } = wire;
        let namespace =
            Namespace::new(&namespace).map_err(|it| Malformed::new("namespace", it.message))?;
        Ok((required("write", write)?, namespace))
    }

    fn only_collection(&self) -> Option<CollectionId> {
        Some(self.0.collection)
    }
}

impl WireMessage for WritePart {
    type Wire = pb::WritePart;

    fn into_wire(self) -> Result<pb::WritePart, Failure> {
        let Self {
            shard,
            partition,
            rows,
            deletes,
            updates,
        } = self;
        Ok(pb::WritePart {
            shard,
            partition: partition.0,
            rows: rows.map(WireMessage::into_wire).transpose()?,
            deletes: deletes.map(WireMessage::into_wire).transpose()?,
            updates: updates.map(WireMessage::into_wire).transpose()?,
        })
    }

    fn from_wire(wire: pb::WritePart) -> Result<Self, Malformed> {
        let pb::WritePart {
            shard,
            partition,
            rows,
            deletes,
            updates,
        } = wire;
        Ok(Self {
            shard,
            partition: PartitionId(partition),
            rows: optional("rows", rows)?,
            deletes: optional("deletes", deletes)?,
            updates: optional("updates", updates)?,
        })
    }
}

impl WireMessage for WriteAck {
    type Wire = pb::Timestamp;

    fn into_wire(self) -> Result<pb::Timestamp, Failure> {
        let Self { ts } = self;
        ts.into_wire()
    }

    fn from_wire(wire: pb::Timestamp) -> Result<Self, Malformed> {
        Ok(Self {
            ts: Timestamp::from_wire(wire)?,
        })
    }
}

impl WireMessage for Shards {
    type Wire = pb::Shards;

    fn into_wire(self) -> Result<pb::Shards, Failure> {
        let Self { collection, only } = self;
        Ok(pb::Shards {
            collection: collection.0,
            only: only.map(|only| pb::ShardNumbers {
                shards: only.to_vec(),
            }),
        })
    }

    fn from_wire(wire: pb::Shards) -> Result<Self, Malformed> {
        let pb::Shards { collection, only } = wire;
        Ok(Self {
            collection: CollectionId(collection),
            only: only.map(|pb::ShardNumbers { shards }| shards.into()),
        })
    }
}

impl WireMessage for (Shards, Guarantee) {
    type Wire = pb::ReadPointRequest;

    fn into_wire(self) -> Result<pb::ReadPointRequest, Failure> {
        use pb::read_point_request::Guarantee as Wire;
        let (shards, guarantee) = self;
        let is_issued = matches!(guarantee, Guarantee::Issued(_));
        let guarantee = match guarantee {
            Guarantee::Strong => Wire::Strong(pb::Done {}),
            Guarantee::AtLeast(ts) | Guarantee::Issued(ts) => Wire::AtLeast(ts.0),
            Guarantee::Exactly(ts) => Wire::Exactly(ts.0),
        };
        Ok(pb::ReadPointRequest {
            shards: Some(shards.into_wire()?),
            guarantee: Some(guarantee),
            is_issued,
        })
    }

    fn from_wire(wire: pb::ReadPointRequest) -> Result<Self, Malformed> {
        use pb::read_point_request::Guarantee as Wire;
        let pb::ReadPointRequest {
            shards,
            guarantee,
            is_issued,
        } = wire;
        let guarantee = match present("guarantee", guarantee)? {
            Wire::Strong(pb::Done {}) => Guarantee::Strong,
            Wire::AtLeast(ts) if is_issued => Guarantee::Issued(Timestamp(ts)),
            Wire::AtLeast(ts) => Guarantee::AtLeast(Timestamp(ts)),
            Wire::Exactly(ts) => Guarantee::Exactly(Timestamp(ts)),
        };
        Ok((required("shards", shards)?, guarantee))
    }

    fn only_collection(&self) -> Option<CollectionId> {
        Some(self.0.collection)
    }
}

impl WireMessage for ReadPoint {
    type Wire = pb::ReadPointReply;

    fn into_wire(self) -> Result<pb::ReadPointReply, Failure> {
        let Self {
            ts,
            shards,
            is_leased,
        } = self;
        let shard = |point| {
            let ShardPoint {
                shard,
                lsn,
                oldest,
                newest,
                flushed_in,
            } = point;
            pb::ShardPoint {
                shard,
                lsn: lsn.0,
                oldest: oldest.0,
                newest: newest.0,
                flushed_in: flushed_in.map(|version| version.0),
            }
        };
        Ok(pb::ReadPointReply {
            ts: ts.0,
            shards: shards.into_iter().map(shard).collect(),
            is_leased,
        })
    }

    fn from_wire(wire: pb::ReadPointReply) -> Result<Self, Malformed> {
        let pb::ReadPointReply {
            ts,
            shards,
            is_leased,
        } = wire;
        let shard = |point| {
            let pb::ShardPoint {
                shard,
                lsn,
                oldest,
                newest,
                flushed_in,
            } = point;
            ShardPoint {
                shard,
                lsn: Lsn(lsn),
                oldest: ManifestVersion(oldest),
                newest: ManifestVersion(newest),
                flushed_in: flushed_in.map(ManifestVersion),
            }
        };
        Ok(Self {
            ts: Timestamp(ts),
            shards: shards.into_iter().map(shard).collect(),
            is_leased,
        })
    }
}

impl WireMessage for Flushed {
    type Wire = pb::Flushed;

    fn into_wire(self) -> Result<pb::Flushed, Failure> {
        let Self { segments, ts } = self;
        Ok(pb::Flushed {
            segments: segments.into_iter().map(|s| s.0).collect(),
            ts: ts.0,
        })
    }

    fn from_wire(wire: pb::Flushed) -> Result<Self, Malformed> {
        let pb::Flushed { segments, ts } = wire;
        Ok(Self {
            segments: segments.into_iter().map(SegmentId).collect(),
            ts: Timestamp(ts),
        })
    }
}

impl WireMessage for (Shards, u64) {
    type Wire = pb::TruncateOnceRequest;

    fn into_wire(self) -> Result<pb::TruncateOnceRequest, Failure> {
        let (shards, request) = self;
        Ok(pb::TruncateOnceRequest {
            shards: Some(shards.into_wire()?),
            request,
        })
    }

    fn from_wire(wire: pb::TruncateOnceRequest) -> Result<Self, Malformed> {
        let pb::TruncateOnceRequest { shards, request } = wire;
        Ok((required("shards", shards)?, request))
    }
}

impl WireMessage for (Shards, PartitionId) {
    type Wire = pb::DropPartitionRequest;

    fn into_wire(self) -> Result<pb::DropPartitionRequest, Failure> {
        let (shards, partition) = self;
        Ok(pb::DropPartitionRequest {
            shards: Some(shards.into_wire()?),
            partition: partition.0,
        })
    }

    fn from_wire(wire: pb::DropPartitionRequest) -> Result<Self, Malformed> {
        let pb::DropPartitionRequest { shards, partition } = wire;
        Ok((required("shards", shards)?, PartitionId(partition)))
    }
}

impl WireMessage for (Shards, PartitionId, PkList) {
    type Wire = pb::KeysInPartitionRequest;

    fn into_wire(self) -> Result<pb::KeysInPartitionRequest, Failure> {
        let (shards, partition, keys) = self;
        Ok(pb::KeysInPartitionRequest {
            shards: Some(shards.into_wire()?),
            partition: partition.0,
            keys: Some(keys.into_wire()?),
        })
    }

    fn from_wire(wire: pb::KeysInPartitionRequest) -> Result<Self, Malformed> {
        let pb::KeysInPartitionRequest {
            shards,
            partition,
            keys,
        } = wire;
        let shards = required("shards", shards)?;
        let keys = required("keys", keys)?;
        Ok((shards, PartitionId(partition), keys))
    }
}

impl WireMessage for (Shards, PkList) {
    type Wire = pb::LiveKeysRequest;

    fn into_wire(self) -> Result<pb::LiveKeysRequest, Failure> {
        let (shards, keys) = self;
        Ok(pb::LiveKeysRequest {
            shards: Some(shards.into_wire()?),
            keys: Some(keys.into_wire()?),
        })
    }

    fn from_wire(wire: pb::LiveKeysRequest) -> Result<Self, Malformed> {
        let pb::LiveKeysRequest { shards, keys } = wire;
        Ok((required("shards", shards)?, required("keys", keys)?))
    }
}

impl WireMessage for LiveKeys {
    type Wire = pb::LiveKeysReply;

    fn into_wire(self) -> Result<pb::LiveKeysReply, Failure> {
        let Self {
            keys,
            partition_keys,
        } = self;
        Ok(pb::LiveKeysReply {
            keys: Some(PkList::from_iter(keys).into_wire()?),
            partition_keys: Some(PkList::from_iter(partition_keys).into_wire()?),
        })
    }

    fn from_wire(wire: pb::LiveKeysReply) -> Result<Self, Malformed> {
        let pb::LiveKeysReply {
            keys,
            partition_keys,
        } = wire;
        let keys: PkList = required("keys", keys)?;
        let partition_keys: PkList = required("partition_keys", partition_keys)?;
        Ok(Self {
            keys: keys.iter().collect(),
            partition_keys: partition_keys.iter().collect(),
        })
    }
}

impl WireMessage for Vec<FreshSegment> {
    type Wire = pb::FreshSegmentsReply;

    fn into_wire(self) -> Result<pb::FreshSegmentsReply, Failure> {
        let segment = |segment| {
            let FreshSegment {
                id,
                partition,
                shard,
                rows,
                bytes,
                growing,
                oldest,
            } = segment;
            pb::FreshSegment {
                id: id.0,
                partition: partition.0,
                shard,
                rows,
                bytes,
                growing,
                oldest: oldest.map(|ts| ts.0),
            }
        };
        Ok(pb::FreshSegmentsReply {
            segments: self.into_iter().map(segment).collect(),
        })
    }

    fn from_wire(wire: pb::FreshSegmentsReply) -> Result<Self, Malformed> {
        let pb::FreshSegmentsReply { segments } = wire;
        let segment = |segment| {
            let pb::FreshSegment {
                id,
                partition,
                shard,
                rows,
                bytes,
                growing,
                oldest,
            } = segment;
            FreshSegment {
                id: SegmentId(id),
                partition: PartitionId(partition),
                shard,
                rows,
                bytes,
                growing,
                oldest: oldest.map(Timestamp),
            }
        };
        Ok(segments.into_iter().map(segment).collect())
    }
}
