//! Loading in advance: a shard opens its assigned segments in the background, if they fit into the
//! cache. Reads do not wait for that. They open what they lack by ranges.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

use holdfast_meta::CollectionMeta;
use holdfast_node_api::query_node::LoadProgress;
use holdfast_runtime::Backoff;
use holdfast_storage::SegmentEntry;
use holdfast_types::{Code, Failure, FieldId, SegmentId};
use metrics::gauge;

use crate::{
    loader::{AT_ONCE, cached_bytes},
    node::Node,
    opening::Purpose,
    policy::Policy,
    room::Share,
    shard::ServedShard,
    versions::RETRY_MIN,
    view::{Extent, View},
};

/// What a shard loads in advance, and how that goes.
#[derive(Default)]
pub(crate) struct WarmUp {
    claim: Option<Share>,
    /// Set while the segments do not fit into the cache.
    overflow: Option<Overflow>,
    /// Fields that `Prewarm` asked for, and until when, in Unix milliseconds.
    prewarmed: BTreeMap<FieldId, u64>,
    /// Whether the load still waits for its segments.
    pub(crate) is_pending: bool,
    /// Why the last attempt failed.
    pub(crate) failure: Option<Failure>,
    /// How many attempts have failed in a row.
    failures: u32,
    is_running: bool,
    /// Whether something changed while the warm-up was running.
    is_due: bool,
}

impl WarmUp {
    /// The failure, if it makes the load fail. A shard that was loaded is not affected by an outage.
    pub(crate) fn load_failure(&self) -> Option<&Failure> {
        let failure = self.failure.as_ref();
        failure.filter(|failure| self.is_pending || failure.code == Code::Corrupt)
    }

    /// Gives up the shard's part of the cache, and forgets why it could not be loaded.
    pub(crate) fn release(&mut self) {
        self.claim = None;
        self.overflow = None;
        self.failure = None;
    }

    pub(crate) fn is_prewarmed(&self) -> bool {
        !self.prewarmed.is_empty()
    }
}

/// Why a shard loads on demand although it should load in advance.
struct Overflow(String);

impl Overflow {
    fn new(why: String) -> Self {
        gauge!("holdfast_query_node_shards_beyond_cache").increment(1);
        Self(why)
    }
}

impl Drop for Overflow {
    fn drop(&mut self) {
        gauge!("holdfast_query_node_shards_beyond_cache").decrement(1);
    }
}

/// The segments of a view that are to be open in advance.
pub(crate) struct Wanted<'v> {
    pub(crate) policy: Policy,
    pub(crate) entries: Vec<&'v SegmentEntry>,
}

impl<'v> Wanted<'v> {
    /// The wanted segments that are not open, or lack wanted fields or indexes.
    pub(crate) fn missing(&self, shard: &ServedShard, view: &View) -> Vec<&'v SegmentEntry> {
        let open = shard.open();
        let is_missing = |entry: &&SegmentEntry| {
            let open = open.get(&entry.id);
            !open.is_some_and(|open| open.serves(entry, view, &self.policy.extent))
        };
        self.entries.iter().copied().filter(is_missing).collect()
    }

    pub(crate) fn progress(&self, shard: &ServedShard, view: &View) -> LoadProgress {
        LoadProgress {
            loaded: self.entries.len() - self.missing(shard, view).len(),
            total: self.entries.len(),
        }
    }
}

impl Node {
    /// What a shard loads in advance, by its last [claim](Self::claim_room).
    pub(crate) fn wanted<'v>(
        &self,
        shard: &ServedShard,
        view: &'v View,
        meta: &CollectionMeta,
    ) -> Option<Wanted<'v>> {
        let fits = shard.warm_up.lock().overflow.is_none();
        self.asked_for(shard, view, meta).filter(|_| fits)
    }

    /// What a shard would load in advance if the cache had no limit.
    fn asked_for<'v>(
        &self,
        shard: &ServedShard,
        view: &'v View,
        meta: &CollectionMeta,
    ) -> Option<Wanted<'v>> {
        let now_ms = self.components.clock.unix_ms();
        let prewarmed: BTreeSet<FieldId> = {
            let prewarmed = &mut shard.warm_up.lock().prewarmed;
            prewarmed.retain(|_, until_ms| *until_ms > now_ms);
            prewarmed.keys().copied().collect()
        };
        let mut policy = Policy::of(meta, self.options.warmup, &prewarmed)?;
        if !self.loader.reads_by_ranges() {
            policy.extent = Extent::Whole;
        }
        let assignment = self.assignment(meta);
        let is_assigned = assignment.predicate();
        let load = meta.load.as_ref();
        let is_loaded = |entry: &SegmentEntry| load.is_none_or(|l| l.serves(entry.partition));
        let entries = view.entries().iter().filter(|it| it.retired_at.is_none());
        let entries = entries.filter(|entry| is_loaded(entry) && is_assigned(entry.id));
        Some(Wanted {
            policy,
            entries: entries.collect(),
        })
    }

    /// Claims room for what a view loads in advance, and protects those segments from being closed.
    /// `None` if it loads on demand.
    pub(crate) fn claim_room<'v>(
        &self,
        shard: &ServedShard,
        view: &'v View,
        meta: &CollectionMeta,
    ) -> Option<Wanted<'v>> {
        let wanted = self.asked_for(shard, view, meta);
        let bytes: u64 = wanted.as_ref().map_or(0, |wanted| {
            let entries = wanted.entries.iter();
            let sizes = entries.map(|entry| cached_bytes(entry, meta, &wanted.policy.extent));
            sizes.sum()
        });
        let mut state = shard.warm_up.lock();
        state.claim = self.room.claim(state.claim.take(), bytes);
        let fits = state.claim.is_some();
        if fits && state.overflow.take().is_some() {
            tracing::info!(collection = meta.name, shard = %shard.id, "the shard fits into the local cache again");
        } else if !fits && state.overflow.is_none() {
            let why = format!(
                "shard {} of collection {} needs {bytes} bytes in the local cache, which has room for \
                 {} more: its segments are loaded on demand, and reads need the bucket. To load them \
                 in advance, raise store.cache_bytes_max or add query-nodes",
                shard.id,
                meta.name,
                self.room.unclaimed()
            );
            tracing::warn!("{why}");
            state.overflow = Some(Overflow::new(why));
        }
        // Check again later if cache space may become free, or a prewarm will expire.
        let is_provisional = !fits || state.is_prewarmed();
        drop(state);
        if is_provisional {
            shard.check_at(self.components.clock.monotonic() + self.options.retry_max);
        }
        let wanted = wanted.filter(|_| fits);
        let warm = wanted.as_ref().map(|wanted| {
            let ids: HashSet<SegmentId> = wanted.entries.iter().map(|entry| entry.id).collect();
            (ids, wanted.policy.extent.clone())
        });
        shard.keep_open(warm);
        wanted
    }

    /// Starts to open what the newest version lacks. After a failure, maintenance does so again.
    pub(crate) fn start_warm_up(self: &Arc<Self>, shard: &Arc<ServedShard>) {
        let mut state = shard.warm_up.lock();
        state.is_due = true;
        if std::mem::replace(&mut state.is_running, true) {
            return;
        }
        drop(state);
        let node = Arc::clone(self);
        let shard = Arc::clone(shard);
        self.shutdown.spawn(async move {
            tokio::select! {
                () = shard.released.cancelled() => {}
                () = node.shutdown.triggered() => {}
                () = node.warm_up_while_due(&shard) => {}
            }
        });
    }

    async fn warm_up_while_due(self: &Arc<Self>, shard: &Arc<ServedShard>) {
        let _turn = self.warming.acquire().await;
        loop {
            {
                let mut state = shard.warm_up.lock();
                state.is_running = std::mem::take(&mut state.is_due);
                if !state.is_running {
                    return;
                }
            }
            // A shard that is being reloaded restarts the warm-up itself.
            let Some(view) = shard.newest().filter(|_| shard.applied.has_caught_up()) else {
                continue;
            };
            let outcome = self.warm_up(shard, view).await;
            let mut state = shard.warm_up.lock();
            match outcome {
                Ok(true) => {
                    state.is_pending = false;
                    state.failure = None;
                    state.failures = 0;
                }
                Ok(false) => state.is_due = true,
                Err(failure) => {
                    // After a conflict the shard is being loaded again.
                    state.failure = Some(failure).filter(|f| f.code != Code::Conflict);
                    let pause =
                        Backoff::new(RETRY_MIN, self.options.retry_max).pause_after(state.failures);
                    state.failures = state.failures.saturating_add(1);
                    drop(state);
                    shard.check_at(self.components.clock.monotonic() + pause);
                }
            }
        }
    }

    /// Opens the segments that are missing. Returns false if another version came first.
    async fn warm_up(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        view: Arc<View>,
    ) -> Result<bool, Failure> {
        let meta = self.meta(shard.id.collection)?;
        let wanted = self.claim_room(shard, &view, &meta);
        // Segments may have been opened for an older version while this one was prepared.
        self.update_whole(shard, &view, &meta).await?;
        let Some(wanted) = wanted else {
            return Ok(true);
        };
        let missing = wanted.missing(shard, &view);
        let extent = &wanted.policy.extent;
        for entries in missing.chunks(AT_ONCE) {
            self.open_all(shard, &view, &meta, entries, extent, Purpose::WarmUp)
                .await?;
            // A newer version may have replaced the remaining ones.
            if shard.newest().is_none_or(|v| !Arc::ptr_eq(&v, &view)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Loads fields of a shard with their indexes, and keeps them until `until_ms`. Returns the
    /// progress.
    ///
    /// # Errors
    /// The fields do not fit into the cache, or a segment could not be opened.
    pub(crate) fn prewarm(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        meta: &CollectionMeta,
        fields: &[FieldId],
        until_ms: u64,
    ) -> Result<LoadProgress, Failure> {
        let mut state = shard.warm_up.lock();
        let before = state.prewarmed.clone();
        for field in &meta.schema.fields {
            if fields.is_empty() || fields.contains(&field.id) {
                let until = state.prewarmed.entry(field.id).or_default();
                *until = until_ms.max(*until);
            }
        }
        drop(state);
        // The shard counts as one more item, as in a load.
        let Some(view) = shard.newest().filter(|_| shard.applied.has_caught_up()) else {
            return Ok(LoadProgress {
                loaded: 0,
                total: 1,
            });
        };
        let wanted = self.claim_room(shard, &view, meta);
        let mut state = shard.warm_up.lock();
        if let Some(Overflow(why)) = &state.overflow {
            let failure = Failure::new(Code::QuotaExceeded, why.clone());
            // What was loaded without this request may still fit.
            state.prewarmed = before;
            drop(state);
            self.claim_room(shard, &view, meta);
            return Err(failure);
        }
        let failure = state.failure.take_if(|f| f.code != Code::Corrupt);
        let failure = failure.or_else(|| state.failure.clone());
        drop(state);
        let progress = wanted.map(|wanted| wanted.progress(shard, &view));
        let (loaded, total) = progress.map_or((0, 0), |p| (p.loaded, p.total));
        if loaded < total {
            self.start_warm_up(shard);
            failure.map_or(Ok(()), Err)?;
        }
        Ok(LoadProgress {
            loaded: loaded + 1,
            total: total + 1,
        })
    }
}
