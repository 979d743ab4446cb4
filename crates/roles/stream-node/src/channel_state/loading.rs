//! Builds a channel's state from the manifests, and opens the log at the checkpoint.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, atomic::AtomicU64},
};

use futures::{StreamExt, TryStreamExt, future, stream};
use holdfast_storage::manifests::BULK_READS;
use holdfast_types::{ChannelId, Code, Coded, Failure, Lsn, ShardId};
use holdfast_wal::{TailStream, WalError};
use parking_lot::RwLock;

use super::{ChangedShards, ChannelState, LogBytes, RecentRequests, StateAt, Upkeep};
use crate::{
    checkpoint::CheckpointPosition,
    damage::{Damage, Lost},
    node::Node,
    shard::Shard,
};

/// Maximum number of times that the log may be trimmed while the state is loaded.
const TRIMS_MAX: usize = 8;

/// The state at the checkpoint, and the log from there on.
pub(crate) struct Loaded {
    pub(crate) state_at: StateAt,
    pub(crate) entries: TailStream,
}

impl Loaded {
    /// Reads the manifests, and opens the log where they need it. `last` is the last record of the
    /// log, if it is known.
    ///
    /// # Errors
    /// A store is unavailable; or the log is damaged, or ends before the checkpoint.
    pub(crate) async fn load(
        id: ChannelId,
        node: &Arc<Node>,
        replay_after: CheckpointPosition,
        last: Option<Lsn>,
    ) -> Result<Self, Failure> {
        let mut from = replay_after.lsn.next();
        for _ in 0..TRIMS_MAX {
            // Read the manifests after it was found that the log begins at `from`: they cover what
            // was trimmed before.
            let state = ChannelState::from_manifests(id, node).await?;
            state.observe(replay_after.ts);
            if let Some(last) = last {
                state.check_log_end(last, replay_after.lsn)?;
            }
            match node.components.wal.tail(id, from).await {
                Ok(entries) => {
                    let position = Lsn(from.0 - 1);
                    let state_at = StateAt::upto(state, position);
                    return Ok(Self { state_at, entries });
                }
                Err(WalError::Trimmed { first }) => from = first,
                Err(error) => {
                    return Err(error.to_failure().within(format_args!("channel {id}")));
                }
            }
        }
        Err(Failure::new(
            Code::Unavailable,
            format!("the log of channel {id} is trimmed faster than it can be opened"),
        ))
    }
}

impl ChannelState {
    /// A state without shards.
    pub(super) fn empty(id: ChannelId, node: &Arc<Node>) -> Self {
        let catalog = node.components.catalog.snapshot();
        Self {
            id,
            node: Arc::clone(node),
            shards: RwLock::default(),
            damage: Damage::default(),
            changed: ChangedShards::default(),
            upkeep: parking_lot::Mutex::new(Upkeep::new(catalog)),
            log_bytes: Mutex::new(LogBytes::default()),
            requests: Mutex::new(RecentRequests::new(&node.components.budget)),
            receipts: parking_lot::Mutex::new(RecentRequests::with_receipts(
                &node.components.budget,
            )),
            last_ts: AtomicU64::new(0),
        }
    }

    /// The shards on this channel that have a manifest. Those whose manifest can't be read are
    /// recorded as damaged.
    async fn from_manifests(id: ChannelId, node: &Arc<Node>) -> Result<Arc<Self>, Failure> {
        let state = Self::empty(id, node);
        let catalog = node.components.catalog.snapshot();
        let mut placed: Vec<ShardId> = Vec::new();
        for meta in catalog.collections_with_hidden() {
            node.hlc.observe(meta.updated);
            let shards = meta.shard_ids().zip(&meta.shards);
            placed.extend(shards.filter(|&(_, &on)| on == id).map(|(shard, _)| shard));
        }
        let shards: HashMap<ShardId, Arc<Shard>> = stream::iter(placed)
            .map(|shard| state.shard_from_manifest(shard))
            .buffer_unordered(BULK_READS)
            .try_filter_map(|found| future::ok(found.map(|shard| (shard.id, Arc::new(shard)))))
            .try_collect()
            .await?;
        *state.shards.write() = shards;
        Ok(Arc::new(state))
    }

    async fn shard_from_manifest(&self, id: ShardId) -> Result<Option<Shard>, Failure> {
        let current = self.node.components.manifests.current_in_bulk(id).await;
        let current = match current.map_err(Failure::from) {
            // The manifest is lost or has to be put back. That is no reason to refuse all other
            // collections.
            Err(failure) if failure.code == Code::Corrupt => {
                self.damage.note(id, &failure, Lost::Manifest);
                return Ok(None);
            }
            current => current?,
        };
        Ok(current.map(|manifest| {
            self.observe(manifest.covers_ts);
            self.node.hlc.observe(manifest.created);
            let shard = Shard::flushed_in(&manifest, &self.changed);
            shard.learn_parked(&manifest);
            shard
        }))
    }

    /// Checks that the log reaches as far as what was flushed from it. A shorter log is not the one
    /// that was written: its positions would be used again, and a replay would mistake new records
    /// for flushed ones.
    ///
    /// # Errors
    /// The log ends at `last`, and a later record was flushed.
    fn check_log_end(&self, last: Lsn, replay_after: Lsn) -> Result<(), Failure> {
        let shards = self.shards.read();
        let beyond = shards
            .iter()
            .map(|(id, shard)| (shard.stored_upto(), Some(id)));
        let beyond = beyond.chain([(replay_after, None)]);
        let Some((flushed, shard)) = beyond.max().filter(|&(flushed, _)| flushed > last) else {
            return Ok(());
        };
        let whose = shard.map_or_else(|| "it".to_owned(), |shard| format!("shard {shard}"));
        Err(Failure::new(
            Code::Corrupt,
            format!(
                "the log of channel {} ends at record {last}, but {whose} was flushed up to record {flushed}: \
                 files of the log are missing, or from another time",
                self.id
            ),
        ))
    }
}
