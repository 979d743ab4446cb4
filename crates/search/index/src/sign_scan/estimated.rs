//! The least distances of all allowed rows whose codes are stored.

use std::{borrow::Cow, sync::Arc};

use super::{ScannedColumn, blocks::StoredBlocks, codes::Table, encoder::Query, survivors::Wanted};
use crate::{
    aligned::Aligned,
    allow::{AllowedRows, BitSet},
    kernel::{greater, lookup::ROWS, ones, prefetch, with_wide_vectors},
    search::{Cancel, Cancelled, Neighbor},
    selection::Selection,
};

/// A scan first compares the `2 * k + FIRST_EXTRA` rows with the best estimates.
const FIRST_EXTRA: usize = 12;

/// The estimates of one query. A *position* is a slot in the blocks of all columns.
pub(super) struct Estimated<'a> {
    query: &'a Query,
    wanted: Wanted,
    parts: Vec<Part<'a>>,
    /// The positions of the allowed rows with the best estimates, except those that may be nearer
    /// than the range.
    best: Selection,
    /// For each block, the least distance of each of its rows.
    least: Vec<[f32; ROWS]>,
    /// For each block, a bit for each of its rows that has been taken.
    taken: Vec<u32>,
}

/// The blocks of one column.
struct Part<'a> {
    first_position: usize,
    /// The number of the column's first row.
    first_row: u32,
    allowed: Cow<'a, BitSet>,
    blocks: Blocks,
}

enum Blocks {
    /// They may have rows that are not allowed.
    Stored(Arc<StoredBlocks>),
    /// The allowed rows.
    Gathered(Vec<u32>),
}

impl Part<'_> {
    /// The column's row in each slot of the blocks.
    #[inline(always)]
    fn rows(&self) -> &[u32] {
        match &self.blocks {
            Blocks::Stored(stored) => &stored.rows,
            Blocks::Gathered(rows) => rows,
        }
    }

    /// The number of the row at a position, unless it is not allowed or only pads the last block.
    #[inline(always)]
    fn allowed_row(&self, position: usize) -> Option<u32> {
        let row = *self.rows().get(position - self.first_position)?;
        self.allowed
            .get(row as usize)
            .then_some(self.first_row + row)
    }
}

impl<'a> Estimated<'a> {
    /// `passing` is the number of allowed rows in all columns.
    pub(super) fn new(query: &'a Query, wanted: Wanted, passing: usize) -> Self {
        Self {
            query,
            wanted,
            parts: Vec::new(),
            best: Selection::new(Self::first_count(wanted), passing),
            least: Vec::with_capacity(passing.div_ceil(ROWS)),
            taken: Vec::new(),
        }
    }

    /// The number of rows that [`Self::take_best`] returns at most.
    pub(super) fn first_count(wanted: Wanted) -> usize {
        2 * wanted.k + FIRST_EXTRA
    }

    /// Estimates the allowed rows of a column, whose codes are in `table`.
    pub(super) fn add(
        &mut self,
        column: &ScannedColumn<'a>,
        table: &Table,
        cancel: &Cancel,
    ) -> Result<(), Cancelled> {
        let rows = column.data.len();
        let allowed = match column.allow {
            AllowedRows::All => Cow::Owned(BitSet::full(rows)),
            AllowedRows::Bits(bits) if bits.len() == rows => Cow::Borrowed(bits),
            AllowedRows::Bits(bits) => Cow::Owned(BitSet::from_words(bits.words().to_vec(), rows)),
        };
        let part = Part {
            first_position: self.least.len() * ROWS,
            first_row: column.first,
            blocks: match table.blocks.for_scan(table, &allowed, cancel) {
                Some(stored) => Blocks::Stored(stored),
                None => Blocks::Gathered(allowed.positions()),
            },
            allowed,
        };
        with_wide_vectors(
            #[inline(always)]
            || match &part.blocks {
                Blocks::Stored(stored) => self.add_stored(&part, table, stored, cancel),
                Blocks::Gathered(_) => self.add_gathered(&part, table, cancel),
            },
        )?;
        self.taken.resize(self.least.len(), 0);
        self.parts.push(part);
        Ok(())
    }

    #[inline(always)]
    fn add_stored(
        &mut self,
        part: &Part<'_>,
        table: &Table,
        stored: &StoredBlocks,
        cancel: &Cancel,
    ) -> Result<(), Cancelled> {
        let blocks = stored.codes.words.chunks_exact(table.block_words());
        for (block, rows) in blocks.zip(stored.rows.chunks(ROWS)) {
            cancel.check()?;
            prefetch(rows);
            self.add_block(part, block);
        }
        Ok(())
    }

    #[inline(always)]
    fn add_gathered(
        &mut self,
        part: &Part<'_>,
        table: &Table,
        cancel: &Cancel,
    ) -> Result<(), Cancelled> {
        let mut block = Aligned::zeros(table.block_words());
        let mut ahead = part.rows().chunks(ROWS);
        table.prefetch(ahead.next().unwrap_or_default());
        for rows in part.rows().chunks(ROWS) {
            cancel.check()?;
            // Prefetch in two halves, because a processor has a limited number of outstanding cache
            // misses.
            let next = ahead.next().unwrap_or_default();
            table.prefetch(&next[..next.len() / 2]);
            table.gather(rows, &mut block);
            table.prefetch(&next[next.len() / 2..]);
            self.add_block(part, &block);
        }
        Ok(())
    }

    #[inline(always)]
    fn add_block(&mut self, part: &Part<'_>, block: &[u32]) {
        let first = self.least.len() * ROWS;
        let mut estimates = [0.0; ROWS];
        let mut least = [0.0; ROWS];
        self.query.estimate(block, &mut estimates, &mut least);
        self.least.push(least);
        let mut promising = greater(&[self.best.cutoff(); ROWS], &estimates);
        if promising == 0 {
            return;
        }
        promising &= !greater(&least, &[self.wanted.bound; ROWS]);
        if let Some(start) = self.wanted.start {
            promising &= greater(&least, &[start; ROWS]);
        }
        for i in ones(promising) {
            if part.allowed_row(first + i).is_some() {
                self.best.offer(Neighbor {
                    row: (first + i) as u32,
                    distance: estimates[i],
                });
            }
        }
    }

    /// The rows with the best estimates, each with its least distance. Must be called before
    /// [`Self::take_up_to`].
    pub(super) fn take_best(&mut self) -> Vec<Neighbor> {
        let mut rows = Vec::new();
        for position in self.best.nearest().map(|it| it.row as usize) {
            let (block, i) = (position / ROWS, position % ROWS);
            self.taken[block] |= 1 << i;
            let after = self
                .parts
                .partition_point(|part| part.first_position <= position);
            let row = self.parts[after - 1].allowed_row(position);
            let distance = self.least[block][i];
            rows.extend(row.map(|row| Neighbor { row, distance }));
        }
        rows
    }

    /// The rows that may be within `end` and have not been taken, each with its least distance.
    pub(super) fn take_up_to(&mut self, end: f32) -> Vec<Neighbor> {
        let mut rows = Vec::new();
        with_wide_vectors(
            #[inline(always)]
            || {
                for part in &self.parts {
                    let first = part.first_position / ROWS;
                    for block in first..first + part.rows().len().div_ceil(ROWS) {
                        let least = &self.least[block];
                        let near = !greater(least, &[end; ROWS]);
                        for i in ones(near & !self.taken[block]) {
                            let row = part.allowed_row(block * ROWS + i);
                            // `max` replaces NaN.
                            let distance = least[i].max(f32::NEG_INFINITY);
                            rows.extend(row.map(|row| Neighbor { row, distance }));
                        }
                        self.taken[block] |= near;
                    }
                }
            },
        );
        rows
    }
}
