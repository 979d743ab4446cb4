//! The topology of a server with several regions.

use bytes::Bytes;
use holdfast_proto::persisted::topology as pb;
use holdfast_types::{ChannelId, CollectionId, DatabaseId, Lsn, Timestamp};
use prost::Message;

use super::{InvalidField, Stored};
use crate::{
    envelope, keys,
    topology::{
        Failover, Fork, Freshness, Group, Pairing, Phase, SITES_MAX, Site, SiteId, Topology,
    },
};

/// Terms stay below this, so that their epochs fit into the numbers of log segments.
const TERMS_MAX: u64 = 1 << 18;

/// Encodes a topology as the catalog stores it.
pub(crate) fn topology_to_bytes(topology: &Topology) -> Bytes {
    envelope::seal(keys::TOPOLOGY, &topology.to_wire().encode_to_vec())
}

impl Stored for Topology {
    type Wire = pb::Topology;

    fn to_wire(&self) -> pb::Topology {
        let Self {
            me,
            sites,
            groups,
            incomplete,
        } = self;
        let site = |site: &Site| pb::Site {
            id: site.id.0,
            name: site.name.clone(),
            cluster: site.cluster.clone(),
            address: site.address.clone(),
        };
        pb::Topology {
            me: me.0,
            sites: sites.iter().map(site).collect(),
            groups: groups.iter().map(group_to_wire).collect(),
            incomplete: incomplete.iter().map(|id| id.0).collect(),
        }
    }

    fn from_wire(wire: pb::Topology) -> Result<Self, InvalidField> {
        let pb::Topology {
            me,
            sites,
            groups,
            incomplete,
        } = wire;
        if groups.is_empty() {
            return Err(InvalidField::new("groups", "there is none"));
        }
        let sites = sites.into_iter().enumerate();
        let sites = sites.map(|(i, it)| site_from_wire(it).map_err(|e| e.within_item("sites", i)));
        let groups = groups.into_iter().enumerate();
        let groups =
            groups.map(|(i, it)| group_from_wire(it).map_err(|e| e.within_item("groups", i)));
        Ok(Self {
            me: site_id("me", me)?,
            sites: sites.collect::<Result<_, _>>()?,
            groups: groups.collect::<Result<_, _>>()?,
            incomplete: incomplete.into_iter().map(CollectionId).collect(),
        })
    }
}

fn site_id(field: &str, id: u32) -> Result<SiteId, InvalidField> {
    if id >= SITES_MAX {
        let problem = format!("{id} is not below {SITES_MAX}");
        return Err(InvalidField::new(field, problem));
    }
    Ok(SiteId(id))
}

fn site_from_wire(wire: pb::Site) -> Result<Site, InvalidField> {
    let pb::Site {
        id,
        name,
        cluster,
        address,
    } = wire;
    Ok(Site {
        id: site_id("id", id)?,
        name,
        cluster,
        address,
    })
}

fn group_to_wire(group: &Group) -> pb::Group {
    let Group {
        name,
        channels,
        primary,
        term,
        since,
        forks,
        phase,
        freshness,
        failover,
        database,
        first_id,
    } = group;
    let phase = match phase {
        Phase::Active => pb::Phase::Active,
        Phase::Draining => pb::Phase::Draining,
        Phase::Holding => pb::Phase::Holding,
        Phase::Held => pb::Phase::Held,
        Phase::Fenced => pb::Phase::Fenced,
        Phase::Seeding => pb::Phase::Seeding,
    };
    let freshness = match freshness {
        Freshness::Current => pb::Freshness::Current,
        Freshness::Starting => pb::Freshness::Starting,
        Freshness::Stale => pb::Freshness::Stale,
    };
    pb::Group {
        name: name.clone(),
        channels: channels.iter().map(|id| id.0).collect(),
        primary: primary.0,
        term: *term,
        since: since.0,
        forks: forks.iter().map(fork_to_wire).collect(),
        failover: Some(failover_to_wire(failover)),
        phase: phase.into(),
        freshness: freshness.into(),
        database: database.0,
        first_id: *first_id,
    }
}

fn group_from_wire(wire: pb::Group) -> Result<Group, InvalidField> {
    let pb::Group {
        name,
        channels,
        primary,
        term,
        since,
        forks,
        phase,
        freshness,
        failover,
        database,
        first_id,
    } = wire;
    if !(1..TERMS_MAX).contains(&term) {
        let problem = format!("{term} is not in 1..{TERMS_MAX}");
        return Err(InvalidField::new("term", problem));
    }
    let unknown = |field, number: i32| InvalidField::new(field, format!("{number} is not known"));
    let phase = match pb::Phase::try_from(phase).map_err(|_| unknown("phase", phase))? {
        pb::Phase::Active => Phase::Active,
        pb::Phase::Draining => Phase::Draining,
        pb::Phase::Holding => Phase::Holding,
        pb::Phase::Held => Phase::Held,
        pb::Phase::Fenced => Phase::Fenced,
        pb::Phase::Seeding => Phase::Seeding,
    };
    let known = pb::Freshness::try_from(freshness).map_err(|_| unknown("freshness", freshness));
    let freshness = match known? {
        pb::Freshness::Current => Freshness::Current,
        pb::Freshness::Starting => Freshness::Starting,
        pb::Freshness::Stale => Freshness::Stale,
    };
    let forks = forks.into_iter().map(fork_from_wire);
    Ok(Group {
        name,
        channels: channels.into_iter().map(ChannelId).collect(),
        primary: site_id("primary", primary)?,
        term,
        since: Timestamp(since),
        forks: forks.collect::<Result<_, _>>()?,
        failover: failover_from_wire(failover.unwrap_or_default())?,
        phase,
        freshness,
        database: DatabaseId(database),
        first_id,
    })
}

fn fork_to_wire(fork: &Fork) -> pb::Fork {
    let position = |(channel, lsn): (&ChannelId, &Lsn)| pb::ForkPosition {
        channel: channel.0,
        lsn: lsn.0,
    };
    pb::Fork {
        term: fork.term,
        positions: fork.positions.iter().map(position).collect(),
        primary: fork.primary.0,
        revision: fork.revision,
        is_planned: fork.is_planned,
    }
}

fn fork_from_wire(wire: pb::Fork) -> Result<Fork, InvalidField> {
    let position = |pb::ForkPosition { channel, lsn }| (ChannelId(channel), Lsn(lsn));
    Ok(Fork {
        term: wire.term,
        positions: wire.positions.into_iter().map(position).collect(),
        primary: site_id("forks.primary", wire.primary)?,
        revision: wire.revision,
        is_planned: wire.is_planned,
    })
}

fn failover_to_wire(failover: &Failover) -> pb::Failover {
    let pairing = match failover.pairing {
        Pairing::Alone => pb::Pairing::Alone,
        Pairing::Joining => pb::Pairing::Joining,
        Pairing::CatchingUp => pb::Pairing::CatchingUp,
        Pairing::Paired => pb::Pairing::Paired,
        Pairing::Leaving => pb::Pairing::Leaving,
    };
    pb::Failover {
        generation: failover.generation,
        pairing: pairing.into(),
        partner: failover.partner.0,
        is_synchronous: failover.is_synchronous,
        has_witness: failover.has_witness,
        is_suspecting: failover.is_suspecting,
        diverged: failover.diverged.as_ref().map(fork_to_wire),
    }
}

fn failover_from_wire(wire: pb::Failover) -> Result<Failover, InvalidField> {
    let pairing = match pb::Pairing::try_from(wire.pairing) {
        Ok(pb::Pairing::Alone) => Pairing::Alone,
        Ok(pb::Pairing::Joining) => Pairing::Joining,
        Ok(pb::Pairing::CatchingUp) => Pairing::CatchingUp,
        Ok(pb::Pairing::Paired) => Pairing::Paired,
        Ok(pb::Pairing::Leaving) => Pairing::Leaving,
        Err(_) => {
            let problem = format!("{} is not known", wire.pairing);
            return Err(InvalidField::new("failover.pairing", problem));
        }
    };
    Ok(Failover {
        generation: wire.generation,
        pairing,
        partner: site_id("failover.partner", wire.partner)?,
        is_synchronous: wire.is_synchronous,
        has_witness: wire.has_witness,
        is_suspecting: wire.is_suspecting,
        diverged: wire.diverged.map(fork_from_wire).transpose()?,
    })
}
