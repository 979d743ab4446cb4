//! Walks that can resume with a wider beam after they have ended, without repeating their work.
//!
//! Such a walk remembers the nodes for which its beam had no room. It ignores filters, because a
//! wide enough beam also contains the nearest passing rows.

use super::{
    index::HnswIndex,
    pool::Beam,
    ranked_walk::{NodesPerSlot, RankedWalk},
    walk::{Candidate, NodeDistance, Queue},
};
use crate::{
    reused::{Reused, reused},
    search::{Cancel, Cancelled, SearchMethod},
};

/// The beam of a ranked walk has a multiple of this many slots, so that most steps need not refill it.
const SLOTS_AT_A_TIME: usize = 32;

/// A walk in progress.
pub(super) struct Widening<'a, D> {
    beam: Beam,
    /// The nodes of the beam when the walk last ended, nearest first.
    found: Reused<Vec<Candidate>>,
    way: Way<'a, D>,
    per_slot: NodesPerSlot,
}

#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost each query an allocation"
)]
enum Way<'a, D> {
    Links(Queue<'a, D>),
    Ranked(RankedWalk<'a, D>),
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
            (SearchMethod::RankedWalk, Some(neighbours), Some(codes)) => {
                let query = neighbours.query(query, codes.mean.get(), index.metric());
                let blocks = neighbours.blocks(index, codes);
                Way::Ranked(RankedWalk::new(blocks, start, query, distance))
            }
            _ => Way::Links(Queue::new(index.base(), start, distance)),
        };
        Self {
            beam: Beam::new(match way {
                Way::Links(_) => 1,
                Way::Ranked(_) => SLOTS_AT_A_TIME,
            }),
            found: reused!(Vec<Candidate>),
            way,
            per_slot: NodesPerSlot::Few,
        }
    }

    /// Lets the walk cost more than the price of its beam.
    pub(super) fn allow_excess(&mut self) {
        self.per_slot = NodesPerSlot::Many;
    }

    /// Resumes the walk with beam width `width`, and returns the beam, nearest first.
    pub(super) fn widen(
        &mut self,
        width: usize,
        cancel: &Cancel,
    ) -> Result<&[Candidate], Cancelled> {
        let beam = &mut self.beam;
        match &mut self.way {
            Way::Links(queue) => {
                beam.widen(width);
                follow_links(queue, beam, cancel)?;
            }
            Way::Ranked(walk) => {
                beam.widen(width.next_multiple_of(SLOTS_AT_A_TIME));
                walk.run(beam, width, self.per_slot, cancel)?;
            }
        }
        self.found.clear();
        self.found.extend(beam.pool.nodes_from(0).take(width));
        Ok(&self.found)
    }

    /// What [`Self::widen`] has returned last.
    pub(super) fn found(&self) -> &[Candidate] {
        &self.found
    }

    /// The beam width whose [price](crate::method) the walk has cost so far. It is at least its own.
    pub(super) fn cost(&self) -> usize {
        match &self.way {
            Way::Links(..) => self.found.len(),
            Way::Ranked(walk) => self.found.len().max(walk.cost()),
        }
    }

    /// Number of estimates from blocks so far.
    pub(super) fn estimates(&self) -> u64 {
        match &self.way {
            Way::Links(..) => 0,
            Way::Ranked(walk) => walk.estimates(),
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
