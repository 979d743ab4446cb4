//! A walk over blocks that expands nodes in the order of their 1-bit estimates, and can be widened.
//!
//! A node has an estimate from each expanded node that links to it, and their [average](Averages) counts.
//! Estimates are lowered by a part of their error, so that a walk goes the further the less they can tell
//! nodes from its hits. A node's own distance is computed when it is expanded, and gives it its place in
//! the beam. The walk ends when no average is within the beam.
//!
//! Estimates stay with their blocks, and a heap has only the smallest of each block. So an expansion
//! costs about the same in a beam of any width, and widening the beam costs nothing.

use std::{cmp::Reverse, collections::BinaryHeap};

use super::{
    averages::Averages,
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
    reused::{Reused, reused},
    search::{Cancel, Cancelled},
};

/// Estimates are lowered by this many standard deviations of their error.
const DEVIATIONS: f32 = 0.6;
/// Number of nodes whose memory is fetched while one is expanded. They are chosen before the neighbours
/// of that one are known, so each further one adds about two needless nodes to a walk.
const NODES_AHEAD: usize = 2;
/// A processor waits as long for the addresses of several nodes as for those of one. So a walk chooses up
/// to this many nodes at a time.
const GROUP_MAX: usize = 4;
/// A group has one more node for each this many that have been expanded. Early groups would be needless,
/// because the walk still moves fast.
const EXPANDED_PER_MEMBER: usize = 12;
/// The memory of a chosen node is requested in this many parts, with some work between them. A processor
/// stalls if it is asked for many cache lines at once, and its memory idles while it then catches up.
const PREFETCH_PARTS: usize = 4;
/// The way from the entry to the query seldom takes more nodes than this.
const APPROACH_NODES: usize = 64;
/// The price of a walk pays for this many nodes, and [`PRICED_PER_SLOT`] for each slot of its beam.
const PRICED_APPROACH: usize = 16;
const PRICED_PER_SLOT: usize = 2;
/// The key of a slot that has been taken.
const TAKEN: i32 = i32::MAX;

/// How many nodes a walk may expand for each slot of its beam, besides [`APPROACH_NODES`]. For a query that is
/// far from all rows, estimates are so poor that a large part of the graph seems to be within the beam.
#[derive(Clone, Copy)]
pub(super) enum NodesPerSlot {
    /// Little more than the price of the beam pays for.
    Few = 3,
    /// Enough for hard queries. Only for a walk whose rules count its [cost](RankedWalk::cost).
    Many = 12,
}

/// The nodes of a block, and the [keys](key_of) of their averages when the block was read.
type Slots = ([u32; ROWS], [i32; ROWS]);

/// A walk in progress.
pub(super) struct RankedWalk<'a, D> {
    blocks: Blocks<'a>,
    query: EstimateQuery,
    distance: &'a D,
    /// The nodes that have been chosen for expansion, as a set.
    visited: Visited,
    /// The nodes that have been chosen for expansion, in the order in which they are expanded.
    chosen: Reused<Vec<u32>>,
    /// Number of chosen nodes that have been expanded.
    expanded: usize,
    /// Number of chosen nodes whose memory has been requested.
    fetched: usize,
    averages: Averages,
    /// The slots of each block that the walk has read.
    estimated: Reused<Vec<Slots>>,
    /// The smallest key of each block in the upper half, and the block's number in the lower one.
    nearest: Reused<BinaryHeap<Reverse<i64>>>,
}

/// Turns the bits of an f32 into a number that sorts like it, and back.
#[inline(always)]
fn sortable(bits: i32) -> i32 {
    bits ^ (bits >> 31 & i32::MAX)
}

/// A number that sorts like an estimate. Its last bits are replaced by the slot in the block.
#[inline(always)]
fn key_of(estimate: f32, slot: usize) -> i32 {
    sortable(estimate.to_bits().cast_signed()) & !(ROWS as i32 - 1) | slot as i32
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
        let mut walk = Self {
            visited: Visited::take(blocks.nodes),
            blocks,
            query,
            distance,
            chosen: reused!(Vec<u32>),
            expanded: 0,
            fetched: 0,
            averages: Averages::new(),
            estimated: reused!(Vec<Slots>),
            nearest: reused!(BinaryHeap<Reverse<i64>>),
        };
        walk.choose(start);
        walk
    }

    /// Number of 1-bit estimates so far.
    pub(super) fn estimates(&self) -> u64 {
        (self.estimated.len() * ROWS) as u64
    }

    /// The beam width whose price pays for the expansions so far.
    pub(super) fn cost(&self) -> usize {
        self.expanded.saturating_sub(PRICED_APPROACH) / PRICED_PER_SLOT
    }

    /// Walks until no average is within the first `width` slots of `beam`. The width may have grown since the
    /// last call.
    pub(super) fn run(
        &mut self,
        beam: &mut Beam,
        width: usize,
        per_slot: NodesPerSlot,
        cancel: &Cancel,
    ) -> Result<(), Cancelled> {
        let nodes_max = APPROACH_NODES + per_slot as usize * width;
        with_wide_vectors(
            #[inline(always)]
            || loop {
                cancel.check()?;
                if self.chosen.len() - self.expanded <= NODES_AHEAD && self.expanded < nodes_max {
                    self.choose_group(self.query.comparable(beam.pool.distance_at(width - 1)));
                }
                if self.expanded == self.chosen.len() {
                    return Ok(());
                }
                self.expand_next(beam);
            },
        )
    }

    /// Chooses the next nodes, as far as their averages are below `cutoff`.
    #[inline(always)]
    fn choose_group(&mut self, cutoff: f32) {
        let before = self.chosen.len();
        let group = GROUP_MAX.min(1 + self.expanded / EXPANDED_PER_MEMBER);
        while self.chosen.len() < self.expanded + NODES_AHEAD + group
            && let Some((node, average)) = self.take_nearest(key_of(cutoff, 0))
        {
            // An average that has risen has a later slot.
            if !self.averages.has_risen(node, average) {
                self.choose(node);
            }
        }
        for &node in &self.chosen[before..] {
            // This translates the addresses of the node, for which each part would otherwise wait.
            prefetch_ends(self.blocks.memory_of(node));
            if !self.blocks.has_records() {
                self.distance.prefetch(node);
            }
        }
    }

    /// Appends a node to the chosen ones, unless it is among them.
    #[inline(always)]
    fn choose(&mut self, node: u32) {
        self.averages.rule_out(node);
        if self.visited.insert(node) {
            self.chosen.push(node);
        }
    }

    /// Takes the slot with the smallest key, if that is below `cutoff`. Returns its node and its average.
    #[inline(always)]
    fn take_nearest(&mut self, cutoff: i32) -> Option<(u32, f32)> {
        let mut nearest = self.nearest.peek_mut()?;
        let key = (nearest.0 >> 32) as i32;
        if key >= cutoff {
            return None;
        }
        let block = nearest.0 as u32 as usize;
        let (nodes, keys) = &mut self.estimated[block];
        // Changing only one key would stall the loads of all that follow. A maximum keeps the compiler from
        // using masked stores, which are slow on AMD processors.
        *keys = keys.map(|other| other.max(if other == key { TAKEN } else { i32::MIN }));
        *nearest = entry_of(keys, block);
        let average = f32::from_bits(sortable(key).cast_unsigned());
        Some((nodes[key as usize % ROWS], average))
    }

    /// Offers the next chosen node to the beam, and estimates its neighbours.
    #[inline(always)]
    fn expand_next(&mut self, beam: &mut Beam) {
        let node = self.chosen[self.expanded];
        let mut unfetched: &[u32] = &[];
        while self.fetched < self.chosen.len().min(self.expanded + 1 + NODES_AHEAD) {
            prefetch(unfetched);
            unfetched = self.blocks.memory_of(self.chosen[self.fetched]);
            self.fetched += 1;
        }
        self.expanded += 1;
        if self.fetched == self.expanded {
            prefetch(std::mem::take(&mut unfetched));
        }
        let mut prefetch_part = prefetch_in_parts(unfetched, PREFETCH_PARTS);
        let distance = self.distance.distance(node);
        beam.offer(Candidate { distance, node });
        prefetch_part();
        let bounds = Bounds {
            base: self.query.comparable(distance),
            below: f32::INFINITY,
        };
        if !bounds.base.is_finite() {
            // Infinite estimates would spoil the averages of the neighbours.
            return;
        }
        let allowance = DEVIATIONS * self.query.deviation_per_factor(bounds.base);
        let mut estimates = [0.0; ROWS];
        for block in self.blocks.of(node) {
            self.query.lookup.estimate(block, bounds, &mut estimates);
            prefetch_part();
            let [.., factors, nodes] = block.as_rchunks::<ROWS>().1 else {
                unreachable!("a block ends with its factors and its nodes");
            };
            for (estimate, &factor) in estimates.iter_mut().zip(factors) {
                *estimate -= allowance * f32::from_bits(factor).abs();
            }
            self.averages.add(nodes, &mut estimates);
            prefetch_part();
            let mut keys = [0; ROWS];
            for slot in 0..ROWS {
                keys[slot] = key_of(estimates[slot], slot);
            }
            self.nearest.push(entry_of(&keys, self.estimated.len()));
            self.estimated.push((*nodes, keys));
            prefetch_part();
        }
    }
}
