//! Reads of a sealed segment other than search: query, count and fetch.

use arrow_array::RecordBatch;
use holdfast_index::{BitSet, Cancel};
use holdfast_types::{FieldId, Namespace, PkList, RowIdx, Timestamp};

use super::{Prefetch, SealedSegment, visibility::RowSet};
use crate::{
    FoundRow, Holder, Input, MatchingPart, MatchingRows, QuerySpec, RowRef, Rows, SegmentError,
    SummaryQuery,
    error::all,
    explain::FilterTrace,
    filter::{TextMatches, estimate::FOUND_ROW_COST},
    table,
};

impl SealedSegment {
    /// The time of [`Self::find`] or [`Self::count`], in the unit of [`Self::search_cost`]. `None` if it
    /// is not known in advance.
    #[must_use]
    pub fn query_cost(&self, spec: &QuerySpec) -> Option<u64> {
        if self.is_read_by_ranges() {
            return None;
        }
        let rows = self.len();
        let checks_rows =
            spec.ttl_before.is_some() || spec.at < self.core.stats.max_ts || spec.after.is_some();
        let mut cost = if checks_rows { rows * 8 } else { rows / 4 } as u64;
        let mut found = spec.limit.unwrap_or(rows).min(rows);
        if let Some(filter) = &spec.filter {
            let estimate = self.estimate(filter)?;
            cost = cost.saturating_add(estimate.cost);
            found = found.min(estimate.rows_max);
        }
        // Each key is looked up, whether the segment has it or not.
        let found = spec.keys.as_ref().map_or(found, PkList::len);
        Some(cost.saturating_add(found as u64 * FOUND_ROW_COST))
    }

    /// Rows by filter or key, ordered by key, with the newest row of each key. Rows are stored in
    /// that order, so with a limit the filter is evaluated only as far as necessary.
    ///
    /// # Errors
    /// [`SegmentError::UnknownField`]; [`SegmentError::Cancelled`].
    pub fn query(&self, spec: &QuerySpec, cancel: &Cancel) -> Result<Rows, SegmentError> {
        let found = self.find(spec, cancel)?;
        let rows: Vec<RowIdx> = found.iter().map(|found| found.row).collect();
        Ok(Rows {
            batch: self.fetch(&rows, &spec.columns(&self.core.read_schema.get()), spec.at)?,
            is_cut: false,
        })
    }

    /// The rows that [`Self::query`] returns, without their fields.
    ///
    /// # Errors
    /// [`SegmentError::Cancelled`].
    pub fn find(&self, spec: &QuerySpec, cancel: &Cancel) -> Result<Vec<FoundRow>, SegmentError> {
        let core = &*self.core;
        let mut found: Vec<FoundRow> = Vec::new();
        let limit = spec.limit.unwrap_or(usize::MAX);
        let mut skipped_until = 0;
        self.each_passing(spec, cancel, &mut |row| {
            if row < skipped_until {
                return true;
            }
            let row = FoundRow {
                key: core.keys.get(row),
                ts: Timestamp::default(),
                row: RowIdx(row as u32),
            };
            // Versions of the same key are adjacent, oldest first.
            if found.last().is_some_and(|last| last.key == row.key) {
                found.pop();
            } else if found.len() == limit {
                return false;
            }
            if spec.one_per_namespace
                && let Some(namespace) = Namespace::of_key(&row.key)
            {
                skipped_until = core.keys.after(&namespace.end());
            }
            found.push(row);
            true
        })?;
        let rows: Vec<u32> = found.iter().map(|found| found.row.0).collect();
        for (found, ts) in found.iter_mut().zip(core.scalars.timestamps(&rows)?) {
            found.ts = ts;
        }
        Ok(found)
    }

    /// Number of visible rows for which the filter is true. With an `element_filter`, the number of
    /// their elements that pass it.
    ///
    /// # Errors
    /// As for [`Self::query`]. `fields` and `limit` have no effect.
    pub fn count(&self, spec: &QuerySpec, cancel: &Cancel) -> Result<u64, SegmentError> {
        if let Some(filter) = &spec.filter
            && filter.element_filter().is_some()
        {
            let mut rows = BitSet::new(self.len());
            self.each_passing(spec, cancel, &mut |row| {
                rows.set(row);
                true
            })?;
            if rows.count() == 0 {
                return Ok(0);
            }
            let elements = self.passing_elements(filter, &rows, cancel)?;
            return Ok(elements.map_or(0, |elements| elements.count() as u64));
        }
        if spec.keys.is_none() && spec.after.is_none() {
            let allowed = self.allowed_by_query(spec, cancel)?;
            return Ok(allowed.count(self.len()) as u64);
        }
        let mut count = 0;
        self.each_passing(spec, cancel, &mut |_| {
            count += 1;
            true
        })?;
        Ok(count)
    }

    /// The visible rows for which the filter is true, as far as a summary needs them.
    ///
    /// # Errors
    /// As for [`Self::query`].
    pub fn matching(
        &self,
        query: &SummaryQuery,
        cancel: &Cancel,
    ) -> Result<MatchingRows, SegmentError> {
        let spec = &*query.spec;
        let mut rows = if spec.keys.is_none() && spec.after.is_none() {
            let allowed = self.allowed_by_query(spec, cancel)?;
            allowed.into_bits(self.len())
        } else {
            let mut rows = BitSet::new(self.len());
            self.each_passing(spec, cancel, &mut |row| {
                rows.set(row);
                true
            })?;
            rows
        };
        let core = &*self.core;
        let updated = query.take_updated(&core.updates, &mut rows);
        let taken =
            core.dictionaries
                .take_for_summary(query, &self.schema(), core, &mut rows, cancel);
        if let Some(updated) = updated {
            rows.or(&updated);
        }
        let rest = MatchingPart::without_dictionaries(rows);
        Ok(MatchingRows {
            first_row: RowRef {
                segment: self.id(),
                row: RowIdx(core.scalars.first_row()),
                holder: Holder::QueryNode,
            },
            parts: taken.into_iter().chain([rest]).collect(),
        })
    }

    /// The fields of these rows at `at`, in the given order. Rows may occur several times, and may be
    /// deleted.
    ///
    /// # Errors
    /// [`SegmentError::NoSuchRow`], [`SegmentError::UnknownField`].
    pub fn fetch(
        &self,
        rows: &[RowIdx],
        fields: &[FieldId],
        at: Timestamp,
    ) -> Result<RecordBatch, SegmentError> {
        self.fetch_for(rows, fields, &[], at)
    }

    /// Like [`Self::fetch`]. Where `inputs` name only paths of a JSON field, its documents may lack
    /// their other keys, so that less is fetched from the bucket.
    ///
    /// # Errors
    /// As for [`Self::fetch`].
    pub fn fetch_for(
        &self,
        rows: &[RowIdx],
        fields: &[FieldId],
        inputs: &[Input],
        at: Timestamp,
    ) -> Result<RecordBatch, SegmentError> {
        let core = &*self.core;
        let rows: Vec<u32> = rows.iter().map(|row| row.0).collect();
        if let Some(&row) = rows.iter().find(|row| **row as usize >= self.len()) {
            let rows = self.len();
            return Err(SegmentError::NoSuchRow { row, rows });
        }
        core.resolve_updates_of(&rows)?;
        let stored = |field: FieldId, rows: &[u32]| {
            let own = inputs.iter().filter(|input| input.field() == field);
            let paths: Option<Vec<_>> = own.map(Input::json_path).collect();
            let reduced = paths.and_then(|paths| core.scalars.gather_paths(&paths, rows));
            match reduced {
                Some(stored) => core.compressed.decompress(field, stored?),
                None => core.gather_stored(field, rows),
            }
        };
        let gather = |field| {
            core.updates
                .gather(field, &rows, at, |rows| stored(field, rows))
        };
        let columns = all(fields.iter().map(|id| Ok((*id, gather(*id)?))))?;
        table::batch_of(&core.read_schema.get(), columns, rows.len())
    }

    /// About the length in bytes of a row's text, if the row was written with that field and the column is mapped.
    #[must_use]
    pub fn text_bytes(&self, row: RowIdx, field: FieldId) -> Option<u64> {
        let decompressor = self.core.compressed.get(field);
        let stored = self.core.scalars.text_bytes(field, decompressor, row.0)?;
        Some(self.core.updates.text_bytes(field, row.0, stored))
    }

    /// Calls `prefetch` with the dense vectors that [`Self::fetch`] will read.
    pub fn prefetch_vectors(&self, rows: &[RowIdx], fields: &[FieldId], prefetch: Prefetch<'_>) {
        let columns = self.core.vectors.iter();
        for (_, column) in columns.filter(|(id, _)| fields.contains(id)) {
            column.prefetch(
                rows.iter().filter_map(|row| column.position(row.0)),
                prefetch,
            );
        }
    }

    /// The visible rows that pass the filter of a query.
    fn allowed_by_query(&self, spec: &QuerySpec, cancel: &Cancel) -> Result<RowSet, SegmentError> {
        let trace = FilterTrace::default();
        self.allowed(
            spec.filter.as_deref(),
            spec.at,
            spec.ttl_before,
            trace,
            cancel,
        )
    }

    /// Calls `take` for each row that passes, in row order, until it returns false.
    fn each_passing(
        &self,
        spec: &QuerySpec,
        cancel: &Cancel,
        take: &mut dyn FnMut(usize) -> bool,
    ) -> Result<(), SegmentError> {
        let core = &*self.core;
        if core.rules_out_query(spec) {
            return Ok(());
        }
        let visible = match &spec.keys {
            None => core.visible(spec.at, spec.ttl_before)?,
            Some(keys) => {
                let mut bits = core.rows_of(keys);
                if let RowSet::Some(visible) = core.visible(spec.at, spec.ttl_before)? {
                    bits.and(&visible);
                }
                RowSet::Some(bits.into())
            }
        };
        let (mut bits, rest) = match spec.filter.as_deref() {
            None => (visible.into_bits(self.len()), None),
            // Updated rows are not tested chunk by chunk.
            Some(filter) if !core.updates.fields_read_by(filter).is_empty() => {
                let passing = match spec.keys {
                    None => self.allowed_by_query(spec, cancel)?.into_bits(self.len()),
                    Some(_) => {
                        self.passing(visible, (filter, spec.at), FilterTrace::default(), cancel)?
                    }
                };
                (passing, None)
            }
            Some(filter) => {
                core.build_dictionaries(filter, cancel);
                self.filter_by_indexes(visible, filter, FilterTrace::default(), cancel)?
            }
        };
        if let Some(after) = &spec.after {
            clear_before(&mut bits, core.keys.after(after));
        }
        let texts = match &rest {
            Some(rest) => self.text_matches(rest, cancel)?,
            None => TextMatches::default(),
        };
        for i in 0..core.scalars.chunks() {
            let rows = core.scalars.rows_of(i);
            let words = match &rest {
                Some(rest) => match core.passing_in_chunk(i, rest, &texts, &bits, cancel)? {
                    Some(words) => words,
                    None => continue,
                },
                None => {
                    cancel.check()?;
                    bits.words()[rows.start / 64..rows.end.div_ceil(64)].to_vec()
                }
            };
            let passing = BitSet::from_words(words, rows.len());
            for row in passing.ones() {
                if !take(rows.start + row) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

/// Clears the bits below `row`.
fn clear_before(bits: &mut BitSet, row: usize) {
    let below: Vec<usize> = bits.ones().take_while(|i| *i < row).collect();
    for i in below {
        bits.clear(i);
    }
}
