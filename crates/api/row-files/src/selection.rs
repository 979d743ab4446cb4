//! Which rows of a file are read, so that several readers can share it.

use std::ops::Range;

/// The rows per stripe for a file whose row count is unknown.
const TEXT_STRIPE_ROWS: u64 = 1_024;

/// Rows are divided into stripes, which the readers take in turn. No piece crosses two stripes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Selection {
    /// The first row to read.
    pub from: u64,
    /// The number of rows per stripe. 0 chooses a size that suits the file.
    pub stripe_rows: u64,
    /// The number of this reader, from 0.
    pub reader: u64,
    /// The number of readers.
    pub readers: u64,
}

impl Selection {
    /// All rows from this one on.
    #[must_use]
    pub fn starting_at(from: u64) -> Self {
        Self {
            from,
            stripe_rows: u64::MAX,
            reader: 0,
            readers: 1,
        }
    }

    /// Chooses the stripe size for a file with `rows` rows, unless it is set already.
    pub(crate) fn for_file(mut self, rows: Option<u64>) -> Self {
        if self.stripe_rows == 0 {
            self.stripe_rows = match (self.readers, rows) {
                (..=1, _) => u64::MAX,
                (readers, Some(rows)) => rows.div_ceil(readers),
                (_, None) => TEXT_STRIPE_ROWS,
            };
        }
        self
    }

    /// The range from the first selected row at or after `row` to the end of its stripe.
    #[must_use]
    pub fn next_rows(&self, row: u64) -> Range<u64> {
        let row = row.max(self.from);
        let size = self.stripe_rows.max(1);
        let readers = self.readers.max(1);
        let stripe = row / size;
        let own = stripe + (self.reader + readers - stripe % readers) % readers;
        let start = own.saturating_mul(size);
        start.max(row)..start.saturating_add(size)
    }
}
