//! The candidates of the segments of a search, and the hits among them.
//!
//! Each segment returns candidates with estimated distances, which one [`Comparison`] rescores for all
//! segments together.

use holdfast_index::{Cancel, Estimate, Estimates, Neighbor, RankedNeighbor};

use super::{SealedSegment, comparison::Comparison};
use crate::{
    Hit, SearchSpec, SearchWork, SegmentError, by_element::Numbering, error::all, merge_hits,
    vectors::VectorColumn,
};

/// A callback that gets the bytes of a segment's files that will be read next, so that they can be
/// fetched together.
pub type Prefetch<'a> = &'a dyn Fn(&mut dyn Iterator<Item = &[u8]>);

/// What a segment has found for a search, before the exact comparison.
#[derive(Debug)]
pub struct Candidates {
    /// The candidates of each query vector.
    pub(crate) lists: Vec<CandidateList>,
    /// The work so far.
    pub work: SearchWork,
}

/// The rows of one segment that may be hits of one query vector.
#[derive(Clone, Debug, Default)]
pub(crate) struct CandidateList {
    pub(crate) compared: Vec<RankedNeighbor>,
    /// See [`Estimates::estimated`].
    pub(crate) estimated: Vec<Estimate>,
    /// See [`Estimates::reach`].
    pub(crate) reach: Option<f32>,
    /// The segment's share of the hits, if it was searched only for that many.
    pub(super) share: Option<usize>,
}

impl CandidateList {
    pub(super) fn len(&self) -> usize {
        self.compared.len() + self.estimated.len()
    }
}

impl From<Vec<RankedNeighbor>> for CandidateList {
    fn from(compared: Vec<RankedNeighbor>) -> Self {
        Self {
            compared,
            ..Self::default()
        }
    }
}

impl From<Vec<Neighbor>> for CandidateList {
    fn from(exact: Vec<Neighbor>) -> Self {
        Vec::from_iter(exact.into_iter().map(RankedNeighbor::from)).into()
    }
}

impl From<Estimates> for CandidateList {
    fn from(found: Estimates) -> Self {
        Self {
            estimated: found.estimated,
            reach: found.reach,
            ..found.exact.into()
        }
    }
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
        self.lists.iter().map(CandidateList::len).sum()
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
    let numberings = segments.iter().map(|&(segment, _)| segment.numbering(spec));
    let numberings = Vec::from_iter(numberings);
    let mut comparison = Comparison::new(&columns, spec, prefetch, cancel);
    let mut answers = Vec::with_capacity(spec.queries.len());
    let mut parts = Vec::new();
    for (at, query) in spec.queries.iter().enumerate() {
        let lists = segments.iter_mut();
        let lists = lists.map(|(_, candidates)| std::mem::take(&mut candidates.lists[at]));
        let outcomes = comparison.run(query, lists)?;
        let outcomes = segments.iter_mut().zip(outcomes).zip(&numberings);
        all(
            outcomes.map(|(((segment, candidates), outcome), numbering)| {
                candidates.work.distances += outcome.compared;
                if let Some(least) = outcome.left_out_from {
                    let alone = spec.with_queries(at..at + 1);
                    let (hits, work) = segment.search_explained(&alone, cancel)?;
                    candidates.work.method = candidates.work.method.max(work.method);
                    candidates.work.distances += work.distances;
                    let ranked = hits.into_iter().flatten().map(|hit| Hit {
                        rank: hit.rank.max(least),
                        ..hit
                    });
                    parts.push(ranked.collect());
                }
                if !outcome.hits.is_empty() {
                    let mut hits =
                        numbering.ranked_hits(&outcome.hits, |it| segment.core.hits(it))?;
                    for hit in hits.iter_mut().skip(outcome.share.unwrap_or(usize::MAX)) {
                        hit.exceeds_share = true;
                    }
                    parts.push(hits);
                }
                Ok(())
            }),
        )?;
        answers.push(match &parts[..] {
            [only] if only.is_sorted_by(|a, b| a.distance < b.distance) => parts.swap_remove(0),
            _ => merge_hits(parts.drain(..), spec.top_k, None),
        });
    }
    Ok(answers)
}
