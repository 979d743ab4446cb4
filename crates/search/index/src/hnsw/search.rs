//! Runs one search in an HNSW index, by a walk or a scan.

use std::{
    borrow::Cow,
    cell::{Cell, RefCell},
};

use super::{
    blind_spots::{BlindSpots, LINKS_KEPT},
    blocks::{Blocks, EstimateQuery},
    distances::{CodeDistances, ExactDistances},
    filtered_block_walk::{PassingPool, walk_blocks},
    index::HnswIndex,
    plan::{Attempt, HnswPlan},
    rescore::Rescore,
    tuning::Tuning,
    walk::{Candidate, FilteredWalkParams, NodeDistance, NodeFilter, nearest, nearest_passing},
    widening::Widening,
};
use crate::{
    allow::{AllowedRows, BitSet},
    estimates::{Estimate, Estimates},
    kernel::Scan,
    method::SearchShape,
    rows::float_query,
    search::{Cancel, Cancelled, DistanceRange, Neighbor, SearchMethod, SearchStats, TopK},
    vectors::{QueryVector, VectorData},
};

/// A filtered walk may expand this many nodes on its way to the query, besides those of its beam.
const EXPANSIONS_MIN: usize = 60;
/// A walk is repeated with this many extra slots per slot of its beam if the query is far from all
/// rows, or if near-duplicates fill the beam.
const EXTRA_PER_PLACE: usize = 3;
/// Rows compared between two checks of the cancel flag.
const ROWS_PER_POLL: usize = 1024;

pub(super) struct Search<'a> {
    pub(super) index: &'a HnswIndex,
    pub(super) blind_spots: &'a BlindSpots,
    pub(super) tuning: &'a Tuning,
    pub(super) data: &'a VectorData<'a>,
    pub(super) query: &'a QueryVector,
    pub(super) plan: HnswPlan,
    pub(super) allow: AllowedRows<'a>,
    pub(super) within: &'a DistanceRange,
    /// Whether to return only estimates, which the caller rescores with the vectors.
    pub(super) only_estimates: bool,
    /// Whether to return the first walk's beam as the candidates, without further effort.
    pub(super) only_beam: bool,
    /// Called with each data row that will be compared soon. Set if vectors may have to come from
    /// disk.
    pub(super) read_ahead: Option<&'a dyn Fn(u32)>,
    pub(super) cancel: &'a Cancel,
    /// Distances computed or estimated so far.
    pub(super) distances: Cell<u64>,
    /// Nodes with near-duplicates that a filtered walk has expanded. A near-duplicate may pass the
    /// filter even if the node does not.
    pub(super) detours: RefCell<Vec<u32>>,
}

impl Scan for Search<'_> {
    type Out = Result<(Estimates, SearchStats), Cancelled>;

    fn run(self, exact: impl Fn(usize) -> f32) -> Self::Out {
        let (hits, method) = self.hits(&|row| {
            self.distances.update(|count| count + 1);
            exact(row)
        })?;
        let distances = self.distances.get();
        Ok((hits, SearchStats { method, distances }))
    }
}

/// The hits, and how they were found.
pub(super) type Answer = Result<(Estimates, SearchMethod), Cancelled>;

impl Search<'_> {
    pub(super) fn hits(&self, exact: &dyn Fn(usize) -> f32) -> Answer {
        let index = self.index;
        let Attempt { shape, method, .. } = &self.plan.first;
        if *method == SearchMethod::ExactScan {
            return self.scan(exact);
        }
        let by_vectors = ExactDistances {
            order: index.order(),
            exact,
            read_ahead: self.read_ahead,
        };
        let wide = float_query(self.query, index.metric());
        let Some(by_codes) = CodeDistances::new(index, &wide, &self.distances) else {
            if self.range_start().is_some() {
                return self.hits_beyond(&by_vectors);
            }
            return match self.walk_wide_enough(&wide, &by_vectors, exact)? {
                Some(answer) => Ok(answer),
                None => self.scan(exact),
            };
        };
        if let Some(start) = self.range_start() {
            return match self.hits_after_nearer_rows(start, &wide, &by_codes, exact)? {
                Some(answer) => Ok(answer),
                None => self.scan_codes_from(start, &by_codes.in_order(), exact),
            };
        }
        match self.walk_wide_enough(&wide, &by_codes, exact)? {
            Some(answer) => Ok(answer),
            None if shape.scan().method == SearchMethod::ExactScan => self.scan(exact),
            None => self.scan_codes(&by_codes.in_order(), exact),
        }
    }

    /// The hits of a walk. `None` if a scan is the better choice.
    ///
    /// Nodes that `distance` can't distinguish from the hits may fill the beam and hide nearer
    /// nodes. If there are many, the walk is repeated with extra slots. It is also repeated if the
    /// query is far from all rows, or if a few groups of near-duplicates fill the beam.
    fn walk_wide_enough<D: NodeDistance>(
        &self,
        query: &[f32],
        distance: &D,
        exact: &dyn Fn(usize) -> f32,
    ) -> Result<Option<(Estimates, SearchMethod)>, Cancelled> {
        let mut attempt = self.plan.first;
        while attempt.method.is_walk() {
            let Attempt {
                mut extra,
                shape,
                method,
                steps,
            } = attempt;
            let found = if let Some(steps) = &steps {
                self.walk_to_target(&attempt, steps, query, distance)?
            } else {
                // A walk with too few nodes did not reach all of the graph.
                let found = self.walk(&shape, method, extra, query, distance)?;
                found.filter(|it| it.len() >= self.plan.k.min(shape.passing()))
            };
            let Some(found) = found else {
                return Ok(None);
            };
            if self.only_beam {
                return Ok(Some((self.listed(&found), method)));
            }
            let is_far = |first: &Candidate| {
                self.plan.target.is_none() && self.tuning.is_far(query, first.distance)
            };
            if extra == 0 && (found.first().is_some_and(is_far) || self.mostly_in_groups(&found)) {
                extra = EXTRA_PER_PLACE * self.plan.target.map_or(self.plan.ef, |_| found.len());
            } else {
                let mut rescore = Rescore::new(self, exact, distance)?;
                let cut_off = !rescore.add(&found)? && rescore.is_crowded(&found);
                rescore.add_near_duplicates()?;
                let unclear = rescore.unclear();
                if !cut_off && unclear < self.spare() + extra {
                    return Ok(Some((rescore.into_hits(), method)));
                }
                extra = (2 * extra).max(unclear + unclear / 4).max(self.spare());
            }
            attempt = self.plan.attempt(self.index, extra);
        }
        Ok(None)
    }

    /// Converts nodes to estimates whose errors are unknown.
    fn listed(&self, found: &[Candidate]) -> Estimates {
        let estimate = |candidate: &Candidate| Estimate {
            row: self.row(candidate.node),
            distance: candidate.distance,
            margin: f32::INFINITY,
        };
        Estimates {
            estimated: found.iter().map(estimate).collect(),
            ..Estimates::default()
        }
    }

    /// Whether the nearest node, and most of the others, have several near-duplicates.
    fn mostly_in_groups(&self, found: &[Candidate]) -> bool {
        let in_group =
            |c: &&Candidate| self.blind_spots.near_duplicates(c.node).len() >= LINKS_KEPT;
        found.first().filter(in_group).is_some()
            && 2 * found.iter().filter(in_group).count() > found.len()
    }

    /// The nearest allowed nodes, by a walk whose beam has `extra` more slots than `ef`. `None` if
    /// a filter has made it so long that it gave up.
    fn walk<D: NodeDistance>(
        &self,
        shape: &SearchShape,
        method: SearchMethod,
        extra: usize,
        query: &[f32],
        distance: &D,
    ) -> Result<Option<Vec<Candidate>>, Cancelled> {
        let index = self.index;
        let width = self.plan.ef + extra;
        if method == SearchMethod::RankedWalk && matches!(self.allow, AllowedRows::All) {
            let mut walk = Widening::new(index, query, distance, method);
            let found = walk.widen(width, self.cancel)?.to_vec();
            self.distances.update(|count| count + walk.estimates());
            return Ok(Some(found));
        }
        if let (SearchMethod::RankedWalk, Some(neighbours), Some(codes), AllowedRows::Bits(bits)) =
            (method, index.neighbours(), index.codes(), self.allow)
        {
            let query = neighbours.query(query, codes.mean.get(), index.metric());
            let blocks = neighbours.blocks(index, codes);
            let found = self.filtered_block_walk(shape, bits, blocks, &query, distance)?;
            self.distances.update(|count| count + query.estimates.get());
            return Ok(found);
        }
        let start = index.start(distance);
        let AllowedRows::Bits(bits) = self.allow else {
            return nearest(index.base(), start, width, distance, self.cancel).map(Some);
        };
        let settled = shape.settled(self.plan.ef) + extra;
        let params = FilteredWalkParams {
            settled,
            keep: settled.max(self.plan.k + self.spare() + extra),
            budget: shape.forced.map_or(shape.passing(), |_| shape.rows),
        };
        let filter = self.filter(bits);
        nearest_passing(index.base(), start, &params, distance, &filter, self.cancel)
    }

    /// Like [`Self::walk`], for the rows in `bits`, by the 1-bit estimates of blocks.
    fn filtered_block_walk<D: NodeDistance>(
        &self,
        shape: &SearchShape,
        bits: &BitSet,
        blocks: Blocks<'_>,
        query: &EstimateQuery,
        distance: &D,
    ) -> Result<Option<Vec<Candidate>>, Cancelled> {
        let start = self.index.start(distance);
        let (width, detour) = shape.ranked_pool(self.plan.ef);
        let pool = PassingPool::new(width, detour, self.filter(bits));
        // A filter may pass far fewer rows near this query than elsewhere.
        let expected = shape.slots(SearchMethod::RankedWalk) as usize;
        let scan = shape.width_max(SearchMethod::RankedWalk);
        let budget = EXPANSIONS_MIN + (scan / 2).max(expected + expected / 2);
        walk_blocks(blocks, start, pool, budget, query, distance, self.cancel)
    }

    /// The data rows that are allowed, ascending.
    pub(super) fn allowed_rows(&self) -> Vec<u32> {
        self.allowed_data_rows().positions()
    }

    /// One bit for each data row, which is set if the row is allowed.
    pub(super) fn allowed_data_rows(&self) -> Cow<'_, BitSet> {
        let rows = self.index.len();
        let AllowedRows::Bits(bits) = self.allow else {
            return Cow::Owned(BitSet::full(rows));
        };
        match self.index.segment_rows() {
            None if bits.len() == rows => Cow::Borrowed(bits),
            None => Cow::Owned(BitSet::from_words(bits.words().to_vec(), rows)),
            Some(rows) => Cow::Owned(BitSet::from_values(rows, |row| bits.get(row as usize))),
        }
    }

    /// Number of rows that are allowed.
    pub(super) fn allowed(&self) -> usize {
        match self.allow {
            AllowedRows::All => self.index.len(),
            AllowedRows::Bits(bits) => bits.count().min(self.index.len()),
        }
    }

    /// Number of nodes besides the hits that a walk or a scan keeps for the exact comparison.
    /// Ordinary rows need fewer.
    pub(super) fn spare(&self) -> usize {
        self.plan.k.max(20)
    }

    /// The filter of a walk.
    fn filter(&self, bits: &BitSet) -> NodeFilter<impl Fn(u32) -> bool, impl Fn(u32)> {
        NodeFilter {
            passes: move |node| bits.get(self.row(node) as usize),
            expanded: move |node| self.note_detour(node),
        }
    }

    /// Remembers a node that a filtered walk has expanded, if it has near-duplicates.
    #[inline(always)]
    pub(super) fn note_detour(&self, node: u32) {
        if !self.blind_spots.near_duplicates(node).is_empty() {
            self.detours.borrow_mut().push(node);
        }
    }

    /// Whether the row of a node that has been compared may be returned.
    #[inline(always)]
    pub(super) fn allows(&self, node: u32) -> bool {
        let row = || self.index.segment_row(self.index.data_row(node));
        matches!(self.allow, AllowedRows::All) || self.allow.allows(row() as usize)
    }

    #[inline(always)]
    fn row(&self, node: u32) -> u32 {
        self.index.segment_row(self.index.order()[node as usize])
    }

    /// Compares every allowed row exactly.
    pub(super) fn scan(&self, exact: &dyn Fn(usize) -> f32) -> Answer {
        let mut top = TopK::new(self.plan.k, self.index.len());
        for (i, data_row) in self.allowed_rows().into_iter().enumerate() {
            if i % ROWS_PER_POLL == 0 {
                self.cancel.check()?;
            }
            let distance = exact(data_row as usize);
            if self.within.contains(distance) {
                let row = self.index.segment_row(data_row);
                top.offer(Neighbor { row, distance });
            }
        }
        Ok((top.into_sorted().into(), SearchMethod::ExactScan))
    }
}
