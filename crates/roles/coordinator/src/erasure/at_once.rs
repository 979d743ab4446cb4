//! Erases the deleted rows, overwritten values and dropped fields of a collection on request.
//!
//! Writes go on meanwhile, so the request fixes a timestamp. From then on, every merge drops the rows
//! that were deleted up to it. It is therefore enough that any merge replaces the segments that have
//! such rows. After a failure, the request is repeated.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
    time::Duration,
};

use holdfast_meta::CollectionMeta;
use holdfast_node_api::coordinator::{
    EraseRowsRequest, ErasedRows, ErasedShard, FollowedErasure, MergeState,
};
use holdfast_restore::{DEAD_ROWS_MARGIN, Erasure, LogEnds, channels_with, seal_logs};
use holdfast_storage::{Manifest, ObjectPath};
use holdfast_types::{ChannelId, Code, CollectionId, Failure, FileRole, Lsn, ShardId, Timestamp};
use tokio::time::{Instant, sleep};

use super::{has_expired_rows, rewrite, stored_bytes};
use crate::{
    CoordinatorService,
    compactions::{PlannedMerge, Requester},
    merge_plans::{Limits, Mode},
};

/// How often an erasure looks whether the folds and merges have ended.
const POLL: Duration = Duration::from_millis(200);
/// How long a standby site waits for the rewritten segments.
const ARRIVAL_WAIT: Duration = Duration::from_secs(600);

impl CoordinatorService {
    pub(crate) async fn erase_rows(
        &self,
        request: &EraseRowsRequest,
    ) -> Result<ErasedRows, Failure> {
        match &request.followed {
            None => Box::pin(self.erase(request)).await,
            Some(followed) => Box::pin(self.follow_erasure(request, followed)).await,
        }
    }

    async fn erase(&self, request: &EraseRowsRequest) -> Result<ErasedRows, Failure> {
        let id = self.resolve(&request.name)?.id;
        let meta = self.erasable(id)?;
        let started = self.hlc.now();
        self.flush(&request.name).await?;
        let flushed = self.manifests_of(&meta).await?;
        let until = flushed
            .iter()
            .map(|it| it.covers_ts)
            .fold(started, Timestamp::max);
        let mut old_files = Box::pin(self.restore.space.related_files(&meta)).await?;
        sleep(DEAD_ROWS_MARGIN).await;
        self.compactions.lock().erase_until(id, until);
        let folded = self.fold_until(id, until).await?;

        let limits = self.merge_limits(&meta, Mode::Requested, &self.dead_rows().await?);
        let mut erased = ErasedRows {
            until: started.0,
            ..ErasedRows::default()
        };
        let dropped = Vec::from_iter(meta.dropped_fields());
        let mut affected = HashSet::new();
        for entry in folded.iter().flat_map(|it| &it.segments) {
            let has_dead =
                entry.deleted_rows > 0 && entry.first_delete.is_none_or(|ts| ts <= until);
            if has_dead || has_expired_rows(entry, limits) || entry.may_have_any(&dropped) {
                erased.segments += 1;
                erased.rewritten_bytes += stored_bytes(entry);
                affected.extend(entry.objects().map(|object| object.path.clone()));
            } else if entry.updates.is_some_and(|updates| updates.first <= until) {
                let columns = entry.file(FileRole::Columns).map(|file| &file.object);
                erased.segments += 1;
                erased.rewritten_bytes += columns.map_or(0, |object| object.size);
                affected.extend(columns.map(|object| object.path.clone()));
            }
        }
        let clean = self.replace_files(id, &affected, limits).await?;
        tracing::info!(collection = %id, segments = erased.segments, "segments were rewritten without their deleted rows and dropped fields on request");
        if request.keep_history {
            return Ok(erased);
        }

        old_files.extend(affected);
        let channels = channels_with(&meta, &self.parts.catalog.snapshot(), &self.parts.channels);
        let erasure = Erasure {
            name: request.name.clone(),
            collection: id,
            until,
            old_files,
            clean,
            logs: seal_logs(&*self.parts.streams, channels).await?,
            has_second_bucket: self.restore.scrub.has_second_bucket(),
            forgets_down_nodes: request.forget_down_nodes,
        };
        erased.freed_bytes = Box::pin(self.restore.space.erase_copies(erasure)).await?;
        Ok(erased)
    }

    /// Deletes the copies that a standby site has of what its primary has erased, or prepares that.
    async fn follow_erasure(
        &self,
        request: &EraseRowsRequest,
        followed: &FollowedErasure,
    ) -> Result<ErasedRows, Failure> {
        let space = &self.restore.space;
        let id = CollectionId(followed.collection);
        let until = Timestamp(followed.until);
        let meta = Arc::clone(self.parts.catalog.snapshot().require_collection(id)?);
        if !followed.is_done {
            Box::pin(space.note_files(&meta, until)).await?;
            return Ok(ErasedRows::default());
        }
        self.parts.store.keys().check(meta.database)?;
        let logs = followed.logs.iter();
        let logs: LogEnds = logs
            .map(|it| (ChannelId(it.channel), Lsn(it.last)))
            .collect();
        let old_files = Box::pin(space.related_files(&meta)).await?;
        let arrived = self.wait_for_manifests(&followed.shards).await?;
        space.release_noted_files(until, &arrived).await;
        Box::pin(space.wait_for_flushes(&logs)).await?;
        let erasure = Erasure {
            name: request.name.clone(),
            collection: id,
            until,
            old_files,
            clean: self.manifests_of(&meta).await?,
            logs,
            has_second_bucket: self.restore.scrub.has_second_bucket(),
            forgets_down_nodes: request.forget_down_nodes,
        };
        Ok(ErasedRows {
            until: followed.until,
            freed_bytes: Box::pin(space.erase_copies(erasure)).await?,
            ..ErasedRows::default()
        })
    }

    /// Waits until this site has these manifests of its primary, or later ones. Returns their
    /// collections.
    async fn wait_for_manifests(
        &self,
        shards: &[ErasedShard],
    ) -> Result<BTreeSet<CollectionId>, Failure> {
        let deadline = Instant::now() + ARRIVAL_WAIT;
        let mut arrived = BTreeSet::new();
        for wanted in shards {
            let shard = ShardId {
                collection: CollectionId(wanted.collection),
                index: wanted.index,
            };
            while self.parts.manifests.version(shard).await?.0 < wanted.version {
                if Instant::now() >= deadline {
                    let problem = "the rewritten segments have not arrived: repeat the command when `holdfast region status` shows no lag";
                    return Err(Failure::new(Code::Conflict, problem));
                }
                sleep(POLL).await;
            }
            arrived.insert(shard.collection);
        }
        Ok(arrived)
    }

    /// The collection, as long as this coordinator can rewrite its segments.
    fn erasable(&self, id: CollectionId) -> Result<Arc<CollectionMeta>, Failure> {
        let snapshot = self.parts.catalog.snapshot();
        let meta = snapshot.require_collection(id)?;
        if !snapshot.maintains(meta) {
            let problem = "only the primary site rewrites segments: run the command there, which also erases the rows at this site";
            return Err(Failure::new(Code::Conflict, problem));
        }
        self.parts.store.keys().check(meta.database)?;
        Ok(Arc::clone(meta))
    }

    /// Waits until the segments have all deletes up to `until`, and no merge copies those rows any
    /// more. Returns the manifests of that moment.
    async fn fold_until(
        &self,
        id: CollectionId,
        until: Timestamp,
    ) -> Result<Vec<Arc<Manifest>>, Failure> {
        loop {
            let meta = self.erasable(id)?;
            let is_copying = self.compactions.lock().copies_dead_rows(id, until);
            let manifests = self.manifests_to_plan(&meta).await?;
            let mut unfolded = manifests.clone();
            unfolded.retain(|it| it.delete_logs.iter().any(|log| log.min_ts <= until));
            if unfolded.is_empty() && !is_copying {
                return Ok(manifests);
            }
            self.request_folds(&unfolded, Timestamp::ZERO);
            for manifest in &unfolded {
                if let Some(why) = self.fold_failures.lock().reportable(manifest.shard) {
                    return Err(unfinished(why));
                }
            }
            sleep(POLL).await;
        }
    }

    /// Has segments rewritten until none has one of these files as its columns, and returns the manifests then. Ids
    /// would not do, because a retired segment keeps its files under a new id.
    async fn replace_files(
        &self,
        id: CollectionId,
        files: &HashSet<ObjectPath>,
        limits: Limits,
    ) -> Result<Vec<Arc<Manifest>>, Failure> {
        loop {
            let meta = self.erasable(id)?;
            let manifests = self.manifests_of(&meta).await?;
            let busy = self.compactions.lock().sources();
            let mut merges = Vec::new();
            for manifest in &manifests {
                for entry in &manifest.segments {
                    // A rewrite may keep vectors and indexes, but only if it drops no row.
                    let columns = entry.file(FileRole::Columns);
                    if columns.is_some_and(|file| files.contains(&file.object.path)) {
                        let job = rewrite(manifest.shard, entry, limits);
                        merges.push(PlannedMerge {
                            job,
                            partition: entry.partition,
                        });
                    }
                }
            }
            if merges.is_empty() {
                return Ok(manifests);
            }
            merges.retain(|merge| !busy.contains(&merge.job.sources[0]));
            if !merges.is_empty()
                && let Some(compaction) = self
                    .add_compaction(&meta, Requester::Client, merges)
                    .await?
            {
                self.merge_work.wake();
                self.wait_for_rewrites(compaction).await?;
            } else {
                sleep(POLL).await;
            }
        }
    }

    async fn wait_for_rewrites(&self, compaction: i64) -> Result<(), Failure> {
        loop {
            sleep(POLL).await;
            let progress = self.compactions.lock().progress(compaction);
            for plan in &progress.plans {
                if let Some(MergeState::Failed(why)) = &plan.state {
                    return Err(unfinished(why));
                }
            }
            if progress.executing == 0 {
                return Ok(());
            }
        }
    }
}

fn unfinished(why: &str) -> Failure {
    let problem = format!(
        "the deleted rows are not erased, because a worker has failed: {why}; repeat the command when that is resolved"
    );
    Failure::new(Code::Conflict, problem)
}
