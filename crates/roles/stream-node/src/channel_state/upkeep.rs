//! Tracks which shards need maintenance. The cost depends on what changed, so idle shards cost
//! nothing.
//!
//! A shard reports each change to [`ChangedShards`]. The next round of maintenance looks at it, and
//! records what has to happen later: its position in the log, and whether something lingers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use holdfast_meta::CatalogSnapshot;
use holdfast_runtime::MemoryKind;
use holdfast_types::{Failure, Lsn, ShardId};
use parking_lot::{Mutex, MutexGuard};

use super::ChannelState;
use crate::{Options, shard::Shard};

/// A shard is flushed early when dead rows take this much memory, and three quarters of what its
/// new rows take.
const DEAD_BYTES_MAX: u64 = 32 << 20;

/// The shards that changed since they were last checked.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangedShards(Arc<Mutex<BTreeSet<ShardId>>>);

impl ChangedShards {
    pub(crate) fn add(&self, shard: ShardId) {
        self.0.lock().insert(shard);
    }

    fn take(&self) -> BTreeSet<ShardId> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// What the shards of a channel need, as of the last check of each.
pub(super) struct Upkeep {
    /// The last catalog snapshot whose changes were processed.
    catalog: Arc<CatalogSnapshot>,
    /// The first record that is not flushed, of each shard that has one.
    unflushed: BTreeMap<ShardId, Lsn>,
    /// The entries of `unflushed`, in log order.
    by_position: BTreeSet<(Lsn, ShardId)>,
    /// Shards whose new rows take enough memory for a flush to be due.
    full: BTreeSet<ShardId>,
    /// Shards whose new rows take enough memory for an early flush.
    large: BTreeSet<ShardId>,
    /// Shards that keep rows, or records of the log, for a limited time.
    lingering: BTreeSet<ShardId>,
    /// Shards that wait for their keys.
    locked: BTreeSet<ShardId>,
    /// Shards that may have rows of dropped partitions.
    partitions_changed: BTreeSet<ShardId>,
}

impl Upkeep {
    pub(super) fn new(catalog: Arc<CatalogSnapshot>) -> Self {
        Self {
            catalog,
            unflushed: BTreeMap::new(),
            by_position: BTreeSet::new(),
            full: BTreeSet::new(),
            large: BTreeSet::new(),
            lingering: BTreeSet::new(),
            locked: BTreeSet::new(),
            partitions_changed: BTreeSet::new(),
        }
    }

    /// Records what a shard needs; `None` if it does not exist any more.
    fn note(&mut self, id: ShardId, shard: Option<&Shard>, options: &Options) {
        let first = shard.and_then(Shard::first_in_log);
        let before = match first {
            Some(lsn) => self.unflushed.insert(id, lsn),
            None => self.unflushed.remove(&id),
        };
        if let Some(lsn) = before {
            self.by_position.remove(&(lsn, id));
        }
        if let Some(lsn) = first {
            self.by_position.insert((lsn, id));
        }
        let bytes = shard.map_or(0, Shard::unflushed_bytes);
        let is_full = bytes >= options.segment_bytes_max
            || shard.is_some_and(Shard::can_flush_parked)
            || shard.map_or(0, Shard::dead_bytes) >= DEAD_BYTES_MAX.max(bytes / 4 * 3);
        for (set, belongs) in [
            (&mut self.full, is_full),
            (&mut self.large, bytes >= options.early_flush_bytes),
            (&mut self.lingering, shard.is_some_and(Shard::lingers)),
            (&mut self.locked, shard.is_some_and(Shard::is_locked)),
            (&mut self.partitions_changed, shard.is_some()),
        ] {
            if belongs {
                set.insert(id);
            } else {
                set.remove(&id);
            }
        }
    }
}

impl ChannelState {
    /// What the shards need now. Looks at those that changed, and forgets those whose collection
    /// was dropped.
    fn upkeep(&self) -> MutexGuard<'_, Upkeep> {
        let mut upkeep = self.upkeep.lock();
        // Take the changes before reading the catalog. Otherwise a collection that is created and
        // dropped in between would never be checked again, and would hold the log back forever.
        let mut changed = self.changed.take();
        let catalog = self.node.components.catalog.snapshot();
        if catalog.revision() != upkeep.catalog.revision() {
            for collection in catalog.changed_since(&upkeep.catalog) {
                let metas = [&catalog, &upkeep.catalog].map(|c| c.collection(collection));
                changed.extend(
                    metas
                        .into_iter()
                        .flatten()
                        .flat_map(|meta| meta.shard_ids()),
                );
            }
            upkeep.catalog = catalog;
        }
        if !changed.is_empty() {
            self.forget_dropped_collections(&changed);
        }
        for id in changed {
            let shard = self.shard(id);
            upkeep.note(id, shard.as_deref(), &self.node.options);
        }
        upkeep
    }

    /// Forgets the `changed` shards whose collection was dropped. A shard that was dropped during a
    /// write is never flushed, and would hold the log back forever.
    fn forget_dropped_collections(&self, changed: &BTreeSet<ShardId>) {
        let mut shards = self.shards.write();
        // Take the snapshot while the lock keeps new shards out. An older one may lack a new
        // collection, whose shard has acknowledged rows.
        let catalog = self.node.components.catalog.snapshot();
        for id in changed {
            if catalog.collection(id.collection).is_none() {
                shards.remove(id);
            }
        }
        drop(shards);
        self.damage
            .retain(|collection| catalog.collection(collection).is_some());
    }

    /// Drops collections that no longer exist, and segments whose linger time is over. `applied` is
    /// the position up to which the log is applied. Returns the position up to which no shard needs
    /// the log.
    pub(crate) fn run_maintenance(&self, applied: Lsn) -> Lsn {
        self.lock_revoked();
        let node = &self.node;
        let now = node.components.clock.monotonic();
        let linger = node.options.linger;
        let wall_ms = node.components.clock.unix_ms();
        crate::metrics::timestamp_lead(node.hlc.last().unix_ms().saturating_sub(wall_ms));
        // When memory is short, segments that linger only for older reads go first.
        let budget = &node.components.budget;
        let used = budget.used(MemoryKind::Growing);
        let room = budget.available(MemoryKind::Growing);
        let is_short = used > room / 2;
        let linger = if is_short {
            linger.min(Duration::from_secs(1))
        } else {
            linger
        };
        let mut upkeep = self.upkeep();
        let first = upkeep.by_position.first();
        let mut upto = first.map_or(applied, |(lsn, _)| applied.min(Lsn(lsn.0 - 1)));
        upkeep.lingering.retain(|id| {
            let Some(shard) = self.shard(*id) else {
                return false;
            };
            let is_spare = || !shard.was_needed(now, linger) && node.store_probe.is_reachable();
            if shard.has_expired(now, linger) && (is_short || is_spare()) {
                shard.drop_expired(now, linger);
            }
            upto = upto.min(shard.trimmable(applied, now, linger));
            shard.lingers()
        });
        drop(upkeep);
        let upto = upto.min(self.not_needed_for_retries(applied));
        self.log_bytes().forget_before(upto);
        upto
    }

    /// Forgets the new rows of dropped partitions. An owner is told when a partition is dropped; a
    /// standby checks regularly, and before it takes over.
    ///
    /// # Errors
    /// A bug: a segment without keys.
    pub(crate) fn forget_dropped_partitions(&self) -> Result<(), Failure> {
        let changed = std::mem::take(&mut self.upkeep().partitions_changed);
        let catalog = self.node.components.catalog.snapshot();
        for shard in changed.into_iter().filter_map(|id| self.shard(id)) {
            let Some(meta) = catalog.collection(shard.id.collection) else {
                continue;
            };
            for partition in shard.partitions() {
                if meta.partition_by_id(partition).is_none() {
                    shard.drop_partition(partition)?;
                }
            }
        }
        Ok(())
    }

    /// The first record that a restart would have to replay. Every record that was applied before
    /// the call is taken into account.
    pub(crate) fn first_unflushed(&self) -> Option<Lsn> {
        self.upkeep().by_position.first().map(|(lsn, _)| *lsn)
    }

    /// The shards that are too large, or keep too much of the log.
    pub(crate) fn due_for_flush(&self) -> BTreeSet<ShardId> {
        let upkeep = self.upkeep();
        let most = self.node.options.replay_bytes_max;
        let by_position = upkeep.by_position.iter();
        let keep_log = by_position.take_while(|(first, _)| self.log_since(*first) >= most);
        let keep_log = keep_log.map(|(_, id)| *id);
        upkeep.full.iter().copied().chain(keep_log).collect()
    }

    /// The shards whose new rows take enough memory for an early flush.
    pub(crate) fn large(&self) -> BTreeSet<ShardId> {
        self.upkeep().large.clone()
    }

    /// The shards that are locked.
    pub(crate) fn locked(&self) -> Vec<Arc<Shard>> {
        let upkeep = self.upkeep();
        upkeep
            .locked
            .iter()
            .filter_map(|id| self.shard(*id))
            .collect()
    }

    /// The shards that may have rows or keys in memory. The list may have duplicates.
    pub(super) fn in_memory(&self) -> Vec<Arc<Shard>> {
        let upkeep = self.upkeep();
        let ids = upkeep
            .unflushed
            .keys()
            .chain(&upkeep.lingering)
            .chain(&upkeep.full);
        ids.filter_map(|id| self.shard(*id)).collect()
    }

    /// The shards with a record at or before `lsn` that is not flushed.
    pub(crate) fn unflushed_upto(&self, lsn: Lsn) -> Vec<ShardId> {
        let upkeep = self.upkeep();
        let by_position = upkeep.by_position.iter();
        let early = by_position.take_while(|(first, _)| *first <= lsn);
        early.map(|(_, id)| *id).collect()
    }

    /// The shard whose new rows take the most memory. Looks at all that have any.
    pub(crate) fn largest_unflushed(&self) -> Option<ShardId> {
        let upkeep = self.upkeep();
        let shards = upkeep.unflushed.keys().filter_map(|id| self.shard(*id));
        let sizes = shards.map(|shard| (shard.unflushed_bytes(), shard.id));
        let largest = sizes.filter(|(bytes, _)| *bytes > 0).max();
        largest.map(|(_, id)| id)
    }
}

#[cfg(test)]
mod tests;
