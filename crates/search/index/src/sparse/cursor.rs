//! A cursor over one posting list. It yields each row's *part*, the list's contribution to that
//! row's score, and upper bounds per block.

use super::{
    lists::{BLOCK, Form, List, RANGE},
    scores::Scores,
};

/// Reads a list from its first row to its last.
pub(super) struct Cursor<'a, S> {
    scores: S,
    weight: f32,
    list: List<'a>,
    /// Upper bound on this list's contribution to any score. Never negative, because rows that are
    /// not in the list get 0.
    pub(super) largest: f32,
    /// Lower bound on this list's contribution to any score. Never positive.
    pub(super) smallest: f32,
    /// The block that [`Self::seek`] found last. The tail of a packed list is the block after the full ones.
    block: usize,
    /// Upper bound on the current block's contribution to a score. NaN until it is needed.
    block_largest: f32,
    /// The block whose postings are currently decoded. `None` at first.
    read: Option<usize>,
    rows: Vec<u32>,
    codes: Vec<u32>,
    parts: Vec<f32>,
    has_codes: bool,
    has_parts: bool,
    /// Where [`Self::part_of`] found its last row among `rows`.
    at: usize,
}

/// Blocks that [`Cursor::largest_until`] looks at, at most.
const FEW_BLOCKS: usize = 17;

impl<'a, S: Scores> Cursor<'a, S> {
    /// Creates a cursor at the start of `list`. `weight` is the query's weight for the list's
    /// dimension.
    pub(super) fn new(scores: S, weight: f32, list: List<'a>) -> Self {
        let weight = scores.weight(weight);
        let mut cursor = Self {
            scores,
            weight,
            list,
            largest: 0.0,
            smallest: 0.0,
            block: 0,
            block_largest: f32::NAN,
            read: None,
            rows: Vec::new(),
            codes: Vec::new(),
            parts: Vec::new(),
            has_codes: false,
            has_parts: false,
            at: 0,
        };
        let (largest, smallest) = match &list.record {
            Some(record) => scores.bounds(weight, record),
            None => {
                cursor.read_parts();
                let parts = cursor.parts.iter().copied();
                (
                    parts.clone().fold(f32::NEG_INFINITY, f32::max),
                    parts.fold(f32::INFINITY, f32::min),
                )
            }
        };
        cursor.largest = largest.max(0.0);
        cursor.smallest = smallest.min(0.0);
        cursor
    }

    /// Moves to the block that would contain `row`. Returns `false` if the list has ended. `row`
    /// must not decrease between calls.
    #[inline]
    pub(super) fn seek(&mut self, row: u32) -> bool {
        let (block, blocks) = match &self.list.form {
            Form::Dense(dense) => (row as usize / RANGE, dense.ranges()),
            Form::Packed(packed) => {
                let lasts = packed.lasts;
                let blocks = lasts.len() + usize::from(packed.tail_len > 0);
                if lasts.get(self.block).is_none_or(|&last| last >= row) {
                    return self.block < blocks;
                }
                let after = self.block + 1;
                (after + first_from(&lasts[after..], row), blocks)
            }
        };
        if block != self.block {
            self.block = block;
            self.block_largest = f32::NAN;
        }
        block < blocks
    }

    /// Number of postings.
    pub(super) fn count(&self) -> usize {
        self.list.count
    }

    /// The last row that the current block can have.
    #[inline]
    pub(super) fn last_row(&self) -> u32 {
        self.last_row_of(self.block)
    }

    #[inline]
    fn last_row_of(&self, block: usize) -> u32 {
        match &self.list.form {
            Form::Dense(_) => ((block + 1) * RANGE - 1) as u32,
            Form::Packed(packed) => packed.lasts.get(block).copied().unwrap_or(u32::MAX),
        }
    }

    /// Returns an upper bound on the current block's contribution to a score.
    #[inline]
    pub(super) fn block_largest(&mut self) -> f32 {
        if self.block_largest.is_nan() {
            self.block_largest = self.largest_of(self.block);
        }
        self.block_largest
    }

    #[inline]
    fn largest_of(&self, block: usize) -> f32 {
        let record = match &self.list.form {
            Form::Dense(dense) if block < dense.ranges() => dense.record(block),
            Form::Packed(packed) if block < packed.lasts.len() => packed.record(block),
            _ => return self.largest,
        };
        self.scores.bounds(self.weight, record).0.max(0.0)
    }

    /// Returns an upper bound on the list's contribution for the rows `row..=last`. If they span
    /// many blocks, returns the bound of the whole list.
    #[inline]
    pub(super) fn largest_until(&mut self, row: u32, last: u32) -> f32 {
        if !self.seek(row) {
            return 0.0;
        }
        if self.last_row_of(self.block + FEW_BLOCKS - 1) < last {
            return self.largest;
        }
        let mut largest = self.block_largest();
        for block in self.block..self.block + FEW_BLOCKS {
            if block > self.block {
                largest = largest.max(self.largest_of(block));
            }
            if self.last_row_of(block) >= last {
                return largest;
            }
        }
        self.largest
    }

    /// Reads the rows of the current block.
    #[inline]
    fn read_rows(&mut self) {
        if self.read == Some(self.block) {
            return;
        }
        self.read = Some(self.block);
        self.at = 0;
        self.has_codes = false;
        self.has_parts = false;
        match &self.list.form {
            Form::Dense(dense) => {
                self.rows.resize(RANGE, 0);
                self.codes.resize(RANGE, 0);
                let count = dense.read(self.block, &mut self.rows, &mut self.codes);
                self.rows.truncate(count);
                self.codes.truncate(count);
                self.has_codes = true;
            }
            Form::Packed(packed) if self.block < packed.lasts.len() => {
                self.rows.resize(BLOCK, 0);
                packed.rows(self.block, &mut self.rows);
            }
            Form::Packed(packed) => {
                self.rows.clear();
                self.codes.clear();
                packed.tail(|row, code| {
                    self.rows.push(row);
                    self.codes.push(code);
                });
                self.has_codes = true;
            }
        }
    }

    #[inline]
    fn read_codes(&mut self) {
        self.read_rows();
        if let Form::Packed(packed) = &self.list.form
            && !self.has_codes
        {
            self.codes.resize(BLOCK, 0);
            packed.codes(self.block, &mut self.codes);
            self.has_codes = true;
        }
    }

    #[inline]
    fn read_parts(&mut self) {
        self.read_codes();
        if self.has_parts {
            return;
        }
        self.has_parts = true;
        self.parts.resize(self.rows.len(), 0.0);
        self.scores
            .parts(self.weight, &self.rows, &self.codes, &mut self.parts);
    }

    /// Returns a lower bound on the next posting at or after `row`, to which the caller can safely
    /// skip. `None` if the list has ended.
    pub(super) fn next(&mut self, row: u32) -> Option<u32> {
        if !self.seek(row) {
            return None;
        }
        match &self.list.form {
            Form::Dense(_) => Some(row),
            Form::Packed(packed) if self.block < packed.lasts.len() => {
                let before = self.block.checked_sub(1).map(|before| packed.lasts[before]);
                Some(before.map_or(row, |before| row.max(before.saturating_add(1))))
            }
            Form::Packed(_) => {
                self.read_rows();
                self.rows.get(first_from(&self.rows, row)).copied()
            }
        }
    }

    /// The postings of the current block from `row` on.
    #[inline]
    pub(super) fn postings(&mut self, row: u32) -> (&[u32], &[f32]) {
        self.read_parts();
        let from = first_from(&self.rows, row);
        (&self.rows[from..], &self.parts[from..])
    }

    /// Calls `each` with the postings from row `from` up to `to`, in pieces. Leaves out blocks that are not `needed`.
    #[inline]
    pub(super) fn window(
        &mut self,
        from: u32,
        to: u32,
        needed: impl Fn(f32) -> bool,
        mut each: impl FnMut(&[u32], &[f32]),
    ) {
        let mut row = from;
        while row < to && self.seek(row) {
            let last = self.last_row();
            if needed(self.block_largest()) {
                self.read_parts();
                let start = first_from(&self.rows, row);
                let end = if last < to {
                    self.rows.len()
                } else {
                    first_from(&self.rows, to)
                };
                each(&self.rows[start..end], &self.parts[start..end]);
            }
            let Some(next) = last.checked_add(1) else {
                return;
            };
            row = next;
        }
    }

    /// Returns the list's contribution to `row`'s score, or 0 if the row is absent. `None` if
    /// `needed` rejects the block's upper bound. `row` must not decrease between calls.
    #[inline]
    pub(super) fn part_of(&mut self, row: u32, needed: impl Fn(f32) -> bool) -> Option<f32> {
        if let Form::Dense(dense) = &self.list.form {
            // Reading the value takes no longer than working out a bound.
            let part = |code| self.scores.part(self.weight, row, S::value(code));
            return Some(dense.code_of(row).map_or(0.0, part));
        }
        if !self.seek(row) {
            return Some(0.0);
        }
        if self.read != Some(self.block) && !needed(self.block_largest()) {
            return None;
        }
        self.read_rows();
        self.at += first_from(&self.rows[self.at..], row);
        if self.rows.get(self.at) != Some(&row) {
            return Some(0.0);
        }
        self.read_codes();
        let value = S::value(self.codes[self.at]);
        Some(self.scores.part(self.weight, row, value))
    }

    /// Whether the list contains `row`. `row` must not decrease between calls.
    pub(super) fn has(&mut self, row: u32) -> bool {
        if let Form::Dense(dense) = &self.list.form {
            return dense.code_of(row).is_some();
        }
        self.seek(row) && {
            self.read_rows();
            self.at += first_from(&self.rows[self.at..], row);
            self.rows.get(self.at) == Some(&row)
        }
    }

    /// Returns the rows of the block that would contain `row`, and the row at which the next block
    /// begins. `None` after the last block.
    pub(super) fn rows_of_block(&mut self, row: u32) -> Option<(&[u32], Option<u32>)> {
        if !self.seek(row) {
            return None;
        }
        self.read_rows();
        Some((&self.rows, self.last_row().checked_add(1)))
    }
}

/// The position of the first element that is not below `row`, in ascending `rows`. Quick if it is near the start.
#[inline]
fn first_from(rows: &[u32], row: u32) -> usize {
    let mut step = 1;
    while rows.get(step - 1).is_some_and(|&at| at < row) {
        step *= 2;
    }
    // All before `step / 2` are below `row`, and the one at `step - 1` is not, or does not exist.
    let from = step / 2;
    let to = step.min(rows.len());
    from + rows[from..to].partition_point(|&at| at < row)
}
