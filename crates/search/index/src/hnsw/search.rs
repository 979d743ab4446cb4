//! One search in an index.

use std::{cell::Cell, ops::Bound};

use super::{
    block_walk::{NearestPool, PassingPool, walk_blocks},
    index::{HnswIndex, NeighbourCodes},
    quantizer::QuantizedQuery,
    walk::{
        Candidate, FilteredWalkParams, NodeDistance, RangeWalkParams, Side, nearest,
        nearest_beyond, nearest_of, nearest_passing,
    },
};
use crate::{
    allow::AllowedRows,
    file::Section,
    kernel::{Scan, prefetch, prefetch_ends},
    rows::float_query,
    search::{Cancel, Cancelled, DistanceRange, Neighbor, SearchMethod, SearchStats, TopK},
    vectors::{QueryVector, VectorData},
};

/// Up to this number of rows, comparing all of them is as fast as a walk.
const SCAN_ROWS_MAX: usize = 128;
/// A walk in a range may compute at least this number of distances before a scan replaces it.
const BUDGET_MIN: usize = 1024;
/// Number of rows that a scan of codes compares in the time in which a walk expands one node and
/// reads its block. Measured with 384 dimensions.
const ROWS_PER_EXPANSION: usize = 20;
/// Minimum number of expansions on the way to the query.
const EXPANSIONS_MIN: usize = 40;
/// A filtered walk over links takes the time in which a scan compares this number of rows, times the
/// nodes that it settles, divided by the share of nodes that pass. Measured with 384 dimensions.
const ROWS_PER_SETTLED: f64 = 50.0;
/// Minimum number of exact comparisons that show how far codes are off.
const MARGIN_SAMPLE: usize = 8;
/// Number of vectors that are prefetched ahead of the one that is being compared.
const ROWS_AHEAD: usize = 3;
/// Rows compared between two checks of the cancel flag.
const ROWS_PER_POLL: usize = 1024;

struct CodeDistances<'a> {
    query: &'a QuantizedQuery,
    codes: &'a [u8],
    addends: Option<&'a [f32]>,
    count: &'a Cell<u64>,
}

impl NodeDistance for CodeDistances<'_> {
    #[inline(always)]
    fn distance(&self, node: u32) -> f32 {
        self.count.update(|count| count + 1);
        let stride = self.query.stride();
        let at = node as usize * stride;
        let addend = self.addends.map_or(0.0, |a| a[node as usize]);
        self.query.distance(&self.codes[at..at + stride], addend)
    }

    #[inline(always)]
    fn prefetch(&self, node: u32) {
        let stride = self.query.stride();
        let at = node as usize * stride;
        prefetch(&self.codes[at..at + stride]);
        if let Some(addends) = self.addends {
            prefetch(&addends[node as usize..=node as usize]);
        }
    }
}

struct ExactDistances<'a, F> {
    order: &'a [u32],
    exact: &'a F,
}

impl<F: Fn(usize) -> f32> NodeDistance for ExactDistances<'_, F> {
    #[inline(always)]
    fn distance(&self, node: u32) -> f32 {
        (self.exact)(self.order[node as usize] as usize)
    }

    #[inline(always)]
    fn prefetch(&self, _node: u32) {}
}

pub(super) struct Search<'a> {
    pub(super) index: &'a HnswIndex,
    pub(super) data: &'a VectorData<'a>,
    pub(super) query: &'a QueryVector,
    pub(super) k: usize,
    pub(super) ef: usize,
    pub(super) allow: AllowedRows<'a>,
    pub(super) within: &'a DistanceRange,
    pub(super) cancel: &'a Cancel,
    /// Distances computed or estimated so far.
    pub(super) distances: Cell<u64>,
}

impl Scan for Search<'_> {
    type Out = Result<(Vec<Neighbor>, SearchStats), Cancelled>;

    fn run(self, exact: impl Fn(usize) -> f32) -> Self::Out {
        let (hits, method) = self.hits(|row| {
            self.distances.update(|count| count + 1);
            exact(row)
        })?;
        let distances = self.distances.get();
        Ok((hits, SearchStats { method, distances }))
    }
}

impl Search<'_> {
    fn hits(
        &self,
        exact: impl Fn(usize) -> f32,
    ) -> Result<(Vec<Neighbor>, SearchMethod), Cancelled> {
        let mut method = SearchMethod::Graph;
        let index = self.index;
        if index.len() <= self.ef.max(SCAN_ROWS_MAX) {
            return Ok((self.scan(exact)?, SearchMethod::ExactScan));
        }
        // If the range has a lower bound, the walk compares distances with it, so they must be
        // exact.
        let beyond = self.within.from != Bound::Unbounded;
        let found = match index.codes() {
            Some(codes) if !beyond => {
                let wide = float_query(self.query, index.metric());
                let query =
                    QuantizedQuery::new(&wide, index.metric(), codes.scale, codes.mean.get());
                debug_assert_eq!(query.stride(), codes.stride);
                let distances = CodeDistances {
                    query: &query,
                    codes: codes.codes.get(),
                    addends: codes.addends.as_ref().map(Section::get),
                    count: &self.distances,
                };
                let found = match index.neighbours() {
                    Some(neighbours) => {
                        self.walk_blocks(neighbours, &wide, codes.mean.get(), &distances)?
                    }
                    None => self.walk(&distances)?,
                };
                let found = match (found, self.allow) {
                    (None, AllowedRows::Bits(_)) => {
                        method = SearchMethod::CodeScan;
                        Some(self.scan_codes(&distances)?)
                    }
                    (found, _) => found,
                };
                found.map(|found| self.compare_exactly(&found, &exact))
            }
            _ => {
                let distances = ExactDistances {
                    order: index.order(),
                    exact: &exact,
                };
                let found = if beyond {
                    self.walk_beyond(&distances)?
                } else {
                    self.walk(&distances)?
                };
                found.map(|found| found.iter().map(|c| self.hit(c.node, c.distance)).collect())
            }
        };
        match found {
            Some(hits) => Ok((self.best(hits), method)),
            None => Ok((self.scan(exact)?, SearchMethod::ExactScan)),
        }
    }

    /// The nearest allowed nodes, by a walk over blocks. `None` if a scan is the better choice.
    fn walk_blocks<D: NodeDistance>(
        &self,
        neighbours: &NeighbourCodes,
        query: &[f32],
        mean: &[f32],
        distance: &D,
    ) -> Result<Option<Vec<Candidate>>, Cancelled> {
        // Estimates are less precise than distances by 8-bit codes. With this width, recall is the
        // same as that of the compact layout.
        let width = self.ef + self.ef / 2;
        let allowed = self.allowed();
        let blocks = neighbours.blocks();
        let AllowedRows::Bits(bits) = self.allow else {
            let query = neighbours.query(query, mean, self.index.metric());
            let (start, pool) = (
                self.index.start(distance),
                NearestPool::new(width, self.ef / 3),
            );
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
            return Ok(found.filter(|found| found.len() >= self.k.min(allowed)));
        };
        if allowed == 0 {
            return Ok(Some(Vec::new()));
        }
        let share = allowed as f64 / self.index.len() as f64;
        let width = width + (self.ef as f64 * (1.0 - share) / 2.0) as usize;
        let detour = width.div_ceil(3);
        let expected = EXPANSIONS_MIN + width + (detour as f64 / share) as usize;
        let scan = allowed / ROWS_PER_EXPANSION;
        if expected > scan {
            return Ok(None);
        }
        let query = neighbours.query(query, mean, self.index.metric());
        let start = self.index.start(distance);
        let pool = PassingPool::new(width, detour, |node| bits.get(self.row(node) as usize));
        let budget = (scan / 2).max(expected + expected / 2);
        let found = walk_blocks(blocks, start, pool, budget, &query, distance, self.cancel)?;
        self.distances.update(|count| count + query.estimates.get());
        Ok(found.filter(|found| found.len() >= self.k.min(allowed)))
    }

    /// Compares the codes of all allowed rows, and returns the nearest ones.
    fn scan_codes<D: NodeDistance>(&self, distance: &D) -> Result<Vec<Candidate>, Cancelled> {
        let nodes = self.index.nodes();
        let allowed = self.allowed_rows();
        let allowed = allowed.iter().map(|&data_row| nodes[data_row as usize]);
        nearest_of(allowed, self.rescored(), distance, self.cancel)
    }

    /// The data rows that are allowed, ascending.
    fn allowed_rows(&self) -> Vec<u32> {
        let rows = self.index.len();
        match self.allow {
            AllowedRows::All => (0..rows as u32).collect(),
            AllowedRows::Bits(bits) if self.index.has_all_rows() => {
                let ones = bits.ones().take_while(|&row| row < rows);
                ones.map(|row| row as u32).collect()
            }
            AllowedRows::Bits(bits) => (0..rows as u32)
                .filter(|&row| bits.get(self.index.segment_row(row) as usize))
                .collect(),
        }
    }

    /// The nearest allowed nodes. `None` if a scan is the better choice.
    fn walk<D: NodeDistance>(&self, distance: &D) -> Result<Option<Vec<Candidate>>, Cancelled> {
        let index = self.index;
        let bits = match self.allow {
            AllowedRows::All => {
                let start = index.start(distance);
                let found = nearest(index.base(), start, self.ef, distance, self.cancel)?;
                // With fewer nodes, the walk did not reach all of the graph.
                let enough = found.len() >= self.k.min(index.len());
                return Ok(enough.then_some(found));
            }
            AllowedRows::Bits(bits) => bits,
        };
        let allowed = self.allowed();
        if allowed == 0 {
            return Ok(Some(Vec::new()));
        }
        let settled = self.settled(allowed);
        let share = allowed as f64 / index.len() as f64;
        if (allowed as f64) < ROWS_PER_SETTLED * settled as f64 / share {
            return Ok(None);
        }
        let params = FilteredWalkParams {
            settled,
            keep: settled.max(self.rescored()),
            budget: allowed,
        };
        let passes = |node: u32| bits.get(self.row(node) as usize);
        let start = index.start(distance);
        let found = nearest_passing(index.base(), start, &params, distance, passes, self.cancel)?;
        Ok(found.filter(|found| found.len() >= self.k.min(allowed)))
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
        let params = RangeWalkParams {
            settled: self.settled(allowed),
            k: self.k,
            budget: allowed.max(BUDGET_MIN),
        };
        // The upper bound is not used here. Nodes beyond it count as found and are removed at the
        // end.
        let near_end = DistanceRange {
            from: self.within.from,
            to: Bound::Unbounded,
        };
        let side = |node: u32, distance: f32| {
            if !self.allow.allows(self.row(node) as usize) {
                Side::Refused
            } else if near_end.contains(distance) {
                Side::Beyond
            } else {
                Side::Nearer
            }
        };
        let start = index.start(distance);
        nearest_beyond(index.base(), start, &params, distance, side, self.cancel)
    }

    /// Number of rows that are allowed.
    fn allowed(&self) -> usize {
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
    fn settled(&self, allowed: usize) -> usize {
        let share = allowed as f64 / self.index.len() as f64;
        ((self.ef as f64 * share.sqrt()).ceil() as usize).max(self.k)
    }

    /// How many of the nearest nodes by codes are compared exactly at most.
    fn rescored(&self) -> usize {
        self.k + self.k.max(20)
    }

    /// Compares the nearest nodes by codes exactly, until no further one can be a hit.
    ///
    /// The first comparisons show how far codes are off. A node whose distance by codes is larger
    /// than the last hit's by more than twice that is not compared.
    fn compare_exactly(&self, found: &[Candidate], exact: &impl Fn(usize) -> f32) -> Vec<Neighbor> {
        let found = &found[..found.len().min(self.rescored())];
        let order = self.index.order();
        let first = self.k.max(MARGIN_SAMPLE).min(found.len());
        // The addresses of all rows are translated at the same time, which otherwise takes longer than
        // reading them.
        for c in found.iter().take(first + ROWS_AHEAD) {
            prefetch_ends(self.data.row_bytes(order[c.node as usize] as usize));
        }
        let mut hits = Vec::with_capacity(found.len());
        let mut compare = |i: usize| {
            if let Some(ahead) = found.get(i + ROWS_AHEAD) {
                prefetch(self.data.row_bytes(order[ahead.node as usize] as usize));
            }
            let c = found[i];
            let hit = self.hit(c.node, exact(order[c.node as usize] as usize));
            hits.push(hit);
            hit.distance
        };
        for ahead in found.iter().take(ROWS_AHEAD) {
            prefetch(self.data.row_bytes(order[ahead.node as usize] as usize));
        }
        let (mut error, mut last) = (0.0_f32, f32::NEG_INFINITY);
        for (i, by_codes) in found.iter().enumerate() {
            if i >= first && by_codes.distance > last + 2.0 * error {
                break;
            }
            let distance = compare(i);
            if i < first {
                error = error.max((distance - by_codes.distance).abs());
                last = last.max(distance);
            }
        }
        hits
    }

    fn hit(&self, node: u32, distance: f32) -> Neighbor {
        Neighbor {
            row: self.row(node),
            distance,
        }
    }

    #[inline(always)]
    fn row(&self, node: u32) -> u32 {
        self.index.segment_row(self.index.order()[node as usize])
    }

    fn best(&self, mut hits: Vec<Neighbor>) -> Vec<Neighbor> {
        hits.retain(|hit| self.within.contains(hit.distance));
        hits.sort_unstable();
        hits.truncate(self.k);
        hits
    }

    /// Compares every allowed row exactly.
    fn scan(&self, exact: impl Fn(usize) -> f32) -> Result<Vec<Neighbor>, Cancelled> {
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
        Ok(top.into_sorted())
    }
}
