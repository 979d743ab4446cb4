//! Block-max records: what is stored about a block of postings, so that a search can bound the
//! block's contribution to a score.
//!
//! For inner products, a record has the largest and the smallest value. A BM25 contribution grows
//! with the term's frequency and shrinks with the row's length, so a record has the block's Pareto
//! **frontier** of (frequency, length) pairs. One of those pairs gives the largest contribution,
//! whatever `k1`, `b` and the average length are. A frontier of more than [`PAIRS`] pairs is
//! reduced by replacing two neighbours with one pair that is at least as good as both.

use super::scoring::Bm25;

/// Size of a block-max record, in 32-bit words.
pub(super) const WORDS: usize = 4;
/// Number of (frequency, length) pairs in a BM25 record.
const PAIRS: usize = WORDS;
/// Frequencies from here on share one pair while a frontier is collected.
const FREQUENCIES: usize = 64;

/// A block-max record in its stored form.
pub(super) type Record = [u32; WORDS];

/// The record of a block of values for inner products: largest, smallest, and two zeros.
pub(super) fn of_values(values: impl Iterator<Item = f32>) -> Record {
    let mut largest = f32::NEG_INFINITY;
    let mut smallest = f32::INFINITY;
    for value in values {
        largest = largest.max(value);
        smallest = smallest.min(value);
    }
    [largest.to_bits(), smallest.to_bits(), 0, 0]
}

/// Collects the frontier of (frequency, length) pairs.
pub(super) struct Frontier {
    /// The shortest row with each frequency. The last element is for all larger ones.
    shortest: [u32; FREQUENCIES],
    largest: u32,
}

impl Frontier {
    pub(super) fn new() -> Self {
        Self {
            shortest: [u32::MAX; FREQUENCIES],
            largest: 0,
        }
    }

    #[inline]
    pub(super) fn add(&mut self, frequency: u32, length: u32) {
        let shortest = &mut self.shortest[(frequency as usize).min(FREQUENCIES - 1)];
        *shortest = length.min(*shortest);
        self.largest = frequency.max(self.largest);
    }

    /// Encodes the frontier as ascending pairs, padded by repeating the last. `typical`, the
    /// expected scoring, decides which pairs are merged if there are too many.
    pub(super) fn record(&self, typical: &Bm25) -> Record {
        let mut pairs: Vec<(u32, u32)> = Vec::new();
        let mut shorter_than = u32::MAX;
        for frequency in (0..FREQUENCIES).rev() {
            let length = self.shortest[frequency];
            if length < shorter_than {
                shorter_than = length;
                let frequency = if frequency == FREQUENCIES - 1 {
                    self.largest
                } else {
                    frequency as u32
                };
                pairs.push((frequency, length));
            }
        }
        pairs.reverse();
        let part = |frequency: u32, length: u32| {
            Bm25::part(1.0, 1.0 / frequency as f32, typical.norm(length as f32))
        };
        while pairs.len() > PAIRS {
            let loss = |at: usize| {
                let (low, short) = pairs[at];
                let (high, long) = pairs[at + 1];
                part(high, short) - part(low, short).max(part(high, long))
            };
            let at = (0..pairs.len() - 1)
                .min_by(|&a, &b| loss(a).total_cmp(&loss(b)))
                .expect("there are more than four pairs");
            pairs[at].0 = pairs[at + 1].0;
            pairs.remove(at + 1);
        }
        let last = pairs.last().copied().unwrap_or((0, 0));
        pairs.resize(PAIRS, last);
        std::array::from_fn(|i| {
            let (frequency, length) = pairs[i];
            // Saturating keeps the bound valid: the largest stored frequency means any higher
            // frequency, and the largest stored length means at least that length.
            frequency.min(0xffff) << 16 | length.min(0xffff)
        })
    }
}

/// The inverse frequency and the length of a stored pair.
#[inline(always)]
pub(super) fn pair(word: u32) -> (f32, f32) {
    let frequency = word >> 16;
    let length = word & 0xffff;
    let inverse = if frequency == 0xffff {
        0.0
    } else {
        1.0 / frequency as f32
    };
    (inverse, length as f32)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn a_record_bounds_every_member_under_any_parameters() {
        let mut rng = StdRng::seed_from_u64(3);
        for round in 0..300 {
            let most = [2_u32, 9, 200, 90_000][round % 4];
            let rows: Vec<(u32, u32)> = (0..128)
                .map(|_| {
                    let frequency = rng.random_range(1..=most);
                    (frequency, frequency + rng.random_range(0..most * 4))
                })
                .collect();
            let mut frontier = Frontier::new();
            rows.iter().for_each(|&(f, l)| frontier.add(f, l));
            let record = frontier.record(&Bm25::new(1.2, 0.75, most as f32));
            for (k1, b, average) in [(1.2, 0.75, 9.0), (0.0, 0.0, 1.0), (3.0, 1.0, 500.0)] {
                let bm25 = Bm25::new(k1, b, average);
                let bound = record
                    .iter()
                    .map(|&word| pair(word))
                    .map(|(inverse, length)| Bm25::part(2.0, inverse, bm25.norm(length)))
                    .fold(0.0, f32::max);
                let best = rows
                    .iter()
                    .map(|&(f, l)| Bm25::part(2.0, 1.0 / f as f32, bm25.norm(l as f32)))
                    .fold(0.0, f32::max);
                assert!(bound >= best, "{bound} < {best} with {k1} {b} {average}");
                if most == 2 {
                    assert_eq!(bound, best, "a small frontier is exact");
                }
            }
        }
    }
}
