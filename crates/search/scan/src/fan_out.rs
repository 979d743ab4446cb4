//! Runs reads over many segments, and merges their results.

use std::{collections::HashMap, hash::BuildHasher, sync::Arc, time::Instant};

use arrow_array::RecordBatch;
use futures::future::try_join_all;
use holdfast_index::{Cancel, QueryVector, TermStatistics};
use holdfast_runtime::CpuPool;
use holdfast_segment::{Hit, QuerySpec, RowRef, SearchSpec, TermSpec, gather};
use holdfast_types::{Code, CollectionSchema, Failure, FieldId, SegmentId};

use crate::{CancelOnDrop, Readable, best_hits::BestHits};

/// A search of at least this many query vectors is divided among the pool's threads.
const SPREAD_QUERIES: usize = 8;
/// A search that compares at most this many vector elements is short: about a fifth of a
/// millisecond.
const SHORT_COST_MAX: u64 = 1 << 20;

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

/// Searches segments. Returns one list of hits per query vector, best first.
///
/// # Errors
/// The first failure of a segment.
///
/// # Cancel safety
/// Dropping the future stops the search soon.
pub async fn search<S: Readable>(
    pool: &CpuPool,
    segments: Vec<Arc<S>>,
    spec: &Arc<SearchSpec>,
) -> Result<Vec<Vec<Hit>>, Failure> {
    if segments.is_empty() {
        return Ok(vec![Vec::new(); spec.queries.len()]);
    }
    let left = segments.iter().try_fold(SHORT_COST_MAX, |left, segment| {
        left.checked_sub(segment.search_cost(spec)?)
    });
    if left.is_some() {
        let spec = Arc::clone(spec);
        let job = move || {
            let (best, cancel) = (BestHits::new(spec.queries.len()), Cancel::new());
            for segment in segments {
                search_segment(&*segment, &spec, &best, &cancel)?;
            }
            Ok(best.take())
        };
        return pool.run_short(job).await?;
    }
    let slices = slices(spec, pool.threads());
    let best: Vec<Arc<BestHits>> = slices
        .iter()
        .map(|slice| Arc::new(BestHits::new(slice.queries.len())))
        .collect();
    let tasks: Vec<(Arc<BestHits>, Arc<S>, Arc<SearchSpec>)> = best
        .iter()
        .zip(&slices)
        .flat_map(|(best, slice)| {
            segments
                .iter()
                .map(move |s| (Arc::clone(best), Arc::clone(s), Arc::clone(slice)))
        })
        .collect();
    run_on_each(pool, tasks, |(best, segment, spec), cancel| {
        search_segment(&*segment, &spec, &best, cancel)
    })
    .await?;
    Ok(best.iter().flat_map(|best| best.take()).collect())
}

fn search_segment(
    segment: &impl Readable,
    spec: &SearchSpec,
    best: &BestHits,
    cancel: &Cancel,
) -> Result<(), Failure> {
    let explain = spec.explain.as_ref().map(|e| (e, Instant::now()));
    let (hits, mut work) = segment.search(spec, cancel)?;
    if let Some((explanation, started)) = explain {
        work.time = started.elapsed();
        explanation.add(work);
    }
    best.merge(hits, spec);
    Ok(())
}

/// Divides the search by query vectors, one part per thread.
fn slices(spec: &Arc<SearchSpec>, threads: usize) -> Vec<Arc<SearchSpec>> {
    let n = spec.queries.len();
    if n < SPREAD_QUERIES || threads < 2 {
        return vec![Arc::clone(spec)];
    }
    spec.queries
        .chunks(n.div_ceil(threads))
        .map(|queries: &[QueryVector]| {
            Arc::new(SearchSpec {
                queries: queries.into(),
                ..SearchSpec::clone(spec)
            })
        })
        .collect()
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
