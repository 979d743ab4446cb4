//! Divides the memory for indexes among collections and their segments. Does no I/O.
//!
//! Every index file can use IVF lists. Graphs may fill the memory. If
//! memory is short, collections get equal shares, and pass on what they do not need. A file moves
//! up a tier only if it would fit into less memory, so small changes cause no flapping. Shares depend
//! on what collections need and not on what they have, so one choice never changes another.

use std::collections::HashMap;

use holdfast_meta::IndexKind;
use holdfast_types::CollectionId;

/// Graphs may always use the memory divided by this, so that small collections keep their graphs
/// beside an index that alone exceeds the memory.
const GRAPHS_DIVISOR: u64 = 8;

/// The kinds to choose from, by ascending size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tier {
    Lists,
    Graph,
}

impl Tier {
    const ALL: [Self; 2] = [Self::Lists, Self::Graph];

    pub(super) fn of(kind: &IndexKind) -> Option<Self> {
        let tier = match kind {
            IndexKind::Hnsw { .. } => Self::Graph,
            _ => Self::Lists,
        };
        kind.is_auto_choice().then_some(tier)
    }

    pub(super) fn kind(self) -> IndexKind {
        match self {
            Self::Lists => IndexKind::AUTO_LISTS,
            Self::Graph => IndexKind::AUTO_COMPACT,
        }
    }
}

/// One index of one segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct File {
    /// The number of vectors, summed over all replicas.
    pub(super) vectors: u64,
    pub(super) dim: u64,
    /// The tier of the existing file. `None` if the file has to be built anyway.
    pub(super) has: Option<Tier>,
    /// Whether the existing file has the fast layout, which an earlier release has chosen.
    pub(super) has_blocks: bool,
    /// The tier that the file gets if there is enough memory.
    pub(super) highest: Tier,
}

impl File {
    /// The bytes that a tier adds to the one below.
    fn extra(&self, tier: Tier) -> u64 {
        let codes = self.dim.next_multiple_of(64);
        let lists = codes / 8 + 24;
        // The 1-bit codes of 32 neighbours, with 12 more bytes for each.
        let block = 4 * codes.max(256) + 32 * 12;
        let each = match tier {
            _ if tier > self.highest => 0,
            Tier::Lists => lists,
            // Links and 8-bit codes.
            Tier::Graph => 120 + codes - lists + u64::from(self.has_blocks) * block,
        };
        self.vectors * each
    }
}

/// The bytes that each tier adds to the indexes of a collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Demand([u64; 2]);

impl Demand {
    /// Sums the demand of `files`. `fixed` is the size in bytes of indexes whose kind the client
    /// chose.
    pub(super) fn of(files: &[File], fixed: u64) -> Self {
        let [lists, graphs] =
            Tier::ALL.map(|tier| files.iter().map(|it| it.extra(tier)).sum::<u64>());
        Self([fixed + lists, graphs])
    }
}

/// The demands of all loaded collections.
#[derive(Default)]
pub(super) struct Demands {
    each: HashMap<CollectionId, Demand>,
    total: Demand,
}

impl Demands {
    pub(super) fn set(&mut self, collection: CollectionId, demand: Demand) {
        let old = if demand == Demand::default() {
            self.each.remove(&collection)
        } else {
            self.each.insert(collection, demand)
        };
        for (tier, total) in self.total.0.iter_mut().enumerate() {
            *total = *total + demand.0[tier] - old.unwrap_or_default().0[tier];
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(CollectionId) -> bool) {
        let gone: Vec<_> = self.each.keys().copied().filter(|id| !keep(*id)).collect();
        for id in gone {
            self.set(id, Demand::default());
        }
    }

    /// The total size of all indexes if compact graphs were chosen wherever possible.
    pub(super) fn with_graphs(&self) -> u64 {
        self.total.0[0] + self.total.0[1]
    }

    /// The tier of each file of a collection whose demand was set to `own`.
    pub(super) fn choose(&self, files: &[File], own: Demand, memory: u64) -> Vec<Tier> {
        let mut tiers = vec![Tier::Lists; files.len()];
        // Every large segment begins with lists, so graphs must be within reach in most of the memory.
        let [to_keep, to_gain] = [memory, memory / 10 * 9].map(|memory| self.share(own, memory));
        let mut order: Vec<_> = files.iter().zip(&mut tiers).collect();
        // Files that already are graphs come first. IVF lists suit the largest segments best.
        order.sort_by_key(|(file, _)| (file.has < Some(Tier::Graph), file.vectors));
        let mut used = 0;
        for (file, chosen) in order {
            let limit = match file.has {
                Some(Tier::Lists) => to_gain,
                Some(Tier::Graph) | None => to_keep,
            };
            if file.highest == Tier::Graph && used + file.extra(Tier::Graph) <= limit {
                used += file.extra(Tier::Graph);
                *chosen = Tier::Graph;
            }
        }
        tiers
    }

    /// The bytes that a collection may spend on graphs.
    fn share(&self, Demand([_, own]): Demand, memory: u64) -> u64 {
        let Demand([lists, total]) = self.total;
        let mut room = memory.saturating_sub(lists).max(memory / GRAPHS_DIVISOR);
        if total <= room || own <= room / self.each.len().max(1) as u64 {
            return own;
        }
        let mut all: Vec<u64> = self.each.values().map(|it| it.0[1]).collect();
        all.sort_unstable();
        for (served, demand) in all.iter().enumerate() {
            let equal = room / (all.len() - served) as u64;
            if *demand > equal {
                return equal;
            }
            room -= demand;
        }
        own
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Tier::{Graph, Lists},
        *,
    };

    /// A file of a million vectors: 120 MB with lists, and 888 MB with a graph.
    const MILLION: File = File {
        vectors: 1_000_000,
        dim: 768,
        has: None,
        has_blocks: false,
        highest: Graph,
    };

    /// Applies the chosen tiers, and checks that choosing again changes nothing.
    fn settle(demands: &mut Demands, id: i64, files: &mut [File], megabytes: u64) -> Vec<Tier> {
        let own = Demand::of(files, 0);
        let memory = megabytes * 1_000_000;
        demands.set(CollectionId(id), own);
        let tiers = demands.choose(files, own, memory);
        for (file, tier) in files.iter_mut().zip(&tiers) {
            file.has = Some(*tier);
        }
        assert_eq!(demands.choose(files, own, memory), tiers);
        tiers
    }

    #[test]
    fn files_move_down_one_by_one_and_come_back_with_more_memory() {
        let mut demands = Demands::default();
        let mut files = [MILLION; 2];
        for (megabytes, expected) in [
            (1_800, [Graph, Graph]),
            (1_700, [Graph, Lists]),
            (1_000, [Lists, Lists]),
            (1_100, [Lists, Lists]),
            (1_900, [Graph, Lists]),
            (2_000, [Graph, Graph]),
        ] {
            assert_eq!(
                settle(&mut demands, 1, &mut files, megabytes),
                expected,
                "{megabytes}"
            );
        }
    }

    #[test]
    fn a_large_collection_gives_way_to_a_small_one() {
        let mut demands = Demands::default();
        let mut large = [MILLION; 3];
        let mut small = [MILLION];
        assert_eq!(settle(&mut demands, 1, &mut large, 3_000), [Graph; 3]);
        assert_eq!(settle(&mut demands, 2, &mut small, 3_000), [Graph]);
        assert_eq!(
            settle(&mut demands, 1, &mut large, 3_000),
            [Graph, Graph, Lists]
        );
        demands.retain(|id| id == CollectionId(2));
        assert_eq!(demands.with_graphs(), 888_000_000);
    }
}
