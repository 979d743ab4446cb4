//! A walk over blocks that expands nodes in the order of their 1-bit estimates, and can be widened.
//!
//! A node has an estimate from each expanded node that links to it, and the smallest one counts. So
//! one estimate that is too large does not lose a hit. A node's own distance is computed when it is
//! expanded, and gives it its place in the beam. The walk ends when no estimate is within the beam.
//!
//! Estimates stay with their blocks, and a heap has only the smallest of each block. So an expansion
//! costs about the same in a beam of any width, and widening the beam costs nothing.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
};

use super::{
    blocks::{Blocks, EstimateQuery},
    pool::Beam,
    visited::Visited,
    walk::{Candidate, NodeDistance},
};
use crate::{
    kernel::{
        lookup::{Bounds, ROWS},
        prefetch, prefetch_ends, prefetch_in_parts, with_wide_vectors,
    },
    search::{Cancel, Cancelled},
};

/// Number of nodes whose memory is fetched while one is expanded. They are chosen before the neighbours
/// of that one are known, so each further one adds about two needless nodes to a walk.
const NODES_AHEAD: usize = 2;
/// The memory of a chosen node is requested in this many parts, with some work between them. A processor
/// stalls if it is asked for many cache lines at once, and its memory idles while it then catches up.
const PREFETCH_PARTS: usize = 4;
/// A walk also ends after this many nodes for each slot of its beam, and [`APPROACH_NODES`] more. Where
/// estimates are poor, very many seem to be within the beam, and the walk would cost more than its price.
const NODES_PER_SLOT: usize = 3;
/// The way from the entry to the query seldom takes more nodes than this.
const APPROACH_NODES: usize = 64;
/// The key of a slot that has been taken.
const TAKEN: i32 = i32::MAX;

/// A walk in progress.
pub(super) struct RankedWalk<'a, D> {
    blocks: Blocks<'a>,
    query: EstimateQuery,
    distance: &'a D,
    /// The nodes that have been chosen for expansion.
    visited: Visited,
    /// The chosen nodes that have not been expanded. Their memory is on its way.
    waiting: VecDeque<u32>,
    /// Number of nodes that have been expanded.
    expanded: usize,
    /// The nodes of each block so far, and the [keys](key_of) of their estimates.
    estimated: Vec<([u32; ROWS], [i32; ROWS])>,
    /// The smallest key of each block in the upper half, and the block's number in the lower one.
    nearest: BinaryHeap<Reverse<i64>>,
}

/// A number that sorts like an estimate. Its last bits are replaced by the slot in the block.
#[inline(always)]
fn key_of(estimate: f32, slot: usize) -> i32 {
    let bits = estimate.to_bits().cast_signed();
    let ordered = bits ^ (bits >> 31 & i32::MAX);
    ordered & !(ROWS as i32 - 1) | slot as i32
}

/// The keys of a block's slots. Those of visited nodes count as taken.
#[inline(always)]
fn keys_of(nodes: &[u32; ROWS], estimates: &[f32; ROWS], visited: &Visited) -> [i32; ROWS] {
    let visited = visited.contained(nodes);
    let mut keys = [0; ROWS];
    for slot in 0..ROWS {
        let key = key_of(estimates[slot], slot);
        keys[slot] = if visited[slot] == 0 { key } else { TAKEN };
    }
    keys
}

/// The entry of a block in [`RankedWalk::nearest`].
#[inline(always)]
fn entry_of(keys: &[i32; ROWS], block: usize) -> Reverse<i64> {
    let least = keys.iter().fold(TAKEN, |least, &key| least.min(key));
    Reverse(i64::from(least) << 32 | block as i64)
}

impl<'a, D: NodeDistance> RankedWalk<'a, D> {
    pub(super) fn new(
        blocks: Blocks<'a>,
        start: u32,
        query: EstimateQuery,
        distance: &'a D,
    ) -> Self {
        let mut visited = Visited::take(blocks.nodes);
        visited.insert(start);
        let mut waiting = VecDeque::with_capacity(8);
        waiting.push_back(start);
        Self {
            blocks,
            query,
            distance,
            visited,
            waiting,
            expanded: 0,
            estimated: Vec::with_capacity(128),
            nearest: BinaryHeap::with_capacity(128),
        }
    }

    /// Number of 1-bit estimates so far.
    pub(super) fn estimates(&self) -> u64 {
        (self.estimated.len() * ROWS) as u64
    }

    /// Walks to its end for a beam that may have grown since the last call.
    pub(super) fn run(&mut self, beam: &mut Beam, cancel: &Cancel) -> Result<(), Cancelled> {
        with_wide_vectors(
            #[inline(always)]
            || self.expand_all(beam, cancel),
        )
    }

    #[inline(always)]
    fn expand_all(&mut self, beam: &mut Beam, cancel: &Cancel) -> Result<(), Cancelled> {
        let nodes_max = APPROACH_NODES + NODES_PER_SLOT * beam.pool.width();
        let mut estimates = [0.0; ROWS];
        loop {
            cancel.check()?;
            let cutoff = beam.pool.farthest() * self.query.scale;
            let mut unfetched: &[u32] = &[];
            while self.waiting.len() <= NODES_AHEAD
                && self.expanded < nodes_max
                && let Some(node) = self.choose(key_of(cutoff, 0))
            {
                self.waiting.push_back(node);
                if !self.blocks.has_records() {
                    self.distance.prefetch(node);
                }
                prefetch(unfetched);
                unfetched = self.blocks.memory_of(node);
                // This translates the addresses of the node, for which each part would otherwise wait.
                prefetch_ends(unfetched);
            }
            let Some(node) = self.waiting.pop_front() else {
                return Ok(());
            };
            if self.waiting.is_empty() {
                prefetch(std::mem::take(&mut unfetched));
            }
            let mut prefetch_part = prefetch_in_parts(unfetched, PREFETCH_PARTS);
            self.expanded += 1;
            let distance = self.distance.distance(node);
            beam.offer(Candidate { distance, node });
            prefetch_part();
            for block in self.blocks.of(node) {
                let bounds = Bounds {
                    base: distance * self.query.scale,
                    below: cutoff,
                };
                self.query.lookup.estimate(block, bounds, &mut estimates);
                prefetch_part();
                let nodes = block.last_chunk().expect("a block ends with its nodes");
                let keys = keys_of(nodes, &estimates, &self.visited);
                prefetch_part();
                self.nearest.push(entry_of(&keys, self.estimated.len()));
                self.estimated.push((*nodes, keys));
                prefetch_part();
            }
        }
    }

    /// Takes the node with the smallest estimate, if its key is below `cutoff`.
    #[inline(always)]
    fn choose(&mut self, cutoff: i32) -> Option<u32> {
        loop {
            let mut nearest = self.nearest.peek_mut()?;
            let key = (nearest.0 >> 32) as i32;
            if key >= cutoff {
                return None;
            }
            let block = nearest.0 as u32 as usize;
            let (nodes, keys) = &mut self.estimated[block];
            let node = nodes[key as usize % ROWS];
            // Changing only one key would stall the loads of all that follow.
            for other in &mut *keys {
                *other = if *other == key { TAKEN } else { *other };
            }
            *nearest = entry_of(keys, block);
            if self.visited.insert(node) {
                return Some(node);
            }
        }
    }
}
