//! Searches whose segments are divided among several query-nodes. Their hits are those that a single node
//! with all the segments would find.

use std::{collections::BTreeSet, sync::Arc};

use futures::FutureExt;
use holdfast_node_api::{
    placement::SegmentFilter,
    read::{HitLists, NodeSearch, ReadView},
    shares,
};
use holdfast_segment::{SearchSpec, merge_hit_lists};
use holdfast_types::{Failure, SegmentId};

use super::{RouterState, reads::Request};

/// The request for a node that searches these segments. If other nodes search the rest, the merged hits
/// must go through [`RouterState::complete_shares`].
pub(super) fn part_of(
    view: &ReadView,
    spec: &Arc<SearchSpec>,
    segment_filter: SegmentFilter,
) -> NodeSearch {
    let mut spec = Arc::clone(spec);
    if !segment_filter.choices.is_empty() {
        Arc::make_mut(&mut spec).params.is_part = true;
    }
    NodeSearch {
        view: view.clone(),
        segment_filter,
        spec,
    }
}

impl RouterState {
    /// Searches the segments with these ids, of which there is at least one, on the nodes that have them.
    pub(super) async fn search_segments(
        self: &Arc<Self>,
        view: &ReadView,
        ids: BTreeSet<SegmentId>,
        spec: &Arc<SearchSpec>,
    ) -> Result<HitLists, Failure> {
        let needed = Vec::from_iter(ids.iter().copied());
        let found = self.ask(view, Request::Of(&needed), |node, _, mut share| {
            let selected = share.prepare();
            if !needed.iter().any(|id| selected.contains(*id)) {
                return None;
            }
            // A node is told of all the segments, because their rows decide the shares of its own.
            share.only.clone_from(&ids);
            let search = part_of(view, spec, share);
            Some(async move { node.search(search).await }.boxed())
        });
        Ok(merge_hit_lists(found.await?, spec))
    }

    /// [Completes](shares::complete) the merged hits of all nodes.
    pub(super) async fn complete_shares(
        self: &Arc<Self>,
        view: &ReadView,
        hits: HitLists,
        spec: &SearchSpec,
    ) -> Result<HitLists, Failure> {
        let search_alone = |segment, spec| async move {
            self.search_segments(view, [segment].into(), &spec).await
        };
        shares::complete(hits, spec, search_alone).await
    }
}
