//! Chooses which of the segments that were placed by their vectors a search visits.
//!
//! The segments are ranked by their nearest centroid, and visited in rounds. The search ends when the
//! later of the visited segments have given no hits. So it goes further where the ranking is poor,
//! as with a selective filter, and visits all segments if the ranking tells nothing.
//! `docs/internals/large-shards.md` has the reasons for the constants.

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use async_trait::async_trait;
use futures::future::try_join_all;
pub use holdfast_proto::internal::node::SegmentRanking;
use holdfast_segment::{Hit, SearchSpec, merge_hits};
use holdfast_types::{Failure, QueryVector, SegmentId};

use crate::read::HitLists;

/// A search with this recall target or a higher one visits all segments.
const RECALL_OF_ALL: f32 = 0.995;
/// The share of the permitted misses that may be in segments which are not visited.
const SKIPPED_SHARE: f32 = 0.8;
/// The share of the permitted misses that sets the indexes' target in a search without a filter. It is
/// more than [`SKIPPED_SHARE`] leaves, because both parts of such a search miss less than they may.
const INDEX_SHARE_UNFILTERED: f32 = 0.5;
/// Fewer hits than this say too little about where the hits are.
const HITS_MIN: usize = 10;

/// The segments of one search, on a single query-node or on all nodes of a cluster.
#[async_trait]
pub trait Segments: Sync {
    /// How many query vectors are searched at the same time.
    fn queries_at_once(&self) -> usize;

    /// Ranks the segments for the only query vector of `spec`.
    ///
    /// # Errors
    /// As [`crate::QueryNode::rank_segments`].
    async fn rank(&self, spec: Arc<SearchSpec>) -> Result<SegmentRanking, Failure>;

    /// Searches the segments with these ids, of which there is at least one.
    ///
    /// # Errors
    /// As [`crate::Reader::search`].
    async fn visit(
        &self,
        ids: BTreeSet<SegmentId>,
        spec: Arc<SearchSpec>,
    ) -> Result<HitLists, Failure>;
}

/// Whether a search may leave out distant segments.
#[must_use]
pub fn applies_to(spec: &SearchSpec) -> bool {
    spec.params
        .recall
        .is_some_and(|recall| recall < RECALL_OF_ALL)
        && !spec.params.exact
        && !spec.params.visits_all
        && spec.group_by.is_none()
        && spec.within.from == Bound::Unbounded
        && spec.within.to == Bound::Unbounded
}

/// Runs a search to which this module [applies](applies_to): first in the segments that are not
/// placed, and then in the near ones of each query vector. Returns `None` if no segment is placed, and the
/// search is an ordinary one.
///
/// # Errors
/// The first failure of `segments`.
pub async fn search(
    segments: &dyn Segments,
    spec: &SearchSpec,
) -> Result<Option<HitLists>, Failure> {
    let Some(first) = spec.queries.first() else {
        return Ok(None);
    };
    let ranking = segments.rank(Arc::new(alone(spec, first))).await?;
    if ranking.placed.is_empty() {
        return Ok(None);
    }
    let mut lists = visit(segments, &ranking.others, within_segments(spec)).await?;
    let mut known = Some(ranking);
    let at_once = segments.queries_at_once();
    for (queries, lists) in spec.queries.chunks(at_once).zip(lists.chunks_mut(at_once)) {
        let mut searches = Vec::new();
        for (query, hits) in queries.iter().zip(lists) {
            searches.push(add_near_hits(
                segments,
                Arc::new(alone(spec, query)),
                known.take(),
                hits,
            ));
        }
        try_join_all(searches).await?;
    }
    Ok(Some(lists))
}

/// Merges the hits of one query vector in its near segments into `hits`.
async fn add_near_hits(
    segments: &dyn Segments,
    spec: Arc<SearchSpec>,
    known: Option<SegmentRanking>,
    hits: &mut Vec<Hit>,
) -> Result<(), Failure> {
    let ranking = match known {
        Some(ranking) => ranking,
        None => segments.rank(Arc::clone(&spec)).await?,
    };
    let mut rounds = Rounds::new(&spec, ranking.placed);
    let mut search = within_segments(&spec);
    while let round @ [_, ..] = rounds.after(hits) {
        // A graph that has several of a round's best rows is searched again with a wider beam. The
        // bound saves that where those rows are no hits. With a filter, beams are wide anyway.
        if let Some(last) = hits.get(search.top_k - 1)
            && last.distance.is_finite()
            && search.filter.is_none()
        {
            search.within.to = Bound::Included(last.distance);
        }
        let mut found = visit(segments, round, search.clone()).await?;
        found.push(std::mem::take(hits));
        *hits = merge_hits(found, search.top_k, None);
    }
    hits.truncate(spec.top_k);
    Ok(())
}

async fn visit(
    segments: &dyn Segments,
    ids: &[i64],
    mut spec: SearchSpec,
) -> Result<HitLists, Failure> {
    if ids.is_empty() {
        return Ok(vec![Vec::new(); spec.queries.len()]);
    }
    // A query-node must not choose again among the chosen segments.
    spec.params.visits_all = true;
    let ids = ids.iter().copied().map(SegmentId).collect();
    segments.visit(ids, Arc::new(spec)).await
}

/// The search for one of its query vectors.
fn alone(spec: &SearchSpec, query: &QueryVector) -> SearchSpec {
    SearchSpec {
        queries: [query.clone()].into(),
        ..spec.clone()
    }
}

/// The search to run in the visited segments. It may ask for more hits than `spec`.
fn within_segments(spec: &SearchSpec) -> SearchSpec {
    let mut within = spec.clone();
    within.top_k = spec.top_k.max(HITS_MIN);
    let share = if spec.filter.is_some() {
        1.0 - SKIPPED_SHARE
    } else {
        INDEX_SHARE_UNFILTERED
    };
    within.params.recall = spec
        .params
        .recall
        .map(|recall| 1.0 - share * (1.0 - recall));
    within
}

/// The rounds in which the search for one query vector visits segments.
struct Rounds {
    /// The ids of the segments, nearest first.
    ranked: Vec<i64>,
    /// The number of segments in the rounds so far.
    visited: usize,
    visits_min: usize,
    /// How many times as many segments are visited as it took to find the hits.
    patience: f32,
    hits: usize,
}

impl Rounds {
    fn new(spec: &SearchSpec, ranked: Vec<i64>) -> Self {
        let loss = SKIPPED_SHARE * (1.0 - spec.params.recall.unwrap_or(RECALL_OF_ALL));
        // The centroids stand for all rows, so they say less about those that pass a filter.
        let patience = if spec.filter.is_some() { 0.7 } else { 0.3 } / loss.sqrt();
        Self {
            visits_min: (0.25 * (ranked.len() as f32 / loss).sqrt()).ceil() as usize,
            ranked,
            visited: 0,
            patience: patience.max(2.0),
            hits: spec.top_k.max(HITS_MIN),
        }
    }

    /// The ids of the segments to visit next, given the best hits so far. Empty if the search is
    /// complete.
    fn after(&mut self, hits: &[Hit]) -> &[i64] {
        let visited = self.visited;
        let wanted = if hits.len() < self.hits {
            2 * visited
        } else {
            let rank_of = |hit: &Hit| {
                self.ranked[..visited]
                    .iter()
                    .position(|id| *id == hit.row.segment.0)
                    .map_or(0, |rank| rank + 1)
            };
            let mut ranks: Vec<usize> = hits.iter().map(rank_of).collect();
            // Among many hits, a few are always in distant segments.
            let (_, late, _) = ranks.select_nth_unstable(hits.len() - 1 - hits.len() / 20);
            (self.patience * *late as f32) as usize
        };
        self.visited = wanted
            .max(self.visits_min)
            .clamp(visited, self.ranked.len());
        &self.ranked[visited..self.visited]
    }
}
