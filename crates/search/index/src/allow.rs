//! Bit sets, and which rows a search may return.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use roaring::RoaringBitmap;

use crate::kernel::with_wide_vectors;

/// A bit set of fixed length.
#[derive(Debug)]
pub struct BitSet {
    /// Changed only through [`Self::words_mut`].
    words: Vec<u64>,
    len: usize,
    /// The number of set bits, or [`NOT_COUNTED`]. Each step of planning a search asks for it.
    count: AtomicUsize,
}

const NOT_COUNTED: usize = usize::MAX;

impl Clone for BitSet {
    fn clone(&self) -> Self {
        Self {
            words: self.words.clone(),
            len: self.len,
            count: AtomicUsize::new(self.count.load(Relaxed)),
        }
    }
}

impl PartialEq for BitSet {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.words == other.words
    }
}

impl Eq for BitSet {}

impl BitSet {
    /// Creates a set of `len` bits that are all clear.
    #[must_use]
    pub fn new(len: usize) -> Self {
        Self {
            words: vec![0; len.div_ceil(64)],
            len,
            count: AtomicUsize::new(0),
        }
    }

    /// Creates a set of `len` bits that are all set.
    #[must_use]
    pub fn full(len: usize) -> Self {
        Self::from_words(vec![u64::MAX; len.div_ceil(64)], len)
    }

    /// Bits from little-endian words: bit `i` is bit `i % 64` of word `i / 64`. Missing words count
    /// as 0. Bits past `len` are ignored.
    #[must_use]
    pub fn from_words(mut words: Vec<u64>, len: usize) -> Self {
        words.resize(len.div_ceil(64), 0);
        let mut bits = Self {
            words,
            len,
            count: AtomicUsize::new(NOT_COUNTED),
        };
        bits.clear_tail();
        bits
    }

    /// A set of `len` bits in which those of `rows` are set. Rows not below `len` are ignored.
    #[must_use]
    pub fn from_rows(rows: &RoaringBitmap, len: usize) -> Self {
        let mut bits = Self::new(len);
        let mut rows = rows.iter();
        let mut buffer = [0; 256];
        while let some @ [_, ..] = rows.next_many(&mut buffer) {
            for &row in some.iter().take_while(|&&row| (row as usize) < len) {
                bits.words_mut()[row as usize / 64] |= 1 << (row % 64);
            }
        }
        bits
    }

    /// One bit for each value, set if `holds` is true for it. A comparison of numbers is vectorised.
    #[must_use]
    pub fn from_values<T: Copy>(values: &[T], holds: impl Fn(T) -> bool) -> Self {
        let mut bits = Self::new(values.len());
        let (whole, rest) = values.as_chunks::<64>();
        let add = |word: u64, (i, &value): (usize, &T)| word | u64::from(holds(value)) << i;
        with_wide_vectors(
            #[inline(always)]
            || {
                for (word, values) in bits.words_mut().iter_mut().zip(whole) {
                    *word = values.iter().enumerate().fold(0, add);
                }
            },
        );
        if let Some(last) = bits.words_mut().get_mut(whole.len()) {
            *last = rest.iter().enumerate().fold(0, add);
        }
        bits
    }

    /// The positions of the set bits.
    pub(crate) fn to_rows(&self) -> RoaringBitmap {
        let bytes: Vec<[u8; 8]> = self.words.iter().map(|word| word.to_le_bytes()).collect();
        RoaringBitmap::from_lsb0_bytes(0, bytes.as_flattened())
    }

    /// Number of bits.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the length is 0.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Number of set bits. They are counted once after each change.
    #[must_use]
    pub fn count(&self) -> usize {
        let mut count = self.count.load(Relaxed);
        if count == NOT_COUNTED {
            count = with_wide_vectors(
                #[inline(always)]
                || self.words.iter().map(|w| w.count_ones() as usize).sum(),
            );
            self.count.store(count, Relaxed);
        }
        count
    }

    /// Whether bit `i` is set; bits past the end are clear.
    #[must_use]
    #[inline]
    pub fn get(&self, i: usize) -> bool {
        self.words
            .get(i / 64)
            .is_some_and(|w| w >> (i % 64) & 1 == 1)
    }

    /// Sets bit `i`.
    ///
    /// # Panics
    /// If `i` is not below [`Self::len`].
    #[inline]
    pub fn set(&mut self, i: usize) {
        assert!(i < self.len, "bit {i} of {}", self.len);
        self.words_mut()[i / 64] |= 1 << (i % 64);
    }

    /// Clears bit `i`.
    ///
    /// # Panics
    /// If `i` is not below [`Self::len`].
    #[inline]
    pub fn clear(&mut self, i: usize) {
        assert!(i < self.len, "bit {i} of {}", self.len);
        self.words_mut()[i / 64] &= !(1 << (i % 64));
    }

    /// Whether all set bits are set in `other` too.
    ///
    /// # Panics
    /// If the lengths differ.
    pub(crate) fn is_subset(&self, other: &Self) -> bool {
        assert_eq!(self.len, other.len, "bit sets of different length");
        let pairs = self.words.iter().zip(&other.words);
        pairs.fold(0, |extra, (a, b)| extra | (a & !b)) == 0
    }

    /// Clears the bits that are not set in `other`.
    ///
    /// # Panics
    /// If the lengths differ.
    pub fn and(&mut self, other: &Self) {
        assert_eq!(self.len, other.len, "bit sets of different length");
        for (a, b) in self.words_mut().iter_mut().zip(&other.words) {
            *a &= b;
        }
    }

    /// Sets the bits that are set in `other`.
    ///
    /// # Panics
    /// If the lengths differ.
    pub fn or(&mut self, other: &Self) {
        assert_eq!(self.len, other.len, "bit sets of different length");
        for (a, b) in self.words_mut().iter_mut().zip(&other.words) {
            *a |= b;
        }
    }

    /// Clears the bits that are set in `other`.
    ///
    /// # Panics
    /// If the lengths differ.
    pub fn and_not(&mut self, other: &Self) {
        assert_eq!(self.len, other.len, "bit sets of different length");
        for (a, b) in self.words_mut().iter_mut().zip(&other.words) {
            *a &= !b;
        }
    }

    /// Inverts every bit.
    pub fn negate(&mut self) {
        for w in self.words_mut() {
            *w = !*w;
        }
        self.clear_tail();
    }

    /// The positions of set bits, ascending.
    pub fn ones(&self) -> impl Iterator<Item = usize> + '_ {
        self.words.iter().enumerate().flat_map(|(i, &word)| {
            let mut rest = word;
            std::iter::from_fn(move || {
                (rest != 0).then(|| {
                    let bit = rest.trailing_zeros() as usize;
                    rest &= rest - 1;
                    i * 64 + bit
                })
            })
        })
    }

    /// The same positions as [`Self::ones`], several times as fast.
    pub(crate) fn positions(&self) -> Vec<u32> {
        if self.count() < 2 * self.words.len() {
            self.positions_in_groups::<2>()
        } else {
            self.positions_in_groups::<8>()
        }
    }

    /// Writes `GROUP` positions at a time, even if fewer bits are set, because a branch on a word's
    /// bit count is unpredictable.
    fn positions_in_groups<const GROUP: usize>(&self) -> Vec<u32> {
        let mut positions = vec![0; self.count() + GROUP];
        let mut len = 0;
        with_wide_vectors(
            #[inline(always)]
            || {
                for (first, &word) in (0_u32..).step_by(64).zip(&self.words) {
                    let mut rest = word;
                    let mut at = len;
                    len += word.count_ones() as usize;
                    while at < len {
                        for position in &mut positions[at..at + GROUP] {
                            *position = first + rest.trailing_zeros();
                            rest &= rest.wrapping_sub(1);
                        }
                        at += GROUP;
                    }
                }
            },
        );
        positions.truncate(len);
        positions
    }

    /// The bits as little-endian words: bit `i` is bit `i % 64` of word `i / 64`. Bits past the end
    /// are 0.
    #[must_use]
    pub fn words(&self) -> &[u64] {
        &self.words
    }

    /// The same words as [`Self::words`], without a copy.
    #[must_use]
    pub fn into_words(self) -> Vec<u64> {
        self.words
    }

    #[inline]
    fn words_mut(&mut self) -> &mut [u64] {
        *self.count.get_mut() = NOT_COUNTED;
        &mut self.words
    }

    fn clear_tail(&mut self) {
        let used = self.len % 64;
        if used > 0
            && let Some(last) = self.words_mut().last_mut()
        {
            *last &= (1 << used) - 1;
        }
    }
}

/// Which rows a search may return.
#[derive(Clone, Copy, Debug)]
pub enum AllowedRows<'a> {
    /// Every row.
    All,
    /// The rows whose bit is set. Rows past the end of the bit set are not allowed.
    Bits(&'a BitSet),
}

impl AllowedRows<'_> {
    /// The allowed rows below `len`, ascending.
    pub(crate) fn to_vec(self, len: usize) -> Vec<u32> {
        let Self::Bits(bits) = self else {
            return (0..len as u32).collect();
        };
        let mut rows = bits.positions();
        rows.truncate(rows.partition_point(|&row| (row as usize) < len));
        rows
    }

    /// Number of allowed rows, up to `len`.
    pub(crate) fn count(&self, len: usize) -> usize {
        match self {
            Self::All => len,
            Self::Bits(bits) => bits.count().min(len),
        }
    }

    /// The allowed rows below `len`, ascending.
    pub(crate) fn rows(&self, len: usize) -> Box<dyn Iterator<Item = usize> + '_> {
        match self {
            Self::All => Box::new(0..len),
            Self::Bits(bits) => Box::new(bits.ones().take_while(move |&row| row < len)),
        }
    }

    /// Whether `row` may be returned.
    #[must_use]
    #[inline]
    pub fn allows(&self, row: usize) -> bool {
        match self {
            Self::All => true,
            Self::Bits(bits) => bits.get(row),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_past_the_end_never_count() {
        for len in [0, 1, 63, 64, 65, 130] {
            let mut bits = BitSet::full(len);
            assert_eq!(bits.count(), len);
            assert!(!bits.get(len) && !bits.get(len + 200));
            bits.negate();
            assert_eq!(bits.count(), 0);
            bits.negate();
            assert_eq!(
                bits.ones().collect::<Vec<_>>(),
                (0..len).collect::<Vec<_>>()
            );
        }
    }

    #[test]
    fn values_bits_and_rows_name_the_same_positions() {
        // A bitmap keeps up to 4,096 rows of 65,536 as a list, and more as bits.
        for (len, step) in [
            (0, 1),
            (63, 2),
            (64, 1),
            (9_000, 40),
            (131_072, 16),
            (140_001, 3),
        ] {
            let values: Vec<u32> = (0..len).collect();
            let bits = BitSet::from_values(&values, |value| value % step == 0);
            let rows: RoaringBitmap = (0..len).step_by(step as usize).collect();
            assert_eq!(bits.to_rows(), rows);
            assert!(rows.iter().eq(bits.positions()));
            assert_eq!(BitSet::from_rows(&rows, len as usize), bits);
        }
    }

    #[test]
    fn the_count_follows_every_change() {
        let of = |rows: &[u32]| BitSet::from_rows(&rows.iter().copied().collect(), 128);
        let changes: [&dyn Fn(&mut BitSet); 7] = [
            &|bits| bits.set(3),
            &|bits| bits.or(&of(&[4, 5, 6, 70])),
            &|bits| bits.clear(4),
            &|bits| bits.and_not(&of(&[70])),
            &BitSet::negate,
            &|bits| bits.and(&of(&[1, 2, 3])),
            &|bits| *bits = BitSet::from_values(&[1; 64], |value| value == 1),
        ];
        let mut bits = BitSet::new(128);
        for (change, count) in changes.into_iter().zip([1, 5, 4, 3, 125, 2, 64]) {
            change(&mut bits);
            let not_counted = bits.clone();
            assert_eq!(bits.count(), count);
            assert_eq!(bits, not_counted);
            assert!(
                bits.ones()
                    .eq(bits.positions().into_iter().map(|it| it as usize))
            );
        }
    }

    #[test]
    fn set_operations_follow_their_names() {
        let of = |rows: &[u32]| BitSet::from_rows(&rows.iter().copied().collect(), 100);
        let mut a = of(&[1, 64, 99, 100]);
        a.or(&of(&[2]));
        a.and_not(&of(&[64]));
        assert_eq!(a.ones().collect::<Vec<_>>(), [1, 2, 99]);
        a.and(&of(&[2, 3]));
        a.set(50);
        a.clear(2);
        assert_eq!(a.ones().collect::<Vec<_>>(), [50]);
    }
}
