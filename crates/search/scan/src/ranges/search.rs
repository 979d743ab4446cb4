//! Searches segments of which some are read by ranges.
//!
//! The steps are those of [`crate::search()`], and so are the hits. Each step of each segment, and the
//! comparison of each query vector, has its own rounds. So a round repeats little work, and blocks are
//! pinned only briefly. Segments that are read by ranges ignore bounds, so they do not wait for their wave.

use std::{ops::Range, sync::Arc, time::Instant};

use holdfast_index::Cancel;
use holdfast_runtime::CpuPool;
use holdfast_segment::{
    Bounds, Candidates, Hit, SealedSegment, SearchSpec, SearchWork, SegmentError,
    best_of_candidates, blocks_of_likely_hits, merge_hit_lists,
};
use holdfast_storage::Prefetcher;
use holdfast_types::Failure;

use super::{PART_BYTES, in_rounds, read_each, together};
use crate::search::{Answers, confirmed};

/// At most this many query vectors are searched at a time.
const QUERIES_MAX: usize = 16;
/// Maximum candidates of the query vectors that are searched at a time, about 12 MiB.
const CANDIDATES_MAX: usize = 1 << 20;

/// A unit of search work: a whole segment, or a row range of a segment that is scanned.
#[derive(Clone)]
struct Part {
    segment: Arc<SealedSegment>,
    rows: Option<Range<usize>>,
    /// The number of the segment's [wave](crate::waves).
    wave: usize,
}

/// Searches segments, fetching blocks as needed. Each comes with the number of its wave.
/// `rows_searched` is the number of rows in all segments of the whole search.
pub(crate) async fn search(
    pool: &CpuPool,
    segments: Vec<(usize, Arc<SealedSegment>)>,
    spec: &SearchSpec,
    rows_searched: usize,
) -> Result<Answers, Failure> {
    let mut parts = Vec::new();
    for (wave, segment) in &segments {
        let divided = segment.parts_of_search(spec, PART_BYTES);
        let whole = divided.is_empty().then_some(None);
        parts.extend(divided.into_iter().map(Some).chain(whole).map(|rows| Part {
            segment: Arc::clone(segment),
            rows,
            wave: *wave,
        }));
    }
    let per_query = parts
        .len()
        .saturating_mul(Candidates::count_max(spec.top_k));
    let queries = (CANDIDATES_MAX / per_query.max(1)).clamp(1, QUERIES_MAX);
    let mut hits = Vec::with_capacity(spec.queries.len());
    for start in (0..spec.queries.len()).step_by(queries) {
        let spec = Arc::new(spec.with_queries(start..spec.queries.len().min(start + queries)));
        if spec.group_by.is_some() {
            let segments = segments.iter().map(|(_, it)| Arc::clone(it)).collect();
            hits.extend(grouped(pool, segments, spec).await?.into_iter().map(Some));
        } else {
            hits.extend(nearest(pool, &parts, spec, rows_searched).await?);
        }
    }
    Ok(hits)
}

async fn grouped(
    pool: &CpuPool,
    segments: Vec<Arc<SealedSegment>>,
    spec: Arc<SearchSpec>,
) -> Result<Vec<Vec<Hit>>, Failure> {
    let own = Arc::clone(&spec);
    let found = read_each(pool, segments, move |segment, cancel| {
        let started = Instant::now();
        let (hits, work) = segment.search_explained(&own, cancel)?;
        explain(&own, [work], started);
        Ok(hits)
    });
    let found = found.await?;
    Ok(pool.run(move || merge_hit_lists(found, &spec)).await?)
}

async fn nearest(
    pool: &CpuPool,
    parts: &[Part],
    spec: Arc<SearchSpec>,
    rows_searched: usize,
) -> Result<Answers, Failure> {
    let mut found: Vec<(usize, Arc<SealedSegment>, Candidates)> = Vec::new();
    let mut bounds = Bounds::new(&spec);
    for wave in 0..=parts.last().map_or(0, |part| part.wave) {
        for (_, _, candidates) in found.iter().filter(|(own, ..)| own + 1 == wave) {
            bounds.add_candidates(candidates);
        }
        let bounds = Arc::new(bounds.clone());
        let mut reads = Vec::new();
        for part in parts.iter().filter(|part| part.first_wave() == wave) {
            let own = Arc::clone(&part.segment);
            let part = part.clone();
            let (spec, bounds) = (Arc::clone(&spec), Arc::clone(&bounds));
            reads.push(in_rounds(pool, vec![own], move |cancel| {
                let found = part.candidates(&spec, rows_searched, &bounds, cancel)?;
                Ok((part.wave, Arc::clone(&part.segment), found))
            }));
        }
        found.extend(together(reads).await?);
    }
    let found = found
        .into_iter()
        .map(|(_, segment, found)| (segment, found));
    let found = Arc::new(Vec::from_iter(found));
    let mut comparisons = Vec::with_capacity(spec.queries.len());
    for query in 0..spec.queries.len() {
        let segments = parts.iter().map(|part| Arc::clone(&part.segment)).collect();
        let found = Arc::clone(&found);
        let spec = spec.with_queries(query..query + 1);
        comparisons.push(in_rounds(pool, segments, move |cancel| {
            compare(&found, query, &spec, cancel)
        }));
    }
    Ok(confirmed(together(comparisons).await?, &bounds, &spec))
}

impl Part {
    /// The wave with which the search of this part begins.
    fn first_wave(&self) -> usize {
        if self.segment.is_read_by_ranges() {
            0
        } else {
            self.wave
        }
    }

    fn candidates(
        &self,
        spec: &SearchSpec,
        rows_searched: usize,
        bounds: &Bounds,
        cancel: &Cancel,
    ) -> Result<Candidates, SegmentError> {
        let started = Instant::now();
        let prefetcher = Prefetcher::default();
        let prefetch = |ranges: &mut dyn Iterator<Item = &[u8]>| prefetcher.prefetch(ranges);
        let found = match self.rows.clone() {
            Some(rows) => self.segment.search_part(spec, rows, cancel)?,
            None => (self.segment).candidates(spec, rows_searched, bounds, &prefetch, cancel)?,
        };
        explain(spec, [found.work], started);
        Ok(found)
    }
}

/// The hits among the candidates of a query vector, which is the only one of `spec`.
fn compare(
    found: &[(Arc<SealedSegment>, Candidates)],
    query: usize,
    spec: &SearchSpec,
    cancel: &Cancel,
) -> Result<Vec<Hit>, SegmentError> {
    let started = Instant::now();
    let prefetcher = Prefetcher::default();
    let prefetch = |ranges: &mut dyn Iterator<Item = &[u8]>| prefetcher.prefetch(ranges);
    let mut own: Vec<Candidates> = found.iter().map(|(_, all)| all.of_query(query)).collect();
    let segments = found.iter().map(|(segment, _)| &**segment);
    let mut parts: Vec<_> = segments.zip(&mut own).collect();
    let mut hits = best_of_candidates(&mut parts, spec, &prefetch, cancel).map_err(|error| {
        let found = found.iter().map(|(segment, all)| (&**segment, all));
        error.with_blocks(|missing| missing.add(blocks_of_likely_hits(found, query, spec)))
    })?;
    explain(spec, own.iter().map(|candidates| candidates.work), started);
    Ok(hits.pop().unwrap_or_default())
}

/// Reports the work of a step's last round, with its time divided among the segments.
fn explain(spec: &SearchSpec, work: impl IntoIterator<Item = SearchWork>, started: Instant) {
    let Some(explanation) = &spec.explain else {
        return;
    };
    let work: Vec<SearchWork> = work.into_iter().collect();
    let time = started.elapsed().div_f64(work.len().max(1) as f64);
    for work in work {
        explanation.add(SearchWork { time, ..work });
    }
}
