//! Writes text indexes.

use ahash::HashMap;

use super::format::{
    BLOCK_TERMS, CHUNK_ROWS, HEADER, Layout, MARK, Mark, put_ascending, put_mark, put_number,
};
use crate::Analyzer;

/// Builds a text index from a segment's texts. It takes about as much memory as the file, plus an
/// overhead per term.
#[derive(Default)]
pub struct TextIndexBuilder {
    terms: HashMap<Box<str>, usize>,
    lists: Vec<Lists>,
    /// The tokens of one text: terms and positions.
    tokens: Vec<(usize, u32)>,
    next_row: u64,
}

/// A term's lists of rows and positions, while they are built.
#[derive(Default)]
struct Lists {
    count: u64,
    next_row: u64,
    rows: Vec<u8>,
    positions: Vec<u8>,
    /// The end of each chunk of rows. Stored only for terms with several chunks.
    chunks: Vec<Mark>,
}

impl TextIndexBuilder {
    /// An index without texts.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the text of a row. Do not call it for rows without a text.
    ///
    /// # Panics
    /// If `row` is not above that of the call before.
    pub fn add(&mut self, row: u32, analyzer: &Analyzer, text: &str) {
        self.add_terms(row, |each| analyzer.for_each_occurrence(text, each));
    }

    /// Adds a row whose terms and positions are those that `find` passes to its argument.
    ///
    /// # Panics
    /// As [`Self::add`].
    pub fn add_terms(&mut self, row: u32, find: impl FnOnce(&mut dyn FnMut(&str, u32))) {
        assert!(u64::from(row) >= self.next_row, "rows are added in order");
        self.next_row = u64::from(row) + 1;
        let Self {
            terms,
            lists,
            tokens,
            ..
        } = self;
        tokens.clear();
        find(&mut |term, position| {
            let term = match terms.get(term) {
                Some(&known) => known,
                None => {
                    terms.insert(term.into(), lists.len());
                    lists.push(Lists::default());
                    lists.len() - 1
                }
            };
            tokens.push((term, position));
        });
        tokens.sort_unstable();
        tokens.dedup();
        for occurrences in tokens.chunk_by(|a, b| a.0 == b.0) {
            let positions = occurrences.iter().map(|&(_, position)| position);
            lists[occurrences[0].0].add(row, positions);
        }
    }

    /// Returns the bytes of the index file, for a segment of `rows` rows.
    ///
    /// # Panics
    /// If the segment has fewer rows than were added, or more than 4 billion rows or terms.
    #[must_use]
    pub fn finish(self, rows: usize) -> Vec<u8> {
        assert!(rows as u64 >= self.next_row, "all rows are in the segment");
        let rows = u32::try_from(rows).expect("a segment has fewer rows");
        let term_count = u32::try_from(self.lists.len()).expect("a segment has fewer terms");
        let mut sorted: Vec<(Box<str>, usize)> = self.terms.into_iter().collect();
        sorted.sort_unstable();
        let mut lists = self.lists;
        let [mut terms, mut row_lists, mut positions, mut blocks] = <[Vec<u8>; 4]>::default();
        let mut previous: &str = "";
        for (i, (term, list)) in sorted.iter().enumerate() {
            if i % BLOCK_TERMS == 0 {
                let starts = [terms.len(), row_lists.len(), positions.len()];
                put_mark(&mut blocks, starts.map(|start| start as u64));
                previous = "";
            }
            let list = std::mem::take(&mut lists[*list]);
            let shared = shared(previous, term);
            put_number(&mut terms, shared as u64);
            put_number(&mut terms, (term.len() - shared) as u64);
            terms.extend(&term.as_bytes()[shared..]);
            put_number(&mut terms, list.count);
            list.write(&mut terms, &mut row_lists, &mut positions);
            previous = term;
        }
        let lens = [terms.len(), row_lists.len(), positions.len()];
        let len = HEADER + lens.iter().sum::<usize>() + blocks.len();
        let mut file = Layout::header(rows, term_count, lens, len);
        file.reserve_exact(len - file.len());
        for part in [terms, row_lists, positions, blocks] {
            file.extend(part);
        }
        Layout::seal(&mut file);
        file
    }
}

/// The length of two terms' common prefix, in bytes.
fn shared(a: &str, b: &str) -> usize {
    a.bytes().zip(b.bytes()).take_while(|(a, b)| a == b).count()
}

impl Lists {
    fn add(&mut self, row: u32, positions: impl Iterator<Item = u32>) {
        if self.count > 0 && self.count.is_multiple_of(CHUNK_ROWS as u64) {
            self.end_chunk();
        }
        self.count += 1;
        self.next_row = put_ascending(&mut self.rows, self.next_row, row);
        let mut list = Vec::new();
        let mut next = 0;
        for position in positions {
            next = put_ascending(&mut list, next, position);
        }
        put_number(&mut self.positions, list.len() as u64);
        self.positions.extend(list);
    }

    fn end_chunk(&mut self) {
        let ends = [self.rows.len(), self.positions.len()].map(|end| end as u64);
        self.chunks.push([self.next_row, ends[0], ends[1]]);
    }

    /// Appends the lists, and their lengths to the entry of the term.
    fn write(mut self, entry: &mut Vec<u8>, rows: &mut Vec<u8>, positions: &mut Vec<u8>) {
        if !self.chunks.is_empty() {
            self.end_chunk();
        }
        put_number(entry, (self.chunks.len() * MARK + self.rows.len()) as u64);
        put_number(entry, self.positions.len() as u64);
        for chunk in self.chunks {
            put_mark(rows, chunk);
        }
        rows.extend(self.rows);
        positions.extend(self.positions);
    }
}
