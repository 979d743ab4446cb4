//! Allocates ids that are unique in the cluster, in blocks.
//!
//! Rows need ids too, for generated keys and for segments. So a process whose store can be down
//! keeps a reserve, and its writes continue meanwhile.
//!
//! A restored collection may have keys that another server has generated. So ids are divided into
//! *bands*, and no process hands out an id from a band below that of a collection's id. A restore
//! gives its collection an id in a band above all its keys, which makes every process discard its
//! blocks. Rows that bring their own keys do the same through the collection's `auto_id.floor`.
//! That ends at 2^52, so that no row uses up the ids. Higher keys are skipped when counting gets there.
//!
//! With several regions, each site takes its blocks from its own *stripe* of every band. So sites
//! that can't reach each other never hand out the same id.

use std::{collections::VecDeque, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use holdfast_types::{Code, CollectionId, Failure};
use tokio::sync::{Mutex, watch};

use super::{
    ATTEMPTS_MAX, Catalog, changed_too_often, outages::Outages, put, snapshot::CatalogSnapshot,
};
use crate::{
    CollectionMeta, MetaError, Txn, TxnOutcome,
    codec::{self, NextId},
    keys,
    property::{GENERATED_KEYS_END, HIGH_KEYS, KEY_FLOOR_MAX},
    topology::{Group, ID_CLASSES, SITES_MAX, SiteId, Topology},
};

/// The first id that is allocated. Lower ones are reserved for fixed objects, such as the default
/// database.
const FIRST_ID: i64 = 1_000;
/// Ids taken from the store at once, with one durable write. The rest of a block is lost when the
/// process exits.
const BLOCK_IDS: i64 = 10_000;
/// Maximum ids per call.
const IDS_PER_CALL_MAX: u32 = 1 << 24;

/// When the reserve has fewer ids than this, twice this number is added to it.
const RESERVE_IDS_MIN: i64 = 50_000_000;
/// Pause before another attempt to refill it.
const RESERVE_RETRY: Duration = Duration::from_secs(1);

/// A bootstrap continues this far above the last known id, because later ones may have
/// been handed out. That is ten thousand reserves, more than a cluster takes between two copies of
/// its definitions.
const IDS_SKIPPED: i64 = 1_000_000_000_000;

/// Every start skips this many ids, and up to as many again: more than a cluster hands out in the
/// second by which the log-nodes' record of the store lags behind.
const IDS_SKIPPED_AT_START: u32 = 1 << 22;

/// The allocator skips past client-supplied keys only up to this id, because all collections share
/// the remaining ids.
const SKIP_MAX: i64 = GENERATED_KEYS_END - (1 << 49);

/// Number of ids in a band.
const BAND_IDS: i64 = 1 << 32;

/// Number of ids that a site has in each band: more than the largest block.
const STRIPE_IDS: i64 = BAND_IDS / SITES_MAX as i64;

/// Ids that this process may hand out.
#[derive(Default)]
pub(super) struct Ids {
    /// The unused id ranges, ascending. Receivers are woken when the reserve runs low.
    blocks: watch::Sender<VecDeque<Range<i64>>>,
    /// Held while a block is taken from the store. Calls that find enough ids do not wait for it.
    requesting: Mutex<()>,
    outages: Outages,
}

impl Ids {
    /// Takes `count` consecutive ids at or above `floor`, and returns the first. `None` if no block
    /// has enough.
    fn take(&self, count: i64, floor: i64) -> Option<i64> {
        let mut first = None;
        self.blocks.send_if_modified(|blocks| {
            discard_below(blocks, floor);
            let fits = |block: &Range<i64>| block.end - block.start >= count;
            let Some(at) = blocks.iter().position(fits) else {
                return false;
            };
            // Ids only rise, so what is left of earlier blocks is lost.
            blocks.drain(..at);
            first = Some(blocks[0].start);
            blocks[0].start += count;
            is_low(blocks)
        });
        first
    }
}

fn discard_below(blocks: &mut VecDeque<Range<i64>>, floor: i64) {
    blocks.retain_mut(|block| {
        block.start = block.start.max(floor);
        !block.is_empty()
    });
}

/// Returns the first id of the band that contains `id`.
fn band_start(id: i64) -> i64 {
    id - id % BAND_IDS
}

/// Returns the lowest id that a process with this snapshot may hand out.
fn lowest_id(snapshot: &CatalogSnapshot) -> i64 {
    band_start(snapshot.highest_id().0).max(snapshot.key_floor())
}

/// Returns a floor that keeps generated keys above these client-supplied keys: the start of the
/// next id band. Ignores keys outside the range that a floor can cover, and returns 0 if none
/// remain.
pub fn floor_above_keys(keys: impl Iterator<Item = i64>) -> i64 {
    let reachable = keys.filter(|key| (FIRST_ID..KEY_FLOOR_MAX).contains(key));
    reachable.max().map_or(0, |key| band_start(key) + BAND_IDS)
}

/// Returns the range of id bands that covers those `keys` which are too high for a floor but could
/// still be generated, or `None` if there are none.
pub fn high_keys_among(keys: impl Iterator<Item = i64>) -> Option<Range<i64>> {
    let high = keys.filter(|key| (KEY_FLOOR_MAX..GENERATED_KEYS_END).contains(key));
    let bands = high.map(|key| band_start(key)..band_start(key) + BAND_IDS);
    bands.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end))
}

/// The first id of a band above all keys that another server has generated for its collection `id`.
/// `next_id` is the first id that it had not allocated, if that is known.
#[must_use]
pub fn band_above_keys(id: CollectionId, next_id: Option<i64>) -> i64 {
    let next_id = next_id.unwrap_or(id.0.saturating_add(IDS_SKIPPED));
    band_start(next_id.saturating_add(BAND_IDS))
}

/// The first id from `next` on at which a block of this size lies in a stripe of the site.
fn in_stripe(next: i64, size: i64, site: SiteId) -> i64 {
    let stripe = band_start(next) + i64::from(site.0) * STRIPE_IDS;
    if next.saturating_add(size) > stripe.saturating_add(STRIPE_IDS) {
        stripe.saturating_add(BAND_IDS)
    } else {
        next.max(stripe)
    }
}

fn is_low(blocks: &VecDeque<Range<i64>>) -> bool {
    let left: i64 = blocks.iter().map(|block| block.end - block.start).sum();
    left < RESERVE_IDS_MIN
}

/// Returns the id allocator's key and a new value that is far above both `stored`, an old value of
/// the key, and the id `used`, so that no id is allocated twice.
///
/// # Errors
/// [`MetaError::Damaged`].
pub fn ids_above(stored: Option<&Bytes>, used: i64) -> Result<(String, Bytes), MetaError> {
    let stored = stored.map(|value| codec::decode::<NextId>(keys::NEXT_ID, value));
    let next = stored.transpose()?.map_or(FIRST_ID, |NextId(next)| next);
    let next = NextId(next.max(used).saturating_add(IDS_SKIPPED));
    Ok((
        keys::NEXT_ID.to_owned(),
        codec::encode(keys::NEXT_ID, &next)?,
    ))
}

impl Catalog {
    /// Allocates `count` consecutive ids and returns the first. Later calls through this catalog
    /// get larger ids. No id is allocated twice, in this process or another.
    ///
    /// # Errors
    /// `InvalidArgument` for more than 16 777 216 ids at once; any error of the store.
    pub async fn allocate_ids(&self, count: u32) -> Result<i64, Failure> {
        self.allocate_ids_from(0, count).await
    }

    /// Like [`Self::allocate_ids`], for generated primary keys. Avoids the keys that clients have
    /// supplied for this collection.
    ///
    /// # Errors
    /// `InvalidArgument` if no such keys are left; or as [`Self::allocate_ids`].
    pub async fn allocate_keys(&self, meta: &CollectionMeta, count: u32) -> Result<i64, Failure> {
        let used_up = || {
            Failure::invalid(format!(
                "no key can be generated for collection {}, because its rows may have those that are left ({HIGH_KEYS}): give each row its key",
                meta.name
            ))
        };
        let mut first = self.allocate_ids(count).await?;
        if let Some(given) = meta.high_keys()
            && first < given.end
            && given.start < first + i64::from(count)
        {
            if given.end > SKIP_MAX {
                return Err(used_up());
            }
            first = self.allocate_ids_from(given.end, count).await?;
        }
        if first + i64::from(count) <= GENERATED_KEYS_END {
            Ok(first)
        } else {
            Err(used_up())
        }
    }

    /// Like [`Self::allocate_ids`], with no id below `floor`. With several regions, the first id
    /// encodes the replication group that `choose` returns.
    ///
    /// # Errors
    /// As [`Self::allocate_ids`].
    pub async fn allocate_ids_in(
        &self,
        choose: impl FnOnce(&Topology) -> &Group,
        floor: i64,
        count: u32,
    ) -> Result<i64, Failure> {
        let group = self.snapshot().topology().map(|topology| {
            let group = choose(topology);
            (group.id_class(), group.first_id)
        });
        let Some((class, first_id)) = group else {
            return self.allocate_ids_from(floor, count).await;
        };
        let count = count.saturating_add(ID_CLASSES);
        let first = self.allocate_ids_from(floor.max(first_id), count).await?;
        Ok(first + (class - first).rem_euclid(ID_CLASSES.into()))
    }

    /// The first id that no process has taken.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn next_id(&self) -> Result<i64, Failure> {
        let read = self.read::<NextId>(keys::NEXT_ID).await?;
        Ok(read.map_or(FIRST_ID, |(NextId(next), _)| next))
    }

    /// Continues above all ids that the primary may have handed out before it knew of this site.
    /// `next_id` is the first that it had not allocated.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn skip_ids_of_primary(&self, next_id: i64) -> Result<(), Failure> {
        let floor = band_start(next_id.saturating_add(2 * BAND_IDS));
        self.allocate_ids_from(floor, 1).await.map(drop)
    }

    /// Forgets the ids that this process has taken and not handed out.
    pub fn discard_ids(&self) {
        self.ids.blocks.send_modify(VecDeque::clear);
    }

    /// Like [`Self::allocate_ids`], with no id below `floor`.
    pub(super) async fn allocate_ids_from(&self, floor: i64, count: u32) -> Result<i64, Failure> {
        if count > IDS_PER_CALL_MAX {
            return Err(Failure::invalid(format!(
                "{count} ids were requested at once, the maximum is {IDS_PER_CALL_MAX}"
            )));
        }
        let count = i64::from(count);
        let floor = floor.max(lowest_id(&self.snapshot()));
        if let Some(first) = self.ids.take(count, floor) {
            return Ok(first);
        }
        let _requesting = self.ids.outages.lock(&self.ids.requesting).await?;
        loop {
            if let Some(first) = self.ids.take(count, floor) {
                return Ok(first);
            }
            self.add_block(count.max(BLOCK_IDS), floor).await?;
        }
    }

    /// Prepares the ids of a cluster process. Returns a task that keeps enough of them in reserve
    /// for [`Self::allocate_ids`] to work through a long outage of the store.
    ///
    /// It first skips the ids that may have been handed out after a snapshot of the store was taken.
    /// Ids are not mirrored, so a restored snapshot that lacks only the last of them goes unnoticed,
    /// and a generated key that is used twice would replace a row. The number is random, because a
    /// snapshot can lack this step as well.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn keep_ids_in_reserve(self: Arc<Self>) -> Result<impl Future<Output = !>, Failure> {
        if self.next_id().await? > FIRST_ID {
            let count = IDS_SKIPPED_AT_START + rand::random::<u32>() % IDS_SKIPPED_AT_START;
            self.allocate_ids(count).await?;
        }
        Ok(async move { self.refill_reserve().await })
    }

    async fn refill_reserve(&self) -> ! {
        let mut blocks = self.ids.blocks.subscribe();
        loop {
            let snapshot = self.snapshot();
            let floor = lowest_id(&snapshot);
            let revision = snapshot.revision();
            drop(snapshot);
            self.ids.blocks.send_modify(|own| discard_below(own, floor));
            // This can't fail: `self` holds the sender.
            let running_low = async { drop(blocks.wait_for(is_low).await) };
            tokio::select! {
                () = running_low => {}
                Ok(_) = self.wait_for_newer(revision) => continue,
            }
            let requesting = self.ids.requesting.lock().await;
            let added = self.add_block(2 * RESERVE_IDS_MIN, floor).await;
            drop(requesting);
            if let Err(error) = added {
                tracing::warn!(
                    %error,
                    "the reserve of ids can't be filled up; writes that need ids fail once it is used up"
                );
                tokio::time::sleep(RESERVE_RETRY).await;
            }
        }
    }

    async fn add_block(&self, size: i64, floor: i64) -> Result<(), Failure> {
        let block = self.take_block(size, floor).await;
        let block = block.inspect_err(|failure| self.ids.outages.note(failure))?;
        let blocks = &self.ids.blocks;
        blocks.send_modify(|blocks| blocks.push_back(block));
        Ok(())
    }

    async fn take_block(&self, size: i64, floor: i64) -> Result<Range<i64>, Failure> {
        for _ in 0..ATTEMPTS_MAX {
            let read = self.read::<NextId>(keys::NEXT_ID).await?;
            let next = read.as_ref().map_or(FIRST_ID, |(NextId(next), _)| *next);
            let next = match self.snapshot().topology() {
                Some(topology) => in_stripe(next.max(floor), size, topology.me),
                None => next.max(floor),
            };
            let Some(end) = next.checked_add(size) else {
                return Err(Failure::new(Code::QuotaExceeded, "all ids are used up"));
            };
            let expected = read.as_ref().map(|(_, version)| version);
            let txn = Txn::new().expect_unchanged(keys::NEXT_ID, expected);
            let txn = put(txn, keys::NEXT_ID, &NextId(end))?;
            if let TxnOutcome::Done { .. } = self.store.txn(txn).await? {
                return Ok(next..end);
            }
        }
        Err(changed_too_often("the id allocator"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_counting_can_reach_need_a_floor() {
        let floor = |keys: &[i64]| floor_above_keys(keys.iter().copied());
        assert_eq!(floor(&[-1, FIRST_ID - 1, KEY_FLOOR_MAX, i64::MAX]), 0);
        assert_eq!(floor(&[FIRST_ID, i64::MAX]), BAND_IDS);
        assert_eq!(floor(&[BAND_IDS, 2_000]), 2 * BAND_IDS);
        assert_eq!(floor(&[KEY_FLOOR_MAX - 1]), KEY_FLOOR_MAX);
    }

    #[test]
    fn blocks_of_different_sites_never_overlap() {
        let size = 2 * RESERVE_IDS_MIN;
        let mut blocks = Vec::new();
        for site in (0..SITES_MAX).map(SiteId) {
            let mut next = FIRST_ID;
            for _ in 0..20 {
                let first = in_stripe(next, size, site);
                assert!(first >= next);
                next = first + size;
                blocks.push((first, next));
            }
        }
        blocks.sort_unstable();
        assert!(blocks.windows(2).all(|two| two[0].1 <= two[1].0));
    }
}
