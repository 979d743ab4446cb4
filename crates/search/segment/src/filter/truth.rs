//! Three-valued results: true, false or unknown per row, stored in two bit sets.

use arrow_array::{Array, PrimitiveArray, types::ArrowPrimitiveType};
use arrow_buffer::BooleanBuffer;
use holdfast_index::{BitSet, Cancel};

/// The result of a condition: true, false or unknown for each row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Truth {
    rows: usize,
    yes: Vec<u64>,
    no: Vec<u64>,
}

impl Truth {
    pub(crate) fn with_capacity(rows: usize) -> Self {
        let words = rows.div_ceil(64);
        Self {
            rows: 0,
            yes: Vec::with_capacity(words),
            no: Vec::with_capacity(words),
        }
    }

    pub(crate) fn unknown(rows: usize) -> Self {
        let words = rows.div_ceil(64);
        Self {
            rows,
            yes: vec![0; words],
            no: vec![0; words],
        }
    }

    pub(crate) fn constant(rows: usize, value: bool) -> Self {
        let mut truth = Self::unknown(rows);
        *(if value { &mut truth.yes } else { &mut truth.no }) = full(rows);
        truth
    }

    /// Evaluates `condition` for each row in `selected`, until the work is cancelled. `None` means unknown.
    pub(super) fn of_selected(
        rows: usize,
        selected: &[u64],
        cancel: &Cancel,
        mut condition: impl FnMut(usize) -> Option<bool>,
    ) -> Self {
        let mut truth = Self::unknown(rows);
        for (i, word) in selected.iter().enumerate() {
            let mut rest = *word;
            while rest != 0 && !cancel.is_cancelled() {
                let bit = rest.trailing_zeros();
                rest &= rest - 1;
                match condition(i * 64 + bit as usize) {
                    Some(true) => truth.yes[i] |= 1 << bit,
                    Some(false) => truth.no[i] |= 1 << bit,
                    None => {}
                }
            }
        }
        truth
    }

    /// Evaluates `condition` for every row. The result is unknown where `column` is null.
    pub(super) fn of_column(column: &dyn Array, condition: impl FnMut(usize) -> bool) -> Self {
        let yes = words(&BooleanBuffer::collect_bool(column.len(), condition));
        Self::where_valid(column, yes)
    }

    /// Like [`Self::of_column`], but vectorised for a numeric column.
    pub(super) fn of_numbers<T: ArrowPrimitiveType>(
        column: &PrimitiveArray<T>,
        condition: impl Fn(T::Native) -> bool,
    ) -> Self {
        let yes = BitSet::from_values(column.values(), condition);
        Self::where_valid(column, yes.into_words())
    }

    fn where_valid(column: &dyn Array, mut yes: Vec<u64>) -> Self {
        let rows = column.len();
        let valid = column
            .nulls()
            .map_or_else(|| full(rows), |nulls| words(nulls.inner()));
        let mut no = valid;
        for (yes, no) in yes.iter_mut().zip(&mut no) {
            *yes &= *no;
            *no &= !*yes;
        }
        Self { rows, yes, no }
    }

    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows
    }

    /// Whether there is no row.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// The result for a row. `None` means unknown.
    ///
    /// # Panics
    /// If `row` is not below [`Self::len`].
    #[must_use]
    pub fn get(&self, row: usize) -> Option<bool> {
        assert!(row < self.rows, "row {row} of {}", self.rows);
        let bit = |words: &[u64]| words[row / 64] >> (row % 64) & 1 == 1;
        (bit(&self.yes) || bit(&self.no)).then(|| bit(&self.yes))
    }

    /// The rows for which the condition is true, as little-endian words.
    #[must_use]
    pub fn yes(&self) -> &[u64] {
        &self.yes
    }

    /// The rows for which the condition is false, as little-endian words.
    #[must_use]
    pub fn no(&self) -> &[u64] {
        &self.no
    }

    /// The rows for which the condition has this result.
    pub(super) fn into_rows_with(self, result: bool) -> BitSet {
        BitSet::from_words(if result { self.yes } else { self.no }, self.rows)
    }

    /// Sets the results of the 64 rows of one word.
    pub(super) fn set_word(&mut self, at: usize, yes: u64, no: u64) {
        self.yes[at] = yes;
        self.no[at] = no;
    }

    pub(crate) fn into_yes(self) -> Vec<u64> {
        self.yes
    }

    pub(super) fn and(&mut self, other: &Self) {
        for (a, b) in self.yes.iter_mut().zip(&other.yes) {
            *a &= b;
        }
        for (a, b) in self.no.iter_mut().zip(&other.no) {
            *a |= b;
        }
    }

    pub(super) fn or(&mut self, other: &Self) {
        for (a, b) in self.yes.iter_mut().zip(&other.yes) {
            *a |= b;
        }
        for (a, b) in self.no.iter_mut().zip(&other.no) {
            *a &= b;
        }
    }

    /// Takes the results of the rows in `selected`, which are unknown so far, from `other`.
    pub(super) fn set_from(&mut self, other: &Self, selected: &[u64]) {
        for (i, selected) in selected.iter().enumerate() {
            self.yes[i] |= other.yes[i] & selected;
            self.no[i] |= other.no[i] & selected;
        }
    }

    pub(super) fn not(self) -> Self {
        Self {
            rows: self.rows,
            yes: self.no,
            no: self.yes,
        }
    }

    /// Appends the rows of `other`. The current number of rows must be a multiple of 64.
    pub(crate) fn append(&mut self, other: &Self) {
        debug_assert!(
            self.rows.is_multiple_of(64),
            "slices consist of whole words"
        );
        self.rows += other.rows;
        self.yes.extend_from_slice(&other.yes);
        self.no.extend_from_slice(&other.no);
    }
}

/// `rows` set bits. The other bits of the last word are clear.
pub(crate) fn full(rows: usize) -> Vec<u64> {
    let mut words = vec![u64::MAX; rows.div_ceil(64)];
    if !rows.is_multiple_of(64)
        && let Some(last) = words.last_mut()
    {
        *last = (1 << (rows % 64)) - 1;
    }
    words
}

/// Clears the bits that are set in `decided`. Returns whether any bit is left.
pub(super) fn exclude(selected: &mut [u64], decided: &[u64]) -> bool {
    let mut any = 0;
    for (selected, decided) in selected.iter_mut().zip(decided) {
        *selected &= !decided;
        any |= *selected;
    }
    any != 0
}

/// The bits of an Arrow buffer as little-endian words.
pub(crate) fn words(bits: &BooleanBuffer) -> Vec<u64> {
    bits.bit_chunks()
        .iter_padded()
        .take(bits.len().div_ceil(64))
        .collect()
}

/// Number of set bits.
pub(crate) fn count(words: &[u64]) -> usize {
    words.iter().map(|w| w.count_ones() as usize).sum()
}
