//! Rescores candidates with their full vectors, until no remaining candidate can be a hit.
//!
//! The exact comparisons reveal the error of the codes. A node is ruled out if its distance by
//! codes exceeds the last hit's by more than twice that error. All other nodes are compared,
//! however many there are.
//!
//! If the caller wants estimates, the same nodes are chosen, but their distances by codes stand in
//! for the exact ones, and the error of codes is assumed.

use std::ops::Bound;

use super::{
    blind_spots::{BlindSpots, LINKS_KEPT},
    search::Search,
    visited::Visited,
    walk::{Candidate, NodeDistance},
};
use crate::{
    estimates::{Estimate, Estimates, ROWS_AHEAD},
    kernel::{ordered, prefetch, prefetch_ends, prefetch_line},
    search::{Cancelled, DistanceRange, Neighbor},
};

/// Minimum number of exact comparisons that show how far codes are off.
pub(super) const MARGIN_SAMPLE: usize = 8;
/// Lower limit of the assumed error of codes, in standard deviations. Near-duplicates all have the
/// same error, which may be small by chance.
const DEVIATIONS_MIN: f32 = 1.5;
/// Minimum number of nodes that codes can't distinguish from the last hit for a beam to count as
/// crowded.
const CROWD_MIN: usize = 7;
/// The assumed error of codes when no vector is compared, in standard deviations: about the largest
/// error among a dozen rows.
const DEVIATIONS_ASSUMED: f32 = 2.0;
/// Candidates are listed up to this many error margins beyond the last hit, in case the real error
/// is larger. For a clipped row it is often several times larger.
const MARGINS_LISTED: f32 = 8.0;

/// Rescores a search's candidates, and keeps the best hits so far.
pub(super) struct Rescore<'a> {
    search: &'a Search<'a>,
    exact: &'a dyn Fn(usize) -> f32,
    /// The distance function by which the candidates were ranked.
    distance: &'a dyn NodeDistance,
    blind_spots: &'a BlindSpots,
    /// The search's distance range without its upper bound, so that there is a last hit to measure
    /// from.
    within: DistanceRange,
    /// The best hits so far: at most `k`, nearest first. They arrive almost in order, so a sorted
    /// list is faster than a heap.
    hits: Vec<Neighbor>,
    /// The nodes that need no further examination.
    seen: Visited,
    /// Nodes whose near-duplicates have not been looked at.
    open: Vec<u32>,
    /// The largest difference between a distance by codes and the exact one.
    error: f32,
    /// Number of candidates that codes did not rule out.
    possible: usize,
    /// The rows for a caller that wants estimates.
    listed: Estimates,
}

impl<'a> Rescore<'a> {
    /// Starts rescoring with the outliers, which can't be ruled out by their codes.
    pub(super) fn new(
        search: &'a Search<'a>,
        exact: &'a dyn Fn(usize) -> f32,
        distance: &'a dyn NodeDistance,
    ) -> Result<Self, Cancelled> {
        let index = search.index;
        let mut rescore = Self {
            search,
            exact,
            distance,
            blind_spots: search.blind_spots,
            within: DistanceRange {
                from: search.within.from,
                to: Bound::Unbounded,
            },
            hits: Vec::with_capacity(search.plan.k.min(index.len()) + 1),
            seen: Visited::take(index.len()),
            open: Vec::new(),
            error: 0.0,
            possible: 0,
            listed: Estimates::default(),
        };
        for &node in rescore.blind_spots.outliers() {
            search.cancel.check()?;
            rescore.seen.insert(node);
            if search.allows(node) {
                rescore.compare(node);
            }
        }
        Ok(rescore)
    }

    /// Rescores the candidates of a walk or scan, which must be sorted nearest first. Returns
    /// whether codes ruled out any of them.
    pub(super) fn add(&mut self, nearest: &[Candidate]) -> Result<bool, Cancelled> {
        let search = self.search;
        if search.only_estimates {
            return self.add_estimates(nearest);
        }
        let row = |c: &Candidate| {
            let data_row = search.index.data_row(c.node);
            search.data.row_bytes(data_row as usize)
        };
        // The addresses of all rows are translated at the same time, which otherwise takes longer than
        // reading them.
        let certain = search.plan.k.max(MARGIN_SAMPLE);
        let read_ahead = |candidate: Option<&Candidate>| {
            if let Some((read_ahead, candidate)) = search.read_ahead.zip(candidate) {
                read_ahead(search.index.data_row(candidate.node));
            }
        };
        for c in nearest.iter().take(certain + ROWS_AHEAD) {
            read_ahead(Some(c));
            prefetch_ends(row(c));
            self.blind_spots.prefetch(c.node);
        }
        for ahead in nearest.iter().take(ROWS_AHEAD) {
            prefetch(row(ahead));
        }
        if let Some(last) = nearest.get(search.plan.k - 1).or(nearest.last()) {
            let deviation = self.distance.deviation(last.distance);
            self.error = self.error.max(DEVIATIONS_MIN * deviation);
        }
        for (i, &candidate) in nearest.iter().enumerate() {
            if i >= certain && candidate.distance > self.bound(1.0) {
                return Ok(true);
            }
            search.cancel.check()?;
            read_ahead(nearest.get(i + ROWS_AHEAD).filter(|_| i >= certain));
            if let Some(ahead) = nearest.get(i + ROWS_AHEAD) {
                prefetch(row(ahead));
            }
            // An outlier has been compared, but it takes a slot in the beam too.
            self.possible += usize::from(self.seen.contains(candidate.node));
            self.offer(candidate);
        }
        Ok(false)
    }

    /// Like [`Self::add`], without reading a vector.
    fn add_estimates(&mut self, nearest: &[Candidate]) -> Result<bool, Cancelled> {
        let search = self.search;
        search.cancel.check()?;
        if let Some(last) = nearest.get(search.plan.k - 1).or(nearest.last()) {
            self.error = DEVIATIONS_ASSUMED * self.distance.deviation(last.distance);
        }
        for candidate in nearest.iter().take(search.plan.k + MARGIN_SAMPLE) {
            if search.index.records().is_none() {
                prefetch_line(&search.index.order()[candidate.node as usize]);
            }
            self.blind_spots.prefetch(candidate.node);
        }
        self.listed
            .estimated
            .reserve(nearest.len().min(search.plan.k + MARGIN_SAMPLE));
        let mut ruled_out = false;
        for (i, &candidate) in nearest.iter().enumerate() {
            let is_outlier = self.seen.contains(candidate.node);
            if i < search.plan.k.max(MARGIN_SAMPLE) || candidate.distance <= self.bound(1.0) {
                self.possible += usize::from(is_outlier);
                self.offer(candidate);
                continue;
            }
            ruled_out = true;
            if candidate.distance > self.bound(MARGINS_LISTED) {
                break;
            }
            if !is_outlier {
                self.list(candidate);
            }
        }
        Ok(ruled_out)
    }

    /// Rescores the candidates that codes do not rule out. They may have any order, and must pass
    /// the filter.
    pub(super) fn add_all(&mut self, candidates: &[Candidate]) -> Result<(), Cancelled> {
        for &candidate in candidates {
            if candidate.distance <= self.bound(1.0) {
                self.search.cancel.check()?;
                self.offer(candidate);
            }
        }
        Ok(())
    }

    /// Compares allowed nodes whose codes can't rule them out, and say nothing about the error of other codes.
    pub(super) fn add_clipped(&mut self, clipped: &[Candidate]) -> Result<(), Cancelled> {
        let search = self.search;
        for part in clipped.chunks(2 * ROWS_AHEAD) {
            search.cancel.check()?;
            for candidate in part {
                let data_row = search.index.order()[candidate.node as usize];
                if let Some(read_ahead) = search.read_ahead {
                    read_ahead(data_row);
                }
                prefetch(search.data.row_bytes(data_row as usize));
            }
            for candidate in part {
                if self.seen.insert(candidate.node) {
                    self.compare(candidate.node);
                }
            }
        }
        Ok(())
    }

    /// Rescores the near-duplicates of the nodes so far and of the walk's detours, transitively,
    /// unless codes rule them out.
    pub(super) fn add_near_duplicates(&mut self) -> Result<(), Cancelled> {
        for node in self.search.detours.take() {
            self.look_at(node);
        }
        while let Some(from) = self.open.pop() {
            self.search.cancel.check()?;
            let near_duplicates = self.blind_spots.near_duplicates(from);
            // In a larger group, not all links to other members have been kept.
            let links = if near_duplicates.len() < LINKS_KEPT {
                &[]
            } else {
                self.search.index.base().of(from as usize)
            };
            for &node in near_duplicates.iter().chain(links) {
                self.look_at(node);
            }
        }
        Ok(())
    }

    /// Rescores a node if it may be a hit, and queues it if its near-duplicates may be hits.
    fn look_at(&mut self, node: u32) {
        if self.seen.contains(node) {
            return;
        }
        let distance = self.distance.distance(node);
        if distance <= self.bound(1.0) && self.search.allows(node) {
            return self.offer(Candidate { distance, node });
        }
        self.seen.insert(node);
        // This node is not a hit, but it may have the only link to one.
        if distance <= self.bound(2.0) {
            self.open.push(node);
        }
    }

    /// Whether codes can't distinguish a large part of the beam from the last hit. If they also
    /// ruled out no node, more such nodes have dropped out of the beam.
    pub(super) fn is_crowded(&self, nearest: &[Candidate]) -> bool {
        let margin = self.bound(-1.0)..=self.bound(1.0);
        let near_last = nearest.iter().filter(|c| margin.contains(&c.distance));
        near_last.count() >= CROWD_MIN.max(nearest.len() / 3)
    }

    /// Number of candidates that codes could not tell from the hits.
    pub(super) fn unclear(&self) -> usize {
        self.possible.saturating_sub(self.search.plan.k)
    }

    /// The hits, nearest first, or the estimates.
    pub(super) fn into_hits(self) -> Estimates {
        if self.search.only_estimates {
            let reach = Some(self.bound(MARGINS_LISTED));
            let mut listed = self.listed;
            // A node at the end of the beam may be a near-duplicate too. Most are in this order already.
            listed
                .estimated
                .sort_by_key(|&Estimate { row, distance, .. }| Neighbor { row, distance });
            listed.estimated.dedup_by_key(|e| e.row);
            return Estimates { reach, ..listed };
        }
        let mut hits = self.hits;
        hits.retain(|hit| self.search.within.contains(hit.distance));
        hits.into()
    }

    /// The allowance for the error of codes, judged by the comparisons so far.
    pub(super) fn margin(&self) -> f32 {
        2.0 * self.error
    }

    /// The distance of the last hit, plus this number of margins for the error of codes.
    fn bound(&self, margins: f32) -> f32 {
        let last = self.hits.get(self.search.plan.k - 1);
        let last = last.map_or(f32::INFINITY, |hit| hit.distance);
        ordered(last + margins * self.margin())
    }

    /// Compares an allowed node, unless it has been seen.
    fn offer(&mut self, Candidate { distance, node }: Candidate) {
        if !self.seen.insert(node) {
            return;
        }
        self.possible += 1;
        if self.search.only_estimates {
            let row = self.list(Candidate { distance, node });
            self.rank(Neighbor { row, distance });
        } else {
            self.error = self.error.max((self.compare(node) - distance).abs());
        }
        if !self.blind_spots.near_duplicates(node).is_empty() {
            self.open.push(node);
        }
    }

    fn compare(&mut self, node: u32) -> f32 {
        let index = self.search.index;
        let data_row = index.data_row(node);
        let distance = (self.exact)(data_row as usize);
        if self.within.contains(distance) {
            let row = index.segment_row(data_row);
            self.rank(Neighbor { row, distance });
            if self.search.only_estimates {
                self.listed.exact.push(Neighbor { row, distance });
            }
        }
        distance
    }

    /// Lists a node as an estimate, and returns its segment row.
    fn list(&mut self, Candidate { distance, node }: Candidate) -> u32 {
        let index = self.search.index;
        let row = index.segment_row(index.data_row(node));
        self.listed.estimated.push(Estimate {
            row,
            distance,
            margin: self.margin(),
        });
        row
    }

    fn rank(&mut self, hit: Neighbor) {
        let place = match self.hits.last() {
            Some(last) if hit < *last => self.hits.partition_point(|other| *other < hit),
            _ => self.hits.len(),
        };
        self.hits.insert(place, hit);
        self.hits.truncate(self.search.plan.k);
    }
}
