//! A walk over blocks whose beam has a fixed width, and holds only the nodes that pass a filter.

use std::{cmp::Reverse, collections::BinaryHeap};

use super::{
    blocks::{Blocks, EstimateQuery},
    pool::Pool,
    visited::Visited,
    walk::{Candidate, NodeDistance, NodeFilter},
};
use crate::{
    kernel::{
        lookup::{Bounds, ROWS},
        ones, prefetch, prefetch_line,
    },
    search::{Cancel, Cancelled},
};

/// The passing nodes that a walk from `start` expands, nearest first. `None` after `budget`
/// expansions.
///
/// A node's own distance is computed when it is expanded. All other distances are estimates.
pub(super) fn walk_blocks<D: NodeDistance>(
    mut blocks: Blocks<'_>,
    start: u32,
    mut frontier: PassingPool<impl Fn(u32) -> bool, impl Fn(u32)>,
    budget: usize,
    query: &EstimateQuery,
    distance: &D,
    cancel: &Cancel,
) -> Result<Option<Vec<Candidate>>, Cancelled> {
    let mut visited = Visited::take(blocks.nodes);
    let offsets = blocks.offsets();
    let mut found: Vec<Candidate> = Vec::with_capacity(64);
    let mut estimates = [0.0; ROWS];
    visited.insert(start);
    // While one node is expanded, the memory of the next one is fetched. So the next one is chosen
    // before the neighbours of the first are known, which costs few additional expansions.
    let mut chosen = Some(start);
    let mut expanded = 0;
    while let Some(node) = chosen.or_else(|| frontier.choose()) {
        cancel.check()?;
        expanded += 1;
        if expanded > budget {
            return Ok(None);
        }
        chosen = frontier.choose();
        if let Some(next) = chosen {
            if !blocks.has_records() {
                distance.prefetch(next);
            }
            prefetch(blocks.memory_of(next));
        }
        let own = distance.distance(node);
        if frontier.wants(node) {
            found.push(Candidate {
                distance: own,
                node,
            });
        }
        for block in blocks.of(node) {
            let bounds = Bounds {
                base: own * query.scale,
                below: frontier.farthest(),
            };
            let nearer = query.lookup.estimate(block, bounds, &mut estimates);
            query.estimates.update(|count| count + ROWS as u64);
            let nodes = &block[block.len() - ROWS..];
            for i in ones(visited.unvisited(nodes, nearer)) {
                let distance = estimates[i];
                let node = nodes[i];
                if let Some(offset) = offsets.get(node as usize) {
                    prefetch_line(offset);
                }
                frontier.insert(Candidate { distance, node }, &mut visited);
            }
        }
    }
    found.sort_unstable();
    Ok(Some(found))
}

/// The nodes that a walk can expand.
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

    /// Returns the cutoff: only nodes with a smaller estimate can still be expanded.
    #[inline(always)]
    fn farthest(&self) -> f32 {
        self.passing.farthest()
    }

    /// Adds a node that is not in `visited`, with its estimate.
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

    /// Removes the nearest node that is worth expanding.
    #[inline(always)]
    fn choose(&mut self) -> Option<u32> {
        let passing = self.passing.peek().map_or(f32::INFINITY, |c| c.distance);
        let limit = passing.min(self.passing.distance_at(self.detour - 1));
        match self.others.peek() {
            Some(Reverse(other)) if other.distance <= limit => self.others.pop().map(|c| c.0.node),
            _ => self.passing.choose(),
        }
    }

    /// Whether the caller wants this node, which is being expanded.
    #[inline(always)]
    fn wants(&self, node: u32) -> bool {
        (self.filter.expanded)(node);
        (self.filter.passes)(node)
    }
}
