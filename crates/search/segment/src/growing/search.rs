//! Vector searches of a growing segment, by the 1-bit codes of all chunks together or exactly.

use std::{borrow::Cow, cell::Cell, sync::Arc, time::Duration};

use holdfast_index::{
    AllowedRows, BATCH_QUERIES, BitSet, Cancel, FlatCodes, Neighbor, QueryVector, RankedNeighbor,
};
use holdfast_types::CollectionSchema;

use super::{GrowingSegment, chunk::Chunk};
use crate::{
    Bounds, GroupValue, Hit, Method, SearchSpec, SearchWork, SegmentError,
    by_element::{Numbering, elements_of},
    filter::dictionary::GroupingRound,
    grouping, rows,
    updates::UpdatedRows,
    vectors::{ColumnScan, VectorColumn},
};

/// The part of a search that is in one chunk.
struct SearchedChunk<'a> {
    chunk: &'a Chunk,
    /// The allowed rows.
    rows: &'a BitSet,
    /// The number of the chunk's first vector in the search's [`Numbering`].
    base: u32,
    column: &'a VectorColumn,
    /// The allowed vectors.
    positions: Cow<'a, BitSet>,
    /// The codes for an exact search.
    codes: Option<&'a FlatCodes>,
}

impl SearchedChunk<'_> {
    /// The allowed vectors for a search that needs no more rows of the groups `full`.
    fn outside_groups(
        &self,
        schema: &CollectionSchema,
        spec: &SearchSpec,
        full: &[GroupValue],
        updates: &UpdatedRows,
        cancel: &Cancel,
    ) -> Result<Cow<'_, BitSet>, SegmentError> {
        let Some(round) = GroupingRound::of(spec, self.column, full) else {
            return Ok(Cow::Borrowed(&self.positions));
        };
        let rows = self.chunk.outside_groups(
            schema,
            &round,
            self.rows.clone(),
            (updates, spec.at),
            cancel,
        )?;
        Ok(Cow::Owned(
            self.column.allowed_positions(&rows).into_owned(),
        ))
    }
}

/// Adds the hits of a chunk whose numbers begin at `base`, and keeps the `k` nearest of all, in order.
fn keep_nearest(found: &mut Vec<Neighbor>, near: &[Neighbor], base: u32, k: usize) {
    found.extend(near.iter().map(|n| Neighbor {
        row: n.row + base,
        ..*n
    }));
    // Both parts are sorted, and this sort only merges them.
    found.sort();
    found.truncate(k);
}

/// The search of all chunks for one query vector. A grouping search takes several.
struct Round<'a> {
    spec: &'a SearchSpec,
    query: &'a QueryVector,
    k: usize,
    /// Rows whose rank is beyond this may be left out.
    bound: f32,
    parts: &'a [SearchedChunk<'a>],
    /// The allowed vectors of each part.
    positions: &'a [Cow<'a, BitSet>],
    cancel: &'a Cancel,
}

impl Round<'_> {
    /// `chunks` are all chunks of the segment, also those without allowed rows.
    fn by_signs(&self, chunks: &[Arc<Chunk>]) -> Result<Vec<RankedNeighbor>, SegmentError> {
        let spec = self.spec;
        let columns = chunks.iter().filter_map(|chunk| chunk.vectors(spec.field));
        let Some(first) = columns.clone().next() else {
            return Ok(Vec::new());
        };
        let encoder = first.sign_encoder_of_chunks(columns, spec.metric)?;
        let mut scan = ColumnScan::new(spec);
        for (part, positions) in self.parts.iter().zip(self.positions) {
            scan.add(part.column, AllowedRows::Bits(positions), part.base)?;
        }
        let wanted = (self.k, self.bound);
        scan.nearest(encoder, self.query, wanted, &|_| {}, self.cancel)
    }

    fn exactly(&self) -> Result<Vec<RankedNeighbor>, SegmentError> {
        let Self {
            spec,
            query,
            k,
            cancel,
            ..
        } = *self;
        let mut found = Vec::new();
        let mut within = spec.within.up_to(self.bound);
        for (part, positions) in self.parts.iter().zip(self.positions) {
            let allow = AllowedRows::Bits(positions);
            let near = match part.codes {
                None => part.column.nearest(query, spec, allow, k, cancel)?,
                Some(codes) => {
                    let data = part.column.data()?;
                    let near = codes.search(&data, query, spec.metric, allow, k, &within, cancel);
                    part.column.to_rows(near?)
                }
            };
            keep_nearest(&mut found, &near, part.base, k);
            // Later chunks need not compare what is farther than the last hit.
            if let Some(last) = found.last().filter(|_| found.len() == k) {
                within = within.up_to(last.distance);
            }
        }
        Ok(found.into_iter().map(RankedNeighbor::from).collect())
    }
}

impl GrowingSegment {
    /// Whether searches use codes. Those of a namespace do not, because codes would be built for the
    /// rows of all namespaces.
    fn may_have_codes(&self) -> bool {
        self.only.is_none()
    }

    /// The nearest rows for each query vector, nearest first. With `group_by`, the rows of a group
    /// are adjacent. The search is exact if few rows pass the filter, if the vectors have no 1-bit
    /// codes, or if `spec` asks for it.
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
        self.search_bounded(spec, &Bounds::NONE, cancel)
    }

    /// Like [`Self::search_explained`], but rows beyond `bounds` may be left out. A search with
    /// `group_by` must have no bounds.
    ///
    /// # Errors
    /// As [`Self::search`].
    pub fn search_bounded(
        &self,
        spec: &SearchSpec,
        bounds: &Bounds,
        cancel: &Cancel,
    ) -> Result<(Vec<Vec<Hit>>, SearchWork), SegmentError> {
        let schema = self.read_schema.get();
        let field = rows::check_search(&schema, spec)?;
        if spec.metric.is_max_sim() {
            return self.search_lists(spec, field, cancel);
        }
        let chunks = self.snapshot();
        let allowed = self.allowed_by_search(&chunks, spec, cancel)?;
        let mut total = 0;
        let mut numbering = Numbering::default();
        let mut searched = Vec::with_capacity(allowed.len());
        for (chunk, bits) in &allowed {
            // If the field was added after these rows, none of them has a vector.
            let Some(column) = chunk.vectors(spec.field) else {
                continue;
            };
            let positions = match column.lists() {
                None => column.allowed_positions(bits),
                Some(lists) => {
                    let passing = match &spec.filter {
                        Some(filter) => chunk.passing_elements(&schema, filter, bits, cancel)?,
                        None => None,
                    };
                    Cow::Owned(passing.unwrap_or_else(|| elements_of(lists, bits)))
                }
            };
            total += positions.count();
            let base = numbering.add(chunk.base() as u32, column);
            searched.push(SearchedChunk {
                chunk,
                rows: bits,
                base,
                column,
                positions,
                codes: None,
            });
        }
        let first = searched.first().filter(|_| self.may_have_codes());
        let is_exact =
            first.is_none_or(|it| !it.column.is_scanned_by_signs(spec, total, spec.top_k));
        // A matrix product is faster than the codes of an exact search.
        let is_batch = is_exact && spec.queries.len() >= BATCH_QUERIES && spec.group_by.is_none();
        if is_exact && !is_batch && self.may_have_codes() {
            for part in &mut searched {
                part.codes = part.chunk.codes(spec, part.positions.count());
            }
        }
        let distances = Cell::new(0);
        let mut answers = Vec::with_capacity(spec.queries.len());
        let mut batch = vec![Vec::new(); spec.queries.len()];
        if is_batch {
            distances.set(batch.len() * total);
            for part in &searched {
                let allow = AllowedRows::Bits(&part.positions);
                let near = part.column.nearest_of_all(spec, allow, cancel)?;
                for (found, near) in batch.iter_mut().zip(near) {
                    keep_nearest(found, &near, part.base, spec.top_k);
                }
            }
        }
        for (at, (query, of_batch)) in spec.queries.iter().zip(batch).enumerate() {
            let nearest = |k: usize, full: &[GroupValue]| -> Result<_, SegmentError> {
                let positions = searched
                    .iter()
                    .map(|part| part.outside_groups(&schema, spec, full, &self.updates, cancel))
                    .collect::<Result<Vec<_>, _>>()?;
                let passing = positions.iter().map(|it| it.count()).sum();
                distances.update(|sum| sum + passing);
                let round = Round {
                    spec,
                    query,
                    k,
                    bound: bounds.of(at),
                    parts: &searched,
                    positions: &positions,
                    cancel,
                };
                if !is_exact && searched[0].column.is_scanned_by_signs(spec, passing, k) {
                    round.by_signs(&chunks)
                } else {
                    round.exactly()
                }
            };
            let hits = |rows| self.hits(&chunks, rows);
            answers.push(match &spec.group_by {
                None if is_batch => {
                    numbering.hits(of_batch.into_iter().map(|n| (n, None)).collect(), hits)?
                }
                None => numbering.ranked_hits(&nearest(spec.top_k, &[])?, hits)?,
                Some(group_by) => {
                    let nearest = |k, full: &[GroupValue]| {
                        Ok(nearest(k, full)?.iter().map(|it| it.neighbor).collect())
                    };
                    let groups = |numbers: &[u32]| {
                        let rows = numbering.rows(numbers);
                        grouping::groups_of(group_by, |field| {
                            self.gather(&chunks, field, &rows, spec.at)
                        })
                    };
                    let found =
                        grouping::grouped(group_by, spec.top_k, total, cancel, nearest, groups)?;
                    numbering.hits(found.into_iter().map(|(n, g)| (n, Some(g))).collect(), hits)?
                }
            });
        }
        let work = SearchWork {
            segment: self.id,
            is_growing: true,
            method: if !is_exact {
                Method::SignScan
            } else if searched.iter().any(|part| part.codes.is_some()) {
                Method::CodeScan
            } else if searched.is_empty() {
                Method::Skipped
            } else {
                Method::ExactScan
            },
            rows: chunks.iter().map(|chunk| chunk.len() as u64).sum(),
            passed: total as u64,
            distances: distances.get() as u64,
            time: Duration::ZERO,
        };
        Ok((answers, work))
    }
}
