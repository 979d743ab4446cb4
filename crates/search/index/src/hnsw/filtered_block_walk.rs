//! Walks over blocks of neighbours, by estimated distances.

use std::{cell::Cell, cmp::Reverse, collections::BinaryHeap};

use super::{
    blocks::Blocks,
    pool::Pool,
    visited::Visited,
    walk::{Candidate, NodeDistance, NodeFilter},
};
use crate::{
    kernel::{
        lookup::{Bounds, LookupQuery, ROWS},
        ones, prefetch, prefetch_line,
    },
    search::{Cancel, Cancelled},
};

/// A query that is prepared for estimating distances from 1-bit codes.
pub(super) struct EstimateQuery {
    pub(super) lookup: LookupQuery,
    /// Estimates are this many times as large as distances.
    pub(super) scale: f32,
    /// Number of estimates so far.
    pub(super) estimates: Cell<u64>,
}

/// Returns the beam width at which a walk over blocks has the same recall as the compact layout at
/// `ef`. It is wider, because estimates are less precise than 8-bit distances.
pub(super) fn width_for(ef: usize) -> usize {
    ef + ef / 2
}

/// The nodes that a walk can expand.
pub(super) trait Frontier {
    /// Returns the cutoff: only nodes with a smaller estimate can still be expanded.
    fn farthest(&self) -> f32;
    /// Adds a node that is not in `visited`, with its estimate.
    fn insert(&mut self, candidate: Candidate, visited: &mut Visited);
    /// Removes the nearest node that is worth expanding. By then it is in `visited`.
    fn choose(&mut self, visited: &mut Visited) -> Option<u32>;
    /// Whether the caller wants this node, which is being expanded.
    fn wants(&self, node: u32) -> bool;
}

/// The wanted nodes that a walk from `start` expands, nearest first. `None` after `budget`
/// expansions.
///
/// A node's own distance is computed when it is expanded. All other distances are estimates.
pub(super) fn walk_blocks<D: NodeDistance>(
    blocks: Blocks<'_>,
    start: u32,
    mut frontier: impl Frontier,
    budget: usize,
    query: &EstimateQuery,
    distance: &D,
    cancel: &Cancel,
) -> Result<Option<Vec<Candidate>>, Cancelled> {
    let mut visited = Visited::take(blocks.offsets.len() - 1);
    let mut found: Vec<Candidate> = Vec::with_capacity(64);
    let mut estimates = [0.0; ROWS];
    visited.insert(start);
    // While one node is expanded, the memory of the next one is fetched. So the next one is chosen
    // before the neighbours of the first are known, which costs few additional expansions.
    let mut chosen = Some(start);
    let mut expanded = 0;
    while let Some(node) = chosen.or_else(|| frontier.choose(&mut visited)) {
        cancel.check()?;
        expanded += 1;
        if expanded > budget {
            return Ok(None);
        }
        chosen = frontier.choose(&mut visited);
        if let Some(next) = chosen {
            distance.prefetch(next);
            prefetch(blocks.of(next));
        }
        let own = distance.distance(node);
        if frontier.wants(node) {
            found.push(Candidate {
                distance: own,
                node,
            });
        }
        for block in blocks.of(node).chunks_exact(blocks.stride) {
            let bounds = Bounds {
                base: own * query.scale,
                below: frontier.farthest(),
            };
            let nearer = query.lookup.estimate(block, bounds, &mut estimates);
            query.estimates.update(|count| count + ROWS as u64);
            let nodes = &block[blocks.stride - ROWS..];
            for i in ones(visited.unvisited(nodes, nearer)) {
                let distance = estimates[i];
                let node = nodes[i];
                prefetch_line(&blocks.offsets[node as usize]);
                frontier.insert(Candidate { distance, node }, &mut visited);
            }
        }
    }
    found.sort_unstable();
    Ok(Some(found))
}

/// The frontier of a walk without a filter: the nearest estimates so far.
///
/// A node has an estimate from each expanded node that links to it, and the smallest one counts. So
/// one estimate that is too large does not lose a hit. The others take slots in the pool too, which
/// ends a walk sooner if it keeps meeting the same nodes.
pub(super) struct NearestPool {
    pool: Pool,
    /// How many more duplicate entries of nodes may keep their slots in the pool.
    repeats: usize,
}

impl NearestPool {
    /// Creates a pool with the same recall as a walk over links with beam width `ef`. Duplicate
    /// entries may take a third of `ef`.
    pub(super) fn new(ef: usize) -> Self {
        Self {
            pool: Pool::new(width_for(ef)),
            repeats: ef / 3,
        }
    }
}

impl Frontier for NearestPool {
    #[inline(always)]
    fn farthest(&self) -> f32 {
        self.pool.farthest()
    }

    #[inline(always)]
    fn insert(&mut self, candidate: Candidate, _visited: &mut Visited) {
        self.pool.insert(candidate);
    }

    #[inline(always)]
    fn choose(&mut self, visited: &mut Visited) -> Option<u32> {
        loop {
            let node = self.pool.choose()?;
            if visited.insert(node) {
                return Some(node);
            }
            match self.repeats.checked_sub(1) {
                Some(left) => self.repeats = left,
                None => self.pool.remove_chosen(),
            }
        }
    }

    #[inline(always)]
    fn wants(&self, _node: u32) -> bool {
        true
    }
}

/// The frontier of a filtered walk.
///
/// Without nodes that do not pass, the graph would be disconnected. But most passing nodes are also
/// linked from other passing ones, so few detours are needed. With `detour` at a third of `width`,
/// the same recall takes half the expansions if one in ten nodes passes.
pub(super) struct PassingPool<P, E> {
    filter: NodeFilter<P, E>,
    /// A node that fails the filter is expanded unless this many passing nodes are nearer.
    detour: usize,
    passing: Pool,
    others: BinaryHeap<Reverse<Candidate>>,
}

impl<P: Fn(u32) -> bool, E: Fn(u32)> PassingPool<P, E> {
    /// Creates a frontier that expands the `width` nearest nodes that pass `filter`.
    pub(super) fn new(width: usize, detour: usize, filter: NodeFilter<P, E>) -> Self {
        Self {
            filter,
            detour,
            passing: Pool::new(width),
            others: BinaryHeap::with_capacity(4 * width),
        }
    }
}

impl<P: Fn(u32) -> bool, E: Fn(u32)> Frontier for PassingPool<P, E> {
    #[inline(always)]
    fn farthest(&self) -> f32 {
        self.passing.farthest()
    }

    #[inline(always)]
    fn insert(&mut self, candidate: Candidate, visited: &mut Visited) {
        if (self.filter.passes)(candidate.node) {
            if visited.insert(candidate.node) {
                self.passing.insert(candidate);
            }
        } else if candidate.distance < self.passing.distance_at(self.detour - 1)
            && visited.insert(candidate.node)
        {
            self.others.push(Reverse(candidate));
        }
    }

    #[inline(always)]
    fn choose(&mut self, _visited: &mut Visited) -> Option<u32> {
        let passing = self.passing.peek().map_or(f32::INFINITY, |c| c.distance);
        let limit = passing.min(self.passing.distance_at(self.detour - 1));
        match self.others.peek() {
            Some(Reverse(other)) if other.distance <= limit => self.others.pop().map(|c| c.0.node),
            _ => self.passing.choose(),
        }
    }

    #[inline(always)]
    fn wants(&self, node: u32) -> bool {
        (self.filter.expanded)(node);
        (self.filter.passes)(node)
    }
}
