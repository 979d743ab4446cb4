//! Summaries of the matching rows of many segments: the first rows in an order, or aggregates.
//!
//! The segments are divided among as many summaries as the pool has threads. Each reads the fields of
//! its rows in steps for which there is memory, and at the end they are merged.

use std::sync::Arc;

use futures::future::try_join_all;
use holdfast_index::BitSet;
use holdfast_runtime::{CpuPool, MemoryBudget, MemoryKind, Reservation};
use holdfast_segment::{MatchingRows, QuerySpec, RowRef, SealedSegment, Summary, add_by_element};
use holdfast_types::{Coded, CollectionSchema, Failure, FieldId, RowIdx};

use crate::{Readable, fan_out::read_each, ranges};

/// Maximum rows of one step.
const STEP_ROWS: u64 = 8_192;
/// Memory that one step may need if all its values are as large as the schema allows.
const STEP_BYTES: u64 = 32 << 20;
/// Memory overhead per value in a step, in bytes.
const VALUE_BYTES: u64 = 32;

/// A summary, with the memory that it takes.
struct Counted<T> {
    summary: T,
    memory: Reservation,
}

impl<T: Summary> Counted<T> {
    fn new(summary: T, budget: &Arc<MemoryBudget>) -> Self {
        let memory = budget.charge(MemoryKind::Query, 0);
        Self { summary, memory }
    }

    /// Brings the reservation up to date after the summary has changed.
    fn recount(&mut self, budget: &Arc<MemoryBudget>) -> Result<(), Failure> {
        let bytes = self.summary.bytes();
        if bytes <= self.memory.bytes() {
            self.memory.resize(bytes);
            return Ok(());
        }
        let more = budget.try_reserve(MemoryKind::Query, bytes - self.memory.bytes());
        self.memory
            .merge(more.map_err(|over| over.to_failure().within(T::REMEDY))?);
        Ok(())
    }
}

/// Builds a summary from segments, which may come in several batches.
pub struct Summarizer<T> {
    total: Counted<T>,
    schema: Arc<CollectionSchema>,
    budget: Arc<MemoryBudget>,
}

/// How the fields of rows are read.
struct Steps {
    budget: Arc<MemoryBudget>,
    schema: Arc<CollectionSchema>,
    /// The query, if rows are added once for each element that passes its filter.
    by_element: Option<Arc<QuerySpec>>,
    fields: Arc<[FieldId]>,
    /// Maximum memory for one row of a step.
    row_bytes: u64,
}

impl<T: Summary> Summarizer<T> {
    /// Creates a summarizer whose initial state is `summary`.
    #[must_use]
    pub fn new(summary: T, schema: &CollectionSchema, budget: &Arc<MemoryBudget>) -> Self {
        Self {
            total: Counted::new(summary, budget),
            schema: Arc::new(schema.clone()),
            budget: Arc::clone(budget),
        }
    }

    fn steps(&self, spec: &Arc<QuerySpec>) -> Steps {
        let condition = spec.filter.as_ref().and_then(|f| f.element_filter());
        let condition = condition.filter(|_| T::COUNTS_ELEMENTS);
        let mut fields = self.total.summary.fields();
        if let Some((_, condition)) = condition {
            fields.extend(condition.fields());
            fields.sort_unstable();
            fields.dedup();
        }
        let definitions = fields.iter().filter_map(|id| self.schema.field_by_id(*id));
        // Each value is held once in its column, and copied once for each use.
        let values = definitions.map(|field| {
            let copies = self.total.summary.copies(field.id).max(1) as u64;
            (1 + copies) * field.value_bytes_max() + copies * VALUE_BYTES
        });
        let row_bytes = values.sum::<u64>() + VALUE_BYTES;
        Steps {
            budget: Arc::clone(&self.budget),
            schema: Arc::clone(&self.schema),
            by_element: condition.map(|_| Arc::clone(spec)),
            fields: fields.into(),
            row_bytes,
        }
    }

    /// Adds the rows of these segments that match `spec`.
    ///
    /// # Errors
    /// The first failure of a segment or of the summary. `QuotaExceeded` if there is no memory.
    ///
    /// # Cancel safety
    /// Dropping the future stops the work soon.
    pub async fn with_rows<S: Readable>(
        self,
        pool: &CpuPool,
        segments: Vec<Arc<S>>,
        spec: &Arc<QuerySpec>,
    ) -> Result<Self, Failure> {
        let steps = self.steps(spec);
        let mut total = self.total;
        let count = pool.threads().clamp(1, segments.len().max(1));
        let mut shares: Vec<Vec<Arc<S>>> = vec![Vec::new(); count];
        for (i, segment) in segments.into_iter().enumerate() {
            shares[i % count].push(segment);
        }
        let mut parts = Vec::with_capacity(count);
        for share in shares {
            let part = Counted::new(total.summary.empty(), &steps.budget);
            parts.push(steps.read(pool, share, spec, part));
        }
        let parts = try_join_all(parts).await?;
        let budget = Arc::clone(&steps.budget);
        let merge = move || {
            for part in parts {
                total.memory.merge(part.memory);
                total.summary.merge(part.summary)?;
            }
            total.recount(&budget)?;
            Ok::<_, Failure>(total)
        };
        let total = pool.run(merge).await??;
        Ok(Self { total, ..self })
    }

    /// Converts the finished summary with `result`, on the CPU pool.
    ///
    /// # Errors
    /// `result` panicked.
    pub async fn finish<R: Send + 'static>(
        self,
        pool: &CpuPool,
        result: fn(T) -> R,
    ) -> Result<R, Failure> {
        let Counted { summary, memory } = self.total;
        let finished = pool.run_sized(memory.bytes(), move || result(summary));
        Ok(finished.await?)
    }
}

impl Steps {
    /// Adds the matching rows of segments to `part`, one segment after the other.
    async fn read<S: Readable, T: Summary>(
        &self,
        pool: &CpuPool,
        segments: Vec<Arc<S>>,
        spec: &Arc<QuerySpec>,
        mut part: Counted<T>,
    ) -> Result<Counted<T>, Failure> {
        for segment in segments {
            let own = vec![Arc::clone(&segment)];
            let found = read_each(pool, own, spec, S::matching, SealedSegment::matching);
            for matching in found.await? {
                part = self.read_segment(pool, &segment, &matching, part).await?;
            }
        }
        Ok(part)
    }

    async fn read_segment<S: Readable, T: Summary>(
        &self,
        pool: &CpuPool,
        segment: &Arc<S>,
        matching: &MatchingRows,
        mut part: Counted<T>,
    ) -> Result<Counted<T>, Failure> {
        let ranged = ranges::if_any(std::iter::once(segment)).and_then(|mut only| only.pop());
        let id = matching.segment;
        let holder = matching.holder;
        let first_row = matching.first_row;
        let mut left = matching.rows.count() as u64;
        let mut first = 0;
        while left > 0 {
            let count = left.min(STEP_ROWS).min(STEP_BYTES / self.row_bytes);
            let (count, _memory) = self
                .budget
                .try_reserve_items(MemoryKind::Query, count, self.row_bytes)
                .map_err(|over| over.to_failure().within(T::REMEDY))?;
            left -= count;
            let rows = rows_from(&matching.rows, first, count as usize);
            first = rows.last().map_or(first, |last| last.0 as usize + 1);
            let fetched = match &ranged {
                None => None,
                Some(ranged) => {
                    let ranged = Arc::clone(ranged);
                    let fields = self.fields.to_vec();
                    let fetch = ranges::fetch(pool, ranged, rows.clone(), Vec::new(), fields);
                    Some(Box::pin(fetch).await?)
                }
            };
            let segment = Arc::clone(segment);
            let fields = Arc::clone(&self.fields);
            let schema = Arc::clone(&self.schema);
            let by_element = self.by_element.clone();
            let step = move || {
                let batch = match fetched {
                    Some(batch) => batch,
                    None => segment.fetch(&rows, &fields)?,
                };
                let row_ref = |row: RowIdx| RowRef {
                    segment: id,
                    row: RowIdx(first_row + row.0),
                    holder,
                };
                let rows: Vec<RowRef> = rows.into_iter().map(row_ref).collect();
                match by_element.as_ref().and_then(|spec| spec.filter.as_deref()) {
                    Some(filter) => {
                        add_by_element(&mut part.summary, filter, &schema, &batch, &rows)?;
                    }
                    None => part.summary.add(&batch, &rows)?,
                }
                Ok::<_, Failure>(part)
            };
            part = pool.run(step).await??;
            part.recount(&self.budget)?;
        }
        Ok(part)
    }
}

/// The next `count` rows of a set, from `first` on.
fn rows_from(rows: &BitSet, first: usize, count: usize) -> Vec<RowIdx> {
    let next = (first..rows.len()).filter(|row| rows.get(*row)).take(count);
    next.map(|row| RowIdx(row as u32)).collect()
}
