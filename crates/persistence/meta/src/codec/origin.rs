//! What a bootstrapped server remembers of its source.

use holdfast_proto::persisted::topology as pb;
use holdfast_types::{ChannelId, Lsn};

use super::{InvalidField, Stored};
use crate::{origin::Origin, topology::Topology};

impl Stored for Origin {
    type Wire = pb::Origin;

    fn to_wire(&self) -> pb::Origin {
        let position = |(channel, lsn): (&ChannelId, &Lsn)| pb::ForkPosition {
            channel: channel.0,
            lsn: lsn.0,
        };
        pb::Origin {
            topology: self.topology.as_ref().map(Topology::to_wire),
            positions: self.positions.iter().map(position).collect(),
            has_run: self.has_run,
            isolated_id: self.isolated_id.clone(),
            locations: self.locations.clone(),
        }
    }

    fn from_wire(wire: pb::Origin) -> Result<Self, InvalidField> {
        let position = |it: &pb::ForkPosition| (ChannelId(it.channel), Lsn(it.lsn));
        Ok(Self {
            topology: wire.topology.map(Topology::from_wire).transpose()?,
            positions: wire.positions.iter().map(position).collect(),
            has_run: wire.has_run,
            isolated_id: wire.isolated_id,
            locations: wire.locations,
        })
    }
}
