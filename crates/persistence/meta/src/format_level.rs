//! The format level of a store: which formats its processes may write.
//!
//! A new binary keeps writing the level of the release before it, so that this release can be started
//! again, until `holdfast upgrade finish` raises the level. `docs/formats/levels.md` lists what
//! each level allows.
//!
//! Releases of level 1 know nothing of levels. They are kept away from a higher one by what they do
//! check: the length of the cluster's identity, which every process reads first, and the keys of the
//! catalog.

pub mod processes;

use std::fmt;

use bytes::Bytes;
use holdfast_types::{Code, Failure, NewFeature};

use crate::{Expect, MetaError, MetaStore, Txn, envelope, keys};

/// Length of the identity of a cluster.
pub const CLUSTER_ID_BYTES: usize = 16;
/// The byte that follows the level in a store that defers erasure.
const DEFERS_ERASURE: u8 = 1;

/// Which formats may be written to a store. Once the store has data, its level only rises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FormatLevel {
    /// What release 0.2.0 reads. A store that names no level has this one.
    V1 = 1,
    /// What release 0.3.0 reads.
    V2 = 2,
    /// What release 0.4.0 reads.
    V3 = 3,
    /// What release 0.5.0 reads.
    V4 = 4,
    /// What release 0.6.0 reads.
    V5 = 5,
    /// What release 0.7.0 reads.
    V6 = 6,
    /// What this release adds.
    V7 = 7,
}

impl FormatLevel {
    /// The highest level that this release knows. New stores have it.
    pub const NEWEST: Self = Self::V7;
    /// The only other level that this release writes. A store below it is raised before any role starts.
    pub const PREVIOUS: Self = Self::V6;

    /// All levels that this release knows, the lowest first.
    const ALL: [Self; 7] = [
        Self::V1,
        Self::V2,
        Self::V3,
        Self::V4,
        Self::V5,
        Self::V6,
        Self::V7,
    ];
    /// The features that need the newest level, as `holdfast upgrade status` lists them.
    pub const NEW_FEATURES: [NewFeature; 1] = [NewFeature::Updates];

    /// Checks that a store at this level may have a feature.
    ///
    /// # Errors
    /// `Unsupported`, with the remedy.
    pub fn check(self, feature: NewFeature) -> Result<(), Failure> {
        if self >= Self::NEWEST {
            return Ok(());
        }
        let problem = format!(
            "the previous release can't read {feature}: run `holdfast upgrade finish` first"
        );
        Err(Failure::new(Code::Unsupported, problem))
    }

    /// The number that is stored and shown.
    #[must_use]
    pub fn number(self) -> u32 {
        self as u32
    }

    /// The level with this number.
    ///
    /// # Errors
    /// [`MetaError::UnknownLevel`].
    pub fn from_number(number: u32) -> Result<Self, MetaError> {
        let mut known = Self::ALL.into_iter();
        let found = known.find(|level| level.number() == number);
        found.ok_or(MetaError::UnknownLevel(number))
    }

    /// The level of a store.
    ///
    /// # Errors
    /// [`MetaError::UnknownLevel`], and any error of the store.
    pub async fn of(store: &dyn MetaStore) -> Result<Self, MetaError> {
        // Use `range`, as a follower does, because `get` may wait until this process's changes are
        // mirrored.
        let found = store.range(keys::FORMAT_LEVEL).await?.items;
        let found = found.iter().find(|item| item.key == keys::FORMAT_LEVEL);
        Self::decode(found.map(|item| &item.value))
    }

    /// The level of a store that has this value at [`keys::FORMAT_LEVEL`].
    ///
    /// # Errors
    /// [`MetaError::UnknownLevel`], [`MetaError::Damaged`].
    pub fn decode(value: Option<&Bytes>) -> Result<Self, MetaError> {
        let Some(value) = value else {
            return Ok(Self::V1);
        };
        let payload = envelope::open(keys::FORMAT_LEVEL, value)?;
        let number = payload.first_chunk().ok_or_else(|| {
            MetaError::damaged(keys::FORMAT_LEVEL, "its value has fewer than 4 bytes")
        })?;
        Self::from_number(u32::from_le_bytes(*number))
    }

    /// The value of [`keys::FORMAT_LEVEL`] in a store that does or does not [defer erasure](defers_erasure).
    pub(crate) fn encode(self, defers_erasure: bool) -> Bytes {
        let mut payload = self.number().to_le_bytes().to_vec();
        payload.extend(defers_erasure.then_some(DEFERS_ERASURE));
        envelope::seal(keys::FORMAT_LEVEL, &payload)
    }

    /// A transaction that gives a new store the newest level. It fails on a store that any process
    /// has used, because each begins by creating the cluster's identity or the default database.
    #[must_use]
    pub fn for_new_store() -> Txn {
        Txn::new()
            .expect(keys::CLUSTER_ID, Expect::Absent)
            .expect(keys::CATALOG, Expect::PrefixAbsent)
            .put(keys::FORMAT_LEVEL, Self::NEWEST.encode(true))
    }

    /// The value of [`keys::CLUSTER_ID`] at this level. Above level 1 a zero follows the identity, so
    /// that releases of level 1 refuse it.
    #[must_use]
    pub fn cluster_id_value(self, id: [u8; CLUSTER_ID_BYTES]) -> Bytes {
        let mut value = id.to_vec();
        if self > Self::V1 {
            value.push(0);
        }
        value.into()
    }
}

impl fmt::Display for FormatLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}

/// Whether a store with this value at [`keys::FORMAT_LEVEL`] lets a few dead rows wait longer for
/// their erasure. Only a store that began at level 4 or later does: the operator of an older one may have promised its
/// deadline to others.
pub(crate) fn defers_erasure(value: Option<&Bytes>) -> Result<bool, MetaError> {
    let Some(value) = value else {
        return Ok(false);
    };
    let payload = envelope::open(keys::FORMAT_LEVEL, value)?;
    Ok(payload.get(size_of::<u32>()) == Some(&DEFERS_ERASURE))
}

/// The identity in a value of [`keys::CLUSTER_ID`] of any level; `None` if it is damaged.
#[must_use]
pub fn cluster_id_in(value: &[u8]) -> Option<[u8; CLUSTER_ID_BYTES]> {
    let (id, rest) = value.split_first_chunk()?;
    matches!(rest, [] | [0]).then_some(*id)
}

#[cfg(test)]
mod tests;
