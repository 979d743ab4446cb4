//! Scans that compare the codes of all allowed rows, and the vectors of those that codes do not rule out.

use super::{
    distances::CodeDistances,
    rescore::Rescore,
    search::{Answer, Search},
    selection::Selection,
    sign_scan,
    walk::{Candidate, NodeDistance, scan},
};
use crate::search::Cancelled;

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
        let keep = self.k + self.spare();
        let nearest = Selection::of(&compared, keep).into_sorted();
        let mut rescore = Rescore::new(self, exact, by_codes)?;
        if !rescore.add(&nearest)? && compared.len() > keep {
            rescore.add_all(&compared)?;
        }
        Ok((rescore.into_hits(), self.shape(0).scan().method))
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
        Ok((rescore.into_hits(), self.shape(0).scan().method))
    }

    /// The distance beyond which no row is a hit, judged by the rows that have been compared by their codes.
    pub(super) fn end_of_hits(&self, compared: &[Candidate], by_codes: &CodeDistances<'_>) -> f32 {
        let start = self.range_start().map(|it| it + margin_at(it, by_codes));
        // Skip outliers, whose codes may make them seem much nearer than they are.
        let outliers = self.blind_spots.outliers();
        let mut nearest = Selection::new(self.k, compared.len());
        for &candidate in compared {
            if candidate.distance <= nearest.cutoff()
                && start.is_none_or(|start| candidate.distance > start)
                && !outliers.contains(&candidate.node)
            {
                nearest.offer(candidate);
            }
        }
        let last = nearest.last_distance().unwrap_or(f32::INFINITY);
        match last.min(self.bound) {
            f32::INFINITY => f32::INFINITY,
            last => last + margin_at(last, by_codes),
        }
    }

    /// The allowed nodes that 1-bit codes do not rule out, with their distances by 8-bit codes.
    fn possible_hits(&self, by_codes: &CodeDistances<'_>) -> Result<Vec<Candidate>, Cancelled> {
        if let Some(possible) = sign_scan::possible_hits(self, by_codes)? {
            return Ok(possible);
        }
        let mut nodes = self.allowed_rows();
        // If every row is scanned, no mapping to nodes is needed, and node order is faster to read.
        if nodes.len() < self.index.len() {
            let node_of = self.index.nodes();
            for row in &mut nodes {
                *row = node_of[*row as usize];
            }
        }
        let mut compared = Vec::new();
        scan(&nodes, by_codes, self.cancel, &mut compared)?;
        Ok(compared)
    }
}
