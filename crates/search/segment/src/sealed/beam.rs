//! Divides the default beam of a search among the graphs of its segments.
//!
//! A segment with a tenth of the rows usually has about a tenth of the hits, and needs about a tenth
//! of the beam to find them. If it turns out to have many more, it is searched again with the whole
//! beam.

use std::ops::Bound;

use crate::{SearchParams, SearchSpec};

/// A segment's part allows for this number of standard deviations above its expected value.
const DEVIATIONS: f64 = 2.0;
/// A narrower beam loses its way to the query too often.
const EF_MIN: usize = 8;

/// A segment's part of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Beam {
    /// The beam width.
    pub(super) ef: usize,
    /// The beam is too narrow if the segment has this many of the hits. May be more than `top_k`.
    pub(super) hits_max: usize,
}

impl Beam {
    /// The part of a segment with `rows` of all `rows_searched`. `ef_min` gives the width that its
    /// graph needs for a number of hits. `None` if the segment gets the whole beam.
    ///
    /// It does with a filter, because the passing rows of the other segments are not known.
    pub(super) fn of(
        spec: &SearchSpec,
        rows: usize,
        rows_searched: usize,
        ef_min: impl FnOnce(usize) -> usize,
    ) -> Option<Self> {
        let is_plain = spec.params.ef.is_none()
            && spec.filter.is_none()
            && spec.group_by.is_none()
            && spec.within.from == Bound::Unbounded;
        if !is_plain || 2 * rows > rows_searched {
            return None;
        }
        let share = rows as f64 / rows_searched as f64;
        let whole = SearchParams::EF_DEFAULT.max(spec.top_k);
        let hits = part(spec.top_k, share);
        let ef = part(whole, share)
            .max(2 * hits)
            .max(ef_min(hits.min(spec.top_k)))
            .max(EF_MIN);
        let hits_max = hits + 1;
        (ef < whole).then_some(Self { ef, hits_max })
    }
}

/// How many of `whole` things a segment with this share of the rows has, allowing for chance.
pub(super) fn part(whole: usize, share: f64) -> usize {
    let mean = whole as f64 * share;
    (mean + DEVIATIONS * (mean * (1.0 - share)).sqrt()).ceil() as usize
}
