//! Walks that go on until they reach a recall target, unless a scan is cheaper.

use std::borrow::Cow;

use super::{
    evidence::Judge,
    index::HnswIndex,
    plan::Attempt,
    search::Search,
    walk::{Candidate, NodeDistance},
    widening::Widening,
};
use crate::{
    allow::AllowedRows,
    calibration::{Calibration, JUDGED, Next, RecallTarget, Rule, step_of, width_at},
    method::{BeamWidth, SearchShape},
    search::{Cancelled, SearchMethod},
};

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

/// The steps of a walk to a recall target.
#[derive(Clone, Copy, Debug)]
pub(super) struct Steps {
    recall: f32,
    /// Number of hits for which the recall counts.
    limit: usize,
    /// The rule if no other node comes before the last of those hits.
    rule: Rule,
    first: usize,
    /// The step that costs as much as a scan.
    last: usize,
}

impl Steps {
    /// The steps of a walk that keeps `wanted` allowed rows.
    pub(super) fn new(
        index: &HnswIndex,
        target: RecallTarget,
        wanted: usize,
        shape: &SearchShape,
        method: SearchMethod,
    ) -> Self {
        let limit = target.limit.clamp(1, shape.limit.max(1));
        Self {
            recall: target.recall,
            limit,
            rule: index.rules().rule(target.recall, limit),
            first: index.steps(target, wanted, shape.passing()).0,
            last: step_of(shape.width_max(method)),
        }
    }
}

impl HnswIndex {
    /// The width of a walk for `target` that keeps `wanted` of `allowed` rows.
    pub(super) fn expected_width(
        &self,
        target: RecallTarget,
        wanted: usize,
        allowed: usize,
    ) -> BeamWidth {
        let (first, typical) = self.steps(target, wanted, allowed);
        // The typical width is a mean, which a few long walks raise. Those end in a scan anyway.
        BeamWidth::Expected(width_at(first.max(first.midpoint(typical + 1))))
    }

    /// The step with which such a walk begins, and the one whose width matches its mean cost.
    fn steps(&self, target: RecallTarget, wanted: usize, allowed: usize) -> (usize, usize) {
        let depth = self.depth(target.limit, allowed);
        let rule = self.rules().rule(target.recall, depth);
        let least = step_of(self.depth(wanted, allowed).max(JUDGED));
        (least.max(rule.first_step()), step_of(rule.typical_width()))
    }

    /// The beam width for a target in a range with a lower bound, where walks can't judge their hits.
    pub(super) fn width_in_range(&self, target: RecallTarget) -> usize {
        let typical = self
            .rules()
            .rule(target.recall, target.limit)
            .typical_width();
        (2 * typical.min(self.len())).max(RANGE_WIDTH_MIN)
    }

    /// Returns how many of the nearest rows are expected to contain `hits` rows that pass the
    /// filter, if `allowed` rows pass in total.
    pub(super) fn depth(&self, hits: usize, allowed: usize) -> usize {
        hits.saturating_mul(self.len()) / allowed.max(1)
    }

    fn rules(&self) -> Cow<'_, Calibration> {
        Calibration::or_cautious(self.calibration.as_deref())
    }
}

impl Search<'_> {
    /// The nearest allowed nodes: at least [`Attempt::extra`] more than the hits.
    /// `None` if the walk has become so long that a scan is cheaper.
    pub(super) fn walk_to_target<D: NodeDistance>(
        &self,
        attempt: &Attempt,
        steps: &Steps,
        query: &[f32],
        distance: &D,
    ) -> Result<Option<Vec<Candidate>>, Cancelled> {
        let index = self.index;
        let rules = self.index.rules();
        let wanted = self.plan.k + attempt.extra;
        let Steps { limit, last, .. } = *steps;
        let is_filtered = matches!(self.allow, AllowedRows::Bits(_));
        let mut step = steps.first;
        let mut walk = Widening::new(index, query, distance, attempt.method);
        if rules.counts_excess {
            walk.allow_excess();
        }
        let mut judge = Judge::new(index, query);
        let mut hits = Vec::with_capacity(2 * wanted);
        let found = loop {
            walk.widen(width_at(step).max(wanted), self.cancel)?;
            let beam = walk.found();
            hits.clear();
            hits.extend(
                beam.iter()
                    .copied()
                    .filter(|c| !is_filtered || self.allows(c.node)),
            );
            // A filter may pass far fewer rows near this query than elsewhere. So the rule depends on
            // how many nodes come before the last hit.
            let last_hit = hits.get(limit - 1).filter(|_| hits.len() >= wanted);
            let next = if let Some(end) = beam.iter().position(|c| Some(c) == last_hit) {
                let rule = if end + 1 == limit {
                    steps.rule
                } else {
                    rules.rule(steps.recall, end + 1)
                };
                judge.look_at(beam);
                let seen = judge.evidence(&hits, limit).costing(walk.cost());
                rules.next(&rule, seen, step, last)
            } else {
                Next::Widen(step_of(beam.len() * wanted / (hits.len() + 1)).max(step + 1))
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

#[cfg(test)]
mod tests;
