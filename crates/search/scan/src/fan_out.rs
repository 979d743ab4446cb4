//! Runs reads over many segments, and merges their results.

use std::{collections::HashMap, hash::BuildHasher, ops::ControlFlow, sync::Arc};

use arrow_array::RecordBatch;
use futures::future::try_join_all;
use holdfast_index::{Cancel, TermStatistics};
use holdfast_runtime::CpuPool;
use holdfast_segment::{QuerySpec, RowRef, SealedSegment, SegmentError, TermSpec, gather};
use holdfast_types::{
    Code, CollectionSchema, Failure, FieldId, FieldSchema, RowIdx, SegmentId, Timestamp,
};

use crate::{CancelOnDrop, Readable, memory::within_budget, ranges, search::SHORT_COST_MAX};

/// A fetch counts as short if it has at most this many values, and at most [`SHORT_BYTES_MAX`]
/// bytes.
const SHORT_VALUES_MAX: usize = 2_048;
const SHORT_BYTES_MAX: u64 = 128 << 10;

pub(crate) async fn run_on_each<I: Send + 'static, T: Send + 'static>(
    pool: &CpuPool,
    items: Vec<I>,
    work: impl Fn(I, &Cancel) -> Result<T, Failure> + Send + Sync + 'static,
) -> Result<Vec<T>, Failure> {
    let cancel = CancelOnDrop::new();
    let work = Arc::new(work);
    let runs = items.into_iter().map(|item| {
        let work = Arc::clone(&work);
        let cancel = within_budget(pool, cancel.flag());
        pool.run(move || work(item, &cancel))
    });
    let results = try_join_all(runs).await?;
    results.into_iter().collect()
}

/// Runs a read on each segment. Uses the function `sealed` if some segments are read by ranges, and
/// otherwise `any`.
pub(crate) async fn read_each<S: Readable, Q: Send + Sync + 'static, T: Send + 'static>(
    pool: &CpuPool,
    segments: Vec<Arc<S>>,
    spec: &Arc<Q>,
    any: fn(&S, &Q, &Cancel) -> Result<T, Failure>,
    sealed: fn(&SealedSegment, &Q, &Cancel) -> Result<T, SegmentError>,
) -> Result<Vec<T>, Failure> {
    let spec = Arc::clone(spec);
    if let Some(segments) = ranges::if_any(segments.iter()) {
        let read = ranges::read_each(pool, segments, move |s, cancel| sealed(s, &spec, cancel));
        return Box::pin(read).await;
    }
    run_on_each(pool, segments, move |s, cancel| any(&s, &spec, cancel)).await
}

/// Like [`read_each`], but on the caller's thread if the query is known to be short.
pub(crate) async fn query_each<S: Readable, T: Send + 'static>(
    pool: &CpuPool,
    segments: Vec<Arc<S>>,
    spec: &Arc<QuerySpec>,
    any: fn(&S, &QuerySpec, &Cancel) -> Result<T, Failure>,
    sealed: fn(&SealedSegment, &QuerySpec, &Cancel) -> Result<T, SegmentError>,
) -> Result<Vec<T>, Failure> {
    /// What a segment costs even if it has no matching row.
    const SEGMENT_COST: u64 = SHORT_COST_MAX / 32;
    let query = Arc::clone(spec);
    let cancel = within_budget(pool, Cancel::new());
    let tried = pool.run_short(move || {
        let left = segments.iter().try_fold(SHORT_COST_MAX, |left, segment| {
            let cost = segment.query_cost(&query)?;
            left.checked_sub(cost)?.checked_sub(SEGMENT_COST)
        });
        match left {
            Some(_) => {
                ControlFlow::Break(segments.iter().map(|it| any(it, &query, &cancel)).collect())
            }
            None => ControlFlow::Continue(segments),
        }
    });
    match tried.await? {
        ControlFlow::Break(done) => done,
        ControlFlow::Continue(segments) => read_each(pool, segments, spec, any, sealed).await,
    }
}

/// Number of matching rows of all segments.
///
/// # Errors
/// The first failure of a segment.
///
/// # Cancel safety
/// Dropping the future stops the count soon.
pub async fn count<S: Readable>(
    pool: &CpuPool,
    segments: Vec<Arc<S>>,
    spec: &Arc<QuerySpec>,
) -> Result<u64, Failure> {
    let parts = query_each(pool, segments, spec, S::count, SealedSegment::count).await?;
    Ok(parts.into_iter().sum())
}

/// The statistics of terms over the visible rows of all segments.
///
/// # Errors
/// The first failure of a segment.
///
/// # Cancel safety
/// Dropping the future stops the work soon.
pub async fn term_statistics<S: Readable>(
    pool: &CpuPool,
    segments: Vec<Arc<S>>,
    spec: &Arc<TermSpec>,
) -> Result<TermStatistics, Failure> {
    let mut sum = TermStatistics::of_no_rows(spec.terms.len());
    let sealed = SealedSegment::term_statistics;
    let parts = read_each(pool, segments, spec, S::term_statistics, sealed).await?;
    parts.iter().for_each(|part| sum.add(part));
    Ok(sum)
}

/// Fields of rows of several segments as they are at `at`, in the order of `rows`.
///
/// # Errors
/// `Conflict` when a row's segment is not among `segments`.
pub async fn fetch<S: Readable, H: BuildHasher + Send + 'static>(
    pool: &CpuPool,
    segments: HashMap<SegmentId, Arc<S>, H>,
    rows: Vec<RowRef>,
    fields: Vec<FieldId>,
    at: Timestamp,
    schema: Arc<CollectionSchema>,
) -> Result<RecordBatch, Failure> {
    let ranged = ranges::if_any(segments.values());
    if let Some(segments) = ranged {
        return Box::pin(fetch_by_ranges(pool, segments, rows, fields, at, schema)).await;
    }
    let fetch = Fetch {
        segments,
        rows,
        fields,
        at,
        schema,
    };
    pool.run_by_cost(fetch, Fetch::is_short, |fetch| fetch.run())
        .await?
}

/// The arguments of [`fetch`].
struct Fetch<S, H> {
    segments: HashMap<SegmentId, Arc<S>, H>,
    rows: Vec<RowRef>,
    fields: Vec<FieldId>,
    at: Timestamp,
    schema: Arc<CollectionSchema>,
}

impl<S: Readable, H: BuildHasher> Fetch<S, H> {
    fn is_short(&self) -> bool {
        let rows = self
            .rows
            .iter()
            .filter_map(|it| Some((&**self.segments.get(&it.segment)?, it.row)));
        copies_little(&self.schema, &self.fields, self.rows.len(), rows)
    }

    fn run(&self) -> Result<RecordBatch, Failure> {
        gather(&self.rows, &self.fields, &self.schema, |id, rows| {
            let segment = self.segments.get(&id).ok_or_else(|| not_held(id))?;
            segment.fetch(rows, &self.fields, self.at)
        })
    }
}

/// Whether it is a short job to copy these fields of `count` rows.
pub(crate) fn copies_little<'a, S: Readable>(
    schema: &CollectionSchema,
    fields: &[FieldId],
    count: usize,
    rows: impl Iterator<Item = (&'a S, RowIdx)>,
) -> bool {
    if count * fields.len() > SHORT_VALUES_MAX {
        return false;
    }
    let fields = fields.iter().filter_map(|id| schema.field_by_id(*id));
    let row_bytes_max: u64 = fields.clone().map(FieldSchema::value_bytes_max).sum();
    // Most texts and JSON values are far shorter than their field allows.
    let value_bytes = rows.flat_map(|(segment, row)| {
        fields.clone().map(move |field| {
            segment
                .text_bytes(row, field.id)
                .unwrap_or_else(|| field.value_bytes_max())
        })
    });
    row_bytes_max * count as u64 <= SHORT_BYTES_MAX || value_bytes.sum::<u64>() <= SHORT_BYTES_MAX
}

async fn fetch_by_ranges(
    pool: &CpuPool,
    segments: Vec<Arc<SealedSegment>>,
    rows: Vec<RowRef>,
    fields: Vec<FieldId>,
    at: Timestamp,
    schema: Arc<CollectionSchema>,
) -> Result<RecordBatch, Failure> {
    let mut rows_of: HashMap<SegmentId, Vec<RowIdx>> = HashMap::new();
    for row in &rows {
        rows_of.entry(row.segment).or_default().push(row.row);
    }
    let mut ids = Vec::new();
    let mut reads = Vec::new();
    for segment in segments {
        if let Some(own) = rows_of.remove(&segment.id()) {
            ids.push(segment.id());
            reads.push(ranges::fetch(
                pool,
                segment,
                own,
                Vec::new(),
                fields.clone(),
                at,
            ));
        }
    }
    let batches = ranges::together(reads).await?;
    let mut batches: HashMap<SegmentId, RecordBatch> = ids.into_iter().zip(batches).collect();
    pool.run(move || {
        gather(&rows, &fields, &schema, |id, _| {
            batches.remove(&id).ok_or_else(|| not_held(id))
        })
    })
    .await?
}

fn not_held(id: SegmentId) -> Failure {
    Failure::new(Code::Conflict, format!("segment {id} is no longer held"))
}
