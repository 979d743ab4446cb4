//! Writes the delete log of a flush: the keys that may exist in earlier segments, and the updates.
//!
//! Only segments whose range of keys contains a written key are looked at, and their Keys files
//! stay open for the next flush. So the work follows what was written, not the size of the shard.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_runtime::MemoryKind;
use holdfast_segment::Updates;
use holdfast_storage::{
    DeleteLogEntry, Manifest, UpdateSummary,
    delete_log::{self, DeleteLog, DeleteLogRange},
};
use holdfast_types::{Failure, Pk, ShardId, Timestamp};

use super::Flusher;
use crate::{
    live_rows::SoughtKeys,
    shard::{Cut, DeletedKeys, MemorySegment},
};

impl Flusher {
    /// Writes the deletes that may concern rows in segments of the manifest. These are the deletes
    /// of clients, and the keys of new rows, which replace older rows. Keys that are in no such
    /// segment are left out, so loading only new keys writes no delete log at all. Updates are all
    /// written, because few of them are for rows in memory.
    pub(super) async fn store_deletes(
        &self,
        shard: ShardId,
        before: Option<&Manifest>,
        cut: &Cut,
    ) -> Result<Option<DeleteLogEntry>, Failure> {
        let Some(before) = before.filter(|m| !m.segments.is_empty()) else {
            return Ok(None);
        };
        let components = &self.channel.node.components;
        // The keys that were written, and the log built from them: at most all keys.
        let most = cut.deletes.iter().map(|d| d.keys.len()).sum::<usize>()
            + cut.segments.iter().map(|s| s.rows.len()).sum::<usize>();
        let bytes = most * (size_of::<(Pk, Timestamp)>() + size_of::<(u64, u64)>());
        let updates = Vec::from_iter(cut.updates.iter().map(|it| Arc::clone(&it.updates)));
        let bytes = bytes as u64 + updates.iter().map(|it| it.bytes()).sum::<u64>();
        let _memory = components.budget.charge(MemoryKind::Build, bytes);
        let deletes = cut.deletes.clone();
        let segments = cut.segments.clone();
        let sorting = components.pool.run(move || written(&deletes, &segments));
        let (sought, timestamps) = sorting.await??;
        let flushed = self.flushed_at(shard, before.version).await?;
        let found = self.find_flushed(&flushed.segments, &sought).await?;
        let listing = components.pool.run(move || {
            let rows = found.iter().flat_map(|it| &it.rows);
            let mut deletes = Vec::from_iter(rows.map(|(at, _)| (timestamps[*at], *at)));
            deletes.sort_unstable();
            deletes.dedup();
            DeleteLog::new(
                deletes
                    .iter()
                    .map(|(_, at)| sought.keys[*at].clone())
                    .collect(),
                deletes.iter().map(|(ts, _)| *ts).collect(),
            )
        });
        let log = listing.await?;
        let updates = components.pool.run(move || encoded(&updates)).await??;
        let covered = DeleteLogRange {
            shard,
            first: cut.covered.next(),
            last: cut.lsn,
            epoch: self.channel.epoch,
            attempt: self.channel.next_attempt(),
        };
        delete_log::write(self.store(), covered, log, updates)
            .await
            .map_err(Failure::from)
    }
}

/// Updates in log order, in the form that a delete log takes. `None` if there are none.
fn encoded(updates: &[Arc<Updates>]) -> Result<Option<(Bytes, UpdateSummary)>, Failure> {
    let timestamps = || updates.iter().flat_map(|it| it.timestamps());
    let Some((first, last)) = timestamps().min().zip(timestamps().max()) else {
        return Ok(None);
    };
    let count = updates.iter().map(|it| it.value_count()).sum();
    Ok(Some((
        Updates::encode(updates)?,
        UpdateSummary { count, first, last },
    )))
}

/// The keys that were deleted or written, with their timestamps, sorted by key.
fn written(
    deletes: &[Arc<DeletedKeys>],
    segments: &[Arc<MemorySegment>],
) -> Result<(Arc<SoughtKeys>, Vec<Timestamp>), Failure> {
    let mut all = Vec::new();
    for deleted in deletes {
        all.extend(deleted.keys.iter().map(|key| (key, deleted.ts)));
    }
    for segment in segments {
        for (keys, timestamps) in segment.rows.keys_and_timestamps()? {
            all.extend(keys.iter().zip(timestamps));
        }
    }
    all.sort_unstable();
    let (keys, timestamps): (Vec<Pk>, Vec<Timestamp>) = all.into_iter().unzip();
    Ok((Arc::new(SoughtKeys::new(keys)), timestamps))
}
