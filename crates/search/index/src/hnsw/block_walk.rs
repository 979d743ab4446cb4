//! Walks over blocks of neighbours, by estimated distances.

use std::{cell::Cell, cmp::Reverse, collections::BinaryHeap};

use super::{
    blocks::Blocks,
    visited::Visited,
    walk::{Candidate, NodeDistance},
};
use crate::{
    kernel::{
        lookup::{Bounds, LookupQuery, ROWS},
        prefetch,
    },
    search::{Cancel, Cancelled},
};

/// A query for estimates.
pub(super) struct EstimateQuery {
    pub(super) lookup: LookupQuery,
    /// Estimates are this many times as large as distances.
    pub(super) scale: f32,
    /// Number of estimates so far.
    pub(super) estimates: Cell<u64>,
}

/// The nodes that a walk can expand.
pub(super) trait Frontier {
    /// Only nodes with a smaller estimate can still be expanded.
    fn farthest(&self) -> f32;
    /// Adds a node with its estimate.
    fn insert(&mut self, candidate: Candidate);
    /// Removes the nearest node that is worth its expansion.
    fn choose(&mut self) -> Option<u32>;
    /// Whether the caller wants this node.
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
    let (mut chosen, mut expanded) = (Some(start), 0);
    while let Some(node) = chosen.or_else(|| frontier.choose()) {
        cancel.check()?;
        expanded += 1;
        if expanded > budget {
            return Ok(None);
        }
        chosen = frontier.choose();
        // It is fetched in parts, because the processor can wait for few cache lines at a time.
        let ahead = chosen.map_or(&[][..], |next| {
            distance.prefetch(next);
            blocks.of(next)
        });
        let (first, mut second) = ahead.split_at(ahead.len() / 2);
        let own = distance.distance(node);
        if frontier.wants(node) {
            found.push(Candidate {
                distance: own,
                node,
            });
        }
        prefetch(first);
        for block in blocks.of(node).chunks_exact(blocks.stride) {
            let bounds = Bounds {
                base: own * query.scale,
                below: frontier.farthest(),
            };
            let mut nearer = query.lookup.estimate(block, bounds, &mut estimates);
            query.estimates.update(|count| count + ROWS as u64);
            prefetch(std::mem::take(&mut second));
            while nearer != 0 {
                let i = nearer.trailing_zeros() as usize;
                nearer &= nearer - 1;
                let node = block[blocks.stride - ROWS + i];
                if estimates[i] < frontier.farthest() && visited.insert(node) {
                    frontier.insert(Candidate {
                        distance: estimates[i],
                        node,
                    });
                }
            }
        }
    }
    found.sort_unstable();
    Ok(Some(found))
}

/// This bit of a node's number is set in a [`Pool`] once the node has been chosen, and in a
/// [`PassingPool`] if it passes the filter. Node numbers are smaller.
const FLAG: u32 = 1 << 31;

/// The `width` nearest nodes so far, nearest first. All of them are expanded.
pub(super) struct Pool {
    nodes: Vec<Candidate>,
    width: usize,
    /// All nodes before this position have been chosen.
    next: usize,
}

impl Pool {
    pub(super) fn new(width: usize) -> Self {
        Self {
            nodes: Vec::with_capacity(width + 1),
            width,
            next: 0,
        }
    }
}

impl Frontier for Pool {
    #[inline(always)]
    fn farthest(&self) -> f32 {
        if self.nodes.len() == self.width {
            self.nodes[self.width - 1].distance
        } else {
            f32::INFINITY
        }
    }

    #[inline(always)]
    fn insert(&mut self, candidate: Candidate) {
        let nodes = &mut self.nodes;
        let place = nodes.partition_point(|c| c.distance < candidate.distance);
        if nodes.len() == self.width {
            nodes.pop();
        }
        nodes.insert(place, candidate);
        self.next = self.next.min(place);
    }

    #[inline(always)]
    fn choose(&mut self) -> Option<u32> {
        while let Some(candidate) = self.nodes.get_mut(self.next) {
            self.next += 1;
            if candidate.node & FLAG == 0 {
                candidate.node |= FLAG;
                return Some(candidate.node & !FLAG);
            }
        }
        None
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
pub(super) struct PassingPool<F> {
    passes: F,
    /// A passing node is expanded unless this number of others are nearer.
    width: usize,
    /// The same for nodes that do not pass.
    detour: usize,
    open: BinaryHeap<Reverse<Candidate>>,
    /// The estimates of the `width` nearest passing nodes, nearest first.
    passing: Vec<f32>,
}

impl<F: Fn(u32) -> bool> PassingPool<F> {
    pub(super) fn new(width: usize, detour: usize, passes: F) -> Self {
        Self {
            passes,
            width,
            detour,
            open: BinaryHeap::with_capacity(4 * width),
            passing: Vec::with_capacity(width + 1),
        }
    }

    #[inline(always)]
    fn limit(&self, passes: bool) -> f32 {
        let count = if passes { self.width } else { self.detour };
        let last = self.passing.get(count - 1);
        last.copied().unwrap_or(f32::INFINITY)
    }
}

impl<F: Fn(u32) -> bool> Frontier for PassingPool<F> {
    #[inline(always)]
    fn farthest(&self) -> f32 {
        self.limit(true)
    }

    #[inline(always)]
    fn insert(&mut self, mut candidate: Candidate) {
        let passes = (self.passes)(candidate.node);
        if candidate.distance >= self.limit(passes) {
            return;
        }
        if passes {
            candidate.node |= FLAG;
            let place = self.passing.partition_point(|&x| x < candidate.distance);
            if self.passing.len() == self.width {
                self.passing.pop();
            }
            self.passing.insert(place, candidate.distance);
        }
        self.open.push(Reverse(candidate));
    }

    #[inline(always)]
    fn choose(&mut self) -> Option<u32> {
        while let Some(Reverse(nearest)) = self.open.pop() {
            if nearest.distance <= self.limit(nearest.node & FLAG != 0) {
                return Some(nearest.node & !FLAG);
            }
            if nearest.distance > self.farthest() {
                // So are all others.
                self.open.clear();
            }
        }
        None
    }

    #[inline(always)]
    fn wants(&self, node: u32) -> bool {
        (self.passes)(node)
    }
}
