//! Rules out most rows of a scan by their [1-bit codes](super::sign_codes).
//!
//! The rows with the best estimates are compared by their 8-bit codes. Any other is ruled out if its
//! estimate is some [`deviations`] beyond the last hit among those.

use super::{
    distances::CodeDistances,
    index::HnswIndex,
    search::Search,
    selection::Selection,
    sign_blocks::StoredBlocks,
    sign_codes::{Query, SignCodes, Table},
    walk::{Candidate, scan},
};
use crate::{
    aligned::Aligned,
    allow::BitSet,
    calibration::RecallTarget,
    kernel::{
        greater,
        lookup::{BITS_MAX, ROWS},
        ones, prefetch, with_wide_vectors,
    },
    search::{Cancel, Cancelled},
};

/// The largest error allowance for 1-bit estimates, in standard deviations. It loses a row at the
/// last hit's distance once in 30,000 times, and nearer rows far less often.
const DEVIATIONS_MAX: f32 = 4.0;
/// Minimum dimension for 1-bit codes. Below it, their estimates rule out too few rows.
const DIM_MIN: usize = 64;
/// A scan derives one missing code for this many of its rows.
const SCANNED_PER_DERIVED: usize = 12;
/// Comparing the 8-bit codes of scattered rows takes this many times as long as reading them in order.
const SCATTERED_COST: usize = 3;
/// About how many rows are not ruled out, for each hit.
const KEPT_PER_HIT: usize = 12;
/// A scan first compares the `2 * k + FIRST_EXTRA` rows with the best estimates.
const FIRST_EXTRA: usize = 12;

impl HnswIndex {
    /// Whether [`Self::derive_sign_codes`] has work to do, and has not been refused the memory for it.
    #[must_use]
    pub fn needs_sign_codes(&self) -> bool {
        let are_missing = |signs: &SignCodes| signs.table().is_none() && !signs.lacks_memory();
        self.can_have_sign_codes() && self.signs.get().is_none_or(are_missing)
    }

    /// Derives the 1-bit codes that speed up scans, if there is spare memory and no scan is doing so.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    pub fn derive_sign_codes(&self, cancel: &Cancel) -> Result<(), Cancelled> {
        if let Some(codes) = self.codes().filter(|_| self.can_have_sign_codes()) {
            let signs = self.signs.get_or_init(|| SignCodes::new(self, codes));
            signs.derive(self, codes, self.len(), cancel)?;
        }
        Ok(())
    }

    fn can_have_sign_codes(&self) -> bool {
        self.is_quantized() && !self.is_empty() && (DIM_MIN..=BITS_MAX).contains(&self.dim())
    }
}

/// Returns by how many standard deviations an estimate must exceed the last hit to rule out its
/// row. A row at the last hit's distance is then lost at most half as often as the target allows.
fn deviations(target: Option<RecallTarget>) -> f32 {
    // Approximates the normal quantile for half the miss rate. From a recall of 0.9 on, it errs on
    // the high side.
    let quantile = |missed: f32| (-2.0 * missed.min(0.1).ln()).sqrt() - 0.35;
    target.map_or(DEVIATIONS_MAX, |it| {
        quantile(1.0 - it.recall).min(DEVIATIONS_MAX)
    })
}

/// The allowed nodes that may be hits, with their distances by 8-bit codes. `None` if 1-bit codes
/// save no time, or are not there yet.
pub(super) fn possible_hits(
    search: &Search<'_>,
    distance: &CodeDistances<'_>,
) -> Result<Option<Vec<Candidate>>, Cancelled> {
    let index = search.index;
    let count = search.allowed();
    let saves_time = search.shape(0).scan().method == crate::SearchMethod::SignScan;
    let Some(codes) = index.codes().filter(|_| saves_time) else {
        return Ok(None);
    };
    let signs = index.signs.get_or_init(|| SignCodes::new(index, codes));
    let table = signs.derive(index, codes, count / SCANNED_PER_DERIVED, search.cancel)?;
    // In a range far from the query, all hits are about as far as the last one, and as easily lost.
    let target = search.target.filter(|_| search.range_start().is_none());
    let query = table.and_then(|_| signs.query(distance, deviations(target)));
    let Some((table, query)) = table.zip(query) else {
        return Ok(None);
    };
    let allowed = &*search.allowed_data_rows();
    let stored = table.blocks.for_scan(table, allowed, search.cancel);
    let rows = match &stored {
        Some(stored) => &stored.rows,
        None => &allowed.positions(),
    };
    let mut scan = Scan {
        search,
        distance,
        query,
        rows,
        allowed,
        best: Selection::new(2 * search.k + FIRST_EXTRA, count),
        least: Vec::with_capacity(rows.len().div_ceil(ROWS)),
    };
    let possible = with_wide_vectors(
        #[inline(always)]
        || {
            match &stored {
                Some(stored) => scan.add_stored(table, stored)?,
                None => scan.add_gathered(table)?,
            }
            scan.finish()
        },
    )?;
    let ruled_out = possible
        .as_ref()
        .map_or(0, |it| count.saturating_sub(it.len()));
    search.distances.update(|sum| sum + ruled_out as u64);
    Ok(possible)
}

/// A scan in progress.
struct Scan<'a> {
    search: &'a Search<'a>,
    distance: &'a CodeDistances<'a>,
    query: Query,
    /// The data row at each position of the blocks. Stored blocks may have rows that are not allowed.
    rows: &'a [u32],
    allowed: &'a BitSet,
    /// The positions of the allowed rows with the best estimates, except those that may be nearer
    /// than the range.
    best: Selection,
    /// For each block so far, the least distance that each of its rows can have.
    least: Vec<[f32; ROWS]>,
}

impl Scan<'_> {
    #[inline(always)]
    fn add_stored(&mut self, table: &Table, stored: &StoredBlocks) -> Result<(), Cancelled> {
        for block in stored.codes.words.chunks_exact(table.block_words()) {
            self.add(block)?;
        }
        Ok(())
    }

    #[inline(always)]
    fn add_gathered(&mut self, table: &Table) -> Result<(), Cancelled> {
        let mut block = Aligned::zeros(table.block_words());
        let mut ahead = self.rows.chunks(ROWS);
        table.prefetch(ahead.next().unwrap_or_default());
        for part in self.rows.chunks(ROWS) {
            // Prefetch in two halves, because a processor has a limited number of outstanding cache
            // misses.
            let next = ahead.next().unwrap_or_default();
            table.prefetch(&next[..next.len() / 2]);
            table.gather(part, &mut block);
            table.prefetch(&next[next.len() / 2..]);
            self.add(&block)?;
        }
        Ok(())
    }

    /// Estimates the rows of the next block.
    #[inline(always)]
    fn add(&mut self, block: &[u32]) -> Result<(), Cancelled> {
        self.search.cancel.check()?;
        let first = self.least.len() * ROWS;
        prefetch(&self.rows[first..self.rows.len().min(first + ROWS)]);
        let cutoff = self.best.cutoff();
        let mut estimates = [0.0; ROWS];
        let mut least = [0.0; ROWS];
        self.query.estimate(block, &mut estimates, &mut least);
        self.least.push(least);
        let mut promising = greater(&[cutoff; ROWS], &estimates);
        if let Some(start) = self.search.range_start() {
            promising &= greater(&least, &[start; ROWS]);
        }
        for i in ones(promising) {
            if self.allowed_row(first + i).is_some() {
                let distance = estimates[i];
                let node = (first + i) as u32;
                self.best.offer(Candidate { distance, node });
            }
        }
        Ok(())
    }

    /// The data row at a position, unless it is not allowed or only pads the last block.
    #[inline(always)]
    fn allowed_row(&self, position: usize) -> Option<u32> {
        let row = *self.rows.get(position)?;
        self.allowed.get(row as usize).then_some(row)
    }

    /// Compares the allowed rows that their estimates do not rule out. `None` if the range begins so
    /// far from the query that comparing all rows is faster.
    #[inline(always)]
    fn finish(mut self) -> Result<Option<Vec<Candidate>>, Cancelled> {
        let search = self.search;
        let node_of = search.index.nodes();
        let mut nodes = Vec::with_capacity(self.rows.len().min(KEPT_PER_HIT * search.k));
        let mut compared = Vec::with_capacity(nodes.capacity());
        // For each block, a bit for each of its rows that has been chosen for a comparison.
        let mut chosen = vec![0_u32; self.least.len()];
        for position in self.best.nearest().map(|it| it.node as usize) {
            chosen[position / ROWS] |= 1 << (position % ROWS);
            nodes.push(node_of[self.rows[position] as usize]);
        }
        if let Some(start) = search.range_start() {
            self.choose_up_to(start, &mut chosen, &mut nodes);
            if nodes.len() * SCATTERED_COST > self.allowed.count() {
                return Ok(None);
            }
        }
        scan(&nodes, self.distance, search.cancel, &mut compared)?;

        nodes.clear();
        let end = search.end_of_hits(&compared, self.distance);
        self.choose_up_to(end, &mut chosen, &mut nodes);
        scan(&nodes, self.distance, search.cancel, &mut compared)?;
        Ok(Some(compared))
    }

    /// Adds the allowed rows that may be within `distance` to `nodes`, unless they have been chosen before.
    #[inline(always)]
    fn choose_up_to(&self, distance: f32, chosen: &mut [u32], nodes: &mut Vec<u32>) {
        let node_of = self.search.index.nodes();
        for (at, (least, chosen)) in self.least.iter().zip(chosen).enumerate() {
            let near = !greater(least, &[distance; ROWS]);
            for i in ones(near & !*chosen) {
                let row = self.allowed_row(at * ROWS + i);
                nodes.extend(row.map(|row| node_of[row as usize]));
            }
            *chosen |= near;
        }
    }
}

#[cfg(test)]
mod tests;
