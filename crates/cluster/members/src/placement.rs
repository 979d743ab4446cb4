//! Chooses the query-nodes among which flushed segments are spread.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_meta::{LoadSpec, ResourceGroups};
use holdfast_node_api::placement::{Candidate, Placement};

use crate::member::{Member, MemberRole};

impl From<&Member> for Candidate {
    fn from(member: &Member) -> Self {
        Self {
            node: Arc::clone(&member.node),
            zone: Arc::clone(&member.zone),
            weight: member.weight,
        }
    }
}

/// Returns the query-nodes that are not leaving the cluster, or all query-nodes if every one is
/// leaving.
pub fn available_query_nodes(members: &[Member]) -> impl Iterator<Item = &Member> {
    let nodes = members.iter().filter(|m| m.has(MemberRole::QueryNode));
    let all_leave = nodes.clone().all(|m| m.leaving);
    nodes.filter(move |m| all_leave || !m.leaving)
}

/// Returns the query-nodes that serve a collection's flushed segments, and the number of copies of
/// each segment. `load` decides both; with `None` there is one copy.
#[must_use]
pub fn placement(
    members: &[Member],
    groups: &ResourceGroups,
    load: Option<&LoadSpec>,
) -> Placement {
    let mut candidates: Vec<Candidate> = available_query_nodes(members)
        .map(Candidate::from)
        .collect();
    // Most clusters have a single resource group and skip this step, which would run for every
    // read.
    if let Some(load) = load
        && groups.iter().nth(1).is_some()
    {
        let names: Vec<Arc<str>> = candidates
            .iter()
            .map(|candidate| Arc::clone(&candidate.node))
            .collect();
        let serving = groups.assign_nodes(&names).serving(load);
        let mut group_of: BTreeMap<&str, &str> = BTreeMap::new();
        for part in &serving {
            for node in &part.nodes {
                group_of.entry(node).or_insert(part.group);
            }
        }
        candidates.retain(|candidate| group_of.contains_key(&*candidate.node));
        if serving.len() > 1 {
            // Copies are placed in different zones, so treating each resource group as a zone gives
            // one copy per group.
            for candidate in &mut candidates {
                candidate.zone = group_of[&*candidate.node].into();
            }
        }
    }
    let copies = match load.map_or(1, |load| load.replicas) {
        LoadSpec::ON_ALL_NODES => candidates.len(),
        replicas => replicas as usize,
    };
    Placement {
        candidates: candidates.into(),
        copies: copies.max(1),
        placed: load.map_or_else(Arc::default, |load| Arc::clone(&load.placed)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use holdfast_types::{ResourceGroupSize, SegmentId};

    use super::*;
    use crate::member::example;

    fn serving(node: &str) -> Member {
        Member {
            roles: vec![MemberRole::QueryNode],
            ..example(node, 1)
        }
    }

    fn names(placement: &Placement) -> Vec<&str> {
        placement
            .candidates
            .iter()
            .map(|candidate| &*candidate.node)
            .collect()
    }

    #[test]
    fn only_query_nodes_that_stay_are_candidates() {
        let leaving = Member {
            leaving: true,
            ..serving("c")
        };
        let all = [serving("a"), example("b", 1), leaving];
        let placement = |members| placement(members, &ResourceGroups::default(), None);
        assert_eq!(names(&placement(&all)), ["a"]);
        assert_eq!(names(&placement(&all[1..])), ["c"]);
        assert_eq!(placement(&all).copies, 1);
    }

    #[test]
    fn a_collection_is_placed_in_its_groups_with_a_copy_in_each() {
        let all = ["a", "b", "c", "d", "e"].map(serving);
        let groups = ResourceGroups::default();
        let groups = groups.with("x", ResourceGroupSize::new(2, 2)).unwrap();
        let groups = groups.with("y", ResourceGroupSize::new(2, 2)).unwrap();
        let assignment = groups.assign_nodes(["a", "b", "c", "d", "e"]);
        let candidates = |names: &[&str]| {
            let load = LoadSpec {
                groups: names.iter().map(|&name| name.to_owned()).collect(),
                ..LoadSpec::whole(2)
            };
            placement(&all, &groups, Some(&load))
        };
        for group in ["x", "y"] {
            let placement = candidates(&[group]);
            assert_eq!(names(&placement).len(), 2);
            assert!(
                names(&placement)
                    .iter()
                    .all(|name| assignment.group_of(name) == Some(group))
            );
        }
        assert_eq!(names(&candidates(&[])).len(), 1);
        let both = candidates(&["x", "y"]);
        assert_eq!(names(&both).len(), 4);
        for segment in (1..200).map(SegmentId) {
            let holders = both.holders(segment);
            let groups = holders
                .iter()
                .map(|i| assignment.group_of(&both.candidates[*i].node));
            assert_eq!(groups.collect::<BTreeSet<_>>().len(), 2, "{segment}");
        }
    }
}
