//! Runs one search in an HNSW index, by a walk or a scan.

use std::{
    borrow::Cow,
    cell::{Cell, RefCell},
};

use super::{
    blind_spots::{BlindSpots, LINKS_KEPT},
    block_walk::{NearestPool, PassingPool, walk_blocks, width_for},
    distances::{CodeDistances, ExactDistances},
    index::{HnswIndex, NeighbourCodes},
    rescore::Rescore,
    tuning::Tuning,
    walk::{Candidate, FilteredWalkParams, NodeDistance, NodeFilter, nearest, nearest_passing},
    widening::{BlockUse, Widening},
};
use crate::{
    allow::{AllowedRows, BitSet},
    calibration::RecallTarget,
    estimates::{Estimate, Estimates},
    kernel::Scan,
    rows::float_query,
    search::{Cancel, Cancelled, DistanceRange, Neighbor, SearchMethod, SearchStats, TopK},
    vectors::{QueryVector, VectorData},
};

/// Up to this number of rows, comparing all of them is as fast as a walk.
const SCAN_ROWS_MAX: usize = 128;
/// Number of rows that a scan of codes compares in the time in which a walk expands one node and
/// reads its block. Measured with 384 dimensions.
const ROWS_PER_EXPANSION: usize = 20;
/// Minimum number of expansions on the way to the query.
const EXPANSIONS_MIN: usize = 40;
/// The cost factor of a filtered walk over links. In scanned rows, the walk costs this factor ×
/// settled nodes ÷ the share of nodes that pass. Measured with 384 dimensions.
const ROWS_PER_SETTLED: f64 = 50.0;
/// The minimum cost of a walk per slot of its beam, in rows of a code scan.
const ROWS_PER_PLACE: usize = 16;
/// An index with at most this many rows per beam slot is scanned by its full vectors instead of its
/// codes.
const VECTORS_PER_PLACE: usize = 4;
/// A walk is repeated with this many extra slots per slot of its beam if the query is far from all
/// rows, or if near-duplicates fill the beam.
const EXTRA_PER_PLACE: usize = 3;
/// From this beam width on, a [screened walk](super::screened_walk) is faster than one that ranks
/// nodes by 1-bit estimates.
const SCREENED_WIDTH_MIN: usize = 96;
/// For each hit beyond this number, a walk that ranks by 1-bit estimates needs two slots of `ef`.
const HITS_ESTIMATED_WELL: usize = 10;
/// Rows compared between two checks of the cancel flag.
const ROWS_PER_POLL: usize = 1024;

pub(super) struct Search<'a> {
    pub(super) index: &'a HnswIndex,
    pub(super) blind_spots: &'a BlindSpots,
    pub(super) tuning: &'a Tuning,
    pub(super) data: &'a VectorData<'a>,
    pub(super) query: &'a QueryVector,
    pub(super) k: usize,
    pub(super) ef: usize,
    /// The recall target. If set, it decides the beam width, and `ef` is `k` unless the range has a
    /// lower bound.
    pub(super) target: Option<RecallTarget>,
    pub(super) allow: AllowedRows<'a>,
    pub(super) within: &'a DistanceRange,
    /// Rows beyond this distance may be left out, because other segments have enough nearer ones.
    pub(super) bound: f32,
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
        let width = self.target.map_or(self.ef, |_| self.k);
        if index.len() <= SCAN_ROWS_MAX.max(width.saturating_mul(VECTORS_PER_PLACE)) {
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
            let walk = |extra| match self.target {
                Some(target) => self.walk_to_target(target, extra, &wide, &by_vectors),
                None => self.walk(extra, &by_vectors),
            };
            return match self.walk_wide_enough(walk, &wide, &by_vectors, exact)? {
                Some(hits) => Ok((hits, SearchMethod::Graph)),
                None => self.scan(exact),
            };
        };
        if let Some(start) = self.range_start() {
            return match self.hits_after_nearer_rows(start, &wide, &by_codes, exact)? {
                Some(answer) => Ok(answer),
                None => self.scan_codes_from(start, &by_codes, exact),
            };
        }
        let walk = |extra| match self.target {
            Some(target) => self.walk_to_target(target, extra, &wide, &by_codes),
            // A repeated, wider walk does not use blocks, because their estimates guide it worse.
            None if extra > 0 => self.walk(extra, &by_codes),
            None => self.first_walk(&wide, &by_codes),
        };
        match self.walk_wide_enough(walk, &wide, &by_codes, exact)? {
            Some(hits) => Ok((hits, SearchMethod::Graph)),
            None => self.scan_codes(&by_codes, exact),
        }
    }

    /// The hits among the nodes that `walk` finds. `None` if a scan is the better choice.
    ///
    /// Nodes that `distance` can't distinguish from the hits may fill the beam and hide nearer
    /// nodes. If there are many, the walk is repeated with extra slots. It is also repeated if the
    /// query is far from all rows, or if a few groups of near-duplicates fill the beam.
    fn walk_wide_enough(
        &self,
        walk: impl Fn(usize) -> Result<Option<Vec<Candidate>>, Cancelled>,
        query: &[f32],
        distance: &dyn NodeDistance,
        exact: &dyn Fn(usize) -> f32,
    ) -> Result<Option<Estimates>, Cancelled> {
        let mut extra = 0;
        while !self.scan_is_as_cheap(self.ef + extra)
            && let Some(found) = walk(extra)?
        {
            if self.only_beam {
                return Ok(Some(self.listed(&found)));
            }
            let is_far = |first: &Candidate| {
                self.target.is_none() && self.tuning.is_far(query, first.distance)
            };
            if extra == 0 && (found.first().is_some_and(is_far) || self.mostly_in_groups(&found)) {
                let width = self.target.map_or(self.ef, |_| found.len());
                extra = EXTRA_PER_PLACE * width;
                continue;
            }
            let mut rescore = Rescore::new(self, exact, distance)?;
            let cut_off = !rescore.add(&found)? && rescore.is_crowded(&found);
            rescore.add_near_duplicates()?;
            let unclear = rescore.unclear();
            if !cut_off && unclear < self.spare() + extra {
                return Ok(Some(rescore.into_hits()));
            }
            extra = (2 * extra).max(unclear + unclear / 4).max(self.spare());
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

    /// Whether a scan takes no longer than a walk with this beam width.
    pub(super) fn scan_is_as_cheap(&self, width: usize) -> bool {
        self.index.len() <= width.saturating_mul(ROWS_PER_PLACE)
    }

    /// The nearest allowed nodes, by the fastest walk for a fixed beam width. `None` if a scan is the
    /// better choice.
    fn first_walk(
        &self,
        query: &[f32],
        distance: &CodeDistances<'_>,
    ) -> Result<Option<Vec<Candidate>>, Cancelled> {
        let index = self.index;
        let neighbours = index.neighbours().filter(|_| self.tuning.blocks_serve);
        let Some((neighbours, codes)) = neighbours.zip(index.codes()) else {
            return self.walk(0, distance);
        };
        // The more hits, the closer together the last of them are, and the more of them are estimated
        // too far.
        let estimates_can_rank = self.ef + HITS_ESTIMATED_WELL >= 2 * self.k;
        match self.allow {
            AllowedRows::All if !estimates_can_rank || self.ef >= SCREENED_WIDTH_MIN => {
                let mut walk = Widening::new(index, query, distance, Some(BlockUse::Screening));
                let found = walk.widen(self.ef, self.cancel)?.to_vec();
                self.distances.update(|count| count + walk.estimates());
                Ok(self.if_enough(Some(found), index.len()))
            }
            _ if estimates_can_rank => {
                self.walk_blocks(neighbours, query, codes.mean.get(), distance)
            }
            _ => self.walk(0, distance),
        }
    }

    /// The nearest allowed nodes, by a walk that ranks them by 1-bit estimates.
    /// `None` if a scan is the better choice.
    fn walk_blocks<D: NodeDistance>(
        &self,
        neighbours: &NeighbourCodes,
        query: &[f32],
        mean: &[f32],
        distance: &D,
    ) -> Result<Option<Vec<Candidate>>, Cancelled> {
        let allowed = self.allowed();
        let blocks = neighbours.blocks();
        let AllowedRows::Bits(bits) = self.allow else {
            let query = neighbours.query(query, mean, self.index.metric());
            let start = self.index.start(distance);
            let pool = NearestPool::new(self.ef);
            let found = walk_blocks(
                blocks,
                start,
                pool,
                usize::MAX,
                &query,
                distance,
                self.cancel,
            )?;
            self.distances.update(|count| count + query.estimates.get());
            return Ok(self.if_enough(found, allowed));
        };
        if allowed == 0 {
            return Ok(Some(Vec::new()));
        }
        let share = allowed as f64 / self.index.len() as f64;
        let width = width_for(self.ef) + (self.ef as f64 * (1.0 - share) / 2.0) as usize;
        let detour = width.div_ceil(3);
        let expected = EXPANSIONS_MIN + width + (detour as f64 / share) as usize;
        let scan = self.index.scan_cost(allowed, self.k) / ROWS_PER_EXPANSION;
        if expected > scan {
            return Ok(None);
        }
        let query = neighbours.query(query, mean, self.index.metric());
        let start = self.index.start(distance);
        let pool = PassingPool::new(width, detour, self.filter(bits));
        let budget = (scan / 2).max(expected + expected / 2);
        let found = walk_blocks(blocks, start, pool, budget, &query, distance, self.cancel)?;
        self.distances.update(|count| count + query.estimates.get());
        Ok(self.if_enough(found, allowed))
    }

    /// Discards a walk's result if it has too few nodes for `k` hits, which means that the walk did
    /// not reach all of the graph.
    fn if_enough(&self, found: Option<Vec<Candidate>>, allowed: usize) -> Option<Vec<Candidate>> {
        found.filter(|found| found.len() >= self.k.min(allowed))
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

    /// The nearest allowed nodes, by a walk with `extra` more slots in its beam. `None` if a scan
    /// is the better choice.
    fn walk<D: NodeDistance>(
        &self,
        extra: usize,
        distance: &D,
    ) -> Result<Option<Vec<Candidate>>, Cancelled> {
        let index = self.index;
        let bits = match self.allow {
            AllowedRows::All => {
                let start = index.start(distance);
                let width = self.ef + extra;
                let found = nearest(index.base(), start, width, distance, self.cancel)?;
                return Ok(self.if_enough(Some(found), index.len()));
            }
            AllowedRows::Bits(bits) => bits,
        };
        let allowed = self.allowed();
        if allowed == 0 {
            return Ok(Some(Vec::new()));
        }
        let settled = self.settled(allowed) + extra;
        let share = allowed as f64 / index.len() as f64;
        let scan = index.scan_cost(allowed, self.k);
        if (scan as f64) < ROWS_PER_SETTLED * settled as f64 / share {
            return Ok(None);
        }
        let params = FilteredWalkParams {
            settled,
            keep: settled.max(self.k + self.spare() + extra),
            budget: allowed,
        };
        let filter = self.filter(bits);
        let start = index.start(distance);
        let found = nearest_passing(index.base(), start, &params, distance, &filter, self.cancel)?;
        Ok(self.if_enough(found, allowed))
    }

    /// Number of rows that are allowed.
    pub(super) fn allowed(&self) -> usize {
        match self.allow {
            AllowedRows::All => self.index.len(),
            AllowedRows::Bits(bits) => bits.count().min(self.index.len()),
        }
    }

    /// How many allowed nodes a walk must settle, if there are `allowed` in total.
    ///
    /// A walk with beam width ef explores ef nodes around the query. If a share p of all nodes is
    /// allowed, then measurements show that ef * sqrt(p) allowed nodes must be settled for the same
    /// recall.
    pub(super) fn settled(&self, allowed: usize) -> usize {
        let share = allowed as f64 / self.index.len() as f64;
        ((self.ef as f64 * share.sqrt()).ceil() as usize).max(self.k)
    }

    /// Number of nodes besides the hits that a walk or a scan keeps for the exact comparison.
    /// Ordinary rows need fewer.
    pub(super) fn spare(&self) -> usize {
        self.k.max(20)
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

    /// Whether the row of a node may be returned.
    pub(super) fn allows(&self, node: u32) -> bool {
        self.allow.allows(self.row(node) as usize)
    }

    #[inline(always)]
    fn row(&self, node: u32) -> u32 {
        self.index.segment_row(self.index.order()[node as usize])
    }

    /// Compares every allowed row exactly.
    pub(super) fn scan(&self, exact: &dyn Fn(usize) -> f32) -> Answer {
        let mut top = TopK::new(self.k, self.index.len());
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
