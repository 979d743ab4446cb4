//! The segments in memory of one shard, and which reads see which.
//!
//! ```text
//!   growing (one per partition) --cut--> frozen, flushed_in = None --commit--> frozen, flushed_in = V
//!                                                                              --linger--> dropped
//! ```
//! A read at manifest version V gets every segment whose `flushed_in` is absent or above V; the
//! rest of the shard is in the segments that V lists. `oldest` is the highest version whose
//! segments were dropped from memory: reads below it can't be completed here any more.
//!
//! The log says where a shard is cut: a part of a write that changes nothing ends the growing
//! segments. So a standby has the same segments as the owner, and they leave its memory with the
//! same manifests.
//!
//! Which version contains a segment follows from positions, not from names. A version that covers
//! the log up to a segment's last record contains its rows, in that segment or in one that it was
//! merged into.

mod change;
mod import;
mod lingering;
mod locking;
mod point;
mod segment;
mod updates;

use std::{
    collections::{BTreeMap, BTreeSet, HashSet, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use holdfast_types::{
    Code, Failure, Lsn, ManifestVersion, PartitionId, PkList, ShardId, Timestamp,
};
use parking_lot::{RwLock, RwLockWriteGuard};

use self::updates::UpdateQueue;
pub(crate) use self::{
    change::{Change, PartChange},
    segment::{DeletedKeys, MemorySegment, part_bytes, rows_in_memory_bytes},
    updates::UnflushedUpdates,
};
use crate::channel_state::ChangedShards;

/// A segment that takes no more rows.
#[derive(Clone, Debug)]
struct Frozen {
    segment: Arc<MemorySegment>,
    /// The first manifest version that contains the segment's rows, and when this node learned of
    /// it.
    flushed_in: Option<(ManifestVersion, Duration)>,
    /// The truncation that removed the segment's rows, and when it was applied. Earlier reads still
    /// see them.
    truncated_at: Option<(Timestamp, Duration)>,
}

impl Frozen {
    fn new(segment: Arc<MemorySegment>) -> Self {
        Self {
            segment,
            flushed_in: None,
            truncated_at: None,
        }
    }

    fn is_unflushed(&self) -> bool {
        self.flushed_in.is_none() && self.truncated_at.is_none()
    }
}

/// What one flush must make durable.
#[derive(Debug)]
pub(crate) struct Cut {
    /// Every record up to this one is in `segments`, `deletes`, `updates` or the manifest.
    pub(crate) lsn: Lsn,
    pub(crate) ts: Timestamp,
    /// The manifest covered the log up to here before the flush.
    pub(crate) covered: Lsn,
    pub(crate) segments: Vec<Arc<MemorySegment>>,
    pub(crate) deletes: Vec<Arc<DeletedKeys>>,
    pub(crate) updates: Vec<Arc<UnflushedUpdates>>,
    pub(crate) truncated: Option<Timestamp>,
}

/// The rows and deletes in memory that a read at some timestamp needs besides the newest manifest.
#[derive(Debug)]
pub(crate) struct Unflushed {
    /// The newest manifest version that is known; 0 if there is none.
    pub(crate) version: ManifestVersion,
    /// Everything up to this record is in the manifest or here.
    pub(crate) lsn: Lsn,
    /// The timestamp of that record. Growing segments go on to get later rows and deletes.
    pub(crate) ts: Timestamp,
    /// Segments with rows that the manifest does not contain.
    pub(crate) segments: Vec<Arc<MemorySegment>>,
    /// Deletes that the manifest does not contain.
    pub(crate) deletes: Vec<Arc<DeletedKeys>>,
    /// Updates that the manifest does not contain.
    pub(crate) updates: Vec<Arc<UnflushedUpdates>>,
    /// Rows of the manifest with this or an earlier timestamp are gone.
    pub(crate) truncated: Option<Timestamp>,
}

#[derive(Debug)]
struct State {
    covers: Lsn,
    last_lsn: Lsn,
    /// A position after which no record has changed a row.
    last_change: Lsn,
    last_ts: Timestamp,
    first_unflushed: Option<Lsn>,
    /// Position and timestamp at which the growing segments were last ended.
    ended: Option<(Lsn, Timestamp)>,
    growing: BTreeMap<PartitionId, Arc<MemorySegment>>,
    frozen: Vec<Frozen>,
    deletes: Vec<Arc<DeletedKeys>>,
    updates: UpdateQueue,
    truncated: Option<(Lsn, Timestamp)>,
    /// The last truncation whose rows are no longer in memory: reads before it can't be answered.
    forgotten_truncation: Option<Timestamp>,
    /// Partitions that were dropped since the start. Rows that were in flight to them are not kept.
    dropped: HashSet<PartitionId>,
    oldest: ManifestVersion,
    newest: ManifestVersion,
    /// Positions that commits covered, and when this node learned of them. The log is kept for the
    /// linger time after each.
    commits: VecDeque<(Duration, Lsn)>,
    /// The position up to which the log has been unnecessary for at least the linger time.
    unneeded: Lsn,
    /// Why the shard is locked, if it is. Memory then lacks the records after `covers`.
    locked: Option<Failure>,
    /// Records up to here were parked in a manifest.
    parked: Lsn,
}

impl State {
    /// Notes a record that is not flushed.
    fn advance(&mut self, lsn: Lsn, ts: Timestamp) {
        self.first_unflushed.get_or_insert(lsn);
        self.last_change = self.last_change.max(lsn);
        self.last_lsn = self.last_lsn.max(lsn);
        self.last_ts = self.last_ts.max(ts);
    }

    /// Ends the growing segments: the next flush makes everything up to here durable.
    fn end(&mut self, lsn: Lsn, ts: Timestamp) {
        if self.first_unflushed.is_none() {
            return;
        }
        let growing = std::mem::take(&mut self.growing);
        self.frozen.extend(growing.into_values().map(Frozen::new));
        self.ended = Some((lsn, ts));
        self.last_lsn = self.last_lsn.max(lsn);
        self.last_ts = self.last_ts.max(ts);
    }

    /// What is in no manifest yet, without the deletes and updates.
    fn unflushed_rows(&self) -> Unflushed {
        let frozen = self.frozen.iter().filter(|f| f.is_unflushed());
        let segments = self.growing.values().chain(frozen.map(|f| &f.segment));
        Unflushed {
            version: self.newest,
            lsn: self.last_lsn,
            ts: self.last_ts,
            segments: segments.cloned().collect(),
            deletes: Vec::new(),
            updates: Vec::new(),
            truncated: self.truncated.map(|(_, ts)| ts),
        }
    }

    /// Deletes older rows with these keys, in every segment.
    fn delete(&self, keys: &PkList, ts: Timestamp) {
        let frozen = self.frozen.iter().map(|f| &f.segment);
        for segment in self.growing.values().chain(frozen) {
            segment.rows.delete(keys, ts);
        }
    }

    /// Updates the rows in memory, and keeps the updates for the flushed rows.
    fn update(&mut self, unflushed: Arc<UnflushedUpdates>) {
        let frozen = self.frozen.iter().map(|f| &f.segment);
        for segment in self.growing.values().chain(frozen) {
            segment.update(&unflushed.updates);
        }
        self.updates.push(unflushed);
    }
}

/// The part of one shard that is in memory.
#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) id: ShardId,
    changed: ChangedShards,
    state: RwLock<State>,
    /// When a read last needed rows that were already flushed, in milliseconds of the monotonic
    /// clock.
    needed: AtomicU64,
    /// Held during a flush, so that there is one at a time.
    pub(crate) flushing: tokio::sync::Mutex<()>,
    /// Held while the dead rows of flushed segments are brought up to date and used.
    pub(crate) marking: tokio::sync::Mutex<()>,
    /// Set once a lookup of keys has asked the metadata store whether the shard has a manifest.
    pub(crate) looked_for_manifest: tokio::sync::OnceCell<()>,
}

/// The read needs something that is no longer in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TooOld {
    /// Segments above the version were dropped. This is the oldest version that can still be
    /// completed.
    Version(ManifestVersion),
    /// Rows from before this truncation were dropped.
    Truncated(Timestamp),
    /// All rows were dropped from memory because their database's key is unavailable.
    Locked,
}

impl Shard {
    /// A shard without any writes.
    pub(crate) fn empty(id: ShardId, changed: &ChangedShards) -> Self {
        Self::new(id, ManifestVersion(0), Lsn(0), Timestamp::ZERO, changed)
    }

    /// A shard without rows in memory, whose manifest covers the log up to `covers`. Its changes
    /// are reported to `changed`.
    pub(crate) fn new(
        id: ShardId,
        version: ManifestVersion,
        covers: Lsn,
        covers_ts: Timestamp,
        changed: &ChangedShards,
    ) -> Self {
        changed.add(id);
        Self {
            id,
            changed: changed.clone(),
            marking: tokio::sync::Mutex::new(()),
            looked_for_manifest: tokio::sync::OnceCell::new(),
            state: RwLock::new(State {
                covers,
                last_lsn: covers,
                last_change: covers,
                last_ts: covers_ts,
                first_unflushed: None,
                ended: None,
                growing: BTreeMap::new(),
                frozen: Vec::new(),
                deletes: Vec::new(),
                updates: UpdateQueue::default(),
                truncated: None,
                forgotten_truncation: None,
                dropped: HashSet::new(),
                oldest: version,
                newest: version,
                commits: VecDeque::new(),
                unneeded: Lsn(0),
                locked: None,
                parked: Lsn(0),
            }),
            needed: AtomicU64::new(0),
            flushing: tokio::sync::Mutex::new(()),
        }
    }

    /// Locks the state for writing, and marks the shard for the next round of maintenance.
    fn change(&self) -> RwLockWriteGuard<'_, State> {
        let state = self.state.write();
        // Mark the shard while holding the lock, so that its next check sees the change.
        self.changed.add(self.id);
        state
    }

    /// Applies a truncation: rows up to `ts` are invisible to reads at or after it, and not in the
    /// next manifest.
    pub(crate) fn truncate(&self, lsn: Lsn, ts: Timestamp, now: Duration) {
        let mut state = self.change();
        if lsn <= state.covers {
            return;
        }
        let growing = std::mem::take(&mut state.growing);
        state.frozen.extend(growing.into_values().map(Frozen::new));
        for frozen in &mut state.frozen {
            frozen.truncated_at.get_or_insert((ts, now));
        }
        state.deletes.clear();
        state.updates = UpdateQueue::default();
        state.truncated = Some((lsn, ts));
        state.advance(lsn, ts);
    }

    /// Forgets the rows in memory of a partition that is dropped. Older rows that they had
    /// replaced, in any partition, stay deleted.
    ///
    /// # Errors
    /// A bug: a segment without keys.
    pub(crate) fn drop_partition(&self, partition: PartitionId) -> Result<(), Failure> {
        let state = &mut *self.change();
        state.dropped.insert(partition);
        let growing = state.growing.remove(&partition);
        let frozen = state
            .frozen
            .extract_if(.., |f| f.segment.partition == partition);
        let unflushed: Vec<_> = frozen
            .filter(Frozen::is_unflushed)
            .map(|f| f.segment)
            .chain(growing)
            .collect();
        for segment in unflushed {
            let lsn = segment.rows.lsn();
            for (keys, timestamps) in segment.rows.keys_and_timestamps()? {
                let mut first = 0;
                for run in timestamps.chunk_by(|a, b| a == b) {
                    let keys: PkList = (first..first + run.len()).map(|i| keys.get(i)).collect();
                    first += run.len();
                    let memory = segment.split(DeletedKeys::bytes(&keys));
                    state
                        .deletes
                        .push(DeletedKeys::new(lsn, run[0], keys, memory));
                }
            }
        }
        Ok(())
    }

    /// Bytes of rows and updates that are in no manifest yet.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        let state = self.state.read();
        let frozen = state
            .frozen
            .iter()
            .filter(|f| f.is_unflushed())
            .map(|f| &f.segment);
        state
            .growing
            .values()
            .chain(frozen)
            .map(|s| s.bytes())
            .sum::<u64>()
            + state.updates.bytes()
    }

    /// The approximate bytes of unflushed rows that were replaced or deleted.
    pub(crate) fn dead_bytes(&self) -> u64 {
        let state = self.state.read();
        state.growing.values().map(|s| s.dead_bytes()).sum()
    }

    /// The first record that a restart would have to replay for this shard.
    pub(crate) fn first_unflushed(&self) -> Option<Lsn> {
        self.state.read().first_unflushed
    }

    /// The position up to which this shard does not need the log; `applied` is the position of the
    /// channel.
    ///
    /// After a commit the log is kept for `linger`, so that a node that follows it from an older
    /// manifest still finds it.
    pub(crate) fn trimmable(&self, applied: Lsn, now: Duration, linger: Duration) -> Lsn {
        let mut state = self.state.write();
        let free = state
            .first_in_log()
            .map_or(applied, |first| Lsn(first.0 - 1));
        while let Some(&(at, covers)) = state.commits.front()
            && now.saturating_sub(at) >= linger
        {
            state.unneeded = covers;
            state.commits.pop_front();
        }
        if state.commits.is_empty() {
            // Nothing between the last commit and `free` concerns this shard.
            state.unneeded = free;
        }
        state.unneeded.min(free)
    }

    /// The oldest manifest version that can be completed from memory, and the newest that is known.
    pub(crate) fn versions(&self) -> (ManifestVersion, ManifestVersion) {
        let state = self.state.read();
        (state.oldest, state.newest)
    }

    /// The segments of `partitions` that complete `version`, for a read at `at`. `now` is the
    /// present time.
    pub(crate) fn read(
        &self,
        version: ManifestVersion,
        at: Timestamp,
        partitions: &[PartitionId],
        now: Duration,
    ) -> Result<Vec<Arc<MemorySegment>>, TooOld> {
        let state = self.state.read();
        if state.locked.is_some() {
            return Err(TooOld::Locked);
        }
        if version < state.oldest {
            return Err(TooOld::Version(state.oldest));
        }
        if let Some(truncated) = state.forgotten_truncation.filter(|&ts| at < ts) {
            return Err(TooOld::Truncated(truncated));
        }
        let frozen = state.frozen.iter().filter(|f| {
            f.flushed_in.is_none_or(|(v, _)| v > version)
                && f.truncated_at.is_none_or(|(ts, _)| ts > at)
        });
        if frozen.clone().any(|f| !f.is_unflushed()) {
            let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
            self.needed.fetch_max(now, Ordering::Relaxed);
        }
        let frozen = frozen.map(|f| &f.segment);
        let segments = state.growing.values().chain(frozen);
        Ok(segments
            .filter(|s| partitions.contains(&s.partition))
            .cloned()
            .collect())
    }

    /// What a read at `at` needs besides the newest manifest.
    ///
    /// # Errors
    /// The shard is locked; or `Conflict` if it was truncated after `at`, because earlier deletes
    /// are not kept.
    pub(crate) fn unflushed_at(&self, at: Timestamp) -> Result<Unflushed, Failure> {
        let state = self.state.read();
        state.check_unlocked()?;
        let truncated = state.truncated.map(|(_, ts)| ts);
        let last = truncated.max(state.forgotten_truncation);
        if let Some(later) = last.filter(|&ts| ts > at) {
            let why = format!(
                "shard {}: rows were removed up to {later}, so it can't be read at {at}",
                self.id
            );
            return Err(Failure::new(Code::Conflict, why));
        }
        Ok(Unflushed {
            deletes: state.deletes.clone(),
            updates: state.updates.up_to(state.last_lsn),
            ..state.unflushed_rows()
        })
    }

    /// Like [`Self::unflushed_at`] for the present, but without the deletes and updates, which may be many.
    pub(crate) fn unflushed_rows(&self) -> Result<Unflushed, Failure> {
        let state = self.state.read();
        state.check_unlocked()?;
        Ok(state.unflushed_rows())
    }

    /// Every segment in memory, with its state.
    pub(crate) fn all_segments(&self) -> Vec<(Arc<MemorySegment>, Lifecycle)> {
        let state = self.state.read();
        let growing = state
            .growing
            .values()
            .map(|s| (Arc::clone(s), Lifecycle::Growing));
        let frozen = state.frozen.iter().map(|f| {
            let lifecycle = if f.is_unflushed() {
                Lifecycle::Sealed
            } else {
                Lifecycle::Lingering
            };
            (Arc::clone(&f.segment), lifecycle)
        });
        growing.chain(frozen).collect()
    }

    /// Ends the growing segments only here, without a record in the log. A standby can't follow
    /// that, so it has to load its state again when it learns of the flush.
    pub(crate) fn end_segments_here(&self) {
        let state = &mut *self.change();
        state.end(state.last_lsn, state.last_ts);
    }

    /// What must be flushed: everything up to where segments were last ended. `None` if there is
    /// nothing, or if the shard is locked.
    pub(crate) fn cut(&self) -> Option<Cut> {
        let state = self.state.read();
        state.check_unlocked().ok()?;
        let (lsn, ts) = state.ended.filter(|(lsn, _)| *lsn > state.covers)?;
        let segments = state
            .frozen
            .iter()
            .filter(|f| f.is_unflushed() && f.segment.rows.lsn() <= lsn)
            .map(|f| Arc::clone(&f.segment))
            .collect();
        let deletes = state.deletes.iter().filter(|d| d.lsn <= lsn);
        Some(Cut {
            lsn,
            ts,
            covered: state.covers,
            segments,
            deletes: deletes.cloned().collect(),
            updates: state.updates.up_to(lsn),
            truncated: state.truncated.map(|(_, ts)| ts),
        })
    }

    /// Records that `version` covers the log up to `covers`, whichever process committed it.
    /// Versions may come in any order and more than once; the first one that contains a segment's
    /// rows counts. A standby may learn of a manifest before it has read all records that the
    /// manifest covers. It never needs them then.
    ///
    /// # Errors
    /// `Internal`: a segment has some rows that are in the manifest and some that are not. The
    /// shard must be loaded again from the log.
    pub(crate) fn learn(
        &self,
        version: ManifestVersion,
        covers: Lsn,
        now: Duration,
    ) -> Result<(), Failure> {
        let state = &mut *self.change();
        let frozen = state.frozen.iter().map(|f| &f.segment);
        let mut held = state.growing.values().chain(frozen);
        if let Some(torn) = held.find(|s| s.begins_within(covers) && s.rows.lsn() > covers) {
            return Err(Failure::new(
                Code::Internal,
                format!(
                    "segment {} of shard {} goes on beyond record {covers}, where a flush ended",
                    torn.id, self.id
                ),
            ));
        }
        let whole = state.growing.extract_if(.., |_, s| s.begins_within(covers));
        state
            .frozen
            .extend(whole.map(|(_, segment)| Frozen::new(segment)));
        for frozen in &mut state.frozen {
            let holds = frozen.segment.rows.lsn() <= covers;
            if holds && frozen.flushed_in.is_none_or(|(known, _)| known > version) {
                frozen.flushed_in = Some((version, now));
            }
        }
        state.newest = state.newest.max(version);
        if covers <= state.covers {
            return Ok(());
        }
        if covers > state.last_lsn || state.locked.is_some() {
            // Memory lacks the records that only this version has, so older versions can't be
            // completed.
            state.oldest = state.oldest.max(version);
            state.last_lsn = state.last_lsn.max(covers);
            state.last_change = state.last_change.max(covers);
        }
        if state.commits.is_empty() {
            // Until its first record that was not flushed, the shard needed nothing of the log.
            let first = state.first_unflushed;
            state.unneeded = first.map_or(state.covers, |first| Lsn(first.0 - 1));
        }
        state.covers = covers;
        state.commits.push_back((now, covers));
        state.deletes.retain(|d| d.lsn > covers);
        state.updates.forget_up_to(covers);
        if state.truncated.is_some_and(|(lsn, _)| lsn <= covers) {
            state.truncated = None;
        }
        state.first_unflushed = (state.last_lsn > covers).then(|| covers.next());
        Ok(())
    }

    /// The partitions that have rows here which are in no manifest yet.
    pub(crate) fn partitions(&self) -> BTreeSet<PartitionId> {
        let state = self.state.read();
        let frozen = state.frozen.iter().filter(|f| f.is_unflushed());
        let frozen = frozen.map(|f| f.segment.partition);
        state.growing.keys().copied().chain(frozen).collect()
    }

    /// Refuses reads at earlier versions, which lack rows that no log has.
    pub(crate) fn forget_versions_before(&self, version: ManifestVersion) {
        let mut state = self.state.write();
        state.oldest = state.oldest.max(version);
    }

    /// The position up to which the newest known manifest covers the log.
    pub(crate) fn covers(&self) -> Lsn {
        self.state.read().covers
    }

    /// The last record that has changed or flushed the shard.
    pub(crate) fn last_lsn(&self) -> Lsn {
        self.state.read().last_lsn
    }

    /// A position after which no record has changed a row.
    pub(crate) fn last_change(&self) -> Lsn {
        let state = self.state.read();
        state.last_change.max(state.parked)
    }
}

/// The state of a segment in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifecycle {
    /// The segment accepts new rows.
    Growing,
    /// Takes no more rows; not in a manifest yet.
    Sealed,
    /// In a manifest, or truncated. Kept for reads at older versions or timestamps.
    Lingering,
}
