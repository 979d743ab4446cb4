//! Repeats chosen queries in the background: once with far more effort as a reference, and then at
//! rising levels until they have found as much as the reference.

use std::{collections::HashMap, sync::Arc, time::Duration};

use arrow_array::cast::AsArray;
use holdfast_node_api::read::HitLists;
use holdfast_segment::{
    Explanation, Hit, Holder, Method, RowRef, SearchParams, SearchSpec, SearchWork, query_vector,
};
use holdfast_types::{Failure, RowIdx, SegmentId, columns};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    class::{Effort, IndexType},
    controller::{Answer, Choice},
    curve::{LEVELS, Sample},
    measured::count_samples,
    part_of, recall_of,
    state::ClassState,
    traits::{Centre, fingerprint},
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
/// A sample says nothing about an index that has less than this share of its nearest rows.
const INDEXED_MIN: f32 = 0.25;
/// The [`Centre`] is the mean of about this many rows, or of the vectors in this many arrays.
const CENTRE_ROWS: u64 = 256;
const CENTRE_ARRAYS: u64 = 32;

/// A query that is to be sampled.
pub(super) struct Chosen {
    /// Its position in its search.
    pub(super) at: usize,
    pub(super) answer: Answer,
    pub(super) choice: Choice,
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
        state: &Arc<ClassState>,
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
                view: view.without_fields(),
                spec: part_of(spec, &positions, spec.params),
                state: Arc::clone(state),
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
    state: Arc<ClassState>,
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
            self.state.inner.lock().controller.set_sample_cost(each);
        }
        match outcome {
            Ok(Ok(samples)) => {
                self.report(samples);
                self.state.update(&self.proxy, &self.view.meta).await;
            }
            failure => tracing::debug!(?failure, "could not repeat a search to measure its recall"),
        }
    }

    /// The sample of each query, and the share of the nearest rows that its client has missed.
    async fn measure(&self, worked: &mut Duration) -> Result<Vec<(Sample, f32)>, Failure> {
        let class = &self.state.class;
        let params_at = |level: i32, index| {
            let effort = Effort::new(level as f32, index);
            class.params_at(effort, self.spec.params, self.spec.top_k)
        };
        let highest = self.queries.iter().map(|it| it.answer.verdict.effort).max();
        let reference = class.reference_level(highest.unwrap_or_default().level());
        let params = SearchParams {
            visits_all: true,
            ..params_at(reference, IndexType::default())
        };
        let mut incomplete: Vec<usize> = (0..self.queries.len()).collect();
        let (best, work) = self.search(&incomplete, params, worked).await?;
        // The exact answers of many small namespaces would hide what the indexes of a large one miss.
        // For `MAX_SIM`, the reference also scans segments that are large enough for their index.
        let is_exact = |it: &SearchWork| matches!(it.method, Method::ExactScan | Method::Skipped);
        let is_hidden = self.view.meta.schema.has_namespaces()
            && !class.is_max_sim
            && work.iter().all(is_exact);
        let sample = |(query, best): (&Chosen, &Vec<Hit>)| {
            let sample = Sample {
                query: query.answer.query,
                fingerprint: fingerprint(best),
                answer: query.answer.key,
                traits: query.answer.traits,
                is_targeted: query.choice == Choice::Targeted,
                is_hidden,
                ..Sample::default()
            };
            (sample, 1.0 - recall_of(&query.found, best))
        };
        let mut samples: Vec<_> = self.queries.iter().zip(&best).map(sample).collect();
        if class.labels.is_fixed || is_hidden {
            for (sample, missed) in &mut samples {
                LEVELS.for_each(|level| sample.misses.set(level, *missed));
            }
            return Ok(samples);
        }
        let lowest = if class.may_lower { *LEVELS.start() } else { 0 };
        let mut index = None;
        for level in lowest..reference {
            let mut params = params_at(level, index.unwrap_or_default());
            if level == lowest {
                // Segments are least likely to be scanned now, so this search shows their indexes.
                params.ivf_effort = params.graph_effort;
            }
            let (found, work) = self.search(&incomplete, params, worked).await?;
            if level == lowest && class.has_traits() {
                index = note_indexes(&mut samples, &best, &work);
                self.add_traits(&mut samples, index.map(|_| &work[..]))
                    .await?;
            }
            for (at, found) in std::mem::take(&mut incomplete).into_iter().zip(found) {
                let missed = 1.0 - recall_of(&found, &best[at]);
                samples[at].0.misses.set(level, missed);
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

    /// Gives traits to the samples that were chosen before the class had a centre. If it still has none, it
    /// gets that of the `indexed` segments.
    async fn add_traits(
        &self,
        samples: &mut [(Sample, f32)],
        indexed: Option<&[SearchWork]>,
    ) -> Result<(), Failure> {
        let mut centre = self.state.inner.lock().centre.clone();
        if let (None, Some(work)) = (&centre, indexed)
            && let Some(found) = Box::pin(self.find_centre(work)).await?
        {
            let known = &mut self.state.inner.lock().centre;
            centre = Some(Arc::clone(known.get_or_insert(Arc::new(found))));
        }
        let Some(centre) = centre else { return Ok(()) };
        let queries = self.spec.queries.iter().zip(&self.queries);
        for ((sample, _), (query, chosen)) in samples.iter_mut().zip(queries) {
            let traits = || centre.traits(self.spec.metric, query, &chosen.found);
            sample.traits = sample.traits.or_else(traits);
        }
        Ok(())
    }

    /// The centre of rows at even intervals in the segments that were searched by an index.
    async fn find_centre(&self, work: &[SearchWork]) -> Result<Option<Centre>, Failure> {
        let Some(field) = self.view.meta.schema.field_by_id(self.spec.field) else {
            return Ok(None);
        };
        let wanted = if field.data_type.is_vector_array() {
            CENTRE_ARRAYS
        } else {
            CENTRE_ROWS
        };
        let indexed = work.iter().filter(|it| index_of(it).is_some());
        let step = indexed
            .clone()
            .map(|it| it.rows)
            .sum::<u64>()
            .div_ceil(wanted);
        let rows_of = |it: &SearchWork| {
            let segment = it.segment;
            let rows = (0..it.rows).step_by(step.max(1) as usize);
            rows.map(move |row| RowRef {
                segment,
                row: RowIdx(row as u32),
                holder: Holder::QueryNode,
            })
        };
        let rows: Vec<RowRef> = indexed.flat_map(rows_of).collect();
        let batch = self.view.fetch(&self.proxy, &rows, &[field.id]).await?;
        let column = columns::column(&batch, field.id)
            .ok_or_else(|| Failure::internal("rows without the vector asked for"))?;
        let column = column.as_list_opt::<i32>().map_or(column, |it| it.values());
        let mut vectors = Vec::with_capacity(column.len());
        for row in 0..column.len() {
            vectors.extend(query_vector(column, row, field)?);
        }
        Ok(Centre::of(self.spec.metric, &vectors))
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

    /// Hands the samples to the controller, and counts them.
    fn report(&self, samples: Vec<(Sample, f32)>) {
        let labels = self.state.class.labels;
        let shown = samples.iter().filter(|it| !it.0.is_hidden).count();
        let mut inner = self.state.inner.lock();
        for (query, (sample, missed)) in self.queries.iter().zip(samples) {
            // A fixed effort has no target to fall short of.
            let missed = if labels.is_fixed { 0.0 } else { missed };
            inner.controller.add(sample, &query.answer.verdict, missed);
        }
        drop(inner);
        let meta = &self.view.meta;
        if let Some(field) = meta.schema.field_by_id(labels.field).filter(|_| shown > 0) {
            let count = || count_samples(labels, &field.name, shown);
            self.proxy
                .collection_metrics
                .record(meta.public_id(), count);
        }
    }
}

/// The type of index by which a segment was searched. `None` if it was scanned.
fn index_of(work: &SearchWork) -> Option<IndexType> {
    if work.method == Method::IvfLists {
        Some(IndexType::Ivf)
    } else {
        (work.method.name() == Method::Graph.name()).then_some(IndexType::Graph)
    }
}

/// Finds the type of index that has most of the `best` hits, and notes in each sample how many it has.
fn note_indexes(
    samples: &mut [(Sample, f32)],
    best: &HitLists,
    work: &[SearchWork],
) -> Option<IndexType> {
    let indexed = work
        .iter()
        .filter_map(|it| Some((it.segment, index_of(it)?)));
    let indexes: HashMap<SegmentId, IndexType> = indexed.collect();
    let count = |hits: &[Hit], index| {
        let sealed = hits.iter().filter(|it| it.row.holder == Holder::QueryNode);
        let is_in_index = |it: &&Hit| indexes.get(&it.row.segment) == Some(&index);
        sealed.filter(is_in_index).count()
    };
    let total = |index| best.iter().map(|hits| count(hits, index)).sum::<usize>();
    let types = [IndexType::Ivf, IndexType::Graph].into_iter();
    let index = types
        .filter(|it| total(*it) > 0)
        .max_by_key(|it| total(*it))?;
    for ((sample, _), hits) in samples.iter_mut().zip(best) {
        sample.indexed = count(hits, index) as f32 / hits.len().max(1) as f32;
        sample.index = (sample.indexed >= INDEXED_MIN).then_some(index);
    }
    Some(index)
}
