//! Chooses which of the segments that were placed by their vectors a search visits.
//!
//! The segments are ranked by their nearest centroid, and visited in rounds. The search ends when the
//! later of the visited segments have given no hits. So it goes further where the ranking is poor,
//! as with a selective filter, and visits all segments if the ranking tells nothing.
//! `docs/internals/large-shards.md` has the reasons for the constants.

use holdfast_index::{Centroids, DistanceRange};
use holdfast_segment::{Hit, SearchSpec, SegmentCentroids};
use holdfast_storage::{ObjectInfo, Readers, Store};
use holdfast_types::{Failure, QueryVector, SegmentId};

use crate::map_any_size;

/// A search with this recall target or a higher one visits all segments. Iterators have it by default.
const RECALL_OF_ALL: f32 = 0.995;
/// The share of the permitted misses that may be in segments which are not visited. The rest is left
/// to the indexes of the visited ones.
const SKIPPED_SHARE: f32 = 0.8;
/// Fewer hits than this say too little about where the hits are.
const HITS_MIN: usize = 10;

/// Reads the Centroids file of a segment.
///
/// # Errors
/// The file is missing, damaged or unreachable.
pub async fn read_centroids(
    store: &Store,
    object: &ObjectInfo,
) -> Result<SegmentCentroids, Failure> {
    // The copy is verified, so it does not matter whether the mapping loses a page.
    let bytes = map_any_size(store, object, Readers::Checking)
        .await?
        .to_vec()
        .into();
    let centroids = SegmentCentroids::read(object.path.as_str(), &bytes)?;
    object.check(&bytes)?;
    Ok(centroids)
}

/// The rounds in which the search for one query vector visits segments.
#[derive(Debug)]
pub struct NearSegments {
    /// The segments, nearest first, each with its position among those that were given.
    ranked: Vec<(SegmentId, usize)>,
    /// The number of segments in the rounds so far.
    visited: usize,
    visits_min: usize,
    /// How many times as many segments are visited as it took to find the hits.
    patience: f32,
    hits: usize,
}

impl NearSegments {
    /// Whether a search may leave out distant segments.
    #[must_use]
    pub fn applies_to(spec: &SearchSpec) -> bool {
        spec.params
            .recall
            .is_some_and(|recall| recall < RECALL_OF_ALL)
            && !spec.params.exact
            && spec.group_by.is_none()
            && spec.within == DistanceRange::ALL
    }

    /// The search to run in the visited segments. It may ask for more hits than `spec`.
    #[must_use]
    pub fn search_within(spec: &SearchSpec) -> SearchSpec {
        let mut within = spec.clone();
        within.top_k = spec.top_k.max(HITS_MIN);
        within.params.recall = spec
            .params
            .recall
            .map(|recall| recall + SKIPPED_SHARE * (1.0 - recall));
        within
    }

    /// Ranks segments for one query vector of a search to which this [applies](Self::applies_to).
    #[must_use]
    pub fn new<'a>(
        spec: &SearchSpec,
        query: &QueryVector,
        segments: impl Iterator<Item = (SegmentId, &'a SegmentCentroids)>,
    ) -> Self {
        let (mut ranked, sets): (Vec<_>, Vec<_>) = segments
            .enumerate()
            .map(|(at, (id, file))| ((id, at), &file.centroids))
            .unzip();
        let distances = Centroids::distances(&sets, query, spec.metric);
        ranked.sort_unstable_by(|a, b| distances[a.1].total_cmp(&distances[b.1]));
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

    /// The positions of the segments to visit next, given the best hits so far. Empty if the search is
    /// complete.
    pub fn next_round(&mut self, hits: &[Hit]) -> Vec<usize> {
        let visited = self.visited;
        let wanted = if hits.len() < self.hits {
            2 * visited
        } else {
            let rank_of = |hit: &Hit| {
                self.ranked[..visited]
                    .iter()
                    .position(|(id, _)| *id == hit.row.segment)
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
        self.ranked[visited..self.visited]
            .iter()
            .map(|(_, at)| *at)
            .collect()
    }
}
