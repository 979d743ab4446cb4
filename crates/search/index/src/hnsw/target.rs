//! Walks that go on until they reach a recall target, unless a scan is cheaper.

use std::borrow::Cow;

use super::{
    evidence::Judge,
    index::HnswIndex,
    search::Search,
    walk::{Candidate, NodeDistance},
    widening::{BlockUse, Widening},
};
use crate::{
    allow::AllowedRows,
    calibration::{Calibration, JUDGED, Next, RecallTarget, step_of, width_at},
    search::Cancelled,
};

/// A scan compares the codes of this number of rows in the time that a slot of the beam costs.
pub(super) const ROWS_PER_SLOT: usize = 36;
/// Maximum number of hits for [`BlockUse::Ranking`]. For more, screening is faster, and misses fewer
/// of the last hits.
const RANKING_LIMIT_MAX: usize = 40;
/// Beside a screened walk, a scan by 1-bit codes takes at least this many times its estimated cost.
/// Measured with 384 dimensions.
const SIGN_SCAN_FACTOR: usize = 2;
/// Maximum beam width. In a wider beam, making room for a node takes longer than finding it.
const WIDTH_MAX: usize = 8_192;
/// Minimum beam width in a range with a lower bound. Such a search may be a page of an iterator,
/// and no later page returns the rows that it misses.
const RANGE_WIDTH_MIN: usize = 64;

/// How far a search in a graph goes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum HnswEffort {
    /// Search with this fixed beam width.
    Beam(usize),
    /// Widen the beam until this recall target is reached.
    Recall(RecallTarget),
}

/// Returns the widening step at which a walk costs as much as scanning `scanned` rows.
pub(super) fn last_step(scanned: usize) -> usize {
    step_of((scanned / ROWS_PER_SLOT).min(WIDTH_MAX))
}

impl HnswIndex {
    /// Estimates the cost of a walk that reaches `target`, in rows of a code scan. `allowed` is the
    /// number of rows that pass the filter.
    #[must_use]
    pub fn cost_of_target(&self, target: RecallTarget, allowed: usize) -> usize {
        let rule = self.rules().rule(target, self.depth(target.limit, allowed));
        rule.typical_width().saturating_mul(ROWS_PER_SLOT)
    }

    /// The beam width for a target in a range with a lower bound, where walks can't judge their hits.
    pub(super) fn width_in_range(&self, target: RecallTarget) -> usize {
        let typical = self.rules().rule(target, target.limit).typical_width();
        if step_of(typical) >= last_step(self.len()) {
            self.len()
        } else {
            (2 * typical).max(RANGE_WIDTH_MIN)
        }
    }

    /// Returns how many of the nearest rows are expected to contain `hits` rows that pass the
    /// filter, if `allowed` rows pass in total.
    pub(super) fn depth(&self, hits: usize, allowed: usize) -> usize {
        hits.saturating_mul(self.len()) / allowed.max(1)
    }

    fn rules(&self) -> Cow<'_, Calibration> {
        Calibration::or_cautious(self.calibration.get())
    }
}

impl Search<'_> {
    /// Whether walks use the blocks of the fast layout.
    pub(super) fn has_blocks(&self) -> bool {
        self.index.neighbours().is_some() && self.tuning.blocks_serve
    }

    /// Returns the widening step at which a walk of this kind costs as much as this search's scan.
    pub(super) fn last_step_of(&self, block_use: Option<BlockUse>) -> usize {
        let allowed = self.allowed();
        let scan = self.index.scan_cost(allowed, self.k);
        match block_use {
            None => last_step(scan),
            // Ranking by estimates makes a beam about one step cheaper.
            Some(BlockUse::Ranking) => last_step(scan) + 1,
            Some(BlockUse::Screening) => last_step(allowed.min(SIGN_SCAN_FACTOR * scan)),
        }
    }

    /// The nearest allowed nodes, at least `extra` more than the hits. `None` if a scan is the better choice.
    pub(super) fn walk_to_target<D: NodeDistance>(
        &self,
        target: RecallTarget,
        extra: usize,
        query: &[f32],
        distance: &D,
    ) -> Result<Option<Vec<Candidate>>, Cancelled> {
        let index = self.index;
        let allowed = self.allowed();
        let rules = self.index.rules();
        let wanted = self.k + extra;
        let limit = target.limit.clamp(1, self.k);
        let is_filtered = matches!(self.allow, AllowedRows::Bits(_));
        let block_use = match limit {
            _ if !self.has_blocks() || extra > 0 => None,
            ..=RANKING_LIMIT_MAX => Some(BlockUse::Ranking),
            _ => Some(BlockUse::Screening),
        };
        let last = self.last_step_of(block_use);
        let expected = rules.rule(target, index.depth(limit, allowed));
        let mut step = step_of(index.depth(wanted, allowed).max(JUDGED)).max(expected.first_step());
        // The typical width is a mean, which a few long walks raise. Those end in a scan anyway.
        if step.max(step.midpoint(step_of(expected.typical_width()) + 1)) >= last {
            return Ok(None);
        }
        let mut walk = Widening::new(index, query, distance, block_use);
        let mut judge = Judge::new(index, query);
        let mut hits = Vec::new();
        let found = loop {
            let beam = walk.widen(width_at(step).max(wanted), self.cancel)?;
            hits.clear();
            hits.extend(
                beam.iter()
                    .copied()
                    .filter(|c| !is_filtered || self.allows(c.node)),
            );
            let next = if hits.len() < wanted {
                Next::Widen(step_of(beam.len() * wanted / (hits.len() + 1)).max(step + 1))
            } else {
                // A filter may pass far fewer rows near this query than elsewhere.
                let depth = beam
                    .iter()
                    .take_while(|c| c.node != hits[limit - 1].node)
                    .count()
                    + 1;
                judge.look_at(beam);
                let rule = rules.rule(target, depth);
                rules.next(&rule, judge.evidence(&hits, limit), step, last)
            };
            match next {
                Next::Widen(next) if next <= last => step = next,
                Next::Widen(_) | Next::Scan => break None,
                Next::Stop => {
                    if is_filtered {
                        let refused = beam.iter().filter(|c| !self.allows(c.node));
                        refused.for_each(|c| self.note_detour(c.node));
                    }
                    break Some(hits);
                }
            }
        };
        self.distances.update(|count| count + walk.estimates());
        Ok(found)
    }
}
