//! Chooses the nodes for the slots of a block that its links leave free.
//!
//! A block costs the same with any number of neighbours. So its free slots go to *back links*: the
//! nearest nodes that link to the node, and to which it has no link. Recall grows, and the time of a
//! search does not.

use rayon::prelude::*;

use crate::{
    hnsw::{index::Codes, walk::Links},
    kernel::{lookup::ROWS, with_wide_vectors},
    search::{Cancel, Cancelled},
};

/// A list of nodes for each node.
pub(in crate::hnsw) struct NodeLists {
    /// The list of node `i` is from `offsets[i]` to `offsets[i + 1]`.
    pub(in crate::hnsw) offsets: Vec<u32>,
    pub(in crate::hnsw) nodes: Vec<u32>,
}

impl NodeLists {
    /// The back links of all nodes. Runs on the current rayon pool.
    pub(in crate::hnsw) fn back_links(
        links: Links<'_>,
        codes: &Codes,
        cancel: &Cancel,
    ) -> Result<Self, Cancelled> {
        let incoming = Self::reversed(links);
        let of_node = |node: usize| {
            cancel.check()?;
            let linked = links.of(node);
            let free = linked.len().max(1).next_multiple_of(ROWS) - linked.len();
            let sources = incoming.links().of(node).iter().copied();
            let mut chosen = Vec::from_iter(sources.filter(|from| !linked.contains(from)));
            if chosen.len() > free {
                chosen.sort_by_cached_key(|&from| {
                    with_wide_vectors(
                        #[inline(always)]
                        || codes.squared_distance(node as u32, from),
                    )
                });
                chosen.truncate(free);
            }
            Ok(chosen)
        };
        let nodes = (0..links.offsets.len() - 1).into_par_iter();
        let lists: Vec<Vec<u32>> = nodes.map(of_node).collect::<Result<_, _>>()?;
        let mut offsets = vec![0];
        for list in &lists {
            offsets.push(offsets[offsets.len() - 1] + list.len() as u32);
        }
        Ok(Self {
            offsets,
            nodes: lists.concat(),
        })
    }

    /// The incoming links of every node.
    fn reversed(links: Links<'_>) -> Self {
        let count = links.offsets.len() - 1;
        let mut offsets = vec![0_u32; count + 1];
        for &to in links.links {
            offsets[to as usize + 1] += 1;
        }
        for i in 0..count {
            offsets[i + 1] += offsets[i];
        }
        let mut next = offsets.clone();
        let mut nodes = vec![0; links.links.len()];
        for node in 0..count {
            for &to in links.of(node) {
                nodes[next[to as usize] as usize] = node as u32;
                next[to as usize] += 1;
            }
        }
        Self { offsets, nodes }
    }

    pub(in crate::hnsw) fn links(&self) -> Links<'_> {
        Links {
            offsets: &self.offsets,
            links: &self.nodes,
        }
    }
}
