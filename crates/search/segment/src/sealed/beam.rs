//! Gives each segment of a search a share of the hits to find, so that its graph can use a narrower
//! beam.
//!
//! A segment with a tenth of the rows usually has about a tenth of the hits, and reaches the recall
//! target for those with a narrower beam. If it turns out to have many more, its hits
//! [say so](crate::Hit::exceeds_share), and it is searched again for the full `top_k`.

use std::ops::Bound;

use crate::SearchSpec;

/// A segment's share of the hits allows for this many standard deviations above its expected value.
const DEVIATIONS: f64 = 2.0;

/// The share of a search's hits that one segment is expected to supply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Beam {
    /// The number of hits for which the segment must reach the recall target.
    pub(super) limit: usize,
    /// The beam is too narrow if the segment has more of the hits than this. May be more than `top_k`.
    pub(super) share: usize,
}

impl Beam {
    /// Returns the share for a segment that has `rows` of the `rows_searched` stored rows. `None` if
    /// the segment must be searched for the full `top_k`.
    ///
    /// A filtered search always gets `None`, because the passing rows of the other segments are not
    /// known.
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
            // Given one hit in this segment, `share` of the other hits are expected here too.
            limit: 1 + (share * spec.top_k.saturating_sub(1) as f64).round() as usize,
            share: part(spec.top_k, share),
        })
    }

    /// How many rows a graph returns with this share, and for how many it must reach the recall target.
    pub(super) fn limits(beam: Option<Self>, spec: &SearchSpec) -> (usize, usize) {
        let k = spec.top_k;
        beam.map_or((k, k), |beam| ((beam.share + 1).min(k), beam.limit))
    }
}

/// Returns how many of `whole` items to expect in a segment with this `share` of the rows, plus a
/// margin for chance.
pub(super) fn part(whole: usize, share: f64) -> usize {
    let mean = whole as f64 * share;
    (mean + DEVIATIONS * (mean * (1.0 - share)).sqrt()).ceil() as usize
}
