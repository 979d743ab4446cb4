//! Searches shards that are divided by vector and spread over several query-nodes.
//!
//! Any one node ranks all segments. Each round of [`near_segments`] then goes to the nodes that keep
//! its segments open.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use futures::FutureExt;
use holdfast_node_api::{
    near_segments::{self, SegmentRanking},
    placement::SegmentFilter,
    read::{HitLists, NodeSearch, ReadView},
};
use holdfast_segment::SearchSpec;
use holdfast_types::{Failure, SegmentId};

use super::{QueryRouter, RouterState, reads::Request};

/// The round trips of this many query vectors of a search overlap.
const QUERIES_AT_ONCE: usize = 8;

impl QueryRouter {
    /// Whether the router may have to choose the segments of a search. A node that has a whole replica
    /// chooses them itself.
    fn chooses_segments(&self, search: &NodeSearch) -> bool {
        let view = &search.view;
        if !near_segments::applies_to(&search.spec) || !self.0.may_have_centroids(view) {
            return false;
        }
        let snapshot = self.0.catalog.snapshot();
        snapshot
            .collection(view.collection)
            .is_some_and(|meta| meta.divides_by_vector())
            && !self.has_whole_replicas(view.collection)
    }

    /// Runs a search in the segments that the router chooses. `None` if it has none to choose.
    pub(super) async fn search_near(
        &self,
        search: &NodeSearch,
    ) -> Result<Option<HitLists>, Failure> {
        if !self.chooses_segments(search) {
            return Ok(None);
        }
        // If there is no node, the ranking waits for one.
        if let Ok(nodes) = self.0.nodes() {
            self.0.refresh_lists(&search.view, &nodes);
        }
        let segments = SpreadSegments {
            router: &self.0,
            view: &search.view,
        };
        Box::pin(near_segments::search(&segments, &search.spec)).await
    }
}

/// The segments of a view, on whichever nodes they are.
struct SpreadSegments<'a> {
    router: &'a Arc<RouterState>,
    view: &'a ReadView,
}

#[async_trait]
impl near_segments::Segments for SpreadSegments<'_> {
    fn queries_at_once(&self) -> usize {
        QUERIES_AT_ONCE
    }

    async fn rank(&self, spec: Arc<SearchSpec>) -> Result<SegmentRanking, Failure> {
        let answers = self.router.ask(self.view, Request::Of(&[]), |node, _, _| {
            let search = NodeSearch {
                view: self.view.clone(),
                segment_filter: SegmentFilter::default(),
                spec: Arc::clone(&spec),
            };
            Some(async move { node.rank_segments(search).await }.boxed())
        });
        let ranking = answers.await?.pop();
        ranking.ok_or_else(|| Failure::internal("no query node has ranked the segments"))
    }

    async fn visit(
        &self,
        ids: BTreeSet<SegmentId>,
        spec: Arc<SearchSpec>,
    ) -> Result<HitLists, Failure> {
        let hits = self.router.search_segments(self.view, ids, &spec).await?;
        self.router.complete_shares(self.view, hits, &spec).await
    }
}
