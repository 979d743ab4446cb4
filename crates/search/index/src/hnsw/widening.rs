//! Walks that can resume with a wider beam after they have ended, without repeating their work.
//!
//! Such a walk remembers the nodes for which its beam had no room. It ignores filters, because a
//! wide enough beam also contains the nearest passing rows.

use super::{
    block_walk::{EstimateQuery, width_for},
    blocks::Blocks,
    index::HnswIndex,
    pool::{Beam, Pool},
    screened_walk::ScreenedWalk,
    visited::Visited,
    walk::{Candidate, NodeDistance, Queue},
};
use crate::{
    kernel::{
        greater,
        lookup::{Bounds, ROWS},
        ones, prefetch, prefetch_line,
    },
    search::{Cancel, Cancelled, SearchMethod},
};

/// A walk in progress.
pub(super) struct Widening<'a, D> {
    /// The nodes found so far. Sorted nearest first whenever the walk has ended.
    found: Vec<Candidate>,
    way: Way<'a, D>,
}

enum Way<'a, D> {
    Links(Queue<'a, D>, Beam),
    Screened(ScreenedWalk<'a, D>, Beam),
    Blocks(OverBlocks<'a, D>, Pool),
}

impl<'a, D: NodeDistance> Widening<'a, D> {
    /// Begins a walk of this kind, which the index must have the codes for. `query` is the result of
    /// [`crate::rows::float_query`].
    pub(super) fn new(
        index: &'a HnswIndex,
        query: &[f32],
        distance: &'a D,
        method: SearchMethod,
    ) -> Self {
        let start = index.start(distance);
        let way = match (method, index.neighbours(), index.codes()) {
            (SearchMethod::ScreenedWalk, Some(neighbours), Some(codes)) => {
                let query = neighbours.query(query, codes.mean.get(), index.metric());
                let walk = ScreenedWalk::new(neighbours.blocks(), start, query, distance);
                Way::Screened(walk, Beam::new())
            }
            (SearchMethod::RankedWalk, Some(neighbours), Some(codes)) => {
                let walk = OverBlocks {
                    blocks: neighbours.blocks(),
                    query: neighbours.query(query, codes.mean.get(), index.metric()),
                    distance,
                    start: Some(start),
                    visited: Visited::take(index.len()),
                    estimated: Vec::with_capacity(64),
                };
                Way::Blocks(walk, Pool::new(1))
            }
            _ => Way::Links(Queue::new(index.base(), start, distance), Beam::new()),
        };
        Self {
            found: Vec::with_capacity(64),
            way,
        }
    }

    /// Resumes the walk with beam width `width`, and returns the beam, nearest first.
    pub(super) fn widen(
        &mut self,
        width: usize,
        cancel: &Cancel,
    ) -> Result<&[Candidate], Cancelled> {
        let found = &mut self.found;
        match &mut self.way {
            Way::Links(queue, beam) => {
                beam.widen(width);
                follow_links(queue, beam, cancel)?;
                found.clear();
                found.extend(beam.pool.nodes_from(0));
            }
            Way::Screened(walk, beam) => {
                beam.widen(width);
                walk.run(beam, cancel)?;
                found.clear();
                found.extend(beam.pool.nodes_from(0));
            }
            Way::Blocks(walk, pool) => {
                walk.run(pool, width_for(width), found, cancel)?;
                found.sort();
            }
        }
        Ok(&found[..width.min(found.len())])
    }

    /// Number of estimates from blocks so far.
    pub(super) fn estimates(&self) -> u64 {
        match &self.way {
            Way::Links(..) => 0,
            Way::Screened(walk, _) => walk.estimates(),
            Way::Blocks(walk, _) => (walk.estimated.len() * ROWS) as u64,
        }
    }
}

/// Walks over links until all nodes of the beam are expanded.
fn follow_links<D: NodeDistance>(
    queue: &mut Queue<'_, D>,
    beam: &mut Beam,
    cancel: &Cancel,
) -> Result<(), Cancelled> {
    loop {
        cancel.check()?;
        let chosen = beam.pool.choose();
        if chosen.is_none() && queue.is_empty() {
            return Ok(());
        }
        queue.advance(
            chosen,
            beam.pool.peek(),
            |_| false,
            |candidate| beam.offer(candidate),
        );
    }
}

struct OverBlocks<'a, D> {
    blocks: Blocks<'a>,
    query: EstimateQuery,
    distance: &'a D,
    /// The start node, until it has been expanded.
    start: Option<u32>,
    visited: Visited,
    /// The nodes of each block so far, and their estimates.
    estimated: Vec<(&'a [u32], [f32; ROWS])>,
}

impl<D: NodeDistance> OverBlocks<'_, D> {
    /// Like [`super::block_walk::walk_blocks`]. Adds the nodes that it expands to `found`.
    fn run(
        &mut self,
        pool: &mut Pool,
        width: usize,
        found: &mut Vec<Candidate>,
        cancel: &Cancel,
    ) -> Result<(), Cancelled> {
        pool.widen(width);
        for (nodes, estimates) in self.estimated.iter().rev() {
            let nearer = greater(&[pool.farthest(); ROWS], estimates);
            self.offer(pool, nodes, estimates, nearer);
        }
        let blocks = self.blocks;
        let mut estimates = [0.0; ROWS];
        let mut chosen = self.start.take().filter(|&node| self.visited.insert(node));
        while let Some(node) = chosen.or_else(|| self.choose(pool)) {
            cancel.check()?;
            chosen = self.choose(pool);
            if let Some(next) = chosen {
                self.distance.prefetch(next);
                prefetch(blocks.of(next));
            }
            let distance = self.distance.distance(node);
            found.push(Candidate { distance, node });
            for block in blocks.of(node).chunks_exact(blocks.stride) {
                let bounds = Bounds {
                    base: distance * self.query.scale,
                    below: pool.farthest(),
                };
                let nearer = self.query.lookup.estimate(block, bounds, &mut estimates);
                let nodes = &block[blocks.stride - ROWS..];
                self.offer(pool, nodes, &estimates, nearer);
                self.estimated.push((nodes, estimates));
            }
        }
        Ok(())
    }

    /// Adds the nodes of a block that have a bit in `nearer`, unless they were expanded.
    #[inline(always)]
    fn offer(&self, pool: &mut Pool, nodes: &[u32], estimates: &[f32; ROWS], nearer: u32) {
        for i in ones(self.visited.unvisited(nodes, nearer)) {
            let distance = estimates[i];
            let node = nodes[i];
            prefetch_line(&self.blocks.offsets[node as usize]);
            pool.insert(Candidate { distance, node });
        }
    }

    #[inline(always)]
    fn choose(&mut self, pool: &mut Pool) -> Option<u32> {
        loop {
            let node = pool.choose()?;
            if self.visited.insert(node) {
                return Some(node);
            }
            pool.remove_chosen();
        }
    }
}
