//! Exporting: a shard as it was at a timestamp, as a manifest of its own, for a backup.
//!
//! Nothing is flushed and no write waits. Rows in memory are written as segments that no manifest of
//! the shard lists, so garbage collection deletes them later. Segments that are flushed already are
//! taken as they are; if rows of them were deleted or written since, they get another Deletes file.

use std::sync::Arc;

use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_segment::{PastDeletes, SealedRows, SegmentFile, StoredDeletes};
use holdfast_storage::{FileEntry, Manifest, SegmentEntry, delete_log, paths};
use holdfast_types::{
    Code, Epoch, Failure, FileRole, ManifestVersion, Pk, PkList, ShardId, Timestamp,
};

use crate::{
    flush::Flusher,
    shard::{Shard, Unflushed},
};

/// Deletes with their timestamps, and the memory that they take.
#[derive(Clone)]
struct Deletes {
    all: Arc<Vec<(Timestamp, PkList)>>,
    /// The smallest and the greatest key in `all`.
    span: Option<(Pk, Pk)>,
    /// The segments' own files have deletes up to this timestamp.
    in_files: Timestamp,
    _memory: Arc<Reservation>,
}

impl Deletes {
    /// Whether the segment may have changed since `at`, or lack deletes. If not, its files need not
    /// be read, so an export takes about as long as there are recent writes.
    fn may_change(&self, entry: &SegmentEntry, at: Timestamp) -> bool {
        let overlaps =
            |(least, greatest): &(Pk, Pk)| *least <= entry.pk_max && *greatest >= entry.pk_min;
        self.in_files > at || self.span.as_ref().is_some_and(overlaps)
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
        if let Some(current) = self.manifests().current(shard.id).await? {
            self.learn(shard, current.version).await?;
        }
        let gone = |what: String| {
            let why = format!("shard {}: {what}, so it can't be read at {at}", shard.id);
            Failure::new(Code::Conflict, why)
        };
        let unflushed = shard
            .unflushed_at(at)
            .map_err(|truncated| gone(format!("rows were removed up to {truncated}")))?;
        let base = match unflushed.version {
            ManifestVersion(0) => None,
            version => Some(self.manifests().load(shard.id, version).await?),
        };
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
            let deletes = self.deletes_since(base, &unflushed, at).await?;
            for entry in &base.segments {
                let past = self.past_segment(shard.id, entry, &deletes, truncated, at);
                segments.extend(past.await?);
            }
        }
        let rows = SealedRows::VisibleAt(at);
        let stored = self.store_segments(shard.id, &unflushed.segments, rows, unflushed.lsn);
        segments.extend(stored.await?.entries);
        if segments.is_empty() {
            return Ok(None);
        }
        let manifest = Manifest {
            shard: shard.id,
            version: ManifestVersion(1),
            epoch: Epoch(0),
            covers_lsn: unflushed.lsn,
            covers_ts: at,
            segments,
            delete_logs: Vec::new(),
            truncated: None,
            complete_from: at,
            created: Timestamp::from_unix_ms(self.clock().unix_ms()),
            previous: None,
        };
        manifest.check().map_err(Failure::internal)?;
        Ok(Some(manifest))
    }

    /// The deletes up to `at` that the files of the flushed segments may lack: those of the delete
    /// logs, those in memory, and the keys of newer rows.
    async fn deletes_since(
        &self,
        base: &Manifest,
        unflushed: &Unflushed,
        at: Timestamp,
    ) -> Result<Deletes, Failure> {
        let mut all: Vec<(Timestamp, PkList)> = Vec::new();
        for entry in base.delete_logs.iter().filter(|log| log.min_ts <= at) {
            let log = delete_log::read(self.store(), entry).await?;
            all.extend(log.runs());
        }
        let (deletes, segments) = (unflushed.deletes.clone(), unflushed.segments.clone());
        let pool = &self.channel.node.components.pool;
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
        let bytes = all.iter().map(|(_, keys)| keys.bytes()).sum();
        let budget = &self.channel.node.components.budget;
        Ok(Deletes {
            all: Arc::new(all),
            span,
            in_files: base.covers_ts,
            _memory: Arc::new(budget.charge(MemoryKind::Build, bytes)),
        })
    }

    /// A flushed segment as it was at `at`; `None` if it had no visible rows.
    async fn past_segment(
        &self,
        shard: ShardId,
        entry: &SegmentEntry,
        deletes: &Deletes,
        truncated: Timestamp,
        at: Timestamp,
    ) -> Result<Option<SegmentEntry>, Failure> {
        let rows_differ = entry.max_ts > at || entry.min_ts <= truncated;
        if !rows_differ && !deletes.may_change(entry, at) {
            return Ok((entry.live_rows() > 0).then(|| entry.clone()));
        }
        let (keys, stored) = (
            self.segment_file(entry, FileRole::Keys).await?,
            self.segment_file(entry, FileRole::Deletes).await?,
        );
        let pool = &self.channel.node.components.pool;
        let later = Arc::clone(&deletes.all);
        let (stored, is_same) = pool
            .run(move || {
                let stored = StoredDeletes::open(&keys, &stored)?;
                let is_same = !rows_differ
                    && !stored.has_later_than(at)
                    && !later.iter().any(|(_, keys)| stored.has_any(keys));
                Ok::<_, Failure>((stored, is_same))
            })
            .await??;
        if is_same {
            return Ok((entry.live_rows() > 0).then(|| entry.clone()));
        }
        let columns = self.segment_file(entry, FileRole::Columns).await?;
        let later = Arc::clone(&deletes.all);
        let past = pool.run(move || stored.at(&columns, &later, truncated, at));
        let PastDeletes { file, rows } = past.await??;
        if rows == entry.rows {
            return Ok(None);
        }
        let name = |attempt| {
            let (epoch, role) = (self.channel.epoch, FileRole::Deletes);
            paths::segment_file(shard, entry.id, epoch, attempt, role)
        };
        let object = self.put(name, file).await?;
        let mut past = SegmentEntry {
            deleted_rows: rows,
            ..entry.clone()
        };
        past.files.retain(|file| file.role != FileRole::Deletes);
        past.files.push(FileEntry {
            role: FileRole::Deletes,
            object,
        });
        past.bytes = past.files.iter().map(|file| file.object.size).sum();
        Ok(Some(past))
    }

    async fn segment_file(
        &self,
        entry: &SegmentEntry,
        role: FileRole,
    ) -> Result<SegmentFile, Failure> {
        let found = entry.files.iter().find(|file| file.role == role);
        let object = &found
            .ok_or_else(|| Failure::internal(format!("segment {} has no file {role}", entry.id)))?
            .object;
        let bytes = self.store().map(object).await?;
        let (checked, mapped) = (object.clone(), bytes.clone());
        let pool = &self.channel.node.components.pool;
        pool.run(move || checked.check(&mapped)).await??;
        Ok(SegmentFile {
            role,
            name: object.path.to_string(),
            bytes,
        })
    }
}

/// The smallest and the greatest of these keys.
fn span(mut keys: impl Iterator<Item = Pk>) -> Option<(Pk, Pk)> {
    let first = keys.next()?;
    let (mut least, mut greatest) = (first.clone(), first);
    for key in keys {
        if key < least {
            least = key;
        } else if key > greatest {
            greatest = key;
        }
    }
    Some((least, greatest))
}
