//! The rows that have a term, and its positions in them.

use roaring::RoaringBitmap;

use super::format::{Ascending, CHUNK_ROWS, MARK, mark, take_bytes};

/// A term's encoded lists of rows and positions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rows<'a> {
    /// The skip entries of a term with several chunks. For each chunk: the row after its last, and
    /// the end offsets of its rows and positions.
    pub(super) chunks: &'a [u8],
    pub(super) rows: &'a [u8],
    pub(super) positions: &'a [u8],
}

impl<'a> Rows<'a> {
    /// The lists of a term with `count` rows.
    pub(super) fn new(count: u64, list: &'a [u8], positions: &'a [u8]) -> Option<Self> {
        let chunks = match count.div_ceil(CHUNK_ROWS as u64) {
            0 | 1 => 0,
            many => usize::try_from(many).ok()?.checked_mul(MARK)?,
        };
        let (chunks, rows) = list.split_at_checked(chunks)?;
        Some(Self {
            chunks,
            rows,
            positions,
        })
    }

    pub(super) fn iter(&self) -> Ascending<'a> {
        Ascending {
            bytes: self.rows,
            next: 0,
        }
    }

    pub(super) fn bitmap(&self) -> RoaringBitmap {
        RoaringBitmap::from_sorted_iter(self.iter()).expect("the numbers ascend")
    }

    pub(super) fn cursor(&self) -> Cursor<'a> {
        let mut rows = self.iter();
        Cursor {
            lists: *self,
            chunk: 0,
            current: rows.next(),
            rows,
            positions: self.positions,
            behind: 0,
        }
    }
}

/// Goes forward through the rows of a term.
pub(super) struct Cursor<'a> {
    lists: Rows<'a>,
    /// The chunk that was jumped to last.
    chunk: usize,
    current: Option<u32>,
    /// The rows after the current one.
    rows: Ascending<'a>,
    positions: &'a [u8],
    /// Number of earlier rows whose entries in `positions` must be skipped to reach the current
    /// row's.
    behind: usize,
}

impl Cursor<'_> {
    /// Advances to the first row at or after `row`, and returns it. `None` at the end of the list.
    pub(super) fn seek(&mut self, row: u32) -> Option<u32> {
        let current = self.current?;
        if current < row {
            self.jump(current, row);
        }
        while self.current? < row {
            self.current = self.rows.next();
            self.behind += 1;
        }
        self.current
    }

    /// Skips the chunks that end before `row`.
    fn jump(&mut self, current: u32, row: u32) {
        let ends_before = |chunk: usize| {
            let end = mark(self.lists.chunks, chunk);
            end.filter(|[next_row, ..]| *next_row <= u64::from(row))
        };
        let mut jump = None;
        while let Some(end) = ends_before(self.chunk) {
            jump = Some(end);
            self.chunk += 1;
        }
        let ahead = jump.filter(|[next_row, ..]| *next_row > u64::from(current));
        let Some([next_row, rows_end, positions_end]) = ahead else {
            return;
        };
        let within = |end: u64, list: &[u8]| {
            usize::try_from(end).map_or(list.len(), |end| end.min(list.len()))
        };
        let rows_end = within(rows_end, self.lists.rows);
        let positions_end = within(positions_end, self.lists.positions);
        self.rows = Ascending {
            bytes: &self.lists.rows[rows_end..],
            next: next_row,
        };
        self.positions = &self.lists.positions[positions_end..];
        self.behind = 0;
        self.current = self.rows.next();
    }

    /// Replaces `positions` by those of the term in the current row.
    pub(super) fn positions(&mut self, positions: &mut Vec<u32>) {
        for _ in 0..std::mem::take(&mut self.behind) {
            take_bytes(&mut self.positions);
        }
        // Do not consume the current row's positions, because they may be requested again.
        let mut rest = self.positions;
        positions.clear();
        positions.extend(Ascending {
            bytes: take_bytes(&mut rest).unwrap_or_default(),
            next: 0,
        });
    }
}
