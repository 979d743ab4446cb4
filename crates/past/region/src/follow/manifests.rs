//! Installs the primary's manifest pointers. Each waits until its objects are copied and the local
//! log has the records that it covers. Versions that are replaced while they wait are skipped.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use holdfast_meta::keys;
use holdfast_storage::{Manifest, Manifests, ObjectInfo};
use holdfast_types::{ChannelId, Code, CollectionId, Failure, ShardId};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{Follower, progress::Progress};
use crate::{Region, copy::Fetched};

/// Number of shards that are copied concurrently.
const SHARDS: usize = 16;
/// Pause after a failure.
const PAUSE: Duration = Duration::from_secs(1);
/// Interval between clean-ups of the announced manifests.
const TIDY_EVERY: Duration = Duration::from_secs(5);
/// The third progress report after a pointer is certain to be newer than that pointer. When the primary
/// sent the pointer, one report may have been ready, and the next one begun.
const REPORTS_UNTIL_FRESH: usize = 3;

/// The newest pointer of a shard at the primary.
#[derive(Clone)]
struct Pointer {
    manifest: ObjectInfo,
    value: Bytes,
    /// The pointer's position in the queue. Lower numbers go first.
    number: u64,
}

/// The pointers that are not installed yet.
#[derive(Default)]
pub(super) struct Pending {
    /// The pending pointer of each shard, and the counter for queue positions.
    pointers: Mutex<(BTreeMap<ShardId, Pointer>, u64)>,
    pub(super) changed: Notify,
    /// Held while keys are stored, so that no pointer is installed after its deletion.
    pub(super) storing: tokio::sync::Mutex<()>,
    /// Bytes that are known to be missing from the pending manifests' objects.
    pub(super) missing: AtomicU64,
}

impl Pending {
    pub(super) fn add(&self, shard: ShardId, manifest: ObjectInfo, value: Bytes) {
        let (pointers, next) = &mut *self.pointers.lock();
        *next += 1;
        let number = pointers.get(&shard).map_or(*next, |earlier| earlier.number);
        pointers.insert(
            shard,
            Pointer {
                manifest,
                value,
                number,
            },
        );
    }

    /// Keeps only the pending pointers whose keys satisfy `keep`.
    pub(super) fn retain(&self, keep: impl Fn(&str) -> bool) {
        let (pointers, _) = &mut *self.pointers.lock();
        pointers.retain(|shard, _| keep(&keys::manifest(*shard)));
    }

    pub(super) fn has(&self, collection: CollectionId) -> bool {
        !self.shards_of(collection).is_empty()
    }

    /// The keys and values of the pointers of a collection.
    pub(super) fn pointers_of(&self, collection: CollectionId) -> Vec<(String, Bytes)> {
        let (pointers, _) = &*self.pointers.lock();
        let own = pointers.iter().filter(|it| it.0.collection == collection);
        own.map(|(shard, it)| (keys::manifest(*shard), it.value.clone()))
            .collect()
    }

    pub(super) fn count(&self) -> u64 {
        self.pointers.lock().0.len() as u64
    }

    pub(super) fn shards_of(&self, collection: CollectionId) -> Vec<ShardId> {
        let [first, last] = [0, u32::MAX].map(|index| ShardId { collection, index });
        let (pointers, _) = &*self.pointers.lock();
        pointers
            .range(first..=last)
            .map(|(shard, _)| *shard)
            .collect()
    }

    /// Returns the pointer that has waited longest, skipping the shards in `running`.
    fn next(&self, running: &BTreeSet<ShardId>) -> Option<(ShardId, Pointer)> {
        let (pointers, _) = &*self.pointers.lock();
        let waiting = pointers
            .iter()
            .filter(|(shard, _)| !running.contains(shard));
        let (shard, pointer) = waiting.min_by_key(|(_, pointer)| pointer.number)?;
        Some((*shard, pointer.clone()))
    }

    /// Removes a shard's pointer from the queue if it equals `installed`, and otherwise moves it to
    /// the back.
    fn end_turn(&self, shard: ShardId, installed: Option<&Bytes>) {
        let (pointers, next) = &mut *self.pointers.lock();
        if let Some(mut pointer) = pointers
            .remove(&shard)
            .filter(|it| Some(&it.value) != installed)
        {
            *next += 1;
            pointer.number = *next;
            pointers.insert(shard, pointer);
        }
    }
}

impl Region {
    /// Tidies the announced manifests from time to time, and after each change of the topology, until
    /// the catalog stops.
    pub(crate) async fn tidy_manifests(&self) {
        let manifests = Manifests::new(Arc::clone(&self.meta), Arc::clone(&self.store));
        // A dropped collection has no pointers, and its past may need the manifest.
        let is_primary_of = |id: CollectionId| {
            let snapshot = self.catalog.snapshot();
            let meta = snapshot.collection(id);
            meta.is_some_and(|meta| snapshot.is_home_of(meta))
        };
        loop {
            let before = self.topology().ok();
            if let Err(error) = manifests.tidy_announced(&is_primary_of).await {
                tracing::debug!(%error, "the announced manifests can't be tidied yet");
            }
            let changed = self
                .catalog
                .wait_for_topology(|now| now != before.as_deref());
            tokio::select! {
                () = sleep(TIDY_EVERY), if before.is_some() => {}
                changed = changed => if changed.is_err() { return },
            }
        }
    }
}

impl Follower {
    pub(super) async fn install_manifests(self: &Arc<Self>) -> ! {
        let installing = async {
            let mut running = FuturesUnordered::new();
            let mut shards = BTreeSet::new();
            loop {
                while shards.len() < SHARDS
                    && let Some((shard, pointer)) = self.pending.next(&shards)
                {
                    shards.insert(shard);
                    running.push(self.take_turn(shard, pointer));
                }
                tokio::select! {
                    Some(shard) = running.next() => drop(shards.remove(&shard)),
                    () = self.pending.changed.notified() => {}
                }
            }
        };
        tokio::select! {
            never = installing => never,
            never = self.complete_collections() => never,
        }
    }

    async fn take_turn(self: &Arc<Self>, shard: ShardId, pointer: Pointer) -> ShardId {
        if let Err(failure) = self.install(shard, pointer).await {
            // The primary has replaced the manifest long ago, or dropped its collection.
            if failure.code != Code::SnapshotTooOld {
                tracing::warn!(%shard, error = %failure, "a manifest of the primary can't be copied; trying again");
            }
            sleep(PAUSE).await;
            self.pending.end_turn(shard, None);
        }
        shard
    }

    async fn install(self: &Arc<Self>, shard: ShardId, pointer: Pointer) -> Result<(), Failure> {
        let fetched = self.copier.fetch_manifest(&pointer.manifest).await?;
        self.copier
            .copy_objects(&fetched.manifest, &self.pending.missing)
            .await?;
        self.wait_for_records(&fetched.manifest).await;
        // Use a separate task, so that the manifest gets its pointer or is discarded even if this
        // site stops following meanwhile.
        let follower = Arc::clone(self);
        let storing =
            tokio::spawn(async move { follower.point_to(shard, fetched, pointer.value).await });
        storing
            .await
            .map_err(|stopped| Failure::internal(stopped.to_string()))?
    }

    /// Waits until the log here has all that a manifest covers. Otherwise a failover would use its
    /// positions again.
    ///
    /// A restore stores the definition last, so the manifest's channel may be unknown. The logs must
    /// then reach the ends that the primary read after it had stored the pointer. The manifest's
    /// timestamps don't tell when that is: after a wrong clock, idle channels stay behind them.
    async fn wait_for_records(&self, manifest: &Manifest) {
        let mut progress = self.progress.subscribe();
        for _ in 0..REPORTS_UNTIL_FRESH {
            let began = Instant::now();
            let has_records = |it: &Progress| match self.channel_of(manifest.shard) {
                Some(channel) => it.end(channel) >= manifest.last_lsn(),
                None => it.closed_at() > Some(began),
            };
            // This can't fail: `self` holds the sender.
            drop(progress.wait_for(has_records).await);
        }
    }

    fn channel_of(&self, shard: ShardId) -> Option<ChannelId> {
        let snapshot = self.region.catalog.snapshot();
        let meta = snapshot.collection_in_any_state(shard.collection)?;
        meta.shards.get(shard.index as usize).copied()
    }

    async fn point_to(
        &self,
        shard: ShardId,
        fetched: Fetched,
        value: Bytes,
    ) -> Result<(), Failure> {
        let _in_turn = self.pending.storing.lock().await;
        if !self.pending.shards_of(shard.collection).contains(&shard) {
            return Ok(());
        }
        let allows = |topology: &_, group: &_| self.is_allowed(topology, group);
        let storing = self
            .copier
            .store_manifest(shard, &fetched, value.clone(), &allows);
        storing.await?;
        tracing::debug!(%shard, version = %fetched.manifest.version, "a manifest of the primary is installed");
        self.pending.end_turn(shard, Some(&value));
        self.progress.send_modify(Progress::installed);
        Ok(())
    }
}
