//! What a bootstrapped server remembers of the server whose data it has.
//!
//! That server may still run, so the new one is not one of its sites. It keeps the groups, because
//! ids and channels belong to them, and is the primary of all.

use std::{collections::BTreeMap, path::Path};

use bytes::Bytes;
use holdfast_types::{ChannelId, Failure, Lsn};

use crate::{
    MetaError, codec, keys,
    topology::{Failover, Fork, Freshness, Group, Phase, Topology, UNKNOWN_REVISION},
};

/// Decodes the value of [`keys::TIMELINE`]: the timeline that the last bootstrap began.
///
/// # Errors
/// [`MetaError::Damaged`].
pub fn bootstrap_timeline(value: Option<&[u8]>) -> Result<u64, MetaError> {
    let number = value.map_or(Some(0), |it| std::str::from_utf8(it).ok()?.parse().ok());
    number.ok_or_else(|| MetaError::damaged(keys::TIMELINE, "it is not a number"))
}

/// The value of [`keys::ORIGIN`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The source server's topology, kept for as long as this server can replace the source in it.
    pub topology: Option<Topology>,
    /// Where the logs ended at the bootstrap, without the empty records that it added.
    pub positions: BTreeMap<ChannelId, Lsn>,
    /// Whether the server has run alone since the bootstrap, and so may have changes that no other
    /// site has.
    pub has_run: bool,
    /// Distinguishes an isolated server from its source, which has the same cluster id. Empty if
    /// the server is not isolated.
    pub isolated_id: String,
    /// The backup locations of the source, if the server is isolated.
    pub locations: Vec<String>,
}

impl Origin {
    /// Decodes the stored value. A server without one has the default.
    ///
    /// # Errors
    /// [`MetaError::Damaged`].
    pub fn decode(value: Option<&Bytes>) -> Result<Self, MetaError> {
        let decoded = value.map(|value| codec::decode(keys::ORIGIN, value));
        Ok(decoded.transpose()?.unwrap_or_default())
    }

    /// The key and the value to store.
    ///
    /// # Errors
    /// The topology is invalid.
    pub fn encode(&self) -> Result<(String, Bytes), MetaError> {
        Ok((keys::ORIGIN.to_owned(), codec::encode(keys::ORIGIN, self)?))
    }

    /// Whether the server was bootstrapped with `--isolated`.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        !self.isolated_id.is_empty()
    }

    /// Cuts the server off from its source's sites and second bucket, and from writing to these
    /// backup locations.
    pub fn isolate(&mut self, locations: impl IntoIterator<Item = String>) {
        self.isolated_id = new_identity();
        self.topology = None;
        self.locations.extend(locations);
        self.locations.sort_unstable();
        self.locations.dedup();
    }

    /// Fences a group of the source, so that this server does not follow it until it has salvaged
    /// its records after [`Self::positions`] and was seeded.
    pub fn fence(&self, group: &mut Group) {
        group.phase = Phase::Fenced;
        group.freshness = Freshness::Stale;
        group.failover.diverged.get_or_insert_with(|| Fork {
            term: group.term,
            positions: self.positions.clone(),
            revision: UNKNOWN_REVISION,
            ..Fork::default()
        });
    }

    pub(crate) fn check_may_write_to(&self, location: &str) -> Result<(), Failure> {
        // As paths, so that a slash at the end makes no difference.
        let is_same = |known: &String| Path::new(known) == Path::new(location);
        if self.locations.iter().any(is_same) {
            return Err(Failure::invalid(format!(
                "this server was bootstrapped with --isolated, and only reads {location}, which has the backups of its source: choose another location"
            )));
        }
        Ok(())
    }
}

impl Topology {
    /// The topology of a copy of this site that stands alone. Its site has a new identity, so the
    /// other sites and the witness take it for another server.
    #[must_use]
    pub fn detached(&self) -> Self {
        let mut alone = self.clone();
        alone.sites.retain(|site| site.id == self.me);
        for site in &mut alone.sites {
            // Clients that ask for the primary would be sent to the source.
            site.address.clear();
            site.cluster = new_identity();
        }
        for group in &mut alone.groups {
            group.primary = self.me;
            group.phase = Phase::Active;
            group.freshness = Freshness::Current;
            group.failover = Failover {
                generation: group.failover.generation + 1,
                ..Failover::default()
            };
        }
        alone
    }
}

fn new_identity() -> String {
    format!("{:032x}", rand::random::<u128>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::envelope;

    #[test]
    fn an_origin_keeps_its_bytes() {
        let origin = Origin {
            topology: None,
            positions: BTreeMap::from([(ChannelId(1), Lsn(7))]),
            has_run: true,
            isolated_id: "a".to_owned(),
            locations: vec!["/b".to_owned()],
        };
        let (key, value) = origin.encode().unwrap();
        assert_eq!(
            envelope::open(&key, &value).unwrap()[..],
            *b"\x12\x04\x08\x01\x10\x07\x18\x01\x22\x01a\x2a\x02/b"
        );
        assert_eq!(Origin::decode(Some(&value)).unwrap(), origin);
    }
}
