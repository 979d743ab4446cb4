//! Vector searches of a growing segment, which compare the allowed rows chunk by chunk.

use std::{borrow::Cow, cell::Cell, time::Duration};

use holdfast_index::{AllowedRows, BATCH_QUERIES, BitSet, Cancel, FlatCodes, Neighbor};
use holdfast_types::CollectionSchema;

use super::{GrowingSegment, chunk::Chunk};
use crate::{
    Bounds, GroupValue, Hit, Method, SearchSpec, SearchWork, SegmentError,
    by_element::{Numbering, elements_of},
    filter::dictionary::GroupingRound,
    grouping, rows, table,
    vectors::VectorColumn,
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
    codes: Option<&'a FlatCodes>,
}

impl SearchedChunk<'_> {
    /// The allowed vectors for a search of `k` rows that needs no more rows of the groups `full`.
    fn outside_groups(
        &self,
        schema: &CollectionSchema,
        spec: &SearchSpec,
        full: &[GroupValue],
        k: usize,
        cancel: &Cancel,
    ) -> Result<Cow<'_, BitSet>, SegmentError> {
        let Some(round) = GroupingRound::of(spec, self.column, full, k) else {
            return Ok(Cow::Borrowed(&self.positions));
        };
        let rows = self
            .chunk
            .outside_groups(schema, round, self.rows.clone(), cancel)?;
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

impl GrowingSegment {
    /// The nearest rows for each query vector, nearest first. With `group_by`, the rows of a group
    /// are adjacent. The search is exact: it compares every visible row that passes the filter.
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
        // A matrix product is faster than codes.
        let is_batch = spec.queries.len() >= BATCH_QUERIES && spec.group_by.is_none();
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
            let passing = column.lists().map_or(bits, |_| &*positions).count();
            total += passing;
            // Codes would be built for the rows of all namespaces.
            let codes = (!is_batch && self.only.is_none())
                .then(|| chunk.codes(spec, passing))
                .flatten();
            let base = numbering.add(chunk.base() as u32, column);
            searched.push(SearchedChunk {
                chunk,
                rows: bits,
                base,
                column,
                positions,
                codes,
            });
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
            let nearest = |k: usize, full: &[GroupValue]| -> Result<Vec<Neighbor>, SegmentError> {
                let mut found = Vec::new();
                let mut within = spec.within.up_to(bounds.of(at));
                for part in &searched {
                    let positions = part.outside_groups(&schema, spec, full, k, cancel)?;
                    distances.update(|sum| sum + positions.count());
                    let allow = AllowedRows::Bits(&positions);
                    let near = match part.codes {
                        None => part.column.nearest(query, spec, allow, k, cancel)?,
                        Some(codes) => {
                            let data = part.column.data()?;
                            let metric = spec.metric;
                            let near =
                                codes.search(&data, query, metric, allow, k, &within, cancel);
                            part.column.to_rows(near?)
                        }
                    };
                    keep_nearest(&mut found, &near, part.base, k);
                    // Later chunks need not compare what is farther than the last hit.
                    if let Some(last) = found.last().filter(|_| found.len() == k) {
                        within = within.up_to(last.distance);
                    }
                }
                Ok(found)
            };
            let found = match &spec.group_by {
                None if is_batch => of_batch.into_iter().map(|n| (n, None)).collect(),
                None => nearest(spec.top_k, &[])?
                    .into_iter()
                    .map(|n| (n, None))
                    .collect(),
                Some(group_by) => {
                    let groups = |numbers: &[u32]| {
                        let rows = numbering.rows(numbers);
                        grouping::groups_of(group_by, |field| {
                            table::gather(&chunks, &schema, field, &rows)
                        })
                    };
                    let found =
                        grouping::grouped(group_by, spec.top_k, total, cancel, nearest, groups)?;
                    found.into_iter().map(|(n, g)| (n, Some(g))).collect()
                }
            };
            answers.push(numbering.hits(found, |rows| self.hits(&chunks, rows))?);
        }
        let work = SearchWork {
            segment: self.id,
            is_growing: true,
            method: if searched.iter().any(|part| part.codes.is_some()) {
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
