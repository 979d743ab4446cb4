//! Which of the nodes that have the same rows is asked first.
//!
//! Load counts first, in coarse steps, so that a read leaves its process or its zone only when it
//! would wait there. Nodes that are equal take turns.

use std::sync::Arc;

use holdfast_members::Member;
use holdfast_node_api::placement::Placement;
use holdfast_types::SegmentId;
use tokio::time::Instant;

use super::RouterState;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    SameProcess,
    SameZone,
    OtherZone,
}

/// A node's sort key for routing. Lower is better, and fields are compared in declaration order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_last_resort: bool,
    /// False from a node's failure until its next answer. False sorts first, so a node that is due
    /// for a probe gets one.
    is_trusted: bool,
    congestion: u32,
    distance: Distance,
    in_flight: u32,
}

impl RouterState {
    /// Sorts indexes into the candidates of a placement, best first.
    pub(super) fn rank(
        &self,
        placement: &Placement,
        candidates: impl IntoIterator<Item = usize>,
        members: &[Member],
        rotation: u32,
    ) -> Vec<usize> {
        let now = Instant::now();
        let health = self.health.lock();
        let rank = |at: usize| {
            let name = &placement.candidates[at].node;
            // The zone of a candidate may stand for its resource group.
            let member = members.iter().find(|member| member.node == *name);
            let health = health.get(name).copied().unwrap_or_default();
            let rank = Rank {
                is_last_resort: member.is_none_or(|member| member.leaving)
                    || health.is_avoided(now)
                    || health.is_slow(now),
                is_trusted: !health.has_failed(),
                congestion: health.congestion(now),
                distance: match self.origin.get().zip(member) {
                    Some((me, it)) if me.node == it.node => Distance::SameProcess,
                    Some((me, it)) if me.zone == it.zone => Distance::SameZone,
                    _ => Distance::OtherZone,
                },
                in_flight: health.in_flight,
            };
            (rank, at)
        };
        let mut ranked: Vec<(Rank, usize)> = candidates.into_iter().map(rank).collect();
        drop(health);
        ranked.sort_unstable();
        for equal in ranked.chunk_by_mut(|a, b| a.0 == b.0) {
            equal.rotate_left(rotation as usize % equal.len());
        }
        ranked.into_iter().map(|(_, at)| at).collect()
    }

    /// Reorders each segment's holders by one common ranking. The best node then serves every
    /// segment that it holds, and the next nodes serve the rest.
    pub(super) fn put_best_first(
        &self,
        placement: &mut Placement,
        segments: &[SegmentId],
        members: &[Member],
        rotation: u32,
    ) {
        if placement.copies == 1 {
            return;
        }
        let prepared = placement.prepare();
        let holders: Vec<Vec<usize>> = segments.iter().map(|id| prepared.holders(*id)).collect();
        let holds_any = |at: &usize| holders.iter().any(|holders| holders.contains(at));
        let useful = (0..placement.candidates.len()).filter(holds_any);
        let order = self.rank(placement, useful, members, rotation);
        let placed = segments.iter().zip(&holders).map(|(id, holders)| {
            let sorted = order.iter().filter(|at| holders.contains(at));
            let names = sorted.map(|at| Arc::clone(&placement.candidates[*at].node));
            (*id, names.collect())
        });
        placement.placed = Arc::new(placed.collect());
    }
}

/// Hashes a request counter, so that a periodic pattern of requests does not keep choosing the same
/// node.
pub(super) fn scramble(turn: u32) -> u32 {
    turn.wrapping_mul(0x9E37_79B9) >> 16
}
