//! Summaries of the matching rows of many segments: the first rows in an order, or aggregates.
//!
//! The segments are divided among as many summaries as the pool has threads. Each reads the values of
//! its rows in steps for which there is memory, and at the end they are merged.

use std::sync::Arc;

use futures::future::try_join_all;
use holdfast_runtime::{CpuPool, MemoryBudget, MemoryKind, Reservation};
use holdfast_segment::{
    Input, MatchingPart, QuerySpec, RowRef, SealedSegment, Summary, SummaryQuery, add_by_element,
};
use holdfast_types::{Coded, CollectionSchema, Failure, FieldId, FieldSchema, RowIdx};

use crate::{Readable, fan_out::read_each, ranges};

/// Maximum rows of one step.
const STEP_ROWS: u64 = 8_192;
/// Memory that one step may need if all its values are as large as the schema allows.
const STEP_BYTES: u64 = 32 << 20;
/// Memory overhead per value in a step, in bytes.
const VALUE_BYTES: u64 = 32;
/// Memory per row in a step besides its values, in bytes: its number, and what finds its group.
const ROW_BYTES: u64 = 96;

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

/// Reads the values of rows in steps.
struct Steps {
    budget: Arc<MemoryBudget>,
    schema: Arc<CollectionSchema>,
    query: Arc<SummaryQuery>,
}

/// What the steps over one [`MatchingPart`] read.
struct PartPlan {
    matching: MatchingPart,
    /// The inputs that no dictionary has.
    fetched_inputs: Vec<Input>,
    fetched_fields: Vec<FieldId>,
    /// Whether rows are added once for each element that passes the filter.
    is_by_element: bool,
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
        let steps = Steps {
            budget: Arc::clone(&self.budget),
            schema: Arc::clone(&self.schema),
            query: Arc::new(SummaryQuery::new(Arc::clone(spec), &self.total.summary)),
        };
        let mut total = self.total;
        let count = pool.threads().clamp(1, segments.len().max(1));
        let mut shares: Vec<Vec<Arc<S>>> = vec![Vec::new(); count];
        for (i, segment) in segments.into_iter().enumerate() {
            shares[i % count].push(segment);
        }
        let mut parts = Vec::with_capacity(count);
        for share in shares {
            let part = Counted::new(total.summary.empty(), &steps.budget);
            parts.push(steps.read(pool, share, part));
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
    /// Adds the matching rows of segments to `total`, one segment after the other.
    async fn read<S: Readable, T: Summary>(
        &self,
        pool: &CpuPool,
        segments: Vec<Arc<S>>,
        mut total: Counted<T>,
    ) -> Result<Counted<T>, Failure> {
        for segment in segments {
            let own = vec![Arc::clone(&segment)];
            let found = read_each(pool, own, &self.query, S::matching, SealedSegment::matching);
            for matching in found.await? {
                for part in matching.parts {
                    let plan = Arc::new(self.plan(part, T::COUNTS_ELEMENTS));
                    total = self
                        .read_part(pool, &segment, matching.first_row, &plan, total)
                        .await?;
                }
            }
        }
        Ok(total)
    }

    fn plan(&self, matching: MatchingPart, counts_elements: bool) -> PartPlan {
        let field_bytes = |id: FieldId| {
            let field = self.schema.field_by_id(id);
            field.map_or(0, FieldSchema::value_bytes_max)
        };
        // A value is copied once for each of its uses. A fetched field is also held in its column.
        let mut row_bytes = ROW_BYTES;
        let mut fetched_inputs = Vec::new();
        for input in &self.query.inputs {
            let in_dictionary = matching.dictionary_text_bytes_max(input);
            if in_dictionary.is_none() {
                fetched_inputs.push(input.clone());
            }
            row_bytes += VALUE_BYTES + in_dictionary.unwrap_or_else(|| field_bytes(input.field()));
        }
        let filter = self.query.spec.filter.as_ref().filter(|_| counts_elements);
        let condition = filter.and_then(|filter| filter.element_filter());
        if let Some((_, condition)) = condition {
            fetched_inputs.extend(condition.fields().into_iter().map(Input::Field));
        }
        let mut fetched_fields: Vec<FieldId> = fetched_inputs.iter().map(Input::field).collect();
        fetched_fields.sort_unstable();
        fetched_fields.dedup();
        row_bytes += fetched_fields.iter().copied().map(field_bytes).sum::<u64>();
        PartPlan {
            matching,
            fetched_inputs,
            fetched_fields,
            is_by_element: condition.is_some(),
            row_bytes,
        }
    }

    /// Adds the rows of one part of a segment to `total`. `first_row` names the segment's first row.
    async fn read_part<S: Readable, T: Summary>(
        &self,
        pool: &CpuPool,
        segment: &Arc<S>,
        first_row: RowRef,
        plan: &Arc<PartPlan>,
        mut total: Counted<T>,
    ) -> Result<Counted<T>, Failure> {
        let ranged = ranges::if_any(std::iter::once(segment)).and_then(|mut only| only.pop());
        let mut left = plan.matching.count() as u64;
        let mut unread = plan.matching.rows();
        while left > 0 {
            let count = left.min(STEP_ROWS).min(STEP_BYTES / plan.row_bytes);
            let (count, _memory) = self
                .budget
                .try_reserve_items(MemoryKind::Query, count, plan.row_bytes)
                .map_err(|over| over.to_failure().within(T::REMEDY))?;
            left -= count;
            let rows: Vec<RowIdx> = unread.by_ref().take(count as usize).collect();
            let fetched = match &ranged {
                None => None,
                Some(ranged) => {
                    let fetch = ranges::fetch_for(
                        pool,
                        Arc::clone(ranged),
                        rows.clone(),
                        Vec::new(),
                        plan.fetched_fields.clone(),
                        plan.fetched_inputs.clone(),
                        self.query.spec.at,
                    );
                    Some(Box::pin(fetch).await?)
                }
            };
            let segment = Arc::clone(segment);
            let plan = Arc::clone(plan);
            let schema = Arc::clone(&self.schema);
            let query = Arc::clone(&self.query);
            let step = move || {
                let batch = match fetched {
                    Some(batch) => batch,
                    None => segment.fetch(&rows, &plan.fetched_fields, query.spec.at)?,
                };
                let values = plan.matching.values(&query.inputs, &rows, &batch)?;
                let row_ref = |row: RowIdx| RowRef {
                    row: RowIdx(first_row.row.0 + row.0),
                    ..first_row
                };
                let rows: Vec<RowRef> = rows.into_iter().map(row_ref).collect();
                let summary = &mut total.summary;
                match query.spec.filter.as_deref().filter(|_| plan.is_by_element) {
                    Some(filter) => {
                        add_by_element(summary, filter, &schema, &batch, &values, &rows)?;
                    }
                    None => summary.add(&values, &rows)?,
                }
                Ok::<_, Failure>(total)
            };
            total = pool.run(step).await??;
            total.recount(&self.budget)?;
        }
        Ok(total)
    }
}
