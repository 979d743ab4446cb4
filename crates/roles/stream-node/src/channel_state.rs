//! A channel's log applied in memory: the same for its owner and its standby.
//!
//! The state depends only on the manifests and on the log up to some position. So it can be passed
//! from one role to the other: a standby takes over with it, and an owner that was replaced
//! continues with it as standby.
//!
//! | module      | what it knows                                        |
//! |-------------|------------------------------------------------------|
//! | `applying`  | how records are applied to the shards, in log order  |
//! | `imports`   | records whose rows are in the object store           |
//! | `loading`   | building the state from manifests and the checkpoint |
//! | `locking`   | shards whose keys go away and come back              |
//! | `log_bytes` | how much of the log lies after a position            |
//! | `requests`  | answers to recent requests                           |
//! | `upkeep`    | which shards need maintenance, and what it does      |

mod applying;
mod imports;
mod loading;
mod locking;
mod log_bytes;
mod requests;
mod upkeep;

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use holdfast_meta::CollectionMeta;
use holdfast_node_api::write::LoggedWrite;
use holdfast_types::{ChannelId, Code, CollectionId, Failure, Lsn, ShardId, Timestamp};
use holdfast_wal::TailStream;
use parking_lot::RwLock;

pub(crate) use self::{applying::RowKeys, loading::Loaded, upkeep::ChangedShards};
pub(crate) use self::{
    applying::{SMALL_WRITE_BYTES, row_keys},
    locking::{ShardRecords, Unlocker},
    log_bytes::LogBytes,
};
use self::{
    requests::{KeptReceipt, RecentRequests, RequestId},
    upkeep::Upkeep,
};
use crate::{damage::Damage, node::Node, shard::Shard};

/// The shards of one channel, after applying its log up to some position.
pub(crate) struct ChannelState {
    pub(crate) id: ChannelId,
    pub(crate) node: Arc<Node>,
    pub(crate) shards: RwLock<HashMap<ShardId, Arc<Shard>>>,
    pub(crate) damage: Damage,
    changed: ChangedShards,
    upkeep: parking_lot::Mutex<Upkeep>,
    log_bytes: Mutex<LogBytes>,
    requests: Mutex<RecentRequests>,
    /// Recent writes with an idempotency key, and their receipts.
    receipts: parking_lot::Mutex<RecentRequests<(Timestamp, KeptReceipt)>>,
    /// The highest timestamp in the log so far.
    last_ts: AtomicU64,
}

/// The state of a channel, and the last record that was applied to it.
pub(crate) struct StateAt {
    pub(crate) state: Arc<ChannelState>,
    pub(crate) position: Lsn,
    /// The log after `position`, if a reader is still open.
    pub(crate) tail: Option<TailStream>,
}

impl StateAt {
    /// State without an open reader of the log.
    pub(crate) fn upto(state: Arc<ChannelState>, position: Lsn) -> Self {
        Self {
            state,
            position,
            tail: None,
        }
    }
}

impl ChannelState {
    /// The highest timestamp in the log so far. A later writer of the log has seen it and continues
    /// above it.
    pub(crate) fn last_ts(&self) -> Timestamp {
        Timestamp(self.last_ts.load(Ordering::SeqCst))
    }

    /// Makes sure that every later timestamp is above this one.
    pub(crate) fn observe(&self, ts: Timestamp) {
        self.last_ts.fetch_max(ts.0, Ordering::SeqCst);
        self.node.hlc.observe(ts);
    }

    /// Records the position and the size of a log record.
    pub(crate) fn logged(&self, lsn: Lsn, bytes: u64) {
        self.log_bytes().add(lsn, bytes);
    }

    /// The timestamp of a request that is in the log already.
    pub(crate) fn answer(&self, request: RequestId) -> Option<Timestamp> {
        let answer = self.requests().answer(request);
        answer.or_else(|| Some(self.receipts.lock().answer(request)?.0))
    }

    /// The write with an idempotency key that is in the log under this id.
    pub(crate) async fn logged_write(
        &self,
        request: RequestId,
    ) -> Result<Option<LoggedWrite>, Failure> {
        let Some((ts, kept)) = self.receipts.lock().answer(request) else {
            return Ok(None);
        };
        let receipt = match kept {
            KeptReceipt::Plain(receipt) => receipt,
            KeptReceipt::Encrypted(it) => it.decrypt(&self.node.keys().key(it.key).await?)?,
        };
        Ok(Some(LoggedWrite { ts, receipt }))
    }

    /// The position up to which the log is not needed to recognise repeated requests.
    pub(crate) fn not_needed_for_retries(&self, applied: Lsn) -> Lsn {
        let now = self.node.components.clock.monotonic();
        let log = self.log_bytes();
        let of_proxies = self.requests().first_needed(now, &log);
        let of_clients = self.receipts.lock().first_needed(now, &log);
        let first = of_proxies.into_iter().chain(of_clients).min();
        first.map_or(applied, |first| Lsn(first.0 - 1))
    }

    /// See [`RecentRequests::release`].
    pub(crate) fn release_retries(&self, upto: Lsn) {
        self.requests().release(upto);
    }

    /// Like [`Self::release_retries`], for writes with an idempotency key.
    pub(crate) fn release_receipts(&self, upto: Lsn) {
        self.receipts.lock().release(upto);
    }

    fn requests(&self) -> std::sync::MutexGuard<'_, RecentRequests> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Bytes of the log from `lsn` on.
    pub(crate) fn log_since(&self, lsn: Lsn) -> u64 {
        self.log_bytes().since(lsn)
    }

    fn log_bytes(&self) -> std::sync::MutexGuard<'_, LogBytes> {
        self.log_bytes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The shard, if it was written to or flushed.
    pub(crate) fn shard(&self, id: ShardId) -> Option<Arc<Shard>> {
        self.shards.read().get(&id).cloned()
    }

    /// Returns a shard, creating it if the collection exists and has it on this channel.
    pub(crate) fn shard_of(
        &self,
        meta: &CollectionMeta,
        index: u32,
    ) -> Result<Arc<Shard>, Failure> {
        let id = ShardId {
            collection: meta.id,
            index,
        };
        if let Some(shard) = self.shard(id) {
            return Ok(shard);
        }
        if meta.shards.get(index as usize) != Some(&self.id) {
            return Err(Failure::new(
                Code::NotOwner,
                format!("shard {id} is not on channel {}", self.id),
            ));
        }
        Ok(self.shard_or_empty(id))
    }

    /// Returns a shard, creating an empty one if needed. The caller has checked that it belongs on
    /// this channel.
    pub(crate) fn shard_or_empty(&self, id: ShardId) -> Arc<Shard> {
        let mut shards = self.shards.write();
        let shard = shards
            .entry(id)
            .or_insert_with(|| Arc::new(Shard::empty(id, &self.changed)));
        Arc::clone(shard)
    }

    /// Forgets a collection that was dropped.
    pub(crate) fn forget_collection(&self, collection: CollectionId) {
        let mut shards = self.shards.write();
        for (id, _) in shards.extract_if(|id, _| id.collection == collection) {
            self.changed.add(id);
        }
        drop(shards);
        self.damage.retain(|other| other != collection);
    }
}

#[cfg(test)]
mod tests;
