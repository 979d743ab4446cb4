//! Runs reads over many segments, and merges their results.

use std::{collections::HashMap, hash::BuildHasher, sync::Arc};

use arrow_array::RecordBatch;
use futures::future::try_join_all;
use holdfast_index::{Cancel, TermStatistics};
use holdfast_runtime::CpuPool;
use holdfast_segment::{QuerySpec, RowRef, TermSpec, gather};
use holdfast_types::{Code, CollectionSchema, Failure, FieldId, SegmentId};

use crate::{CancelOnDrop, Readable};

pub(crate) async fn run_on_each<I: Send + 'static, T: Send + 'static>(
    pool: &CpuPool,
    items: Vec<I>,
    work: impl Fn(I, &Cancel) -> Result<T, Failure> + Send + Sync + 'static,
) -> Result<Vec<T>, Failure> {
    let cancel = CancelOnDrop::new();
    let work = Arc::new(work);
    let runs = items.into_iter().map(|item| {
        let (work, cancel) = (Arc::clone(&work), cancel.flag());
        pool.run(move || work(item, &cancel))
    });
    let results = try_join_all(runs).await?;
    results.into_iter().collect()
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
    let spec = Arc::clone(spec);
    let parts = run_on_each(pool, segments, move |segment, cancel| {
        segment.count(&spec, cancel)
    })
    .await?;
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
    let spec = Arc::clone(spec);
    let parts = run_on_each(pool, segments, move |segment, cancel| {
        segment.term_statistics(&spec, cancel)
    })
    .await?;
    parts.iter().for_each(|part| sum.add(part));
    Ok(sum)
}

/// Fields of rows of several segments, in the order of `rows`.
///
/// # Errors
/// `Conflict` when a row's segment is not among `segments`.
pub async fn fetch<S: Readable, H: BuildHasher + Send + 'static>(
    pool: &CpuPool,
    segments: HashMap<SegmentId, Arc<S>, H>,
    rows: Vec<RowRef>,
    fields: Vec<FieldId>,
    schema: Arc<CollectionSchema>,
) -> Result<RecordBatch, Failure> {
    let columns = fields.iter().filter_map(|id| schema.field_by_id(*id));
    let row_bytes: u64 = columns.map(|field| field.value_bytes_max().max(64)).sum();
    pool.run_sized(row_bytes.saturating_mul(rows.len() as u64), move || {
        gather(&rows, &fields, &schema, |id, rows| {
            let segment = segments.get(&id).ok_or_else(|| {
                Failure::new(Code::Conflict, format!("segment {id} is no longer held"))
            })?;
            segment.fetch(rows, &fields)
        })
    })
    .await?
}
