//! Caches the segment lists of the manifest versions in use, so that a read skips nodes that hold
//! none of its segments.
//!
//! A version never changes, so its list is fetched once. No read waits for it: until it is known, all
//! nodes are asked.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use holdfast_members::Member;
use holdfast_node_api::{
    read::{ReadView, ShardView},
    replica::{ListSegmentsRequest, ListedSegment, SegmentList},
};
use holdfast_types::{CollectionId, ManifestVersion, Namespace, PartitionId, SegmentId};
use tokio::time::{Instant, timeout};

use super::{NODE_TIMEOUT, POLL_EVERY, RouterState, ranking::scramble};

/// Maximum number of segments for which a read selects its nodes. A larger read needs all nodes
/// anyway, and its requests would grow with the segments.
pub(super) const SEGMENTS_MAX: usize = 256;
/// Maximum length of a shard's cached segment list. A read of some partitions needs only a part of
/// the list.
const LISTED_MAX: u32 = 4_096;

/// The latest segment list of each shard of a collection.
#[derive(Debug, Default)]
pub(super) struct SegmentLists(BTreeMap<u32, ShardList>);

#[derive(Debug, Default)]
struct ShardList {
    known: Option<(ManifestVersion, Arc<SegmentList>)>,
    requested: Option<Instant>,
}

impl RouterState {
    /// Returns the segments that a read may need; `None` if they are unknown or too many.
    pub(super) fn segments_of(
        self: &Arc<Self>,
        view: &ReadView,
        nodes: &[Member],
    ) -> Option<Vec<SegmentId>> {
        let lists = view
            .shards
            .iter()
            .map(|shard| self.list(view.collection, shard, nodes));
        // Collect first, so that all missing lists are requested at once.
        let lists: Vec<_> = lists.collect();
        let is_read = concerns(view);
        let mut needed = Vec::new();
        for list in lists {
            let list = list.filter(|list| list.is_complete)?;
            let read = list.segments.iter().filter(|segment| is_read(segment));
            needed.extend(
                read.take(SEGMENTS_MAX + 1)
                    .map(|segment| SegmentId(segment.id)),
            );
        }
        (needed.len() <= SEGMENTS_MAX).then_some(needed)
    }

    /// Whether a read may have segments that were placed by their vectors. That includes every read whose
    /// lists are not known yet.
    pub(super) fn may_have_centroids(&self, view: &ReadView) -> bool {
        let lists: Vec<_> = self.with_states(view.collection, |states, _| {
            let known = |part: &ShardView| {
                let known = states.lists.0.get(&part.shard)?.known.clone();
                known.filter(|(version, list)| *version == part.version && list.is_complete)
            };
            view.shards.iter().map(known).collect()
        });
        let is_read = concerns(view);
        let is_placed = |it: &ListedSegment| it.has_centroids && is_read(it);
        let mut lists = lists.into_iter();
        lists.any(|known| known.is_none_or(|(_, list)| list.segments.iter().any(is_placed)))
    }

    /// Requests the lists of a view's versions, unless they are known.
    pub(super) fn refresh_lists(self: &Arc<Self>, view: &ReadView, nodes: &[Member]) {
        for shard in view.shards.iter() {
            self.list(view.collection, shard, nodes);
        }
    }

    /// Returns a shard's cached segment list. On a miss, returns `None` and requests the list for
    /// later reads.
    fn list(
        self: &Arc<Self>,
        collection: CollectionId,
        &ShardView { shard, version, .. }: &ShardView,
        nodes: &[Member],
    ) -> Option<Arc<SegmentList>> {
        let (known, is_due) = self.with_states(collection, |states, now| {
            let list = states.lists.0.entry(shard).or_default();
            let known = list.known.clone().filter(|(of, _)| *of == version);
            let is_due = known.is_none() && list.requested.is_none_or(|at| now - at >= POLL_EVERY);
            if is_due {
                list.requested = Some(now);
            }
            (known, is_due)
        });
        if is_due {
            let any = scramble(self.turn.load(Ordering::Relaxed)) as usize % nodes.len();
            let router = Arc::clone(self);
            let node = self.clients.query_node(&nodes[any].address);
            let request = ListSegmentsRequest {
                collection: collection.0,
                shard,
                version: version.0,
                limit: LISTED_MAX,
            };
            drop(tokio::spawn(async move {
                if let Ok(Ok(list)) = timeout(NODE_TIMEOUT, node.list_segments(&request)).await {
                    router.with_states(collection, |states, _| {
                        states.lists.0.entry(shard).or_default().known =
                            Some((version, Arc::new(list)));
                    });
                }
            }));
        }
        known.map(|(_, list)| list)
    }
}

/// Returns the test of whether a segment may have rows of a view's namespace and partitions.
fn concerns(view: &ReadView) -> impl Fn(&ListedSegment) -> bool {
    let mut partitions = view.partitions.as_deref().map(<[_]>::to_vec);
    if let Some(partitions) = &mut partitions {
        partitions.sort_unstable();
    }
    let namespace = view.namespace.as_ref().map(Namespace::stable_hash);
    move |segment: &ListedSegment| {
        if let (Some(hash), &[first, last]) = (namespace, &segment.namespace_hashes[..])
            && !(first..=last).contains(&hash)
        {
            return false;
        }
        let both = partitions.as_ref().zip(segment.partition);
        both.is_none_or(|(read, own)| read.binary_search(&PartitionId(own)).is_ok())
    }
}
