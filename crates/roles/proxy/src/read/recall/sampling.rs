//! Repeats chosen queries in the background: once with far more effort as a reference, and then at
//! rising levels until they have found as much as the reference.

use std::{collections::HashSet, sync::Arc, time::Duration};

use holdfast_node_api::read::HitLists;
use holdfast_segment::{Explanation, Hit, Holder, Method, SearchParams, SearchSpec, SearchWork};
use holdfast_types::Failure;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    State, Watched,
    class::Class,
    controller::Verdict,
    curve::{LEVELS, Misses, Sample},
    part_of,
    profile::Traits,
    recall_of, without_fields,
};
use crate::{
    Proxy,
    read::{nearest::HIT_BYTES, view::View},
};

/// The most queries that are repeated in one search.
const BATCH_MAX: usize = 16;
/// The most batches that a proxy repeats at the same time.
const RUNNING_MAX: usize = 2;
/// The memory of the queries that wait to be repeated, and of their hits.
const WAITING_BYTES: usize = 2 << 20;
/// A waiting query counts as at least this large, which limits their number.
const QUERY_BYTES_MIN: usize = 8 << 10;
/// A batch is given up this long after its search.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// A query that is to be sampled.
pub(super) struct Chosen {
    /// Its position in its search.
    pub(super) at: usize,
    pub(super) traits: Option<Traits>,
    pub(super) verdict: Verdict,
    /// The hits that the client got.
    pub(super) found: Vec<Hit>,
}

/// Limits the sampling of all classes of a proxy.
pub(super) struct Sampler {
    running: Semaphore,
    /// One permit for each byte.
    waiting: Arc<Semaphore>,
}

impl Default for Sampler {
    fn default() -> Self {
        Self {
            running: Semaphore::new(RUNNING_MAX),
            waiting: Arc::new(Semaphore::new(WAITING_BYTES)),
        }
    }
}

impl Sampler {
    /// How many queries of such a search can be taken now.
    pub(super) fn room(&self, spec: &SearchSpec) -> usize {
        self.waiting.available_permits() / query_bytes(spec)
    }

    /// Samples these queries of a search in the background, as far as there is room.
    pub(super) fn submit(
        &self,
        proxy: &Proxy,
        view: &View,
        spec: &SearchSpec,
        watched: &Watched,
        mut chosen: Vec<Chosen>,
    ) {
        while !chosen.is_empty() {
            let queries = chosen.split_off(chosen.len().saturating_sub(BATCH_MAX));
            let bytes = (queries.len() * query_bytes(spec)) as u32;
            let Ok(room) = Arc::clone(&self.waiting).try_acquire_many_owned(bytes) else {
                return;
            };
            let positions: Vec<usize> = queries.iter().map(|it| it.at).collect();
            let batch = Batch {
                proxy: proxy.clone(),
                view: without_fields(view),
                spec: part_of(spec, &positions, watched.asked),
                class: watched.class,
                state: Arc::clone(&watched.state),
                queries,
                _room: room,
            };
            tokio::spawn(Box::pin(batch.run()));
        }
    }
}

/// The memory that one query of a search is counted with while it waits.
fn query_bytes(spec: &SearchSpec) -> usize {
    let elements = spec.queries.first().map_or(0, |query| query.dim());
    let bytes = size_of::<f32>() * elements + spec.top_k * HIT_BYTES as usize;
    bytes.clamp(QUERY_BYTES_MIN, WAITING_BYTES)
}

/// Queries of one search that are sampled together.
struct Batch {
    proxy: Proxy,
    view: View,
    /// The search for `queries` alone, with the parameters that the client asked for.
    spec: SearchSpec,
    class: Class,
    state: Arc<Mutex<State>>,
    queries: Vec<Chosen>,
    _room: OwnedSemaphorePermit,
}

impl Batch {
    async fn run(self) {
        let clock = &self.proxy.clock;
        let mut started = None;
        let mut worked = Duration::ZERO;
        let measure = async {
            let _running = self.proxy.recall.sampler.running.acquire().await;
            started = Some(clock.monotonic());
            self.measure(&mut worked).await
        };
        let outcome = tokio::time::timeout(WAIT_MAX, measure).await;
        if let Some(started) = started {
            // Segments may have been searched in parallel, so their times can add up to more.
            let took = worked.max(clock.monotonic().saturating_sub(started));
            let each = took / self.queries.len() as u32;
            self.state.lock().controller.set_sample_cost(each);
        }
        match outcome {
            Ok(Ok(samples)) if samples.is_empty() => {}
            Ok(Ok(samples)) => self.report(&samples),
            failure => tracing::debug!(?failure, "could not repeat a search to measure its recall"),
        }
    }

    /// The recall that the client got for each query, and its sample. Empty if the queries don't count.
    async fn measure(&self, worked: &mut Duration) -> Result<Vec<(f32, Sample)>, Failure> {
        let class = &self.class;
        let params_at =
            |level: i32| class.params_at(level as f32, self.spec.params, self.spec.top_k);
        let levels = self.queries.iter().map(|it| it.verdict.level);
        let reference = class.reference_level(levels.fold(f32::MIN, f32::max));
        let params = SearchParams {
            visits_all: true,
            ..params_at(reference)
        };
        let mut incomplete: Vec<usize> = (0..self.queries.len()).collect();
        let (best, work) = self.search(&incomplete, params, worked).await?;
        // The exact answers of many small namespaces would hide what the indexes of a large one miss.
        let is_exact = |it: &SearchWork| matches!(it.method, Method::ExactScan | Method::Skipped);
        // For `MAX_SIM`, the reference also scans segments that are large enough for their index.
        if self.view.meta.schema.has_namespaces() && !class.is_max_sim && work.iter().all(is_exact)
        {
            return Ok(Vec::new());
        }
        let sample = |(query, best): (&Chosen, &Vec<Hit>)| {
            let sample = Sample {
                traits: query.traits,
                misses: Misses::default(),
                indexed: 0.0,
            };
            (recall_of(&query.found, best), sample)
        };
        let mut samples: Vec<_> = self.queries.iter().zip(&best).map(sample).collect();
        if class.labels.is_fixed {
            return Ok(samples);
        }
        let lowest = if class.may_lower { *LEVELS.start() } else { 0 };
        for level in lowest..reference {
            let (found, work) = self.search(&incomplete, params_at(level), worked).await?;
            if level == lowest {
                if let Some(share) = lists_share(&work) {
                    self.state.lock().controller.note_lists(share);
                }
                for ((_, sample), best) in samples.iter_mut().zip(&best) {
                    sample.indexed = indexed_share(best, &work);
                }
            }
            for (at, found) in std::mem::take(&mut incomplete).into_iter().zip(found) {
                let missed = 1.0 - recall_of(&found, &best[at]);
                samples[at].1.misses.set(level, missed);
                // A query that has all its hits would have them at higher levels too.
                if missed > 0.0 {
                    incomplete.push(at);
                }
            }
            if incomplete.is_empty() {
                break;
            }
        }
        Ok(samples)
    }

    /// Searches for the queries at these positions, and adds the segments' times to `worked`.
    async fn search(
        &self,
        positions: &[usize],
        params: SearchParams,
        worked: &mut Duration,
    ) -> Result<(HitLists, Vec<SearchWork>), Failure> {
        let explanation = Explanation::default();
        let mut spec = part_of(&self.spec, positions, params);
        spec.explain = Some(explanation.clone());
        let found = self.view.search(&self.proxy, Arc::new(spec), false).await?;
        let work = explanation.segments();
        *worked += work.iter().map(|it| it.time).sum::<Duration>();
        Ok((found, work))
    }

    /// Hands the samples to the controller and the metrics.
    fn report(&self, samples: &[(f32, Sample)]) {
        let labels = self.class.labels;
        let mut state = self.state.lock();
        let measured = Arc::clone(&state.measured);
        let mut measured = measured.lock();
        let mut learned = Vec::with_capacity(samples.len());
        for (query, &(recall, sample)) in self.queries.iter().zip(samples) {
            measured.add(recall, self.class.target());
            // A fixed effort has no target to fall short of.
            let missed = if labels.is_fixed { 0.0 } else { 1.0 - recall };
            learned.push((query.verdict, missed, sample));
        }
        state.controller.learn(&learned);
        let kind = self.queries.last().and_then(|it| it.verdict.kind);
        let level = state.controller.level_of(kind, None);
        drop(state);
        let meta = &self.view.meta;
        if let Some(field) = meta.schema.field_by_id(labels.field) {
            let record = || measured.record(labels, &field.name, samples.len(), level);
            self.proxy
                .collection_metrics
                .record(meta.public_id(), record);
        }
    }
}

/// The share of the rows that were searched by IVF lists, among those searched by lists or by a graph.
/// `None` if all were scanned, as with a selective filter.
fn lists_share(work: &[SearchWork]) -> Option<f32> {
    let rows_of = |method: Method| {
        let segments = work.iter().filter(|it| it.method.name() == method.name());
        segments.map(|it| it.rows).sum::<u64>()
    };
    let in_lists = rows_of(Method::IvfLists);
    let indexed = in_lists + rows_of(Method::Graph);
    (indexed > 0).then(|| in_lists as f32 / indexed as f32)
}

/// The share of `hits` that are in segments which were searched by a graph or by IVF lists.
fn indexed_share(hits: &[Hit], work: &[SearchWork]) -> f32 {
    let names = [Method::Graph, Method::IvfLists].map(Method::name);
    let indexed = work.iter().filter(|it| names.contains(&it.method.name()));
    let indexed: HashSet<_> = indexed.map(|it| it.segment).collect();
    let is_indexed =
        |hit: &&Hit| hit.row.holder == Holder::QueryNode && indexed.contains(&hit.row.segment);
    hits.iter().filter(is_indexed).count() as f32 / hits.len().max(1) as f32
}
