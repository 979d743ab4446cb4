//! Reads delete logs, and applies their deletes and updates to open segments.

use std::sync::Arc;

use holdfast_runtime::CpuPool;
use holdfast_segment::{SealedSegment, Updates};
use holdfast_storage::{
    DeleteLogEntry, Store,
    delete_log::{self, DeleteLog},
};
use holdfast_types::{Failure, Lsn};

/// The deletes and the updates of a delete log.
///
/// # Errors
/// The log is missing, damaged or unreachable.
pub async fn read_delete_log(
    store: &Store,
    pool: &CpuPool,
    entry: &DeleteLogEntry,
) -> Result<(DeleteLog, Vec<Arc<Updates>>), Failure> {
    let log = delete_log::read(store, entry).await?;
    if entry.updates == 0 {
        return Ok((log, Vec::new()));
    }
    let name = entry.object.path.to_string();
    let bytes = log.updates().clone();
    let updates = pool.run(move || Updates::decode(&name, &bytes)).await??;
    Ok((log, updates))
}

/// Applies the delete logs to each segment. Each segment is paired with the log position up to
/// which its own files already contain the deletes and updates.
///
/// # Errors
/// A delete log is missing, damaged or unreachable. Some logs may have been applied; applying
/// all of them again is safe.
pub async fn apply_delete_logs(
    store: &Store,
    pool: &CpuPool,
    logs: &[DeleteLogEntry],
    segments: &[(Lsn, Arc<SealedSegment>)],
) -> Result<(), Failure> {
    for entry in logs {
        let targets: Vec<Arc<SealedSegment>> = segments
            .iter()
            .filter(|(own, _)| *own < entry.last_lsn)
            .map(|(_, segment)| Arc::clone(segment))
            .collect();
        if targets.is_empty() {
            continue;
        }
        let (log, updates) = read_delete_log(store, pool, entry).await?;
        pool.run(move || {
            // Deletes come first, so that a replaced row does not get the updates of its successor.
            for (ts, keys) in log.runs() {
                for segment in &targets {
                    segment.delete(&keys, ts);
                }
            }
            for segment in &targets {
                updates.iter().for_each(|it| segment.update(it));
            }
        })
        .await?;
    }
    Ok(())
}
