//! Which log-nodes hold a new segment. Zones decide first, then free space, then how many other
//! nodes each node shares segments with.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_types::ChannelId;

use crate::{
    copies::{Copies, CopyHolder, StorageId},
    meta::{NodeRegistration, NodeState},
};

/// How many copies a segment has, and how many of them an acknowledgement needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyRule {
    /// Copies of a segment.
    pub copies: usize,
    /// Durable copies required before an acknowledgement.
    pub quorum: usize,
    /// Number of zones that the durable copies must span before an acknowledgement.
    pub zones: usize,
    /// How many other nodes a node shares segments with, if there is a choice. The smaller the
    /// number, the less likely it is that the failure of a few nodes takes all copies of some
    /// segment.
    pub scatter: usize,
}

impl Default for CopyRule {
    fn default() -> Self {
        Self {
            copies: 3,
            quorum: 2,
            zones: 2,
            scatter: 6,
        }
    }
}

/// There are too few suitable log-nodes for a new segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{usable} log-nodes in {zones} zones are usable: too few for {} copies in {} zones",
    rule.quorum,
    rule.zones
)]
pub struct TooFewNodes {
    /// The required copies.
    pub rule: CopyRule,
    /// Number of nodes that accept new segments.
    pub usable: usize,
    /// Number of zones that the usable nodes span.
    pub zones: usize,
}

/// Nodes with less free space than this, in percent, are only chosen if the others are too few for
/// all copies.
const PREFERRED_FREE_PERCENT: u64 = 20;
/// Nodes with less free space than this are only chosen if the others are too few for an
/// acknowledgement.
const ACCEPTED_FREE_PERCENT: u64 = 10;

/// Chooses the holders of a new segment of `log`.
///
/// `avoid` are disks that must not be chosen because they are slow, silent or lost. Of the other
/// nodes, those that accept writes and have free space are suitable. Nodes with little space make
/// up for missing copies, because a log with two copies stops when it loses another one. Nodes with
/// almost none are used if nothing could be acknowledged without them: the reported free space is
/// some seconds old, a disk that is really full refuses, and a log that cannot be opened at all is
/// worse. One node is chosen from each zone as long as there are zones left, then more per zone.
/// The result depends only on the arguments, so all processes make the same choice.
///
/// # Errors
/// [`TooFewNodes`] if nothing could be acknowledged. Fewer than `rule.copies` holders are not an
/// error if they are enough for an acknowledgement: the log continues, and re-replication adds a
/// copy later.
pub fn place(
    log: ChannelId,
    nodes: &[NodeRegistration],
    avoid: &[StorageId],
    rule: CopyRule,
) -> Result<Copies, TooFewNodes> {
    let takes_writes =
        |n: &&NodeRegistration| n.state == NodeState::ReadWrite && !avoid.contains(&n.storage);
    let all: Vec<&NodeRegistration> = nodes.iter().filter(takes_writes).collect();
    let with = |percent: u64| {
        let usable = all.iter().copied().filter(|n| has_space(n, percent));
        place_on(log, usable.collect(), rule)
    };
    match with(PREFERRED_FREE_PERCENT) {
        Ok(copies) if copies.holders.len() == rule.copies => Ok(copies),
        _ => with(ACCEPTED_FREE_PERCENT).or_else(|_| place_on(log, all, rule)),
    }
}

fn has_space(node: &NodeRegistration, percent: u64) -> bool {
    let needed = u128::from(node.total_bytes) * u128::from(percent);
    u128::from(node.free_bytes) * 100 >= needed
}

/// Chooses the holders among these nodes.
fn place_on(
    log: ChannelId,
    mut usable: Vec<&NodeRegistration>,
    rule: CopyRule,
) -> Result<Copies, TooFewNodes> {
    usable.sort_by(|a, b| a.node.cmp(&b.node));
    let ring = ring(&usable);
    // Neighbours on a ring of alternating zones share segments. A node shares them with those
    // within `scatter / 2` of it.
    let weight = |node: &NodeRegistration| (score(log, &node.node), node.node.clone());
    let Some(start) = (0..ring.len()).min_by_key(|&i| {
        // Free space counts in eighths, so that only the hash distinguishes nodes that are about
        // equally full.
        let fullness = 8 - eighths_free(ring[i]);
        (fullness, weight(ring[i]))
    }) else {
        return Err(TooFewNodes {
            rule,
            usable: 0,
            zones: 0,
        });
    };
    let reach = rule.scatter.max(rule.copies);
    let mut near: Vec<&NodeRegistration> = (1..ring.len())
        .map(|step| {
            // 1, -1, 2, -2, ... steps away from the first.
            let far = step.div_ceil(2);
            let at = if step % 2 == 1 {
                start + far
            } else {
                start + ring.len() - far
            };
            ring[at % ring.len()]
        })
        .collect();
    // Within reach, nodes with more free space come first. Nodes out of reach are only used if
    // zones or copies are missing.
    let within = reach.min(near.len());
    near[..within].sort_by_key(|n| (8 - eighths_free(n), weight(n)));
    let mut chosen = vec![ring[start]];
    while chosen.len() < rule.copies {
        let taken = |n: &NodeRegistration| chosen.iter().any(|c| c.node == n.node);
        let in_zone = |n: &NodeRegistration| chosen.iter().filter(|c| c.zone == n.zone).count();
        let Some(next) = near.iter().filter(|n| !taken(n)).min_by_key(|n| in_zone(n)) else {
            break;
        };
        chosen.push(next);
    }
    let copies = Copies {
        holders: chosen
            .iter()
            .map(|n| CopyHolder {
                node: n.node.clone(),
                storage: n.storage,
                zone: n.zone.clone(),
            })
            .collect(),
        quorum: rule.quorum,
        zones: rule.zones,
    };
    if copies.suffice(0..copies.holders.len()) {
        Ok(copies)
    } else {
        let mut zones: Vec<_> = usable.iter().map(|n| &n.zone).collect();
        zones.sort_unstable();
        zones.dedup();
        Err(TooFewNodes {
            rule,
            usable: usable.len(),
            zones: zones.len(),
        })
    }
}

/// The nodes in an order in which neighbours are in different zones for as long as possible.
fn ring<'a>(nodes: &[&'a NodeRegistration]) -> Vec<&'a NodeRegistration> {
    let mut zones: BTreeMap<&str, Vec<&'a NodeRegistration>> = BTreeMap::new();
    for node in nodes {
        zones.entry(&node.zone.0).or_default().push(node);
    }
    let longest = zones.values().map(Vec::len).max().unwrap_or(0);
    (0..longest)
        .flat_map(|round| zones.values().filter_map(move |z| z.get(round)))
        .copied()
        .collect()
}

fn eighths_free(node: &NodeRegistration) -> u64 {
    let total = node.total_bytes.max(1);
    let eighths = u128::from(node.free_bytes) * 8 / u128::from(total);
    u64::try_from(eighths).unwrap_or(8).min(8)
}

/// A number that depends only on a log and a name. The node with the lowest one is chosen first
/// (rendezvous hashing).
#[must_use]
pub fn score(log: ChannelId, name: &Arc<str>) -> u64 {
    // FNV-1a, then the finalizer of SplitMix64, which spreads the few bits of short names.
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in log.0.to_le_bytes().iter().chain(name.as_bytes()) {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    }
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{disk, node, nodes};

    fn five() -> Vec<NodeRegistration> {
        nodes(&["a", "a", "b", "b", "c"])
    }

    fn zones(copies: &Copies) -> usize {
        let mut zones: Vec<_> = copies.holders.iter().map(|h| &h.zone).collect();
        zones.sort_unstable();
        zones.dedup();
        zones.len()
    }

    #[test]
    fn three_zones_hold_one_copy_each() {
        for log in 0..50 {
            let copies = place(ChannelId(log), &five(), &[], CopyRule::default()).unwrap();
            assert_eq!((copies.holders.len(), zones(&copies)), (3, 3));
        }
    }

    #[test]
    fn without_one_zone_copies_are_placed_two_and_one() {
        let copies = place(ChannelId(1), &five(), &[disk(4)], CopyRule::default()).unwrap();
        assert_eq!((copies.holders.len(), zones(&copies)), (3, 2));
    }

    #[test]
    fn nodes_that_drain_fail_or_are_full_are_not_chosen() {
        for state in [NodeState::Drain, NodeState::ReadOnly, NodeState::DataLoss] {
            let mut nodes = five();
            nodes[2].state = state;
            nodes[0].free_bytes = 19;
            for log in 0..50 {
                let copies = place(ChannelId(log), &nodes, &[], CopyRule::default()).unwrap();
                assert!(copies.holders.iter().all(|h| *h.node != *"n2"));
                assert!(copies.holders.iter().all(|h| *h.node != *"n0"));
            }
        }
    }

    /// Checks the copies and zones that log 1 gets when the nodes n0 to n4, in zones a, a, b, b, c,
    /// have this much free space in percent, and whether n0 and n2 are the only holders.
    #[track_caller]
    fn check_space(free: [u64; 5], expect: (usize, usize, bool)) {
        let mut nodes = five();
        for (node, free) in nodes.iter_mut().zip(free) {
            node.free_bytes = free;
        }
        let copies = place(ChannelId(1), &nodes, &[], CopyRule::default()).unwrap();
        let mut holders = copies.holders.iter();
        let is_spared = holders.all(|h| *h.node == *"n0" || *h.node == *"n2");
        let found = (copies.holders.len(), zones(&copies), is_spared);
        assert_eq!(found, expect, "{free:?}");
    }

    #[test]
    fn nodes_with_little_space_hold_copies_that_would_be_missing() {
        // Logs must be opened even if every disk is four fifths full.
        check_space([16; 5], (3, 3, false));
        check_space([80, 16, 80, 16, 16], (3, 3, false));
        // Nodes with almost no space are spared if two copies in two zones are enough for an
        // acknowledgement.
        check_space([80, 9, 80, 9, 9], (2, 2, true));
        check_space([80, 9, 16, 9, 9], (2, 2, true));
        // With free space in one zone only, nothing could be acknowledged.
        check_space([80, 9, 9, 9, 9], (3, 3, false));
        check_space([9; 5], (3, 3, false));
    }

    #[test]
    fn one_zone_cannot_acknowledge() {
        let nodes = nodes(&["a", "a", "a"]);
        let error = place(ChannelId(1), &nodes, &[], CopyRule::default()).unwrap_err();
        assert_eq!((error.usable, error.zones), (3, 1));
    }

    #[test]
    fn logs_are_spread_over_all_nodes() {
        let nodes: Vec<_> = (0..30)
            .map(|n| node(n, ["a", "b", "c"][usize::from(n % 3)]))
            .collect();
        let mut held: BTreeMap<Arc<str>, usize> = BTreeMap::new();
        for log in 0..600 {
            for holder in place(ChannelId(log), &nodes, &[], CopyRule::default())
                .unwrap()
                .holders
            {
                *held.entry(holder.node).or_default() += 1;
            }
        }
        let fewest = held.values().min();
        let most = held.values().max();
        assert_eq!(held.len(), 30);
        assert!(fewest >= Some(&25) && most <= Some(&110), "{held:?}");
    }
}
