//! Searches in a range with a lower bound, such as the later pages of an iterator.

use std::{
    cell::{Cell, RefCell},
    ops::Bound,
};

use super::{
    distances::{CodeDistances, ExactDistances, ExactUpTo},
    rescore::{MARGIN_SAMPLE, Rescore},
    search::{Answer, Search},
    walk::{Candidate, NodeDistance, RangeWalkParams, Side, nearest_beyond},
    widening::{BlockUse, Widening},
};
use crate::{
    calibration::RecallTarget,
    estimates::Estimates,
    search::{Cancelled, DistanceRange, SearchMethod},
};

/// A walk in a range may compute at least this number of distances before a scan replaces it.
const BUDGET_MIN: usize = 1024;
/// The beam widths that are tried for counting the rows nearer than the lower bound. If even the
/// last is too narrow, there are too many such rows to find and drop.
const COUNTING_WIDTHS: [usize; 7] = [32, 64, 96, 128, 192, 320, 512];

impl Search<'_> {
    /// Runs an ordinary search, which stops at its recall target, and drops the rows nearer than
    /// `bound`. Returns `None` if there is no target, or too many rows are nearer.
    pub(super) fn hits_after_nearer_rows(
        &self,
        bound: f32,
        query: &[f32],
        by_codes: &CodeDistances<'_>,
        exact: &dyn Fn(usize) -> f32,
    ) -> Result<Option<(Estimates, SearchMethod)>, Cancelled> {
        let Some(target) = self.target else {
            return Ok(None);
        };
        let Some(nearer) = self.count_nearer(bound, query, by_codes)? else {
            return Ok(None);
        };
        // Add slack, because the count may be a little low. Most misses are among the last rows,
        // which are then surplus.
        let k = self.k + nearer + nearer / 4 + 2;
        let unbounded = Search {
            k,
            ef: k,
            target: Some(RecallTarget { limit: k, ..target }),
            within: &DistanceRange::ALL,
            distances: Cell::new(0),
            detours: RefCell::default(),
            ..*self
        };
        let (found, method) = unbounded.hits(exact)?;
        self.distances.update(|sum| sum + unbounded.distances.get());
        let mut hits = found.exact;
        hits.retain(|hit| self.lower_bound().contains(hit.distance));
        if hits.len() < self.k {
            return Ok(None);
        }
        hits.truncate(self.k);
        hits.retain(|hit| self.within.contains(hit.distance));
        Ok(Some((hits.into(), method)))
    }

    /// Estimates how many allowed rows are nearer than `bound`. `None` if there are too many to
    /// count.
    fn count_nearer(
        &self,
        bound: f32,
        query: &[f32],
        by_codes: &CodeDistances<'_>,
    ) -> Result<Option<usize>, Cancelled> {
        let block_use = self.tuning.blocks_serve.then_some(BlockUse::Screening);
        let mut walk = Widening::new(self.index, query, by_codes, block_use);
        for width in COUNTING_WIDTHS {
            let beam = walk.widen(width, self.cancel)?;
            let nearer = &beam[..beam.partition_point(|it| it.distance <= bound)];
            if nearer.len() + nearer.len() / 4 < beam.len() {
                return Ok(Some(
                    nearer.iter().filter(|it| self.allows(it.node)).count(),
                ));
            }
        }
        Ok(None)
    }

    /// The range without its upper bound. Rows beyond that count as found, and are removed at the end.
    fn lower_bound(&self) -> DistanceRange {
        DistanceRange {
            from: self.within.from,
            to: Bound::Unbounded,
        }
    }

    /// Finds the hits beyond a lower bound with a walk over codes. Reads full vectors only for rows
    /// that are near or below the bound.
    pub(super) fn hits_beyond_by_codes(
        &self,
        bound: f32,
        by_vectors: &ExactDistances<'_>,
        by_codes: &CodeDistances<'_>,
    ) -> Answer {
        let Some(mut nearest) = self.walk_beyond(&ExactUpTo::new(bound, by_codes, by_vectors))?
        else {
            return self.scan(by_vectors.exact);
        };
        for candidate in &mut nearest {
            candidate.distance = by_codes.distance(candidate.node);
        }
        nearest.sort();
        let mut rescore = Rescore::new(self, by_vectors.exact, by_codes)?;
        // Rows whose codes are indistinguishable from the hits' may have kept nearer rows out of
        // the beam.
        if !rescore.add(&nearest)? || rescore.is_crowded(&nearest) {
            return self.hits_beyond(by_vectors, by_codes);
        }
        rescore.add_near_duplicates()?;
        Ok((rescore.into_hits(), SearchMethod::Graph))
    }

    /// The hits in a range with a lower bound, by a walk with exact distances. `distance` is the one
    /// by which near-duplicates are ruled out.
    pub(super) fn hits_beyond(
        &self,
        by_vectors: &ExactDistances<'_>,
        distance: &dyn NodeDistance,
    ) -> Answer {
        let Some(mut nearest) = self.walk_beyond(by_vectors)? else {
            return self.scan(by_vectors.exact);
        };
        nearest.truncate(self.k.max(MARGIN_SAMPLE));
        for candidate in &mut nearest {
            candidate.distance = distance.distance(candidate.node);
        }
        let mut rescore = Rescore::new(self, by_vectors.exact, distance)?;
        rescore.add(&nearest)?;
        rescore.add_near_duplicates()?;
        Ok((rescore.into_hits(), SearchMethod::Graph))
    }

    /// The nearest allowed nodes whose distance is not below the range. `None` if a scan is the
    /// better choice.
    fn walk_beyond<D: NodeDistance>(
        &self,
        distance: &D,
    ) -> Result<Option<Vec<Candidate>>, Cancelled> {
        let index = self.index;
        let allowed = self.allowed();
        if allowed == 0 {
            return Ok(Some(Vec::new()));
        }
        if self.scan_is_as_cheap(self.ef) {
            return Ok(None);
        }
        let params = RangeWalkParams {
            settled: self.settled(allowed),
            k: self.k,
            budget: allowed.max(BUDGET_MIN),
        };
        let near_end = self.lower_bound();
        let side = |node: u32, distance: f32| {
            if !self.allows(node) {
                Side::Refused
            } else if near_end.contains(distance) {
                Side::Beyond
            } else {
                Side::Nearer
            }
        };
        let start = index.start(distance);
        let graph = (index.base(), self.blind_spots);
        nearest_beyond(graph, start, &params, distance, side, self.cancel)
    }
}
