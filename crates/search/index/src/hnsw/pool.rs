//! The nearest nodes that a walk has found so far, and which of them it has expanded.
//!
//! A binary search and a move of the rest would take a quarter of a walk's time, because each step
//! waits for the one before. So an entry is one f64 that sorts like its distance, and inserting `x`
//! is `new[i] = max(old[i - 1], min(old[i], x))`, where no step depends on another.

use super::walk::Candidate;
use crate::reused::{Reused, reused};

/// Number of entries that are handled without a branch.
const GROUP: usize = 16;
/// Maximum pool size for branch-free insertion. With more entries, a binary search and a move are
/// faster.
const SHIFTED_MAX: usize = 256;
/// An entry's lowest bit, set once its node has been chosen for expansion. Above it are 31 bits of
/// node id and the 32 bits of the distance. The entry is a NaN only if the distance is.
const CHOSEN: u64 = 1;
/// A free slot. It comes after all entries, and counts as chosen.
const FREE: f64 = f64::from_bits((f32::INFINITY.to_bits() as u64) << 32 | 0xffff_ffff);

#[inline(always)]
fn unpack(entry: f64) -> Candidate {
    Candidate {
        distance: f32::from_bits((entry.to_bits() >> 32) as u32),
        node: entry.to_bits() as u32 >> 1,
    }
}

/// The `width` nearest nodes so far, nearest first.
pub(super) struct Pool {
    /// The sorted entries, in groups. Entries from position `width` on have been evicted.
    groups: Vec<[f64; GROUP]>,
    width: usize,
    len: usize,
    /// All entries before this position have been chosen.
    next: usize,
}

impl Pool {
    /// Creates an empty pool with `width` slots, at least 1.
    pub(super) fn new(width: usize) -> Self {
        Self {
            groups: vec![[FREE; GROUP]; width.div_ceil(GROUP)],
            width,
            len: 0,
            next: 0,
        }
    }

    /// Grows the pool to `width` slots. Returns the previous [`Self::farthest`], beyond which nodes
    /// were rejected.
    pub(super) fn widen(&mut self, width: usize) -> f32 {
        let reached = self.farthest();
        self.groups.as_flattened_mut()[self.len..].fill(FREE);
        self.width = self.width.max(width);
        self.groups
            .resize(self.width.div_ceil(GROUP), [FREE; GROUP]);
        reached
    }

    /// The distance at this position; infinite if the slot is free.
    #[inline(always)]
    pub(super) fn distance_at(&self, position: usize) -> f32 {
        unpack(self.groups.as_flattened()[position]).distance
    }

    /// The distance in the last slot, which a node must be below to enter a full pool.
    #[inline(always)]
    pub(super) fn farthest(&self) -> f32 {
        self.distance_at(self.width - 1)
    }

    /// Whether a node at this distance is worth inserting.
    #[inline(always)]
    pub(super) fn admits(&self, distance: f32) -> bool {
        (distance < self.farthest()) | (self.len < self.width)
    }

    /// Adds a node, whose distance is not NaN. If the pool is full, the farthest drops out.
    #[inline(always)]
    pub(super) fn insert(&mut self, Candidate { distance, node }: Candidate) {
        let entry = f64::from_bits(u64::from(distance.to_bits()) << 32 | u64::from(node << 1));
        self.len = self.width.min(self.len + 1);
        let mut group = (self.len - 1) / GROUP;
        if self.len > SHIFTED_MAX {
            let entries = self.groups[..=group].as_flattened_mut();
            let place = entries.partition_point(|&other| other <= entry);
            if place < entries.len() {
                entries.copy_within(place..entries.len() - 1, place + 1);
                entries[place] = entry;
                self.next = self.next.min(place);
            }
            return;
        }
        // The first two groups cost less than a mispredicted branch between them.
        while group > 0 {
            let before = self.groups[group - 1][GROUP - 1];
            shift_in(&mut self.groups[group], before, entry);
            if group > 1 && before <= entry {
                self.next = self.next.min(group * GROUP);
                return;
            }
            group -= 1;
        }
        shift_in(&mut self.groups[0], f64::NEG_INFINITY, entry);
        self.next = 0;
    }

    /// The nearest node that has not been chosen.
    #[inline(always)]
    pub(super) fn peek(&mut self) -> Option<Candidate> {
        while self.next < self.len {
            let group = self.next / GROUP;
            let chosen = chosen_bits(&self.groups[group]).trailing_ones() as usize;
            self.next = group * GROUP + chosen;
            if chosen < GROUP && self.next < self.len {
                return Some(unpack(self.groups[group][chosen]));
            }
        }
        None
    }

    /// Like [`Self::peek`], and marks the node as chosen.
    #[inline(always)]
    pub(super) fn choose(&mut self) -> Option<u32> {
        let candidate = self.peek()?;
        let entry = &mut self.groups.as_flattened_mut()[self.next];
        *entry = f64::from_bits(entry.to_bits() | CHOSEN);
        Some(candidate.node)
    }

    /// The position that [`Self::choose`] has reached. Valid only until the pool changes.
    #[inline(always)]
    pub(super) fn rank(&self) -> usize {
        self.next
    }

    /// The nodes from this position on, nearest first.
    #[inline(always)]
    pub(super) fn nodes_from(&self, position: usize) -> impl Iterator<Item = Candidate> {
        self.groups.as_flattened()[position.min(self.len)..self.len]
            .iter()
            .map(|&entry| unpack(entry))
    }
}

/// A pool that also remembers the nodes for which it had no room, so that it can grow.
pub(super) struct Beam {
    pub(super) pool: Pool,
    offered: Reused<Vec<Candidate>>,
}

impl Beam {
    /// Creates an empty beam with `width` slots, at least 1.
    pub(super) fn new(width: usize) -> Self {
        Self {
            pool: Pool::new(width),
            offered: reused!(Vec<Candidate>),
        }
    }

    /// Adds a node that has not been offered before.
    #[inline(always)]
    pub(super) fn offer(&mut self, candidate: Candidate) {
        self.offered.push(candidate);
        if self.pool.admits(candidate.distance) {
            self.pool.insert(candidate);
        }
    }

    /// Grows the pool to `width` slots, and fills the new ones with nodes that had no room.
    pub(super) fn widen(&mut self, width: usize) {
        if width <= self.pool.width {
            return;
        }
        let reached = self.pool.widen(width);
        for &candidate in self.offered.iter().rev() {
            if self.pool.admits(candidate.distance) & (candidate.distance > reached) {
                self.pool.insert(candidate);
            }
        }
    }
}

#[cfg(not(target_arch = "x86_64"))]
use plain::{chosen_bits, shift_in};
#[cfg(target_arch = "x86_64")]
use x86::{chosen_bits, shift_in};

#[cfg(any(test, not(target_arch = "x86_64")))]
mod plain {
    use super::{CHOSEN, GROUP};

    /// One group's part of inserting `entry`. `before` is the last entry of the group before.
    #[inline(always)]
    pub(super) fn shift_in(group: &mut [f64; GROUP], mut before: f64, entry: f64) {
        for place in group {
            before = std::mem::replace(place, before.max(place.min(entry)));
        }
    }

    /// Bit `i` is set if entry `i` has been chosen.
    #[inline(always)]
    pub(super) fn chosen_bits(group: &[f64; GROUP]) -> u32 {
        (0..GROUP).fold(0, |bits, i| {
            bits | ((group[i].to_bits() & CHOSEN) as u32) << i
        })
    }
}

/// SSE2 versions of the pool's group operations. On x86, the portable `min` and `max` take several
/// instructions to handle NaN.
#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::{
        _mm_castpd_si128, _mm_castsi128_pd, _mm_loadu_pd, _mm_max_pd, _mm_min_pd, _mm_movemask_pd,
        _mm_set1_pd, _mm_shuffle_pd, _mm_slli_epi64, _mm_storeu_pd,
    };

    use super::GROUP;

    #[inline(always)]
    pub(super) fn shift_in(group: &mut [f64; GROUP], before: f64, entry: f64) {
        // SAFETY: every x86-64 processor has SSE2, and a pair has two elements.
        unsafe {
            let mut before = _mm_set1_pd(before);
            let entry = _mm_set1_pd(entry);
            for pair in group.as_chunks_mut::<2>().0 {
                let old = _mm_loadu_pd(pair.as_ptr());
                let new = _mm_max_pd(_mm_shuffle_pd::<1>(before, old), _mm_min_pd(old, entry));
                _mm_storeu_pd(pair.as_mut_ptr(), new);
                before = old;
            }
        }
    }

    #[inline(always)]
    pub(super) fn chosen_bits(group: &[f64; GROUP]) -> u32 {
        let mut bits = 0;
        for (i, pair) in group.as_chunks::<2>().0.iter().enumerate() {
            // SAFETY: every x86-64 processor has SSE2, and a pair has two elements.
            let two = unsafe {
                let lowest = _mm_slli_epi64::<63>(_mm_castpd_si128(_mm_loadu_pd(pair.as_ptr())));
                _mm_movemask_pd(_mm_castsi128_pd(lowest))
            };
            bits |= two.cast_unsigned() << (2 * i);
        }
        bits
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn a_pool_behaves_like_a_sorted_list() {
        let mut rng = StdRng::seed_from_u64(1);
        let odd = [f32::INFINITY, 0.0, f32::NEG_INFINITY, f32::MAX, -1e-44];
        for width in [1, 2, 15, 16, 17, 33, 100, 270] {
            let mut pool = Pool::new(width);
            let mut list: Vec<(Candidate, bool)> = Vec::new();
            for i in 0..400 {
                let distance = *odd.get(i).unwrap_or(&rng.random_range(-1.0..1.0));
                let candidate = Candidate {
                    distance,
                    node: (1 << 31) - 2 - i as u32,
                };
                pool.insert(candidate);
                list.push((candidate, false));
                list.sort();
                list.truncate(width.next_multiple_of(GROUP));
                if rng.random_bool(0.4) {
                    let at = list.iter().take(width).position(|entry| !entry.1);
                    assert_eq!(pool.choose(), at.map(|at| list[at].0.node));
                    if let Some(at) = at {
                        assert_eq!(pool.rank(), at);
                        list[at].1 = true;
                    }
                }
                assert!(
                    pool.nodes_from(0)
                        .eq(list.iter().take(width).map(|entry| entry.0))
                );
                let [mut ours, mut expected] = [pool.groups[0]; 2];
                shift_in(&mut ours, -1.0, 0.0);
                plain::shift_in(&mut expected, -1.0, 0.0);
                assert_eq!(
                    (ours, chosen_bits(&ours)),
                    (expected, plain::chosen_bits(&expected))
                );
            }
        }
    }
}
