//! Writes the delete log of a flush: the keys that may exist in earlier segments.
//!
//! Only segments whose range of keys contains a written key are looked at, and their Keys files
//! stay open for the next flush. So the work follows what was written, not the size of the shard.

use std::{collections::HashMap, ops::Range, sync::Arc};

use bytes::Bytes;
use holdfast_runtime::MemoryKind;
use holdfast_scan::map_any_size;
use holdfast_segment::KeySet;
use holdfast_storage::{
    DeleteLogEntry, Manifest, ObjectInfo, ObjectPath, Readers, SegmentEntry,
    delete_log::{self, DeleteLog, DeleteLogRange},
};
use holdfast_types::{Code, Failure, FileRole, Pk, ShardId, Timestamp};

use super::Flusher;
use crate::shard::{Cut, DeletedKeys, MemorySegment};

/// Minimum size of a Keys file that is kept open. Smaller files are quick to verify again, and each
/// takes a memory mapping.
const KEPT_BYTES_MIN: u64 = 64 << 10;

/// A Keys file that was verified.
pub(super) struct KeyFile {
    keys: KeySet,
    bytes: Bytes,
}

impl KeyFile {
    /// Calls `found` with the position of each of the keys that the segment has, deleted or not.
    pub(super) fn find<'k>(
        &self,
        keys: impl Iterator<Item = (usize, &'k Pk)>,
        mut found: impl FnMut(usize),
    ) -> Result<(), Failure> {
        for (at, key) in keys {
            if self.keys.contains(key) {
                found(at);
            }
        }
        // A lost page reads as zeros, and would hide keys.
        if holdfast_storage::is_damaged(&self.bytes) {
            let problem = "a key file could not be read any more while it was in use";
            return Err(Failure::new(Code::Unavailable, problem));
        }
        Ok(())
    }
}

/// The open Keys files of a shard.
pub(super) type KeyFiles = HashMap<ObjectPath, Arc<KeyFile>>;

impl Flusher {
    /// Writes the deletes that may concern rows in segments of the manifest. These are the deletes
    /// of clients, and the keys of new rows, which replace older rows. Keys that are in no such
    /// segment are left out, so loading only new keys writes no delete log at all.
    pub(super) async fn store_deletes(
        &self,
        shard: ShardId,
        before: Option<&Manifest>,
        cut: &Cut,
        open: &mut KeyFiles,
    ) -> Result<Option<DeleteLogEntry>, Failure> {
        let mut known = std::mem::take(open);
        let Some(before) = before.filter(|m| !m.segments.is_empty()) else {
            return Ok(None);
        };
        let components = &self.channel.node.components;
        // The keys that were written, and the log built from them: at most all keys.
        let most = cut.deletes.iter().map(|d| d.keys.len()).sum::<usize>()
            + cut.segments.iter().map(|s| s.rows.len()).sum::<usize>();
        let bytes = most * (size_of::<(Pk, Timestamp)>() + size_of::<(u64, u64)>());
        let _memory = components.budget.charge(MemoryKind::Build, bytes as u64);
        let deletes = cut.deletes.clone();
        let segments = cut.segments.clone();
        let sorting = components.pool.run(move || written(&deletes, &segments));
        let written = sorting.await??;
        let mut lookups = Vec::new();
        for segment in before.active_segments() {
            let object = keys_object(segment)?;
            let bounds = self.store().bounds(segment).await?;
            let within = written.partition_point(|(key, _)| *key < bounds.pk_min)
                ..written.partition_point(|(key, _)| *key <= bounds.pk_max);
            let file = match known.remove(&object.path) {
                Some(file) if !holdfast_storage::is_damaged(&file.bytes) => file,
                _ if within.is_empty() => continue,
                _ => self.open_keys(object).await?,
            };
            if object.size >= KEPT_BYTES_MIN {
                open.insert(object.path.clone(), Arc::clone(&file));
            }
            lookups.push((file, within));
        }
        let finding = components.pool.run(move || found(written, &lookups));
        let log = finding.await??;
        let covered = DeleteLogRange {
            shard,
            first: cut.covered.next(),
            last: cut.lsn,
            epoch: self.channel.epoch,
            attempt: self.channel.next_attempt(),
        };
        delete_log::write(self.store(), covered, &log)
            .await
            .map_err(Failure::from)
    }

    pub(super) async fn open_keys(&self, object: &ObjectInfo) -> Result<Arc<KeyFile>, Failure> {
        let bytes = map_any_size(self.store(), object, Readers::Checking).await?;
        let object = object.clone();
        let opening = self.channel.node.components.pool.run(move || {
            let keys = KeySet::open(object.path.as_str(), &bytes)?;
            object.check(&bytes)?;
            Ok::<_, Failure>(Arc::new(KeyFile { keys, bytes }))
        });
        opening.await?
    }
}

pub(super) fn keys_object(segment: &SegmentEntry) -> Result<&ObjectInfo, Failure> {
    let file = segment.file(FileRole::Keys);
    let missing = || Failure::internal(format!("segment {} has no key file", segment.id));
    Ok(&file.ok_or_else(missing)?.object)
}

/// The keys that were deleted or written, with their timestamps, sorted by key.
fn written(
    deletes: &[Arc<DeletedKeys>],
    segments: &[Arc<MemorySegment>],
) -> Result<Vec<(Pk, Timestamp)>, Failure> {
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
    Ok(all)
}

/// Builds a delete log, in timestamp order, of the `written` keys that some Keys file has. Each
/// file comes with the range of `written` that it may contain.
fn found(
    written: Vec<(Pk, Timestamp)>,
    lookups: &[(Arc<KeyFile>, Range<usize>)],
) -> Result<DeleteLog, Failure> {
    let mut is_found = vec![false; written.len()];
    for (file, within) in lookups {
        let keys = within.clone().map(|i| (i, &written[i].0));
        file.find(keys, |i| is_found[i] = true)?;
    }
    let found = written.into_iter().zip(is_found);
    let mut found: Vec<_> = found.filter_map(|(key, is)| is.then_some(key)).collect();
    found.sort_by_key(|(_, ts)| *ts);
    let timestamps = found.iter().map(|(_, ts)| *ts).collect();
    Ok(DeleteLog::new(
        found.into_iter().map(|(key, _)| key).collect(),
        timestamps,
    ))
}
