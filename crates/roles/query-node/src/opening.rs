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
use holdfast_segment::SealedSegment;
use holdfast_storage::SegmentEntry;
use holdfast_types::{Code, Failure, SegmentId};
use metrics::counter;
use tokio::sync::oneshot;

use crate::{
    node::Node,
    shard::{Lookup, ServedShard},
    view::{OpenSegment, View},
};

/// Maximum attempts to open segments for one read or one version. Another attempt may have failed,
/// or may have opened them with the indexes of an older version.
const ATTEMPTS_MAX: u32 = 3;

/// An attempt to open segments; everyone who waits for one of them has a clone.
pub(crate) type Opening = Shared<BoxFuture<'static, Result<(), Failure>>>;

/// The segments of a shard that are being opened.
#[derive(Default)]
pub(crate) struct Openings(HashMap<SegmentId, Opening>);

/// Segments that are not open, and what to wait for.
pub(crate) struct NotOpen {
    openings: Vec<Opening>,
    /// Segments that no task opens yet. The receiver of this must do it.
    to_open: Option<ToOpen>,
}

/// Segments that must be opened now, because reads may wait for them already.
struct ToOpen {
    entries: Vec<SegmentEntry>,
    /// Reports the outcome to all waiters.
    done: oneshot::Sender<Result<(), Failure>>,
}

impl Openings {
    /// Starts opening the segments that no task is opening yet, and returns what to wait for.
    pub(crate) fn request(&mut self, entries: Vec<&SegmentEntry>) -> NotOpen {
        let mut openings: Vec<Opening> = Vec::new();
        let mut fresh = Vec::new();
        for entry in entries {
            match self.0.get(&entry.id) {
                Some(opening) if openings.iter().any(|o| o.ptr_eq(opening)) => {}
                Some(opening) => openings.push(opening.clone()),
                None => fresh.push(entry.clone()),
            }
        }
        if fresh.is_empty() {
            return NotOpen {
                openings,
                to_open: None,
            };
        }
        let (done, outcome) = oneshot::channel();
        let opening = async {
            outcome.await.unwrap_or_else(|_| {
                Err(Failure::new(
                    Code::Unavailable,
                    "this query node is shutting down",
                ))
            })
        };
        let opening = opening.boxed().shared();
        for entry in &fresh {
            self.0.insert(entry.id, opening.clone());
        }
        openings.push(opening);
        NotOpen {
            openings,
            to_open: Some(ToOpen {
                entries: fresh,
                done,
            }),
        }
    }

    /// Marks segments as no longer being opened.
    pub(crate) fn end(&mut self, ids: &[SegmentId]) {
        for id in ids {
            self.0.remove(id);
        }
    }
}

/// Marks segments as no longer being opened when dropped, whatever the outcome was.
struct OpeningGuard {
    shard: Arc<ServedShard>,
    generation: u64,
    ids: Vec<SegmentId>,
}

impl Drop for OpeningGuard {
    fn drop(&mut self) {
        self.shard.end_opening(self.generation, &self.ids);
    }
}

/// What must be done before a view can be served.
struct Plan<'a> {
    open: Vec<&'a SegmentEntry>,
    /// Open, but with other indexes than the view lists.
    reindex: Vec<(Arc<OpenSegment>, &'a SegmentEntry)>,
}

impl Node {
    /// Opens what must be open before a view is served.
    pub(crate) async fn prepare(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        view: &Arc<View>,
        before: Option<&View>,
        meta: &Arc<CollectionMeta>,
    ) -> Result<(), Failure> {
        let assignment = self.assignment(meta);
        let is_assigned = assignment.predicate();
        // Segments of earlier versions may be missing because other nodes joined or left. They are
        // opened in the background.
        let before = before.into_iter().flat_map(|view| view.entries());
        let known: HashSet<SegmentId> = before.map(|entry| entry.id).collect();
        let mut outcome = Ok(());
        for _ in 0..ATTEMPTS_MAX {
            let Plan { open, reindex } =
                plan(shard, view, |id| !known.contains(&id) && is_assigned(id));
            if open.is_empty() && reindex.is_empty() {
                return Ok(());
            }
            outcome = Ok(());
            for (existing, entry) in reindex {
                let reopened = self.loader.reopen(&existing, entry, meta).await?;
                shard.replace(&existing, reopened);
            }
            for opening in self.begin_opening(shard, view, meta, shard.request_opening(open)) {
                outcome = outcome.and(opening.await);
            }
        }
        outcome
    }

    /// Starts to open the assigned segments of the newest version that are not open. Returns
    /// whether there are any.
    pub(crate) fn open_missing(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
    ) -> Result<bool, Failure> {
        let Some(view) = shard.newest() else {
            return Ok(false);
        };
        let meta = self.meta(shard.id.collection)?;
        let assignment = self.assignment(&meta);
        let is_assigned = assignment.predicate();
        let open = shard.open();
        let missing = view.entries().iter();
        let missing: Vec<_> = missing
            .filter(|entry| !open.contains_key(&entry.id) && is_assigned(entry.id))
            .collect();
        if missing.is_empty() {
            return Ok(false);
        }
        tracing::info!(
            shard = %shard.id, segments = missing.len(),
            "opening segments that are now assigned to this node"
        );
        drop(self.begin_opening(shard, &view, &meta, shard.request_opening(missing)));
        Ok(true)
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

    /// Opens segments of a view in a separate task. A read that waits for them may give up, and the
    /// next one needs them as well.
    fn begin_opening(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        view: &Arc<View>,
        meta: &Arc<CollectionMeta>,
        closed: NotOpen,
    ) -> Vec<Opening> {
        let NotOpen { openings, to_open } = closed;
        let Some(ToOpen { entries, done }) = to_open else {
            return openings;
        };
        let guard = OpeningGuard {
            shard: Arc::clone(shard),
            generation: view.generation,
            ids: entries.iter().map(|entry| entry.id).collect(),
        };
        let (node, view, meta) = (Arc::clone(self), Arc::clone(view), Arc::clone(meta));
        self.shutdown.spawn(async move {
            let shard = &guard.shard;
            let opened = tokio::select! {
                () = shard.released.cancelled() => Err(Failure::new(
                    Code::CollectionNotLoaded,
                    "collection not loaded: it was released",
                )),
                () = node.shutdown.triggered() => return,
                opened = node.open(shard, &view, &meta, entries) => opened,
            };
            if let Err(failure) = &opened {
                tracing::warn!(
                    shard = %shard.id, version = %view.version,
                    error = %failure,
                    "segments could not be opened; reads that need them try again"
                );
            }
            drop(guard);
            // No read may be waiting any more.
            drop(done.send(opened));
        });
        openings
    }

    async fn open(
        &self,
        shard: &ServedShard,
        view: &View,
        meta: &Arc<CollectionMeta>,
        entries: Vec<SegmentEntry>,
    ) -> Result<(), Failure> {
        let Some(manifest) = &view.manifest else {
            return Ok(());
        };
        let opened = self.loader.open(manifest, entries, meta).await?;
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

    /// The segments of a view, opened if necessary, with every delete that was applied when this
    /// was called.
    pub(crate) async fn open_segments(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        view: &Arc<View>,
        meta: &Arc<CollectionMeta>,
        wanted: &[&SegmentEntry],
    ) -> Result<Vec<Arc<SealedSegment>>, Failure> {
        let mut failed = None;
        for _ in 0..ATTEMPTS_MAX {
            let now = self.components.clock.monotonic();
            match shard.lookup(view, wanted, now)? {
                Lookup::Open(segments) => return Ok(segments),
                Lookup::NotOpen(closed) => {
                    counter!("holdfast_query_node_cold_reads_total").increment(1);
                    for opening in self.begin_opening(shard, view, meta, closed) {
                        failed = opening.await.err().or(failed);
                    }
                }
            }
        }
        Err(failed.unwrap_or_else(|| shard.not_served(view.version)))
    }
}

fn plan<'a>(
    shard: &ServedShard,
    view: &'a View,
    is_new_assigned: impl Fn(SegmentId) -> bool,
) -> Plan<'a> {
    let held = shard.open();
    let (mut open, mut reindex) = (Vec::new(), Vec::new());
    for entry in view.entries() {
        match held.get(&entry.id) {
            Some(existing) if existing.schema_version != view.schema_version => open.push(entry),
            Some(existing) if !existing.has_indexes_of(entry) => {
                reindex.push((Arc::clone(existing), entry));
            }
            Some(_) => {}
            None if is_new_assigned(entry.id) => open.push(entry),
            None => {}
        }
    }
    Plan { open, reindex }
}
