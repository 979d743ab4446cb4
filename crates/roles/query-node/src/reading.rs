//! The segments of one read, which come in batches if they do not all fit into the cache.

use std::sync::Arc;

use futures::future::try_join_all;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::placement::{Choice, SegmentFilter};
use holdfast_scan::KeyScope;
use holdfast_segment::SealedSegment;
use holdfast_storage::SegmentEntry;
use holdfast_types::{Failure, FieldId, FileRole, Namespace, Pk, SegmentId, Timestamp};

use crate::{
    node::Node,
    opening::Purpose,
    outline::Outline,
    shard::ServedShard,
    view::{Extent, OpenSegment, View},
};

/// Segments, and the timestamp up to which a truncation removed their rows.
pub(crate) type Batch = (Option<Timestamp>, Vec<Arc<SealedSegment>>);

/// What a read needs of one shard.
pub(crate) struct Part {
    pub(crate) shard: Arc<ServedShard>,
    pub(crate) view: Arc<View>,
    /// Positions of the segments in the view that were not returned yet.
    pub(crate) left: Vec<usize>,
    pub(crate) truncated: Option<Timestamp>,
}

/// At most this many lookups in Bloom filters are made while a shard is locked.
const BLOOM_LOOKUPS_MAX: usize = 16_384;

/// What a read needs of each of its segments.
#[derive(Clone)]
pub(crate) struct Needs {
    pub(crate) meta: Arc<CollectionMeta>,
    pub(crate) extent: Extent,
    /// The only namespace whose rows the read sees.
    pub(crate) namespace: Option<Namespace>,
    /// The vector field that the read compares.
    pub(crate) searched: Option<FieldId>,
}

/// A read in progress.
pub(crate) struct Reading {
    node: Arc<Node>,
    needs: Needs,
    parts: Vec<Part>,
    /// The last batch. Its room in the cache stays taken until the next one is asked for.
    held: Vec<Arc<OpenSegment>>,
    has_begun: bool,
    /// The rows that [`Self::keep_share`] has left to other nodes.
    rows_elsewhere: usize,
}

impl Part {
    fn entries(&self) -> Vec<&SegmentEntry> {
        self.left
            .iter()
            .map(|at| &self.view.entries()[*at])
            .collect()
    }

    fn remove(&mut self, found: &[Arc<OpenSegment>]) {
        if found.len() == self.left.len() {
            return self.left.clear();
        }
        let mut ids: Vec<_> = found.iter().map(|open| open.entry.id).collect();
        ids.sort_unstable();
        let entries = self.view.entries();
        self.left
            .retain(|at| ids.binary_search(&entries[*at].id).is_err());
    }
}

impl Reading {
    pub(crate) fn new(node: Arc<Node>, needs: Needs, parts: Vec<Part>) -> Self {
        Self {
            node,
            needs,
            parts,
            held: Vec::new(),
            has_begun: false,
            rows_elsewhere: 0,
        }
    }

    pub(crate) fn meta(&self) -> &CollectionMeta {
        &self.needs.meta
    }

    /// Leaves out the segments that have none of the keys in `scope`, without opening any.
    pub(crate) async fn narrow(&mut self, scope: &KeyScope<'_>) -> Result<(), Failure> {
        if scope.is_unlimited() {
            return Ok(());
        }
        for Part {
            shard, view, left, ..
        } in &mut self.parts
        {
            if let Some(keys) = scope
                .keys()
                .filter(|keys| keys.len() * left.len() <= BLOOM_LOOKUPS_MAX)
            {
                let hashes: Vec<u64> = keys.iter().map(Pk::stable_hash).collect();
                shard.retain_with_keys(view, left, &hashes);
            }
            for at in std::mem::take(left) {
                let entry = &view.entries()[at];
                let outline = &view.outlines[at];
                let bounds = match outline.bounds(entry) {
                    Some(bounds) => bounds,
                    None => {
                        Box::pin(outline.decrypt_bounds(&self.node.components.store, entry)).await?
                    }
                };
                if !scope.rules_out(&bounds.pk_min, &bounds.pk_max) {
                    left.push(at);
                }
            }
        }
        Ok(())
    }

    /// The segments that were not returned yet.
    pub(crate) fn segments(&self) -> impl Iterator<Item = (&SegmentEntry, &Outline)> {
        self.parts.iter().flat_map(|Part { view, left, .. }| {
            left.iter()
                .map(move |&at| (&view.entries()[at], &*view.outlines[at]))
        })
    }

    /// The stored rows of the segments that were not returned yet, and of those that other nodes read.
    /// Only manifests decide this number, so it is the same on every node.
    pub(crate) fn rows(&self) -> usize {
        // A namespace has few of the rows of a segment that it shares.
        let is_sliced = |entry: &SegmentEntry| {
            self.needs.namespace.is_some() && entry.file(FileRole::Namespaces).is_some()
        };
        let counted = self.segments().filter(|(entry, _)| !is_sliced(entry));
        let rows: u64 = counted.map(|(entry, _)| entry.rows).sum();
        self.rows_elsewhere + rows as usize
    }

    /// Leaves out the segments that these choices give to other nodes.
    pub(crate) fn keep_share(&mut self, choices: &[Choice]) {
        if choices.is_empty() {
            return;
        }
        let share = SegmentFilter {
            choices: choices.to_vec(),
            ..SegmentFilter::default()
        };
        let rows = self.rows();
        for Part { view, left, .. } in &mut self.parts {
            let ids = view.entries().iter().map(|entry| entry.id);
            let own = view.selections.of(&share, ids);
            left.retain(|at| own.binary_search(at).is_ok());
        }
        self.rows_elsewhere += rows - self.rows();
    }

    /// A new read of those segments, among the ones not returned yet, that are wanted.
    pub(crate) fn only(&self, is_wanted: impl Fn(SegmentId) -> bool) -> Self {
        let narrowed = |part: &Part| {
            let mut left = part.left.clone();
            left.retain(|at| is_wanted(part.view.entries()[*at].id));
            Part {
                shard: Arc::clone(&part.shard),
                view: Arc::clone(&part.view),
                left,
                truncated: part.truncated,
            }
        };
        let parts = self.parts.iter().map(narrowed).collect();
        Self::new(Arc::clone(&self.node), self.needs.clone(), parts)
    }

    /// The next segments, with every delete that was applied when the read began. There is at least
    /// one batch, and usually only one.
    pub(crate) async fn next(&mut self) -> Result<Option<Batch>, Failure> {
        self.held.clear();
        if std::mem::replace(&mut self.has_begun, true) {
            self.parts.retain(|part| !part.left.is_empty());
            if self.parts.is_empty() {
                return Ok(None);
            }
        }
        let node = &self.node;
        let Needs {
            meta,
            extent,
            namespace,
            searched,
        } = &self.needs;
        let truncated = self.parts.first().and_then(|part| part.truncated);
        let now = node.components.clock.monotonic();
        let mut closed = Vec::new();
        for part in self.parts.iter_mut().filter(|p| p.truncated == truncated) {
            let open = part
                .shard
                .lookup(&part.view, &part.entries(), extent, now)?;
            part.remove(&open);
            self.held.extend(open);
            if !part.left.is_empty() {
                closed.push(part);
            }
        }
        let entries = closed.iter().flat_map(|part| part.entries());
        let sizes = entries.map(|entry| node.loader.bytes_to_open(entry, meta, extent));
        let bytes: u64 = sizes.sum();
        // A read that waited for cache space while holding segments could deadlock with itself.
        if !closed.is_empty() && bytes <= node.room.free() {
            let opened = closed.into_iter().map(|part| async move {
                let shard = &part.shard;
                let view = &part.view;
                let entries = part.entries();
                let opened = node.open_all(shard, view, meta, &entries, extent, Purpose::Read);
                let opened = opened.await?;
                part.left.clear();
                Ok::<_, Failure>(opened)
            });
            let opened: Vec<_> = opened.collect();
            let opened = try_join_all(opened).await?;
            self.held.extend(opened.into_iter().flatten());
        } else if let Some(part) = closed.pop().filter(|_| self.held.is_empty()) {
            let shard = &part.shard;
            let view = &part.view;
            let entries = part.entries();
            let opened = node.open_some(shard, view, meta, &entries, extent, Purpose::Read);
            self.held = Box::pin(opened).await?;
            part.remove(&self.held);
        }
        let segments = self.held.iter().map(|open| {
            // The schema may be newer than the served version, which follows it with a delay.
            open.segment.update_schema(&meta.schema);
            Arc::clone(&open.segment)
        });
        let mut segments: Vec<_> = segments.collect();
        if let Some(namespace) = namespace {
            segments = Box::pin(holdfast_scan::in_namespace(
                &node.components.pool,
                segments,
                namespace,
                *searched,
            ))
            .await?;
        }
        Ok(Some((truncated, segments)))
    }
}
