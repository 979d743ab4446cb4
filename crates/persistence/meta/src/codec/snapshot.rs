//! Snapshots of collections.

use holdfast_proto::persisted::catalog as pb;
use holdfast_types::{CollectionId, Timestamp};

use super::{InvalidField, Stored, positive};
use crate::{CollectionSnapshot, SnapshotPin};

impl Stored for CollectionSnapshot {
    type Wire = pb::Snapshot;

    fn to_wire(&self) -> pb::Snapshot {
        let Self {
            id,
            collection,
            name,
            description,
            ts,
            partitions,
            pins,
        } = self.clone();
        let pin = |SnapshotPin { id, expires_ms }| pb::SnapshotPin { id, expires_ms };
        pb::Snapshot {
            id,
            collection: collection.0,
            name,
            description,
            timestamp: ts.0,
            partitions,
            pins: pins.into_iter().map(pin).collect(),
        }
    }

    fn from_wire(wire: pb::Snapshot) -> Result<Self, InvalidField> {
        let pb::Snapshot {
            id,
            collection,
            name,
            description,
            timestamp,
            partitions,
            pins,
        } = wire;
        let pin = |pb::SnapshotPin { id, expires_ms }| SnapshotPin { id, expires_ms };
        Ok(Self {
            id: positive("id", id)?,
            collection: CollectionId(positive("collection", collection)?),
            name,
            description,
            ts: Timestamp(timestamp),
            partitions,
            pins: pins.into_iter().map(pin).collect(),
        })
    }
}
