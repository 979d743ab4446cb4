//! The loop that schedules index builds.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use holdfast_node_api::{
    coordinator::{CollectionName, IndexProgress},
    worker::{IndexJob, JobOutcome},
};
use holdfast_runtime::Shutdown;
use holdfast_types::{Code, CollectionId, Failure, IndexId, SegmentId, Timestamp};

use crate::{CoordinatorService, index_jobs, metrics::Job};

/// The missing indexes of each collection that lacks some, as of its last check.
type MissingIndexes = BTreeMap<CollectionId, Vec<MissingIndex>>;

/// An index over this many rows takes seconds. One such build may run beside the others, so that
/// it does not wait for one that takes an hour.
const SMALL_ROWS: u64 = 20_000;

struct MissingIndex {
    job: IndexJob,
    is_small: bool,
}

/// The builds in progress, and whether each is small.
type RunningJobs = HashMap<(SegmentId, IndexId), bool>;

impl CoordinatorService {
    /// Has workers build missing indexes, at least one per worker at a time, until `shutdown`.
    pub(crate) async fn build_indexes(&self, shutdown: &Shutdown) {
        let mut running = FuturesUnordered::new();
        let mut running_jobs = RunningJobs::new();
        let mut missing = MissingIndexes::new();
        while !shutdown.is_triggered() {
            let slots = self.options.index_builds_max.max((self.parts.workers)());
            if has_slot(&running_jobs, slots, true) {
                self.find_missing_indexes(&mut missing).await;
                let mut waiting = 0;
                for MissingIndex { job, is_small } in self.index_jobs_ready(&missing, &running_jobs)
                {
                    if has_slot(&running_jobs, slots, *is_small) {
                        running_jobs.insert((job.segment, job.index), *is_small);
                        running.push(self.build(job.clone()));
                    } else {
                        waiting += 1;
                    }
                }
                Job::Index.count(waiting, running.len());
            }
            let idle = self.index_pause();
            tokio::select! {
                () = shutdown.triggered() => break,
                Some(done) = running.next() => {
                    running_jobs.remove(&(done.segment, done.index));
                    // What was found before is out of date.
                    self.index_work.postpone([done.shard.collection]);
                }
                () = self.index_work.wait(&self.parts.catalog, idle) => {}
            }
        }
    }

    /// How long to wait if nothing is announced.
    fn index_pause(&self) -> Duration {
        let now = self.parts.clock.monotonic();
        let retry = self.index_failures.lock().next_retry(now);
        let period = self.options.scheduling_period;
        retry.map_or(period, |retry| {
            period.min(retry.max(self.options.retry_min))
        })
    }

    /// Looks for missing indexes in the collections that changed.
    async fn find_missing_indexes(&self, missing: &mut MissingIndexes) {
        let snapshot = self.parts.catalog.snapshot();
        let mut complete = true;
        for meta in self.index_work.take_maintained(&snapshot) {
            missing.remove(&meta.id);
            if meta.segment_indexes().next().is_none() {
                continue;
            }
            match self.manifests_of(&meta).await {
                Ok(manifests) => {
                    let jobs = index_jobs::missing(&meta, &manifests, self.options.index_rows_min);
                    if !jobs.is_empty() {
                        let segments = manifests.iter().flat_map(|m| &m.segments);
                        let small = segments.filter(|s| s.rows <= SMALL_ROWS);
                        let small: HashSet<SegmentId> = small.map(|s| s.id).collect();
                        let sized = |job: IndexJob| MissingIndex {
                            is_small: small.contains(&job.segment),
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
        missing.retain(|id, _| snapshot.collection(*id).is_some());
        if complete {
            let wanted = missing.values().flatten();
            let wanted: HashSet<_> = wanted.map(|m| (m.job.segment, m.job.index)).collect();
            let mut failures = self.index_failures.lock();
            failures.retain(|key| wanted.contains(&key));
        }
    }

    /// Missing indexes that can be built now, those of loaded collections first.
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
        ready.collect()
    }

    /// Runs a job, and returns it.
    async fn build(&self, job: IndexJob) -> IndexJob {
        let key = (job.segment, job.index);
        match self.parts.worker.build_index(job.clone()).await {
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
        job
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
        let (until, rows_min) = (until.map(Timestamp), self.options.index_rows_min);
        let failures = self.index_failures.lock();
        let progress = |index| {
            let mut progress =
                index_jobs::progress(&meta.schema, index, &manifests, &fresh, until, rows_min);
            progress.failure = manifests
                .iter()
                .flat_map(|m| &m.segments)
                .find_map(|s| failures.reportable((s.id, index.id)))
                .map(str::to_owned);
            progress
        };
        Ok(meta.indexes.iter().map(progress).collect())
    }
}

/// Whether another build may start.
fn has_slot(running: &RunningJobs, slots: usize, is_small: bool) -> bool {
    running.len() < slots || (is_small && running.values().all(|is_small| !is_small))
}
