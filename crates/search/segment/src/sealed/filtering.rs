//! Finds the rows that pass a filter: from the cache, by indexes or dictionaries, or from the columns.

use std::sync::Arc;

use arrow_array::RecordBatch;
use holdfast_expr::{FieldAccess, Predicate};
use holdfast_index::{BitSet, Cancel};
use holdfast_types::{CollectionSchema, PkList, Timestamp, TtlCutoff};
use roaring::RoaringBitmap;

use super::{
    Core, FilterCache, SealedSegment,
    filter_cache::{self, Answer},
    visibility::RowSet,
};
use crate::{
    FilterMethod, SearchSpec, SegmentError,
    by_element::elements_of,
    explain::FilterTrace,
    fields,
    filter::{
        self, TextMatches,
        dictionary::{self, ColumnParts},
        estimate::{FilterEstimate, is_brief},
        truth,
    },
    updates::UpdatedFilter,
    vectors::VectorColumn,
};

/// Filtering a row of a compressed column takes about as long as filtering this many plain ones.
const COMPRESSED_ROW_WORK: usize = 8;

impl SealedSegment {
    /// Estimates the cost of [`Self::prepare_filter`], in the unit of [`Self::search_cost`].
    /// Returns 0 if no preparation is needed, and `None` if the cost is unknown or the result would
    /// not be cached.
    #[must_use]
    pub fn filter_cost(&self, filter: &Predicate, at: Timestamp) -> Option<u64> {
        if self.cached(filter, at).is_some() {
            return Some(0);
        }
        self.estimate(filter).map(|estimate| estimate.cost)
    }

    /// Estimates a filter's cost and passing rows without evaluating it. `None` if the cost is
    /// unpredictable, or the filter is too long to estimate quickly and the segment is not small.
    pub(super) fn estimate(&self, filter: &Predicate) -> Option<FilterEstimate> {
        let schema = self.schema();
        let rows = self.len();
        if !self.core.updates.fields_read_by(filter).is_empty() {
            return None;
        }
        if !is_brief(filter, &schema) {
            return FilterEstimate::of_scan(Some(filter), rows).filter(|_| {
                rows < filter_cache::ROWS_MIN && !self.core.compressed.is_read_by(filter)
            });
        }
        let by_index =
            |conjuncts: &[Predicate]| match conjuncts.first()?.pk_equals(schema.primary().id) {
                Some(keys) => Some((keys.len(), 1)),
                None => self.look_up(conjuncts, |lists| lists.count()),
            };
        let scan_cost = |condition: &Predicate| self.core.scan_cost(condition);
        FilterEstimate::of_lookups(
            filter,
            &schema,
            &self.core.dictionaries,
            by_index,
            scan_cost,
        )
    }

    /// Evaluates and caches a filter that has a [`Self::filter_cost`], so that the cost of a search
    /// with it is known. Errors are ignored here; the search reports them.
    pub fn prepare_filter(&self, filter: &Predicate, at: Timestamp) {
        if self.len() >= filter_cache::ROWS_MIN && self.cached(filter, at).is_none() {
            drop(self.evaluate_and_cache(filter, at, FilterTrace::default(), &Cancel::new()));
        }
    }

    /// The timestamp of the last update up to `at` that can change the result of a filter.
    fn last_update(&self, filter: &Predicate, at: Timestamp) -> Timestamp {
        let updates = &self.core.updates;
        updates.last_update(&updates.fields_read_by(filter), at)
    }

    /// All rows that pass a filter at `at`, if an earlier read has found them.
    fn cached(&self, filter: &Predicate, at: Timestamp) -> Option<Arc<BitSet>> {
        let known = self.core.filters.get(filter, self.schema().version)?;
        (known.updated == self.last_update(filter, at)).then_some(known.rows)
    }

    /// Finds all rows that pass a filter at `at`, and caches them. If the cache has the answer for
    /// another timestamp, only the rows that were updated in between are tested.
    fn evaluate_and_cache(
        &self,
        filter: &Predicate,
        at: Timestamp,
        trace: FilterTrace<'_>,
        cancel: &Cancel,
    ) -> Result<Arc<BitSet>, SegmentError> {
        let core = &*self.core;
        let version = self.schema().version;
        let updated = self.last_update(filter, at);
        let rows = Arc::new(match core.filters.get(filter, version) {
            None => self.passing(RowSet::All, (filter, at), trace, cancel)?,
            Some(known) => {
                let period = (known.updated, at);
                let changed = core
                    .updates
                    .rows_between(&filter.fields(), period, self.len());
                let mut rows = Arc::unwrap_or_clone(known.rows);
                rows.and_not(&changed);
                let changed = RowSet::Some(changed.into());
                rows.or(&self.passing(changed, (filter, at), trace, cancel)?);
                rows
            }
        });
        let answer = Answer {
            rows: Arc::clone(&rows),
            updated,
        };
        core.filters.insert(filter, version, answer);
        Ok(rows)
    }

    /// An upper bound on the number of rows that pass a filter. `None` if finding them may take
    /// long.
    pub(super) fn passing_max(&self, filter: &Predicate, at: Timestamp) -> Option<usize> {
        if self.len() < filter_cache::ROWS_MIN {
            return self.estimate(filter).map(|estimate| estimate.rows_max);
        }
        self.cached(filter, at).map(|rows| rows.count())
    }

    /// The rows that are visible and for which the filter is true.
    pub(super) fn allowed(
        &self,
        filter: Option<&Predicate>,
        at: Timestamp,
        ttl_before: Option<TtlCutoff>,
        trace: FilterTrace<'_>,
        cancel: &Cancel,
    ) -> Result<RowSet, SegmentError> {
        if let Some(filter) = filter.filter(|filter| self.core.rules_out(filter)) {
            trace.add(FilterMethod::ValueRanges, filter, &self.schema());
            return Ok(RowSet::Some(Arc::new(BitSet::new(self.len()))));
        }
        let visible = self.core.visible(at, ttl_before)?;
        let Some(filter) = filter.filter(|f| !f.is_always_true()) else {
            return Ok(visible);
        };
        let schema = self.schema();
        let cached = self.cached(filter, at);
        if cached.is_none() {
            self.core.build_dictionaries(filter, cancel);
        }
        let only_visible = |visible| {
            let passing = self.passing(visible, (filter, at), trace, cancel)?;
            Ok(RowSet::Some(passing.into()))
        };
        let mut passing = match cached {
            Some(passing) => {
                trace.add(FilterMethod::Cache, filter, &schema);
                passing
            }
            None if self.deleted() <= self.len() / 2
                && FilterCache::admits(filter, &schema, self.len()) =>
            {
                match self.evaluate_and_cache(filter, at, trace, cancel) {
                    // Retry with only the visible rows: the row that caused the error may have been
                    // deleted for that very reason.
                    Err(SegmentError::Invalid(_)) if visible.some().is_some() => {
                        return only_visible(visible);
                    }
                    passing => passing?,
                }
            }
            None => return only_visible(visible),
        };
        if let Some(visible) = visible.some() {
            Arc::make_mut(&mut passing).and(visible);
        }
        Ok(RowSet::Some(passing))
    }

    /// Returns the vectors that a search of `column` may find: the allowed rows, or for arrays, the
    /// elements of those rows that pass the filter.
    pub(super) fn allowed_vectors(
        &self,
        spec: &SearchSpec,
        column: &VectorColumn,
        cancel: &Cancel,
    ) -> Result<RowSet, SegmentError> {
        let filter = spec.filter.as_deref();
        let trace = FilterTrace::sealed(spec, self.id());
        let rows = self.allowed(filter, spec.at, spec.ttl_before, trace, cancel)?;
        let (Some(lists), Some(bits)) = (column.lists(), rows.some()) else {
            return Ok(rows);
        };
        let passing = match filter {
            Some(filter) if column.len() > 0 => self.passing_elements(filter, bits, cancel)?,
            _ => None,
        };
        let elements = passing.unwrap_or_else(|| elements_of(lists, bits));
        Ok(RowSet::Some(Arc::new(elements)))
    }

    /// Returns the subset of `rows` for which the filter is true at a timestamp.
    pub(super) fn passing(
        &self,
        rows: RowSet,
        (filter, at): (&Predicate, Timestamp),
        trace: FilterTrace<'_>,
        cancel: &Cancel,
    ) -> Result<BitSet, SegmentError> {
        let stored_passing = |condition: &Predicate, rows: BitSet| {
            let rows = RowSet::Some(rows.into());
            match self.filter_by_indexes(rows, condition, trace, cancel)? {
                (bits, Some(rest)) => self.scan(&rest, bits, trace, cancel),
                (bits, None) => Ok(bits),
            }
        };
        let read = UpdatedFilter {
            updates: &self.core.updates,
            at,
            schema: &self.schema(),
            stored_values: &|field, rows| self.core.gather_stored(field, rows),
            stored_passing: &stored_passing,
            trace,
            cancel,
        };
        read.passing(filter, rows.into_bits(self.len()))
    }

    /// Returns the subset of `rows` for which the filter is true, by reading their columns.
    fn scan(
        &self,
        filter: &Predicate,
        mut rows: BitSet,
        trace: FilterTrace<'_>,
        cancel: &Cancel,
    ) -> Result<BitSet, SegmentError> {
        let core = &*self.core;
        trace.add(FilterMethod::Scan, filter, &self.schema());
        let texts = self.text_matches(filter, cancel)?;
        for chunk in 0..core.scalars.chunks() {
            if let Some(words) = core.passing_in_chunk(chunk, filter, &texts, &rows, cancel)? {
                rows = with_words(rows, core.scalars.rows_of(chunk).start, &words);
            }
        }
        Ok(rows)
    }

    /// The text matches of a filter, with the rows that the text indexes know.
    pub(super) fn text_matches<'p>(
        &self,
        filter: &'p Predicate,
        cancel: &Cancel,
    ) -> Result<TextMatches<'p>, SegmentError> {
        let schema = self.core.read_schema.get();
        TextMatches::prepare(filter, &schema, cancel, |condition| {
            self.eval_by_index(condition, cancel)
        })
    }

    /// Evaluates those conditions of the filter that indexes, dictionaries or the primary keys can answer.
    /// Returns the rows of `visible` that pass them, and the rest of the filter.
    pub(super) fn filter_by_indexes(
        &self,
        visible: RowSet,
        filter: &Predicate,
        trace: FilterTrace<'_>,
        cancel: &Cancel,
    ) -> Result<(BitSet, Option<Predicate>), SegmentError> {
        let core = &*self.core;
        let rows = core.keys.len();
        let mut bits = visible.into_bits(rows);
        let mut rest: Vec<&Predicate> = Vec::new();
        let schema = core.read_schema.get();
        let primary = schema.primary().id;
        let mut conjuncts = filter.conjuncts();
        while let Some(condition) = conjuncts.first() {
            cancel.check()?;
            let answered = if condition.is_always_true() {
                1
            } else if let Some(keys) = condition.pk_equals(primary) {
                bits.and(&core.rows_of(&keys));
                1
            } else if let Some((passing, answered)) = self.look_up(conjuncts, |it| it.to_bits()) {
                bits.and(&passing);
                answered
            } else if let Some(passing) = self.eval_by_index(condition, cancel) {
                bits.and(&BitSet::from_rows(&passing, rows));
                1
            } else {
                if let Some(candidates) = self.element_candidates(condition, cancel) {
                    bits.and(&BitSet::from_rows(&candidates, rows));
                }
                let has_prefilter = self.indexes.iter().any(|it| it.prefilter().is_some());
                if has_prefilter && let Some(candidates) = self.candidates_of(condition, cancel) {
                    bits.and(&BitSet::from_rows(&candidates, rows));
                }
                if let Some(candidates) = self.spatial_candidates(condition, cancel) {
                    bits.and(&candidates);
                }
                rest.push(condition);
                conjuncts = &conjuncts[1..];
                continue;
            };
            for condition in &conjuncts[..answered] {
                trace.add(FilterMethod::Index, condition, &schema);
            }
            conjuncts = &conjuncts[answered..];
        }
        let scan = |condition: &Predicate, rows| self.scan(condition, rows, trace, cancel);
        let (bits, mut rest) = core
            .dictionaries
            .apply(rest, &schema, bits, scan, trace, cancel)?;
        rest.sort_by_cached_key(|condition| filter::cost(condition));
        Ok((bits, filter::all_of(&rest)))
    }

    /// Returns a superset of the rows for which the condition is true. `None` if no index narrows
    /// them down, or the work is cancelled.
    pub(super) fn candidates_of(
        &self,
        condition: &Predicate,
        cancel: &Cancel,
    ) -> Option<RoaringBitmap> {
        cancel.check().ok()?;
        let of_child = |child: &Predicate| {
            let candidates = self.candidates_of(child, cancel);
            candidates.or_else(|| self.eval_by_index(child, cancel))
        };
        match condition {
            Predicate::And(children) => children.iter().filter_map(of_child).reduce(|a, b| a & b),
            Predicate::Or(children) => {
                let mut each = children.iter().map(of_child);
                each.try_fold(RoaringBitmap::new(), |all, rows| Some(all | rows?))
            }
            leaf => {
                let mut prefilters = self.indexes.iter().filter_map(|index| index.prefilter());
                prefilters.find_map(|(field, prefilter, index)| {
                    prefilter.candidates(field, index, leaf, cancel)
                })
            }
        }
    }
}

impl dictionary::Source for Core {
    fn read<'a>(
        &'a self,
        access: &'a FieldAccess,
        schema: &'a CollectionSchema,
    ) -> ColumnParts<'a> {
        let of_chunk = move |chunk| -> ColumnParts<'a> {
            let batch = self.scalars.project(chunk, vec![access]);
            match batch.and_then(|batch| fields::column(&batch, schema, access.field)) {
                Ok(stored) => Box::new(self.compressed.decompress_in_parts(access.field, stored)),
                Err(error) => Box::new(std::iter::once(Err(error))),
            }
        };
        Box::new((0..self.scalars.chunks()).flat_map(of_chunk))
    }
}

impl Core {
    /// Builds the dictionaries that are due for this filter. That takes about as long as a scan.
    pub(super) fn build_dictionaries(&self, filter: &Predicate, cancel: &Cancel) {
        let schema = self.read_schema.get();
        self.dictionaries.build_due(filter, &schema, self, cancel);
    }

    /// All rows with these keys.
    pub(super) fn rows_of(&self, keys: &PkList) -> BitSet {
        let mut bits = BitSet::new(self.keys.len());
        for row in self.keys.rows_of_all(keys) {
            bits.set(row);
        }
        bits
    }

    /// The rows of one chunk that are in `bits` and pass the filter. `None` if `bits` has no row of
    /// the chunk.
    pub(super) fn passing_in_chunk(
        &self,
        chunk: usize,
        filter: &Predicate,
        texts: &TextMatches<'_>,
        bits: &BitSet,
        cancel: &Cancel,
    ) -> Result<Option<Vec<u64>>, SegmentError> {
        cancel.check()?;
        let rows = self.scalars.rows_of(chunk);
        // Chunks start at whole words, which was checked when the segment was opened.
        let words = rows.start / 64..rows.end.div_ceil(64);
        let selected = &bits.words()[words];
        let selected_rows = truth::count(selected);
        if selected_rows == 0 {
            return Ok(None);
        }
        let schema = self.read_schema.get();
        let is_compressed = self.compressed.is_read_by(filter);
        let work = selected_rows
            * if is_compressed {
                COMPRESSED_ROW_WORK
            } else {
                1
            };
        let batch = self.batch_to_filter(chunk, filter, &schema, work)?;
        self.dictionaries.record_scan(filter, &schema, work);
        let passing = |batch: &RecordBatch, first_row: usize, selected: &[u64]| {
            let slice = filter::Slice {
                batch,
                schema: &schema,
                first_row: rows.start + first_row,
                texts,
            };
            filter::passing(filter, slice, selected, cancel)
        };
        if !is_compressed {
            return passing(&batch, 0, selected).map(Some);
        }
        let mut words = vec![0; selected.len()];
        let selected = BitSet::from_words(selected.to_vec(), rows.len());
        let (fields, needed) = (filter.fields(), texts.fields_whose_values_are_read(filter));
        for window in self
            .compressed
            .windows(&batch, (&fields, &needed), &selected)
        {
            let window = window?;
            let found = passing(&window.batch, window.first_row, window.selected.words())?;
            for (word, found) in words[window.first_row / 64..].iter_mut().zip(found) {
                *word |= found;
            }
        }
        Ok(Some(words))
    }

    /// The cost of evaluating a condition for all rows, if it is known and small for each row.
    pub(super) fn scan_cost(&self, condition: &Predicate) -> Option<u64> {
        let cost = filter::cost_for(condition, self.keys.len());
        cost.filter(|_| !self.compressed.is_read_by(condition))
    }

    /// A chunk with the columns that the filter reads, as they are stored.
    pub(super) fn batch_to_filter(
        &self,
        chunk: usize,
        filter: &Predicate,
        schema: &CollectionSchema,
        selected_rows: usize,
    ) -> Result<RecordBatch, SegmentError> {
        let rows = self.scalars.rows_of(chunk);
        let batch = self.scalars.batch(chunk, filter, selected_rows)?;
        let batch = filter::with_presence(filter, &batch, schema, |field| {
            let field = schema
                .field_by_id(field)
                .ok_or(SegmentError::UnknownField(field))?;
            Ok(self.vectors_or_null(field)?.presence(rows.clone()))
        })?;
        Ok(batch.into_owned())
    }
}

/// Overwrites `bits` with `words`, starting at row `base`.
fn with_words(bits: BitSet, base: usize, words: &[u64]) -> BitSet {
    let len = bits.len();
    let mut all = bits.into_words();
    all[base / 64..base / 64 + words.len()].copy_from_slice(words);
    BitSet::from_words(all, len)
}
