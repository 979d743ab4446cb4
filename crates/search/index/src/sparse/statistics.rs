//! Computes BM25 statistics from posting lists, excluding rows that were deleted since the index
//! was built.

use super::{
    cursor::Cursor,
    flat::TermStatistics,
    lists::{BlockLists, List},
    scores::Products,
};
use crate::{
    allow::AllowedRows,
    search::{Cancel, Cancelled},
};

/// Dead rows are looked up one by one if a list has over this many postings per dead row.
const LOOK_UP: usize = 16;
/// Rows between two checks of the cancel flag.
const PER_POLL: usize = 1 << 14;

impl BlockLists {
    /// Counts as [`super::flat_term_statistics`] does. Takes time only for rows that are not allowed.
    pub(super) fn term_statistics(
        &self,
        terms: &[u32],
        allow: AllowedRows<'_>,
        cancel: &Cancel,
    ) -> Result<TermStatistics, Cancelled> {
        let dead = self.dead_rows(allow, cancel)?;
        let mut length = self.total_length;
        for &row in &dead {
            length -= u64::from(self.lengths.get(row as usize));
        }
        let mut rows_with = Vec::with_capacity(terms.len());
        for &term in terms {
            cancel.check()?;
            rows_with.push(match self.list(term) {
                None => 0,
                Some(list) => (list.count - dead_in(list, &dead)) as u64,
            });
        }
        Ok(TermStatistics {
            rows: (self.len - dead.len()) as u64,
            total_length: length as f64,
            rows_with,
        })
    }

    /// The data rows that are not allowed, ascending.
    fn dead_rows(&self, allow: AllowedRows<'_>, cancel: &Cancel) -> Result<Vec<u32>, Cancelled> {
        let mut dead = Vec::new();
        let AllowedRows::Bits(bits) = allow else {
            return Ok(dead);
        };
        match &self.rows {
            Some(rows) => {
                for (row, &segment_row) in rows.get().iter().enumerate() {
                    if row % PER_POLL == 0 {
                        cancel.check()?;
                    }
                    if !bits.get(segment_row as usize) {
                        dead.push(row as u32);
                    }
                }
            }
            None => {
                for first in (0..self.len).step_by(64) {
                    let rows = (self.len - first).min(64);
                    let all = u64::MAX >> (64 - rows);
                    let mut rest = all & !bits.words().get(first / 64).copied().unwrap_or(0);
                    while rest != 0 {
                        dead.push(first as u32 + rest.trailing_zeros());
                        rest &= rest - 1;
                    }
                }
            }
        }
        Ok(dead)
    }
}

/// How many of the ascending rows `dead` are in a list.
fn dead_in(list: List<'_>, dead: &[u32]) -> usize {
    // Only whether a row has the term matters here, so any scores do.
    let count = list.count;
    let mut cursor = Cursor::new(Products, 1.0, list);
    if dead.len() < count / LOOK_UP {
        return dead.iter().filter(|&&row| cursor.has(row)).count();
    }
    let mut found = 0;
    let mut at = 0;
    let mut from = Some(0);
    while let Some((rows, next)) = from.and_then(|row| cursor.rows_of_block(row)) {
        for &row in rows {
            while dead.get(at).is_some_and(|&dead| dead < row) {
                at += 1;
            }
            found += usize::from(dead.get(at) == Some(&row));
        }
        from = next;
    }
    found
}
