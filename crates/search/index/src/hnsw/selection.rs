//! Selects the nearest of the many nodes that a scan meets.
//!
//! Unlike a walk, a scan needs no order until it ends. So it collects nodes, and now and then drops
//! the farther ones. The time for each node does not grow with the number that is kept.

use super::walk::Candidate;

/// The `keep` nearest nodes so far, and some farther ones. Of equally near nodes, those with the
/// smaller numbers are kept.
pub(super) struct Selection {
    keep: usize,
    /// The [`Candidate::key`] of each node, in no order.
    keys: Vec<u64>,
    cutoff: f32,
}

impl Selection {
    /// `keep` is at least 1, and at most `offered` nodes will be offered.
    pub(super) fn new(keep: usize, offered: usize) -> Self {
        Self {
            keep,
            keys: Vec::with_capacity(offered.min(2 * keep)),
            cutoff: f32::INFINITY,
        }
    }

    /// Selects from all of `candidates`.
    pub(super) fn of(candidates: &[Candidate], keep: usize) -> Self {
        let mut selection = Self::new(keep, candidates.len());
        for &candidate in candidates {
            selection.offer(candidate);
        }
        selection
    }

    /// No node beyond this distance will be kept.
    #[inline(always)]
    pub(super) fn cutoff(&self) -> f32 {
        self.cutoff
    }

    /// Adds a node, unless it is too far or its distance is NaN.
    #[inline(always)]
    pub(super) fn offer(&mut self, candidate: Candidate) {
        if candidate.distance <= self.cutoff {
            self.keys.push(candidate.key());
            if self.keys.len() == 2 * self.keep {
                self.drop_farther();
            }
        }
    }

    fn drop_farther(&mut self) {
        if self.keys.len() > self.keep {
            let (_, &mut last, _) = self.keys.select_nth_unstable(self.keep - 1);
            self.cutoff = Candidate::from_key(last).distance;
            self.keys.truncate(self.keep);
        }
    }

    /// The nearest nodes so far, in no order.
    pub(super) fn nearest(&mut self) -> impl Iterator<Item = Candidate> {
        self.drop_farther();
        self.keys.iter().copied().map(Candidate::from_key)
    }

    /// The distance of the last node that is kept. `None` if there are fewer than `keep`.
    pub(super) fn last_distance(mut self) -> Option<f32> {
        let last = self.nearest().map(|it| it.distance).reduce(f32::max);
        last.filter(|_| self.keys.len() == self.keep)
    }

    /// The nearest nodes, nearest first.
    pub(super) fn into_sorted(mut self) -> Vec<Candidate> {
        self.drop_farther();
        self.keys.sort_unstable();
        self.nearest().collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_selection_is_the_start_of_the_sorted_list(
            distances in prop::collection::vec(
                prop_oneof![
                    (-3..3_i8).prop_map(f32::from),
                    -1e9..1e9_f32,
                    Just(f32::INFINITY),
                    Just(f32::NEG_INFINITY),
                ],
                0..200,
            ),
            keep in 1..60_usize,
        ) {
            let mut all: Vec<(f32, u32)> = distances.into_iter().zip((0..=u32::MAX).rev()).collect();
            let mut selection = Selection::new(keep, all.len());
            for &(distance, node) in &all {
                selection.offer(Candidate { distance, node });
            }
            all.sort_by(|a, b| a.partial_cmp(b).unwrap());
            all.truncate(keep);
            let selected = selection.into_sorted().into_iter().map(|it| (it.distance, it.node));
            prop_assert_eq!(Vec::from_iter(selected), all);
        }
    }
}
