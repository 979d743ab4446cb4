//! Compares rows until the least distances of all others are beyond the `k`-th rank.

use std::sync::Arc;

use super::{
    ScannedColumn, column_of,
    encoder::{Query, SignEncoder},
    estimated::Estimated,
};
use crate::{
    kernel::{gather::Chunk, lookup::ROWS},
    search::{Cancel, Cancelled, Neighbor},
    selection::Selection,
    vectors::QueryVector,
};

/// A round compares at most this many times the rows of all earlier rounds, so that the nearer of many
/// survivors can rule out the others.
const ROUND_GROWTH: usize = 6;
/// Comparing scattered rows takes this many times as long as reading them in order.
const SCATTERED_COST: usize = 3;
/// A column with fewer allowed rows is compared without its codes.
const ESTIMATED_MIN: usize = 8;

/// Gives better distances than 1-bit codes do.
pub(crate) trait Comparer {
    /// A scan derives one missing code for this many rows that it must compare.
    const SCANNED_PER_DERIVED: usize;

    /// The distances of these rows, which ascend.
    fn distances(&self, rows: &[u32]) -> Result<Vec<f32>, Cancelled>;

    /// The least real distance of a compared row. `None` if the row is certainly not a hit.
    fn at_least(&self, row: Neighbor) -> Option<f32>;

    /// The largest real distance of a compared row, which is not below `row.distance`. Infinite if
    /// the row may not be a hit, however near it is.
    fn at_most(&self, row: Neighbor) -> f32;
}

/// What a scan looks for.
#[derive(Clone, Copy)]
pub(crate) struct Wanted {
    /// The number of hits, at least 1.
    pub(crate) k: usize,
    /// The lower bound of the range of distances.
    pub(crate) start: Option<f32>,
    /// No rank beyond this is wanted.
    pub(crate) bound: f32,
    /// The allowance for the error of estimates.
    pub(crate) deviations: f32,
}

/// The allowed rows that neither their codes nor the comparer rule out, ascending. Each has the comparer's
/// distance, and its least distance. The result does not depend on which codes are stored.
pub(crate) fn survivors<C: Comparer>(
    columns: &[ScannedColumn<'_>],
    encoder: &Arc<SignEncoder>,
    query: &QueryVector,
    wanted: Wanted,
    comparer: &C,
    cancel: &Cancel,
) -> Result<Vec<(Neighbor, f32)>, Cancelled> {
    let count = |column: &ScannedColumn<'_>| column.allow.count(column.data.len());
    let passing = columns.iter().map(count).sum();
    let Some(query) = &encoder.query(query, wanted.deviations) else {
        let rows = compare_all(columns, comparer)?.into_iter();
        return Ok(rows.map(|row| (row, f32::NEG_INFINITY)).collect());
    };
    let mut estimated = Estimated::new(query, wanted, passing);
    let mut without_codes = Vec::new();
    for column in columns {
        let table = match (column.codes, count(column)) {
            (None, _) | (_, ..ESTIMATED_MIN) => None,
            (Some(codes), rows) => {
                let codes = codes.by(encoder);
                codes.derive(&column.data, rows / C::SCANNED_PER_DERIVED, cancel)?
            }
        };
        match table {
            Some(table) => estimated.add(column, table, cancel)?,
            None => without_codes.push(*column),
        }
    }
    let mut ranking = Ranking {
        wanted,
        comparer,
        compared: Vec::new(),
        ranks: Selection::new(wanted.k, passing),
    };
    let mut first = estimated.take_best();
    if let Some(start) = wanted.start {
        first.extend(estimated.take_up_to(start));
    }
    if wanted.start.is_some() && first.len() * SCATTERED_COST > passing {
        without_codes = columns.to_vec();
    } else {
        ranking.compare(first)?;
        let open = estimated.take_up_to(ranking.end());
        ranking.compare_in_rounds(open)?;
    }
    let others = compare_all(&without_codes, comparer)?;
    ranking.rank_nearest(others, query, cancel, |row, code| {
        let column = column_of(columns, row);
        let row = (row - column.first) as usize;
        match column.codes.and_then(|it| it.table(encoder.metric())) {
            Some(table) => code.copy_from_slice(table.code(row)),
            None => encoder.encode(&column.data, row, code),
        }
    })?;
    let end = ranking.end();
    let mut kept = ranking.compared;
    kept.retain(|&(row, least)| least <= end && comparer.at_least(row).is_some_and(|it| it <= end));
    kept.sort_unstable_by_key(|(row, _)| row.row);
    Ok(kept)
}

/// All allowed rows of these columns, with their distances.
fn compare_all(
    columns: &[ScannedColumn<'_>],
    comparer: &impl Comparer,
) -> Result<Vec<Neighbor>, Cancelled> {
    let mut rows = Vec::new();
    for column in columns {
        let own = column.allow.to_vec(column.data.len());
        rows.extend(own.iter().map(|row| column.first + row));
    }
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    let distances = comparer.distances(&rows)?;
    let neighbor = |(row, distance)| Neighbor { row, distance };
    Ok(rows.into_iter().zip(distances).map(neighbor).collect())
}

/// The rows whose ranks are known.
struct Ranking<'a, C> {
    wanted: Wanted,
    comparer: &'a C,
    /// Each row with the comparer's distance, and its least distance.
    compared: Vec<(Neighbor, f32)>,
    /// The `k` lowest ranks.
    ranks: Selection,
}

impl<C: Comparer> Ranking<'_, C> {
    /// A row whose least distance is beyond this is ruled out.
    fn end(&mut self) -> f32 {
        let last = self.ranks.last_distance();
        last.map_or(self.wanted.bound, |it| it.min(self.wanted.bound))
    }

    fn add(&mut self, row: Neighbor, least: f32) {
        self.compared.push((row, least));
        if row.distance <= self.ranks.cutoff() {
            let distance = self.comparer.at_most(row).max(least);
            self.ranks.offer(Neighbor { distance, ..row });
        }
    }

    /// Compares rows, which come with their least distances.
    fn compare(&mut self, mut rows: Vec<Neighbor>) -> Result<(), Cancelled> {
        if rows.is_empty() {
            return Ok(());
        }
        rows.sort_unstable_by_key(|it| it.row);
        let numbers = Vec::from_iter(rows.iter().map(|it| it.row));
        let distances = self.comparer.distances(&numbers)?;
        self.compared.reserve(rows.len());
        for (least, distance) in rows.into_iter().zip(distances) {
            self.add(Neighbor { distance, ..least }, least.distance);
        }
        Ok(())
    }

    /// Like [`Self::compare`], but leaves out the rows that nearer ones rule out.
    fn compare_in_rounds(&mut self, mut open: Vec<Neighbor>) -> Result<(), Cancelled> {
        loop {
            let done = self.compared.len().max(Estimated::first_count(self.wanted));
            let size = ROUND_GROWTH * done;
            if open.len() <= size {
                return self.compare(open);
            }
            open.select_nth_unstable(size);
            self.compare(open.drain(..size).collect())?;
            let end = self.end();
            open.retain(|it| it.distance <= end);
        }
    }

    /// Ranks the possible hits among `rows`, which were compared without their codes.
    /// `write_code` gets a row and the place for its code.
    fn rank_nearest(
        &mut self,
        mut rows: Vec<Neighbor>,
        query: &Query,
        cancel: &Cancel,
        write_code: impl Fn(u32, &mut [Chunk]),
    ) -> Result<(), Cancelled> {
        let comparer = self.comparer;
        let mut nearest = Selection::new(self.wanted.k, rows.len());
        for &row in &rows {
            if row.distance <= nearest.cutoff() {
                let distance = comparer.at_most(row);
                nearest.offer(Neighbor { distance, ..row });
            }
        }
        // This is where the hits end, unless a code errs. Then the end moves out, and more rows count.
        let mut reach = nearest.last_distance().unwrap_or(f32::INFINITY);
        loop {
            reach = reach.min(self.end());
            let is_near =
                |row: &mut Neighbor| comparer.at_least(*row).is_some_and(|it| it <= reach);
            let near = Vec::from_iter(rows.extract_if(.., is_near));
            for block in near.chunks(ROWS) {
                cancel.check()?;
                let numbers = Vec::from_iter(block.iter().map(|it| it.row));
                let least = query.least_distances(&numbers, &write_code);
                for (&row, least) in block.iter().zip(least) {
                    // `max` replaces NaN.
                    self.add(row, least.max(f32::NEG_INFINITY));
                }
            }
            if self.end() <= reach {
                return Ok(());
            }
            reach = f32::INFINITY;
        }
    }
}
