//! Which query-node answers for which flushed segment: a pure function of the segment and the
//! nodes.
//!
//! No assignment is negotiated, and only segments that an operator [placed](Placement::placed) by
//! hand have a stored one. A request says which nodes its sender sees and how many replicas there
//! are, and the receiver finds its own segments with the same function. When a node fails, only its
//! own segments move. Each goes to the next node in its order, which already has it open if there
//! are two replicas or more.
//!
//! The order comes from weighted rendezvous hashing: Thaler and Ravishankar, *Using Name-Based
//! Mappings to Increase Hit Rates* (1998), with the weights of Schindelhauer and Schomaker (2005).
//! Every release must compute the same order, because nodes of two releases share a request.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
};

use holdfast_types::{PinnedSegments, Pk, SegmentId};

/// A query-node that segments can be placed on.
#[derive(Clone, Debug, PartialEq)]
pub struct Candidate {
    /// The node's name, unique in the cluster.
    pub node: Arc<str>,
    /// The node's failure domain, such as a rack or an availability zone.
    pub zone: Arc<str>,
    /// The node's share of all segments, relative to the other nodes' weights. Greater than 0.
    pub weight: f64,
}

/// The nodes among which segments are divided.
#[derive(Clone, Debug, PartialEq)]
pub struct Placement {
    /// The nodes, in any order.
    pub candidates: Arc<[Candidate]>,
    /// Number of nodes that keep each segment open, at least 1.
    pub copies: usize,
    /// Segments whose nodes an operator chose. If some of these nodes have failed, the usual order
    /// fills their places.
    pub placed: Arc<PinnedSegments>,
}

impl Placement {
    /// The nodes that keep a segment open, first choice first: at most `copies`, in different zones
    /// where possible. Indexes into `candidates`.
    #[must_use]
    pub fn holders(&self, segment: SegmentId) -> Vec<usize> {
        self.prepare().holders(segment)
    }

    /// Like [`Self::holders`], for any item that is identified by a number, such as a channel.
    #[must_use]
    pub fn order(&self, item: u64) -> Vec<usize> {
        self.prepare().order(item, Vec::new())
    }

    /// Precomputes the segment-independent values, for callers that ask about many segments.
    #[must_use]
    pub fn prepare(&self) -> PreparedPlacement<'_> {
        let hash = |candidate: &Candidate| Pk::Str(candidate.node.as_ref().into()).stable_hash();
        PreparedPlacement {
            placement: self,
            hashes: self.candidates.iter().map(hash).collect(),
        }
    }

    /// Like [`Self::prepare`], for callers that ask about only one node, which is much cheaper.
    #[must_use]
    pub fn of_node(&self, node: &str) -> NodePlacement<'_> {
        let copies = self.copies.min(self.candidates.len());
        let mut zones = Vec::new();
        for Candidate { zone, .. } in &*self.candidates {
            if zones.len() < copies && !zones.contains(&zone) {
                zones.push(zone);
            }
        }
        NodePlacement {
            prepared: self.prepare(),
            own: self.candidates.iter().position(|c| &*c.node == node),
            copies,
            zones: zones.len(),
        }
    }
}

/// A [`Placement`] with its segment-independent values precomputed.
#[derive(Clone, Debug)]
pub struct PreparedPlacement<'a> {
    placement: &'a Placement,
    /// Hash of each node's name.
    hashes: Vec<u64>,
}

impl<'a> PreparedPlacement<'a> {
    /// Names of the nodes that keep a segment open, first choice first.
    #[must_use]
    pub fn nodes(&self, segment: SegmentId) -> Vec<&'a str> {
        let holders = self.holders(segment).into_iter();
        holders
            .map(|candidate| &*self.placement.candidates[candidate].node)
            .collect()
    }

    /// See [`Placement::holders`].
    #[must_use]
    pub fn holders(&self, segment: SegmentId) -> Vec<usize> {
        let mut placed = Vec::new();
        for node in self.placement.placed.get(&segment).into_iter().flatten() {
            let mut candidates = self.placement.candidates.iter();
            let candidate = candidates.position(|candidate| candidate.node == *node);
            placed.extend(candidate.filter(|candidate| !placed.contains(candidate)));
        }
        self.order(segment.0.cast_unsigned(), placed)
    }

    /// Extends `holders`, the nodes that an operator chose, with the best other nodes for `item`.
    fn order(&self, item: u64, mut holders: Vec<usize>) -> Vec<usize> {
        let candidates = &self.placement.candidates;
        let scores = candidates.iter().zip(&self.hashes);
        let mut order: Vec<(f64, usize)> = scores
            .map(|(candidate, node)| score(candidate.weight, *node, item))
            .zip(0..)
            .collect();
        // Ties are broken by name, so that the order of the nodes does not matter.
        order.sort_unstable_by(|(a, i), (b, j)| {
            let names = || candidates[*i].node.cmp(&candidates[*j].node);
            b.total_cmp(a).then_with(names)
        });
        let copies = self.placement.copies.min(order.len());
        holders.truncate(copies);
        for (_, candidate) in &order {
            let mut held = holders.iter().map(|holder| &candidates[*holder].zone);
            if holders.len() < copies && !held.any(|zone| *zone == candidates[*candidate].zone) {
                holders.push(*candidate);
            }
        }
        // There are more replicas than zones: zones repeat.
        for (_, candidate) in order {
            if holders.len() < copies && !holders.contains(&candidate) {
                holders.push(candidate);
            }
        }
        holders
    }
}

/// A [`Placement`] that is specialized for questions about one node.
///
/// The node is compared with others only until enough of them come before it. For a segment among
/// `n` nodes, that takes about `ln n` comparisons for each copy, on average.
#[derive(Clone, Debug)]
pub struct NodePlacement<'a> {
    prepared: PreparedPlacement<'a>,
    /// The node's index among the candidates; `None` if it is not a candidate.
    own: Option<usize>,
    /// Number of holders of each segment.
    copies: usize,
    /// Number of distinct zones among the holders of a segment.
    zones: usize,
}

impl NodePlacement<'_> {
    /// Whether the node is one of the segment's [holders](Placement::holders).
    #[must_use]
    pub fn holds(&self, segment: SegmentId) -> bool {
        self.rank(segment, self.copies).is_some()
    }

    /// Whether the node is the holder that answers at this [turn](Choice::turn).
    fn answers(&self, segment: SegmentId, turn: u32) -> bool {
        let turn = (turn as usize).checked_rem(self.copies);
        turn.is_some_and(|turn| self.rank(segment, turn + 1) == Some(turn))
    }

    /// Returns the node's position among the segment's holders, if that is below `limit`. `limit`
    /// must not exceed `copies`.
    fn rank(&self, segment: SegmentId, limit: usize) -> Option<usize> {
        let PreparedPlacement { placement, hashes } = &self.prepared;
        let own = self.own.filter(|_| limit > 0)?;
        if placement.placed.contains_key(&segment) {
            let holders = self.prepared.holders(segment);
            return holders.iter().take(limit).position(|holder| *holder == own);
        }
        let node = &placement.candidates[own];
        let item = segment.0.cast_unsigned();
        let own_score = score(node.weight, hashes[own], item);
        // Count the nodes that have a better score, and collect their zones.
        let mut better = 0;
        let mut zones = Vec::new();
        let mut rank = 0;
        for (at, other) in placement.candidates.iter().enumerate() {
            if at == own {
                continue;
            }
            let order = score(other.weight, hashes[at], item).total_cmp(&own_score);
            if order.then_with(|| node.node.cmp(&other.node)).is_le() {
                continue;
            }
            better += 1;
            if !zones.contains(&&other.zone) {
                zones.push(&other.zone);
            }
            // The best node of each zone comes first, and then all other nodes. So the rank never
            // decreases in this loop.
            rank = if zones.contains(&&node.zone) {
                self.zones + better - zones.len()
            } else {
                zones.len()
            };
            if rank >= limit {
                return None;
            }
        }
        Some(rank)
    }
}

/// Scores a node for an item by the logarithmic method of rendezvous hashing, so that its
/// probability of ranking first is proportional to `weight`.
fn score(weight: f64, node: u64, item: u64) -> f64 {
    let mixed = Pk::Int((node ^ item).cast_signed()).stable_hash();
    // 53 bits, in (0, 1).
    let uniform = ((mixed >> 11) as f64 + 0.5) / (1u64 << 53) as f64;
    -weight / uniform.ln()
}

/// Assigns each segment to one node, and selects the segments that are assigned to `chosen`.
#[derive(Clone, Debug, PartialEq)]
pub struct Choice {
    /// The nodes as the sender of the request sees them.
    pub placement: Placement,
    /// Which of a segment's holders answers: an index, modulo their number.
    pub turn: u32,
    /// Name of the node whose segments are selected.
    pub chosen: Arc<str>,
}

/// Selects the segments that one node must read: those that every [`Choice`] selects. Without
/// choices, it selects all segments.
///
/// Later choices redistribute the segments that a node left unanswered.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SegmentFilter {
    /// The choices that must all select a segment.
    pub choices: Vec<Choice>,
    /// Unless this set is empty, the filter selects no segment outside of it.
    pub only: BTreeSet<SegmentId>,
}

impl SegmentFilter {
    /// Whether the filter selects `segment`.
    #[must_use]
    pub fn contains(&self, segment: SegmentId) -> bool {
        self.prepare().contains(segment)
    }

    /// Precomputes the segment-independent values, for callers that ask about many segments.
    #[must_use]
    pub fn prepare(&self) -> PreparedFilter<'_> {
        let choices = self.choices.iter();
        PreparedFilter {
            choices: choices
                .map(|choice| (choice.placement.of_node(&choice.chosen), choice.turn))
                .collect(),
            only: &self.only,
        }
    }
}

/// A [`SegmentFilter`] with its segment-independent values precomputed.
#[derive(Clone, Debug)]
pub struct PreparedFilter<'a> {
    choices: Vec<(NodePlacement<'a>, u32)>,
    only: &'a BTreeSet<SegmentId>,
}

impl PreparedFilter<'_> {
    /// See [`SegmentFilter::contains`].
    #[must_use]
    pub fn contains(&self, segment: SegmentId) -> bool {
        let mut choices = self.choices.iter();
        (self.only.is_empty() || self.only.contains(&segment))
            && choices.all(|(chosen, turn)| chosen.answers(segment, *turn))
    }
}

/// Caches which segments of a fixed list each recent [`SegmentFilter`] selects.
///
/// Evaluating a filter visits every segment of the list. Reads keep sending the same few filters,
/// so with this cache a read's cost depends only on the node's own segments.
#[derive(Debug, Default)]
pub struct Selections(Mutex<Vec<(SegmentFilter, Arc<[usize]>)>>);

impl Selections {
    /// Maximum number of cached filters. Reads send one filter per replica, and more while nodes
    /// fail.
    const FILTERS_MAX: usize = 16;

    /// Returns the positions in `segments` that `filter` selects. `segments` must be the same in
    /// every call.
    pub fn of(
        &self,
        filter: &SegmentFilter,
        segments: impl Iterator<Item = SegmentId>,
    ) -> Arc<[usize]> {
        // Hold the lock while evaluating the filter, so that concurrent reads do not repeat the
        // work.
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, places)) = known.iter().find(|(other, _)| other == filter) {
            return Arc::clone(places);
        }
        let prepared = filter.prepare();
        let selected = segments
            .enumerate()
            .filter(|(_, id)| prepared.contains(*id));
        let places: Arc<[usize]> = selected.map(|(place, _)| place).collect();
        if known.len() == Self::FILTERS_MAX {
            known.remove(0);
        }
        known.push((filter.clone(), Arc::clone(&places)));
        places
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placement(zones: &[&str], copies: usize) -> Placement {
        let candidate = |(n, zone): (usize, &&str)| Candidate {
            node: format!("query-{n}").into(),
            zone: (*zone).into(),
            weight: 1.0,
        };
        Placement {
            candidates: zones.iter().enumerate().map(candidate).collect(),
            copies,
            placed: Arc::default(),
        }
    }

    fn without(placement: &Placement, gone: &str) -> Placement {
        Placement {
            candidates: placement
                .candidates
                .iter()
                .filter(|candidate| &*candidate.node != gone)
                .cloned()
                .collect(),
            ..placement.clone()
        }
    }

    fn names(placement: &Placement, segment: SegmentId) -> Vec<&str> {
        placement.prepare().nodes(segment)
    }

    fn choice(placement: &Placement, turn: u32, chosen: &str) -> Choice {
        Choice {
            placement: placement.clone(),
            turn,
            chosen: chosen.into(),
        }
    }

    #[test]
    fn every_segment_belongs_to_one_node_even_after_another_failed() {
        let all = placement(&["a", "b", "c", "a"], 2);
        let rest = without(&all, "query-1");
        for segment in (1..500).map(SegmentId) {
            for turn in 0..3 {
                let mut shares: Vec<SegmentFilter> = ["query-0", "query-2", "query-3"]
                    .into_iter()
                    .flat_map(|node| {
                        let first = choice(&all, turn, node);
                        let again = vec![choice(&all, turn, "query-1"), choice(&rest, turn, node)];
                        [vec![first], again]
                    })
                    .map(|choices| SegmentFilter {
                        choices,
                        ..SegmentFilter::default()
                    })
                    .collect();
                shares.retain(|segment_filter| segment_filter.contains(segment));
                assert_eq!(shares.len(), 1, "{segment} at turn {turn}: {shares:?}");
            }
        }
    }

    #[test]
    fn a_node_finds_the_rank_that_the_order_of_all_nodes_gives_it() {
        let layouts = ["a", "aaaaa", "abcde", "aaaab", "abcabcab", "aabbbbbcd"];
        let cases = layouts.iter().flat_map(|l| (0..6).map(move |c| (l, c)));
        for (number, (layout, copies)) in cases.enumerate() {
            let zones: Vec<&str> = (0..layout.len()).map(|at| &layout[at..=at]).collect();
            let mut all = placement(&zones, copies);
            let mut candidates = all.candidates.to_vec();
            candidates[0].weight = 2.5;
            if number % 5 == 0 {
                // With this weight the scores overflow, which causes many ties.
                candidates.iter_mut().for_each(|c| c.weight = f64::MAX);
                candidates.reverse();
            }
            all.candidates = candidates.into();
            let first = 100 * i64::try_from(number).unwrap();
            let pinned = vec!["query-3".into(), "gone".into(), "query-1".into()];
            all.placed = Arc::new([(SegmentId(first), pinned)].into());
            let nodes = all.candidates.iter().map(|c| &*c.node).chain(["gone"]);
            let nodes: Vec<_> = nodes.map(|node| (node, all.of_node(node))).collect();
            for segment in (first..first + 40).map(SegmentId) {
                let holders = names(&all, segment);
                for (node, own) in &nodes {
                    let case = (layout, copies, segment, node);
                    assert_eq!(own.holds(segment), holders.contains(node), "{case:?}");
                    for turn in 0..6 {
                        let asked = holders.iter().cycle().nth(turn as usize);
                        assert_eq!(own.answers(segment, turn), asked == Some(node), "{case:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn replicas_lie_in_different_zones_and_are_spread_evenly() {
        let all = placement(&["a", "a", "b", "b"], 2);
        let mut held = [0; 4];
        for segment in (1..4_001).map(SegmentId) {
            let holders = all.holders(segment);
            assert_eq!(holders.len(), 2);
            assert_ne!(
                all.candidates[holders[0]].zone,
                all.candidates[holders[1]].zone
            );
            holders.iter().for_each(|holder| held[*holder] += 1);
        }
        assert!(held.iter().all(|n| (1_800..2_200).contains(n)), "{held:?}");
    }

    #[test]
    fn a_placed_segment_stays_with_its_nodes_while_they_live() {
        let natural = placement(&["a", "b", "c", "d"], 2);
        for segment in (1..100).map(SegmentId) {
            let nodes = vec!["query-3".into(), "query-1".into()];
            let placed = Placement {
                placed: Arc::new([(segment, nodes)].into()),
                ..natural.clone()
            };
            assert_eq!(names(&placed, segment), ["query-3", "query-1"]);
            let other = SegmentId(segment.0 + 1_000);
            assert_eq!(names(&placed, other), names(&natural, other));
            let rest = without(&placed, "query-3");
            let one = names(&rest, segment);
            assert_eq!((one.len(), one[0]), (2, "query-1"));
            let gone = |placement| without(&without(placement, "query-3"), "query-1");
            assert_eq!(
                names(&gone(&placed), segment),
                names(&gone(&natural), segment)
            );
        }
    }

    #[test]
    fn a_failed_node_moves_only_its_own_segments_to_their_second_holder() {
        let all = placement(&["a", "b", "c"], 2);
        let rest = without(&all, "query-2");
        for segment in (1..500).map(SegmentId) {
            let before = names(&all, segment);
            let after = names(&rest, segment);
            let kept: Vec<_> = before.into_iter().filter(|n| *n != "query-2").collect();
            assert_eq!(after[..kept.len()], kept);
        }
    }

    #[test]
    fn a_node_of_more_weight_gets_more_segments() {
        let mut all = placement(&["a", "a"], 1);
        let mut candidates = all.candidates.to_vec();
        candidates[0].weight = 3.0;
        all.candidates = candidates.into();
        let first = (1..4_001).map(SegmentId).filter(|s| all.holders(*s) == [0]);
        let first = first.count();
        assert!((2_800..3_200).contains(&first), "{first}");
    }

    #[test]
    fn without_nodes_no_segment_is_selected() {
        let none = placement(&[], 1);
        let segment_filter = SegmentFilter {
            choices: vec![choice(&none, 0, "query-0")],
            ..SegmentFilter::default()
        };
        assert!(!segment_filter.contains(SegmentId(1)));
        assert!(SegmentFilter::default().contains(SegmentId(1)));
    }
}
