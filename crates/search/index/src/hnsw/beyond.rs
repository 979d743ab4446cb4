//! Searches in a range with a lower bound, such as the later pages of an iterator.
//!
//! An index with codes walks past the nearer rows if they are few, and otherwise
//! [scans](Search::scan_codes_from). An index without codes has no fast scan, so it has a walk for ranges.

use std::{
    cell::{Cell, RefCell},
    iter::successors,
    ops::Bound,
};

use super::{
    distances::{CodeDistances, ExactDistances},
    plan::HnswPlan,
    rescore::{MARGIN_SAMPLE, Rescore},
    search::{Answer, Search},
    target::HnswEffort,
    walk::{Candidate, RangeWalkParams, Side, nearest_beyond},
    widening::Widening,
};
use crate::{
    calibration::RecallTarget,
    estimates::Estimates,
    method::{BeamWidth, GraphCodes, SearchShape},
    search::{Cancelled, DistanceRange, SearchMethod},
};

/// A walk in a range may compute at least this number of distances before a scan replaces it.
const BUDGET_MIN: usize = 1024;
/// The beam width with which the rows nearer than the lower bound are counted first.
const COUNTING_WIDTH_MIN: usize = 32;
/// A beam of fixed width grows by this many slots for each row that is dropped.
const SLOTS_PER_ROW: usize = 2;

impl Search<'_> {
    /// The distance at the lower bound of the range, if it has one.
    #[inline(always)]
    pub(super) fn range_start(&self) -> Option<f32> {
        match self.within.from {
            Bound::Included(start) | Bound::Excluded(start) => Some(start),
            Bound::Unbounded => None,
        }
    }

    /// Runs an ordinary search for more hits, and drops the rows nearer than `start`. Returns `None`
    /// if so many rows are nearer that a scan is the better choice.
    pub(super) fn hits_after_nearer_rows(
        &self,
        start: f32,
        query: &[f32],
        by_codes: &CodeDistances<'_>,
        exact: &dyn Fn(usize) -> f32,
    ) -> Result<Option<(Estimates, SearchMethod)>, Cancelled> {
        let Some(nearer) = self.count_nearer(start, query, by_codes)? else {
            return Ok(None);
        };
        // Add slack, because the count may be a little low. Most misses are among the last rows,
        // which are then surplus.
        let k = self.plan.k + nearer + nearer / 4 + 2;
        // The hits are among the farthest of these rows, which a walk misses up to twice as often.
        let strictness = 1.0 + nearer as f32 / (nearer + self.plan.k) as f32;
        let stricter = |target: RecallTarget| RecallTarget {
            recall: 1.0 - (1.0 - target.recall) / strictness,
            limit: k,
        };
        let ef = match self.plan.target {
            Some(_) => k,
            None => self.plan.ef + SLOTS_PER_ROW * (k - self.plan.k),
        };
        let effort = self
            .plan
            .target
            .map(stricter)
            .map_or(HnswEffort::Beam(ef), HnswEffort::Recall);
        let unbounded = Search {
            plan: HnswPlan::new(self.index, k, effort, ef, self.plan.first.shape.passing),
            within: &DistanceRange::ALL,
            distances: Cell::new(0),
            detours: RefCell::default(),
            ..*self
        };
        let (found, method) = unbounded.hits(exact)?;
        self.distances.update(|sum| sum + unbounded.distances.get());
        let mut hits = found.exact;
        hits.retain(|hit| self.lower_bound().contains(hit.distance));
        if hits.len() < self.plan.k {
            return Ok(None);
        }
        hits.truncate(self.plan.k);
        hits.retain(|hit| self.within.contains(hit.distance));
        Ok(Some((hits.into(), method)))
    }

    /// Estimates how many allowed rows are nearer than `start`. `None` if a scan is faster than
    /// walking past them.
    fn count_nearer(
        &self,
        start: f32,
        query: &[f32],
        by_codes: &CodeDistances<'_>,
    ) -> Result<Option<usize>, Cancelled> {
        let shape = self.plan.first.shape;
        let method = match shape.codes {
            GraphCodes::Blocks => SearchMethod::RankedWalk,
            _ => SearchMethod::CodeWalk,
        };
        // This way takes two walks, but a scan of a range also costs at least twice as much as others.
        let rows_max = shape.width_max(method);
        let width_max = rows_max.saturating_sub(self.index.depth(self.plan.k, self.allowed()));
        let widths = successors(Some(COUNTING_WIDTH_MIN), |width| Some(width + width / 2));
        let mut walk = Widening::new(self.index, query, by_codes, method);
        for width in widths.take_while(|width| *width <= width_max) {
            let beam = walk.widen(width, self.cancel)?;
            let nearer = &beam[..beam.partition_point(|it| it.distance <= start)];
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

    /// The hits in a range with a lower bound, in an index without codes.
    pub(super) fn hits_beyond(&self, by_vectors: &ExactDistances<'_>) -> Answer {
        let Some(mut nearest) = self.walk_beyond(by_vectors)? else {
            return self.scan(by_vectors.exact);
        };
        nearest.truncate(self.plan.k.max(MARGIN_SAMPLE));
        let mut rescore = Rescore::new(self, by_vectors.exact, by_vectors)?;
        rescore.add(&nearest)?;
        rescore.add_near_duplicates()?;
        Ok((rescore.into_hits(), SearchMethod::VectorWalk))
    }

    /// The nearest allowed nodes whose distance is not below the range. `None` if a scan is the
    /// better choice.
    fn walk_beyond(
        &self,
        distance: &ExactDistances<'_>,
    ) -> Result<Option<Vec<Candidate>>, Cancelled> {
        let index = self.index;
        let shape = SearchShape {
            width: BeamWidth::Fixed(self.plan.ef),
            ..self.plan.first.shape
        };
        if !shape.choose().method.is_walk() {
            return Ok(None);
        }
        let params = RangeWalkParams {
            settled: shape.settled(self.plan.ef),
            k: self.plan.k,
            budget: shape.passing().max(BUDGET_MIN),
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
