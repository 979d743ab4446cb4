//! Folds delete logs into new Deletes and Updates files of the segments whose rows they change.
//!
//! No other file is written, so rows and indexes stay as they are. Each change keeps its timestamp,
//! and every read sees what it saw before.

use std::{collections::HashMap, sync::Arc};

use holdfast_node_api::worker::JobOutcome;
use holdfast_scan::{ChangesAt, EntryChange, read_delete_log};
use holdfast_segment::{SegmentFile, Updates};
use holdfast_storage::{
    DeleteLogEntry, FileEntry, Manifest, NextManifest, SegmentEntry, Uncommitted, paths,
};
use holdfast_types::{Failure, FileRole, Lsn, Pk, PkList, SegmentId, ShardId, Timestamp};
use metrics::counter;

use crate::service::{WorkerService, no_longer_listed, obsolete_or};

/// The logs of one job may take the memory budget divided by this. The next job takes the rest.
const BUDGET_DIVISOR: u64 = 16;
/// Memory for the deletes of a log, per byte of its object.
const MEMORY_PER_BYTE: u64 = 6;
/// The first attempt number in the names of new files. It is above those of flushes and
/// exports, which name files of the same segment.
const FIRST_ATTEMPT: u32 = 1 << 31;

/// One delete of a log.
struct Delete {
    key: Pk,
    ts: Timestamp,
    /// The last position that the delete's log covers.
    log: Lsn,
}

/// What some delete logs have.
struct Logged {
    /// The deletes, sorted by key.
    deletes: Vec<Delete>,
    /// The updates, each with the last position that its log covers.
    updates: Vec<(Lsn, Arc<Updates>)>,
}

/// What changes in the entry of a segment.
struct Folded {
    /// The segment's `deletes_lsn` before folding.
    from: Lsn,
    /// The new files, unless the logs change no row of the segment.
    files: Option<(Vec<FileEntry>, EntryChange)>,
    /// The earliest timestamp in the logs that the segment lacked.
    earliest: Option<Timestamp>,
}

impl WorkerService {
    /// Folds the oldest delete logs of a shard, as many as the memory allows.
    pub(crate) async fn fold_delete_logs(&self, shard: ShardId) -> Result<JobOutcome, Failure> {
        let Some(manifest) = self.parts.manifests.current(shard).await? else {
            return Ok(JobOutcome::Obsolete);
        };
        let bytes_max = self.parts.budget.total() / BUDGET_DIVISOR / MEMORY_PER_BYTE;
        let (logs, bytes) = oldest(&manifest.delete_logs, bytes_max);
        let Some(upto) = logs.last().map(|log| log.last_lsn) else {
            return Ok(JobOutcome::Obsolete);
        };
        let _memory = self.reserve(bytes.saturating_mul(MEMORY_PER_BYTE)).await?;
        let all = self.read_logs(logs).await?;
        let attempt = FIRST_ATTEMPT | self.next_id().await? as u32;
        let files = Uncommitted::new(&self.parts.store);
        let mut folded = HashMap::new();
        for entry in manifest.segments.iter().filter(|s| s.deletes_lsn < upto) {
            let mut changed = None;
            if let Some((new, change)) = self.new_files(entry, &all).await? {
                let mut stored = Vec::new();
                for SegmentFile { role, bytes, .. } in new {
                    let path =
                        paths::segment_file(shard, entry.id, self.parts.epoch, attempt, role);
                    let object = files.put(&path, bytes).await?;
                    stored.push(FileEntry { role, object });
                }
                changed = Some((stored, change));
            }
            let from = entry.deletes_lsn;
            let lacked = logs
                .iter()
                .filter(|log| log.last_lsn > from && log.count > 0);
            let earliest = lacked.map(|log| log.min_ts).min();
            folded.insert(
                entry.id,
                Folded {
                    from,
                    files: changed,
                    earliest,
                },
            );
        }
        let created = self.now();
        let next = |current: Option<&Manifest>| with_folded(current, &folded, upto, created);
        let commit = Box::pin(self.parts.manifests.update(shard, next));
        if let Err(failure) = files.commit(&self.parts.manifests, shard, commit).await {
            return obsolete_or(failure).map(|()| JobOutcome::Obsolete);
        }
        counter!("holdfast_worker_delete_logs_folded_total").increment(logs.len() as u64);
        let segments = folded.values().filter(|f| f.files.is_some()).count();
        tracing::info!(%shard, logs = logs.len(), segments, "delete logs folded");
        Ok(JobOutcome::Done)
    }

    async fn read_logs(&self, logs: &[DeleteLogEntry]) -> Result<Arc<Logged>, Failure> {
        let mut read = Vec::with_capacity(logs.len());
        let mut updates = Vec::new();
        for entry in logs {
            let (log, logged) = read_delete_log(&self.parts.store, &self.parts.pool, entry).await?;
            read.push((entry.last_lsn, log));
            updates.extend(logged.into_iter().map(|it| (entry.last_lsn, it)));
        }
        let sorted = self.parts.pool.run(move || {
            let mut all = Vec::with_capacity(read.iter().map(|(_, log)| log.len()).sum());
            for (log, deletes) in read {
                let deletes = deletes.keys().iter().zip(deletes.timestamps());
                all.extend(deletes.map(|(key, &ts)| Delete { key, ts, log }));
            }
            all.sort_unstable_by(|a, b| a.key.cmp(&b.key));
            Arc::new(Logged {
                deletes: all,
                updates,
            })
        });
        Ok(sorted.await?)
    }

    /// The files that a segment needs to have what the logs have. `None` if they change nothing.
    async fn new_files(
        &self,
        entry: &SegmentEntry,
        all: &Arc<Logged>,
    ) -> Result<Option<(Vec<SegmentFile>, EntryChange)>, Failure> {
        if entry.retired_at.is_some() {
            return Ok(None);
        }
        let pool = &self.parts.pool;
        let bounds = self.parts.store.bounds(entry).await?;
        let first = all
            .deletes
            .partition_point(|delete| delete.key < bounds.pk_min);
        let end = all
            .deletes
            .partition_point(|delete| delete.key <= bounds.pk_max);
        let own = entry.deletes_lsn;
        let updates = all.updates.iter().filter(|(log, updates)| {
            *log > own && updates.overlaps(&bounds.pk_min, &bounds.pk_max)
        });
        let updates = Vec::from_iter(updates.map(|(_, updates)| Arc::clone(updates)));
        let all = Arc::clone(all);
        let pending = pool
            .run(move || pending(&all.deletes[first..end], own))
            .await?;
        let changes = ChangesAt {
            keys: Arc::new(pending),
            updates: Arc::new(updates),
            truncated: Timestamp::ZERO,
            at: Timestamp::MAX,
        };
        if changes.is_empty() {
            return Ok(None);
        }
        let changed = changes.files_for(&self.parts.store, pool, entry).await?;
        Ok(Some(changed).filter(|(files, _)| !files.is_empty()))
    }
}

/// Removes the delete logs that every segment has in its own file.
pub(crate) fn remove_absorbed(next: &mut NextManifest) {
    let absorbed = next.segments.iter().map(|s| s.deletes_lsn).min();
    next.delete_logs
        .retain(|l| absorbed.is_some_and(|lsn| l.last_lsn > lsn));
}

/// Returns the oldest logs that fit into `bytes_max`, but at least one, and their total size.
fn oldest(logs: &[DeleteLogEntry], bytes_max: u64) -> (&[DeleteLogEntry], u64) {
    let mut bytes = 0_u64;
    for (taken, log) in logs.iter().enumerate() {
        let more = bytes.saturating_add(log.object.size);
        if taken > 0 && more > bytes_max {
            return (&logs[..taken], bytes);
        }
        bytes = more;
    }
    (logs, bytes)
}

/// The keys of the logs after `own`, by the timestamp of their delete.
fn pending(deletes: &[Delete], own: Lsn) -> Vec<(Timestamp, PkList)> {
    let mut pending: Vec<&Delete> = deletes.iter().filter(|delete| delete.log > own).collect();
    pending.sort_by_key(|delete| delete.ts);
    let runs = pending.chunk_by(|a, b| a.ts == b.ts);
    runs.map(|run| (run[0].ts, run.iter().map(|d| d.key.clone()).collect()))
        .collect()
}

/// The next manifest, in which these segments have the deletes up to `upto`. One that another job
/// has written or changed meanwhile stays as it is, and keeps the logs that it needs.
fn with_folded(
    current: Option<&Manifest>,
    folded: &HashMap<SegmentId, Folded>,
    upto: Lsn,
    created: Timestamp,
) -> Result<Option<NextManifest>, Failure> {
    let mut next = current.ok_or_else(no_longer_listed)?.next(created);
    for entry in &mut next.segments {
        let found = folded.get(&entry.id);
        let Some(folded) = found.filter(|folded| folded.from == entry.deletes_lsn) else {
            continue;
        };
        entry.deletes_lsn = upto;
        if let Some((files, change)) = &folded.files {
            // If it is unknown when earlier rows died, it must stay so: `None` is the minimum.
            let first_delete = match entry.deleted_rows {
                _ if files.iter().all(|file| file.role != FileRole::Deletes) => entry.first_delete,
                0 => folded.earliest,
                _ => entry.first_delete.min(folded.earliest),
            };
            change.apply(entry, files);
            entry.first_delete = first_delete;
        }
    }
    remove_absorbed(&mut next);
    Ok(Some(next))
}
