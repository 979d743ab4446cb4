//! Walks over the graph: SEARCH-LAYER, Algorithm 2 of arXiv:1603.09320.

use std::{cmp::Reverse, collections::BinaryHeap};

use super::{blind_spots::BlindSpots, pool::Pool, visited::Visited};
use crate::{
    kernel::{prefetch, prefetch_line},
    search::{Cancel, Cancelled, Neighbor},
    selection::sort_key,
};

/// Number of neighbours whose data is prefetched ahead of the one that is being compared.
const PREFETCH_AHEAD: usize = 10;

/// Number of nodes that a scan compares between two checks of the cancel flag.
const SCAN_CHUNK: usize = 512;
/// The same as [`PREFETCH_AHEAD`], for scans, which know all nodes in advance.
const SCAN_AHEAD: usize = 16;

/// The distance from the query to a node.
pub(super) trait NodeDistance {
    fn distance(&self, node: u32) -> f32;
    /// Prefetches the memory that [`Self::distance`] will read.
    fn prefetch(&self, node: u32);
    /// The standard deviation of the quantization error in a distance of this size.
    fn deviation(&self, _distance: f32) -> f32 {
        0.0
    }
}

/// The links of all nodes of a level. Those of node `i` are `links[offsets[i]..offsets[i + 1]]`.
#[derive(Clone, Copy)]
pub(super) struct Links<'a> {
    pub(super) offsets: &'a [u32],
    pub(super) links: &'a [u32],
}

impl<'a> Links<'a> {
    #[inline(always)]
    pub(super) fn of(&self, node: usize) -> &'a [u32] {
        &self.links[self.offsets[node] as usize..self.offsets[node + 1] as usize]
    }
}

/// A node and its distance. Ordered by distance, then node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) distance: f32,
    pub(super) node: u32,
}

impl Candidate {
    /// A number that sorts as the candidate does.
    #[inline(always)]
    pub(super) fn key(self) -> u64 {
        sort_key(Neighbor {
            row: self.node,
            distance: self.distance,
        })
    }
}

impl Ord for Candidate {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key().cmp(&other.key())
    }
}

impl PartialOrd for Candidate {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == std::cmp::Ordering::Equal
    }
}

impl Eq for Candidate {}

/// Moves from `start` to the nearest neighbour until none is nearer. `nodes[p]` is the node at
/// position `p` of the level. Links, `start` and the result are positions.
pub(super) fn greedy_search<D: NodeDistance>(
    nodes: &[u32],
    links: Links<'_>,
    start: usize,
    distance: &D,
) -> usize {
    let mut at = start;
    let mut nearest = distance.distance(nodes[at]);
    loop {
        let mut next = at;
        for &position in links.of(at) {
            distance.prefetch(nodes[position as usize]);
        }
        for &position in links.of(at) {
            let d = distance.distance(nodes[position as usize]);
            if d < nearest {
                nearest = d;
                next = position as usize;
            }
        }
        if next == at {
            return at;
        }
        at = next;
    }
}

/// The nodes that a walk has reached and not compared yet.
///
/// The last neighbours of a node are compared only after the next node has been chosen. So there is
/// work to do while the first neighbours of that one arrive from memory.
pub(super) struct Queue<'a, D> {
    graph: Links<'a>,
    distance: &'a D,
    visited: Visited,
    /// At most [`PREFETCH_AHEAD`] nodes, which have been prefetched.
    waiting: Vec<u32>,
}

impl<'a, D: NodeDistance> Queue<'a, D> {
    pub(super) fn new(graph: Links<'a>, start: u32, distance: &'a D) -> Self {
        let mut visited = Visited::take(graph.offsets.len() - 1);
        let mut waiting = Vec::with_capacity(64);
        visited.follow(&[start], |_| false, &mut waiting);
        Self {
            graph,
            distance,
            visited,
            waiting,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Follows the links of `chosen` as in [`Visited::follow`], and reports the distances of the
    /// waiting nodes and of most new nodes. `next` is the node that will be expanded next, unless a
    /// reported node is nearer.
    #[inline(always)]
    pub(super) fn advance(
        &mut self,
        chosen: Option<u32>,
        next: Option<Candidate>,
        weak: impl Fn(u32) -> bool,
        mut report: impl FnMut(Candidate),
    ) {
        let graph = self.graph;
        let waiting = &mut self.waiting;
        let prefetched = waiting.len();
        if let Some(node) = chosen {
            self.visited.follow(graph.of(node as usize), weak, waiting);
        }
        if let Some(next) = next {
            prefetch(graph.of(next.node as usize));
        }
        for &ahead in waiting.iter().take(PREFETCH_AHEAD).skip(prefetched) {
            self.distance.prefetch(ahead);
        }
        let ready = prefetched.max(waiting.len().saturating_sub(PREFETCH_AHEAD));
        for (i, &node) in waiting[..ready].iter().enumerate() {
            if let Some(&ahead) = waiting.get(i + PREFETCH_AHEAD) {
                self.distance.prefetch(ahead);
            }
            prefetch_line(&graph.offsets[node as usize]);
            let distance = self.distance.distance(node);
            report(Candidate { distance, node });
            if next.is_none_or(|next| distance < next.distance) {
                prefetch(graph.of(node as usize));
            }
        }
        waiting.drain(..ready);
    }
}

/// The `ef` nearest nodes that a walk from `start` finds, nearest first.
pub(super) fn nearest<D: NodeDistance>(
    graph: Links<'_>,
    start: u32,
    ef: usize,
    distance: &D,
    cancel: &Cancel,
) -> Result<Vec<Candidate>, Cancelled> {
    let mut pool = Pool::new(ef);
    let mut queue = Queue::new(graph, start, distance);
    loop {
        cancel.check()?;
        let chosen = pool.choose();
        if chosen.is_none() && queue.waiting.is_empty() {
            return Ok(pool.nodes_from(0).collect());
        }
        queue.advance(
            chosen,
            pool.peek(),
            |_| false,
            |candidate| {
                if pool.admits(candidate.distance) {
                    pool.insert(candidate);
                }
            },
        );
    }
}

/// Which nodes a filtered walk may return.
pub(super) struct NodeFilter<P, E> {
    pub(super) passes: P,
    /// Called with each node that the walk expands, whether it passes or not.
    pub(super) expanded: E,
}

/// What a filtered walk must find, and its budget.
pub(super) struct FilteredWalkParams {
    /// The walk stops when this number of passing nodes is nearer than every node left to expand.
    pub(super) settled: usize,
    /// Maximum number of passing nodes to return.
    pub(super) keep: usize,
    /// Number of distances after which a scan would have been cheaper.
    pub(super) budget: usize,
}

/// The nearest passing nodes that a walk from `start` finds, nearest first. The walk also follows
/// the links of nodes that do not pass, because without them the graph would be disconnected.
/// `None` if the budget is used up.
pub(super) fn nearest_passing<D: NodeDistance>(
    graph: Links<'_>,
    start: u32,
    params: &FilteredWalkParams,
    distance: &D,
    NodeFilter { passes, expanded }: &NodeFilter<impl Fn(u32) -> bool, impl Fn(u32)>,
    cancel: &Cancel,
) -> Result<Option<Vec<Candidate>>, Cancelled> {
    let mut open: BinaryHeap<Reverse<Candidate>> = BinaryHeap::with_capacity(params.settled * 4);
    let mut found = Pool::new(params.keep);
    let mut queue = Queue::new(graph, start, distance);
    let mut compared = 0;
    while compared <= params.budget {
        cancel.check()?;
        let limit = found.distance_at(params.settled - 1);
        let chosen = open.pop().map(|c| c.0).filter(|c| c.distance <= limit);
        if chosen.is_none() && queue.waiting.is_empty() {
            return Ok(Some(found.nodes_from(0).collect()));
        }
        if let Some(chosen) = chosen {
            expanded(chosen.node);
        }
        // Beyond the nearest fifth of the hits, a node that fails the filter is compared only if
        // two links lead to it.
        let near = found.distance_at((params.settled - 1) / 5);
        let far = chosen.is_some_and(|c| c.distance > near);
        let weak = |node| far && !passes(node);
        let next = open.peek().map(|c| c.0);
        queue.advance(chosen.map(|c| c.node), next, weak, |candidate| {
            compared += 1;
            if candidate.distance < found.distance_at(params.settled - 1) {
                open.push(Reverse(candidate));
            }
            // A node that is too far to continue from may still be kept, for the exact comparison.
            if found.admits(candidate.distance) && passes(candidate.node) {
                found.insert(candidate);
            }
        });
    }
    Ok(None)
}

/// Appends each of `nodes` to `compared`, with its distance.
pub(super) fn scan<D: NodeDistance>(
    nodes: &[u32],
    distance: &D,
    cancel: &Cancel,
    compared: &mut Vec<Candidate>,
) -> Result<(), Cancelled> {
    compared.reserve(nodes.len());
    for chunk in nodes.chunks(SCAN_CHUNK) {
        cancel.check()?;
        for &ahead in chunk.iter().take(SCAN_AHEAD) {
            distance.prefetch(ahead);
        }
        for (i, &node) in chunk.iter().enumerate() {
            if let Some(&ahead) = chunk.get(i + SCAN_AHEAD) {
                distance.prefetch(ahead);
            }
            let distance = distance.distance(node);
            compared.push(Candidate { distance, node });
        }
    }
    Ok(())
}

/// Where a node is in relation to the range of distances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// Allowed, but nearer than the range.
    Nearer,
    /// Allowed, and not nearer than the range.
    Beyond,
    /// The node does not pass the filter.
    Refused,
}

/// What a walk in a range with a lower bound must find, and its budget.
pub(super) struct RangeWalkParams {
    /// Number of nodes that would have to be settled without a lower bound.
    pub(super) settled: usize,
    /// Number of hits that the caller asked for.
    pub(super) k: usize,
    /// Number of distances after which a scan would have been cheaper.
    pub(super) budget: usize,
}

impl RangeWalkParams {
    /// Number of nodes in the range that must be settled, if `nearer` allowed nodes are nearer than
    /// the range.
    ///
    /// The hits are at the surface of a ball around the query. The walk reaches them from nodes
    /// inside and outside of it; the larger the ball, the more of these are outside. Measured for
    /// `nearer / k` of 1, 10 and 40: for the recall of the first page, 1.4, 2 and 3 times as many
    /// nodes must be settled.
    fn settled(&self, nearer: usize) -> usize {
        let pages = nearer as f64 / self.k as f64;
        (self.settled as f64 * (1.0 + pages.sqrt() / 3.0)) as usize
    }
}

/// The nearest allowed nodes within the range that a walk from `start` finds, nearest first. The
/// walk also follows the links of all other nodes, and those between near-duplicates: the range may
/// begin inside a group of them. `None` if the budget is used up.
pub(super) fn nearest_beyond<D: NodeDistance>(
    (graph, blind_spots): (Links<'_>, &BlindSpots),
    start: u32,
    params: &RangeWalkParams,
    distance: &D,
    side: impl Fn(u32, f32) -> Side,
    cancel: &Cancel,
) -> Result<Option<Vec<Candidate>>, Cancelled> {
    let mut visited = Visited::take(graph.offsets.len() - 1);
    let mut open: BinaryHeap<Reverse<Candidate>> = BinaryHeap::with_capacity(params.settled * 4);
    // `best` has the nearest nodes within the range, as many as must be settled, and `others` has
    // the rest. The number to settle grows during the walk, with each node that is nearer than the
    // range. For the same reason, no node is too far to be expanded later.
    let mut best: BinaryHeap<Candidate> = BinaryHeap::with_capacity(params.settled * 2);
    let mut others: BinaryHeap<Reverse<Candidate>> = BinaryHeap::new();
    let mut fresh: Vec<u32> = Vec::with_capacity(64);
    let mut nearer = 0;
    let mut settled = params.settled(0);
    let mut compared = 0;
    visited.insert(start);
    fresh.push(start);
    loop {
        for &ahead in fresh.iter().take(PREFETCH_AHEAD) {
            distance.prefetch(ahead);
        }
        compared += fresh.len();
        for (i, &x) in fresh.iter().enumerate() {
            if let Some(&ahead) = fresh.get(i + PREFETCH_AHEAD) {
                distance.prefetch(ahead);
            }
            let candidate = Candidate {
                distance: distance.distance(x),
                node: x,
            };
            open.push(Reverse(candidate));
            match side(x, candidate.distance) {
                Side::Refused => continue,
                Side::Nearer => {
                    nearer += 1;
                    settled = params.settled(nearer);
                }
                Side::Beyond => others.push(Reverse(candidate)),
            }
            // At most one more node has to be exchanged. Then all in `best` are nearer than the
            // others.
            while best.len() < settled
                && let Some(Reverse(nearest)) = others.pop()
            {
                best.push(nearest);
            }
            if let Some(Reverse(nearest)) = others.peek()
                && let Some(mut farthest) = best.peek_mut()
                && nearest < &*farthest
            {
                let out = std::mem::replace(&mut *farthest, *nearest);
                drop(farthest);
                others.pop();
                others.push(Reverse(out));
            }
        }
        let Some(Reverse(nearest)) = open.pop() else {
            break;
        };
        cancel.check()?;
        let farthest = best.peek().filter(|_| best.len() >= settled);
        if farthest.is_some_and(|farthest| nearest.distance > farthest.distance) {
            break;
        }
        if compared > params.budget {
            return Ok(None);
        }
        fresh.clear();
        let links = graph.of(nearest.node as usize);
        visited.follow(links, |_| false, &mut fresh);
        let links = blind_spots.near_duplicates(nearest.node);
        visited.follow(links, |_| false, &mut fresh);
    }
    Ok(Some(best.into_sorted_vec()))
}
