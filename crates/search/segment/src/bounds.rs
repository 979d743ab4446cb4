//! What the segments that a search has visited tell the later ones.

use std::ops::Bound;

use holdfast_index::Estimate;

use crate::{Candidates, Hit, SearchSpec};

/// An assumed margin counts this many times, so that a bound is seldom too near.
const ASSUMED_MARGINS: f32 = 2.0;

/// The bound of each query vector of a search: a [rank](Hit::rank) within which other segments have all the
/// hits that the search wants. A scan may leave out the rows beyond it, which changes no hit. Rows of
/// exactly that rank stay, because their distances and keys decide.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Bounds {
    top_k: usize,
    /// For each query vector, the ranks that its `top_k` best rows so far have at most, ascending.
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
            let margins = list.reach.map_or(1.0, |_| ASSUMED_MARGINS);
            let at_most = |it: &Estimate| it.distance + margins * it.margin;
            let compared = list.compared.iter().map(|it| it.rank);
            self.add(query, compared.chain(list.estimated.iter().map(at_most)));
        }
    }

    /// Like [`Self::add_candidates`], for a segment that returns hits.
    pub fn add_hits(&mut self, lists: &[Vec<Hit>]) {
        for (query, hits) in lists.iter().enumerate() {
            self.add(query, hits.iter().map(|it| it.rank));
        }
    }

    fn add(&mut self, query: usize, ranks: impl Iterator<Item = f32>) {
        let nearest = &mut self.nearest[query];
        // A row without a usable estimate is listed at minus infinity.
        nearest.extend(ranks.filter(|it| it.is_finite()));
        nearest.sort_by(f32::total_cmp);
        nearest.truncate(self.top_k);
    }

    /// Whether the final hits of a query vector confirm its bound. They don't if estimates were far
    /// off, or if several segments have the same key. Rows that were left out may then be hits.
    #[must_use]
    pub fn is_confirmed(&self, query: usize, hits: &[Hit], spec: &SearchSpec) -> bool {
        let last = hits.iter().map(|it| it.rank).reduce(f32::max);
        let needed = match (last, spec.within.to) {
            (Some(last), _) if hits.len() >= spec.top_k => last,
            (_, Bound::Included(end) | Bound::Excluded(end)) => end,
            (_, Bound::Unbounded) => f32::INFINITY,
        };
        self.of(query) >= needed
    }
}
