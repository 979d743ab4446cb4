//! What the segments that a search has visited tell the later ones.

use crate::Hit;

/// The bound of each query vector of a search: a distance within which other segments have all the
/// hits that the search wants. A segment may leave out the rows that are farther. Rows at exactly
/// that distance stay, because their keys decide.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Bounds(pub(crate) Vec<f32>);

impl Bounds {
    /// No query vector has a bound.
    pub const NONE: Self = Self(Vec::new());

    /// The bounds that these hits set for a search of `top_k`. Each list must be sorted nearest first.
    #[must_use]
    pub fn of_hits(lists: &[Vec<Hit>], top_k: usize) -> Self {
        let last = |hits: &Vec<Hit>| Some(hits.get(top_k.checked_sub(1)?)?.distance);
        let bounds = lists.iter().map(|hits| last(hits).unwrap_or(f32::INFINITY));
        Self(bounds.collect())
    }

    /// The bound of the query vector at this position. Infinite if it has none.
    #[must_use]
    pub fn of(&self, query: usize) -> f32 {
        self.0.get(query).copied().unwrap_or(f32::INFINITY)
    }
}
