//! Rules out most rows of a scan by their [1-bit codes](super::sign_codes).
//!
//! The rows with the best estimates are compared by their 8-bit codes. Any other is ruled out if its
//! estimate is some [`deviations`] beyond the last hit among those.

use std::slice::ChunksExact;

use super::{
    distances::CodeDistances,
    index::HnswIndex,
    pool::Pool,
    search::Search,
    sign_codes::{Query, SignCodes, Table},
    walk::{Candidate, NodeDistance, nearest_of},
};
use crate::{
    aligned::Aligned,
    allow::AllowedRows,
    calibration::RecallTarget,
    kernel::{
        greater,
        lookup::{BITS_MAX, ROWS},
        ones, with_wide_vectors,
    },
    search::{Cancel, Cancelled},
};

/// The largest error allowance for 1-bit estimates, in standard deviations. It loses a row at the
/// last hit's distance once in 30,000 times, and nearer rows far less often.
const DEVIATIONS_MAX: f32 = 4.0;
/// The allowance for the error of 8-bit codes, in their standard deviations.
const CODE_DEVIATIONS: f32 = 8.0;
/// Minimum dimension for 1-bit codes. Below it, their estimates rule out too few rows.
const DIM_MIN: usize = 256;
/// A scan derives one missing code for this many of its rows.
const SCANNED_PER_DERIVED: usize = 12;
/// This many rows are gathered and estimated in the time in which one is compared by its 8-bit codes.
const GATHERED_PER_CODE: usize = 5;
/// This many rows of stored blocks are estimated in the time of a gathered one.
const STORED_PER_GATHERED: usize = 3;
/// About how many rows are not ruled out, for each hit.
const KEPT_PER_HIT: usize = 12;
/// Preparing a query takes as long as comparing this many rows.
const PREPARATION_ROWS: usize = 100;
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

    /// Estimates the cost of a search for `k` hits among `passing` rows, given that a walk would
    /// cost `walk`. Both costs are in comparisons of 8-bit codes.
    #[must_use]
    pub fn search_cost(&self, walk: usize, passing: usize, k: usize) -> usize {
        let scan = self.scan_cost(passing, k);
        match self.signs.get().and_then(SignCodes::table) {
            _ if walk < scan => walk,
            Some(table) if table.has_blocks() || passing <= self.gathered_max() => scan,
            _ => passing,
        }
    }

    /// Estimates the cost of a scan as if its 1-bit codes already existed. Plans must assume that,
    /// because a scan derives those that are missing.
    pub(super) fn scan_cost(&self, passing: usize, k: usize) -> usize {
        if self.signs.get().is_some_and(SignCodes::lacks_memory) {
            passing
        } else {
            self.sign_scan_cost(passing, k)
        }
    }

    /// Estimates the cost of a scan, assuming that there is memory for 1-bit codes.
    fn sign_scan_cost(&self, passing: usize, k: usize) -> usize {
        if !self.can_have_sign_codes() {
            return passing;
        }
        let gathered = passing.min(self.gathered_max());
        let kept = k.min(passing) * KEPT_PER_HIT;
        passing.min(PREPARATION_ROWS + gathered / GATHERED_PER_CODE + kept)
    }

    /// The most passing rows that a scan gathers into blocks. With more, it is faster to estimate
    /// all rows.
    fn gathered_max(&self) -> usize {
        if self.has_all_rows() {
            self.len() / STORED_PER_GATHERED
        } else {
            // The filter's bits are segment rows, which do not line up with the stored blocks.
            self.len()
        }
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

/// The allowed data rows that may be hits, ascending. `None` if 1-bit codes save no time, or are not there yet.
pub(super) fn possible_hits(
    search: &Search<'_>,
    distance: &CodeDistances<'_>,
) -> Result<Option<Vec<u32>>, Cancelled> {
    let index = search.index;
    let count = search.allowed();
    let saves_time = 3 * index.sign_scan_cost(count, search.k) < 2 * count;
    let Some(codes) = index.codes().filter(|_| saves_time) else {
        return Ok(None);
    };
    let signs = index.signs.get_or_init(|| SignCodes::new(index, codes));
    let table = signs.derive(index, codes, count / SCANNED_PER_DERIVED, search.cancel)?;
    let query = table.and_then(|_| signs.query(distance, deviations(search.target)));
    let Some((table, query)) = table.zip(query) else {
        return Ok(None);
    };
    let scan = Scan {
        search,
        distance,
        query,
        best: Pool::new(2 * search.k + FIRST_EXTRA),
        blocks: Vec::new(),
    };
    let blocks = (count > index.gathered_max()).then(|| table.blocks(search.cancel));
    let rows = with_wide_vectors(
        #[inline(always)]
        || match blocks.flatten() {
            Some(blocks) => scan.of_stored(blocks),
            None => scan.of_gathered(table),
        },
    )?;
    let ruled_out = count.saturating_sub(rows.len());
    search.distances.update(|sum| sum + ruled_out as u64);
    Ok(Some(rows))
}

/// A scan in progress. A row's position counts the slots of all blocks before it.
struct Scan<'a> {
    search: &'a Search<'a>,
    distance: &'a CodeDistances<'a>,
    query: Query,
    /// The positions with the best estimates.
    best: Pool,
    /// For each block, which rows are allowed, and the least distance that each can have.
    blocks: Vec<(u32, [f32; ROWS])>,
}

/// Returns a mask of a block's first `count` rows. `count` is at least 1.
#[inline(always)]
fn first_rows(count: usize) -> u32 {
    u32::MAX >> ROWS.saturating_sub(count)
}

impl Scan<'_> {
    /// Estimates all rows.
    #[inline(always)]
    fn of_stored(mut self, blocks: ChunksExact<'_, u32>) -> Result<Vec<u32>, Cancelled> {
        let search = self.search;
        self.blocks.reserve(blocks.len());
        for (at, block) in blocks.enumerate() {
            let allowed = match search.allow {
                AllowedRows::All => u64::MAX,
                AllowedRows::Bits(bits) => bits.words().get(at / 2).copied().unwrap_or(0),
            };
            let present = first_rows(search.index.len() - at * ROWS);
            self.add(block, (allowed >> (at % 2 * ROWS)) as u32 & present)?;
        }
        self.finish(|position| position as u32)
    }

    /// Estimates only the allowed rows.
    #[inline(always)]
    fn of_gathered(mut self, table: &Table) -> Result<Vec<u32>, Cancelled> {
        let rows = self.search.allowed_rows();
        let mut block = Aligned::zeros(table.block_words());
        let mut ahead = rows.chunks(ROWS);
        self.blocks.reserve(ahead.len());
        table.prefetch(ahead.next().unwrap_or_default());
        for part in rows.chunks(ROWS) {
            // Prefetch in two halves, because a processor has a limited number of outstanding cache
            // misses.
            let next = ahead.next().unwrap_or_default();
            table.prefetch(&next[..next.len() / 2]);
            table.gather(part, &mut block);
            table.prefetch(&next[next.len() / 2..]);
            self.add(&block, first_rows(part.len()))?;
        }
        self.finish(|position| rows[position])
    }

    #[inline(always)]
    fn add(&mut self, block: &[u32], allowed: u32) -> Result<(), Cancelled> {
        self.search.cancel.check()?;
        let first = self.blocks.len() * ROWS;
        let farthest = self.best.farthest();
        self.blocks.push((allowed, [0.0; ROWS]));
        let mut estimates = [0.0; ROWS];
        let least = &mut self.blocks[first / ROWS].1;
        self.query.estimate(block, &mut estimates, least);
        for i in ones(allowed & greater(&[farthest; ROWS], &estimates)) {
            let distance = estimates[i];
            let node = (first + i) as u32;
            self.best.insert(Candidate { distance, node });
        }
        Ok(())
    }

    #[inline(always)]
    fn finish(mut self, row_at: impl Fn(usize) -> u32) -> Result<Vec<u32>, Cancelled> {
        let search = self.search;
        let nodes = self.search.index.nodes();
        let mut first = Vec::with_capacity(2 * search.k + FIRST_EXTRA);
        for position in self.best.nodes_from(0).map(|it| it.node as usize) {
            self.blocks[position / ROWS].1[position % ROWS] = f32::NEG_INFINITY;
            first.push(nodes[row_at(position) as usize]);
        }
        // Skip outliers, whose codes may make them seem much nearer than they are.
        first.retain(|node| !search.blind_spots.outliers().contains(node));
        let hits = nearest_of(&first, search.k, self.distance, search.cancel)?;
        let bound = hits.get(search.k - 1).map_or(f32::INFINITY, |last| {
            last.distance + CODE_DEVIATIONS * self.distance.deviation(last.distance)
        });
        let mut kept = Vec::with_capacity(KEPT_PER_HIT * search.k);
        for (at, (allowed, least)) in self.blocks.iter().enumerate() {
            for i in ones(allowed & !greater(least, &[bound; ROWS])) {
                kept.push(row_at(at * ROWS + i));
            }
        }
        Ok(kept)
    }
}

#[cfg(test)]
mod tests;
