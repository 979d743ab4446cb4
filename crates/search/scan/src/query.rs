//! Queries over many segments.
//!
//! First each segment finds its matching rows. Fields are then read only for the rows that are
//! returned, in steps that fit the memory budget.

use std::{collections::BTreeMap, future::ready, ops::Range, sync::Arc};

use futures::FutureExt;
use holdfast_runtime::{CpuPool, MemoryBudget, MemoryKind};
use holdfast_segment::{FoundRow, QuerySpec, Rows, SealedSegment, merge_rows, newest_of_each_key};
use holdfast_types::{Coded, CollectionSchema, DataType, Failure, FieldId, FieldSchema, RowIdx};

use crate::{
    Readable,
    fan_out::{copies_little, query_each},
    ranges,
};

/// Memory that one step may need if all its values are as large as the schema allows.
const STEP_BYTES: u64 = 8 << 20;
/// Overhead per value of a string column, in bytes: its offset and its validity bit.
const TEXT_OVERHEAD: u64 = 8;
/// A step that must fetch blocks also prefetches the blocks of this many following rows.
const ROWS_AHEAD: usize = 2_048;

/// A query over segments.
#[derive(Clone, Debug)]
pub struct Query {
    /// The parameters of the query.
    pub spec: Arc<QuerySpec>,
    /// The schema of the collection.
    pub schema: Arc<CollectionSchema>,
    /// At this size, no more rows are read, and the result is truncated.
    pub bytes_max: Option<u64>,
    /// The budget from which memory for the rows is reserved.
    pub budget: Arc<MemoryBudget>,
}

impl Query {
    /// Matching rows of all segments in key order, one row per key.
    ///
    /// # Errors
    /// The first failure of a segment. `QuotaExceeded` if there is no memory for a single row, and
    /// `bytes_max` is given.
    ///
    /// # Cancel safety
    /// Dropping the future stops the query soon.
    pub async fn run<S: Readable>(
        self,
        pool: &CpuPool,
        segments: Vec<Arc<S>>,
    ) -> Result<Rows, Failure> {
        let spec = &self.spec;
        let limit = self.spec.limit;
        let found = query_each(pool, segments.clone(), spec, S::find, SealedSegment::find).await?;
        if let Some(segments) = ranges::if_any(segments.iter()) {
            let found = pool.run(move || newest_of_each_key(found, limit)).await?;
            let step = |rows| self.read_step_by_ranges(pool, &segments, &found, rows);
            return Box::pin(self.read(found.len(), |_, _| None, step)).await;
        }
        pool.run_by_cost(
            (self, segments, found),
            |(query, segments, found)| query.is_short(segments, found),
            |(query, segments, found)| query.read_local(&segments, found),
        )
        .await?
    }

    /// Whether the rows that each segment has found are few, and have few bytes.
    fn is_short<S: Readable>(&self, segments: &[Arc<S>], found: &[Vec<FoundRow>]) -> bool {
        let columns = self.spec.columns(&self.schema);
        let rows = segments
            .iter()
            .zip(found)
            .flat_map(|(segment, rows)| rows.iter().map(|it| (&**segment, it.row)));
        copies_little(
            &self.schema,
            &columns,
            found.iter().map(Vec::len).sum(),
            rows,
        )
    }

    /// Reads the rows that each segment has found, if no segment is read by ranges.
    fn read_local<S: Readable>(
        &self,
        segments: &[Arc<S>],
        found: Vec<Vec<FoundRow>>,
    ) -> Result<Rows, Failure> {
        let found = newest_of_each_key(found, self.spec.limit);
        let columns = self.spec.columns(&self.schema);
        let step = |rows: Range<usize>| ready(self.read_step(segments, &found[rows], &columns));
        let text_bytes = |at: usize, field| {
            let (segment, found) = &found[at];
            segments[*segment].text_bytes(found.row, field)
        };
        let read = self.read(found.len(), text_bytes, step).now_or_never();
        read.expect("no step waits")
    }

    /// Reads the fields of `found` rows in steps, until `bytes_max` or the memory budget is
    /// reached. `read_step` reads a range of the rows. `text_bytes` returns the length of a row's
    /// text, if known.
    async fn read<F: Future<Output = Result<Rows, Failure>>>(
        &self,
        found: usize,
        text_bytes: impl Fn(usize, FieldId) -> Option<u64>,
        read_step: impl Fn(Range<usize>) -> F,
    ) -> Result<Rows, Failure> {
        let Some(bytes_max) = self.bytes_max else {
            return read_step(0..found).await;
        };
        let (texts, other_bytes) = self.texts_and_other_bytes();
        let size_of_row = |at: usize| {
            let texts = texts.iter().map(|field| match text_bytes(at, field.id) {
                Some(bytes) => bytes + TEXT_OVERHEAD,
                None => field.value_bytes_max(),
            });
            texts.sum::<u64>() + other_bytes
        };
        let mut memory = self.budget.charge(MemoryKind::Query, 0);
        let mut steps = Vec::new();
        let mut left = 0..found;
        while !left.is_empty() && memory.bytes() < bytes_max {
            let step_bytes = STEP_BYTES.min(bytes_max);
            let (count, row_bytes) = next_step(left.clone().map(&size_of_row), step_bytes);
            let reserved = self
                .budget
                .try_reserve_items(MemoryKind::Query, count, row_bytes);
            let (count, mut reserved) = match reserved {
                Ok(reserved) => reserved,
                // Return the rows read so far. Sending them frees their memory.
                Err(_) if !steps.is_empty() => break,
                Err(over) => {
                    return Err(over.to_failure().within(
                        "query results: ask again later, ask for fewer fields, or raise memory_budget",
                    ));
                }
            };
            let end = left.start + usize::try_from(count).unwrap_or(left.len());
            let rows = read_step(left.start..end).await?;
            reserved.resize(rows.batch.get_array_memory_size() as u64);
            memory.merge(reserved);
            steps.push(rows);
            left.start = end;
        }
        if steps.is_empty() {
            return read_step(0..0).await;
        }
        let rows = merge_rows(steps, None)?;
        Ok(Rows {
            is_cut: !left.is_empty(),
            ..rows
        })
    }

    /// Returns the requested `Text` fields, whose length limit is too loose for an estimate, and
    /// the maximum size of the rest of a row.
    fn texts_and_other_bytes(&self) -> (Vec<&FieldSchema>, u64) {
        let columns = self.spec.columns(&self.schema);
        let fields = columns.iter().filter_map(|id| self.schema.field_by_id(*id));
        let (texts, others): (Vec<&FieldSchema>, Vec<&FieldSchema>) =
            fields.partition(|field| field.data_type == DataType::Text);
        let others = others.into_iter().map(FieldSchema::value_bytes_max);
        (texts, others.sum::<u64>() + 8)
    }

    /// Reads `columns` for the rows in `found`, each of which comes with its index into `segments`.
    fn read_step<S: Readable>(
        &self,
        segments: &[Arc<S>],
        found: &[(usize, FoundRow)],
        columns: &[FieldId],
    ) -> Result<Rows, Failure> {
        if found.is_empty() {
            return Rows::none(&self.spec, &self.schema).map_err(Failure::from);
        }
        let parts = by_segment(found).into_iter().map(|(segment, rows)| {
            Ok(Rows {
                batch: segments[segment].fetch(&rows, columns, self.spec.at)?,
                is_cut: false,
            })
        });
        merge_rows(parts.collect::<Result<_, Failure>>()?, None).map_err(Failure::from)
    }

    async fn read_step_by_ranges(
        &self,
        pool: &CpuPool,
        segments: &[Arc<SealedSegment>],
        found: &[(usize, FoundRow)],
        step: Range<usize>,
    ) -> Result<Rows, Failure> {
        if step.is_empty() {
            return Rows::none(&self.spec, &self.schema).map_err(Failure::from);
        }
        let mut next = by_segment(&found[step.end..found.len().min(step.end + ROWS_AHEAD)]);
        let mut reads = Vec::new();
        for (at, rows) in by_segment(&found[step]) {
            let segment = Arc::clone(&segments[at]);
            let next = next.remove(&at);
            let next = next.unwrap_or_default();
            let columns = self.spec.columns(&self.schema);
            reads.push(ranges::fetch(
                pool,
                segment,
                rows,
                next,
                columns,
                self.spec.at,
            ));
        }
        let batches = ranges::together(reads).await?;
        let merge = move || {
            let is_cut = false;
            let parts = batches.into_iter().map(|batch| Rows { batch, is_cut });
            merge_rows(parts.collect(), None)
        };
        Ok(pool.run(merge).await??)
    }
}

/// Returns how many of the next rows to read, and the size of the largest of them. Their product
/// fits into `step_bytes`, unless the step is a single row.
fn next_step(sizes: impl Iterator<Item = u64>, step_bytes: u64) -> (u64, u64) {
    let mut count = 0;
    let mut largest = 0;
    for size in sizes {
        let bytes = size.max(largest);
        if count > 0 && (count + 1) * bytes > step_bytes {
            break;
        }
        count += 1;
        largest = bytes;
    }
    (count, largest)
}

/// Groups the rows by the index of their segment.
fn by_segment(found: &[(usize, FoundRow)]) -> BTreeMap<usize, Vec<RowIdx>> {
    let mut rows_of: BTreeMap<usize, Vec<RowIdx>> = BTreeMap::new();
    for (segment, found) in found {
        rows_of.entry(*segment).or_default().push(found.row);
    }
    rows_of
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_reserved_by_its_largest_row() {
        let step = |sizes: &[u64]| next_step(sizes.iter().copied(), 100);
        assert_eq!(step(&[10; 3]), (3, 10));
        assert_eq!(step(&[10; 30]), (10, 10));
        assert_eq!(step(&[10, 30, 10, 10]), (3, 30));
        assert_eq!(step(&[10, 10, 500]), (2, 10));
        assert_eq!(step(&[500, 10]), (1, 500));
    }
}
