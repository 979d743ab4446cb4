//! Searches many segments.
//!
//! Segments are visited in [waves](crate::waves). Sealed segments return only candidates. The thread that finishes the last segment rescores the
//! best candidates of all segments, and asks the kernel to prefetch their vectors together.

use std::{iter::repeat_n, sync::Arc, time::Instant};

use futures::future::try_join_all;
use holdfast_index::{BATCH_QUERIES, Cancel};
use holdfast_runtime::CpuPool;
use holdfast_segment::{
    Bounds, Candidates, Hit, SealedSegment, SearchSpec, SearchWork, best_of_candidates,
};
use holdfast_storage::Prefetcher;
use holdfast_types::{Code, Failure};
use parking_lot::Mutex;

use crate::{
    Readable,
    best_hits::BestHits,
    fan_out::run_on_each,
    memory::within_budget,
    ranges,
    readable::{read_files, read_files_of},
    waves::{self, WaveBounds},
};

/// A search of at least this many query vectors is divided among the pool's threads.
const SPREAD_QUERIES: usize = 8;
/// A search that compares at most this many vector elements is short: less than half a
/// millisecond.
pub(crate) const SHORT_COST_MAX: u64 = 1 << 21;
/// Once this many candidates are waiting, about 3 MiB, they are rescored without waiting for
/// further segments.
const WAITING_CANDIDATES_MAX: usize = 1 << 18;

/// Searches segments. Returns one list of hits per query vector, best first. Merging the hits of several
/// calls gives those of one call for all their segments.
///
/// `rows_searched` is the number of stored rows in the sealed segments of the whole search, on whichever
/// nodes they are. It decides each segment's [share](Hit::exceeds_share) of the hits.
///
/// # Errors
/// The first failure of a segment.
///
/// # Cancel safety
/// Dropping the future stops the search soon.
pub async fn search<S: Readable>(
    pool: &CpuPool,
    mut segments: Vec<Arc<S>>,
    spec: &Arc<SearchSpec>,
    rows_searched: usize,
) -> Result<Vec<Vec<Hit>>, Failure> {
    // An explanation lists the segments that are skipped.
    if let (Some(filter), None) = (&spec.filter, &spec.explain) {
        segments.retain(|segment| !segment.sealed().is_some_and(|s| s.is_ruled_out(filter)));
    }
    if segments.is_empty() {
        return Ok(vec![Vec::new(); spec.queries.len()]);
    }
    let waves = waves::of(segments, spec);
    let mut answers = search_waves(pool, &waves, spec, rows_searched).await?;
    for (at, answer) in answers.iter_mut().enumerate() {
        if answer.is_none() {
            // A single wave has no bounds.
            let (all, alone) = ([waves.concat()], Arc::new(spec.with_queries(at..at + 1)));
            let again = Box::pin(search_waves(pool, &all, &alone, rows_searched));
            *answer = again.await?.pop().flatten();
        }
    }
    let unconfirmed = || Failure::new(Code::Internal, "a search without bounds has no answer");
    let answers = answers.into_iter();
    answers.map(|it| it.ok_or_else(unconfirmed)).collect()
}

/// The hits of each query vector; `None` if they do not [confirm](Bounds::is_confirmed) its bound.
pub(crate) type Answers = Vec<Option<Vec<Hit>>>;

/// Keeps the lists of hits that confirm their bounds.
pub(crate) fn confirmed(lists: Vec<Vec<Hit>>, bounds: &Bounds, spec: &SearchSpec) -> Answers {
    let lists = lists.into_iter().enumerate();
    let check =
        |(at, hits): (usize, Vec<Hit>)| bounds.is_confirmed(at, &hits, spec).then_some(hits);
    lists.map(check).collect()
}

/// Searches one wave after the other. `rows` is the number of rows in the sealed segments of the whole search.
async fn search_waves<S: Readable>(
    pool: &CpuPool,
    waves: &[Vec<Arc<S>>],
    spec: &Arc<SearchSpec>,
    rows: usize,
) -> Result<Answers, Failure> {
    let segments = waves.concat();
    if let Some(segments) = ranges::if_any(segments.iter()) {
        let numbers = waves.iter().enumerate();
        let numbers = numbers.flat_map(|(number, wave)| repeat_n(number, wave.len()));
        let segments = numbers.zip(segments).collect();
        return Box::pin(ranges::search(pool, segments, spec, rows)).await;
    }
    let left = prepare_filter(pool, &segments, spec).await?;
    let left = segments.iter().try_fold(left, |left, segment| {
        left.checked_sub(match segment.sealed() {
            Some(sealed) => {
                read_files(sealed, || Ok(sealed.search_cost_among(spec, rows))).ok()??
            }
            None => segment.search_cost(spec)?,
        })
    });
    if left.is_some() {
        let search = Search::new(Arc::clone(spec), waves, rows);
        let cancel = within_budget(pool, Cancel::new());
        let job = move || {
            for segment in segments {
                search.add(segment, &cancel)?;
            }
            Ok(search.answers())
        };
        return pool.run_short(job).await?;
    }
    let searches = slices(spec, pool.threads()).into_iter().map(|slice| {
        let search = Arc::new(Search::new(slice, waves, rows));
        async move {
            for wave in waves {
                let search = Arc::clone(&search);
                let add = move |segment, cancel: &Cancel| search.add(segment, cancel);
                run_on_each(pool, wave.clone(), add).await?;
            }
            Ok::<_, Failure>(search.answers())
        }
    });
    let answers = try_join_all(Vec::from_iter(searches)).await?;
    Ok(answers.into_iter().flatten().collect())
}

/// Evaluates a search's filter in the sealed segments in advance, if that is cheap. The passing
/// rows show whether the search is short too. Returns what is left of [`SHORT_COST_MAX`].
async fn prepare_filter<S: Readable>(
    pool: &CpuPool,
    segments: &[Arc<S>],
    spec: &SearchSpec,
) -> Result<u64, Failure> {
    let has_sealed = || segments.iter().any(|it| it.sealed().is_some());
    let Some(filter) = spec.filter.clone().filter(|_| has_sealed()) else {
        return Ok(SHORT_COST_MAX);
    };
    // An explanation says how the filter was evaluated, so the search itself must do that.
    if spec.explain.is_some() {
        return Ok(0);
    }
    let segments = segments.to_vec();
    let at = spec.at;
    let job = move || {
        let sealed: Vec<&SealedSegment> = segments.iter().filter_map(|it| it.sealed()).collect();
        read_files_of(&sealed, || {
            let left = sealed.iter().try_fold(SHORT_COST_MAX, |left, segment| {
                left.checked_sub(segment.filter_cost(&filter, at)?)
            });
            if left.is_some_and(|left| left < SHORT_COST_MAX) {
                sealed.iter().for_each(|it| it.prepare_filter(&filter, at));
            }
            Ok(left.unwrap_or(0))
        })
    };
    pool.run_short(job).await?
}

/// Divides the search by query vectors, one part per thread.
fn slices(spec: &Arc<SearchSpec>, threads: usize) -> Vec<Arc<SearchSpec>> {
    let n = spec.queries.len();
    if n < SPREAD_QUERIES || threads < 2 {
        return vec![Arc::clone(spec)];
    }
    let each = match n.div_ceil(threads) {
        // Round up to whole batches, because an exact search pays the full price for a partial
        // batch.
        many if many > 2 * BATCH_QUERIES => many.next_multiple_of(BATCH_QUERIES),
        few => few,
    };
    let slice = |start: usize| Arc::new(spec.with_queries(start..n.min(start + each)));
    (0..n).step_by(each).map(slice).collect()
}

/// A search whose segments are added one by one, by any thread. A wave must be complete before the
/// next one begins.
struct Search<S> {
    spec: Arc<SearchSpec>,
    /// Number of rows in the search's sealed segments.
    rows: usize,
    bounds: Mutex<WaveBounds>,
    waiting: Mutex<Waiting<S>>,
    best: BestHits,
}

/// The candidates that have not been compared.
struct Waiting<S> {
    segments: Vec<(Arc<S>, Candidates)>,
    candidates: usize,
    /// Number of segments that have not been added.
    missing: usize,
}

impl<S: Readable> Search<S> {
    fn new(spec: Arc<SearchSpec>, waves: &[Vec<Arc<S>>], rows: usize) -> Self {
        Self {
            bounds: Mutex::new(WaveBounds::new(&spec, waves)),
            best: BestHits::new(spec.queries.len()),
            spec,
            rows,
            waiting: Mutex::new(Waiting {
                segments: Vec::new(),
                candidates: 0,
                missing: waves.iter().map(Vec::len).sum(),
            }),
        }
    }

    /// Searches one more segment. After the last one, `best` is complete.
    fn add(&self, segment: Arc<S>, cancel: &Cancel) -> Result<(), Failure> {
        let spec = &*self.spec;
        let prefetcher = Prefetcher::default();
        let prefetch = |ranges: &mut dyn Iterator<Item = &[u8]>| prefetcher.prefetch(ranges);
        let bounds = self.bounds.lock().current();
        let started = self.start_timing();
        let found = if let (Some(sealed), None) = (segment.sealed(), &spec.group_by) {
            let find = || sealed.candidates(spec, self.rows, &bounds, &prefetch, cancel);
            let mut candidates = read_files(sealed, find)?;
            candidates.work.time = started.map(|at| at.elapsed()).unwrap_or_default();
            self.bounds.lock().add(|it| it.add_candidates(&candidates));
            Some((segment, candidates))
        } else {
            let (hits, mut work) = segment.search(spec, &bounds, cancel)?;
            self.bounds.lock().add(|it| it.add_hits(&hits));
            work.time = started.map(|at| at.elapsed()).unwrap_or_default();
            self.explain(work);
            self.best.merge(hits, spec);
            None
        };
        let mut due = self.waiting.lock().add(found);
        let mut parts: Vec<(&SealedSegment, &mut Candidates)> = due
            .iter_mut()
            .filter_map(|(segment, candidates)| Some((segment.sealed()?, candidates)))
            .collect();
        if parts.is_empty() {
            return Ok(());
        }
        let started = self.start_timing();
        let read: Vec<&SealedSegment> = parts.iter().map(|(segment, _)| *segment).collect();
        let compare = || best_of_candidates(&mut parts, spec, &prefetch, cancel);
        self.best.merge(read_files_of(&read, compare)?, spec);
        if let Some(started) = started {
            let share = started.elapsed().div_f64(due.len() as f64);
            for (_, mut candidates) in due {
                candidates.work.time += share;
                self.explain(candidates.work);
            }
        }
        Ok(())
    }

    /// The result, once all segments have been added.
    fn answers(&self) -> Answers {
        confirmed(self.best.take(), &self.bounds.lock().current(), &self.spec)
    }

    /// Returns the current time if the client asked for an explanation.
    fn start_timing(&self) -> Option<Instant> {
        self.spec.explain.as_ref().map(|_| Instant::now())
    }

    fn explain(&self, work: SearchWork) {
        if let Some(explanation) = &self.spec.explain {
            explanation.add(work);
        }
    }
}

impl<S> Waiting<S> {
    /// Counts a segment as searched. Returns the candidates that the caller must compare now.
    fn add(&mut self, found: Option<(Arc<S>, Candidates)>) -> Vec<(Arc<S>, Candidates)> {
        self.missing -= 1;
        self.candidates += found.as_ref().map_or(0, |(_, found)| found.count());
        self.segments.extend(found);
        if self.missing > 0 && self.candidates < WAITING_CANDIDATES_MAX {
            return Vec::new();
        }
        self.candidates = 0;
        std::mem::take(&mut self.segments)
    }
}

#[cfg(test)]
mod tests;
