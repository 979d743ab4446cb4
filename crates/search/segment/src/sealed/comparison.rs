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

/// The exact comparison for the query vectors of a search, one after the other.
pub(super) struct Comparison<'a> {
    /// The vectors of each segment.
    columns: &'a [Option<&'a VectorColumn>],
    spec: &'a SearchSpec,
    prefetch: Prefetch<'a>,
    cancel: &'a Cancel,
    /// The outcome of each segment. This and the following lists are reused for each query vector.
    outcomes: Vec<Outcome>,
    /// The candidates of each segment, if their margins are assumed.
    assumed: Vec<Option<AssumedList>>,
    /// The other candidates that have not been compared.
    open: Vec<Open>,
    /// The best rows so far, with their segments.
    known: Vec<(usize, RankedNeighbor)>,
    /// The candidates that are compared next, ordered by segment.
    round: Vec<Open>,
    /// The position of each of those in its column.
    positions: Vec<u32>,
    /// The exact distance of each of those.
    distances: Vec<f32>,
}

/// The result of rescoring one segment's candidates.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The segment's rows that are among the best hits of all segments, ordered by rank.
    pub(super) hits: Vec<RankedNeighbor>,
    /// Number of vectors that were compared.
    pub(super) compared: u64,
    /// The segment's share of the hits, if it was searched only for that many.
    pub(super) share: Option<usize>,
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

impl<'a> Comparison<'a> {
    pub(super) fn new(
        columns: &'a [Option<&'a VectorColumn>],
        spec: &'a SearchSpec,
        prefetch: Prefetch<'a>,
        cancel: &'a Cancel,
    ) -> Self {
        Self {
            columns,
            spec,
            prefetch,
            cancel,
            outcomes: columns.iter().map(|_| Outcome::default()).collect(),
            assumed: Vec::new(),
            open: Vec::new(),
            known: Vec::new(),
            round: Vec::new(),
            positions: Vec::new(),
            distances: Vec::new(),
        }
    }

    /// Takes the candidates that each segment has for a query vector, and returns an outcome for each.
    pub(super) fn run(
        &mut self,
        query: &QueryVector,
        lists: impl Iterator<Item = CandidateList>,
    ) -> Result<&[Outcome], SegmentError> {
        let k = self.spec.top_k;
        self.begin(lists);
        let radius = match self.spec.within.to {
            Bound::Included(end) | Bound::Excluded(end) => end,
            Bound::Unbounded => f32::INFINITY,
        };
        let mut size = k.max(FIRST_ROUND_MIN);
        let limits = loop {
            self.cancel.check()?;
            let bound = keep_best(&mut self.known, k);
            let limits = Limits { bound, radius };
            self.choose_round(limits, size);
            if self.round.is_empty() {
                break limits;
            }
            let compared = self.compare_round(query);
            compared.map_err(|error| self.fetching_ahead(error, size))?;
            self.rank_round();
            size = size.saturating_mul(2);
        };

        for (outcome, list) in self.outcomes.iter_mut().zip(&self.assumed) {
            outcome.left_out_from = list.as_ref().and_then(|it| it.left_out_from(limits));
        }
        for &(segment, hit) in &self.known {
            let hits = &mut self.outcomes[segment].hits;
            if hits.len() < k {
                hits.push(hit);
            }
        }
        Ok(&self.outcomes)
    }

    /// Replaces the candidates of the previous query vector.
    fn begin(&mut self, lists: impl Iterator<Item = CandidateList>) {
        self.known.clear();
        self.open.clear();
        self.assumed.clear();
        for ((segment, list), outcome) in lists.enumerate().zip(&mut self.outcomes) {
            outcome.hits.clear();
            outcome.hits.reserve(list.len().min(self.spec.top_k));
            outcome.compared = 0;
            outcome.share = list.share;
            self.known.reserve(list.len());
            let in_range = list.compared.into_iter();
            let in_range = in_range.filter(|it| self.spec.within.contains(it.neighbor.distance));
            self.known.extend(in_range.map(|hit| (segment, hit)));
            let Some(reach) = list.reach else {
                let estimated = list.estimated.into_iter();
                self.open
                    .extend(estimated.map(|estimate| Open { segment, estimate }));
                self.assumed.push(None);
                continue;
            };
            self.assumed.push(Some(AssumedList {
                estimated: list.estimated,
                reach,
                compared: 0,
                stretch: 1.0,
                least: f32::NEG_INFINITY,
            }));
        }
    }

    /// Chooses the `size` most promising candidates that are not ruled out.
    fn choose_round(&mut self, limits: Limits, size: usize) {
        let Self {
            columns,
            assumed,
            open,
            round,
            ..
        } = self;
        round.clear();
        round.extend(open.drain(..).filter(|it| !limits.rule_out(it.estimate)));
        for (segment, list) in assumed.iter().enumerate() {
            let next = list.iter().flat_map(|it| it.open(limits)).take(size);
            round.extend(next.map(|estimate| Open { segment, estimate }));
        }
        // IVF lists name thousands of candidates, most of which the first rounds rule out. So only
        // those of each round are sorted.
        if round.len() > size {
            round.select_nth_unstable_by(size, Open::cmp_by_estimate);
            let later = round.drain(size..);
            open.extend(later.filter(|it| assumed[it.segment].is_none()));
        }
        // When reading by ranges, sort by row so that the rows of a block are adjacent. Rows of
        // mapped files, which include those of graphs, stay in the order of their estimates.
        round.sort_unstable_by(|a, b| {
            a.segment.cmp(&b.segment).then_with(|| {
                if columns[a.segment].is_some_and(VectorColumn::is_windowed) {
                    a.estimate.row.cmp(&b.estimate.row)
                } else {
                    a.cmp_by_estimate(b)
                }
            })
        });
    }

    /// Computes the exact distances of the round.
    fn compare_round(&mut self, query: &QueryVector) -> Result<(), SegmentError> {
        let no_vector =
            || SegmentError::Internal("an index found a row without a vector".to_owned());
        self.positions.clear();
        self.positions.reserve(self.round.len());
        for candidate in &self.round {
            let column = self.columns[candidate.segment];
            let position = column.and_then(|it| it.position(candidate.estimate.row));
            self.positions.push(position.ok_or_else(no_vector)?);
        }
        let mut left = &self.positions[..];
        let columns = self.columns;
        let parts = self.round.chunk_by(|a, b| a.segment == b.segment);
        let parts = parts.filter_map(move |part| {
            Some((columns[part[0].segment]?, left.split_off(..part.len())?))
        });
        for (column, positions) in parts.clone() {
            column.prefetch(positions.iter().copied(), self.prefetch);
        }
        self.distances.clear();
        all(parts.map(|(column, positions)| {
            let distances = column.distances(query, self.spec.metric, positions)?;
            self.distances.extend(distances);
            Ok(())
        }))?;
        Ok(())
    }

    /// Adds the rows of the round to the known ones.
    fn rank_round(&mut self) {
        for (&Open { segment, estimate }, &distance) in self.round.iter().zip(&self.distances) {
            let least = match &mut self.assumed[segment] {
                Some(list) => list.advance(distance),
                None => estimate.distance - estimate.margin,
            };
            self.outcomes[segment].compared += 1;
            if self.spec.within.contains(distance) {
                let row = estimate.row;
                let hit = RankedNeighbor::new(Neighbor { row, distance }, least);
                self.known.push((segment, hit));
            }
        }
    }

    /// Adds the blocks of the best open candidates to those that a round of this size lacks.
    fn fetching_ahead(&self, error: SegmentError, size: usize) -> SegmentError {
        error.with_blocks(|missing| {
            let mut next = self.open.clone();
            next.sort_unstable_by(Open::cmp_by_estimate);
            for candidate in next.iter().take(2 * size + FETCHED_AHEAD) {
                if let Some(column) = self.columns[candidate.segment] {
                    missing.add(column.blocks_of_row(candidate.estimate.row));
                }
            }
        })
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
