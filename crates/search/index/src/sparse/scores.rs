//! Computes a posting's *part*, its contribution to a row's score, and bounds on those
//! contributions.

use super::{
    bounds::{self, Record},
    scoring::Bm25,
};
use crate::kernel::with_wide_vectors;

/// Turns posting values into score contributions, as [`super::scoring::RowScorer`] does.
pub(super) trait Scores: Copy {
    /// Applies the scoring's constant factor to a query term's weight. Called once per term and
    /// search.
    fn weight(&self, weight: f32) -> f32;

    /// Decodes a stored posting value.
    fn value(code: u32) -> f32;

    /// Returns one posting's contribution to the score of `row`.
    fn part(&self, weight: f32, row: u32, value: f32) -> f32;

    /// Computes the score contributions of many postings from their stored values.
    fn parts(&self, weight: f32, rows: &[u32], codes: &[u32], parts: &mut [f32]);

    /// Returns the upper and the lower bound on the score contributions of a block with this
    /// record. The bounds may be loose.
    fn bounds(&self, weight: f32, record: &Record) -> (f32, f32);
}

/// Scores postings by inner product.
#[derive(Clone, Copy)]
pub(super) struct Products;

impl Scores for Products {
    fn weight(&self, weight: f32) -> f32 {
        weight
    }

    #[inline(always)]
    fn value(code: u32) -> f32 {
        f32::from_bits(code)
    }

    #[inline(always)]
    fn part(&self, weight: f32, _: u32, value: f32) -> f32 {
        weight * value
    }

    #[inline(always)]
    fn parts(&self, weight: f32, _: &[u32], codes: &[u32], parts: &mut [f32]) {
        for (part, &code) in parts.iter_mut().zip(codes) {
            *part = weight * Self::value(code);
        }
    }

    #[inline(always)]
    fn bounds(&self, weight: f32, record: &Record) -> (f32, f32) {
        let a = weight * f32::from_bits(record[0]);
        let b = weight * f32::from_bits(record[1]);
        (a.max(b), a.min(b))
    }
}

/// Scores postings by BM25. `L` is the type in which the lengths of the rows are stored.
#[derive(Clone, Copy)]
pub(super) struct Frequencies<'a, L> {
    pub(super) bm25: Bm25,
    pub(super) lengths: &'a [L],
}

/// An integer type in which row lengths are stored.
pub(super) trait Length: Copy {
    fn number(self) -> u32;
}

impl Length for u8 {
    #[inline(always)]
    fn number(self) -> u32 {
        self.into()
    }
}

impl Length for u16 {
    #[inline(always)]
    fn number(self) -> u32 {
        self.into()
    }
}

impl Length for u32 {
    #[inline(always)]
    fn number(self) -> u32 {
        self
    }
}

/// A frequency or length, which is at most 2^24, as f32. Signed numbers are converted by a single instruction.
#[inline(always)]
fn to_f32(number: u32) -> f32 {
    number.cast_signed() as f32
}

impl<L: Length> Frequencies<'_, L> {
    #[inline(always)]
    fn length(&self, row: u32) -> u32 {
        // A row can only be missing if a page of the file was lost after it was opened.
        self.lengths
            .get(row as usize)
            .map_or(0, |length| length.number())
    }
}

impl<L: Length> Scores for Frequencies<'_, L> {
    fn weight(&self, weight: f32) -> f32 {
        self.bm25.weight(weight)
    }

    #[inline(always)]
    fn value(code: u32) -> f32 {
        // Frequencies are stored less 1.
        to_f32(code) + 1.0
    }

    #[inline(always)]
    fn part(&self, weight: f32, row: u32, value: f32) -> f32 {
        Bm25::part(
            weight,
            1.0 / value,
            self.bm25.norm(to_f32(self.length(row))),
        )
    }

    #[inline(always)]
    fn parts(&self, weight: f32, rows: &[u32], codes: &[u32], parts: &mut [f32]) {
        // Gather the lengths first, because they come from all over memory and the rest is plain
        // arithmetic.
        for (part, row) in parts.iter_mut().zip(rows) {
            *part = f32::from_bits(self.length(*row));
        }
        let bm25 = self.bm25;
        with_wide_vectors(
            #[inline(always)]
            || {
                for (part, &code) in parts.iter_mut().zip(codes) {
                    let norm = bm25.norm(to_f32(part.to_bits()));
                    *part = Bm25::part(weight, 1.0 / Self::value(code), norm);
                }
            },
        );
    }

    #[inline(always)]
    fn bounds(&self, weight: f32, record: &Record) -> (f32, f32) {
        let parts = record.map(|word| {
            let (inverse, length) = bounds::pair(word);
            Bm25::part(weight, inverse, self.bm25.norm(length))
        });
        let largest = parts[0].max(parts[1]).max(parts[2].max(parts[3]));
        // A contribution never exceeds the weight in absolute value.
        (largest.max(weight.min(0.0)), weight.min(0.0))
    }
}
