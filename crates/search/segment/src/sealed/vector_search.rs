//! Searches the allowed rows of one column, by the index or the scan that [`super::plan`] has chosen.

use std::{
    cell::{Cell, OnceCell},
    ops::Bound,
};

use holdfast_index::{
    AllowedRows, Cancel, DistanceRange, Estimates, FlatCodes, HnswEffort, HnswPlan, IvfIndex,
    IvfSearch, Neighbor, QueryVector, RankedNeighbor,
};

use super::{
    Candidates, Prefetch,
    beam::Beam,
    candidates::CandidateList,
    comparison::Comparison,
    indexes::VectorIndex,
    plan::{Plan, graph_effort, nprobe, passing_vectors},
    visibility::RowSet,
};
use crate::{
    Method, SearchSpec, SegmentError,
    minhash::Signatures,
    vectors::{LazyCodes, VectorColumn},
};

/// An exact search prefetches up to this number of vectors. More of them lie close enough together
/// for the disk's read-ahead.
const PREFETCHED_MAX: usize = 1_024;
/// A search with a radius first tries its limit divided by each of these.
const TRIAL_DIVISORS: [usize; 2] = [256, 16];
/// Smaller limits are not tried, because they would save too little.
const TRIAL_LIMIT_MIN: usize = 32;

/// A vector search in one column of a sealed segment, limited to the rows that it may return.
pub(super) struct VectorSearch<'a> {
    pub(super) spec: &'a SearchSpec,
    pub(super) column: &'a VectorColumn,
    pub(super) allowed: RowSet,
    /// Number of allowed rows that have a vector.
    pub(super) passing: usize,
    /// Like `passing`, but in the whole segment if only a part of it is searched. It decides how rows are
    /// scanned.
    pub(super) passing_in_segment: usize,
    pub(super) plan: Plan<'a>,
    /// How a graph finds the [candidates](Self::candidates) of each query vector.
    pub(super) graph_plan: OnceCell<HnswPlan>,
    /// The codes by which an exact search rules out most rows.
    pub(super) codes: Option<&'a FlatCodes>,
    /// Prefetches the vectors that an index or a scan compares during its own search.
    pub(super) prefetch: Option<Prefetch<'a>>,
    pub(super) cancel: &'a Cancel,
    /// The most expensive method so far, and the number of distances.
    pub(super) work: Cell<(Method, u64)>,
}

impl<'a> VectorSearch<'a> {
    pub(super) fn new(
        spec: &'a SearchSpec,
        column: &'a VectorColumn,
        allowed: RowSet,
        plan: Plan<'a>,
        cancel: &'a Cancel,
    ) -> Self {
        let passing = passing_vectors(column, &allowed);
        Self {
            spec,
            column,
            passing,
            passing_in_segment: passing,
            plan,
            // An index searches differently with a set of rows. Whether all rows come as such a set
            // depends on caches, and on deletes that are later than the search.
            allowed: if passing == column.positions() {
                RowSet::All
            } else {
                allowed
            },
            graph_plan: OnceCell::new(),
            codes: None,
            prefetch: None,
            cancel,
            work: Cell::new((Method::Skipped, 0)),
        }
    }

    /// Whether a search for `k` hits scans by 1-bit codes, without an index.
    pub(super) fn scans_signs(&self, k: usize) -> bool {
        matches!(self.plan, Plan::Flat)
            && self
                .column
                .is_scanned_by_signs(self.spec, self.passing_in_segment, k)
    }

    /// Gets the codes for an exact search. Without codes, prefetches the vectors if only a few pass
    /// the filter.
    pub(super) fn prepare_scan(&mut self, codes: Option<&'a LazyCodes>, prefetch: Prefetch<'_>) {
        if !matches!(self.plan, Plan::Flat) || self.scans_signs(self.spec.top_k) {
            return;
        }
        self.codes =
            codes.and_then(|it| it.for_search(self.column, self.spec, self.passing, self.cancel));
        if self.codes.is_none()
            && let Some(rows) = self.allowed.some()
            && self.passing <= PREFETCHED_MAX
        {
            let positions = rows
                .ones()
                .filter_map(|row| self.column.position(row as u32));
            self.column.prefetch(positions, prefetch);
        }
    }

    /// The allowed rows that may be hits. A scan may leave out those whose rank is beyond `bound`. `beam` must
    /// be the same for all query vectors.
    pub(super) fn candidates(
        &self,
        query: &QueryVector,
        beam: Option<Beam>,
        bound: f32,
        prefetch: Prefetch<'_>,
    ) -> Result<CandidateList, SegmentError> {
        if let Some(hits) = self.few_within_radius(query)? {
            return Ok(hits.into());
        }
        let k = self.spec.top_k;
        if matches!(self.plan, Plan::Flat) {
            return Ok(self.flat(query, k, bound)?.into());
        }
        let (wanted, limit) = Beam::limits(beam, self.spec);
        let Some(found) = self.estimated(query, wanted, limit)? else {
            return Ok(self.nearest(query, k)?.into());
        };
        if found.len() < wanted.min(self.passing) {
            return Ok(self.flat(query, k, bound)?.into());
        }
        let mut found = CandidateList::from(found);
        if found.len() > Candidates::count_max(k) {
            let columns = [Some(self.column)];
            let mut alone = Comparison::new(&columns, self.spec, prefetch, self.cancel);
            let outcome = &alone.run(query, std::iter::once(found))?[0];
            self.count(Method::Skipped, outcome.compared);
            if outcome.left_out_from.is_some() {
                return Ok(self.nearest(query, k)?.into());
            }
            found = outcome.hits.clone().into();
        }
        found.share = beam.map(|beam| beam.share);
        Ok(found)
    }

    /// All rows in the range, if it ends long before the search's limit is reached. Clients ask for all
    /// rows within a radius by a very large limit, and the time of a graph search grows with its limit.
    fn few_within_radius(
        &self,
        query: &QueryVector,
    ) -> Result<Option<Vec<Neighbor>>, SegmentError> {
        let spec = self.spec;
        let is_graph = matches!(self.plan, Plan::Index(VectorIndex::Hnsw(_)));
        // With an `ef`, a smaller limit would lower the recall.
        let has_target = matches!(graph_effort(spec, spec.top_k), HnswEffort::Recall(_));
        if !is_graph || !has_target || spec.within.to == Bound::Unbounded {
            return Ok(None);
        }
        let limits = TRIAL_DIVISORS
            .into_iter()
            .map(|divisor| spec.top_k / divisor);
        for limit in limits.filter(|limit| *limit >= TRIAL_LIMIT_MIN) {
            let hits = self.nearest(query, limit)?;
            if hits.len() < limit {
                return Ok(Some(hits));
            }
        }
        Ok(None)
    }

    /// The candidates of the index for the `k` nearest rows, of which `limit` count for the recall. `None`
    /// if it gives no estimates for this search.
    fn estimated(
        &self,
        query: &QueryVector,
        k: usize,
        limit: usize,
    ) -> Result<Option<Estimates>, SegmentError> {
        // Only exact distances tell which rows are beyond a lower bound.
        let (Plan::Index(index), Bound::Unbounded) = (&self.plan, self.spec.within.from) else {
            return Ok(None);
        };
        match index {
            VectorIndex::Hnsw(graph) => {
                let data = self.column.data()?;
                let graph = graph.for_query();
                let plan = || graph.plan(&data, k, graph_effort(self.spec, limit), self.allow());
                let plan = self.graph_plan.get_or_init(plan);
                let (found, stats) =
                    graph.estimate(&data, query, plan, self.allow(), self.cancel)?;
                self.count(stats.method.into(), stats.distances);
                Ok(Some(found))
            }
            VectorIndex::Ivf(lists) => {
                let search = self.in_lists(lists, k, &DistanceRange::ALL);
                let (found, stats) = lists.estimate(query, &search, self.cancel)?;
                self.count(stats.method.into(), stats.distances);
                Ok(Some(found))
            }
            VectorIndex::Sparse(_) | VectorIndex::MinHash(..) => Ok(None),
        }
    }

    /// Converts this search to the parameters of an IVF search.
    fn in_lists<'b>(
        &'b self,
        index: &IvfIndex,
        k: usize,
        within: &'b DistanceRange,
    ) -> IvfSearch<'b> {
        IvfSearch {
            k,
            nprobe: nprobe(index, self.spec),
            recall: self.spec.params.target(k),
            allow: self.allow(),
            passing: self.passing,
            rows: self.column.rows(),
            within,
        }
    }

    /// The `k` nearest allowed rows with a distance in the requested range.
    pub(super) fn nearest(
        &self,
        query: &QueryVector,
        k: usize,
    ) -> Result<Vec<Neighbor>, SegmentError> {
        match self.plan {
            Plan::Nothing => return Ok(Vec::new()),
            Plan::Flat => {}
            Plan::Index(index) => {
                if let Some(found) = self.indexed(index, query, k)? {
                    return Ok(found);
                }
            }
        }
        let found = self.flat(query, k, f32::INFINITY)?;
        Ok(found.iter().map(|it| it.neighbor).collect())
    }

    /// Prefetches the vectors at these positions.
    fn read_ahead(&self, positions: &[u32]) {
        if let Some(prefetch) = self.prefetch {
            self.column.prefetch(positions.iter().copied(), prefetch);
        }
    }

    pub(super) fn count(&self, method: Method, distances: u64) {
        self.work
            .update(|(before, sum)| (before.max(method), sum + distances));
    }

    fn allow(&self) -> AllowedRows<'_> {
        match &self.allowed {
            RowSet::All => AllowedRows::All,
            RowSet::Some(bits) => AllowedRows::Bits(bits),
        }
    }

    /// The `k` nearest allowed rows, without an index. Those whose rank is beyond `bound` may be left out.
    fn flat(
        &self,
        query: &QueryVector,
        k: usize,
        bound: f32,
    ) -> Result<Vec<RankedNeighbor>, SegmentError> {
        let allowed = self.allowed.some();
        let positions = allowed.map(|bits| self.column.allowed_positions(bits));
        let allow = positions
            .as_deref()
            .map_or(AllowedRows::All, AllowedRows::Bits);
        if self.scans_signs(k) {
            self.count(Method::SignScan, self.passing as u64);
            let read_ahead = |positions: &[u32]| self.read_ahead(positions);
            let (spec, cancel) = (self.spec, self.cancel);
            return (self.column).nearest_by_signs(
                query,
                spec,
                allow,
                (k, bound),
                &read_ahead,
                cancel,
            );
        }
        self.count(Method::ExactScan, self.passing as u64);
        let found = match self.codes {
            None => self
                .column
                .nearest(query, self.spec, allow, k, self.cancel)?,
            Some(codes) => {
                let (data, metric) = (self.column.data()?, self.spec.metric);
                let within = self.spec.within.up_to(bound);
                let found = codes.search(&data, query, metric, allow, k, &within, self.cancel)?;
                self.column.to_rows(found)
            }
        };
        Ok(found.into_iter().map(RankedNeighbor::from).collect())
    }

    /// The exact hits of all query vectors.
    pub(super) fn flat_batch(&self) -> Result<Vec<CandidateList>, SegmentError> {
        let distances = self.passing * self.spec.queries.len();
        self.count(Method::ExactScan, distances as u64);
        let allowed = self.allowed.some();
        let positions = allowed.map(|bits| self.column.allowed_positions(bits));
        let allow = positions
            .as_deref()
            .map_or(AllowedRows::All, AllowedRows::Bits);
        let found = self.column.nearest_of_all(self.spec, allow, self.cancel)?;
        Ok(found.into_iter().map(CandidateList::from).collect())
    }

    /// The rows that the index finds. `None` if it may have missed some.
    fn indexed(
        &self,
        index: &VectorIndex,
        query: &QueryVector,
        k: usize,
    ) -> Result<Option<Vec<Neighbor>>, SegmentError> {
        match index {
            VectorIndex::Hnsw(graph) => {
                let data = self.column.data()?;
                let graph = graph.for_query();
                let effort = graph_effort(self.spec, k);
                let one = |position: u32| self.read_ahead(&[position]);
                let read_ahead = self.prefetch.map(|_| &one as &dyn Fn(u32));
                // Without the upper bound, too few hits mean that the graph may have missed rows.
                let open_ended = DistanceRange {
                    to: Bound::Unbounded,
                    ..self.spec.within
                };
                let (mut found, stats) = graph.search_reading_ahead(
                    &data,
                    query,
                    k,
                    effort,
                    self.allow(),
                    (&open_ended, read_ahead),
                    self.cancel,
                )?;
                self.count(stats.method.into(), stats.distances);
                let is_complete = found.len() >= k.min(self.passing);
                found.retain(|hit| self.spec.within.contains(hit.distance));
                Ok(is_complete.then_some(found))
            }
            // An IVF index scans further lists by itself until it has enough rows.
            VectorIndex::Ivf(lists) => {
                let search = self.in_lists(lists, k, &self.spec.within);
                let is_ranged = self.column.is_windowed() || lists.is_read_by_ranges();
                let (found, stats) = if is_ranged || self.prefetch.is_some() {
                    let distances = |at: &[u32]| {
                        self.read_ahead(at);
                        self.column.distances(query, self.spec.metric, at)
                    };
                    lists.search_by_ranges(distances, query, &search, self.cancel)?
                } else {
                    lists.search(&self.column.data()?, query, &search, self.cancel)?
                };
                self.count(stats.method.into(), stats.distances);
                Ok(Some(found))
            }
            VectorIndex::MinHash(bands, params) => {
                let (QueryVector::Binary(query), true) =
                    (query, self.spec.params.minhash == Some(*params))
                else {
                    return Ok(None);
                };
                let signatures = Signatures::of(self.column, *params)?;
                let found = signatures.candidates(bands, query).map(|rows| {
                    self.count(Method::InvertedLists, 0);
                    let allowed = rows.iter().filter(|row| self.allow().allows(*row as usize));
                    let positions = allowed.filter_map(|row| self.column.position(row));
                    signatures.nearest(query, positions, k, &self.spec.within, self.cancel)
                });
                found.transpose()
            }
            // Inverted lists reach every row that has anything in common with the query, unless the
            // client asked to leave out small entries of the query.
            VectorIndex::Sparse(lists) => {
                let QueryVector::Sparse(query) = query else {
                    return Ok(None);
                };
                self.count(Method::InvertedLists, 0);
                let scoring = self.spec.params.scoring;
                let found = lists.search_by_ranges(
                    |positions| self.column.sparse_distances(query, scoring, positions),
                    query,
                    scoring,
                    k,
                    self.spec.params.drop_ratio_search,
                    self.allow(),
                    &self.spec.within,
                    self.cancel,
                )?;
                Ok(Some(found))
            }
        }
    }
}
