//! Validates a text index when it is opened, including every offset that a search will follow.

use super::{
    TextIndex,
    format::{Ascending, BLOCK_TERMS, CHUNK_ROWS, DamagedTextIndex, damaged, mark, take_bytes},
    rows::Rows,
    terms::Entry,
};

/// Verifies all terms and their lists.
pub(super) fn all(index: &TextIndex) -> Result<(), DamagedTextIndex> {
    let layout = &index.layout;
    let mut terms = index.terms();
    let mut starts = [0; 2];
    let mut previous = Vec::new();
    let mut term = Vec::new();
    for i in 0..layout.term_count {
        let terms_at = index.terms().len() - terms.len();
        let wrong = |problem: &str| damaged(layout.terms.start + terms_at, problem);
        if i % BLOCK_TERMS == 0 {
            let expected = [terms_at as u64, starts[0], starts[1]];
            if index.block(i / BLOCK_TERMS) != Some(expected) {
                let at = layout.blocks.start + i / BLOCK_TERMS * super::format::MARK;
                return Err(damaged(at, "a block starts elsewhere"));
            }
            term.clear();
        }
        let entry = Entry::take(&mut terms).ok_or_else(|| wrong("a term is cut off"))?;
        let complete = entry.apply(&mut term);
        complete.ok_or_else(|| wrong("a term shares more than its predecessor has"))?;
        if i > 0 && previous >= term {
            return Err(wrong("the terms are not in order"));
        }
        previous.clone_from(&term);
        let rows = index.rows_at(starts, &entry);
        let rows = rows.ok_or_else(|| wrong("the lists of a term are cut off"))?;
        if !is_valid(&rows, entry.rows, layout.rows) {
            return Err(wrong("the lists of a term are inconsistent"));
        }
        for (start, len) in starts.iter_mut().zip(entry.lens) {
            *start += len;
        }
    }
    let ends = [layout.lists.len() as u64, layout.positions.len() as u64];
    if !terms.is_empty() || starts != ends {
        return Err(damaged(layout.terms.end, "something follows the last term"));
    }
    Ok(())
}

/// Whether a term's lists have `count` rows below `segment_rows`, positions for each row, and
/// correct chunk boundaries.
fn is_valid(lists: &Rows<'_>, count: u64, segment_rows: u32) -> bool {
    let mut rows = lists.iter();
    let mut positions = lists.positions;
    let mut found = 0;
    while let Some(row) = rows.next() {
        found += 1;
        let in_row = take_bytes(&mut positions);
        if row >= segment_rows || !in_row.is_some_and(is_ascending) {
            return false;
        }
        let ends_chunk = found == count || found % CHUNK_ROWS as u64 == 0;
        if ends_chunk && !lists.chunks.is_empty() {
            let end = [
                rows.next,
                (lists.rows.len() - rows.bytes.len()) as u64,
                (lists.positions.len() - positions.len()) as u64,
            ];
            let chunk = (found - 1) / CHUNK_ROWS as u64;
            if mark(lists.chunks, chunk as usize) != Some(end) {
                return false;
            }
        }
    }
    found > 0 && found == count && rows.bytes.is_empty() && positions.is_empty()
}

/// Whether the bytes are a list of at least one number, without trailing bytes.
fn is_ascending(bytes: &[u8]) -> bool {
    let mut list = Ascending { bytes, next: 0 };
    let any = list.by_ref().count() > 0;
    any && list.bytes.is_empty()
}
