//! Signatures: a Bloom filter of the n-grams of each distinct text, which rules out most texts for a pattern.
//!
//! The filters are bit-sliced: one *slice* holds the same bit of all texts. So a pattern reads only
//! the slices of its own n-grams. The n-grams are taken from the case-folded bytes, so that they also
//! serve patterns that ignore case.

use holdfast_expr::{Substrings, fold_case};
use holdfast_index::{BitSet, Cancel};

use super::Postings;

/// The length of the shortest n-grams in bytes. A shorter substring rules out no text.
const GRAM_MIN: usize = 3;
/// A signature has this many bits for each byte of an average text.
const BITS_PER_BYTE: usize = 4;
const BITS_MIN: usize = 256;
const BITS_MAX: usize = 1 << 16;
/// The most slices that are read for a substring, and the most substrings that narrow down each other.
const LOOKUPS_MAX: usize = 16;

/// The signatures of all values of a dictionary. A value that is not a text has no bit set.
pub(super) struct Signatures {
    /// The number of values.
    len: usize,
    /// The number of bits of a signature, and so the number of slices.
    bits: usize,
    /// One slice after the other, each with a bit for each code.
    slices: Vec<u64>,
}

impl Signatures {
    /// The memory that the signatures of these values take.
    pub(super) fn bytes_for(values: &Postings) -> usize {
        bits_for(values) * values.len().div_ceil(64) * size_of::<u64>()
    }

    /// Returns `None` if the read is cancelled.
    pub(super) fn build(values: &Postings, cancel: &Cancel) -> Option<Self> {
        let len = values.len();
        let bits = bits_for(values);
        let slice_words = len.div_ceil(64);
        let mut slices = vec![0; bits * slice_words];
        // The bits of 64 texts are collected here first, because this fits into the processor's cache.
        let mut words = vec![0_u64; bits];
        for first in (0..len).step_by(64) {
            cancel.check().ok()?;
            for code in first..len.min(first + 64) {
                let text = values.text(code).unwrap_or_default();
                for_each_bit(text, bits, |bit| words[bit] |= 1 << (code % 64));
            }
            for (slice, word) in slices.chunks_exact_mut(slice_words).zip(&mut words) {
                slice[first / 64] = std::mem::take(word);
            }
        }
        Some(Self { len, bits, slices })
    }

    /// Whether signatures can rule out texts that lack these substrings.
    pub(super) fn help_with(substrings: &Substrings) -> bool {
        match substrings {
            Substrings::One(text) | Substrings::IgnoringCase(text) => text.len() >= GRAM_MIN,
            Substrings::All(parts) => parts.iter().any(Self::help_with),
            Substrings::Any(parts) => parts.iter().all(Self::help_with),
        }
    }

    /// The codes of the values that may have these substrings. Rules out fewer if the read is cancelled.
    pub(super) fn candidates(&self, substrings: &Substrings, cancel: &Cancel) -> BitSet {
        match substrings {
            _ if cancel.is_cancelled() => BitSet::full(self.len),
            Substrings::One(text) | Substrings::IgnoringCase(text) => self.containing(text),
            Substrings::All(parts) => {
                let mut codes = BitSet::full(self.len);
                let useful = parts.iter().filter(|part| Self::help_with(part));
                for part in useful.take(LOOKUPS_MAX) {
                    codes.and(&self.candidates(part, cancel));
                }
                codes
            }
            Substrings::Any(parts) => {
                let mut codes = BitSet::new(self.len);
                for part in parts {
                    codes.or(&self.candidates(part, cancel));
                }
                codes
            }
        }
    }

    fn containing(&self, substring: &str) -> BitSet {
        let mut bits = BitSet::new(self.bits);
        for_each_bit(substring, self.bits, |bit| bits.set(bit));
        let slice_words = self.len.div_ceil(64);
        let mut codes = vec![u64::MAX; slice_words];
        // The bits are hashes, so the first ones are a sample from all parts of the substring.
        for bit in bits.ones().take(LOOKUPS_MAX) {
            for (codes, word) in codes.iter_mut().zip(&self.slices[bit * slice_words..]) {
                *codes &= word;
            }
        }
        BitSet::from_words(codes, self.len)
    }
}

fn bits_for(values: &Postings) -> usize {
    (BITS_PER_BYTE * values.texts.len() / values.len().max(1)).clamp(BITS_MIN, BITS_MAX)
}

/// Calls `each` with the bit of every 3-gram and 4-gram of a text. Three bytes are a short word or a
/// Chinese character, but a passage has most of the 3-grams of its language.
fn for_each_bit(text: &str, bits: usize, mut each: impl FnMut(usize)) {
    let bit_of = |gram: u32| {
        let hash = u64::from(gram).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        ((hash * bits as u64) >> 32) as usize
    };
    let mut last_four = 0_u32;
    for (length, byte) in (1..).zip(fold_case(text).bytes()) {
        last_four = last_four << 8 | u32::from(byte);
        if length >= GRAM_MIN {
            each(bit_of(last_four & 0xff_ffff));
        }
        if length > GRAM_MIN {
            each(bit_of(last_four));
        }
    }
}
