//! Runs vector searches: finds the allowed rows, and searches them as [`super::plan`] has decided.

use std::{
    ops::{Bound, Range},
    time::Duration,
};

use holdfast_index::{AllowedRows, BitSet, Cancel, Neighbor, QueryVector, TermStatistics};
use holdfast_types::Metric;

use super::{
    Candidates, Prefetch, SealedSegment,
    beam::Beam,
    candidates::CandidateList,
    indexes::VectorIndex,
    max_sim::Scope,
    plan::{Plan, passing_vectors},
    vector_search::VectorSearch,
    visibility::RowSet,
};
use crate::{
    Bounds, FilterMethod, GroupValue, Hit, SearchSpec, SearchWork, SegmentError, TermSpec,
    by_element::Numbering,
    error::all,
    explain::FilterTrace,
    filter::dictionary::{GroupingRound, Source},
    grouping, rows,
    vectors::VectorColumn,
};

/// The hits of each query vector, unless too few of its nearest rows pass, and the work that this took.
type PostFiltered = (Vec<Option<CandidateList>>, SearchWork);

impl SealedSegment {
    /// The nearest rows for each query vector, nearest first. With `group_by`, the rows of a group
    /// are adjacent.
    ///
    /// The search is exact if few rows pass the filter, if the vectors have neither an index for the
    /// metric nor 1-bit codes, or if `spec` asks for it. If an index finds fewer rows than it should,
    /// the search is repeated exactly.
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
                        |k, full| self.nearest_outside(full, &search, query, k),
                        |numbers| {
                            let rows = numbering.rows(numbers);
                            grouping::groups_of(group_by, |field| {
                                core.gather(field, &rows, spec.at)
                            })
                        },
                    )?;
                    found.into_iter().map(|(n, g)| (n, Some(g))).collect()
                }
            };
            numbering.hits(found, |rows| core.hits(rows))
        }))?;
        Ok((answers, self.work_of(&search)))
    }

    /// The `k` nearest rows of a grouping search. Leaves out rows of the groups `full`.
    fn nearest_outside(
        &self,
        full: &[GroupValue],
        search: &VectorSearch<'_>,
        query: &QueryVector,
        k: usize,
    ) -> Result<Vec<Neighbor>, SegmentError> {
        let VectorSearch {
            spec,
            column,
            cancel,
            ..
        } = *search;
        let Some(round) = GroupingRound::of(spec, column, full) else {
            return search.nearest(query, k);
        };
        let core = &*self.core;
        let mut rows = search.allowed.clone().into_bits(self.len());
        let gather = |field, rows: &[u32]| core.gather(field, rows, spec.at);
        let source = (&core.dictionaries, core as &dyn Source);
        let source = round.is_stored(&core.updates).then_some(source);
        round.remove_full_groups(source, &gather, &self.schema(), &mut rows, cancel)?;
        if rows.count() == search.allowed.count(self.len()) {
            return search.nearest(query, k);
        }
        let allowed = RowSet::Some(rows.into());
        let plan = self.plan(spec, column, &allowed);
        let narrowed = VectorSearch {
            codes: search.codes,
            prefetch: search.prefetch,
            ..VectorSearch::new(spec, column, allowed, plan, cancel)
        };
        let found = narrowed.nearest(query, k)?;
        let (method, distances) = narrowed.work.get();
        search.count(method, distances);
        Ok(found)
    }

    /// Like [`Self::candidates`], by scanning the allowed rows of one of [`Self::parts_of_search`].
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
        let passed = passing_vectors(&column, &allowed);
        let mut bits = BitSet::new(column.len());
        part.for_each(|row| bits.set(row));
        if let Some(allowed) = allowed.some() {
            bits.and(allowed);
        }
        let search = VectorSearch {
            passing_in_segment: passed,
            ..VectorSearch::new(spec, &column, RowSet::Some(bits.into()), Plan::Flat, cancel)
        };
        // All query vectors need the same blocks, so the first error names them all.
        let scan = |query| search.candidates(query, None, f32::INFINITY, &|_| {});
        Ok(Candidates {
            lists: spec.queries.iter().map(scan).collect::<Result<_, _>>()?,
            work: SearchWork {
                passed: passed as u64,
                ..self.work_of(&search)
            },
        })
    }

    /// The first step of a search without `group_by`: the rows that may be hits, for
    /// [`crate::best_of_candidates`]. `rows_searched` is the number of stored rows in all segments of the
    /// search, on whichever nodes they are. Rows beyond `bounds` may be left out.
    ///
    /// # Errors
    /// As [`Self::search`].
    pub fn candidates(
        &self,
        spec: &SearchSpec,
        rows_searched: usize,
        bounds: &Bounds,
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
        let (mut lists, earlier) = match self.post_filtered(spec, &column, prefetch, cancel)? {
            Some((lists, work)) if lists.iter().all(Option::is_some) => {
                let lists = lists.into_iter().flatten().collect();
                return Ok(Candidates { lists, work });
            }
            Some((lists, work)) => (lists, Some(work)),
            None => (Vec::new(), None),
        };
        let allowed = self.allowed_vectors(spec, &column, cancel)?;
        let passing = passing_vectors(&column, &allowed);
        let plan = self.plan_among(spec, column.positions(), passing, rows_searched);
        let beam = match plan {
            Plan::Index(VectorIndex::Hnsw(_)) => Beam::of(spec, self.len(), rows_searched),
            Plan::Index(_) | Plan::Flat | Plan::Nothing => None,
        };
        let mut search = VectorSearch::new(spec, &column, allowed, plan, cancel);
        let scans_signs = search.scans_signs(spec.top_k);
        if scans_signs || spec.within.from != Bound::Unbounded {
            search.prefetch = if_needed(prefetch);
        }
        search.prepare_scan(self.flat_codes(spec), prefetch);
        if let Some(work) = earlier {
            search.count(work.method, work.distances);
        }
        let of_query = |(at, query)| match lists.get_mut(at).and_then(Option::take) {
            Some(list) => Ok(list),
            None => search.candidates(query, beam, bounds.of(at), prefetch),
        };
        let is_batch = matches!(search.plan, Plan::Flat)
            && !scans_signs
            && !column.is_windowed()
            && search.codes.is_none()
            && earlier.is_none();
        Ok(Candidates {
            lists: if is_batch {
                search.flat_batch()?
            } else {
                all(spec.queries.iter().enumerate().map(of_query))?
            },
            work: self.work_of(&search),
        })
    }

    /// Searches the index without the slow conditions of the filter, and tests those only on the nearest
    /// rows. `None` if that does not pay for any query vector.
    fn post_filtered(
        &self,
        spec: &SearchSpec,
        column: &VectorColumn,
        prefetch: Prefetch<'_>,
        cancel: &Cancel,
    ) -> Result<Option<PostFiltered>, SegmentError> {
        if column.lists().is_some() || self.is_scanned(spec) {
            return Ok(None);
        }
        let Some(filter) = self.post_filter(spec, cancel)? else {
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
        let plan @ Plan::Index(_) = self.plan(spec, column, &allowed) else {
            return Ok(None);
        };
        let mut search = VectorSearch::new(spec, column, allowed, plan, cancel);
        search.prefetch = if_needed(prefetch);
        let lists = all(spec.queries.iter().map(|query| {
            let hits = filter.hits(search.passing, |k| search.nearest(query, k))?;
            Ok(hits.map(CandidateList::from))
        }))?;
        if lists.iter().any(Option::is_some) {
            trace.add(FilterMethod::PostFilter, &filter.slow, &self.schema());
        }
        Ok(Some((lists, self.work_of(&search))))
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
