//! Wire conversions for the messages that only query-nodes use.

use holdfast_node_api::query_node::{LoadProgress, LoadedSegment};
use holdfast_proto::internal::node as pb;
use holdfast_types::{
    CollectionId, Failure, FieldId, ManifestVersion, Namespace, PartitionId, SegmentId, Timestamp,
};

use super::{Malformed, WireMessage, size};

impl WireMessage for LoadProgress {
    type Wire = pb::LoadProgress;

    fn into_wire(self) -> Result<pb::LoadProgress, Failure> {
        let Self { loaded, total } = self;
        Ok(pb::LoadProgress {
            loaded: loaded as u64,
            total: total as u64,
        })
    }

    fn from_wire(wire: pb::LoadProgress) -> Result<Self, Malformed> {
        let pb::LoadProgress { loaded, total } = wire;
        Ok(Self {
            loaded: size("loaded", loaded)?,
            total: size("total", total)?,
        })
    }
}

impl WireMessage for (CollectionId, Vec<ManifestVersion>) {
    type Wire = pb::VersionsRequest;

    fn into_wire(self) -> Result<pb::VersionsRequest, Failure> {
        let (collection, at_least) = self;
        Ok(pb::VersionsRequest {
            collection: collection.0,
            at_least: at_least.into_iter().map(|v| v.0).collect(),
        })
    }

    fn from_wire(wire: pb::VersionsRequest) -> Result<Self, Malformed> {
        let pb::VersionsRequest {
            collection,
            at_least,
        } = wire;
        let at_least = at_least.into_iter().map(ManifestVersion).collect();
        Ok((CollectionId(collection), at_least))
    }

    fn only_collection(&self) -> Option<CollectionId> {
        Some(self.0)
    }
}

impl WireMessage for (CollectionId, Vec<FieldId>, Timestamp, Option<Namespace>) {
    type Wire = pb::PrewarmRequest;

    fn into_wire(self) -> Result<pb::PrewarmRequest, Failure> {
        let (collection, fields, until, namespace) = self;
        Ok(pb::PrewarmRequest {
            collection: collection.0,
            fields: fields.into_iter().map(|field| field.0).collect(),
            until: until.0,
            namespace: namespace.map(|it| it.name().to_owned()),
        })
    }

    fn from_wire(wire: pb::PrewarmRequest) -> Result<Self, Malformed> {
        let pb::PrewarmRequest {
            collection,
            fields,
            until,
            namespace,
        } = wire;
        let namespace = super::read::namespace_from_wire(namespace.as_deref())?;
        let fields = fields.into_iter().map(FieldId).collect();
        Ok((
            CollectionId(collection),
            fields,
            Timestamp(until),
            namespace,
        ))
    }

    fn only_collection(&self) -> Option<CollectionId> {
        Some(self.0)
    }
}

impl WireMessage for Vec<ManifestVersion> {
    type Wire = pb::ManifestVersions;

    fn into_wire(self) -> Result<pb::ManifestVersions, Failure> {
        Ok(pb::ManifestVersions {
            versions: self.into_iter().map(|v| v.0).collect(),
        })
    }

    fn from_wire(wire: pb::ManifestVersions) -> Result<Self, Malformed> {
        let pb::ManifestVersions { versions } = wire;
        Ok(versions.into_iter().map(ManifestVersion).collect())
    }
}

impl WireMessage for Vec<LoadedSegment> {
    type Wire = pb::LoadedSegments;

    fn into_wire(self) -> Result<pb::LoadedSegments, Failure> {
        let segment = |segment| {
            let LoadedSegment {
                id,
                partition,
                shard,
                rows,
                bytes,
                indexes,
                nodes,
            } = segment;
            pb::LoadedSegment {
                id: id.0,
                partition: partition.0,
                shard,
                rows,
                bytes,
                indexes,
                nodes,
            }
        };
        Ok(pb::LoadedSegments {
            segments: self.into_iter().map(segment).collect(),
        })
    }

    fn from_wire(wire: pb::LoadedSegments) -> Result<Self, Malformed> {
        let pb::LoadedSegments { segments } = wire;
        let segment = |segment| {
            let pb::LoadedSegment {
                id,
                partition,
                shard,
                rows,
                bytes,
                indexes,
                nodes,
            } = segment;
            LoadedSegment {
                id: SegmentId(id),
                partition: PartitionId(partition),
                shard,
                rows,
                bytes,
                indexes,
                nodes,
            }
        };
        Ok(segments.into_iter().map(segment).collect())
    }
}
