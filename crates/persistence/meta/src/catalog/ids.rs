//! Allocates ids that are unique in the cluster, in blocks.
//!
//! Rows need ids too, for generated keys and for segments. So a process whose store can be down keeps
//! a reserve, and its writes go on meanwhile.

use std::{collections::VecDeque, convert::Infallible, ops::Range, time::Duration};

use bytes::Bytes;
use holdfast_types::{Code, Failure};
use tokio::sync::{Mutex, watch};

use super::{ATTEMPTS_MAX, Catalog, changed_too_often, outages::Outages, put};
use crate::{
    MetaError, Txn, TxnOutcome,
    codec::{self, NextId},
    keys,
};

/// The first id that is allocated. Lower ones are reserved for fixed objects, such as the default
/// database.
const FIRST_ID: i64 = 1_000;
/// Ids taken from the store at once, with one durable write. The rest of a block is lost when the
/// process ends.
const BLOCK_IDS: i64 = 10_000;
/// Maximum ids per call.
const IDS_PER_CALL_MAX: u32 = 1 << 24;

/// A reserve is filled up when it has fewer ids than this, by twice as many.
const RESERVE_IDS_MIN: i64 = 50_000_000;
/// Pause before another attempt to fill it up.
const RESERVE_RETRY: Duration = Duration::from_secs(1);

/// Who makes metadata again continues this far above the last known id, because later ones may have
/// been handed out. That is ten thousand reserves, more than a cluster takes between two copies of
/// its definitions.
const IDS_SKIPPED: i64 = 1_000_000_000_000;

/// Ids that this process may hand out.
#[derive(Default)]
pub(super) struct Ids {
    /// In rising order. Receivers are woken when too few are left for a reserve.
    blocks: watch::Sender<VecDeque<Range<i64>>>,
    /// Held while a block is taken from the store. Calls that find enough ids do not wait for it.
    requesting: Mutex<()>,
    outages: Outages,
}

impl Ids {
    /// The first of `count` consecutive ids, if a block has so many.
    fn take(&self, count: i64) -> Option<i64> {
        let mut first = None;
        self.blocks.send_if_modified(|blocks| {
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

fn is_low(blocks: &VecDeque<Range<i64>>) -> bool {
    let left: i64 = blocks.iter().map(|block| block.end - block.start).sum();
    left < RESERVE_IDS_MIN
}

/// The key of the allocator, and a value with which no id is allocated again: neither one below
/// `stored`, an old value of the key, nor `used`.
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
        if count > IDS_PER_CALL_MAX {
            return Err(Failure::invalid(format!(
                "{count} ids were requested at once, the maximum is {IDS_PER_CALL_MAX}"
            )));
        }
        let count = i64::from(count);
        if let Some(first) = self.ids.take(count) {
            return Ok(first);
        }
        let _requesting = self.ids.outages.lock(&self.ids.requesting).await?;
        loop {
            if let Some(first) = self.ids.take(count) {
                return Ok(first);
            }
            self.add_block(count.max(BLOCK_IDS)).await?;
        }
    }

    /// Keeps enough ids at hand that [`Self::allocate_ids`] works through a long outage of the
    /// store. Never returns.
    pub async fn keep_ids_in_reserve(&self) -> Infallible {
        let mut blocks = self.ids.blocks.subscribe();
        loop {
            // This can't fail: `self` holds the sender.
            drop(blocks.wait_for(is_low).await);
            let requesting = self.ids.requesting.lock().await;
            let added = self.add_block(2 * RESERVE_IDS_MIN).await;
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

    async fn add_block(&self, size: i64) -> Result<(), Failure> {
        let block = self.take_block(size).await;
        let block = block.inspect_err(|failure| self.ids.outages.note(failure))?;
        let blocks = &self.ids.blocks;
        blocks.send_modify(|blocks| blocks.push_back(block));
        Ok(())
    }

    async fn take_block(&self, size: i64) -> Result<Range<i64>, Failure> {
        for _ in 0..ATTEMPTS_MAX {
            let read = self.read::<NextId>(keys::NEXT_ID).await?;
            let next = read.as_ref().map_or(FIRST_ID, |(NextId(next), _)| *next);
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
