//! Exporting: a shard as it was at a timestamp, as a manifest of its own, for a backup.
//!
//! Nothing is flushed and no write waits. Rows in memory are written as segments that no manifest of
//! the shard lists, so garbage collection deletes them later. Segments that are flushed already are
//! taken as they are; if rows of them were changed or written since, they get other Deletes and Updates files.

mod namespace_keys;

use std::sync::Arc;

use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_scan::ChangesAt;
use holdfast_segment::{SealedRows, SegmentFile};
use holdfast_storage::{Bounds, FileEntry, Manifest, SegmentEntry, Uncommitted, paths};
use holdfast_types::{Code, Failure, ManifestVersion, Pk, PkList, ShardId, Timestamp};

pub(crate) use self::namespace_keys::FoundKeys;
use crate::{
    flush::Flusher,
    shard::{Shard, Unflushed},
};

/// The first attempt number in the names of the files that an export changes. It is above those of the
/// segment's own writer.
const FIRST_ATTEMPT: u32 = 1 << 30;

/// Deletes and updates with their timestamps, and the memory that they take.
struct Deletes {
    all: ChangesAt,
    /// The smallest and the greatest deleted key.
    span: Option<(Pk, Pk)>,
    /// The segments' own files have changes up to this timestamp.
    in_files: Timestamp,
    _memory: Reservation,
}

impl Deletes {
    /// Whether the segment may have changed since the export's timestamp, or lack changes. If not,
    /// its files need not be read, so an export's cost depends only on recent writes.
    fn may_change(&self, entry: &SegmentEntry, bounds: &Bounds) -> bool {
        let overlaps =
            |(least, greatest): &(Pk, Pk)| *least <= bounds.pk_max && *greatest >= bounds.pk_min;
        self.all.cuts(entry)
            || self.in_files > self.all.at
            || self.span.as_ref().is_some_and(overlaps)
            || self
                .all
                .updates
                .iter()
                .any(|it| it.overlaps(&bounds.pk_min, &bounds.pk_max))
    }
}

impl Flusher {
    /// The shard as it was at `at`. No record with this timestamp or an earlier one may be applied
    /// any more. `None` if it had no rows.
    ///
    /// # Errors
    /// `Conflict`: rows that were visible then are gone; export at a later timestamp.
    pub(crate) async fn export(
        &self,
        shard: &Shard,
        at: Timestamp,
    ) -> Result<Option<Manifest>, Failure> {
        self.learn_current(shard).await?;
        let gone = |what: String| {
            let why = format!("shard {}: {what}, so it can't be read at {at}", shard.id);
            Failure::new(Code::Conflict, why)
        };
        let unflushed = shard.unflushed_at(at)?;
        let base = match unflushed.version {
            ManifestVersion(0) => None,
            version => Some(self.manifests().load(shard.id, version).await?),
        };
        let attempt = Uncommitted::new(self.store());
        let mut segments = Vec::new();
        let mut truncated = unflushed.truncated.unwrap_or_default();
        if let Some(base) = &base {
            if base.oldest_read() > at {
                return Err(gone(format!(
                    "rows were dropped up to {}",
                    base.oldest_read()
                )));
            }
            truncated = truncated.max(base.truncated.unwrap_or_default());
            let deletes = self.deletes_since(base, &unflushed, truncated, at).await?;
            for entry in &base.segments {
                segments.extend(
                    self.past_segment(&attempt, shard.id, entry, &deletes)
                        .await?,
                );
            }
        }
        let rows = SealedRows::VisibleAt(at);
        let stored =
            self.store_segments(&attempt, shard.id, &unflushed.segments, rows, unflushed.lsn);
        segments.extend(stored.await?.entries);
        attempt.keep();
        let now = Timestamp::from_unix_ms(self.clock().unix_ms());
        Manifest::exported(shard.id, segments, unflushed.lsn, at, now).map_err(Failure::internal)
    }

    /// The changes up to `at` that the files of the flushed segments may lack: those of the delete
    /// logs, those in memory, and the keys of newer rows.
    async fn deletes_since(
        &self,
        base: &Manifest,
        unflushed: &Unflushed,
        truncated: Timestamp,
        at: Timestamp,
    ) -> Result<Deletes, Failure> {
        let mut all: Vec<(Timestamp, PkList)> = Vec::new();
        let mut updates = Vec::new();
        let pool = &self.channel.node.components.pool;
        for entry in base.delete_logs.iter().filter(|log| log.min_ts <= at) {
            let (log, logged) = holdfast_scan::read_delete_log(self.store(), pool, entry).await?;
            all.extend(log.runs());
            updates.extend(logged);
        }
        let updates_bytes: u64 = updates.iter().map(|it| it.bytes()).sum();
        updates.extend(unflushed.updates.iter().map(|it| Arc::clone(&it.updates)));
        let deletes = unflushed.deletes.clone();
        let segments = unflushed.segments.clone();
        let found = pool.run(move || {
            all.extend(deletes.iter().map(|d| (d.ts, d.keys.clone())));
            for segment in segments {
                for (keys, timestamps) in segment.rows.keys_and_timestamps()? {
                    let mut first = 0;
                    for run in timestamps.chunk_by(|a, b| a == b) {
                        let rows = first..first + run.len();
                        first = rows.end;
                        all.push((run[0], rows.map(|i| keys.get(i)).collect()));
                    }
                }
            }
            all.retain(|(deleted, _)| *deleted <= at);
            let span = span(all.iter().flat_map(|(_, keys)| keys.iter()));
            Ok::<_, Failure>((all, span))
        });
        let (all, span) = found.await??;
        let bytes = all.iter().map(|(_, keys)| keys.bytes()).sum::<u64>() + updates_bytes;
        let budget = &self.channel.node.components.budget;
        Ok(Deletes {
            all: ChangesAt {
                keys: Arc::new(all),
                updates: Arc::new(updates),
                truncated,
                at,
            },
            span,
            in_files: base.covers_ts,
            _memory: budget.charge(MemoryKind::Build, bytes),
        })
    }

    /// A flushed segment as it was at the export's timestamp; `None` if it had no visible rows.
    async fn past_segment(
        &self,
        attempt: &Uncommitted,
        shard: ShardId,
        entry: &SegmentEntry,
        deletes: &Deletes,
    ) -> Result<Option<SegmentEntry>, Failure> {
        if entry.is_retired_by(deletes.all.at) {
            return Ok(None);
        }
        let mut past = entry.clone();
        let pool = &self.channel.node.components.pool;
        let bounds = self.store().bounds(entry).await?;
        if deletes.may_change(entry, &bounds) {
            let (files, change) = deletes.all.files_for(self.store(), pool, entry).await?;
            if change.deleted_rows == entry.rows {
                return Ok(None);
            }
            let epoch = self.channel.epoch;
            let mut stored = Vec::new();
            for SegmentFile { role, bytes, .. } in files {
                // A worker that merged this segment has used attempt 0, and may have had the same epoch.
                let name = |attempt| {
                    paths::segment_file(shard, entry.id, epoch, FIRST_ATTEMPT | attempt, role)
                };
                let object = self.put(attempt, name, bytes).await?;
                stored.push(FileEntry { role, object });
            }
            change.apply(&mut past, &stored);
        }
        Ok((past.live_rows() > 0).then_some(past))
    }
}

/// The smallest and the greatest of these keys.
fn span(mut keys: impl Iterator<Item = Pk>) -> Option<(Pk, Pk)> {
    let first = keys.next()?;
    let mut least = first.clone();
    let mut greatest = first;
    for key in keys {
        if key < least {
            least = key;
        } else if key > greatest {
            greatest = key;
        }
    }
    Some((least, greatest))
}
