//! What the segments that a search has visited tell the later ones.

use std::ops::Bound;

use holdfast_index::{Estimate, Estimates};

use crate::{Candidates, Hit, SearchSpec};

/// An assumed margin counts this many times, so that a bound is seldom too near.
const ASSUMED_MARGINS: f32 = 2.0;

/// How the search of a segment gains from a bound, in the order in which segments are visited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BoundUse {
    /// Its index ignores bounds.
    None,
    /// It has a graph, which is walked or scanned.
    Graph,
    /// It has no index, and is scanned.
    Scan,
}

/// The bound of each query vector of a search: a distance within which other segments have all the
/// hits that the search wants. A segment may leave out the rows that are farther. Rows at exactly
/// that distance stay, because their keys decide.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Bounds {
    top_k: usize,
    /// For each query vector, the distances that its `top_k` nearest rows so far have at most, ascending.
    nearest: Vec<Vec<f32>>,
}

impl Bounds {
    /// No query vector has a bound.
    pub const NONE: Self = Self {
        top_k: 0,
        nearest: Vec::new(),
    };

    /// The bounds of a search before its first segment.
    #[must_use]
    pub fn new(spec: &SearchSpec) -> Self {
        Self {
            top_k: spec.top_k,
            nearest: vec![Vec::new(); spec.queries.len()],
        }
    }

    /// The bound of the query vector at this position. Infinite if it has none.
    #[must_use]
    pub fn of(&self, query: usize) -> f32 {
        let nearest = self.nearest.get(query).filter(|it| it.len() == self.top_k);
        nearest
            .and_then(|it| it.last().copied())
            .unwrap_or(f32::INFINITY)
    }

    /// Takes the candidates of a segment into account. The order of segments makes no difference.
    pub fn add_candidates(&mut self, candidates: &Candidates) {
        for (query, list) in candidates.lists.iter().enumerate() {
            let Estimates {
                exact,
                estimated,
                reach,
            } = list;
            let margins = reach.map_or(1.0, |_| ASSUMED_MARGINS);
            let at_most = |it: &Estimate| it.distance + margins * it.margin;
            let exact = exact.iter().map(|it| it.distance);
            self.add(query, exact.chain(estimated.iter().map(at_most)));
        }
    }

    /// Like [`Self::add_candidates`], for a segment that returns hits.
    pub fn add_hits(&mut self, lists: &[Vec<Hit>]) {
        for (query, hits) in lists.iter().enumerate() {
            self.add(query, hits.iter().map(|it| it.distance));
        }
    }

    fn add(&mut self, query: usize, distances: impl Iterator<Item = f32>) {
        let nearest = &mut self.nearest[query];
        // A row without a usable estimate is listed at minus infinity.
        nearest.extend(distances.filter(|it| it.is_finite()));
        nearest.sort_by(f32::total_cmp);
        nearest.truncate(self.top_k);
    }

    /// Whether the final hits of a query vector confirm its bound. They don't if estimates were far
    /// off, or if several segments have the same key. Rows that were left out may then be hits.
    #[must_use]
    pub fn is_confirmed(&self, query: usize, hits: &[Hit], spec: &SearchSpec) -> bool {
        let needed = match (hits.last(), spec.within.to) {
            (Some(last), _) if hits.len() >= spec.top_k => last.distance,
            (_, Bound::Included(end) | Bound::Excluded(end)) => end,
            (_, Bound::Unbounded) => f32::INFINITY,
        };
        self.of(query) >= needed
    }
}
