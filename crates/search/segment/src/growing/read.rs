//! Reads of a growing segment: the rows that a read may return, query, count and fetch.

use std::{borrow::Cow, sync::Arc};

use arrow_array::{ArrayRef, RecordBatch};
use holdfast_expr::Predicate;
use holdfast_index::{BitSet, Cancel, Neighbor, TermStatistics};
use holdfast_types::{FieldId, Namespace, Pk, PkList, RowIdx, Timestamp, TtlCutoff};

use super::{GrowingSegment, chunk::Chunk, locate};
use crate::{
    FoundRow, GroupValue, Hit, Holder, MatchingPart, MatchingRows, QuerySpec, RowRef, Rows,
    SearchSpec, SegmentError, SummaryQuery, TermSpec,
    explain::FilterTrace,
    filter::TextMatches,
    rows, table,
    updates::UpdatedFilter,
    vectors::{self, VectorColumn},
};

/// The allowed rows of each chunk.
type AllowedChunks = Vec<(Arc<Chunk>, BitSet)>;

/// Which rows a read may return.
#[derive(Clone, Copy)]
struct Selection<'a> {
    /// The rows of the keys that a query names, in ascending order.
    only: Option<&'a [u32]>,
    filter: Option<&'a Predicate>,
    at: Timestamp,
    ttl_before: Option<TtlCutoff>,
    trace: FilterTrace<'a>,
}

impl<'a> Selection<'a> {
    fn of_query(spec: &'a QuerySpec, only: Option<&'a [u32]>) -> Self {
        Self {
            only,
            filter: spec.filter.as_deref(),
            at: spec.at,
            ttl_before: spec.ttl_before,
            trace: FilterTrace::default(),
        }
    }
}

impl GrowingSegment {
    /// The statistics of terms over the visible rows.
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] if the field is not a sparse vector; [`SegmentError::Cancelled`].
    pub fn term_statistics(
        &self,
        spec: &TermSpec,
        cancel: &Cancel,
    ) -> Result<TermStatistics, SegmentError> {
        let mut sum = TermStatistics::of_no_rows(spec.terms.len());
        let chunks = self.snapshot();
        let visible = self.visible(&chunks, None, spec.at, spec.ttl_before)?;
        for (chunk, bits) in chunks.iter().zip(visible) {
            // If the field was added after these rows, none of them has a text.
            if let Some(column) = chunk.vectors(spec.field) {
                let visible = (bits.count() < chunk.len()).then(|| Arc::new(bits));
                let rows = visible.clone();
                let count = |terms: &[u32]| column.term_statistics(terms, rows.as_deref(), cancel);
                sum.add(&chunk.terms.get(spec.field, visible, &spec.terms, count)?);
            }
        }
        Ok(sum)
    }

    /// Rows by filter or key, ordered by key, with the newest row of each key.
    ///
    /// # Errors
    /// [`SegmentError::UnknownField`]; [`SegmentError::Cancelled`].
    pub fn query(&self, spec: &QuerySpec, cancel: &Cancel) -> Result<Rows, SegmentError> {
        let found = self.find(spec, cancel)?;
        let rows: Vec<RowIdx> = found.iter().map(|found| found.row).collect();
        Ok(Rows {
            batch: self.fetch(&rows, &spec.columns(&self.read_schema.get()), spec.at)?,
            is_cut: false,
        })
    }

    /// The rows that [`Self::query`] returns, without their fields.
    ///
    /// # Errors
    /// [`SegmentError::Cancelled`].
    pub fn find(&self, spec: &QuerySpec, cancel: &Cancel) -> Result<Vec<FoundRow>, SegmentError> {
        let (chunks, of_keys) = self.snapshot_of(spec.keys.as_ref());
        let allowed = self.allowed(
            &chunks,
            Selection::of_query(spec, of_keys.as_deref()),
            cancel,
        )?;
        let mut found: Vec<FoundRow> = Vec::new();
        for (chunk, bits) in &allowed {
            cancel.check()?;
            for i in bits.ones() {
                let key = chunk.key(i)?;
                if spec.after.as_ref().is_none_or(|after| key > *after) {
                    found.push(FoundRow {
                        key,
                        ts: chunk.timestamp(i),
                        row: RowIdx((chunk.base() + i) as u32),
                    });
                }
            }
        }
        if spec.one_per_namespace {
            found.sort_by(|a, b| a.key.cmp(&b.key));
            found.dedup_by_key(|row| Namespace::of_key(&row.key));
        }
        let newest = rows::newest_of_each_key(vec![found], spec.limit);
        Ok(newest.into_iter().map(|(_, row)| row).collect())
    }

    /// Number of visible rows for which the filter is true. With an `element_filter`, the number of
    /// their elements that pass it.
    ///
    /// # Errors
    /// As for [`Self::query`]. `fields` and `limit` have no effect.
    pub fn count(&self, spec: &QuerySpec, cancel: &Cancel) -> Result<u64, SegmentError> {
        let (chunks, of_keys) = self.snapshot_of(spec.keys.as_ref());
        let allowed = self.allowed(
            &chunks,
            Selection::of_query(spec, of_keys.as_deref()),
            cancel,
        )?;
        let schema = self.read_schema.get();
        let mut count = 0;
        for (chunk, mut rows) in allowed {
            if let Some(after) = &spec.after {
                for row in 0..chunk.len() {
                    if chunk.key(row)? <= *after {
                        rows.clear(row);
                    }
                }
            }
            let elements = match &spec.filter {
                Some(filter) => chunk.passing_elements(&schema, filter, &rows, cancel)?,
                None => None,
            };
            count += elements.unwrap_or(rows).count() as u64;
        }
        Ok(count)
    }

    /// The visible rows for which the filter is true, as far as a summary needs them.
    ///
    /// # Errors
    /// As for [`Self::query`]. `after` has no effect.
    pub fn matching(
        &self,
        query: &SummaryQuery,
        cancel: &Cancel,
    ) -> Result<MatchingRows, SegmentError> {
        let spec = &*query.spec;
        let (chunks, of_keys) = self.snapshot_of(spec.keys.as_ref());
        let allowed = self.allowed(
            &chunks,
            Selection::of_query(spec, of_keys.as_deref()),
            cancel,
        )?;
        let schema = self.read_schema.get();
        let mut parts = Vec::new();
        let mut rest = BitSet::new(chunks.last().map_or(0, |last| last.base() + last.len()));
        for (chunk, mut rows) in allowed {
            let base = chunk.base();
            let updated = query.take_updated(&self.updates.slice(base as u32), &mut rows);
            let taken = chunk.lookups.dictionaries.take_for_summary(
                query,
                &schema,
                chunk.scalars(),
                &mut rows,
                cancel,
            );
            parts.extend(taken.map(|part| MatchingPart { base, ..part }));
            for row in [Some(rows), updated]
                .iter()
                .flatten()
                .flat_map(BitSet::ones)
            {
                rest.set(base + row);
            }
        }
        parts.push(MatchingPart::without_dictionaries(rest));
        Ok(MatchingRows {
            first_row: RowRef {
                segment: self.id,
                row: RowIdx(0),
                holder: Holder::StreamNode { shard: self.shard },
            },
            parts,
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
        let chunks = self.snapshot();
        let rows: Vec<u32> = rows.iter().map(|row| row.0).collect();
        table::addresses(&chunks, &rows)?;
        let columns = fields
            .iter()
            .map(|field| Ok((*field, self.gather(&chunks, *field, &rows, at)?)))
            .collect::<Result<Vec<_>, SegmentError>>()?;
        table::batch_of(&self.read_schema.get(), columns, rows.len())
    }

    /// About the length in bytes of a row's text, if the row was written with that field.
    #[must_use]
    pub fn text_bytes(&self, row: RowIdx, field: FieldId) -> Option<u64> {
        let stored = table::text_bytes(&self.state.read().chunks, field, None, row.0)?;
        Some(self.updates.text_bytes(field, row.0, stored))
    }

    /// The keys and timestamps of all rows, one pair of lists per chunk.
    ///
    /// # Errors
    /// [`SegmentError::Internal`] if a chunk has no key column.
    pub fn keys_and_timestamps(&self) -> Result<Vec<(PkList, Vec<Timestamp>)>, SegmentError> {
        let primary = self.schema().primary().id;
        self.snapshot()
            .iter()
            .map(|chunk| {
                let keys = holdfast_types::columns::column(chunk.scalars(), primary)
                    .and_then(|column| PkList::from_array(&**column))
                    .ok_or_else(|| SegmentError::Internal("rows have no key column".to_owned()))?;
                let timestamps = (0..chunk.len()).map(|i| chunk.timestamp(i)).collect();
                Ok((keys, timestamps))
            })
            .collect()
    }

    /// The current list of chunks.
    pub(crate) fn snapshot(&self) -> Vec<Arc<Chunk>> {
        self.state.read().chunks.clone()
    }

    /// The current list of chunks, and all rows with these keys, deleted ones included.
    fn snapshot_of(&self, keys: Option<&PkList>) -> (Vec<Arc<Chunk>>, Option<Vec<u32>>) {
        let state = self.state.read();
        let rows = keys.map(|keys| {
            let mut rows: Vec<u32> = keys
                .iter()
                .flat_map(|key: Pk| state.keys.versions(&key).collect::<Vec<_>>())
                .collect();
            rows.sort_unstable();
            rows.dedup();
            if let Some(only) = &self.only {
                rows.retain(|row| only.binary_search(row).is_ok());
            }
            rows
        });
        (state.chunks.clone(), rows)
    }

    /// The visible rows that pass the filter of a search.
    pub(super) fn allowed_by_search(
        &self,
        chunks: &[Arc<Chunk>],
        spec: &SearchSpec,
        cancel: &Cancel,
    ) -> Result<AllowedChunks, SegmentError> {
        let selection = Selection {
            only: None,
            filter: spec.filter.as_deref(),
            at: spec.at,
            ttl_before: spec.ttl_before,
            trace: FilterTrace::growing(spec, self.id),
        };
        self.allowed(chunks, selection, cancel)
    }

    /// The selected rows of each chunk that has any.
    fn allowed(
        &self,
        chunks: &[Arc<Chunk>],
        selection: Selection<'_>,
        cancel: &Cancel,
    ) -> Result<AllowedChunks, SegmentError> {
        let Selection {
            only,
            filter,
            at,
            ttl_before,
            trace,
        } = selection;
        let schema = self.read_schema.get();
        let stored_passing = |filter: &Predicate, rows: Vec<BitSet>| {
            let texts = TextMatches::prepare(filter, &schema, cancel, |_| None)?;
            let passing = chunks.iter().zip(rows).map(|(chunk, rows)| {
                cancel.check()?;
                match rows.count() {
                    0 => Ok(rows),
                    _ => chunk.passing(&schema, filter, &texts, rows, trace, cancel),
                }
            });
            passing.collect::<Result<Vec<_>, SegmentError>>()
        };

        cancel.check()?;
        let mut rows = self.visible(chunks, only, at, ttl_before)?;
        match filter {
            None => {}
            Some(filter) if self.updates.fields_read_by(filter).is_empty() => {
                rows = stored_passing(filter, rows)?;
            }
            Some(filter) => {
                let read = UpdatedFilter {
                    updates: &self.updates,
                    at,
                    schema: &schema,
                    stored_values: &|field, rows| self.gather_stored(chunks, field, rows),
                    stored_passing: &|condition, rows| {
                        Ok(joined(&stored_passing(condition, by_chunk(chunks, &rows))?))
                    },
                    trace,
                    cancel,
                };
                rows = by_chunk(chunks, &read.passing(filter, joined(&rows))?);
            }
        }
        let allowed = chunks.iter().zip(rows).filter(|(_, rows)| rows.count() > 0);
        Ok(allowed
            .map(|(chunk, rows)| (Arc::clone(chunk), rows))
            .collect())
    }

    /// The rows of each chunk that are visible at `at` and have not expired. `only` restricts them to
    /// these rows of the segment, which ascend.
    fn visible(
        &self,
        chunks: &[Arc<Chunk>],
        only: Option<&[u32]>,
        at: Timestamp,
        ttl_before: Option<TtlCutoff>,
    ) -> Result<Vec<BitSet>, SegmentError> {
        let schema = self.read_schema.get();
        let only = only.or(self.only.as_deref());
        let by_stored_values = |ttl_before| -> Result<Vec<_>, _> {
            let each = chunks
                .iter()
                .map(|it| it.visible(&schema, at, ttl_before, only));
            each.collect()
        };
        let visible = by_stored_values(ttl_before)?;
        let Some(cutoff) = ttl_before.filter(|it| self.updates.concern_expiry(*it)) else {
            return Ok(visible);
        };
        let mut visible = joined(&visible);
        let undeleted = joined(&by_stored_values(None)?);
        let stored = |field, rows: &[u32]| self.gather_stored(chunks, field, rows);
        self.updates
            .correct_expiry((cutoff, at), &undeleted, &mut visible, &stored)?;
        Ok(by_chunk(chunks, &visible))
    }

    pub(super) fn hits(
        &self,
        chunks: &[Arc<Chunk>],
        found: Vec<(Neighbor, Option<GroupValue>)>,
    ) -> Result<Vec<Hit>, SegmentError> {
        let holder = Holder::StreamNode { shard: self.shard };
        let versions = found.iter().map(|&(Neighbor { row, .. }, _)| {
            let (chunk, i) = locate(chunks, row).ok_or(SegmentError::NoSuchRow { row, rows: 0 })?;
            Ok((chunk.key(i)?, chunk.timestamp(i)))
        });
        let versions = versions.collect::<Result<Vec<_>, SegmentError>>()?;
        Ok(rows::hits((self.id, holder), found, versions))
    }

    /// The values that some rows have in a field at `at`.
    pub(super) fn gather(
        &self,
        chunks: &[Arc<Chunk>],
        field: FieldId,
        rows: &[u32],
        at: Timestamp,
    ) -> Result<ArrayRef, SegmentError> {
        self.updates.gather(field, rows, at, |rows| {
            self.gather_stored(chunks, field, rows)
        })
    }

    /// The values of some rows as they were appended.
    fn gather_stored(
        &self,
        chunks: &[Arc<Chunk>],
        field: FieldId,
        rows: &[u32],
    ) -> Result<ArrayRef, SegmentError> {
        let schema = self.read_schema.get();
        match schema
            .field_by_id(field)
            .filter(|f| f.data_type.has_vectors())
        {
            None => table::gather(chunks, &schema, field, rows),
            Some(definition) => {
                let columns = chunks
                    .iter()
                    .map(|chunk| match chunk.vectors(field) {
                        Some(column) => Ok((chunk.base(), Cow::Borrowed(column))),
                        None => {
                            let none = VectorColumn::all_null(definition, chunk.len())?;
                            Ok((chunk.base(), Cow::Owned(none)))
                        }
                    })
                    .collect::<Result<Vec<_>, SegmentError>>()?;
                let parts: Vec<_> = columns.iter().map(|(base, c)| (*base, &**c)).collect();
                vectors::gather(definition, &parts, rows)
            }
        }
    }
}

/// The rows of all chunks as one set.
fn joined(chunks: &[BitSet]) -> BitSet {
    let mut all = BitSet::new(chunks.iter().map(BitSet::len).sum());
    let mut base = 0;
    for rows in chunks {
        rows.ones().for_each(|row| all.set(base + row));
        base += rows.len();
    }
    all
}

/// The opposite of [`joined`].
fn by_chunk(chunks: &[Arc<Chunk>], all: &BitSet) -> Vec<BitSet> {
    let mut left = all.ones().peekable();
    let of_chunk = |chunk: &Arc<Chunk>| {
        let mut rows = BitSet::new(chunk.len());
        while let Some(row) = left.next_if(|row| *row < chunk.base() + chunk.len()) {
            rows.set(row - chunk.base());
        }
        rows
    };
    chunks.iter().map(of_chunk).collect()
}
