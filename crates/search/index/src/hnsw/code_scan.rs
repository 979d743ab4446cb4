//! Scans of a column that has a graph. Its 8-bit codes come between the [1-bit codes](crate::sign_scan)
//! and the vectors, so that few vectors are read.

use std::ops::RangeInclusive;

use super::{
    distances::CodeDistances,
    rescore::Rescore,
    search::{Answer, Search},
    walk::{Candidate, NodeDistance, scan},
};
use crate::{
    allow::AllowedRows,
    search::{Cancelled, Neighbor, SearchMethod},
    selection::Selection,
    sign_scan::{Comparer, ScannedColumn, SignEncoder, Wanted, deviations, survivors},
};

/// The allowance for the error of 8-bit codes, in their standard deviations.
const CODE_DEVIATIONS: f32 = 8.0;

/// How far off 8-bit codes may be at this distance, unless they are clipped.
fn margin_at(distance: f32, by_codes: &CodeDistances<'_>) -> f32 {
    CODE_DEVIATIONS * by_codes.deviation(distance)
}

impl Search<'_> {
    /// Scans for the nearest rows. The range has no lower bound.
    pub(super) fn scan_codes(
        &self,
        by_codes: &CodeDistances<'_>,
        exact: &dyn Fn(usize) -> f32,
    ) -> Answer {
        let compared = self.possible_hits(by_codes)?;
        let keep = self.plan.k + self.spare();
        let mut nearest = Selection::new(keep, compared.len());
        for &Candidate { distance, node } in &compared {
            nearest.offer(Neighbor {
                row: node,
                distance,
            });
        }
        let candidate = |Neighbor { row, distance }| Candidate {
            distance,
            node: row,
        };
        let nearest = Vec::from_iter(nearest.into_sorted().into_iter().map(candidate));
        let mut rescore = Rescore::new(self, exact, by_codes)?;
        if !rescore.add(&nearest)? && compared.len() > keep {
            rescore.add_all(&compared)?;
        }
        Ok((rescore.into_hits(), self.code_scan()))
    }

    /// Scans a range that begins at the distance `start`. Codes also rule out the rows that are too near.
    ///
    /// Far from the query, many rows are at the ends of the range, and an iterator never returns those
    /// that a page has lost. So clipped 8-bit codes rule out no row.
    pub(super) fn scan_codes_from(
        &self,
        start: f32,
        by_codes: &CodeDistances<'_>,
        exact: &dyn Fn(usize) -> f32,
    ) -> Answer {
        let mut others = self.possible_hits(by_codes)?;
        let band = start - margin_at(start, by_codes)..=self.end_of_hits(&others, by_codes);
        let mut clipped = Vec::new();
        let mut in_band = Vec::new();
        others.retain(|&candidate| {
            if self.blind_spots.is_clipped(candidate.node) {
                clipped.push(candidate);
            } else if band.contains(&candidate.distance) {
                in_band.push(candidate);
            } else {
                return true;
            }
            false
        });
        in_band.sort_unstable();
        let mut rescore = Rescore::new(self, exact, by_codes)?;
        rescore.add(&in_band)?;
        rescore.add_clipped(&clipped)?;
        // The comparisons may have shown larger errors than the band allows for.
        let too_near = ..start - rescore.margin();
        others.retain(|it| !too_near.contains(&it.distance));
        rescore.add_all(&others)?;
        Ok((rescore.into_hits(), self.code_scan()))
    }

    /// Which codes a scan of this search begins with.
    fn code_scan(&self) -> SearchMethod {
        match self.plan.first.shape.scan().method {
            SearchMethod::SignScan => SearchMethod::SignScan,
            _ => SearchMethod::CodeScan,
        }
    }

    /// The distance beyond which no row is a hit, judged by the rows that have been compared by their codes.
    fn end_of_hits(&self, compared: &[Candidate], by_codes: &CodeDistances<'_>) -> f32 {
        let comparer = ByCodes::new(self, by_codes);
        let mut ends = Selection::new(self.plan.k, compared.len());
        for &Candidate { distance, node } in compared {
            if distance <= ends.cutoff() {
                let row = self.index.order()[node as usize];
                let distance = comparer.at_most(Neighbor { row, distance });
                ends.offer(Neighbor { row, distance });
            }
        }
        ends.last_distance().unwrap_or(f32::INFINITY)
    }

    /// The allowed nodes that 1-bit codes do not rule out, with their distances by 8-bit codes.
    fn possible_hits(&self, by_codes: &CodeDistances<'_>) -> Result<Vec<Candidate>, Cancelled> {
        let index = self.index;
        let allowed = self.allowed_data_rows();
        let comparer = ByCodes::new(self, by_codes);
        if self.code_scan() == SearchMethod::CodeScan {
            return comparer.compare(&allowed.positions());
        }
        let column = ScannedColumn {
            data: *self.data,
            codes: Some(&index.signs),
            allow: AllowedRows::Bits(&allowed),
            first: 0,
        };
        let metric = index.metric();
        let encoder = || SignEncoder::of_column(self.data, metric);
        let encoder = index.signs.encoder(metric, encoder);
        let start = self.range_start();
        // In a range far from the query, all hits are about as far as the last one, and as easily lost.
        let target = self.plan.target.filter(|_| start.is_none());
        let wanted = Wanted {
            k: self.plan.k,
            start,
            bound: f32::INFINITY,
            deviations: deviations(target.map(|it| it.recall)),
        };
        let before = self.distances.get();
        let rows = survivors(
            &[column],
            encoder,
            self.query,
            wanted,
            &comparer,
            self.cancel,
        )?;
        // Each row counts once, whichever of its codes were read.
        self.distances.set(before + allowed.count() as u64);
        let node_of = index.nodes();
        let candidate = |(Neighbor { row, distance }, _)| Candidate {
            distance,
            node: node_of[row as usize],
        };
        Ok(rows.into_iter().map(candidate).collect())
    }
}

/// Compares data rows by their 8-bit codes.
struct ByCodes<'a> {
    search: &'a Search<'a>,
    by_codes: &'a CodeDistances<'a>,
    /// The data rows of the outliers, ascending.
    outliers: Vec<u32>,
    /// The distances at which codes can't tell whether a row is too near for the search's range.
    start: RangeInclusive<f32>,
}

impl<'a> ByCodes<'a> {
    fn new(search: &'a Search<'a>, by_codes: &'a CodeDistances<'a>) -> Self {
        let order = search.index.order();
        let outliers = search.blind_spots.outliers().iter();
        let mut outliers = Vec::from_iter(outliers.map(|node| order[*node as usize]));
        outliers.sort_unstable();
        let around = |it: f32| it - margin_at(it, by_codes)..=it + margin_at(it, by_codes);
        let no_start = f32::NEG_INFINITY..=f32::NEG_INFINITY;
        Self {
            search,
            by_codes,
            outliers,
            start: search.range_start().map_or(no_start, around),
        }
    }

    /// The nodes of these data rows with their distances. If they are all rows, they come in the
    /// order of the nodes, which is faster to read.
    fn compare(&self, rows: &[u32]) -> Result<Vec<Candidate>, Cancelled> {
        let index = self.search.index;
        let nodes = if rows.len() == index.len() {
            Vec::from_iter(0..rows.len() as u32)
        } else {
            let node_of = index.nodes();
            Vec::from_iter(rows.iter().map(|row| node_of[*row as usize]))
        };
        let mut compared = Vec::new();
        scan(&nodes, self.by_codes, self.search.cancel, &mut compared)?;
        Ok(compared)
    }
}

impl Comparer for ByCodes<'_> {
    const SCANNED_PER_DERIVED: usize = 12;

    fn distances(&self, rows: &[u32]) -> Result<Vec<f32>, Cancelled> {
        let index = self.search.index;
        let compared = self.compare(rows)?;
        Ok(if rows.len() == index.len() {
            let nodes = index.nodes().iter();
            nodes.map(|it| compared[*it as usize].distance).collect()
        } else {
            compared.iter().map(|it| it.distance).collect()
        })
    }

    fn at_least(&self, Neighbor { row, distance }: Neighbor) -> Option<f32> {
        let search = self.search;
        // A clipped code may be off by any amount.
        if search
            .blind_spots
            .is_clipped(search.index.nodes()[row as usize])
        {
            return Some(f32::NEG_INFINITY);
        }
        let is_too_near = distance < *self.start.start();
        (!is_too_near).then(|| distance - margin_at(distance, self.by_codes))
    }

    fn at_most(&self, Neighbor { row, distance }: Neighbor) -> f32 {
        // The codes of an outlier may make it seem much nearer than it is.
        if distance > *self.start.end() && self.outliers.binary_search(&row).is_err() {
            distance + margin_at(distance, self.by_codes)
        } else {
            f32::INFINITY
        }
    }
}

#[cfg(test)]
mod tests;
