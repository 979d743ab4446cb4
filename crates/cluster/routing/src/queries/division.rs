//! Divides the segments of a request among nodes, and the segments of a node that does not answer
//! among the others.
//!
//! A [`SegmentFilter`] selects segments by a pure function. As long as another node
//! keeps the same segments open, the next one in their order is asked. After that, the remaining
//! nodes are asked, and open what they lack.

use std::{collections::BTreeSet, sync::Arc};

use holdfast_node_api::placement::{Candidate, Choice, Placement, SegmentFilter};
use holdfast_types::SegmentId;

/// Nodes that are not asked.
#[derive(Clone, Debug, Default)]
pub(crate) struct Excluded {
    /// Nodes that did not answer this request.
    pub(crate) failed: BTreeSet<Arc<str>>,
    /// Nodes that failed other requests, or are not ready. They are asked only when no other node
    /// is left.
    pub(crate) avoided: BTreeSet<Arc<str>>,
}

/// Segments to be divided among nodes: all of them, or those of nodes that did not answer.
#[derive(Clone, Debug)]
pub(crate) struct Division {
    placement: Placement,
    /// Which holder of each segment is asked.
    turn: u32,
    /// How many holders of each segment in this placement did not answer.
    holders_passed: usize,
    /// The choices of earlier divisions, which select this division's segments.
    choices: Vec<Choice>,
    /// Every query-node, as a fallback when no node of the placement is left.
    all_nodes: Arc<[Candidate]>,
    /// Nodes that were already asked for these segments.
    asked: Vec<Arc<str>>,
    /// Whether avoided nodes are asked as well.
    asks_avoided: bool,
    /// The ids of this division's segments, if they are known.
    needed: Option<Vec<SegmentId>>,
    /// Number of segments that the whole request needs.
    needed_in_all: usize,
}

impl Division {
    pub(crate) fn new(placement: Placement, turn: u32, all_nodes: Arc<[Candidate]>) -> Self {
        // Reduced to a valid index, so that adding to it cannot overflow.
        let holders = placement.copies.min(placement.candidates.len()).max(1);
        Self {
            turn: turn % u32::try_from(holders).unwrap_or(u32::MAX),
            placement,
            holders_passed: 0,
            choices: Vec::new(),
            all_nodes,
            asked: Vec::new(),
            asks_avoided: false,
            needed: None,
            needed_in_all: 0,
        }
    }

    /// Restricts the division to nodes that have a `needed` segment. The request must read no other
    /// segments.
    pub(crate) fn needing(self, needed: Option<Vec<SegmentId>>) -> Self {
        Self {
            needed_in_all: needed.as_ref().map_or(0, Vec::len),
            needed,
            ..self
        }
    }

    /// Each needed segment, with the index of the candidate that answers for it.
    fn assigned(&self) -> Option<impl Iterator<Item = (SegmentId, usize)>> {
        let needed = self.needed.as_ref()?;
        let prepared = self.placement.prepare();
        Some(needed.iter().filter_map(move |id| {
            let holders = prepared.holders(*id);
            let turn = (self.turn as usize).checked_rem(holders.len())?;
            Some((*id, holders[turn]))
        }))
    }

    /// Whether to reassign a node's segments without asking the node.
    pub(crate) fn skips(&self, node: &Arc<str>, excluded: &Excluded) -> bool {
        excluded.failed.contains(node) || (!self.asks_avoided && excluded.avoided.contains(node))
    }

    /// Returns each node to ask, with the filter for its share. Every segment is in exactly one
    /// share.
    pub(crate) fn shares(&self) -> Vec<(Arc<str>, SegmentFilter)> {
        let segment_filter = |candidate: &Candidate| {
            let mut choices = self.choices.clone();
            // A single node gets everything.
            if self.placement.candidates.len() > 1 {
                choices.push(self.choice(&candidate.node));
            }
            (
                Arc::clone(&candidate.node),
                SegmentFilter {
                    choices,
                    ..SegmentFilter::default()
                },
            )
        };
        if let Some(assigned) = self.assigned() {
            let mut counts = vec![0; self.placement.candidates.len()];
            assigned.for_each(|(_, candidate)| counts[candidate] += 1);
            let counted = self.placement.candidates.iter().zip(counts);
            let shares = counted
                .filter(|(_, count)| *count > 0)
                .map(|(candidate, count)| {
                    if count == self.needed_in_all {
                        (Arc::clone(&candidate.node), SegmentFilter::default())
                    } else {
                        segment_filter(candidate)
                    }
                });
            return shares.collect();
        }
        let asked = self.placement.candidates.iter().filter(|candidate| {
            // Nodes of this placement that did not answer hold the same segments at other turns. They
            // are left out.
            let passed = self.choices.iter().rev().take(self.holders_passed);
            passed
                .into_iter()
                .all(|choice| choice.chosen != candidate.node)
        });
        asked.map(segment_filter).collect()
    }

    /// The segments of `node`, divided among others; `None` when no other node is left. `was_asked`
    /// is false if the node was skipped.
    pub(crate) fn reassign(
        &self,
        node: &Arc<str>,
        was_asked: bool,
        excluded: &Excluded,
    ) -> Option<Self> {
        let mut next = self.clone();
        next.needed = self.assigned().map(|assigned| {
            let own = assigned.filter(|(_, at)| self.placement.candidates[*at].node == *node);
            own.map(|(id, _)| id).collect()
        });
        next.choices.push(self.choice(node));
        next.asked.extend(was_asked.then(|| Arc::clone(node)));
        next.holders_passed += 1;
        next.turn += 1;
        if next.holders_passed < self.placement.copies.min(self.placement.candidates.len()) {
            return Some(next);
        }
        next.turn = 0;
        next.holders_passed = 0;
        let left =
            |candidates: &[Candidate], is_left: &dyn Fn(&Arc<str>) -> bool| -> Arc<[Candidate]> {
                let left = candidates
                    .iter()
                    .filter(|candidate| is_left(&candidate.node));
                left.cloned().collect()
            };
        let is_usable = |node: &Arc<str>| {
            let mut passed = next.choices.iter().map(|choice| &choice.chosen);
            !passed.any(|passed| passed == node) && !self.skips(node, excluded)
        };
        let mut candidates = left(&self.placement.candidates, &is_usable);
        if candidates.is_empty() {
            candidates = left(&self.all_nodes, &is_usable);
        }
        if candidates.is_empty() {
            next.asks_avoided = true;
            candidates = left(&self.all_nodes, &|node| {
                !next.asked.contains(node) && !excluded.failed.contains(node)
            });
        }
        next.placement.candidates = candidates;
        (!next.placement.candidates.is_empty()).then_some(next)
    }

    fn choice(&self, node: &Arc<str>) -> Choice {
        Choice {
            placement: self.placement.clone(),
            turn: self.turn,
            chosen: Arc::clone(node),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn placement(zones: &[u8], copies: usize) -> Placement {
        let candidate = |(n, zone): (usize, &u8)| Candidate {
            node: format!("query-{n}").into(),
            zone: zone.to_string().into(),
            weight: 1.0 + n as f64 / 4.0,
        };
        Placement {
            candidates: zones.iter().enumerate().map(candidate).collect(),
            copies,
            placed: Arc::default(),
        }
    }

    /// The nodes that answer when `dead` ones do not, each with its part; `None` if some segments
    /// are left without an answer.
    fn answers(
        division: &Division,
        dead: &BTreeSet<Arc<str>>,
        excluded: &Excluded,
    ) -> Option<Vec<(Arc<str>, SegmentFilter)>> {
        let mut answers = Vec::new();
        for (node, segment_filter) in division.shares() {
            let is_skipped = division.skips(&node, excluded);
            if is_skipped || dead.contains(&node) {
                let rest = division.reassign(&node, !is_skipped, excluded)?;
                answers.extend(self::answers(&rest, dead, excluded)?);
            } else {
                answers.push((node, segment_filter));
            }
        }
        Some(answers)
    }

    fn names(nodes: &BTreeSet<usize>) -> BTreeSet<Arc<str>> {
        nodes.iter().map(|n| format!("query-{n}").into()).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn every_segment_is_answered_for_once_whichever_nodes_fail(
            zones in prop::collection::vec(0..3_u8, 1..6),
            copies in 1..4_usize,
            turn in any::<u32>(),
            dead in prop::collection::btree_set(0..6_usize, 0..5),
            avoided in prop::collection::btree_set(0..6_usize, 0..3),
            is_known in any::<bool>(),
            listed in prop::option::of(1..8_i64),
            first in 1..1_000_000_i64,
            placed_on in 1..6_usize,
            placed in prop::collection::btree_map(0..60_i64, prop::collection::vec(0..6_usize, 1..4), 0..9),
        ) {
            let placement = placement(&zones, copies);
            let dead = names(&dead);
            let excluded = Excluded {
                failed: if is_known { dead.clone() } else { BTreeSet::new() },
                avoided: names(&avoided),
            };
            let someone_is_left = placement.candidates.iter().any(|candidate| !dead.contains(&candidate.node));
            let all = Arc::clone(&placement.candidates);
            let mut placement = placement;
            placement.candidates = all[..placed_on.min(all.len())].into();
            let placed = placed.into_iter().map(|(segment, nodes)| {
                let nodes = nodes.iter().map(|n| format!("query-{n}").into());
                (SegmentId(first + segment), nodes.collect())
            });
            placement.placed = Arc::new(placed.collect());
            let segments = (first..first + listed.unwrap_or(60)).map(SegmentId);
            let division = Division::new(placement.clone(), turn, all).needing(listed.map(|_| segments.clone().collect()));
            let answers = answers(&division, &dead, &excluded);
            prop_assert_eq!(answers.is_some(), someone_is_left);
            for segment in segments {
                let Some(answers) = &answers else { break };
                let by: Vec<_> = answers.iter().filter(|(_, segment_filter)| segment_filter.contains(segment)).collect();
                prop_assert_eq!(by.len(), 1, "{} is answered by {:?}", segment, by);
                // A node that has the segment open answers, if such a node is left.
                let holders = placement.holders(segment);
                let holders: Vec<_> = holders.iter().map(|h| &placement.candidates[*h].node).collect();
                if holders.iter().any(|node| !dead.contains(*node) && !excluded.avoided.contains(*node)) {
                    prop_assert!(holders.contains(&&by[0].0), "{} is opened although another node has it open", segment);
                }
            }
        }
    }
}
