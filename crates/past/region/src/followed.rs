//! How far a standby site has followed a group. The follower stores it, so that every process can
//! tell.

use bytes::Bytes;
use futures::StreamExt;
use holdfast_meta::{Catalog, MetaError, MetaStore, Txn, envelope, keys, topology::Topology};
use holdfast_proto::{
    admin::{DefinitionsWatermark, FollowRequest, ReplicatedEnd},
    persisted::topology as pb,
};
use holdfast_types::{Failure, Timestamp};
use prost::Message;

use crate::Region;

/// The lead of a timestamp whose age is not known. To an earlier release, it makes the lag very long.
const UNKNOWN_LEAD: u64 = u64::MAX;
/// A timestamp that seems to have arrived further in the future shows that a clock has gone back.
const AHEAD_MS_MAX: u64 = 10_000;

/// How far a standby site has followed a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Followed {
    /// The term of the primary.
    pub term: u64,
    /// The revision of the primary's metadata up to which all keys but pointers are stored here.
    pub revision: u64,
    /// Number of manifest pointers up to `revision` that wait for their objects or records.
    pub pending_manifests: u64,
    /// Bytes of objects that are known to be missing, and an estimate of those of records.
    pub pending_bytes: u64,
    /// All writes up to this timestamp are in the logs here.
    pub closed: Timestamp,
    /// How far `closed` was ahead of this site's clock when the primary reported it. Without this
    /// correction, timestamps that are ahead would hide as much replication lag. `u64::MAX` if
    /// the clock has gone back since.
    pub timestamp_lead_ms: u64,
    /// Whether the site has fully caught up at least once since it was seeded.
    pub has_caught_up: bool,
    /// Why the site is not following at present. Empty if it is.
    pub problem: String,
    /// Whether files or records of the recovery window are still being copied.
    pub lacks_window: bool,
    /// Whether files of snapshots are still being copied.
    pub lacks_snapshots: bool,
    /// Whether a stream from the primary is open, however far behind it is.
    pub is_connected: bool,
    /// The timeline and the revision at which the primary noted that it sent the last definition.
    pub watermark: (u64, u64),
    /// Changes of definitions before this timestamp were missed, and could not be copied.
    pub missed_history: Timestamp,
}

impl Followed {
    /// Returns the age of the primary's timestamp `closed`, or `None` if the clocks can't tell.
    pub(crate) fn age_ms(&self, closed: Timestamp, now_ms: u64) -> Option<u64> {
        let closed_ms = closed.unix_ms().saturating_sub(self.timestamp_lead_ms);
        (self.timestamp_lead_ms != UNKNOWN_LEAD && closed_ms <= now_ms + AHEAD_MS_MAX)
            .then(|| now_ms.saturating_sub(closed_ms))
    }

    /// Returns the lead to keep until a later timestamp is closed. An age that is not known must
    /// stay so when the clock catches up.
    pub(crate) fn kept_lead_ms(&self, now_ms: u64) -> u64 {
        match self.age_ms(self.closed, now_ms) {
            Some(_) => self.timestamp_lead_ms,
            None => UNKNOWN_LEAD,
        }
    }

    /// Returns the metadata key that holds the progress of `group`.
    #[must_use]
    pub fn key(group: &str) -> String {
        format!("coordinator/followed/{group}")
    }

    /// Encodes the progress as the value of [`Self::key`].
    #[must_use]
    pub fn encode(&self, key: &str) -> Bytes {
        let wire = pb::Followed {
            term: self.term,
            revision: self.revision,
            pending_manifests: self.pending_manifests,
            pending_bytes: self.pending_bytes,
            closed: self.closed.0,
            timestamp_lead_ms: self.timestamp_lead_ms,
            has_caught_up: self.has_caught_up,
            problem: self.problem.clone(),
            lacks_window: self.lacks_window,
            lacks_snapshots: self.lacks_snapshots,
            is_connected: self.is_connected,
            watermark_timeline: self.watermark.0,
            watermark_revision: self.watermark.1,
            missed_history: self.missed_history.0,
        };
        envelope::seal(key, &wire.encode_to_vec())
    }

    /// Decodes the value of [`Self::key`].
    ///
    /// # Errors
    /// [`MetaError::Damaged`].
    pub fn decode(key: &str, value: &Bytes) -> Result<Self, MetaError> {
        let wire = pb::Followed::decode(envelope::open(key, value)?);
        let wire = wire.map_err(|problem| MetaError::Damaged {
            what: key.to_owned(),
            problem: problem.to_string(),
        })?;
        Ok(Self {
            term: wire.term,
            revision: wire.revision,
            pending_manifests: wire.pending_manifests,
            pending_bytes: wire.pending_bytes,
            closed: Timestamp(wire.closed),
            timestamp_lead_ms: wire.timestamp_lead_ms,
            has_caught_up: wire.has_caught_up,
            problem: wire.problem,
            lacks_window: wire.lacks_window,
            lacks_snapshots: wire.lacks_snapshots,
            is_connected: wire.is_connected,
            watermark: (wire.watermark_timeline, wire.watermark_revision),
            missed_history: Timestamp(wire.missed_history),
        })
    }

    async fn read(meta: &dyn MetaStore, group: &str) -> Result<Option<Self>, Failure> {
        let key = Self::key(group);
        let found = meta.get(&key).await?;
        let decoded = found.map(|found| Self::decode(&key, &found.value));
        Ok(decoded.transpose()?)
    }

    pub(crate) async fn store(&self, meta: &dyn MetaStore, group: &str) -> Result<(), Failure> {
        let key = Self::key(group);
        let value = self.encode(&key);
        Ok(meta.txn(Txn::new().put(key, value)).await.map(drop)?)
    }

    /// Builds the request that tells the primary of `term` what this site has. Revisions from
    /// another term are omitted, because they mean nothing to that primary.
    pub(crate) fn request(&self, term: u64, after: Vec<ReplicatedEnd>) -> FollowRequest {
        let is_of_term = self.term == term;
        let (timeline, revision) = self.watermark;
        FollowRequest {
            after,
            revision: if is_of_term { self.revision } else { 0 },
            closed: self.closed.0,
            watermark: is_of_term.then_some(DefinitionsWatermark { timeline, revision }),
            ..FollowRequest::default()
        }
    }
}

impl Region {
    /// How far this site has followed a group; `None` if it never has.
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn followed(&self, group: &str) -> Result<Option<Followed>, Failure> {
        Followed::read(&*self.meta, group).await
    }
}

/// Returns when this process has the definitions that the primary of a group had in a term at a
/// revision, or when that term has ended.
pub(crate) async fn wait_for_definitions(
    meta: &dyn MetaStore,
    catalog: &Catalog,
    group: &str,
    (term, revision): (u64, u64),
) -> Result<(), Failure> {
    let key = Followed::key(group);
    let arrived = async {
        let since = meta.range(&key).await?.revision;
        let mut changes = meta.watch(&key, since).await?;
        loop {
            let followed = Followed::read(meta, group).await?.unwrap_or_default();
            if (followed.term, followed.revision) >= (term, revision) {
                return Ok::<_, Failure>(());
            }
            let ended = || MetaError::Closed("its watch has ended".to_owned());
            changes.next().await.ok_or_else(ended)??;
        }
    };
    let has_ended = |now: Option<&Topology>| {
        let group = now.and_then(|now| now.group(group));
        group.is_none_or(|group| group.term > term)
    };
    tokio::select! {
        arrived = arrived => arrived?,
        ended = catalog.wait_for_topology(has_ended) => ended?,
    }
    // The follower may run in another process.
    let last = meta.range(keys::LAST_CHANGE).await?.items.pop();
    let last = last.map_or(0, |last| last.mod_revision);
    catalog.wait_for_revision(last).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_has_gone_back_gives_no_age_even_after_it_has_caught_up() {
        let closed = Timestamp::from_unix_ms(900_000);
        let mut followed = Followed {
            closed,
            timestamp_lead_ms: 400_000,
            ..Followed::default()
        };
        assert_eq!(followed.age_ms(closed, 530_000), Some(30_000));
        assert_eq!(followed.kept_lead_ms(530_000), 400_000);
        assert_eq!(followed.age_ms(closed, 480_000), None);
        followed.timestamp_lead_ms = followed.kept_lead_ms(480_000);
        assert_eq!(followed.age_ms(closed, 530_000), None);
    }

    #[test]
    fn every_field_keeps_its_bytes() {
        let followed = Followed {
            term: 1,
            revision: 2,
            pending_manifests: 3,
            pending_bytes: 4,
            closed: Timestamp(5),
            timestamp_lead_ms: 14,
            has_caught_up: true,
            problem: "p".to_owned(),
            is_connected: true,
            watermark: (9, 10),
            missed_history: Timestamp(11),
            lacks_window: true,
            lacks_snapshots: true,
        };
        let golden = envelope::seal(
            "coordinator/followed/default",
            b"\x08\x01\x10\x02\x18\x03\x20\x04\x29\x05\0\0\0\0\0\0\0\x30\x01\x3a\x01p\x40\x01\
              \x48\x09\x50\x0a\x59\x0b\0\0\0\0\0\0\0\x60\x01\x68\x01\x70\x0e",
        );
        let key = Followed::key("default");
        assert_eq!(followed.encode(&key), golden);
        assert_eq!(Followed::decode(&key, &golden).unwrap(), followed);
    }
}
