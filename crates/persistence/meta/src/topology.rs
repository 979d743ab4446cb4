//! The sites of a server with several regions, and which of them is primary for what.
//!
//! Each site stores its own copy of the topology. The site's roles follow that copy, so storing a
//! new one is all that it takes to change between primary and standby. A server without a standby
//! site has no topology.

mod incomplete;

use std::{cmp::Ordering, collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use holdfast_types::{ChannelId, Code, CollectionId, DatabaseId, Epoch, Failure, Lsn, Timestamp};

pub use self::incomplete::defines_restored;
use crate::{CollectionMeta, DatabaseMeta, MetaError, codec, keys};

/// Maximum number of sites. Each site allocates from its own range of ids.
pub const SITES_MAX: u32 = 8;

/// Name of the first group.
pub const DEFAULT_GROUP: &str = "default";

/// The id of a database, collection or import, modulo this number, identifies its replication
/// group. So the group of a key is known even if the key is deleted or arrives before its
/// definition. See [`Group::id_class`].
pub const ID_CLASSES: u32 = crate::channels::CHANNELS_MAX;

/// Each term has this many epochs: the first half for its primary, the rest for standby sites.
const TERM_EPOCHS: u64 = 1 << 20;

/// The number of epochs reserved for the workers of each site. The epochs of channels stay below
/// this number.
pub const WORKER_EPOCHS: u64 = 1 << 48;

/// Prefixes of the keys that a standby site copies from its primary.
const FOLLOWED: [&str; 16] = [
    keys::KEYRINGS,
    keys::DATABASES,
    keys::COLLECTIONS,
    keys::SNAPSHOTS,
    keys::MANIFESTS,
    keys::RESTORING,
    keys::RENAMING,
    keys::IMPORTS,
    keys::SCHEDULES,
    keys::FILE_RESOURCES,
    "names/",
    "replaced/",
    "access/user/",
    "access/role/",
    "access/privilege-group/",
    "cluster/channels",
];

/// The prefixes in [`FOLLOWED`] whose keys continue with an id.
const BY_ID: [&str; 8] = [
    keys::KEYRINGS,
    keys::COLLECTIONS,
    keys::SNAPSHOTS,
    keys::MANIFESTS,
    keys::RESTORING,
    keys::IMPORTS,
    "names/",
    "replaced/",
];

/// The number of a site, below [`SITES_MAX`]. The first primary has 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SiteId(pub u32);

/// A standalone server or a cluster, with its own metadata, log and objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Site {
    /// The site's id.
    pub id: SiteId,
    /// The name that operators use for the site.
    pub name: String,
    /// The identity of the site's cluster.
    pub cluster: String,
    /// The URL of the site's public port.
    pub address: String,
}

/// What this site does for a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// A primary does everything, and a standby site follows.
    #[default]
    Active,
    /// A primary takes writes and definitions, but does not flush, merge, build or run jobs.
    Draining,
    /// Like [`Self::Draining`], but proxies hold new calls that change something.
    Holding,
    /// A primary refuses writes, and a standby site does not follow.
    Held,
    /// The site is a former primary with records that its successor lacks. It neither writes nor
    /// follows.
    Fenced,
    /// The site replaces its data with a copy of the primary's, before its roles start.
    Seeding,
}

/// How a standby site keeps up with a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Freshness {
    /// The site is following the primary.
    #[default]
    Current,
    /// The site has not caught up since it started, and is not ready.
    Starting,
    /// The site has lost the primary, and has not caught up since. Bounded reads are served from
    /// the data that it has.
    Stale,
}

/// Stands for the revision of a fork that was not in this site's metadata.
pub const UNKNOWN_REVISION: u64 = u64::MAX;

/// Where a term began.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fork {
    /// The term.
    pub term: u64,
    /// The position of each channel's last record before the term.
    pub positions: BTreeMap<ChannelId, Lsn>,
    /// The primary of the term.
    pub primary: SiteId,
    /// The last revision of the previous primary's metadata that the new primary had received.
    pub revision: u64,
    /// The previous primary handed over, so nothing was lost.
    pub is_planned: bool,
}

/// The term in which an epoch of a channel was claimed.
#[must_use]
pub fn term_of(epoch: Epoch) -> u64 {
    epoch.0 / TERM_EPOCHS + 1
}

/// How a primary depends on one standby site, its partner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pairing {
    /// The primary acknowledges writes by itself, and no site takes over without an operator.
    #[default]
    Alone,
    /// The primary needs its partner's lease. Some of its processes may not know that yet.
    Joining,
    /// All of the primary's processes know that they need the lease. The partner may still lack
    /// writes that were acknowledged before.
    CatchingUp,
    /// The partner may take over.
    Paired,
    /// The primary becomes [`Self::Alone`] as soon as the witness confirms that the partner may not
    /// take over.
    Leaving,
}

/// What one site remembers about failovers of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failover {
    /// Increases with each change of this struct, the term or the phase.
    pub generation: u64,
    /// How this site depends on its partner while it is the primary.
    pub pairing: Pairing,
    /// The other site of the pairing, unless the primary is alone.
    pub partner: SiteId,
    /// Whether acknowledgements wait for the partner.
    pub is_synchronous: bool,
    /// Whether the witness may name the partner as the successor.
    pub has_witness: bool,
    /// Whether this standby site withholds its primary's lease, because it wants to take over.
    pub is_suspecting: bool,
    /// Where a fenced site's history diverged from the primary's. The fork's term is the fenced
    /// site's last own term.
    pub diverged: Option<Fork>,
    /// Whether the site is copying the primary's state while keeping its own, with which it can
    /// still take over. [`Phase::Seeding`] comes next.
    pub is_reseeding: bool,
}

/// A replication group: channels that have the same primary. Each group but the first has one
/// database, and is named after it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// The group's name.
    pub name: String,
    /// The group's channels. Empty for the first group, which has all channels that are in no other
    /// group.
    pub channels: Vec<ChannelId>,
    /// The site that accepts the group's writes.
    pub primary: SiteId,
    /// Starts at 1, and increases with each new primary.
    pub term: u64,
    /// All writes of the current term have later timestamps than this.
    pub since: Timestamp,
    /// Where the terms after the first began, in order.
    pub forks: Vec<Fork>,
    /// What this site currently does for the group.
    pub phase: Phase,
    /// How well this site keeps up with the group, while it is not the primary.
    pub freshness: Freshness,
    /// This site's failover state for the group.
    pub failover: Failover,
    /// The id that the group's database had when the group was added. Unused in the first group.
    pub database: DatabaseId,
    /// A lower bound of the ids that were allocated for the group.
    pub first_id: i64,
}

impl Group {
    /// Returns the remainder of this group's ids modulo [`ID_CLASSES`]: the number of its first
    /// channel, or 0 for the first group.
    #[must_use]
    pub fn id_class(&self) -> i64 {
        self.channels.first().map_or(0, |id| id.0.into())
    }

    /// Returns a key that orders the primaries of a group. If two were forced into the same term,
    /// the higher site id wins.
    #[must_use]
    pub fn rank(&self) -> (u64, SiteId) {
        (self.term, self.primary)
    }
}

/// All sites and groups, as one site knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// The site that stores this copy of the topology.
    pub me: SiteId,
    /// All sites, in order of their ids.
    pub sites: Vec<Site>,
    /// The replication groups; at least one.
    pub groups: Vec<Group>,
    /// Restored collections whose initial files have not reached this site. No log has those rows,
    /// so the collections can't be read.
    pub incomplete: Vec<CollectionId>,
    /// Restored collections whose files were lost with a primary, and when their rows were back.
    /// A standby site has [`Timestamp::MAX`] for those that are incomplete at its primary.
    pub lost: BTreeMap<CollectionId, Timestamp>,
}

impl Topology {
    /// The topology of a primary that has no standby yet.
    #[must_use]
    pub fn alone(site: Site) -> Self {
        Self {
            me: site.id,
            groups: vec![Group {
                name: DEFAULT_GROUP.to_owned(),
                primary: site.id,
                term: 1,
                ..Group::default()
            }],
            sites: vec![site],
            ..Self::default()
        }
    }

    /// The site with this number.
    #[must_use]
    pub fn site(&self, id: SiteId) -> Option<&Site> {
        self.sites.iter().find(|site| site.id == id)
    }

    /// The group of this name.
    #[must_use]
    pub fn group(&self, name: &str) -> Option<&Group> {
        self.groups.iter().find(|group| group.name == name)
    }

    /// Finds this site's entry for another site's group. A group that was abandoned and added again
    /// under the same name does not match.
    #[must_use]
    pub fn counterpart(&self, theirs: &Group) -> Option<&Group> {
        let found = self.group(&theirs.name);
        found.filter(|it| it.channels == theirs.channels && it.first_id == theirs.first_id)
    }

    /// The group of this name, to change it.
    pub fn group_mut(&mut self, name: &str) -> Option<&mut Group> {
        self.groups.iter_mut().find(|group| group.name == name)
    }

    /// The group that has a channel.
    #[must_use]
    pub fn group_of(&self, channel: ChannelId) -> &Group {
        let mut groups = self.groups.iter();
        let named = groups.find(|group| group.channels.contains(&channel));
        named.unwrap_or(&self.groups[0])
    }

    /// The group that has the database of this name, or will have it once it is created.
    #[must_use]
    pub fn group_of_database(&self, name: &str) -> &Group {
        self.group(name).unwrap_or(&self.groups[0])
    }

    /// The group that has the database, the collection or the import with this id.
    #[must_use]
    pub fn group_of_id(&self, id: i64) -> &Group {
        let class = id % i64::from(ID_CLASSES);
        let has = |group: &&Group| {
            id == group.database.0 || (id >= group.first_id && class == group.id_class())
        };
        self.groups[1..].iter().find(has).unwrap_or(&self.groups[0])
    }

    /// The channels of a group, if there are `count` in all.
    #[must_use]
    pub fn channels_of(&self, group: &Group, count: u32) -> Vec<ChannelId> {
        let all = (0..count).map(ChannelId);
        all.filter(|id| self.group_of(*id).name == group.name)
            .collect()
    }

    /// Whether this site is the primary of a group.
    #[must_use]
    pub fn is_home(&self, group: &Group) -> bool {
        group.primary == self.me && !matches!(group.phase, Phase::Fenced | Phase::Seeding)
    }

    /// Whether this site flushes, merges, builds and runs jobs for a group.
    #[must_use]
    pub fn is_maintained(&self, group: &Group) -> bool {
        self.is_home(group) && group.phase == Phase::Active
    }

    /// The lowest epoch of this site for a group's channels. Epochs are part of object names, and
    /// sites that can't reach each other must not give the same name to different objects.
    #[must_use]
    pub fn first_epoch(&self, group: &Group) -> Epoch {
        let half = TERM_EPOCHS / 2;
        let offset = if self.is_home(group) {
            0
        } else {
            half + half / u64::from(SITES_MAX) * u64::from(self.me.0)
        };
        Epoch(group.term.saturating_sub(1) * TERM_EPOCHS + offset)
    }

    /// The lowest epoch of this site's workers. Each site has its own range, because epochs are
    /// part of object names.
    #[must_use]
    pub fn first_worker_epoch(&self) -> Epoch {
        Epoch(u64::from(self.me.0) * WORKER_EPOCHS)
    }

    /// Whether this site follows the primary of a group at present.
    #[must_use]
    pub fn follows(&self, group: &Group) -> bool {
        group.primary != self.me && group.phase == Phase::Active
    }

    /// Checks that this site may change the rows and definitions of a group.
    ///
    /// # Errors
    /// `NotPrimary`.
    pub fn check_writable(&self, group: &Group) -> Result<(), Failure> {
        let problem = match self.site(group.primary) {
            _ if self.is_home(group) && group.phase != Phase::Held => return Ok(()),
            Some(primary) if primary.id != self.me => format!(
                "this site is a standby: send changes to the primary, {} at {}",
                primary.name, primary.address
            ),
            _ => "this site is handing over to another primary: try again".to_owned(),
        };
        Err(Failure::new(Code::NotPrimary, problem))
    }

    /// Adds the sites and groups that another site's topology has and this one lacks. Keeps the
    /// terms and phases of known groups.
    ///
    /// The topology whose first group has the later term decides which groups exist. A primary that
    /// took over without knowing a group may have used that group's database and channel, so both
    /// return to the first group.
    pub fn learn(&mut self, theirs: &Self) {
        for site in &theirs.sites {
            match self.sites.iter_mut().find(|known| known.id == site.id) {
                None => self.sites.push(site.clone()),
                // A known site's name is updated only from that site's own topology.
                Some(known) if site.id == theirs.me => known.name.clone_from(&site.name),
                Some(_) => {}
            }
        }
        self.sites.sort_by_key(|site| site.id);
        let rank = |topology: &Self| topology.groups.first().map(Group::rank);
        match rank(theirs).cmp(&rank(self)) {
            Ordering::Less => return,
            Ordering::Equal => {}
            Ordering::Greater => self
                .groups
                .retain(|it| it.channels.is_empty() || theirs.counterpart(it).is_some()),
        }
        for group in &theirs.groups {
            if self.group(&group.name).is_none() {
                self.groups.push(Group {
                    phase: Phase::Active,
                    freshness: Freshness::Current,
                    failover: Failover::default(),
                    ..group.clone()
                });
            }
        }
    }

    /// Whether this site is copying the state of a primary, whose files no manifest here names yet.
    #[must_use]
    pub fn is_reseeding(&self) -> bool {
        let mut groups = self.groups.iter();
        groups.any(|group| group.failover.is_reseeding || group.phase == Phase::Seeding)
    }

    /// Encodes the topology for storage and for other sites.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        codec::topology_to_bytes(self)
    }

    /// Decodes [`Self::to_bytes`].
    ///
    /// # Errors
    /// [`MetaError::Damaged`].
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, MetaError> {
        codec::decode(keys::TOPOLOGY, bytes)
    }
}

/// Whether a standby site copies this key from a primary.
#[must_use]
pub fn is_followed(key: &str) -> bool {
    FOLLOWED.iter().any(|prefix| key.starts_with(prefix))
}

/// Adapts the primary's value of a key for this site. The placement of a collection on query-nodes
/// is kept from `ours`, this site's current value.
///
/// # Errors
/// [`MetaError::Damaged`] for a definition that the catalog could not read.
pub fn for_this_site(key: &str, theirs: Bytes, ours: Option<&Bytes>) -> Result<Bytes, MetaError> {
    if key.starts_with(keys::DATABASES) {
        codec::decode::<DatabaseMeta>(key, &theirs)?;
    }
    if !key.starts_with(keys::COLLECTIONS) {
        return Ok(theirs);
    }
    let mut meta: CollectionMeta = codec::decode(key, &theirs)?;
    if keys::collection(meta.id) != key {
        return Err(MetaError::damaged(key, format!("holds id {}", meta.id)));
    }
    let Some(load) = &mut meta.load else {
        return Ok(theirs);
    };
    let ours = ours.map(|value| codec::decode::<CollectionMeta>(key, value));
    let ours = ours.transpose()?.and_then(|meta| meta.load);
    (load.groups, load.placed) = match ours {
        Some(ours) if ours.replicas == load.replicas => (ours.groups, ours.placed),
        Some(_) | None => (Vec::new(), Arc::default()),
    };
    codec::encode(key, &meta)
}

/// Returns the replication group that owns a key, or `None` if each site has its own value.
#[must_use]
pub fn group_of_key<'t>(topology: &'t Topology, key: &str) -> Option<&'t Group> {
    if let Some(name) = key.strip_prefix(keys::DATABASES) {
        return Some(topology.group_of_database(name));
    }
    let rest = FOLLOWED.iter().find_map(|it| key.strip_prefix(it))?;
    // Users and schedules may have numbers as their names.
    let has_id = BY_ID.iter().any(|prefix| key.starts_with(prefix));
    let id = rest.split('/').next().filter(|_| has_id);
    match id.and_then(|id| id.parse().ok()) {
        Some(id) => Some(topology.group_of_id(id)),
        None => topology.groups.first(),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::ShardId;

    use super::*;

    #[test]
    fn each_site_has_its_own_epochs_and_they_rise_with_the_term() {
        let mut epochs = Vec::new();
        for term in 1..=3 {
            for me in (0..SITES_MAX).map(SiteId) {
                let mut topology = Topology::alone(Site::default());
                topology.me = me;
                topology.groups[0].term = term;
                epochs.push(topology.first_epoch(&topology.groups[0]).0);
            }
        }
        assert!(epochs.windows(2).all(|two| two[0] + 60_000 < two[1]));
    }

    #[test]
    fn a_group_that_the_next_primary_never_heard_of_is_given_up() {
        let shop = |first_id| Group {
            name: "shop".to_owned(),
            channels: vec![ChannelId(5)],
            first_id,
            ..Group::default()
        };
        let learnt = |ours: &Topology, theirs: &Topology| {
            let mut ours = ours.clone();
            ours.learn(theirs);
            ours.groups.split_off(1)
        };
        let mut new = Topology::alone(Site::default());
        let mut old = new.clone();
        old.groups.push(shop(100));
        assert_eq!(learnt(&new, &old), [shop(100)]);
        assert_eq!(learnt(&old, &new), [shop(100)]);
        new.groups[0].term = 2;
        assert_eq!(learnt(&new, &old), []);
        assert_eq!(learnt(&old, &new), []);
        new.groups.push(shop(200));
        assert_eq!(learnt(&old, &new), [shop(200)]);
    }

    #[test]
    fn a_key_tells_its_group() {
        let mut topology = Topology::alone(Site::default());
        topology.groups.push(Group {
            name: "shop".to_owned(),
            channels: vec![ChannelId(5), ChannelId(6)],
            database: DatabaseId(1_002),
            first_id: 6_400,
            ..Group::default()
        });
        let check = |key: String, expected: Option<&str>| {
            let group = group_of_key(&topology, &key);
            assert_eq!(group.map(|it| &*it.name), expected, "{key}");
        };
        for (id, group) in [(6_405, "shop"), (6_341, "default"), (6_400, "default")] {
            let collection = CollectionId(id);
            let index = 5;
            check(keys::collection(collection), Some(group));
            check(keys::manifest(ShardId { collection, index }), Some(group));
            check(keys::restoring(collection), Some(group));
            check(keys::snapshot(collection, "7"), Some(group));
            check(keys::replaced(collection), Some(group));
            check(keys::job(keys::IMPORTS, id), Some(group));
            check(keys::name(DatabaseId(id), "books"), Some(group));
        }
        check(keys::name(DatabaseId(1_002), "books"), Some("shop"));
        check(keys::database("shop"), Some("shop"));
        check(keys::database("other"), Some("default"));
        check("access/user/6405".to_owned(), Some("default"));
        check(keys::job(keys::JOBS, 6_405), None);
    }
}
