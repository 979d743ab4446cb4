//! The set of nodes that a walk has visited.
//!
//! It has two bits for each node, so that it stays in the processor's caches, and a list of the nodes,
//! so that clearing it takes no longer in a larger graph.

use std::cell::Cell;

use crate::kernel::ones;

thread_local! {
    /// The memory of the last walk on this thread, kept so that walks do not allocate. No bit is
    /// set.
    static SPARE: Cell<(Vec<u32>, Vec<u32>)> = const { Cell::new((Vec::new(), Vec::new())) };
}

/// Number of nodes per word, with two bits each. The lower bit is set once a link to the node has
/// been seen, and the higher bit once the node is visited.
const PER_WORD: usize = 16;
/// A bulk fill clears this many words in the time of one random store.
const WORDS_PER_STORE: usize = 8;

pub(super) struct Visited {
    words: Vec<u32>,
    /// The nodes with a set bit, until there are so many that clearing all words is faster.
    nodes: Vec<u32>,
}

/// The word of a node, and its lower bit.
#[inline(always)]
fn place(node: u32) -> (usize, u32) {
    (
        node as usize / PER_WORD,
        1 << (node as usize % PER_WORD * 2),
    )
}

impl Visited {
    /// An empty set, for nodes below `count`.
    pub(super) fn take(count: usize) -> Self {
        let (mut words, nodes) = SPARE.take();
        words.resize(words.len().max(count.div_ceil(PER_WORD)), 0);
        Self { words, nodes }
    }

    #[inline(always)]
    pub(super) fn contains(&self, node: u32) -> bool {
        let (word, seen) = place(node);
        self.words[word] & (2 * seen) != 0
    }

    /// Clears bit `i` of `mask` if `nodes[i]` is in the set. It has no branch on that, which the
    /// processor could not predict.
    #[inline(always)]
    pub(super) fn unvisited(&self, nodes: &[u32], mut mask: u32) -> u32 {
        for i in ones(mask) {
            mask ^= u32::from(self.contains(nodes[i])) << i;
        }
        mask
    }

    /// Adds `node`. Returns whether it was not in the set yet.
    #[inline(always)]
    pub(super) fn insert(&mut self, node: u32) -> bool {
        let (word, seen) = place(node);
        let new = !self.contains(node);
        self.nodes.push(node);
        self.words[word] |= 3 * seen;
        new
    }

    /// Adds the targets of `links` to the set, and appends the new ones to `fresh`. A node whose
    /// link is `weak` is added only if another link to it has been seen before.
    #[inline(always)]
    pub(super) fn follow(
        &mut self,
        links: &[u32],
        weak: impl Fn(u32) -> bool,
        fresh: &mut Vec<u32>,
    ) {
        if self.nodes.len() < self.words.len() / WORDS_PER_STORE {
            self.nodes.extend_from_slice(links);
        }
        let words = &mut self.words[..];
        for links in links.chunks(32) {
            // Written without a branch, which the processor could not predict.
            let mut new = 0;
            for &node in links.iter().rev() {
                let (word, seen) = place(node);
                let old = words[word];
                let visited = 2 * (seen & (old | u32::from(weak(node)).wrapping_sub(1)));
                words[word] = old | seen | visited;
                new = 2 * new + u32::from(visited & !old != 0);
            }
            for i in ones(new) {
                fresh.push(links[i]);
            }
        }
    }
}

impl Drop for Visited {
    fn drop(&mut self) {
        if self.nodes.len() < self.words.len() / WORDS_PER_STORE {
            for &node in &self.nodes {
                self.words[place(node).0] = 0;
            }
        } else {
            self.words.fill(0);
        }
        self.nodes.clear();
        let spare = (
            std::mem::take(&mut self.words),
            std::mem::take(&mut self.nodes),
        );
        // Fails if the thread is exiting; then the memory is simply freed.
        let _kept = SPARE.try_with(|place| place.set(spare));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_new_once_in_each_walk() {
        for count in [100, 100, 100_000, 100_000, 100] {
            let mut visited = Visited::take(count);
            assert!(visited.insert(2));
            let mut fresh = Vec::new();
            visited.follow(&[99, 99, 2, 3], |_| false, &mut fresh);
            visited.follow(&[3, 4, 47, 60], |_| true, &mut fresh);
            assert_eq!(fresh, [99, 3]);
            visited.follow(&[47, 48], |_| true, &mut fresh);
            visited.follow(&[47, 60], |_| false, &mut fresh);
            assert_eq!(fresh, [99, 3, 47, 60]);
            assert!(visited.contains(3) && !visited.contains(4));
        }
    }
}
