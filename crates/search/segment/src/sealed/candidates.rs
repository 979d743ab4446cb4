//! Rescores the candidates of all segments of a search together.
//!
//! Each segment returns candidates with estimated distances. They are ranked together and rescored
//! in rounds: choose the vectors, fetch them together, and compute exact distances. The distance of
//! the last hit so far, from any segment, rules out the rest. So ten segments need about as many
//! vector reads as one.

use holdfast_index::{Cancel, Estimate, Estimates, Neighbor, QueryVector};

use super::SealedSegment;
use crate::{
    Hit, SearchSpec, SearchWork, SegmentError, by_element::Numbering, error::all, merge_hits,
    vectors::VectorColumn,
};

/// Minimum number of vectors in the first round. They show how far estimates are off.
const FIRST_ROUND_MIN: usize = 8;
/// When vectors must be fetched, the next round's vectors and this many more are prefetched too.
const FETCHED_AHEAD: usize = 48;

/// A callback that gets the bytes of a segment's files that will be read next, so that they can be
/// fetched together.
pub type Prefetch<'a> = &'a dyn Fn(&mut dyn Iterator<Item = &[u8]>);

/// What a segment has found for a search, before the exact comparison.
#[derive(Debug)]
pub struct Candidates {
    /// The candidates of each query vector.
    pub(crate) lists: Vec<Estimates>,
    /// If the segment supplies this many of a query's hits, it is searched again with the full
    /// beam.
    pub(super) hits_max: usize,
    /// The work so far.
    pub work: SearchWork,
}

impl Candidates {
    /// The most candidates that a segment returns per query vector. A segment with more rescores
    /// them at once, to save memory.
    #[must_use]
    pub fn count_max(top_k: usize) -> usize {
        top_k.saturating_mul(4).saturating_add(256)
    }

    /// Number of candidates of all query vectors.
    #[must_use]
    pub fn count(&self) -> usize {
        self.lists.iter().map(Estimates::len).sum()
    }
}

impl SealedSegment {
    /// Returns the mapping from a search's candidate numbers to rows.
    pub(super) fn numbering(&self, spec: &SearchSpec) -> Numbering<'_> {
        match self.core.vectors(spec.field) {
            Ok(column) if !spec.metric.is_max_sim() => Numbering::of(column),
            _ => Numbering::default(),
        }
    }
}

/// The best hits of each query vector among the candidates of these segments, best first, with
/// exact distances. The candidates must be those for `spec`. They are used up, and their work is
/// updated.
///
/// # Errors
/// [`SegmentError::Cancelled`].
pub fn best_of_candidates(
    segments: &mut [(&SealedSegment, &mut Candidates)],
    spec: &SearchSpec,
    prefetch: Prefetch<'_>,
    cancel: &Cancel,
) -> Result<Vec<Vec<Hit>>, SegmentError> {
    // A segment without the field has no candidates.
    let columns: Vec<Option<&VectorColumn>> = segments
        .iter()
        .map(|&(segment, _)| segment.core.vectors(spec.field).ok())
        .collect();
    let mut answers = Vec::with_capacity(spec.queries.len());
    for (at, query) in spec.queries.iter().enumerate() {
        let comparison = Comparison {
            columns: &columns,
            spec,
            query,
            prefetch,
            cancel,
        };
        let lists = segments.iter_mut();
        let lists = lists.map(|(_, candidates)| std::mem::take(&mut candidates.lists[at]));
        let outcomes = comparison.run(lists.collect())?;
        let mut parts = Vec::new();
        let outcomes = segments.iter_mut().zip(outcomes);
        all(outcomes.map(|((segment, candidates), outcome)| {
            candidates.work.distances += outcome.compared;
            if outcome.is_unsure || outcome.hits.len() >= candidates.hits_max {
                let alone = spec.with_queries(at..at + 1);
                let (hits, work) = segment.search_explained(&alone, cancel)?;
                candidates.work.method = candidates.work.method.max(work.method);
                candidates.work.distances += work.distances;
                parts.extend(hits);
            } else if !outcome.hits.is_empty() {
                let found = outcome.hits.into_iter().map(|hit| (hit, None)).collect();
                let numbering = segment.numbering(spec);
                parts.push(numbering.hits(found, |rows| segment.core.hits(rows))?);
            }
            Ok(())
        }))?;
        answers.push(match parts.len() {
            0 | 1 => parts.pop().unwrap_or_default(),
            _ => merge_hits(parts, spec.top_k, None),
        });
    }
    Ok(answers)
}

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
    /// The segment's rows that are among the best hits of all segments, nearest first.
    pub(super) hits: Vec<Neighbor>,
    /// Number of vectors that were compared.
    pub(super) compared: u64,
    /// Estimates were so far off that rows which the index left out may be hits.
    pub(super) is_unsure: bool,
}

/// A candidate that has not been compared.
#[derive(Clone, Copy)]
struct Open {
    segment: usize,
    estimate: Estimate,
    /// Whether the candidate's error margin is assumed rather than known.
    is_assumed: bool,
}

impl Open {
    /// Whether the candidate is certainly farther than `bound`. Assumed margins are multiplied by
    /// `stretch`. False if any value is NaN.
    fn is_ruled_out(&self, bound: f32, stretch: f32) -> bool {
        let factor = if self.is_assumed { stretch } else { 1.0 };
        self.estimate.distance - factor * self.estimate.margin > bound
    }
}

impl Comparison<'_> {
    /// Takes the candidates of each segment, and returns an outcome for each.
    pub(super) fn run(&self, lists: Vec<Estimates>) -> Result<Vec<Outcome>, SegmentError> {
        let k = self.spec.top_k;
        let mut outcomes: Vec<Outcome> = lists.iter().map(|_| Outcome::default()).collect();
        let mut known = Vec::new();
        let mut open = Vec::new();
        let mut left_out = Vec::new();
        for (segment, list) in lists.into_iter().enumerate() {
            let candidate = |estimate| Open {
                segment,
                estimate,
                is_assumed: list.reach.is_some(),
            };
            // Add a placeholder for the nearest row that the index has left out.
            if let (Some(distance), Some(&first)) = (list.reach, list.estimated.first()) {
                left_out.push(candidate(Estimate { distance, ..first }));
            }
            open.extend(list.estimated.iter().copied().map(candidate));
            known.extend(list.exact.iter().map(|&hit| (segment, hit)));
        }
        let by_estimate = |a: &Open, b: &Open| a.estimate.distance.total_cmp(&b.estimate.distance);

        let mut size = k.max(FIRST_ROUND_MIN);
        let mut stretch = 1.0_f32;
        let mut round: Vec<Open> = Vec::with_capacity(open.len());
        known.reserve(open.len());
        let is_ranged = self.columns.iter().flatten().any(|it| it.is_windowed());
        let bound = loop {
            self.cancel.check()?;
            let bound = keep_nearest(&mut known, k);
            round.clear();
            // IVF lists name thousands of candidates, most of which the first rounds rule out. So only
            // those of each round are sorted.
            open.retain(|candidate| {
                let is_ruled_out = candidate.is_ruled_out(bound, stretch);
                if !is_ruled_out {
                    round.push(*candidate);
                }
                // An assumed margin may still grow.
                is_ruled_out && candidate.is_assumed
            });
            if round.is_empty() {
                break bound;
            }
            if round.len() > size {
                round.select_nth_unstable_by(size, by_estimate);
                open.extend(round.drain(size..));
            }
            round.sort_unstable_by(by_estimate);
            // When reading by ranges, sort by row so that the rows of a block are adjacent. Rows of
            // mapped files stay in the order of their estimates.
            round.sort_by_key(|c| (c.segment, is_ranged.then_some(c.estimate.row)));
            let distances = self.distances(&round).map_err(|error| {
                error.with_blocks(|missing| {
                    let next = open.iter().filter(|c| !c.is_ruled_out(bound, stretch));
                    let mut next: Vec<_> = next.copied().collect();
                    next.sort_unstable_by(by_estimate);
                    for c in next.iter().take(2 * size + FETCHED_AHEAD) {
                        if let Some(column) = self.columns[c.segment] {
                            missing.add(column.blocks_of_row(c.estimate.row));
                        }
                    }
                })
            })?;
            for (candidate, distance) in round.iter().zip(distances) {
                let Open {
                    segment, estimate, ..
                } = *candidate;
                if candidate.is_assumed {
                    // A margin is twice the largest error that was seen.
                    let error = (distance - estimate.distance).abs();
                    stretch = stretch.max(2.0 * error / estimate.margin);
                }
                outcomes[segment].compared += 1;
                let row = estimate.row;
                known.push((segment, Neighbor { row, distance }));
            }
            size = size.saturating_mul(2);
        };

        for nearest in left_out {
            // An index that has listed fewer than `k` rows has left none out.
            outcomes[nearest.segment].is_unsure = stretch > 1.0
                && nearest.estimate.distance < f32::INFINITY
                && !nearest.is_ruled_out(bound, stretch);
        }
        for (segment, hit) in known {
            let hits = &mut outcomes[segment].hits;
            if hits.len() < k && self.spec.within.contains(hit.distance) {
                hits.push(hit);
            }
        }
        Ok(outcomes)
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

/// Sorts the rows, drops those beyond the `k`-th, and returns its distance. Ties stay, because
/// keys decide among them.
fn keep_nearest(known: &mut Vec<(usize, Neighbor)>, k: usize) -> f32 {
    known.sort_by_key(|(_, hit)| *hit);
    if k == 0 || known.len() < k {
        return f32::INFINITY;
    }
    let bound = known[k - 1].1.distance;
    known.truncate(known.partition_point(|(_, hit)| hit.distance <= bound));
    bound
}
