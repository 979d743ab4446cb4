//! The rows that could be hits, when each distance is only known to lie in an interval.
//!
//! A row whose interval starts after `k` others have ended is not a hit.

use std::ops::Bound;

use crate::search::{DistanceRange, Neighbor, TopK};

/// The largest norm of a row or query for which no sum overflows.
const LENGTH_MAX: f32 = 1e15;
/// Added to each norm, to cover all squares that may have underflowed.
const LENGTH_MIN: f32 = 1e-15;

/// Returns a vector's norm, given its squared norm. `None` if the norm is too large or not finite.
#[inline(always)]
pub(super) fn length_from(square: f32) -> Option<f32> {
    Some(square.sqrt() + LENGTH_MIN).filter(|&length| length <= LENGTH_MAX)
}

/// Returns the relative allowance for rounding errors. A sum of `dim` products, in any order, is
/// off by at most about `dim * EPSILON / 2` of their absolute sum. The allowance covers eight such
/// sums, in the exact kernel and in an interval.
pub(super) fn rounding(dim: usize) -> f32 {
    4.0 * (dim + 16) as f32 * f32::EPSILON
}

/// The candidates of one query.
pub(super) struct Shortlist {
    nearest: f32,
    farthest: f32,
    ends: TopK,
    /// The candidate rows, each with the lower bound of its distance.
    candidates: Vec<Neighbor>,
}

impl Shortlist {
    /// Creates a shortlist for the `k` nearest of `rows` rows.
    pub(super) fn new(k: usize, rows: usize, within: &DistanceRange) -> Self {
        let value = |bound, unbounded| match bound {
            Bound::Included(value) | Bound::Excluded(value) => value,
            Bound::Unbounded => unbounded,
        };
        Self {
            nearest: value(within.from, f32::NEG_INFINITY),
            farthest: value(within.to, f32::INFINITY),
            ends: TopK::new(k, rows),
            candidates: Vec::with_capacity(128),
        }
    }

    /// The current upper bound on the distance of any hit.
    #[inline(always)]
    pub(super) fn farthest(&self) -> f32 {
        self.farthest
    }

    /// Number of candidates.
    pub(super) fn len(&self) -> usize {
        self.candidates.len()
    }

    /// Adds a row unless its interval rules it out.
    #[inline(always)]
    pub(super) fn offer(&mut self, row: usize, (start, end): (f32, f32)) {
        if start > self.farthest || end < self.nearest {
            return;
        }
        let at = |distance| Neighbor {
            row: row as u32,
            distance,
        };
        self.candidates.push(at(start));
        // Only a row that is certainly in the range displaces others.
        if start > self.nearest && end < self.farthest {
            self.ends.offer(at(end));
            self.farthest = self.ends.farthest().unwrap_or(self.farthest);
        }
    }

    /// Drops the candidates that later rows have ruled out.
    pub(super) fn prune(&mut self) {
        self.candidates.retain(|it| it.distance <= self.farthest);
    }

    /// Returns the candidates, each with the lower bound of its distance, nearest first.
    pub(super) fn into_sorted(mut self) -> Vec<Neighbor> {
        self.prune();
        self.candidates.sort_unstable();
        self.candidates
    }
}
