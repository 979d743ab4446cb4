//! Folds delete logs into new Deletes files of the segments whose rows they delete.
//!
//! No other file is written, so rows and indexes stay as they are. Each delete keeps its timestamp,
//! and every read sees what it saw before.

use std::{collections::HashMap, sync::Arc};

use holdfast_node_api::worker::JobOutcome;
use holdfast_scan::DeletesAt;
use holdfast_segment::PastDeletes;
use holdfast_storage::{
    DeleteLogEntry, Manifest, NextManifest, ObjectInfo, SegmentEntry, Uncommitted, delete_log,
    paths,
};
use holdfast_types::{Failure, FileRole, Lsn, Pk, PkList, SegmentId, ShardId, Timestamp};
use metrics::counter;

use crate::service::{WorkerService, no_longer_listed, obsolete_or};

/// The logs of one job may take the memory budget divided by this. The next job takes the rest.
const BUDGET_DIVISOR: u64 = 16;
/// Memory for the deletes of a log, per byte of its object.
const MEMORY_PER_BYTE: u64 = 6;
/// The first attempt number in the names of new Deletes files. It is above those of flushes and
/// exports, which name files of the same segment.
const FIRST_ATTEMPT: u32 = 1 << 31;

/// One delete of a log.
struct Delete {
    key: Pk,
    ts: Timestamp,
    /// The last position that the delete's log covers.
    log: Lsn,
}

/// What changes in the entry of a segment.
struct Folded {
    /// The segment's `deletes_lsn` before folding.
    from: Lsn,
    /// The new Deletes file and its number of rows, unless the logs delete none of the segment.
    deletes: Option<(ObjectInfo, u64)>,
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
        let all = self.read_deletes(logs).await?;
        let attempt = FIRST_ATTEMPT | self.next_id().await? as u32;
        let files = Uncommitted::new(&self.parts.store);
        let mut folded = HashMap::new();
        for entry in manifest.segments.iter().filter(|s| s.deletes_lsn < upto) {
            let mut deletes = None;
            if let Some(PastDeletes { file, rows }) = self.new_deletes(entry, &all).await? {
                let role = FileRole::Deletes;
                let path = paths::segment_file(shard, entry.id, self.parts.epoch, attempt, role);
                let object = files.put(&path, file).await?;
                deletes = Some((object, rows));
            }
            let from = entry.deletes_lsn;
            let lacked = logs.iter().filter(|log| log.last_lsn > from);
            let earliest = lacked.map(|log| log.min_ts).min();
            folded.insert(
                entry.id,
                Folded {
                    from,
                    deletes,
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
        let segments = folded.values().filter(|f| f.deletes.is_some()).count();
        tracing::info!(%shard, logs = logs.len(), segments, "delete logs folded");
        Ok(JobOutcome::Done)
    }

    /// The deletes of these logs, sorted by key.
    async fn read_deletes(&self, logs: &[DeleteLogEntry]) -> Result<Arc<Vec<Delete>>, Failure> {
        let mut read = Vec::with_capacity(logs.len());
        for entry in logs {
            let log = delete_log::read(&self.parts.store, entry).await?;
            read.push((entry.last_lsn, log));
        }
        let sorted = self.parts.pool.run(move || {
            let mut all = Vec::with_capacity(read.iter().map(|(_, log)| log.len()).sum());
            for (log, deletes) in read {
                let deletes = deletes.keys().iter().zip(deletes.timestamps());
                all.extend(deletes.map(|(key, &ts)| Delete { key, ts, log }));
            }
            all.sort_unstable_by(|a, b| a.key.cmp(&b.key));
            Arc::new(all)
        });
        Ok(sorted.await?)
    }

    /// The segment's Deletes file with these deletes added. `None` if they change nothing.
    async fn new_deletes(
        &self,
        entry: &SegmentEntry,
        all: &Arc<Vec<Delete>>,
    ) -> Result<Option<PastDeletes>, Failure> {
        if entry.retired_at.is_some() {
            return Ok(None);
        }
        let pool = &self.parts.pool;
        let bounds = self.parts.store.bounds(entry).await?;
        let first = all.partition_point(|delete| delete.key < bounds.pk_min);
        let end = all.partition_point(|delete| delete.key <= bounds.pk_max);
        let all = Arc::clone(all);
        let own = entry.deletes_lsn;
        let pending = pool.run(move || pending(&all[first..end], own)).await?;
        if pending.is_empty() {
            return Ok(None);
        }
        let deletes = DeletesAt {
            keys: Arc::new(pending),
            truncated: Timestamp::ZERO,
            at: Timestamp::MAX,
        };
        deletes.file_for(&self.parts.store, pool, entry).await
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
        if let Some((object, rows)) = &folded.deletes {
            // If it is unknown when earlier rows died, it must stay so: `None` is the minimum.
            let first_delete = match entry.deleted_rows {
                0 => folded.earliest,
                _ => entry.first_delete.min(folded.earliest),
            };
            entry.set_deletes(object.clone(), *rows);
            entry.first_delete = first_delete;
        }
    }
    remove_absorbed(&mut next);
    Ok(Some(next))
}
