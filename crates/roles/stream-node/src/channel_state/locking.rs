//! Locks and unlocks shards as their encryption keys become unavailable and return.
//!
//! A shard is locked when its database is, or when one of its records can't be decrypted. It is
//! unlocked by replaying its records into a copy, so the other shards of the channel go on meanwhile.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::StreamExt;
use holdfast_history::{Change, parked_records};
use holdfast_meta::CatalogSnapshot;
use holdfast_types::{Code, Coded, Failure, Lsn, ShardId};
use holdfast_wal::{Record, TailStream, WalEntry, WalError, record::EncryptedRecord};
use tokio::time::{Instant, timeout};

use super::{ChannelState, KeptReceipt};
use crate::{flush, shard::Shard};

/// A batch, and so an object of parked records, ends with the record that reaches this size.
const BATCH_BYTES: usize = 16 << 20;
/// How long the log may take for a record that is known to exist.
const LOG_WAIT_MAX: Duration = Duration::from_secs(20);
/// Pause after a shard could not be replayed.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Unlocks the shards whose keys are available.
#[derive(Default)]
pub(crate) struct Unlocker {
    /// When each shard that has failed is tried again.
    retries: BTreeMap<ShardId, Instant>,
}

impl Unlocker {
    /// Tries once to unlock the shards of `state`, whose log is applied up to `applied`. Cancel
    /// safe.
    pub(crate) async fn run(&mut self, state: &ChannelState, applied: Lsn) {
        self.retries.retain(|_, at| *at > Instant::now());
        for shard in state.locked() {
            let has_key = state.node.keys().check(shard.id.collection).is_ok();
            if !has_key || self.retries.contains_key(&shard.id) {
                continue;
            }
            if let Err(failure) = Box::pin(state.unlock(&shard, applied)).await {
                tracing::warn!(
                    shard = %shard.id, error = %failure, again_in = ?RETRY_PAUSE,
                    "the records of a locked shard could not be replayed"
                );
                shard.lock(failure);
                self.retries.insert(shard.id, Instant::now() + RETRY_PAUSE);
            }
        }
    }
}

impl ChannelState {
    /// Gives up the memory of all shards whose database is locked.
    pub(super) fn lock_revoked(&self) {
        if !self.node.keys().locked().borrow().is_empty() {
            for shard in self.in_memory() {
                self.lock_if_revoked(&shard);
            }
        }
    }

    pub(crate) fn lock_if_revoked(&self, shard: &Shard) {
        if !shard.is_locked()
            && let Err(locked) = self.node.keys().check(shard.id.collection)
        {
            shard.lock(locked.to_failure());
        }
    }

    /// Notes a record that can't be decrypted, and locks the shards that need it.
    pub(super) fn skip(
        &self,
        catalog: &CatalogSnapshot,
        lsn: Lsn,
        record: &EncryptedRecord,
        why: &Failure,
    ) -> Result<(), Failure> {
        let ts = record.ts();
        let now = self.node.components.clock.monotonic();
        match (record.request(), record.receipt()) {
            (Some(request), Some(receipt)) => {
                let receipt = KeptReceipt::Encrypted(Box::new(receipt));
                self.receipts.lock().note(request, lsn, (ts, receipt), now);
            }
            (Some(request), None) => self.requests().note(request, lsn, ts, now),
            (None, _) => {}
        }
        if let Some(meta) = catalog.collection(record.collection()) {
            for id in record.shards().filter(|id| !self.damage.has(*id)) {
                self.shard_of(meta, id.index)?.skip(lsn, ts, why);
            }
        }
        Ok(())
    }

    /// Replays the parked and the skipped records of a shard. If it is busy or changes meanwhile, it
    /// stays locked until the next call.
    async fn unlock(&self, shard: &Shard, applied: Lsn) -> Result<(), Failure> {
        let Ok(_no_flush_meanwhile) = shard.flushing.try_lock() else {
            return Ok(());
        };
        let id = shard.id;
        let last = shard.last_lsn();
        let components = &self.node.components;
        // A manifest is ahead of this node, whose log would bring the same records again.
        if last > applied {
            return Ok(());
        }
        // Open the log before reading the manifest, so that the manifest covers whatever was
        // trimmed.
        let mut logged = ShardRecords::open(self, shard, last).await?;
        let manifest = components.manifests.current(id).await?;
        let copy = Arc::new(Self::empty(self.id, &self.node));
        let mut stored = Lsn(0);
        if let Some(manifest) = &manifest {
            let manifests = &components.manifests;
            let clock = &*components.clock;
            flush::learn(manifests, shard, manifest.version, clock).await?;
            let flushed = Arc::new(Shard::flushed_in(manifest, &copy.changed));
            copy.shards.write().insert(id, flushed);
            for entry in &manifest.parked {
                let parked = parked_records(&components.store, entry).await?;
                copy.replay_for(Some(id.index), parked).await?;
            }
            stored = manifest.last_lsn();
        }
        let replayed = copy.shard_or_empty(id);
        while !logged.is_done() {
            let mut batch = logged.next_batch().await?;
            batch.retain(|entry| entry.lsn > stored);
            copy.replay_for(Some(id.index), batch).await?;
        }
        copy.damage.of(id.collection).map_or(Ok(()), Err)?;
        replayed.check_unlocked()?;
        if shard.unlock(&replayed, last) {
            tracing::info!(shard = %id, upto = %last, "the shard is unlocked");
        }
        Ok(())
    }
}

/// The records of one shard that only the log has. Reading them needs no key.
pub(crate) struct ShardRecords {
    shard: ShardId,
    /// The log reader, or `None` after the last record.
    entries: Option<TailStream>,
    last: Lsn,
}

impl ShardRecords {
    /// Opens the shard's records up to `last`, which must be applied already.
    pub(crate) async fn open(
        state: &ChannelState,
        shard: &Shard,
        last: Lsn,
    ) -> Result<Self, Failure> {
        let mut from = shard.first_in_log();
        let mut entries = None;
        while let Some(next) = from.take().filter(|next| *next <= last) {
            match state.node.components.wal.tail(state.id, next).await {
                // The log is trimmed only as far as manifests have the shard's records.
                Err(WalError::Trimmed { first }) if first > next => from = Some(first),
                opened => entries = Some(opened?),
            }
        }
        Ok(Self {
            shard: shard.id,
            entries,
            last,
        })
    }

    pub(crate) fn is_done(&self) -> bool {
        self.entries.is_none()
    }

    /// The next records. Only the last batch may be empty.
    pub(crate) async fn next_batch(&mut self) -> Result<Vec<WalEntry>, Failure> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(entries) = &mut self.entries
        {
            let Ok(Some(entry)) = timeout(LOG_WAIT_MAX, entries.next()).await else {
                let problem = format!(
                    "the log does not deliver the records of shard {}",
                    self.shard
                );
                return Err(Failure::new(Code::Unavailable, problem));
            };
            let mut entry = entry?;
            if entry.lsn >= self.last {
                self.entries = None;
            }
            if !entry.is_lost() && concerns(&entry, self.shard)? {
                // Copy the payload, so that it does not keep the neighbouring records in memory.
                entry.payload = entry.payload.to_vec().into();
                bytes += entry.payload.len();
                batch.push(entry);
            }
            tokio::task::consume_budget().await;
        }
        Ok(batch)
    }
}

fn concerns(entry: &WalEntry, shard: ShardId) -> Result<bool, Failure> {
    if let Some(record) = EncryptedRecord::parse(&entry.payload)? {
        return Ok(record.shards().any(|id| id == shard));
    }
    let record = Record::decode(entry.payload.clone())?;
    let change = Change::of(&record);
    let truncates = change.truncates && change.collection == shard.collection;
    Ok(truncates || change.parts.iter().any(|part| part.shard == shard))
}
