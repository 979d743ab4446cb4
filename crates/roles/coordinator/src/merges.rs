//! The loop that schedules merges: first those that clients wait for, then worthwhile ones.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, channel::mpsc};
use holdfast_jobs::Claim;
use holdfast_meta::{CollectionMeta, Compaction, IndexKind, IndexMeta, Work};
use holdfast_node_api::{
    coordinator::{CollectionName, CompactionProgress, MergeState, NOTHING_TO_MERGE},
    worker::{Compacted, CompactionJob, JobOutcome},
};
use holdfast_runtime::{Backoff, Shutdown};
use holdfast_storage::Manifest;
use holdfast_types::{Code, DataType, Failure, SegmentId, ShardId, Timestamp};

use crate::{
    CoordinatorService, Options,
    compactions::{PlannedMerge, QueuedMerge, Requester},
    dead_rows::DeadRows,
    delete_logs::Folding,
    functions, index_jobs,
    merge_plans::{
        self, Limits, Mode,
        large::{self, Goal},
        mixed, sectors,
    },
    metrics::Job,
    properties,
};

/// Maximum attempts of a merge that a client waits for.
const ATTEMPTS_MAX: u32 = 5;
/// How often a compaction's job polls its merges.
const LOOK_PERIOD: Duration = Duration::from_millis(200);
/// Bytes of the memory budget for each row that is divided by the clustering key. The merge takes about a
/// quarter of that.
const BUDGET_PER_DIVIDED_ROW: u64 = 512;
/// In a shard with this many segments, merges do not wait for a bulk load to end, because each
/// commit rewrites the entries of all segments.
const LONG_MANIFEST_SEGMENTS: usize = 128;
/// A bulk load counts as ended after this many scheduling intervals.
pub(crate) const CALM_INTERVALS: u32 = 10;

impl CoordinatorService {
    /// Schedules merges until `shutdown`. Each worker gets one merge of full segments and one other
    /// merge at a time.
    pub(crate) async fn merge_segments(&self, shutdown: &Shutdown) {
        let (start, started) = mpsc::unbounded();
        let small = &AtomicUsize::new(0);
        let merging = started.for_each_concurrent(None, |merge: QueuedMerge| async move {
            let is_small = merge.requester != Requester::LargeMerges;
            let pause = self.merge(merge).await;
            if is_small {
                if let Some(pause) = pause {
                    tokio::time::sleep(pause).await;
                }
                small.fetch_sub(1, Ordering::Relaxed);
            }
            self.merge_work.wake();
        });
        tokio::select! {
            biased;
            () = shutdown.triggered() => {}
            () = merging => {}
            () = self.start_merges(&start, small) => {}
        }
    }

    /// Plans and starts merges. No merge starts while this function folds delete logs. `small`
    /// counts the merges of non-full segments that are running, or pausing after a failure.
    async fn start_merges(&self, start: &mpsc::UnboundedSender<QueuedMerge>, small: &AtomicUsize) {
        loop {
            let has_room = small.load(Ordering::Relaxed) < (self.parts.workers)();
            let mut next = self.compactions.lock().start_large();
            if next.is_none() && has_room {
                next = self.compactions.lock().start_next();
                small.fetch_add(next.is_some().into(), Ordering::Relaxed);
            }
            self.update_metrics();
            if let Some(merge) = next {
                drop(start.unbounded_send(merge));
            } else if !(has_room && self.plan_merge().await) {
                self.merge_work
                    .wait(&self.parts.catalog, self.options.scheduling_interval)
                    .await;
            }
        }
    }

    fn update_metrics(&self) {
        let (waiting, running) = self.compactions.lock().counts();
        Job::Merge.count(waiting, running);
    }

    /// Plans the first worthwhile merge in the collections that changed. Returns whether there is one,
    /// or a manifest has changed, so that planning must start over.
    pub(crate) async fn plan_merge(&self) -> bool {
        let dead_rows = match self.dead_rows().await {
            Ok(dead_rows) => dead_rows,
            Err(failure) => {
                tracing::warn!(
                    error = %failure,
                    "protected timestamps can't be read, so nothing is merged for now"
                );
                return false;
            }
        };
        let snapshot = self.parts.catalog.snapshot();
        self.churn
            .lock()
            .retain(|id, last| *last > dead_rows.droppable(*id));
        let mut seen = HashSet::new();
        let mut looked_at = HashSet::new();
        let mut metas = self.merge_work.take_maintained(&snapshot).into_iter();
        while let Some(meta) = metas.find(|meta| !self.is_locked(meta)) {
            let (_, running) = self.compactions.lock().counts();
            let manifests = match self.manifests_to_plan(&meta).await {
                Ok(manifests) => manifests,
                Err(failure) => {
                    self.merge_work.postpone([meta.id]);
                    tracing::error!(
                        collection = %meta.id,
                        error = %failure,
                        "a manifest can't be read, so nothing of this collection is merged"
                    );
                    continue;
                }
            };
            self.merge_work.looked_at(meta.id, &manifests);
            let is_automatic = properties::merges_automatically(&meta.properties);
            let mut ready = Vec::new();
            for manifest in &manifests {
                if !is_automatic && !self.requested_folds.lock().contains(&manifest.shard) {
                    continue;
                }
                match self
                    .fold_delete_logs(manifest, dead_rows.droppable(meta.id))
                    .await
                {
                    Folding::Skipped => ready.extend(is_automatic.then(|| Arc::clone(manifest))),
                    Folding::Postponed => self.merge_work.postpone([meta.id]),
                    Folding::Done => {
                        let rest = metas.map(|meta| meta.id);
                        self.merge_work.postpone(rest.chain([meta.id]));
                        return true;
                    }
                }
            }
            // The manifests may still list the sources of a merge that has ended meanwhile.
            if self.compactions.lock().counts().1 < running {
                self.merge_work
                    .postpone(metas.map(|meta| meta.id).chain([meta.id]));
                return true;
            }
            let next = if is_automatic {
                self.next_merge(&meta, &ready, &dead_rows)
            } else {
                self.next_backfill(&meta, &manifests, &dead_rows)
            };
            if let Some((requester, merge)) = next {
                // There may be more to merge, in this collection and in the remaining ones.
                let rest = metas.map(|meta| meta.id);
                self.merge_work.postpone(rest.chain([meta.id]));
                match self.add_compaction(&meta, requester, vec![merge]).await {
                    Ok(added) => return added.is_some(),
                    Err(failure) => {
                        tracing::warn!(
                            collection = %meta.id,
                            error = %failure,
                            "a merge could not be planned; it is tried again"
                        );
                        return false;
                    }
                }
            }
            looked_at.insert(meta.id);
            seen.extend(manifests.iter().flat_map(|m| &m.segments).map(|s| s.id));
        }
        let exists = |shard: ShardId| snapshot.collection(shard.collection).is_some();
        self.fold_failures.lock().retain(exists);
        self.requested_folds.lock().retain(|shard| exists(*shard));
        let mut failures = self.merge_failures.lock();
        failures.retain(|(collection, segment)| {
            let is_stored = seen.contains(&segment) || !looked_at.contains(&collection);
            is_stored && snapshot.collection(collection).is_some()
        });
        false
    }

    /// The next merge to queue for a collection. Long merges come last, and are limited to one per
    /// worker.
    fn next_merge(
        &self,
        meta: &CollectionMeta,
        manifests: &[Arc<Manifest>],
        dead_rows: &DeadRows,
    ) -> Option<(Requester, PlannedMerge)> {
        let segments = manifests.iter().flat_map(|m| &m.segments);
        let large = segments.filter(|s| s.uncompressed_bytes() / 2 > self.options.segment_bytes);
        let large: HashSet<SegmentId> = large.map(|s| s.id).collect();
        let merges = self.worthwhile_merges(meta, manifests, Mode::Automatic, dead_rows);
        let mut rewrite = None;
        for merge in merges {
            if !merge.job.sources.iter().any(|id| large.contains(id)) {
                return Some((Requester::Coordinator, merge));
            }
            rewrite.get_or_insert(merge);
        }
        let of_full = || {
            self.large_merges(meta, manifests, dead_rows)
                .into_iter()
                .next()
        };
        let merge = rewrite.or_else(of_full)?;
        if self.compactions.lock().large() >= (self.parts.workers)() {
            self.merge_work.postpone([meta.id]);
            return None;
        }
        Some((Requester::LargeMerges, merge))
    }

    /// The next merge that gives older rows the output of a function. Searches miss those rows until
    /// then, so it does not wait for a client even if other merges do.
    fn next_backfill(
        &self,
        meta: &CollectionMeta,
        manifests: &[Arc<Manifest>],
        dead_rows: &DeadRows,
    ) -> Option<(Requester, PlannedMerge)> {
        let outputs = functions::outputs(&meta.schema);
        let segments = manifests.iter().flat_map(|m| &m.segments);
        let lacking = segments.filter(|s| functions::lacks(s, &outputs));
        let lacking: HashSet<SegmentId> = lacking.map(|s| s.id).collect();
        if lacking.is_empty() {
            return None;
        }
        let merges = self.worthwhile_merges(meta, manifests, Mode::Automatic, dead_rows);
        let mut merges = merges.into_iter();
        let merge = merges.find(|it| it.job.sources.iter().any(|id| lacking.contains(id)))?;
        Some((Requester::Coordinator, merge))
    }

    /// Adds a compaction and returns its id; `None` if other merges have taken its segments
    /// meanwhile.
    pub(crate) async fn add_compaction(
        &self,
        meta: &CollectionMeta,
        requester: Requester,
        merges: Vec<PlannedMerge>,
    ) -> Result<Option<i64>, Failure> {
        let numbers = u32::try_from(merges.len() + 1).unwrap_or(u32::MAX);
        let id = (self.parts.catalog)
            .allocate_ids_in(|it| it.group_of_id(meta.id.0), 0, numbers)
            .await?;
        let count = merges.len();
        if !self.compactions.lock().add(id, meta.id, requester, merges) {
            return Ok(None);
        }
        self.update_metrics();
        tracing::info!(
            collection = %meta.id,
            compaction = id,
            merges = count,
            ?requester,
            "compaction planned"
        );
        Ok(Some(id))
    }

    /// The worthwhile merges of a collection. Leaves out segments that are being merged already,
    /// and those of which a merge failed recently.
    fn worthwhile_merges(
        &self,
        meta: &CollectionMeta,
        manifests: &[Arc<Manifest>],
        mode: Mode,
        dead_rows: &DeadRows,
    ) -> Vec<PlannedMerge> {
        let limits = self.merge_limits(meta, mode, dead_rows);
        let mut busy = self.busy_segments(meta, manifests, mode);
        let mut jobs = Vec::new();
        if let (Mode::Forced, Some(goal @ Goal::Ranges { .. })) = (mode, self.goal(meta)) {
            let plan =
                |m: &Arc<Manifest>| large::plan(m, &self.options, mode, limits, &goal, &busy);
            jobs.extend(manifests.iter().flat_map(plan));
            let segments = manifests.iter().flat_map(|m| &m.segments);
            let planned = segments.filter(|s| s.live_rows() > 0 && !s.is_mixed());
            busy.extend(planned.map(|s| s.id));
        }
        let sparse = meta.schema.vectors();
        let sparse = sparse.filter(|f| f.data_type == DataType::SPARSE_VECTOR);
        let fields = merge_plans::Fields {
            outputs: functions::outputs(&meta.schema),
            sparse: sparse.map(|f| f.id).collect(),
            key: mixed::Key::of(meta),
        };
        for manifest in manifests {
            jobs.extend(merge_plans::plan(
                manifest,
                &self.options,
                mode,
                limits,
                &fields,
                &busy,
            ));
        }
        if mode == Mode::Automatic {
            busy.extend(jobs.iter().flat_map(|job| &job.sources));
            jobs.extend(
                manifests
                    .iter()
                    .flat_map(|m| self.erasures(meta, m, limits, &busy)),
            );
        }
        busy.extend(jobs.iter().flat_map(|job| &job.sources));
        let (droppable, budget) = (limits.drop_deleted_before, self.parts.budget.total());
        for manifest in manifests {
            jobs.extend(merge_plans::updates::plan(
                manifest, droppable, budget, &busy,
            ));
        }
        placed(meta, manifests, jobs)
    }

    /// The worthwhile merges of full segments. A shard has none while such a segment waits for an
    /// index: more rows may be on their way, and each merge builds the indexes of its rows again.
    /// Only a shard with many segments goes on with those merges whose result is never merged again.
    pub(crate) fn large_merges(
        &self,
        meta: &CollectionMeta,
        manifests: &[Arc<Manifest>],
        dead_rows: &DeadRows,
    ) -> Vec<PlannedMerge> {
        // The worker's cache must hold the sources, with their indexes.
        let cache = self.parts.store.cache_bytes_max().unwrap_or(u64::MAX);
        let options = &Options {
            large_segment_bytes: self.options.large_segment_bytes.min(cache / 4),
            ..self.options.clone()
        };
        let goal = self.goal(meta).filter(|_| options.large_segment_bytes > 0);

        let key = mixed::Key::of(meta);
        let mode = Mode::Automatic;
        let limits = self.merge_limits(meta, mode, dead_rows);
        let mut busy = self.busy_segments(meta, manifests, mode);
        let only_complete = &Options {
            small_segments_min: usize::MAX,
            ..options.clone()
        };
        let mut jobs = Vec::new();
        for manifest in manifests {
            let planner = sectors::Planner {
                manifest,
                options,
                limits,
                key: &key,
                vector_field: sectors::vector_field(meta).filter(|_| limits.placement.by_vector),
                goal: goal.as_ref(),
                rows_max: self.parts.budget.total() / BUDGET_PER_DIVIDED_ROW,
                recent: Timestamp::from_unix_ms(
                    self.parts
                        .clock
                        .unix_ms_ago(options.scheduling_interval.saturating_mul(CALM_INTERVALS)),
                ),
            };
            let mut planned = planner.plan(&mut busy);
            // Division by namespace or by vector must keep pace with a load, so it waits for no index.
            jobs.extend(planned.extract_if(.., |job| job.division.is_some()));
            if let Some(goal) = &goal {
                planned.extend(large::plan(manifest, options, mode, limits, goal, &busy));
                if planned.is_empty() && self.is_refined(meta, manifest) {
                    planned = large::plan_refinement(manifest, options, limits, goal, &busy);
                }
            }
            if planned.is_empty() {
                continue;
            }
            let shard = std::slice::from_ref(manifest);
            let missing = index_jobs::missing(meta, shard, options.index_rows_min);
            let unindexed: HashSet<_> = missing.iter().map(|job| job.segment).collect();
            let mut segments = manifest.segments.iter();
            if !segments.any(|s| unindexed.contains(&s.id) && large::is_full(s, options, limits)) {
                jobs.extend(planned);
            } else if manifest.active_segments().count() >= LONG_MANIFEST_SEGMENTS {
                busy.extend(unindexed);
                jobs.extend(planner.plan(&mut busy));
                if let Some(goal) = &goal {
                    jobs.extend(large::plan(
                        manifest,
                        only_complete,
                        mode,
                        limits,
                        goal,
                        &busy,
                    ));
                }
            }
        }
        placed(meta, manifests, jobs)
    }

    /// The goal of merging a collection's full segments. `None` if they are left alone.
    fn goal(&self, meta: &CollectionMeta) -> Option<Goal> {
        let budget = self.parts.budget.total();
        if meta.schema.fields.iter().any(|f| f.is_clustering_key) {
            let rows_max = budget / BUDGET_PER_DIVIDED_ROW;
            return Some(Goal::Ranges { rows_max });
        }
        let dense = meta.schema.vectors();
        // Arrays of vectors count with their bytes: the limit of rows does not bound their indexes.
        let dense = dense.filter(|f| f.data_type.is_dense_vector());
        let is_approximate = |index: &IndexMeta| {
            matches!(index.kind, IndexKind::Hnsw { .. } | IndexKind::Ivf { .. })
        };
        let is_indexed = meta.indexes.iter().any(is_approximate);
        is_indexed.then(|| Goal::OneSegment {
            size_max: holdfast_scan::large_size_max(meta, budget, self.parts.graph_builder),
            dense: dense.map(|f| f.id).collect(),
        })
    }

    pub(crate) fn merge_limits(
        &self,
        meta: &CollectionMeta,
        mode: Mode,
        dead_rows: &DeadRows,
    ) -> Limits {
        let clock = &*self.parts.clock;
        let expired_before = match meta.ttl_field() {
            None => properties::expired_before(&meta.properties, clock).map(Into::into),
            // Rows have absolute expiry dates, so a clock that was wrong from the start would
            // delete live rows. Only a client's request may rely on an unproven clock.
            Some(_) if mode == Mode::Automatic && !clock.is_proven(Duration::MAX) => None,
            Some(_) => meta.expired(|age| clock.unix_ms_ago(age)),
        };
        let default = meta
            .ttl_field()
            .and_then(|f| f.default.as_ref()?.as_int::<i64>());
        let now = expired_before.and_then(|cutoff| cutoff.field);
        Limits {
            drop_deleted_before: dead_rows.droppable(meta.id),
            placement: sectors::Placement {
                by_namespace: meta.schema.has_namespaces(),
                by_vector: meta.divides_by_vector()
                    && !meta
                        .schema
                        .fields
                        .iter()
                        .any(|field| field.is_clustering_key),
            },
            is_churning: mode == Mode::Automatic && self.churn.lock().contains_key(&meta.id),
            expired_before,
            has_default_expired: default
                .zip(now)
                .is_some_and(|(default, (_, now))| default <= now),
            size_max: holdfast_scan::segment_size_max(
                meta,
                self.parts.budget.total(),
                self.parts.graph_builder,
            ),
        }
    }

    /// The segments that are being merged. In automatic mode, also those whose merge failed
    /// recently.
    fn busy_segments(
        &self,
        meta: &CollectionMeta,
        manifests: &[Arc<Manifest>],
        mode: Mode,
    ) -> HashSet<SegmentId> {
        let mut busy: HashSet<SegmentId> = self.compactions.lock().sources();
        if mode == Mode::Automatic {
            let monotonic = self.parts.clock.monotonic();
            let failures = self.merge_failures.lock();
            let all = manifests.iter().flat_map(|m| &m.segments).map(|s| s.id);
            busy.extend(all.filter(|id| failures.must_wait((meta.id, *id), monotonic)));
        }
        busy
    }

    /// Runs a merge. If it failed, returns how long to wait before the next one.
    async fn merge(&self, merge: QueuedMerge) -> Option<Duration> {
        let job = &merge.job;
        let outcome = match Box::pin(self.flush_earlier_updates(job)).await {
            Ok(()) => self.parts.worker.compact(job.clone()).await,
            Err(failure) => Err(failure),
        };
        let now = self.parts.clock.monotonic();
        match outcome {
            Ok(Compacted {
                outcome: JobOutcome::Done,
                target,
            }) => {
                let mut failures = self.merge_failures.lock();
                for &source in &job.sources {
                    failures.note_success((job.shard.collection, source));
                }
                self.compactions.lock().done(&merge, target);
                self.announce_segments(job.shard.collection);
                None
            }
            Ok(Compacted {
                outcome: JobOutcome::Obsolete,
                ..
            }) => {
                self.note_failure(
                    job,
                    &Failure::new(Code::Conflict, "the worker finds nothing to do"),
                    now,
                );
                self.compactions.lock().obsolete(&merge);
                None
            }
            Err(failure) => {
                Job::Merge.failed();
                let is_final = self.note_failure(job, &failure, now);
                tracing::warn!(shard = %job.shard, sources = job.sources.len(), error = %failure, is_final, "segments could not be merged");
                let backoff = Backoff::new(self.options.retry_min, self.options.retry_max);
                let pause = backoff.pause_after(merge.attempts);
                let mut compactions = self.compactions.lock();
                let again = merge.requester == Requester::Client && !is_final;
                if again && merge.attempts + 1 < ATTEMPTS_MAX {
                    compactions.requeue(merge);
                } else {
                    compactions.failed(&merge, &failure);
                }
                Some(pause)
            }
        }
    }

    /// Records a failure of the segments, so that they are left alone for a while. Returns whether
    /// it is final.
    fn note_failure(&self, job: &CompactionJob, failure: &Failure, now: Duration) -> bool {
        let mut failures = self.merge_failures.lock();
        let mut is_final = false;
        for &source in &job.sources {
            is_final |= failures.note_failure((job.shard.collection, source), failure, now);
        }
        is_final
    }

    /// Plans a client's compaction, and adds a job with its id.
    pub(crate) async fn compact(&self, name: &CollectionName, force: bool) -> Result<i64, Failure> {
        let meta = self.resolve(name)?;
        let Some(id) = self.plan_compaction(&meta, force).await? else {
            // A merge of this collection may be running already. Then the client waits for that one.
            let running = self.compactions.lock().unfinished(meta.id);
            return Ok(running.unwrap_or(NOTHING_TO_MERGE));
        };
        let work = Work::Compaction(Compaction {
            database: name.database.clone(),
            collection_name: meta.name.clone(),
            collection: meta.id,
            is_forced: force,
        });
        let job = holdfast_meta::Job::new(id, work, self.parts.clock.unix_ms());
        self.parts.catalog.add_job(&job).await?;
        Ok(id)
    }

    /// Queues the merges that a client wants. Returns the id of their compaction, if there are any.
    async fn plan_compaction(
        &self,
        meta: &CollectionMeta,
        force: bool,
    ) -> Result<Option<i64>, Failure> {
        let dead_rows = self.dead_rows().await?;
        let manifests = self.manifests_to_plan(meta).await?;
        let mode = if force { Mode::Forced } else { Mode::Requested };
        let merges = self.worthwhile_merges(meta, &manifests, mode, &dead_rows);
        let id = if merges.is_empty() {
            None
        } else {
            self.add_compaction(meta, Requester::Client, merges).await?
        };
        self.request_folds(&manifests, dead_rows.droppable(meta.id));
        self.merge_work.wake();
        Ok(id)
    }

    /// Waits for the merges of a client's compaction. If an earlier coordinator planned them, what is
    /// left is planned again.
    pub(crate) async fn run_compaction(
        &self,
        work: &Compaction,
        claim: &Claim,
    ) -> Result<(), Failure> {
        let mut id = plan_of(claim.job());
        while self.compactions.lock().progress(id).plans.is_empty() {
            let snapshot = self.parts.catalog.snapshot();
            let meta = snapshot.require_collection(work.collection)?;
            if let Some(planned) = self.plan_compaction(meta, work.is_forced).await? {
                id = planned;
                claim.add_to_checkpoint(&[id.unsigned_abs()]).await?;
            } else if self.compactions.lock().unfinished(meta.id).is_none() {
                return Ok(());
            } else {
                // The merge loop has taken the compaction's segments first.
                tokio::time::sleep(LOOK_PERIOD).await;
            }
        }
        let mut saved = 0;
        loop {
            let progress = self.compactions.lock().progress(id);
            if progress.executing == 0 {
                let mut plans = progress.plans.into_iter();
                return plans.try_for_each(|plan| match plan.state {
                    Some(MergeState::Failed(why)) => Err(Failure::internal(why)),
                    Some(MergeState::Waiting(_) | MergeState::Running(_) | MergeState::Done(_))
                    | None => Ok(()),
                });
            }
            let done = progress.completed;
            let all = progress.plans.len() as u64;
            if done > saved && claim.save(|job| job.set_percent(done, all)).await.is_ok() {
                saved = done;
            }
            tokio::time::sleep(LOOK_PERIOD).await;
        }
    }

    /// The progress of a compaction, also of one that an earlier coordinator accepted. An unknown one
    /// counts as done without any merge, so that a client does not wait for it forever.
    pub(crate) async fn compaction_progress(&self, id: i64) -> Result<CompactionProgress, Failure> {
        let mut progress = self.compactions.lock().progress(id);
        if progress.plans.is_empty()
            && id > 0
            && let Some(job) = self.parts.catalog.job(id).await?
            && let Work::Compaction(_) = job.work
        {
            progress = self.compactions.lock().progress(plan_of(&job));
            progress.executing = progress.executing.max((!job.has_ended()).into());
        }
        Ok(progress)
    }

    pub(crate) async fn compactions(
        &self,
        name: &CollectionName,
    ) -> Result<CompactionProgress, Failure> {
        let collection = self.resolve(name)?.id;
        Ok(self.compactions.lock().progress_of(collection))
    }
}

/// Pairs each job with its partition.
fn placed(
    meta: &CollectionMeta,
    manifests: &[Arc<Manifest>],
    jobs: Vec<CompactionJob>,
) -> Vec<PlannedMerge> {
    if jobs.is_empty() {
        return Vec::new();
    }
    let segments = manifests.iter().flat_map(|m| &m.segments);
    let partitions: HashMap<_, _> = segments.map(|s| (s.id, s.partition)).collect();
    // Rows of a partition that is being dropped are not worth merging.
    let existing: HashSet<_> = meta.partitions.iter().map(|p| p.id).collect();
    let placed = jobs.into_iter().filter_map(|job| {
        let partition = *existing.get(partitions.get(&job.sources[0])?)?;
        Some(PlannedMerge { job, partition })
    });
    placed.collect()
}

/// The compaction that has the merges of a job: its own, or the one that was planned for it last.
pub(crate) fn plan_of(job: &holdfast_meta::Job) -> i64 {
    job.checkpoint.last().map_or(job.id, |id| id.cast_signed())
}
