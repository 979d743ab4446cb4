//! The topology of a server with several regions.

use bytes::Bytes;
use holdfast_proto::persisted::topology as pb;
use holdfast_types::{ChannelId, CollectionId, Lsn, Timestamp};
use prost::Message;

use super::{InvalidField, Stored};
use crate::{
    envelope, keys,
    topology::{Fork, Freshness, Group, Phase, SITES_MAX, Site, SiteId, Topology},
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
    } = group;
    let position = |(channel, lsn): (&ChannelId, &Lsn)| pb::ForkPosition {
        channel: channel.0,
        lsn: lsn.0,
    };
    let fork = |fork: &Fork| pb::Fork {
        term: fork.term,
        positions: fork.positions.iter().map(position).collect(),
    };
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
        forks: forks.iter().map(fork).collect(),
        phase: phase.into(),
        freshness: freshness.into(),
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
    let position = |pb::ForkPosition { channel, lsn }| (ChannelId(channel), Lsn(lsn));
    let fork = |pb::Fork { term, positions }| Fork {
        term,
        positions: positions.into_iter().map(position).collect(),
    };
    Ok(Group {
        name,
        channels: channels.into_iter().map(ChannelId).collect(),
        primary: site_id("primary", primary)?,
        term,
        since: Timestamp(since),
        forks: forks.into_iter().map(fork).collect(),
        phase,
        freshness,
    })
}
