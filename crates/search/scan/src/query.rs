//! Queries over many segments.
//!
//! First each segment finds its rows. Fields are read only of those that are returned, in steps for
//! which there is memory.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_runtime::{CpuPool, MemoryBudget, MemoryKind};
use holdfast_segment::{FoundRow, QuerySpec, Rows, merge_rows, newest_of_each_key};
use holdfast_types::{Coded, CollectionSchema, Failure, FieldId};

use crate::{Readable, fan_out::run_on_each};

/// Memory that one step may need if all its values are as large as the schema allows.
const STEP_BYTES: u64 = 8 << 20;

/// A query over segments.
#[derive(Clone, Debug)]
pub struct Query {
    /// What to find.
    pub spec: Arc<QuerySpec>,
    /// The schema of the collection.
    pub schema: Arc<CollectionSchema>,
    /// At this size, no more rows are read, and the result is truncated.
    pub bytes_max: Option<u64>,
    /// Has the memory for the rows.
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
        let spec = Arc::clone(&self.spec);
        let found = run_on_each(pool, segments.clone(), move |segment, cancel| {
            segment.find(&spec, cancel)
        });
        let found = found.await?;
        pool.run(move || {
            let found = newest_of_each_key(found, self.spec.limit);
            self.read(&segments, &found)
        })
        .await?
    }

    /// The rows with their fields, as far as `bytes_max` and the memory go. `found` has the index of
    /// each row's segment.
    fn read<S: Readable>(
        &self,
        segments: &[Arc<S>],
        found: &[(usize, FoundRow)],
    ) -> Result<Rows, Failure> {
        let columns = self.spec.columns(&self.schema);
        let Some(bytes_max) = self.bytes_max else {
            return self.read_step(segments, found, &columns);
        };
        let fields = columns.iter().filter_map(|id| self.schema.field_by_id(*id));
        let row_bytes = fields.map(|field| field.value_bytes_max()).sum::<u64>() + 8;
        let mut memory = self.budget.charge(MemoryKind::Query, 0);
        let mut steps = Vec::new();
        let mut left = found;
        while !left.is_empty() && memory.bytes() < bytes_max {
            let step_bytes = STEP_BYTES.min(bytes_max);
            let count = (left.len() as u64).min(step_bytes / row_bytes).max(1);
            let reserved = self
                .budget
                .try_reserve_items(MemoryKind::Query, count, row_bytes);
            let (count, mut reserved) = match reserved {
                Ok(reserved) => reserved,
                // What was read can be sent, and its memory is free again.
                Err(_) if !steps.is_empty() => break,
                Err(over) => {
                    return Err(over.to_failure().within(
                        "query results: ask again later, ask for fewer fields, or raise memory_budget",
                    ));
                }
            };
            let (step, rest) = left.split_at(usize::try_from(count).unwrap_or(left.len()));
            let rows = self.read_step(segments, step, &columns)?;
            reserved.resize(rows.batch.get_array_memory_size() as u64);
            memory.merge(reserved);
            steps.push(rows);
            left = rest;
        }
        if steps.is_empty() {
            return self.read_step(segments, &[], &columns);
        }
        let rows = merge_rows(steps, None)?;
        Ok(Rows {
            is_cut: !left.is_empty(),
            ..rows
        })
    }

    fn read_step<S: Readable>(
        &self,
        segments: &[Arc<S>],
        found: &[(usize, FoundRow)],
        columns: &[FieldId],
    ) -> Result<Rows, Failure> {
        if found.is_empty() {
            return Rows::none(&self.spec, &self.schema).map_err(Failure::from);
        }
        let mut rows_of: BTreeMap<usize, Vec<_>> = BTreeMap::new();
        for (segment, found) in found {
            rows_of.entry(*segment).or_default().push(found.row);
        }
        let parts = rows_of.into_iter().map(|(segment, rows)| {
            Ok(Rows {
                batch: segments[segment].fetch(&rows, columns)?,
                is_cut: false,
            })
        });
        merge_rows(parts.collect::<Result<_, Failure>>()?, None).map_err(Failure::from)
    }
}
