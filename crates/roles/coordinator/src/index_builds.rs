//! The loop that schedules index builds.

use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use holdfast_meta::{IndexMeta, SegmentIndex};
use holdfast_node_api::{
    coordinator::{CollectionName, IndexProgress, Indexing},
    worker::{IndexJob, JobOutcome},
};
use holdfast_runtime::Shutdown;
use holdfast_storage::Manifest;
use holdfast_types::{Code, CollectionId, Failure, IndexId, SegmentId, Timestamp};

use crate::{CoordinatorService, auto_index::Rebuilds, index_jobs, metrics::Job};

/// The missing indexes of each collection that lacks some, as of its last check.
type MissingIndexes = BTreeMap<CollectionId, Vec<MissingIndex>>;

/// Maximum rows of a small index build, which takes seconds. One small build may run beside the
/// others, so that it does not wait behind an hour-long build.
const SMALL_ROWS: u64 = 20_000;

struct MissingIndex {
    job: IndexJob,
    is_small: bool,
    /// Whether the segment has another file for the index, which serves meanwhile.
    is_rebuild: bool,
}

/// The builds in progress, and whether each is small.
type RunningJobs = HashMap<(SegmentId, IndexId), bool>;

/// The builds that were ready at the last pass and have not started, each with its place in line.
#[derive(Default)]
struct Queue {
    small: VecDeque<(usize, IndexJob)>,
    large: VecDeque<(usize, IndexJob)>,
}

impl Queue {
    fn new<'m>(ready: impl IntoIterator<Item = &'m MissingIndex>) -> Self {
        let mut queue = Self::default();
        for (place, MissingIndex { job, is_small, .. }) in ready.into_iter().enumerate() {
            if *is_small {
                queue.small.push_back((place, job.clone()));
            } else {
                queue.large.push_back((place, job.clone()));
            }
        }
        queue
    }

    fn len(&self) -> usize {
        self.small.len() + self.large.len()
    }

    /// Takes the first build that has a slot, and adds it to `running`.
    fn start(&mut self, running: &mut RunningJobs, slots: usize) -> Option<IndexJob> {
        let lines = [(&mut self.small, true), (&mut self.large, false)].into_iter();
        let (line, is_small) = lines
            .filter(|(line, is_small)| !line.is_empty() && has_slot(running, slots, *is_small))
            .min_by_key(|(line, _)| line[0].0)?;
        let (_, job) = line.pop_front()?;
        running.insert((job.segment, job.index), is_small);
        Some(job)
    }
}

impl CoordinatorService {
    /// Has workers build missing indexes, at least one per worker at a time, until `shutdown`.
    pub(crate) async fn build_indexes(&self, shutdown: &Shutdown) {
        let mut running = FuturesUnordered::new();
        let mut running_jobs = RunningJobs::new();
        let mut missing = MissingIndexes::new();
        let mut queue = Queue::default();
        let mut needs_pass = true;
        while !shutdown.is_triggered() {
            let slots = self.build_slots();
            if has_slot(&running_jobs, slots, true) {
                if std::mem::take(&mut needs_pass) {
                    self.find_missing_indexes(&mut missing).await;
                    queue = Queue::new(self.index_jobs_ready(&missing, &running_jobs));
                }
                while let Some(job) = queue.start(&mut running_jobs, slots) {
                    running.push(self.build(job));
                }
                Job::Index.count(queue.len(), running.len());
            }
            let idle = self.index_pause();
            tokio::select! {
                () = shutdown.triggered() => break,
                Some((done, is_built)) = running.next() => {
                    running_jobs.remove(&(done.segment, done.index));
                    // What was found before is out of date.
                    let collection = done.shard.collection;
                    self.index_work.postpone([collection]);
                    // In a large collection, the existing queue is used until the batch of commits
                    // is complete.
                    needs_pass |= !(is_built && self.index_work.is_batched(collection));
                }
                () = self.index_work.wait(&self.parts.catalog, idle) => needs_pass = true,
            }
        }
    }

    /// The number of builds that may run at a time.
    fn build_slots(&self) -> usize {
        let workers = (self.parts.workers)();
        self.options.index_builds_max.get().max(workers)
    }

    /// How far the graphs and IVF lists of a collection are. `None` if all are built.
    pub(crate) fn indexing(&self, collection: CollectionId) -> Option<Indexing> {
        let (slots, now) = (self.build_slots(), self.parts.clock.monotonic());
        let backlogs = self.index_backlogs.lock();
        Some(backlogs.get(&collection)?.report(slots, now))
    }

    /// How long to wait if nothing is announced.
    fn index_pause(&self) -> Duration {
        let now = self.parts.clock.monotonic();
        let retry = self.index_failures.lock().next_retry(now);
        let period = self.options.scheduling_interval;
        retry.map_or(period, |retry| {
            period.min(retry.max(self.options.retry_min))
        })
    }

    /// Looks for missing indexes in the collections that changed.
    async fn find_missing_indexes(&self, missing: &mut MissingIndexes) {
        let snapshot = self.parts.catalog.snapshot();
        let mut complete = true;
        let has_indexes = |id| {
            let meta = snapshot.collection(id);
            meta.is_some_and(|meta| !meta.indexes.is_empty() && snapshot.maintains(meta))
        };
        self.auto_index.lock().retain(has_indexes);
        self.index_backlogs.lock().retain(|id, _| has_indexes(*id));
        for meta in self.index_work.take_maintained(&snapshot) {
            missing.remove(&meta.id);
            if meta.segment_indexes().next().is_none() || self.is_locked(&meta) {
                continue;
            }
            match self.manifests_of(&meta).await {
                Ok(manifests) => {
                    self.index_work.looked_at(meta.id, &manifests);
                    let mut jobs =
                        index_jobs::missing(&meta, &manifests, self.options.index_rows_min);
                    let rebuilds = self.choose_kinds(&meta, &manifests, &mut jobs).await;
                    self.set_backlog(meta.id, &manifests, &jobs, &rebuilds);
                    jobs.extend(rebuilds.due);
                    if !jobs.is_empty() {
                        let segments = manifests.iter().flat_map(|m| &m.segments);
                        let segments: HashMap<_, _> = segments.map(|s| (s.id, s)).collect();
                        let sized = |job: IndexJob| MissingIndex {
                            is_small: segments[&job.segment].rows <= SMALL_ROWS,
                            is_rebuild: segments[&job.segment]
                                .indexes
                                .iter()
                                .any(|it| it.index == job.index),
                            job,
                        };
                        missing.insert(meta.id, jobs.into_iter().map(sized).collect());
                    }
                }
                Err(failure) => {
                    // A damaged shard does not stop the builds of others.
                    complete = false;
                    self.index_work.postpone([meta.id]);
                    tracing::error!(
                        collection = %meta.id,
                        error = %failure,
                        "a manifest can't be read, so this collection gets no indexes"
                    );
                }
            }
        }
        // No pass updates the entries of other collections, so their builds would repeat endlessly.
        missing.retain(|id, _| {
            let meta = snapshot.collection(*id);
            meta.is_some_and(|meta| snapshot.maintains(meta))
        });
        if complete {
            let wanted = missing.values().flatten();
            let wanted: HashSet<_> = wanted.map(|m| (m.job.segment, m.job.index)).collect();
            let mut failures = self.index_failures.lock();
            failures.retain(|key| wanted.contains(&key));
        }
    }

    fn set_backlog(
        &self,
        collection: CollectionId,
        manifests: &[Arc<Manifest>],
        missing: &[IndexJob],
        rebuilds: &Rebuilds,
    ) {
        let mut backlogs = self.index_backlogs.lock();
        let backlog = backlogs.entry(collection).or_default();
        backlog.set(manifests, missing, rebuilds);
        if backlog.is_empty() {
            backlogs.remove(&collection);
        }
    }

    /// Missing indexes that can be built now, those of loaded collections first, and rebuilds last.
    fn index_jobs_ready<'m>(
        &self,
        missing: &'m MissingIndexes,
        running_jobs: &RunningJobs,
    ) -> Vec<&'m MissingIndex> {
        let snapshot = self.parts.catalog.snapshot();
        let is_loaded = |id: &CollectionId| {
            let meta = snapshot.collection(*id);
            meta.is_some_and(|meta| meta.load.is_some())
        };
        let (loaded, others): (Vec<_>, Vec<_>) = missing.iter().partition(|(id, _)| is_loaded(id));
        let now = self.parts.clock.monotonic();
        let failures = self.index_failures.lock();
        // The index of a segment that is about to be merged would be useless.
        let merging = self.compactions.lock().sources();
        let jobs = loaded.into_iter().chain(others).flat_map(|(_, jobs)| jobs);
        let is_defined = |job: &IndexJob| {
            let meta = snapshot.collection(job.shard.collection);
            meta.is_some_and(|meta| meta.segment_index(job.index).is_some())
        };
        let ready = jobs.filter(|MissingIndex { job, .. }| {
            let key = (job.segment, job.index);
            is_defined(job)
                && !running_jobs.contains_key(&key)
                && !failures.must_wait(key, now)
                && !merging.contains(&job.segment)
        });
        let mut ready: Vec<_> = ready.collect();
        ready.sort_by_key(|missing| missing.is_rebuild);
        ready
    }

    /// Runs a job, and returns it and whether the index was built.
    async fn build(&self, job: IndexJob) -> (IndexJob, bool) {
        let key = (job.segment, job.index);
        let clock = &self.parts.clock;
        if let Some(backlog) = self.index_backlogs.lock().get_mut(&job.shard.collection) {
            backlog.note_start(&job, clock.monotonic());
        }
        let outcome = self.parts.worker.build_index(job.clone()).await;
        let is_built = matches!(outcome, Ok(JobOutcome::Done));
        if let Some(backlog) = self.index_backlogs.lock().get_mut(&job.shard.collection) {
            backlog.note_end(&job, is_built, clock.monotonic());
        }
        match outcome {
            Ok(JobOutcome::Done) => self.index_failures.lock().note_success(key),
            Ok(JobOutcome::Obsolete) => {
                // The segment or index is gone, and the next check drops this entry. If it is still
                // missing then, it has to wait like a failure, or the same job would be restarted
                // endlessly.
                let gone = Failure::new(Code::Conflict, "the worker finds nothing to do");
                let now = self.parts.clock.monotonic();
                self.index_failures.lock().note_failure(key, &gone, now);
            }
            Err(failure) => {
                Job::Index.failed();
                let now = self.parts.clock.monotonic();
                let is_final = self.index_failures.lock().note_failure(key, &failure, now);
                if is_final {
                    tracing::error!(
                        shard = %job.shard,
                        segment = %job.segment,
                        index = %job.index,
                        error = %failure,
                        "an index can't be built, and is not tried again"
                    );
                } else {
                    tracing::warn!(
                        shard = %job.shard,
                        segment = %job.segment,
                        index = %job.index,
                        error = %failure,
                        "an index build failed, and is tried again"
                    );
                }
            }
        }
        (job, is_built)
    }

    pub(crate) async fn index_progress(
        &self,
        name: &CollectionName,
        until: Option<u64>,
    ) -> Result<Vec<IndexProgress>, Failure> {
        let meta = self.resolve(name)?;
        if meta.indexes.is_empty() {
            return Ok(Vec::new());
        }
        // Count unflushed rows first: rows that are flushed in between are counted twice, but never
        // missed.
        let fresh = self.parts.streams.fresh_segments(meta.id.into()).await?;
        let manifests = self.manifests_of(&meta).await?;
        let until = until.map(Timestamp);
        let rows_min = self.options.index_rows_min;
        let failures = self.index_failures.lock();
        let progress = |index: &IndexMeta| {
            let mut progress =
                index_jobs::progress(&meta.schema, index, &manifests, &fresh, until, rows_min);
            let mut builds = manifests
                .iter()
                .flat_map(|m| &m.segments)
                .filter(|s| !index_jobs::has_index(SegmentIndex::Defined(index), s))
                .map(|s| (s.id, index.id));
            let failure = builds.clone().find_map(|key| failures.reportable(key));
            progress.failure = failure.map(str::to_owned);
            let last_error = builds.find_map(|key| failures.last_message(key));
            progress.last_error = last_error.map(str::to_owned);
            if let Some(served_by) = &mut progress.served_by
                && index.is_automatic()
                && let Some(reason) = self.auto_index.lock().reason(meta.id)
            {
                *served_by = match self.indexing(meta.id) {
                    Some(indexing) => format!("{served_by}; {}", indexing.summary),
                    None => format!("{served_by}, because {reason}"),
                };
            }
            progress
        };
        Ok(meta.indexes.iter().map(progress).collect())
    }
}

/// Whether another build may start.
fn has_slot(running: &RunningJobs, slots: usize, is_small: bool) -> bool {
    running.len() < slots || (is_small && running.values().all(|is_small| !is_small))
}

#[cfg(test)]
mod tests {
    use holdfast_types::ShardId;

    use super::*;

    #[test]
    fn builds_start_in_order_and_one_small_build_overtakes() {
        let missing = |segment| MissingIndex {
            job: IndexJob {
                shard: ShardId {
                    collection: CollectionId(1),
                    index: 0,
                },
                segment: SegmentId(segment),
                index: IndexId(2),
                kind: None,
            },
            is_small: segment >= 4 && segment != 6,
            is_rebuild: false,
        };
        let mut queue = Queue::new(&[1, 2, 3, 4, 5, 6].map(missing));
        let mut start = |running: &mut RunningJobs| -> Vec<i64> {
            let jobs = std::iter::from_fn(|| queue.start(running, 2));
            jobs.map(|job| job.segment.0).collect()
        };
        let mut running = RunningJobs::new();
        assert_eq!(start(&mut running), [1, 2, 4]);
        running.clear();
        assert_eq!(start(&mut running), [3, 5]);
        running.clear();
        assert_eq!(start(&mut running), [6]);
    }
}
