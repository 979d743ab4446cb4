//! The constants of the BM25 formula.
//!
//! The score of a text is the sum, over the terms of the query, of
//!
//! ```text
//! weight · tf · (k1 + 1) / (tf + k1 · (1 - b + b · length / average length))
//! ```
//! `tf` is how often the term occurs in the text, and the length of a text is its number of terms.

/// The constants of the BM25 formula.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Bm25Params {
    /// Term frequency saturation: how much repeated occurrences of a term add. With 0, nothing.
    pub k1: f32,
    /// Length normalization: how much less a long text counts, from 0 (not at all) to 1.
    pub b: f32,
}

/// `k1` and `b` are range-checked ([`Bm25Params::check`]), so they are never NaN.
impl Eq for Bm25Params {}

impl Default for Bm25Params {
    fn default() -> Self {
        Self { k1: 1.2, b: 0.75 }
    }
}

impl Bm25Params {
    /// The largest `k1`.
    pub const K1_MAX: f32 = 3.0;

    /// Checks the ranges.
    ///
    /// # Errors
    /// What is wrong, with the name of the parameter.
    pub fn check(self) -> Result<(), String> {
        let Self { k1, b } = self;
        for (name, value, max) in [("bm25_k1", k1, Self::K1_MAX), ("bm25_b", b, 1.0)] {
            if !(0.0..=max).contains(&value) {
                return Err(format!(
                    "Out of range in json: param '{name}' ({value:?}) should be in range [0.000000, {max:.6}]"
                ));
            }
        }
        Ok(())
    }
}
