//! Decides whether a vector search uses an index, and estimates what it costs. The choice between a walk
//! and the scans is that of [`holdfast_index::method`].

use holdfast_index::{BATCH_QUERIES, HnswEffort, IvfIndex, is_too_small_for_index};

use super::{SealedSegment, beam::Beam, indexes::VectorIndex, visibility::RowSet};
use crate::{
    SearchParams, SearchSpec,
    vectors::{LazyCodes, UNDERIVED_COST, VectorColumn},
};

/// A segment with fewer vectors than this is scanned without its index, unless the search is large.
pub(super) const FLAT_ROWS: usize = 4_096;
/// A segment with fewer rows than this never searches its sparse vectors by their index.
pub(crate) const SPARSE_INDEX_ROWS_MIN: usize = FLAT_ROWS;
/// A search is large from this number of rows in all its segments. Many small segments, such as those
/// of many partitions, would otherwise be compared row by row.
const LARGE_SEARCH_ROWS: usize = 4 * FLAT_ROWS;
/// If less than this share of the rows passes the filter, an exact scan replaces the inverted
/// lists, which would mostly yield failing rows.
const FLAT_SHARE: f64 = 0.04;

/// How a search is run.
#[derive(Debug)]
pub(super) enum Plan<'a> {
    /// No row passes.
    Nothing,
    /// Scans the allowed rows without an index.
    Flat,
    /// Searches the index.
    Index(&'a VectorIndex),
}

impl SealedSegment {
    /// About how many vector elements a search compares. `None` if that is not known in advance, as
    /// for a filter that this segment has not evaluated yet.
    #[must_use]
    pub fn search_cost(&self, spec: &SearchSpec) -> Option<u64> {
        self.search_cost_among(spec, self.len())
    }

    /// Like [`Self::search_cost`], for [`Self::candidates`] with `rows_searched`.
    #[must_use]
    pub fn search_cost_among(&self, spec: &SearchSpec, rows_searched: usize) -> Option<u64> {
        let core = &*self.core;
        let schema = self.schema();
        let rows = self.len();
        let live = rows - self.deleted();
        let passing = match &spec.filter {
            None => live,
            Some(filter) => self.passing_max(filter, spec.at)?.min(live),
        };
        let column = core.vectors(spec.field).ok()?;
        let vectors = column.positions();
        let compared = match self.plan_among(spec, vectors, passing, rows_searched) {
            Plan::Flat if column.is_scanned_by_signs(spec, passing, spec.top_k) => {
                if column.has_derived_signs(spec.metric) {
                    column.sign_scan_cost(vectors, passing, spec.top_k)
                } else {
                    UNDERIVED_COST * passing
                }
            }
            Plan::Nothing | Plan::Flat => self
                .flat_codes(spec)
                .map_or(passing, |codes| codes.scan_cost(column, spec, passing)),
            Plan::Index(VectorIndex::Ivf(index)) => {
                let lists = match (nprobe(index, spec), spec.params.target(spec.top_k)) {
                    (None, Some(target)) => index.typical_lists(target, passing),
                    // Searches often double their lists, and a filter widens them.
                    (lists, _) => lists
                        .unwrap_or(index.nprobe_default())
                        .saturating_mul(2 * rows / passing),
                };
                let scanned = lists.saturating_mul(vectors / index.lists().max(1));
                column.lists_cost(index.lists(), scanned.min(vectors), spec.top_k)
            }
            Plan::Index(VectorIndex::Hnsw(graph)) => {
                let (wanted, limit) = Beam::limits(Beam::of(spec, rows, rows_searched), spec);
                let filtered = (passing < rows).then_some(passing.min(vectors));
                let effort = graph_effort(spec, limit);
                let choice = graph.stored().choose(wanted, effort, filtered);
                column.compared_in(choice.nanos)
            }
            Plan::Index(VectorIndex::Sparse(_) | VectorIndex::MinHash(..)) => return None,
        };
        // In these cases every row must be visited to find out whether it is allowed.
        let checks_rows =
            spec.ttl_before.is_some() || spec.at < core.stats.max_ts || vectors < rows;
        let selecting = if checks_rows { rows * 8 } else { rows / 16 };
        Some(
            spec.cost_of(&schema, compared)?
                .saturating_add(selecting as u64),
        )
    }

    /// The codes for an exact search. `None` if it has so many queries that a matrix product is faster.
    pub(super) fn flat_codes(&self, spec: &SearchSpec) -> Option<&LazyCodes> {
        let at = self
            .core
            .vectors
            .iter()
            .position(|(id, _)| *id == spec.field)?;
        (spec.queries.len() <= BATCH_QUERIES / 2).then(|| &self.codes[at])
    }

    /// Whether a search has no index to use in this segment, and so gains from [`crate::Bounds`].
    #[must_use]
    pub fn is_scanned(&self, spec: &SearchSpec) -> bool {
        spec.params.exact || self.index_of_search(spec).is_none()
    }

    pub(super) fn index_of_search(&self, spec: &SearchSpec) -> Option<&VectorIndex> {
        let mut indexes = self.indexes.iter();
        indexes.find_map(|index| index.vectors(spec.field, spec.metric))
    }

    /// The plan for a search of this segment alone.
    pub(super) fn plan<'a>(
        &'a self,
        spec: &SearchSpec,
        column: &VectorColumn,
        allowed: &RowSet,
    ) -> Plan<'a> {
        let vectors = column.positions();
        let passing = passing_vectors(column, allowed);
        self.plan_among(spec, vectors, passing, 0)
    }

    /// The plan for a search of segments with `rows_searched` rows in all.
    pub(super) fn plan_among(
        &self,
        spec: &SearchSpec,
        vectors: usize,
        passing: usize,
        rows_searched: usize,
    ) -> Plan<'_> {
        if passing == 0 || spec.top_k == 0 {
            return Plan::Nothing;
        }
        let Some(index) = self.index_of_search(spec) else {
            return Plan::Flat;
        };
        let is_skipped = match index {
            VectorIndex::Hnsw(_) | VectorIndex::Ivf(_) => {
                vectors < FLAT_ROWS && rows_searched < LARGE_SEARCH_ROWS
            }
            VectorIndex::MinHash(..) => false,
            VectorIndex::Sparse(_) => {
                passing < SPARSE_INDEX_ROWS_MIN || (passing as f64) < FLAT_SHARE * vectors as f64
            }
        };
        if is_skipped || spec.params.exact || is_too_small_for_index(passing, spec.top_k) {
            Plan::Flat
        } else {
            Plan::Index(index)
        }
    }
}

/// Returns the beam width or recall target of a graph search for `limit` hits.
pub(super) fn graph_effort(spec: &SearchSpec, limit: usize) -> HnswEffort {
    match (spec.params.ef, spec.params.target(limit)) {
        (None, Some(target)) => HnswEffort::Recall(target),
        (ef, _) => HnswEffort::Beam(ef.unwrap_or(SearchParams::EF_DEFAULT)),
    }
}

/// Returns the number of IVF lists that a search asks for, through `nprobe` or an `ef` above the
/// default. More than half of the lists is rounded up to all: the result is then practically exact,
/// so its pages are consistent.
pub(super) fn nprobe(index: &IvfIndex, spec: &SearchSpec) -> Option<usize> {
    let wider = spec.params.ef.filter(|&ef| ef > SearchParams::EF_DEFAULT);
    let widen = |ef| index.nprobe_default().saturating_mul(ef) / SearchParams::EF_DEFAULT;
    let asked = spec.params.nprobe.or(wider.map(widen))?;
    Some(if asked > index.lists() / 2 {
        asked.max(index.lists())
    } else {
        asked
    })
}

/// The number of allowed rows that have a vector.
pub(super) fn passing_vectors(column: &VectorColumn, allowed: &RowSet) -> usize {
    match (allowed, column.rows()) {
        (RowSet::All, _) => column.positions(),
        (RowSet::Some(bits), None) => bits.count(),
        (RowSet::Some(bits), Some(rows)) => {
            rows.iter().filter(|row| bits.get(**row as usize)).count()
        }
    }
}
