//! Which node should own each channel and which should be its standby: a pure function of the
//! members.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_members::{Member, MemberRole, owners::Owner};
use holdfast_node_api::placement::{Candidate, Placement};
use holdfast_types::ChannelId;

/// What this node should do with a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Assignment {
    /// Own the channel. This node is the first choice and there is no live owner, or it is the
    /// owner already.
    Own,
    /// Take the channel over from its owner, once that can be done without delay. This node is the
    /// first choice. `is_urgent` is set if the owner is leaving.
    TakeOver { is_urgent: bool },
    /// Be the channel's standby: this node is the second choice.
    StandBy,
    /// Nothing. If this node owns the channel, it continues until another takes over.
    Nothing,
}

/// The assignment of node `me` for each channel. Nodes that are leaving get none. `overrides` names
/// the node that an operator chose for a channel: it is the first choice while it is a member.
pub(crate) fn plan(
    members: &[Member],
    channels: &[ChannelId],
    owners: &BTreeMap<ChannelId, Owner>,
    overrides: &BTreeMap<ChannelId, Arc<str>>,
    me: &str,
) -> BTreeMap<ChannelId, Assignment> {
    let placement = placement(members);
    let assignment = |channel: &ChannelId| {
        let mut order = placement.order(u64::from(channel.0));
        // An override for a node that is gone or leaving is ignored, or no node would be the first
        // choice.
        let chosen = overrides.get(channel);
        let chosen =
            chosen.and_then(|node| placement.candidates.iter().position(|s| s.node == *node));
        if let Some(chosen) = chosen {
            prefer(chosen, &mut order, &placement);
        }
        let place = order
            .iter()
            .position(|i| &*placement.candidates[*i].node == me);
        // The record of an owner outlives its node. An owner that is not among the stream-nodes
        // counts as none, so that the channel is taken without waiting for a hand-over.
        let owner = owners.get(channel);
        let owner = owner.and_then(|owner| nodes(members).find(|m| m.node == owner.node));
        match (place, owner) {
            // This node is the recorded owner, from an earlier run or from a take-over that failed
            // halfway. No other node owns the channel, so it would have no writer until the first
            // choice is ready. A leaving node must not claim again what it is handing over.
            (_, Some(owner)) if &*owner.node == me && !owner.leaving => Assignment::Own,
            // Claiming the channel at once would stop its live owner while this node still has to
            // load it.
            (Some(0), Some(owner)) => Assignment::TakeOver {
                is_urgent: owner.leaving,
            },
            (Some(0), _) => Assignment::Own,
            (Some(_), _) => Assignment::StandBy,
            (None, _) => Assignment::Nothing,
        }
    };
    channels.iter().map(|id| (*id, assignment(id))).collect()
}

fn nodes(members: &[Member]) -> impl Iterator<Item = &Member> {
    members.iter().filter(|m| m.has(MemberRole::StreamNode))
}

/// Chooses an owner and a standby per channel.
fn placement(members: &[Member]) -> Placement {
    Placement {
        candidates: nodes(members)
            // A leaving node that stayed the first choice would never be relieved.
            .filter(|m| !m.leaving)
            .map(Candidate::from)
            .collect(),
        copies: 2,
        placed: Arc::default(),
    }
}

/// The node that should own a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedOwner {
    /// The node's name.
    pub node: Arc<str>,
    /// Whether the node is the first choice without an operator's override.
    pub is_default: bool,
}

/// Chooses an owner for each channel so that every node gets its share by weight, as exactly as
/// possible. Without overrides the shares are even only when there are many channels.
#[must_use]
pub fn balance_channels(
    members: &[Member],
    channels: &[ChannelId],
) -> BTreeMap<ChannelId, PlannedOwner> {
    let placement = placement(members);
    let candidates = &placement.candidates;
    if candidates.is_empty() {
        return BTreeMap::new();
    }
    let order = |id: &ChannelId| placement.order(u64::from(id.0));
    let mut owned: Vec<Vec<ChannelId>> = vec![Vec::new(); candidates.len()];
    for id in channels {
        owned[order(id)[0]].push(*id);
    }
    loop {
        let load = |candidate: usize, more| {
            (owned[candidate].len() + more) as f64 / candidates[candidate].weight
        };
        let by = |more| move |a: &usize, b: &usize| load(*a, more).total_cmp(&load(*b, more));
        let most = (0..candidates.len())
            .max_by(by(0))
            .expect("there are candidates");
        let least = (0..candidates.len())
            .min_by(by(1))
            .expect("there are candidates");
        // A move that leaves the receiver as loaded as the giver was gains nothing, and the channel
        // could move back and forth forever.
        if load(least, 1) >= load(most, 0) {
            break;
        }
        // Prefer a channel whose standby is the new owner: it has everything in memory.
        let ready = owned[most].iter().position(|id| order(id)[1] == least);
        let moved = owned[most].remove(ready.unwrap_or(0));
        owned[least].push(moved);
    }
    let planned = owned.iter().enumerate().flat_map(|(candidate, ids)| {
        ids.iter().map(move |id| {
            let is_default = order(id)[0] == candidate;
            let node = Arc::clone(&candidates[candidate].node);
            (*id, PlannedOwner { node, is_default })
        })
    });
    planned.collect()
}

/// Makes a candidate the first choice. The second is one of the earlier choices, in another zone if
/// possible.
fn prefer(chosen: usize, order: &mut Vec<usize>, placement: &Placement) {
    order.retain(|candidate| *candidate != chosen);
    let zone = |candidate: usize| &placement.candidates[candidate].zone;
    // A standby in the zone of its owner would be lost together with it.
    order.sort_by_key(|candidate| zone(*candidate) == zone(chosen));
    order.insert(0, chosen);
    order.truncate(placement.copies);
}

#[cfg(test)]
mod tests {
    use holdfast_types::Epoch;

    use super::*;

    fn members(zones: &[&str]) -> Vec<Member> {
        let member = |(n, zone): (usize, &&str)| Member {
            node: format!("stream-{n}").into(),
            incarnation: 1,
            zone: (*zone).into(),
            roles: vec![MemberRole::StreamNode],
            address: "".into(),
            public_address: "".into(),
            http_address: "".into(),
            weight: 1.0,
            leaving: false,
            connectivity: None,
            version: "".into(),
            memory_budget: 0,
            format_level: holdfast_meta::FormatLevel::NEWEST.number(),
        };
        zones.iter().enumerate().map(member).collect()
    }

    fn channels() -> Vec<ChannelId> {
        (0..64).map(ChannelId).collect()
    }

    /// The assignments per channel, each with the index of the node.
    fn assignments(
        members: &[Member],
        owners: &BTreeMap<ChannelId, Owner>,
    ) -> BTreeMap<ChannelId, Vec<(Assignment, usize)>> {
        assignments_with(members, owners, &BTreeMap::new())
    }

    fn assignments_with(
        members: &[Member],
        owners: &BTreeMap<ChannelId, Owner>,
        overrides: &BTreeMap<ChannelId, Arc<str>>,
    ) -> BTreeMap<ChannelId, Vec<(Assignment, usize)>> {
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (n, member) in members.iter().enumerate() {
            for (channel, assignment) in plan(members, &channels(), owners, overrides, &member.node)
            {
                if assignment != Assignment::Nothing {
                    all.entry(channel).or_default().push((assignment, n));
                }
            }
        }
        all
    }

    fn owned_by(node: &str) -> BTreeMap<ChannelId, Owner> {
        let owner = Owner {
            epoch: Epoch(1),
            node: node.into(),
        };
        channels()
            .into_iter()
            .map(|id| (id, owner.clone()))
            .collect()
    }

    #[test]
    fn an_assignment_follows_from_the_place_of_a_node_and_the_recorded_owner() {
        use Assignment::{Nothing, Own, StandBy, TakeOver};
        let first = "stream-0";
        let second = "stream-1";
        let third = "stream-2";
        let leaving = "stream-3";
        let other_role = "stream-4";
        // The override decides the first choice, and the zones decide the second.
        let mut members = members(&["a", "b", "a", "a", "a"]);
        members[3].leaving = true;
        members[4].roles.clear();
        let channel = ChannelId(0);
        let overrides = BTreeMap::from([(channel, Arc::<str>::from(first))]);
        let relaxed = TakeOver { is_urgent: false };
        let urgent = TakeOver { is_urgent: true };
        // The case, this node, the recorded owner, and the assignment.
        let rows = [
            ("no owner", first, None, Own),
            ("the owner is gone", first, Some("gone"), Own),
            ("the owner has no such role", first, Some(other_role), Own),
            ("a live owner", first, Some(third), relaxed),
            ("a leaving owner", first, Some(leaving), urgent),
            ("the second choice", second, None, StandBy),
            ("no choice", third, None, Nothing),
            ("no choice, but the owner", third, Some(third), Own),
            ("the owner, but leaving", leaving, Some(leaving), Nothing),
        ];
        for (name, me, owner, expected) in rows {
            let owners = owner.map(owned_by).unwrap_or_default();
            let planned = plan(&members, &[channel], &owners, &overrides, me);
            assert_eq!(planned[&channel], expected, "{name}");
        }
    }

    #[test]
    fn each_free_channel_gets_an_owner_and_a_standby_in_another_zone() {
        let zones = ["a", "a", "b", "c"];
        let mut taken = [0; 4];
        for (channel, assignments) in assignments(&members(&zones), &BTreeMap::new()) {
            let of = |assignment| {
                assignments
                    .iter()
                    .filter(move |p| p.0 == assignment)
                    .map(|p| p.1)
            };
            let owners: Vec<usize> = of(Assignment::Own).collect();
            let standbys: Vec<usize> = of(Assignment::StandBy).collect();
            assert_eq!((owners.len(), standbys.len()), (1, 1), "{channel}");
            assert_ne!(zones[owners[0]], zones[standbys[0]], "{channel}");
            taken[owners[0]] += 1;
        }
        assert!(taken.iter().all(|n| *n > 0), "{taken:?}");
    }

    #[test]
    fn a_live_owner_is_taken_over_from_and_a_failed_one_is_replaced() {
        let mut members = members(&["a", "b", "c"]);
        for (_, assignments) in assignments(&members, &owned_by("stream-0")) {
            assert!(
                assignments.contains(&(Assignment::Own, 0)),
                "the owner keeps it until then"
            );
            assert_eq!(
                assignments
                    .iter()
                    .filter(|p| p.0 == Assignment::Own)
                    .count(),
                1
            );
        }
        let taken_over = assignments(&members, &owned_by("stream-0"));
        let taken_over = taken_over.values().flatten();
        let taken_over = taken_over.filter(|p| p.0 == Assignment::TakeOver { is_urgent: false });
        assert!((20..60).contains(&taken_over.count()));
        members[0].leaving = true;
        for (_, assignments) in assignments(&members, &owned_by("stream-0")) {
            assert!(assignments.iter().all(|(_, node)| *node != 0));
            assert!(
                assignments
                    .iter()
                    .any(|p| p.0 == Assignment::TakeOver { is_urgent: true })
            );
        }
        for (_, assignments) in assignments(&members, &owned_by("gone")) {
            assert!(assignments.iter().any(|p| p.0 == Assignment::Own));
        }
    }

    #[test]
    fn the_standby_is_the_first_choice_once_the_owner_has_failed() {
        let all = members(&["a", "b", "c"]);
        let before = assignments(&all, &BTreeMap::new());
        let after = assignments(&all[1..], &BTreeMap::new());
        for (channel, assignments) in before {
            let node = |assignments: &[(Assignment, usize)], assignment| {
                assignments
                    .iter()
                    .find(|p| p.0 == assignment)
                    .map(|p| p.1)
                    .unwrap()
            };
            if node(&assignments, Assignment::Own) == 0 {
                let successor = node(&after[&channel], Assignment::Own) + 1;
                assert_eq!(
                    successor,
                    node(&assignments, Assignment::StandBy),
                    "{channel}"
                );
            }
        }
    }

    #[test]
    fn an_operator_override_makes_a_node_the_first_choice_while_it_stays() {
        let zones = ["a", "a", "b", "b"];
        let mut members = members(&zones);
        let overrides = channels().into_iter().map(|id| (id, "stream-2".into()));
        let overrides = overrides.collect();
        for (channel, assignments) in assignments_with(&members, &BTreeMap::new(), &overrides) {
            assert!(
                assignments.contains(&(Assignment::Own, 2)),
                "{channel}: {assignments:?}"
            );
            let others: Vec<_> = assignments.iter().filter(|(_, node)| *node != 2).collect();
            assert!(
                matches!(others[..], [(Assignment::StandBy, 0 | 1)]),
                "{channel}: {assignments:?}"
            );
        }
        let owned = assignments_with(&members, &owned_by("stream-0"), &overrides);
        let taken_over = (Assignment::TakeOver { is_urgent: false }, 2);
        assert!(
            owned
                .values()
                .all(|assignments| assignments.contains(&taken_over))
        );
        members[2].leaving = true;
        assert_eq!(
            assignments_with(&members, &BTreeMap::new(), &overrides),
            assignments(&members, &BTreeMap::new())
        );
    }

    #[test]
    fn channels_are_balanced_by_weight_without_needless_moves() {
        let counts = |members: &[Member], count| {
            let channels: Vec<ChannelId> = (0..count).map(ChannelId).collect();
            let planned = balance_channels(members, &channels);
            assert_eq!(planned.len(), channels.len());
            let no_owners = BTreeMap::new();
            let no_overrides = BTreeMap::new();
            for (id, assignment) in plan(members, &channels, &no_owners, &no_overrides, "stream-1")
            {
                let is_owner = &*planned[&id].node == "stream-1";
                assert_eq!(
                    planned[&id].is_default && is_owner,
                    is_owner && assignment == Assignment::Own
                );
            }
            let own = |m: &Member| planned.values().filter(|p| p.node == m.node).count();
            members.iter().map(own).collect::<Vec<_>>()
        };
        let mut members = members(&["a", "b", "c"]);
        assert_eq!(counts(&members, 12), [4, 4, 4]);
        assert!(counts(&members, 4).iter().all(|n| (1..=2).contains(n)));
        members[0].weight = 2.0;
        assert_eq!(counts(&members, 12), [6, 3, 3]);
        members[0].leaving = true;
        assert_eq!(counts(&members, 12), [0, 6, 6]);
        assert_eq!(counts(&members[1..2], 2), [2]);
        assert_eq!(
            balance_channels(&members[..1], &[ChannelId(0)]),
            BTreeMap::new()
        );
    }

    #[test]
    fn a_single_node_owns_everything() {
        let alone = members(&["a"]);
        let no_owners = BTreeMap::new();
        let no_overrides = BTreeMap::new();
        let assignments = plan(&alone, &channels(), &no_owners, &no_overrides, "stream-0");
        assert!(
            assignments
                .values()
                .all(|assignment| *assignment == Assignment::Own)
        );
        let unknown = plan(&alone, &channels(), &no_owners, &no_overrides, "other");
        assert!(
            unknown
                .values()
                .all(|assignment| *assignment == Assignment::Nothing)
        );
    }
}
