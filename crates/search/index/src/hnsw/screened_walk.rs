//! A walk over blocks that ranks nodes by their 8-bit codes.
//!
//! The 1-bit estimates of a block only screen a node's neighbours: those that seem near enough for
//! the beam are compared. That is about a third of the nodes that a walk over links compares. A
//! neighbour that one block estimates too far gets another chance in each other block that has it.

use super::{
    block_walk::EstimateQuery,
    blocks::Blocks,
    pool::{Beam, Pool},
    visited::Visited,
    walk::{Candidate, NodeDistance},
};
use crate::{
    kernel::{
        greater,
        lookup::{Bounds, ROWS},
        ones, prefetch, prefetch_line,
    },
    search::{Cancel, Cancelled},
};

/// Number of nodes whose codes are prefetched ahead of the one that is being compared.
const NODES_AHEAD: usize = 4;
/// Blocks are prefetched in pieces of this many words, with other work in between. A processor
/// stalls if it is asked for many more cache lines at once.
const PIECE_WORDS: usize = 128;

/// A walk in progress.
pub(super) struct ScreenedWalk<'a, D> {
    blocks: Blocks<'a>,
    query: EstimateQuery,
    distance: &'a D,
    /// The nodes that have been compared, or wait for it.
    visited: Visited,
    /// The nodes that have passed the screening, and have not been compared yet.
    waiting: Vec<u32>,
    /// Number of waiting nodes whose codes have been prefetched.
    prefetched: usize,
    /// The part of the next node's blocks that has not been prefetched.
    unfetched: &'a [u32],
    /// The nodes of each block so far, and their estimates.
    estimated: Vec<(&'a [u32], [f32; ROWS])>,
}

impl<'a, D: NodeDistance> ScreenedWalk<'a, D> {
    pub(super) fn new(
        blocks: Blocks<'a>,
        start: u32,
        query: EstimateQuery,
        distance: &'a D,
    ) -> Self {
        let mut visited = Visited::take(blocks.offsets.len() - 1);
        visited.insert(start);
        let mut waiting = Vec::with_capacity(2 * ROWS);
        waiting.push(start);
        Self {
            blocks,
            query,
            distance,
            visited,
            waiting,
            prefetched: 0,
            unfetched: &[],
            estimated: Vec::with_capacity(128),
        }
    }

    /// Number of 1-bit estimates so far.
    pub(super) fn estimates(&self) -> u64 {
        (self.estimated.len() * ROWS) as u64
    }

    /// Walks until all nodes of the beam are expanded. The beam may have grown since the last call.
    pub(super) fn run(&mut self, beam: &mut Beam, cancel: &Cancel) -> Result<(), Cancelled> {
        for at in (0..self.estimated.len()).rev() {
            let (nodes, estimates) = &self.estimated[at];
            let nearer = greater(&[self.cutoff(&beam.pool); ROWS], estimates);
            self.enqueue(nodes, nearer);
            self.compare_waiting(beam, 0);
        }
        // A node is expanded one round after it is chosen, so that its blocks arrive meanwhile.
        let mut chosen = None;
        loop {
            cancel.check()?;
            let next = beam.pool.choose_candidate();
            if chosen.is_none() && next.is_none() && self.waiting.is_empty() {
                return Ok(());
            }
            self.unfetched = next.map_or(&[], |next| self.blocks.of(next.node));
            let ready = self.waiting.len();
            if let Some(chosen) = chosen {
                self.expand(chosen, &beam.pool);
            }
            self.compare_waiting(beam, ready);
            prefetch(self.unfetched);
            chosen = next;
        }
    }

    /// The estimate below which a node seems near enough for the beam. Without the margin, queries
    /// that are far from all rows would get a lower recall than from a walk over links.
    #[inline(always)]
    fn cutoff(&self, pool: &Pool) -> f32 {
        (pool.farthest() + pool.span_of_last_third()) * self.query.scale
    }

    /// Screens the neighbours of a node.
    #[inline(always)]
    fn expand(&mut self, from: Candidate, pool: &Pool) {
        let blocks = self.blocks;
        let bounds = Bounds {
            base: from.distance * self.query.scale,
            below: self.cutoff(pool),
        };
        for block in blocks.of(from.node).chunks_exact(blocks.stride) {
            self.prefetch_piece();
            let mut estimates = [0.0; ROWS];
            let nearer = self.query.lookup.estimate(block, bounds, &mut estimates);
            self.prefetch_piece();
            let nodes = &block[blocks.stride - ROWS..];
            self.enqueue(nodes, nearer);
            self.estimated.push((nodes, estimates));
        }
    }

    #[inline(always)]
    fn prefetch_piece(&mut self) {
        let (piece, rest) = self
            .unfetched
            .split_at(PIECE_WORDS.min(self.unfetched.len()));
        prefetch(piece);
        self.unfetched = rest;
    }

    /// Queues the nodes of a block that have a bit in `nearer`, unless they were visited.
    #[inline(always)]
    fn enqueue(&mut self, nodes: &[u32], nearer: u32) {
        for node in ones(self.visited.unvisited(nodes, nearer)).map(|i| nodes[i]) {
            if self.visited.insert(node) {
                self.waiting.push(node);
            }
        }
    }

    /// Compares at least the first `ready` waiting nodes. Up to [`NODES_AHEAD`] others keep waiting
    /// for their codes.
    #[inline(always)]
    fn compare_waiting(&mut self, beam: &mut Beam, ready: usize) {
        let count = ready.max(self.waiting.len().saturating_sub(NODES_AHEAD));
        for at in 0..count {
            if !self.prefetch_codes(at + 1 + NODES_AHEAD) {
                self.prefetch_piece();
            }
            let node = self.waiting[at];
            let distance = self.distance.distance(node);
            beam.offer(Candidate { distance, node });
        }
        self.prefetch_codes(self.waiting.len());
        self.waiting.drain(..count);
        self.prefetched = self.waiting.len();
    }

    /// Prefetches the codes of the first `count` waiting nodes. Returns whether any were missing.
    #[inline(always)]
    fn prefetch_codes(&mut self, count: usize) -> bool {
        let missing = &self.waiting[self.prefetched..count.min(self.waiting.len())];
        for &node in missing {
            self.distance.prefetch(node);
            prefetch_line(&self.blocks.offsets[node as usize]);
        }
        self.prefetched += missing.len();
        !missing.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use holdfast_types::Metric;
    use rand::{Rng, SeedableRng, rngs::StdRng};

    use super::{
        super::{distances::CodeDistances, widening::Widening},
        *,
    };
    use crate::{HnswIndex, HnswParams, SearchMethod, VectorData, build_hnsw, lay_out_fast};

    const DIM: usize = 24;
    const WIDTH: usize = 60;

    /// Widens a walk for each query in these steps. Returns the recall of the last beam, and the
    /// number of 8-bit distances.
    fn walk(
        index: &HnswIndex,
        queries: &[f32],
        method: SearchMethod,
        widths: &[usize],
    ) -> (f32, u64) {
        let mut found = 0;
        let mut compared = 0;
        for query in queries.chunks(DIM) {
            let count = Cell::new(0);
            let distance = CodeDistances::new(index, query, &count).unwrap();
            let mut walk = Widening::new(index, query, &distance, method);
            let mut beam = Vec::new();
            for &width in widths {
                beam = walk.widen(width, &Cancel::new()).unwrap().to_vec();
                assert_eq!(beam.len(), width);
            }
            compared += count.get();
            let mut all = Vec::from_iter((0..index.len() as u32).map(|node| Candidate {
                distance: distance.distance(node),
                node,
            }));
            all.sort();
            found += all[..WIDTH].iter().filter(|it| beam.contains(it)).count();
        }
        (
            found as f32 / (queries.len() / DIM * WIDTH) as f32,
            compared,
        )
    }

    #[test]
    fn screening_finds_about_as_much_as_links_with_half_the_distances() {
        let mut rng = StdRng::seed_from_u64(8);
        let mut random = |rows: usize, size: f32| {
            Vec::from_iter((0..rows * DIM).map(|_| rng.random_range(-size..size)))
        };
        let rows = random(4_000, 1.0);
        let data = VectorData::F32 {
            dim: DIM,
            data: &rows,
        };
        let cancel = &Cancel::new();
        // Estimates of inner products are scaled by the length of the query.
        for (metric, size) in [(Metric::L2, 1.0), (Metric::Ip, 50.0)] {
            let compact = build_hnsw(&data, None, metric, HnswParams::nearest(16, 64), cancel);
            let fast = lay_out_fast(compact.unwrap(), &data, cancel).unwrap();
            let index = HnswIndex::open(fast.into()).unwrap();
            let queries = random(40, size);
            for widths in [&[WIDTH][..], &[1, 10, 30, WIDTH]] {
                let links = walk(&index, &queries, SearchMethod::CodeWalk, widths);
                let screened = walk(&index, &queries, SearchMethod::ScreenedWalk, widths);
                assert!(
                    screened.0 > links.0 - 0.005 && 2 * screened.1 < links.1,
                    "{metric}, {widths:?}: {screened:?} beside {links:?}"
                );
            }
        }
    }
}
