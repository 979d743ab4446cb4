//! The average of the estimates that a walk has for each node.
//!
//! Each expanded node that links to a node gives an estimate of it, with an error of its own. Their
//! average tells near nodes from far ones better than any single one does, so that a walk reaches the
//! same recall with as few as half the expansions.
//!
//! The table must stay in the processor's caches. So it has one word for many nodes, of which the latest
//! replaces the others, and the latest estimate of a node counts as much as all earlier ones together.

use crate::{
    kernel::lookup::ROWS,
    reused::{Reused, reused},
};

/// Number of words. Nodes that link to each other have similar numbers, and so seldom share one.
const WORDS: usize = 8_192;
/// A word is an f32 whose last bits are replaced by the tag of its node. Two nodes of one word have the
/// same tag only if they are 16 million apart.
const TAG: u32 = (1 << 11) - 1;

/// The table of one walk's averages, with [`WORDS`] words.
pub(super) struct Averages(Reused<Vec<u32>>);

#[inline(always)]
fn tag_of(node: u32) -> u32 {
    (node / WORDS as u32 + 1) & TAG
}

#[inline(always)]
fn rounded(word: u32) -> f32 {
    f32::from_bits(word & !TAG)
}

impl Averages {
    /// A table without estimates.
    pub(super) fn new() -> Self {
        let mut words = reused!(Vec<u32>);
        words.resize(WORDS, 0);
        Self(words)
    }

    /// Adds an estimate for each of `nodes`, and replaces it by the node's new average.
    #[inline(always)]
    pub(super) fn add(&mut self, nodes: &[u32; ROWS], estimates: &mut [f32; ROWS]) {
        let table = &mut self.0[..WORDS];
        let mut words = [0; ROWS];
        for slot in 0..ROWS {
            words[slot] = table[nodes[slot] as usize % WORDS];
        }
        for slot in 0..ROWS {
            let (word, estimate, tag) = (words[slot], estimates[slot], tag_of(nodes[slot]));
            let average = 0.5 * rounded(word) + 0.5 * estimate;
            estimates[slot] = if word & TAG == tag { average } else { estimate };
            words[slot] = estimates[slot].to_bits() & !TAG | tag;
        }
        for slot in 0..ROWS {
            table[nodes[slot] as usize % WORDS] = words[slot];
        }
    }

    /// Whether the average of `node` has risen since it was `earlier`.
    #[inline(always)]
    pub(super) fn has_risen(&self, node: u32, earlier: f32) -> bool {
        let word = self.0[node as usize % WORDS];
        (word & TAG == tag_of(node)) & (rounded(word) > rounded(earlier.to_bits()))
    }

    /// Makes the average of `node` infinite, whatever estimates follow.
    #[inline(always)]
    pub(super) fn rule_out(&mut self, node: u32) {
        self.0[node as usize % WORDS] = f32::INFINITY.to_bits() | tag_of(node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(averages: &mut Averages, node: u32, estimate: f32) -> f32 {
        let mut nodes = std::array::from_fn(|slot| 100 + slot as u32);
        nodes[5] = node;
        let mut estimates = [estimate; ROWS];
        averages.add(&nodes, &mut estimates);
        estimates[5]
    }

    #[test]
    fn estimates_of_one_node_are_averaged_and_those_of_others_are_not() {
        for sign in [1.0, -1.0] {
            let mut averages = Averages::new();
            assert_eq!(add(&mut averages, 0, sign * 4.1), sign * 4.1);
            assert!(!averages.has_risen(0, sign * 4.1));
            assert!((add(&mut averages, 0, sign * 7.9) - sign * 6.0).abs() < 0.001);
            assert_eq!(averages.has_risen(0, sign * 4.1), sign > 0.0);

            let in_same_word = WORDS as u32;
            assert_eq!(add(&mut averages, in_same_word, 9.0), 9.0);
            assert!(!averages.has_risen(0, sign * 4.1));
            averages.rule_out(in_same_word);
            assert_eq!(add(&mut averages, in_same_word, 1.0), f32::INFINITY);
        }
    }
}
