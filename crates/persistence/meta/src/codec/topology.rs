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
            lost,
        } = self;
        let site = |site: &Site| pb::Site {
            id: site.id.0,
            name: site.name.clone(),
            cluster: site.cluster.clone(),
            address: site.address.clone(),
        };
        let lost = lost.iter().map(|(id, until)| pb::LostFiles {
            collection: id.0,
            until: until.0,
        });
        pb::Topology {
            me: me.0,
            sites: sites.iter().map(site).collect(),
            groups: groups.iter().map(group_to_wire).collect(),
            incomplete: incomplete.iter().map(|id| id.0).collect(),
            lost: lost.collect(),
        }
    }

    fn from_wire(wire: pb::Topology) -> Result<Self, InvalidField> {
        let pb::Topology {
            me,
            sites,
            groups,
            incomplete,
            lost,
        } = wire;
        let loss = |it: pb::LostFiles| (CollectionId(it.collection), Timestamp(it.until));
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
            lost: lost.into_iter().map(loss).collect(),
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
        is_reseeding: failover.is_reseeding,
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
        is_reseeding: wire.is_reseeding,
        pairing,
        partner: site_id("failover.partner", wire.partner)?,
        is_synchronous: wire.is_synchronous,
        has_witness: wire.has_witness,
        is_suspecting: wire.is_suspecting,
        diverged: wire.diverged.map(fork_from_wire).transpose()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = b"\x08\x01\x12\x13\x12\x04east\x1a\x01a\x22\x08http://e\x12\
        \x15\x08\x01\x12\x04west\x1a\x01b\x22\x08http://w\x1a\x24\
        \x0a\x07default\x18\x01\x20\x02\x29\x07\x00\x00\x00\x00\x00\x00\x00\x32\x08\
        \x08\x02\x12\x04\x08\x01\x10\x09\x38\x04\x40\x02\x22\x02\xe8\x07";

    fn decode(payload: &[u8]) -> Result<Topology, crate::MetaError> {
        Topology::from_bytes(&envelope::seal(keys::TOPOLOGY, payload))
    }

    #[test]
    fn the_stored_bytes_keep_their_meaning() {
        let topology = decode(GOLDEN).unwrap();
        let group = &topology.groups[0];
        assert_eq!(topology.site(topology.me).unwrap().address, "http://w");
        assert_eq!(topology.incomplete, [CollectionId(1_000)]);
        assert_eq!((group.primary, group.term), (SiteId(1), 2));
        assert_eq!(group.since, Timestamp(7));
        assert_eq!(group.forks[0].positions[&ChannelId(1)], Lsn(9));
        assert_eq!(group.phase, Phase::Seeding);
        assert_eq!(group.freshness, Freshness::Stale);
        assert_eq!(
            Topology::from_bytes(&topology.to_bytes()).unwrap(),
            topology
        );
    }

    #[test]
    fn lost_files_and_reseeding_keep_their_bytes() {
        let more = b"\x7a\x0b\x08\x05\x11\x09\0\0\0\0\0\0\0\x1a\x06\x20\x01\x4a\x02\x78\x01";
        let topology = decode(&[GOLDEN, more].concat()).unwrap();
        assert_eq!(topology.lost, [(CollectionId(5), Timestamp(9))].into());
        assert!(topology.groups[1].failover.is_reseeding);
        let again = Topology::from_bytes(&topology.to_bytes());
        assert_eq!(again.unwrap(), topology);
    }

    #[test]
    fn what_no_site_would_store_is_refused_by_field() {
        let refusal = |change: fn(&mut pb::Topology)| {
            let mut wire = pb::Topology::decode(GOLDEN).unwrap();
            change(&mut wire);
            decode(&wire.encode_to_vec()).unwrap_err().to_string()
        };
        assert!(refusal(|it| it.groups.clear()).contains("groups: there is none"));
        assert!(refusal(|it| it.sites[1].id = 8).contains("sites[1].id"));
        assert!(refusal(|it| it.groups[0].term = u64::MAX).contains("groups[0].term"));
        assert!(refusal(|it| it.groups[0].phase = 99).contains("groups[0].phase"));
    }
}
