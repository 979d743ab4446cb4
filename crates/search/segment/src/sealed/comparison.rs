//! Rescores the candidates of all segments of a search together.
//!
//! The candidates are compared in rounds: choose the most promising, fetch their vectors together, and
//! compute exact distances. The [rank](RankedNeighbor) of the last hit so far, from any segment, rules out
//! the rest. So ten segments need far fewer vector reads than ten searches.
//!
//! A candidate's rank depends only on its own segment. Other segments decide whether it is compared, but
//! not whether it is a hit.

use std::{cmp::Ordering, ops::Bound};

use holdfast_index::{Cancel, Estimate, Neighbor, QueryVector, RankedNeighbor};

use super::{Prefetch, candidates::CandidateList};
use crate::{SearchSpec, SegmentError, error::all, vectors::VectorColumn};

/// Minimum number of vectors in the first round.
const FIRST_ROUND_MIN: usize = 8;
/// When vectors must be fetched, the next round's vectors and this many more are prefetched too.
const FETCHED_AHEAD: usize = 48;
/// An assumed margin is widened until this many errors of its list have been seen.
const ERRORS_TO_TRUST: f32 = 4.0;
/// A candidate is outside a search's radius if its estimate is this many margins beyond it. A range is
/// expected to have all its rows, also those at its end.
const RADIUS_MARGINS: f32 = 1.6;

/// The exact comparison for one query vector.
pub(super) struct Comparison<'a> {
    /// The vectors of each segment.
    pub(super) columns: &'a [Option<&'a VectorColumn>],
    pub(super) spec: &'a SearchSpec,
    pub(super) query: &'a QueryVector,
    pub(super) prefetch: Prefetch<'a>,
    pub(super) cancel: &'a Cancel,
}

/// The result of rescoring one segment's candidates.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The segment's rows that are among the best hits of all segments, ordered by rank.
    pub(super) hits: Vec<RankedNeighbor>,
    /// Number of vectors that were compared.
    pub(super) compared: u64,
    /// Set if estimates were so far off that rows which the index left out may be hits: the least
    /// distance of those rows.
    pub(super) left_out_from: Option<f32>,
}

/// A candidate that has not been compared.
#[derive(Clone, Copy)]
struct Open {
    segment: usize,
    estimate: Estimate,
}

impl Open {
    fn cmp_by_estimate(&self, other: &Self) -> Ordering {
        let [a, b] = [self.estimate, other.estimate];
        a.distance.total_cmp(&b.distance).then(a.row.cmp(&b.row))
    }
}

/// What rules candidates out.
#[derive(Clone, Copy)]
struct Limits {
    /// The rank of the last hit so far.
    bound: f32,
    /// The end of the search's range.
    radius: f32,
}

impl Limits {
    /// False if any value is NaN.
    fn rule_out(
        self,
        Estimate {
            distance, margin, ..
        }: Estimate,
    ) -> bool {
        distance - margin > self.bound || distance - RADIUS_MARGINS * margin > self.radius
    }
}

/// The candidates of a graph, whose margins are only assumed. They are compared in the order of their
/// estimates, and the errors of the earlier ones correct the margins of the later ones.
struct AssumedList {
    estimated: Vec<Estimate>,
    /// The estimate above which the graph has left rows out.
    reach: f32,
    /// Number of candidates that have been compared.
    compared: usize,
    /// The factor for margins that the errors so far call for.
    stretch: f32,
    /// The least distance of the last compared candidate. A later one has no lower one, because it is
    /// reached only through that candidate.
    least: f32,
}

impl AssumedList {
    /// An estimate with the margin that it has at this place of the list, judged by the errors so far.
    fn corrected(&self, estimate: Estimate, place: usize) -> Estimate {
        let margin = estimate.margin * self.stretch.max(ERRORS_TO_TRUST / place as f32);
        Estimate { margin, ..estimate }
    }

    /// The next candidates, up to the first that is ruled out.
    fn open(&self, limits: Limits) -> impl Iterator<Item = Estimate> {
        let next = self
            .estimated
            .iter()
            .copied()
            .enumerate()
            .skip(self.compared);
        let is_open = move |&(place, estimate): &(usize, Estimate)| {
            self.least <= limits.bound && !limits.rule_out(self.corrected(estimate, place))
        };
        next.take_while(is_open).map(|(_, estimate)| estimate)
    }

    /// Takes the exact distance of the next candidate, and returns the candidate's least distance.
    fn advance(&mut self, distance: f32) -> f32 {
        let estimate = self.estimated[self.compared];
        let corrected = self.corrected(estimate, self.compared);
        self.least = self.least.max(corrected.distance - corrected.margin);
        // A margin is twice the largest error that was seen.
        let error = (distance - estimate.distance).abs();
        self.stretch = self.stretch.max(2.0 * error / estimate.margin);
        self.compared += 1;
        self.least
    }

    /// See [`Outcome::left_out_from`].
    fn left_out_from(&self, limits: Limits) -> Option<f32> {
        let nearest = Estimate {
            distance: self.reach,
            margin: self.stretch * self.estimated.first()?.margin,
            row: 0,
        };
        let least = self.least.max(nearest.distance - nearest.margin);
        // An index that has listed fewer rows than it was asked for has left none out.
        let may_be_hit = self.reach < f32::INFINITY
            && self.stretch > 1.0
            && self.compared == self.estimated.len()
            && least <= limits.bound
            && !limits.rule_out(nearest);
        may_be_hit.then_some(least)
    }
}

impl Comparison<'_> {
    /// Takes the candidates of each segment, and returns an outcome for each.
    pub(super) fn run(&self, lists: Vec<CandidateList>) -> Result<Vec<Outcome>, SegmentError> {
        let (k, within) = (self.spec.top_k, self.spec.within);
        let mut outcomes: Vec<Outcome> = lists.iter().map(|_| Outcome::default()).collect();
        let mut known = Vec::with_capacity(lists.iter().map(CandidateList::len).sum());
        let mut open = Vec::new();
        let mut assumed = Vec::with_capacity(lists.len());
        for (segment, list) in lists.into_iter().enumerate() {
            let in_range = list.compared.into_iter();
            let in_range = in_range.filter(|it| within.contains(it.neighbor.distance));
            known.extend(in_range.map(|hit| (segment, hit)));
            let Some(reach) = list.reach else {
                let estimated = list.estimated.into_iter();
                open.extend(estimated.map(|estimate| Open { segment, estimate }));
                assumed.push(None);
                continue;
            };
            assumed.push(Some(AssumedList {
                estimated: list.estimated,
                reach,
                compared: 0,
                stretch: 1.0,
                least: f32::NEG_INFINITY,
            }));
        }
        let radius = match within.to {
            Bound::Included(end) | Bound::Excluded(end) => end,
            Bound::Unbounded => f32::INFINITY,
        };

        let mut size = k.max(FIRST_ROUND_MIN);
        let mut round: Vec<Open> = Vec::new();
        let limits = loop {
            self.cancel.check()?;
            let bound = keep_best(&mut known, k);
            let limits = Limits { bound, radius };
            round.clear();
            round.extend(open.drain(..).filter(|it| !limits.rule_out(it.estimate)));
            for (segment, list) in assumed.iter().enumerate() {
                let next = list.iter().flat_map(|it| it.open(limits)).take(size);
                round.extend(next.map(|estimate| Open { segment, estimate }));
            }
            if round.is_empty() {
                break limits;
            }
            // IVF lists name thousands of candidates, most of which the first rounds rule out. So only
            // those of each round are sorted.
            if round.len() > size {
                round.select_nth_unstable_by(size, Open::cmp_by_estimate);
                open.extend(
                    round
                        .drain(size..)
                        .filter(|it| assumed[it.segment].is_none()),
                );
            }
            round.sort_unstable_by(Open::cmp_by_estimate);
            // When reading by ranges, sort by row so that the rows of a block are adjacent. Rows of
            // mapped files, which include those of graphs, stay in the order of their estimates.
            round.sort_by_key(|it| {
                let is_ranged = self.columns[it.segment].is_some_and(VectorColumn::is_windowed);
                (it.segment, is_ranged.then_some(it.estimate.row))
            });
            let distances = self.distances(&round);
            let distances = distances.map_err(|error| self.fetching_ahead(error, &open, size))?;
            for (&Open { segment, estimate }, distance) in round.iter().zip(distances) {
                let least = match &mut assumed[segment] {
                    Some(list) => list.advance(distance),
                    None => estimate.distance - estimate.margin,
                };
                outcomes[segment].compared += 1;
                if within.contains(distance) {
                    let row = estimate.row;
                    known.push((
                        segment,
                        RankedNeighbor::new(Neighbor { row, distance }, least),
                    ));
                }
            }
            size = size.saturating_mul(2);
        };

        for (outcome, list) in outcomes.iter_mut().zip(assumed) {
            outcome.left_out_from = list.and_then(|it| it.left_out_from(limits));
        }
        for (segment, hit) in known {
            let hits = &mut outcomes[segment].hits;
            if hits.len() < k {
                hits.push(hit);
            }
        }
        Ok(outcomes)
    }

    /// Adds the blocks of the best `open` candidates to those that a round of this size lacks.
    fn fetching_ahead(&self, error: SegmentError, open: &[Open], size: usize) -> SegmentError {
        error.with_blocks(|missing| {
            let mut next = open.to_vec();
            next.sort_unstable_by(Open::cmp_by_estimate);
            for candidate in next.iter().take(2 * size + FETCHED_AHEAD) {
                if let Some(column) = self.columns[candidate.segment] {
                    missing.add(column.blocks_of_row(candidate.estimate.row));
                }
            }
        })
    }

    /// The exact distances of candidates that are ordered by segment.
    fn distances(&self, round: &[Open]) -> Result<Vec<f32>, SegmentError> {
        let no_vector =
            || SegmentError::Internal("an index found a row without a vector".to_owned());
        let mut parts = Vec::new();
        for part in round.chunk_by(|a, b| a.segment == b.segment) {
            let column = self.columns[part[0].segment].ok_or_else(no_vector)?;
            let positions = part.iter().map(|c| column.position(c.estimate.row));
            let positions: Option<Vec<u32>> = positions.collect();
            parts.push((column, positions.ok_or_else(no_vector)?));
        }
        let mapped = parts.iter().filter(|(column, _)| !column.is_windowed());
        let mapped = mapped.map(|(column, positions)| Ok((column.data()?, positions)));
        let mapped = mapped.collect::<Result<Vec<_>, SegmentError>>()?;
        (self.prefetch)(&mut mapped.iter().flat_map(|(data, positions)| {
            positions.iter().map(move |at| data.row_bytes(*at as usize))
        }));
        let query = self.query;
        let metric = self.spec.metric;
        let distances = parts.iter();
        let distances = distances.map(|(column, at)| column.distances(query, metric, at));
        Ok(all(distances)?.concat())
    }
}

/// Sorts the rows by rank, drops those beyond the `k`-th, and returns its rank. Ties stay, because
/// keys decide among them.
fn keep_best(known: &mut Vec<(usize, RankedNeighbor)>, k: usize) -> f32 {
    known.sort_by(|(_, a), (_, b)| a.cmp_by_rank(b));
    if k == 0 || known.len() < k {
        return f32::INFINITY;
    }
    let bound = known[k - 1].1.rank;
    known.truncate(known.partition_point(|(_, hit)| hit.rank <= bound));
    bound
}
