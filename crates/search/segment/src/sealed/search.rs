//! Runs vector searches: finds the allowed rows, and searches them as [`super::plan`] has decided.

use std::{
    cell::Cell,
    ops::{Bound, Range},
    time::Duration,
};

use holdfast_index::{
    AllowedRows, BitSet, Cancel, DistanceRange, Estimates, FlatCodes, HnswEffort, IvfIndex,
    IvfSearch, Neighbor, QueryVector, TermStatistics,
};
use holdfast_types::Metric;

use super::{
    Candidates, Prefetch, SealedSegment,
    beam::Beam,
    candidates::Comparison,
    indexes::VectorIndex,
    max_sim::Scope,
    plan::{Plan, graph_effort, nprobe, passing_vectors},
    visibility::RowSet,
};
use crate::{
    FilterMethod, GroupValue, Hit, Method, SearchSpec, SearchWork, SegmentError, TermSpec,
    by_element::Numbering,
    error::all,
    explain::FilterTrace,
    grouping,
    minhash::Signatures,
    rows,
    vectors::{LazyCodes, VectorColumn},
};

/// An exact search prefetches up to this number of vectors. More of them lie close enough together
/// for the disk's read-ahead.
const PREFETCHED_MAX: usize = 1_024;

impl SealedSegment {
    /// The nearest rows for each query vector, nearest first. With `group_by`, the rows of a group
    /// are adjacent.
    ///
    /// The search is exact if few rows pass the filter, if there is no index for the metric, or if
    /// `spec` asks for it. If an index finds fewer rows than it should, the search is repeated
    /// exactly.
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] if a query does not fit the field; [`SegmentError::Cancelled`].
    pub fn search(
        &self,
        spec: &SearchSpec,
        cancel: &Cancel,
    ) -> Result<Vec<Vec<Hit>>, SegmentError> {
        Ok(self.search_explained(spec, cancel)?.0)
    }

    /// Like [`Self::search`], and reports the work done.
    ///
    /// # Errors
    /// As [`Self::search`].
    pub fn search_explained(
        &self,
        spec: &SearchSpec,
        cancel: &Cancel,
    ) -> Result<(Vec<Vec<Hit>>, SearchWork), SegmentError> {
        self.search_prefetching(spec, &|_| {}, cancel)
    }

    /// Like [`Self::search_explained`], and calls `prefetch` with vectors before comparing them.
    ///
    /// # Errors
    /// As [`Self::search`].
    pub fn search_prefetching(
        &self,
        spec: &SearchSpec,
        prefetch: Prefetch<'_>,
        cancel: &Cancel,
    ) -> Result<(Vec<Vec<Hit>>, SearchWork), SegmentError> {
        if spec.metric.is_max_sim() {
            return self.search_lists(spec, prefetch, cancel);
        }
        let core = &*self.core;
        let schema = core.read_schema.get();
        let field = rows::check_search(&schema, spec)?;
        let column = core.vectors_or_null(field)?;
        let allowed = self.allowed_vectors(spec, &column, cancel)?;
        let plan = self.plan(spec, &column, &allowed);
        let mut search = VectorSearch::new(spec, &column, allowed, plan, cancel);
        search.prefetch = if_needed(prefetch);
        search.prepare_scan(self.flat_codes(spec), prefetch);
        let numbering = Numbering::of(&column);
        let answers = all(spec.queries.iter().map(|query| {
            let found: Vec<(Neighbor, Option<GroupValue>)> = match &spec.group_by {
                None => {
                    let found = search.nearest(query, spec.top_k)?;
                    found.into_iter().map(|n| (n, None)).collect()
                }
                Some(group_by) => {
                    let found = grouping::grouped(
                        group_by,
                        spec.top_k,
                        search.passing,
                        cancel,
                        |k| search.nearest(query, k),
                        |numbers| {
                            let rows = numbering.rows(numbers);
                            grouping::groups_of(group_by, |field| core.gather(field, &rows))
                        },
                    )?;
                    found.into_iter().map(|(n, g)| (n, Some(g))).collect()
                }
            };
            numbering.hits(found, |rows| core.hits(rows))
        }))?;
        Ok((answers, self.work_of(&search)))
    }

    /// Like [`Self::candidates`], by comparing all allowed rows of one of [`Self::parts_of_search`].
    ///
    /// # Errors
    /// As [`Self::search`].
    pub fn search_part(
        &self,
        spec: &SearchSpec,
        part: Range<usize>,
        cancel: &Cancel,
    ) -> Result<Candidates, SegmentError> {
        if spec.metric.is_max_sim() {
            return self.list_candidates(spec, Scope::Part(part), &|_| {}, cancel);
        }
        let schema = self.schema();
        let field = rows::check_search(&schema, spec)?;
        let column = self.core.vectors_or_null(field)?;
        let allowed = self.allowed_vectors(spec, &column, cancel)?;
        let passed = passing_vectors(&column, &allowed) as u64;
        let mut bits = BitSet::new(column.len());
        part.for_each(|row| bits.set(row));
        if let Some(allowed) = allowed.some() {
            bits.and(allowed);
        }
        let search =
            VectorSearch::new(spec, &column, RowSet::Some(bits.into()), Plan::Flat, cancel);
        Ok(Candidates {
            lists: search.flat_batch()?,
            hits_max: usize::MAX,
            work: SearchWork {
                passed,
                ..self.work_of(&search)
            },
        })
    }

    /// The first step of a search without `group_by`: the rows that may be hits, for
    /// [`crate::best_of_candidates`]. `rows_searched` is the number of live rows in all segments of the
    /// search.
    ///
    /// # Errors
    /// As [`Self::search`].
    pub fn candidates(
        &self,
        spec: &SearchSpec,
        rows_searched: usize,
        prefetch: Prefetch<'_>,
        cancel: &Cancel,
    ) -> Result<Candidates, SegmentError> {
        if spec.metric.is_max_sim() {
            let share = self.len() as f64 / rows_searched.max(self.len()).max(1) as f64;
            return self.list_candidates(spec, Scope::Share(share), prefetch, cancel);
        }
        let schema = self.schema();
        let field = rows::check_search(&schema, spec)?;
        let column = self.core.vectors_or_null(field)?;
        if let Some(found) = self.post_filtered(spec, &column, prefetch, cancel)? {
            return Ok(found);
        }
        let allowed = self.allowed_vectors(spec, &column, cancel)?;
        let passing = passing_vectors(&column, &allowed);
        let plan = self.plan_among(spec, column.positions(), passing, rows_searched);
        let beam = match plan {
            Plan::Index(VectorIndex::Hnsw(_)) => {
                Beam::of(spec, self.len() - self.deleted(), rows_searched)
            }
            Plan::Index(_) | Plan::Flat | Plan::Nothing => None,
        };
        let mut search = VectorSearch::new(spec, &column, allowed, plan, cancel);
        if spec.within.from != Bound::Unbounded {
            search.prefetch = if_needed(prefetch);
        }
        search.prepare_scan(self.flat_codes(spec), prefetch);
        let lists = spec.queries.iter();
        let lists = lists.map(|query| search.candidates(query, beam, prefetch));
        Ok(Candidates {
            lists: match search.plan {
                Plan::Flat if !column.is_ranged() && search.codes.is_none() => {
                    search.flat_batch()?
                }
                _ => all(lists)?,
            },
            hits_max: beam.map_or(usize::MAX, |beam| beam.hits_max),
            work: self.work_of(&search),
        })
    }

    /// The hits of a search whose slow conditions are tested only on the nearest rows. `None` if that
    /// does not pay.
    fn post_filtered(
        &self,
        spec: &SearchSpec,
        column: &VectorColumn,
        prefetch: Prefetch<'_>,
        cancel: &Cancel,
    ) -> Result<Option<Candidates>, SegmentError> {
        let is_by_row = column.lists().is_none();
        let Some(filter) = is_by_row.then(|| self.post_filter(spec, cancel)).flatten() else {
            return Ok(None);
        };
        let trace = FilterTrace::sealed(spec, self.id());
        let allowed = self.allowed(
            filter.fast.as_ref(),
            spec.at,
            spec.ttl_before,
            trace,
            cancel,
        )?;
        let allowed = filter.narrow(allowed);
        let plan = self.plan(spec, column, &allowed);
        if !matches!(plan, Plan::Index(_)) {
            return Ok(None);
        }
        let mut search = VectorSearch::new(spec, column, allowed, plan, cancel);
        search.prefetch = if_needed(prefetch);
        let mut lists = Vec::new();
        for query in spec.queries.iter() {
            match filter.hits(search.passing, |k| search.nearest(query, k))? {
                Some(hits) => lists.push(hits.into()),
                None => return Ok(None),
            }
        }
        let schema = self.schema();
        trace.add(FilterMethod::PostFilter, &filter.slow, &schema);
        // A dictionary is faster still, so this search counts towards its build as a scan would.
        self.core
            .dictionaries
            .record_scan(&filter.slow, &schema, search.passing);
        Ok(Some(Candidates {
            lists,
            hits_max: usize::MAX,
            work: self.work_of(&search),
        }))
    }

    fn work_of(&self, search: &VectorSearch<'_>) -> SearchWork {
        let (method, distances) = search.work.get();
        SearchWork {
            segment: self.core.id,
            is_growing: false,
            method,
            rows: search.column.len() as u64,
            passed: search.passing as u64,
            distances,
            time: Duration::ZERO,
        }
    }

    /// The statistics of terms over the visible rows.
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] if the field is not a sparse vector; [`SegmentError::Cancelled`].
    pub fn term_statistics(
        &self,
        spec: &TermSpec,
        cancel: &Cancel,
    ) -> Result<TermStatistics, SegmentError> {
        let core = &*self.core;
        let schema = core.read_schema.get();
        let field = schema
            .field_by_id(spec.field)
            .ok_or(SegmentError::UnknownField(spec.field))?;
        let column = core.vectors_or_null(field)?;
        let visible = core.visible(spec.at, spec.ttl_before)?.some().cloned();
        let rows = visible.clone();
        let lists = self
            .indexes
            .iter()
            .find_map(|index| index.vectors(spec.field, Metric::Bm25));
        let count = |terms: &[u32]| match lists {
            Some(VectorIndex::Sparse(lists)) => {
                let allow = rows.as_deref().map_or(AllowedRows::All, AllowedRows::Bits);
                Ok(lists.term_statistics(terms, allow, cancel)?)
            }
            _ => column.term_statistics(terms, rows.as_deref(), cancel),
        };
        core.terms.get(spec.field, visible, &spec.terms, count)
    }
}

/// Returns `prefetch`, or `None` if it currently ignores its argument because everything is in
/// memory.
fn if_needed(prefetch: Prefetch<'_>) -> Option<Prefetch<'_>> {
    let mut is_needed = false;
    prefetch(&mut std::iter::from_fn(|| {
        is_needed = true;
        None
    }));
    is_needed.then_some(prefetch)
}

/// One search over the allowed rows.
struct VectorSearch<'a> {
    spec: &'a SearchSpec,
    column: &'a VectorColumn,
    allowed: RowSet,
    /// Number of allowed rows that have a vector.
    passing: usize,
    plan: Plan<'a>,
    /// The codes by which an exact search rules out most rows.
    codes: Option<&'a FlatCodes>,
    /// Prefetches the vectors that an index compares during its own search.
    prefetch: Option<Prefetch<'a>>,
    cancel: &'a Cancel,
    /// The most expensive method so far, and the number of distances.
    work: Cell<(Method, u64)>,
}

impl<'a> VectorSearch<'a> {
    fn new(
        spec: &'a SearchSpec,
        column: &'a VectorColumn,
        allowed: RowSet,
        plan: Plan<'a>,
        cancel: &'a Cancel,
    ) -> Self {
        Self {
            spec,
            column,
            passing: passing_vectors(column, &allowed),
            plan,
            allowed,
            codes: None,
            prefetch: None,
            cancel,
            work: Cell::new((Method::Skipped, 0)),
        }
    }

    /// Gets the codes for an exact search. Without codes, prefetches the vectors if only a few pass
    /// the filter.
    fn prepare_scan(&mut self, codes: Option<&'a LazyCodes>, prefetch: Prefetch<'_>) {
        if !matches!(self.plan, Plan::Flat) {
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

    /// The allowed rows that may be hits.
    fn candidates(
        &self,
        query: &QueryVector,
        beam: Option<Beam>,
        prefetch: Prefetch<'_>,
    ) -> Result<Estimates, SegmentError> {
        let k = self.spec.top_k;
        let (wanted, limit) = beam.map_or((k, k), |beam| (beam.hits_max.min(k), beam.limit));
        let Some(found) = self.estimated(query, wanted, graph_effort(self.spec, limit))? else {
            return self.nearest(query, k).map(Estimates::from);
        };
        if found.len() < wanted.min(self.passing) {
            return self.flat(query, k).map(Estimates::from);
        }
        if found.len() <= Candidates::count_max(k) {
            return Ok(found);
        }
        let alone = Comparison {
            columns: &[Some(self.column)],
            spec: self.spec,
            query,
            prefetch,
            cancel: self.cancel,
        };
        let outcome = alone.run(vec![found])?.pop().unwrap_or_default();
        self.count(Method::Skipped, outcome.compared);
        if outcome.is_unsure {
            self.nearest(query, k).map(Estimates::from)
        } else {
            Ok(outcome.hits.into())
        }
    }

    /// The candidates of the index for the `k` nearest rows. `None` if it gives no estimates for
    /// this search.
    fn estimated(
        &self,
        query: &QueryVector,
        k: usize,
        effort: HnswEffort,
    ) -> Result<Option<Estimates>, SegmentError> {
        // Only exact distances tell which rows are beyond a lower bound.
        let (Plan::Index(index), Bound::Unbounded) = (&self.plan, self.spec.within.from) else {
            return Ok(None);
        };
        match index {
            VectorIndex::Hnsw(graph) => {
                let data = self.column.data()?;
                let (found, stats) =
                    graph.estimate(&data, query, k, effort, self.allow(), self.cancel)?;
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
            recall: self.spec.params.recall,
            allow: self.allow(),
            passing: self.passing,
            rows: self.column.rows(),
            within,
        }
    }

    /// The `k` nearest allowed rows with a distance in the requested range.
    fn nearest(&self, query: &QueryVector, k: usize) -> Result<Vec<Neighbor>, SegmentError> {
        match self.plan {
            Plan::Nothing => Ok(Vec::new()),
            Plan::Flat => self.flat(query, k),
            Plan::Index(index) => {
                let found = self.indexed(index, query, k)?;
                match found {
                    Some(found) => Ok(found),
                    None => self.flat(query, k),
                }
            }
        }
    }

    /// Prefetches the vectors at these positions.
    fn read_ahead(&self, positions: &[u32]) {
        if let Some(prefetch) = self.prefetch {
            self.column.prefetch(positions.iter().copied(), prefetch);
        }
    }

    fn count(&self, method: Method, distances: u64) {
        self.work
            .update(|(before, sum)| (before.max(method), sum + distances));
    }

    fn allow(&self) -> AllowedRows<'_> {
        match &self.allowed {
            RowSet::All => AllowedRows::All,
            RowSet::Some(bits) => AllowedRows::Bits(bits),
        }
    }

    fn flat(&self, query: &QueryVector, k: usize) -> Result<Vec<Neighbor>, SegmentError> {
        self.count(Method::ExactScan, self.passing as u64);
        let allowed = self.allowed.some();
        let positions = allowed.map(|bits| self.column.allowed_positions(bits));
        let allow = positions
            .as_deref()
            .map_or(AllowedRows::All, AllowedRows::Bits);
        let Some(codes) = self.codes else {
            return self.column.nearest(query, self.spec, allow, k, self.cancel);
        };
        let SearchSpec { metric, within, .. } = self.spec;
        let data = self.column.data()?;
        let found = codes.search(&data, query, *metric, allow, k, within, self.cancel)?;
        Ok(self.column.to_rows(found))
    }

    /// The exact hits of all query vectors.
    fn flat_batch(&self) -> Result<Vec<Estimates>, SegmentError> {
        let distances = self.passing * self.spec.queries.len();
        self.count(Method::ExactScan, distances as u64);
        let allowed = self.allowed.some();
        let positions = allowed.map(|bits| self.column.allowed_positions(bits));
        let allow = positions
            .as_deref()
            .map_or(AllowedRows::All, AllowedRows::Bits);
        let found = self.column.nearest_of_all(self.spec, allow, self.cancel)?;
        Ok(found.into_iter().map(Estimates::from).collect())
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
                let effort = graph_effort(self.spec, k);
                let one = |position: u32| self.read_ahead(&[position]);
                let read_ahead = self.prefetch.map(|_| &one as &dyn Fn(u32));
                let search = |within| {
                    let (found, stats) = graph.search_reading_ahead(
                        &data,
                        query,
                        k,
                        effort,
                        self.allow(),
                        (within, read_ahead),
                        self.cancel,
                    )?;
                    self.count(stats.method.into(), stats.distances);
                    Ok::<_, SegmentError>(found)
                };
                let within = &self.spec.within;
                if matches!(within.from, Bound::Unbounded) {
                    // The range has only an upper bound. A search without it finds the k nearest
                    // rows with the usual recall, and the first of them are those in the range.
                    let mut found = search(&DistanceRange::ALL)?;
                    let complete = found.len() >= k.min(self.passing);
                    found.retain(|n| within.contains(n.distance));
                    return Ok(complete.then_some(found));
                }
                let found = search(within)?;
                Ok((found.len() >= k.min(self.passing)).then_some(found))
            }
            // An IVF index scans further lists by itself until it has enough rows.
            VectorIndex::Ivf(lists) => {
                let search = self.in_lists(lists, k, &self.spec.within);
                let is_ranged = self.column.is_ranged() || lists.is_read_by_ranges();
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
                let found = lists.search(
                    &self.column.data()?,
                    query,
                    self.spec.params.scoring,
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
