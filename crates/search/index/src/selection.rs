//! Selects the nearest of the many rows that a scan meets.
//!
//! Unlike a walk, a scan needs no order until it ends. So it collects rows, and now and then drops
//! the farther ones. The time for each row does not grow with the number that is kept.

use crate::search::Neighbor;

/// The sign bit of an f32.
const SIGN: u32 = 1 << 31;

/// A number that sorts by distance, then by row.
#[inline(always)]
pub(crate) fn sort_key(Neighbor { row, distance }: Neighbor) -> u64 {
    let bits = distance.to_bits();
    let sortable = if bits & SIGN == 0 { bits | SIGN } else { !bits };
    u64::from(sortable) << 32 | u64::from(row)
}

/// The inverse of [`sort_key`].
#[inline(always)]
fn from_sort_key(key: u64) -> Neighbor {
    let sortable = (key >> 32) as u32;
    let bits = if sortable & SIGN == 0 {
        !sortable
    } else {
        sortable & !SIGN
    };
    Neighbor {
        distance: f32::from_bits(bits),
        row: key as u32,
    }
}

/// The `keep` nearest rows so far, and some farther ones. Of equally near rows, those with the
/// smaller numbers are kept.
pub(crate) struct Selection {
    keep: usize,
    /// The [`sort_key`] of each row, in no order.
    keys: Vec<u64>,
    cutoff: f32,
}

impl Selection {
    /// `keep` is at least 1, and at most `offered` rows will be offered.
    pub(crate) fn new(keep: usize, offered: usize) -> Self {
        Self {
            keep,
            keys: Vec::with_capacity(offered.min(2 * keep)),
            cutoff: f32::INFINITY,
        }
    }

    /// No row beyond this distance will be kept.
    #[inline(always)]
    pub(crate) fn cutoff(&self) -> f32 {
        self.cutoff
    }

    /// Adds a row, unless it is too far or its distance is NaN.
    #[inline(always)]
    pub(crate) fn offer(&mut self, candidate: Neighbor) {
        if candidate.distance <= self.cutoff {
            self.keys.push(sort_key(candidate));
            if self.keys.len() == 2 * self.keep {
                self.drop_farther();
            }
        }
    }

    fn drop_farther(&mut self) {
        if self.keys.len() > self.keep {
            let (_, &mut last, _) = self.keys.select_nth_unstable(self.keep - 1);
            self.cutoff = from_sort_key(last).distance;
            self.keys.truncate(self.keep);
        }
    }

    /// The nearest rows so far, in no order.
    pub(crate) fn nearest(&mut self) -> impl Iterator<Item = Neighbor> {
        self.drop_farther();
        self.keys.iter().copied().map(from_sort_key)
    }

    /// The distance of the last row that is kept. `None` if there are fewer than `keep`.
    pub(crate) fn last_distance(&mut self) -> Option<f32> {
        let last = self.nearest().map(|it| it.distance).reduce(f32::max);
        last.filter(|_| self.keys.len() == self.keep)
    }

    /// The nearest rows, nearest first.
    pub(crate) fn into_sorted(mut self) -> Vec<Neighbor> {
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
            for &(distance, row) in &all {
                selection.offer(Neighbor { distance, row });
            }
            all.sort_by(|a, b| a.partial_cmp(b).unwrap());
            all.truncate(keep);
            let selected = selection.into_sorted().into_iter().map(|it| (it.distance, it.row));
            prop_assert_eq!(Vec::from_iter(selected), all);
        }
    }
}
