//! The text index of a segment: for each term the rows that have it, and where.
//!
//! [`TextIndexBuilder`] writes a file, and [`TextIndex`] answers text queries from its bytes, which
//! may be memory-mapped. Answers are exact: those of [`TextQuery::matches`]. The bytes are described in
//! `docs/formats/text-index.md`.
//!
//! | module   | what it contains                                        |
//! |----------|---------------------------------------------------------|
//! | `build`  | the writer                                              |
//! | `format` | numbers, ascending lists and the header                 |
//! | `check`  | what is verified when a file is opened                  |
//! | `terms`  | the dictionary                                          |
//! | `rows`   | the rows of a term, and its positions in them           |
//!
//! [`TextQuery::matches`]: crate::matching::TextQuery::matches

mod build;
mod check;
mod format;
mod rows;
mod terms;

use bytes::Bytes;
use roaring::RoaringBitmap;

pub use self::{build::TextIndexBuilder, format::DamagedTextIndex};
use self::{
    format::Layout,
    rows::{Cursor, Rows},
};
use crate::{
    matching::{Condition, Phrase, TextQuery, Word},
    stop::Stop,
};

/// Answers text queries over the rows of a segment.
#[derive(Clone, Debug)]
pub struct TextIndex {
    bytes: Bytes,
    layout: Layout,
}

impl TextIndex {
    /// Opens a file that [`TextIndexBuilder`] wrote. Reads all of it once.
    ///
    /// # Errors
    /// A checksum does not match, or an offset or count in the file is invalid.
    pub fn open(bytes: Bytes) -> Result<Self, DamagedTextIndex> {
        let layout = Layout::read(&bytes)?;
        let index = Self { bytes, layout };
        check::all(&index)?;
        Ok(index)
    }

    /// Rows of the segment, with and without a text.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a segment has rows")]
    pub fn len(&self) -> usize {
        self.layout.rows as usize
    }

    /// The rows whose text satisfies the query.
    #[must_use]
    pub fn rows(&self, query: &TextQuery) -> RoaringBitmap {
        let terms = query.terms.list().into_iter();
        let terms: Vec<Option<Rows<'_>>> = terms.map(|term| self.find(term)).collect();
        let mut rows = match &query.condition {
            Condition::AnyOf { words, minimum } => {
                self.with_at_least(&terms, words, *minimum, &query.stop)
            }
            Condition::Fuzzy(fuzzy) => self.rows_where("", |term| {
                let is_near = std::str::from_utf8(term).is_ok_and(|term| fuzzy.is_near(term));
                (!query.stop.is_set()).then_some(is_near)
            }),
            Condition::Phrase { phrase, slop } => with_phrase(&terms, phrase, *slop, &query.stop),
        };
        // Out-of-range rows can appear only if a mapped page was lost after the file was verified.
        rows.remove_range(self.layout.rows..);
        rows
    }

    /// Rows with at least `minimum` words.
    fn with_at_least(
        &self,
        terms: &[Option<Rows<'_>>],
        words: &[Word],
        minimum: usize,
        stop: &Stop,
    ) -> RoaringBitmap {
        let occurs = |word: &&Word| word.terms.iter().any(|&term| terms[term].is_some());
        let words: Vec<&Word> = words.iter().filter(occurs).collect();
        let all = words.iter().map(|word| word.times).sum::<usize>();
        if all < minimum {
            return RoaringBitmap::new();
        }
        let rows_of = |word: &&Word| {
            let lists = word.terms.iter().filter_map(|&term| terms[term]);
            let each = lists.map(|rows| rows.bitmap());
            each.reduce(|a, b| a | b).unwrap_or_default()
        };
        let each = words.iter().take_while(|_| !stop.is_set()).map(rows_of);
        if words.iter().all(|word| word.times >= minimum) {
            return each.reduce(|a, b| a | b).unwrap_or_default();
        }
        if all == minimum {
            return each.reduce(|a, b| a & b).unwrap_or_default();
        }
        let mut found = vec![0_usize; self.len()];
        for (rows, word) in each.zip(&words) {
            for row in rows {
                if let Some(found) = found.get_mut(row as usize) {
                    *found += word.times;
                }
            }
        }
        let rows = (0_u32..).zip(found);
        rows.filter(|&(_, found)| found >= minimum)
            .map(|(row, _)| row)
            .collect()
    }
}

/// Rows with the terms that a phrase needs, where their positions form it.
fn with_phrase(
    terms: &[Option<Rows<'_>>],
    phrase: &Phrase,
    slop: u32,
    stop: &Stop,
) -> RoaringBitmap {
    let mut matches = RoaringBitmap::new();
    let needs = phrase.needs();
    let cursors = terms.iter().map(|rows| rows.as_ref().map(Rows::cursor));
    let mut cursors: Vec<Option<Cursor<'_>>> = cursors.collect();
    let mut positions = vec![Vec::new(); terms.len()];
    let mut row = 0;
    // Advance each set of terms to the row or beyond. If none goes beyond, the row has a term of
    // every set.
    'rows: while !needs.is_empty() && !stop.is_set() {
        let mut agree = true;
        for terms in &needs {
            let each = terms
                .iter()
                .filter_map(|&term| cursors[term].as_mut()?.seek(row));
            let Some(found) = each.min() else {
                break 'rows;
            };
            agree &= found == row;
            row = found;
        }
        if !agree {
            continue;
        }
        for (cursor, positions) in cursors.iter_mut().zip(&mut positions) {
            positions.clear();
            if let Some(cursor) = cursor
                && cursor.seek(row) == Some(row)
            {
                cursor.positions(positions);
            }
        }
        if phrase.is_within(&positions, slop, stop) {
            matches.insert(row);
        }
        let Some(next) = row.checked_add(1) else {
            break;
        };
        row = next;
    }
    matches
}

#[cfg(test)]
mod tests;
