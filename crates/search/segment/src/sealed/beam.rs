//! Divides the hits of a search among the graphs of its segments.
//!
//! A segment with a tenth of the rows usually has about a tenth of the hits, and reaches the recall target
//! for those with a narrower beam. If it turns out to have many more, it is searched again for all.

use std::ops::Bound;

use crate::SearchSpec;

/// A segment's part allows for this number of standard deviations above its expected value.
const DEVIATIONS: f64 = 2.0;

/// A segment's part of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Beam {
    /// The number of hits for which it must reach the target.
    pub(super) limit: usize,
    /// The beam is too narrow if the segment has this many of the hits. May be more than `top_k`.
    pub(super) hits_max: usize,
}

impl Beam {
    /// The part of a segment with `rows` of all live `rows_searched`. `None` if it is searched for all hits.
    ///
    /// It is with a filter, because the passing rows of the other segments are not known.
    pub(super) fn of(spec: &SearchSpec, rows: usize, rows_searched: usize) -> Option<Self> {
        let is_plain = spec.params.ef.is_none()
            && spec.params.recall.is_some()
            && spec.filter.is_none()
            && spec.group_by.is_none()
            && spec.within.from == Bound::Unbounded;
        if !is_plain || rows == 0 || 2 * rows > rows_searched {
            return None;
        }
        let share = rows as f64 / rows_searched as f64;
        Some(Self {
            // A hit is in the same segment as this share of the others.
            limit: 1 + (share * spec.top_k.saturating_sub(1) as f64).round() as usize,
            hits_max: part(spec.top_k, share) + 1,
        })
    }
}

/// How many of `whole` things a segment with this share of the rows has, allowing for chance.
pub(super) fn part(whole: usize, share: f64) -> usize {
    let mean = whole as f64 * share;
    (mean + DEVIATIONS * (mean * (1.0 - share)).sqrt()).ceil() as usize
}
