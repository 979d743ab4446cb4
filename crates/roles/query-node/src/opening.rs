//! Opening segments: in advance for a new version, or when a read needs them.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use holdfast_meta::CollectionMeta;
use holdfast_storage::SegmentEntry;
use holdfast_types::{Code, Failure, SegmentId};
use metrics::counter;
use tokio::sync::oneshot;

use crate::{
    loader::{AT_ONCE, index_bytes, pinned_bytes, with_new_indexes},
    node::Node,
    shard::ServedShard,
    view::{Extent, OpenSegment, View},
};

/// Maximum attempts to open segments for one read or one version. Another attempt may have failed,
/// or may have opened them with other indexes.
const ATTEMPTS_MAX: u32 = 3;

/// Why segments are opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Read,
    WarmUp,
}

type Opened = Result<Vec<Arc<OpenSegment>>, Failure>;

/// An attempt to open segments; everyone who waits for one of them has a clone. It holds the
/// segments, so they can be read even if they are closed again at once.
type Opening = Shared<BoxFuture<'static, Opened>>;

/// A segment, and whether it is opened for a read by ranges. Such a read does not wait for a
/// download.
pub(crate) type OpeningKey = (SegmentId, bool);

/// The segments of a shard that are being opened.
#[derive(Default)]
pub(crate) struct Openings(HashMap<OpeningKey, Opening>);

/// The result of requesting segments: the opening to wait for, and possibly work for the caller.
pub(crate) struct Requested {
    opening: Opening,
    /// The segments that no task is opening yet. The caller must open them.
    to_open: Option<ToOpen>,
}

/// Segments that must be opened now, because reads may wait for them already.
struct ToOpen {
    keys: Vec<OpeningKey>,
    /// Reports the outcome to all waiters.
    done: oneshot::Sender<Opened>,
}

impl Openings {
    /// Registers an opening for the segments that no task is opening yet. If all are being opened,
    /// returns the first one's opening.
    pub(crate) fn request(&mut self, mut keys: Vec<OpeningKey>) -> Requested {
        if keys.iter().all(|key| self.0.contains_key(key))
            && let Some(opening) = keys.first().and_then(|key| self.0.get(key))
        {
            return Requested {
                opening: opening.clone(),
                to_open: None,
            };
        }
        keys.retain(|key| !self.0.contains_key(key));
        let (done, outcome) = oneshot::channel();
        let opening = async {
            outcome.await.unwrap_or_else(|_| {
                Err(Failure::new(
                    Code::Unavailable,
                    "this query node is shutting down",
                ))
            })
        };
        let opening: Opening = opening.boxed().shared();
        for key in &keys {
            self.0.insert(*key, opening.clone());
        }
        Requested {
            opening,
            to_open: Some(ToOpen { keys, done }),
        }
    }

    /// Marks segments as no longer being opened.
    pub(crate) fn end(&mut self, keys: &[OpeningKey]) {
        for key in keys {
            self.0.remove(key);
        }
    }
}

/// Marks segments as no longer being opened when dropped, whatever the outcome was.
struct OpeningGuard {
    shard: Arc<ServedShard>,
    generation: u64,
    keys: Vec<OpeningKey>,
}

impl Drop for OpeningGuard {
    fn drop(&mut self) {
        self.shard.end_opening(self.generation, &self.keys);
    }
}

impl Node {
    /// Opens what must be open before a view replaces `before`: whole segments get its indexes and
    /// fields, and new segments are opened if loads wait for them.
    pub(crate) async fn prepare(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        view: &Arc<View>,
        before: &View,
        meta: &Arc<CollectionMeta>,
    ) -> Result<(), Failure> {
        let wanted = self.claim_room(shard, view, meta);
        self.update_whole(shard, view, meta).await?;
        let Some(wanted) = wanted.filter(|wanted| wanted.policy.is_sync) else {
            return Ok(());
        };
        // Segments of earlier versions may be missing because other nodes joined or left. They are
        // opened in the background.
        let known: HashSet<SegmentId> = before.entries().iter().map(|entry| entry.id).collect();
        let mut new = wanted.missing(shard, view);
        new.retain(|entry| !known.contains(&entry.id));
        let extent = &wanted.policy.extent;
        for entries in new.chunks(AT_ONCE) {
            self.open_all(shard, view, meta, entries, extent, Purpose::WarmUp)
                .await?;
        }
        Ok(())
    }

    /// Updates wholly local segments to the indexes and fields of a view. A segment is closed
    /// instead if that needs more cache space than is free.
    pub(crate) async fn update_whole(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        view: &Arc<View>,
        meta: &Arc<CollectionMeta>,
    ) -> Result<(), Failure> {
        for entry in view.entries() {
            let Some(open) = shard.outdated(entry, view) else {
                continue;
            };
            let is_same_schema = open.schema_version >= view.schema_version;
            let new = with_new_indexes(&open, entry);
            let bytes = if is_same_schema {
                index_bytes(&new)
            } else {
                pinned_bytes(entry, meta, &Extent::Whole)
            };
            if bytes > self.room.free() {
                shard.close(entry.id);
            } else if is_same_schema {
                let pin = self.pin(bytes, Purpose::WarmUp).await?;
                let reopened = self.loader.reopen(&open, entry, view.version, meta, pin);
                let reopened = reopened.await?;
                shard.replace(&open, reopened);
            } else {
                let entries = vec![(entry.clone(), Extent::Whole)];
                self.open(shard, view, meta, entries, Purpose::WarmUp)
                    .await?;
            }
        }
        Ok(())
    }

    pub(crate) fn close_spares(&self, shard: &ServedShard) -> Result<(), Failure> {
        let meta = self.meta(shard.id.collection)?;
        let assignment = self.assignment(&meta);
        let is_assigned = assignment.predicate();
        shard.close_spares(
            is_assigned,
            self.components.clock.monotonic(),
            self.options.spare_linger,
            self.options.spare_bytes_max,
        );
        Ok(())
    }

    /// These segments of a view, opened if necessary, with every delete that was applied when this
    /// was called.
    pub(crate) async fn open_all(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        view: &Arc<View>,
        meta: &Arc<CollectionMeta>,
        wanted: &[&SegmentEntry],
        extent: &Extent,
        purpose: Purpose,
    ) -> Opened {
        let mut left = wanted.to_vec();
        let mut all = Vec::with_capacity(wanted.len());
        while !left.is_empty() {
            let some = self.open_some(shard, view, meta, &left, extent, purpose);
            let some = some.await?;
            let ids: HashSet<SegmentId> = some.iter().map(|open| open.entry.id).collect();
            left.retain(|entry| !ids.contains(&entry.id));
            all.extend(some);
        }
        Ok(all)
    }

    /// Like [`Self::open_all`], but only one or more of the segments: those that are open, or else as
    /// many as there is room for.
    pub(crate) async fn open_some(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        view: &Arc<View>,
        meta: &Arc<CollectionMeta>,
        wanted: &[&SegmentEntry],
        extent: &Extent,
        purpose: Purpose,
    ) -> Opened {
        let is_ranged_read = purpose == Purpose::Read && *extent != Extent::Whole;
        let mut attempts = 0;
        let mut failed = None;
        while attempts < ATTEMPTS_MAX {
            let open = shard.lookup(view, wanted, extent, self.components.clock.monotonic())?;
            if !open.is_empty() {
                return Ok(open);
            }
            let batch = match purpose {
                Purpose::Read => {
                    counter!("holdfast_query_node_cold_reads_total").increment(1);
                    self.first_batch(wanted, meta, extent)
                }
                Purpose::WarmUp => wanted,
            };
            let keys = batch.iter().map(|entry| (entry.id, is_ranged_read));
            let Requested { opening, to_open } = shard.request_opening(view, keys.collect())?;
            let batch: HashMap<SegmentId, &SegmentEntry> =
                batch.iter().map(|entry| (entry.id, *entry)).collect();
            let is_own = to_open.is_some();
            if let Some(to_open) = to_open {
                let with_extent =
                    |(id, _): &OpeningKey| (batch[id].clone(), shard.extent_with(*id, extent));
                let entries = to_open.keys.iter().map(with_extent).collect();
                self.begin_opening(shard, view, meta, entries, to_open, purpose);
            }
            match opening.await {
                Ok(mut opened) => {
                    opened.retain(|open| {
                        let entry = batch.get(&open.entry.id);
                        entry.is_some_and(|entry| open.serves(entry, view, extent))
                    });
                    if !opened.is_empty() {
                        return Ok(opened);
                    }
                    // Another read opened the segments for a different field.
                    attempts += u32::from(is_own);
                }
                Err(failure) if is_own && failure.code == Code::Corrupt => return Err(failure),
                Err(failure) => {
                    attempts += 1;
                    failed = Some(failure);
                }
            }
        }
        Err(failed.unwrap_or_else(|| shard.not_served(view.version)))
    }

    /// The first segments that a read may open together; at least one.
    fn first_batch<'w, 'e>(
        &self,
        wanted: &'w [&'e SegmentEntry],
        meta: &CollectionMeta,
        extent: &Extent,
    ) -> &'w [&'e SegmentEntry] {
        let bytes_max = self.room.batch_bytes_max();
        let mut bytes = 0;
        let beyond = wanted.iter().position(|entry| {
            bytes += self.loader.bytes_to_open(entry, meta, extent);
            bytes > bytes_max
        });
        beyond.map_or(wanted, |beyond| &wanted[..beyond.max(1)])
    }

    /// Opens segments of a view in a separate task. A read that waits for them may give up, and the
    /// next one needs them as well.
    fn begin_opening(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        view: &Arc<View>,
        meta: &Arc<CollectionMeta>,
        entries: Vec<(SegmentEntry, Extent)>,
        to_open: ToOpen,
        purpose: Purpose,
    ) {
        let ToOpen { keys, done } = to_open;
        let guard = OpeningGuard {
            shard: Arc::clone(shard),
            generation: view.generation,
            keys,
        };
        let node = Arc::clone(self);
        let view = Arc::clone(view);
        let meta = Arc::clone(meta);
        self.shutdown.spawn(async move {
            let shard = &guard.shard;
            let opened = tokio::select! {
                () = shard.released.cancelled() => Err(Failure::new(
                    Code::CollectionNotLoaded,
                    "collection not loaded: it was released",
                )),
                () = node.shutdown.triggered() => return,
                opened = node.open(shard, &view, &meta, entries, purpose) => opened,
            };
            if let Err(failure) = &opened
                && !shard.released.is_cancelled()
            {
                tracing::warn!(
                    shard = %shard.id, version = %view.version,
                    error = %failure,
                    "segments could not be opened; reads that need them try again"
                );
                if failure.code == Code::QuotaExceeded {
                    // Other roles of this process may use more of the cache than is left for them.
                    node.close_least_recently_read(u64::MAX, false);
                }
            }
            drop(guard);
            // It is fine if no read is waiting any more.
            drop(done.send(opened));
        });
    }

    async fn open(
        &self,
        shard: &ServedShard,
        view: &View,
        meta: &Arc<CollectionMeta>,
        entries: Vec<(SegmentEntry, Extent)>,
        purpose: Purpose,
    ) -> Opened {
        let Some(manifest) = &view.manifest else {
            return Ok(Vec::new());
        };
        let sizes = entries.iter();
        let bytes = sizes
            .map(|(entry, extent)| self.loader.bytes_to_open(entry, meta, extent))
            .sum();
        let pin = self.pin(bytes, purpose).await?;
        let opened = self.loader.open(manifest, entries, meta, pin, purpose);
        let opened = opened.await?;
        // Apply most deletes here, so that the shard is locked only for those that come meanwhile.
        let (applied, since) = shard.deletes_since(view);
        let deleted = move || {
            for new in &opened {
                since.iter().for_each(|d| d.apply_to(&new.segment));
            }
            opened
        };
        let opened = self.components.pool.run(deleted).await?;
        shard.add_opened(view, opened, applied, self.components.clock.monotonic())
    }
}
