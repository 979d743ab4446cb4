//! How much of a channel's log a standby site can share with this primary, even after a trim.
//!
//! The primary rewrites a site's watermark key only while that site follows it. A log can go back to
//! a snapshot only between two owners, so the first owner after that write notes where it starts.
//! Until the next write, the site has received no later record from this history.

use holdfast_meta::{
    MetaError, MetaStore, Txn,
    topology::{Group, SiteId, Topology},
};
use holdfast_types::{ChannelId, Failure, Lsn, Timestamp};

use crate::claim::{self, Claim};

/// Where a log ended when an owner took it over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// The position of the last record.
    pub after: Lsn,
    /// The records up to `after` have at most this timestamp, and later records have higher ones.
    pub ts: Timestamp,
}

/// The metadata keys about what a primary has sent of one group to one site, in one term.
#[derive(Clone, Debug)]
pub struct Sent {
    watermark_key: String,
    term: u64,
}

impl Sent {
    /// The keys for this standby site, while the group is in `term`.
    #[must_use]
    pub fn new(group: &Group, term: u64, site: SiteId) -> Self {
        Self {
            watermark_key: format!("coordinator/sent/{}/{}", group.name, site.0),
            term,
        }
    }

    /// The key whose revision is the site's watermark.
    #[must_use]
    pub fn watermark_key(&self) -> &str {
        &self.watermark_key
    }

    /// Whether `key` holds the start of an owner.
    #[must_use]
    pub fn is_start(&self, key: &str) -> bool {
        let rest = key.strip_prefix(&self.watermark_key);
        rest.is_some_and(|it| it.starts_with('/'))
    }

    /// Returns the lowest start of a channel's owners since the watermark. The site has no later
    /// record from this history. `None` if the channel has had no new owner.
    ///
    /// # Errors
    /// The metadata store is unreachable.
    pub async fn start(
        &self,
        meta: &dyn MetaStore,
        channel: ChannelId,
    ) -> Result<Option<Start>, MetaError> {
        // Listed, because `get` may wait for the object store.
        let items = meta.range(&self.watermark_key).await?.items;
        let find = |key: &str| items.iter().find(|it| it.key == key);
        let watermark = find(&self.watermark_key).map_or(0, |it| it.mod_revision);
        let key = self.start_key(channel);
        let Some(stored) = find(&key).filter(|it| it.mod_revision > watermark) else {
            return Ok(None);
        };
        let Ok(bytes) = claim::decode::<24>(&key, &stored.value) else {
            // A damaged start vouches for no record.
            return Ok(Some(Start::default()));
        };
        let (numbers, _) = bytes.as_chunks::<8>();
        let [term, after, ts] = std::array::from_fn(|at| u64::from_le_bytes(numbers[at]));
        Ok((term == self.term).then_some(Start {
            after: Lsn(after),
            ts: Timestamp(ts),
        }))
    }

    /// Deletes the starts, because the site replaces its logs by the present ones.
    ///
    /// # Errors
    /// The metadata store is unreachable.
    pub async fn forget_starts(&self, meta: &dyn MetaStore) -> Result<(), MetaError> {
        for item in meta.range(&self.watermark_key).await?.items {
            if self.is_start(&item.key) {
                meta.txn(Txn::new().delete(item.key)).await.map(drop)?;
            }
        }
        Ok(())
    }

    fn start_key(&self, channel: ChannelId) -> String {
        format!("{}/{}", self.watermark_key, channel.0)
    }
}

/// At a channel's primary, notes the start of a new owner for each other site. This must come before
/// the owner's first record.
pub(crate) async fn note_start(
    claim: &Claim,
    topology: &Topology,
    start: Start,
) -> Result<(), Failure> {
    let channel = claim.channel();
    let group = topology.group_of(channel);
    if !topology.is_home(group) {
        return Ok(());
    }
    for site in topology.sites.iter().filter(|it| it.id != topology.me) {
        let sent = Sent::new(group, group.term, site.id);
        let known = sent.start(claim.store(), channel).await?;
        if known.is_none_or(|known| known.after > start.after) {
            let numbers = [group.term, start.after.0, start.ts.0].map(u64::to_le_bytes);
            let key = sent.start_key(channel);
            claim.put(key, numbers.as_flattened()).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use holdfast_meta::{MemoryStore, envelope, topology::Site};
    use holdfast_types::Code;

    use super::*;

    const CHANNEL: ChannelId = ChannelId(0);
    const WEST: SiteId = SiteId(1);

    fn start(after: u64) -> Start {
        Start {
            after: Lsn(after),
            ts: Timestamp(after + 1),
        }
    }

    #[tokio::test]
    async fn the_lowest_start_since_the_watermark_limits_what_a_site_shares() {
        let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
        let put = async |key: &str, value: Bytes| {
            let txn = Txn::new().put(key.to_owned(), value);
            meta.txn(txn).await.map(drop).unwrap();
        };
        let mut topology = Topology::alone(Site::default());
        topology.sites.push(Site {
            id: WEST,
            ..Site::default()
        });
        let sent = Sent::new(&topology.groups[0], 1, WEST);
        let noted = async || sent.start(&*meta, CHANNEL).await.unwrap();
        let (claim, _) = Claim::take(&meta, CHANNEL, "test").await.unwrap();

        for (after, lowest) in [(10, 10), (20, 10), (5, 5)] {
            note_start(&claim, &topology, start(after)).await.unwrap();
            assert_eq!(noted().await, Some(start(lowest)));
        }
        let next_term = Sent::new(&topology.groups[0], 2, WEST);
        assert_eq!(next_term.start(&*meta, CHANNEL).await.unwrap(), None);
        let key = "coordinator/sent/default/1/0";
        let golden = b"\x01\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0";
        let stored = meta.get(key).await.unwrap().unwrap().value;
        assert_eq!(stored, envelope::seal(key, golden));

        put(sent.watermark_key(), Bytes::new()).await;
        assert_eq!(noted().await, None);
        note_start(&claim, &topology, start(30)).await.unwrap();
        assert_eq!(noted().await, Some(start(30)));

        put(key, Bytes::from_static(b"damaged")).await;
        assert_eq!(noted().await, Some(Start::default()));
        sent.forget_starts(&*meta).await.unwrap();
        assert_eq!(noted().await, None);
        assert!(meta.get(sent.watermark_key()).await.unwrap().is_some());

        // Neither a replaced owner nor one at a standby site notes anything.
        let (later, _) = Claim::take(&meta, CHANNEL, "later").await.unwrap();
        let replaced = note_start(&claim, &topology, start(1)).await;
        assert_eq!(replaced.unwrap_err().code, Code::NotOwner);
        topology.groups[0].primary = WEST;
        note_start(&later, &topology, start(40)).await.unwrap();
        assert_eq!(noted().await, None);
    }
}
