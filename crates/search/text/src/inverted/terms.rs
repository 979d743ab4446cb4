//! The dictionary: the terms in order, in blocks that share prefixes.

use roaring::RoaringBitmap;

use super::{
    TextIndex,
    format::{BLOCK_TERMS, Mark, mark, take_bytes, take_number},
    rows::Rows,
};

/// A term's entry in the dictionary.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry<'a> {
    /// Bytes that the term has in common with the one before it in the block.
    pub(super) shared: u64,
    /// The rest of the term.
    pub(super) rest: &'a [u8],
    /// Number of rows that have the term.
    pub(super) rows: u64,
    /// The byte lengths of the term's row list and position list.
    pub(super) lens: [u64; 2],
}

impl<'a> Entry<'a> {
    pub(super) fn take(terms: &mut &'a [u8]) -> Option<Self> {
        Some(Self {
            shared: take_number(terms)?,
            rest: take_bytes(terms)?,
            rows: take_number(terms)?,
            lens: [take_number(terms)?, take_number(terms)?],
        })
    }

    /// Turns `term` from the previous entry's term into this entry's term.
    pub(super) fn apply(&self, term: &mut Vec<u8>) -> Option<()> {
        let shared = usize::try_from(self.shared).ok()?;
        if shared > term.len() {
            return None;
        }
        term.truncate(shared);
        term.extend_from_slice(self.rest);
        Some(())
    }
}

impl TextIndex {
    /// The rows that have a term.
    pub(super) fn find(&self, term: &str) -> Option<Rows<'_>> {
        let after = self.blocks_up_to(term.as_bytes());
        let [terms_at, lists_at, positions_at] = self.block(after.checked_sub(1)?)?;
        let mut terms = self.terms().get(usize::try_from(terms_at).ok()?..)?;
        let mut starts = [lists_at, positions_at];
        let mut current = Vec::new();
        for _ in 0..BLOCK_TERMS {
            let entry = Entry::take(&mut terms)?;
            entry.apply(&mut current)?;
            if current == term.as_bytes() {
                return self.rows_at(starts, &entry);
            }
            if &current[..] > term.as_bytes() {
                return None;
            }
            for (start, len) in starts.iter_mut().zip(entry.lens) {
                *start = start.checked_add(len)?;
            }
        }
        None
    }

    /// The rows that have this term.
    #[must_use]
    pub fn rows_with(&self, term: &str) -> RoaringBitmap {
        let mut rows = self.find(term).map(|it| it.bitmap()).unwrap_or_default();
        rows.remove_range(self.layout.rows..);
        rows
    }

    /// Returns the rows that have a term for which `is_wanted` returns `Some(true)`. Terms are
    /// visited in order from `from`, until `is_wanted` returns `None`.
    pub fn rows_where(
        &self,
        from: &str,
        mut is_wanted: impl FnMut(&[u8]) -> Option<bool>,
    ) -> RoaringBitmap {
        let mut rows = RoaringBitmap::new();
        let mut walk = || -> Option<()> {
            let first = self.blocks_up_to(from.as_bytes()).saturating_sub(1);
            let [terms_at, lists_at, positions_at] = self.block(first)?;
            let mut terms = self.terms().get(usize::try_from(terms_at).ok()?..)?;
            let mut starts = [lists_at, positions_at];
            let mut term = Vec::new();
            loop {
                let entry = Entry::take(&mut terms)?;
                entry.apply(&mut term)?;
                if &term[..] >= from.as_bytes() && is_wanted(&term)? {
                    rows.extend(self.rows_at(starts, &entry)?.iter());
                }
                for (start, len) in starts.iter_mut().zip(entry.lens) {
                    *start = start.checked_add(len)?;
                }
            }
        };
        walk();
        rows.remove_range(self.layout.rows..);
        rows
    }

    /// How many blocks start with this term or an earlier one.
    fn blocks_up_to(&self, term: &[u8]) -> usize {
        let mut low = 0;
        let mut high = self.layout.term_count.div_ceil(BLOCK_TERMS);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.first_term(middle) {
                Some(first) if first <= term => low = middle + 1,
                _ => high = middle,
            }
        }
        low
    }

    fn first_term(&self, block: usize) -> Option<&[u8]> {
        let [terms_at, ..] = self.block(block)?;
        let mut terms = self.terms().get(usize::try_from(terms_at).ok()?..)?;
        Some(Entry::take(&mut terms)?.rest)
    }

    pub(super) fn terms(&self) -> &[u8] {
        &self.bytes[self.layout.terms.clone()]
    }

    /// Where a block starts: among the terms, the lists of rows, and the positions.
    pub(super) fn block(&self, block: usize) -> Option<Mark> {
        mark(&self.bytes[self.layout.blocks.clone()], block)
    }

    /// The lists of an entry, which start at these offsets.
    pub(super) fn rows_at(&self, starts: [u64; 2], entry: &Entry<'_>) -> Option<Rows<'_>> {
        let parts = [&self.layout.lists, &self.layout.positions];
        let list = |i: usize| {
            let start = usize::try_from(starts[i]).ok()?;
            let end = start.checked_add(usize::try_from(entry.lens[i]).ok()?)?;
            self.bytes[parts[i].clone()].get(start..end)
        };
        Rows::new(entry.rows, list(0)?, list(1)?)
    }
}
