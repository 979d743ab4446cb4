//! The manifest versions of one shard that are served, the open segments, and the deletes on them.
//!
//! A view is only a manifest. A segment is opened once for all views that list it, in advance or
//! when a read needs it. A segment that is opened late gets every delete since its manifest. So
//! deletes are kept for as long as a segment of an older manifest may still be opened. Updates take
//! the same way, and count as deletes here.

mod segments;

use std::{
    collections::{BTreeSet, HashMap, HashSet, VecDeque},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use holdfast_runtime::{MemoryBudget, MemoryKind, Reservation};
use holdfast_storage::{Manifest, SegmentEntry};
use holdfast_types::{
    ChannelId, Code, Failure, Lsn, ManifestVersion, SegmentId, ShardId, Timestamp,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::{
    applied::AppliedLog,
    opening::Openings,
    recent::RecentCount,
    record_changes::{RecordChanges, ShardChanges},
    unsettled::Unsettled,
    view::{Extent, OpenSegment, View},
    warm_up::WarmUp,
};

struct Slot {
    open: Arc<OpenSegment>,
    /// When a read last used the segment.
    used: Duration,
    /// The same segment with the indexes of earlier versions, while those may be read. Another node may
    /// not have the new indexes yet, and must find the same hits.
    earlier: Vec<Arc<OpenSegment>>,
}

impl Slot {
    /// The segment for a read of this entry of a view.
    fn for_view(&self, entry: &SegmentEntry, view: &View) -> &Arc<OpenSegment> {
        let mut earlier = self.earlier.iter();
        let own = earlier.find(|it| view.version < self.open.version && it.has_indexes_of(entry));
        own.unwrap_or(&self.open)
    }
}

struct State {
    generation: u64,
    /// The served views, oldest first. All but the newest have the time at which they were replaced
    /// or last read.
    views: VecDeque<(Arc<View>, Option<Duration>)>,
    /// Newer versions that other nodes serve already and that a read asked for, with the time of
    /// the last such read.
    ahead: Vec<(Arc<View>, Duration)>,
    /// All views whose segments may still be opened, because the view is served, is about to be, or
    /// is being read.
    live: Vec<Weak<View>>,
    open: HashMap<SegmentId, Slot>,
    opening: Openings,
    /// The segments that are loaded in advance, and how much of each.
    warm: Option<(HashSet<SegmentId>, Extent)>,
    /// Deletes that the manifest of at least one view does not cover.
    recent: VecDeque<Arc<RecordChanges>>,
    /// Number of records applied so far.
    applied: u64,
    /// The timestamps of truncations. A read at or after one does not see the rows up to it.
    /// Keeping only the last is not enough: a read between two may use a version from before both.
    truncations: BTreeSet<Timestamp>,
    /// Bytes of `recent`.
    recent_bytes: u64,
    /// Every delete after this position, as far as the log is applied, has reached this shard.
    /// Absent until the shard has caught up with the log.
    deletes_after: Option<Lsn>,
    /// Reserved for `recent`, and for the deletes in each open segment.
    memory: Reservation,
}

impl State {
    /// See [`ServedShard::new_view`].
    fn new_view(&mut self, manifest: Option<Arc<Manifest>>, schema_version: i32) -> Arc<View> {
        let newest = self.views.back().map(|(view, _)| &**view);
        let view = Arc::new(View::new(manifest, schema_version, self.generation, newest));
        self.live.push(Arc::downgrade(&view));
        view
    }

    /// Updates the reservation to what is held. What was applied is durable, so it is held even
    /// beyond the budget; new writes wait instead.
    fn account(&mut self) {
        let open = self.open.values();
        let overlays: usize = open.map(|o| o.open.segment.memory_bytes()).sum();
        self.memory.resize(self.recent_bytes + overlays as u64);
    }

    /// Closes the segments that none of these views lists, and the indexes that were replaced before all
    /// of them.
    fn close_unnamed(&mut self, views: &[Arc<View>]) {
        let entries = views.iter().flat_map(|view| view.entries());
        let named: HashSet<SegmentId> = entries.map(|entry| entry.id).collect();
        self.open.retain(|id, _| named.contains(id));
        let oldest = views.iter().map(|view| view.version).min();
        for slot in self.open.values_mut() {
            if oldest.is_none_or(|oldest| oldest >= slot.open.version) {
                slot.earlier.clear();
            }
        }
    }

    /// Forgets the deletes that all of these views cover, and the truncations that matter only to
    /// reads which all of them refuse.
    fn forget_covered(&mut self, views: &[Arc<View>]) {
        let Some(covers) = views.iter().map(|view| view.covers()).min() else {
            return;
        };
        while let Some(covered) = self.recent.pop_front_if(|d| d.lsn <= covers) {
            self.recent_bytes -= covered.bytes();
        }
        let truncated = views.iter().map(|view| view.manifest.as_ref()?.truncated);
        if let Some(oldest) = truncated.min().flatten() {
            self.truncations.retain(|&ts| ts >= oldest);
        }
    }
}

/// What a shard is doing.
#[derive(Clone, Debug)]
pub(crate) enum Phase {
    /// The first view is being loaded.
    Loading,
    /// At least one view is served.
    Serving,
    /// The newest version can't be served, for this reason.
    Failed(Failure),
}

/// One shard that is served.
pub(crate) struct ServedShard {
    pub(crate) id: ShardId,
    pub(crate) channel: ChannelId,
    state: Mutex<State>,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) applied: AppliedLog,
    pub(crate) warm_up: Mutex<WarmUp>,
    /// When the shard was last read, in milliseconds of the monotonic clock.
    last_read: AtomicU64,
    /// The collection's recent searches. Only its first shard counts them.
    pub(crate) searches: Mutex<RecentCount>,
    /// The queries of all searches of the collection with a recall target. Only its first shard counts them.
    pub(crate) searched_queries: AtomicU64,
    /// Notified when the shard's manifest or its collection's definition changes.
    pub(crate) changed: Notify,
    /// When to look for assigned segments that are not open. Not needed while nothing changes.
    check_at: Mutex<Option<Duration>>,
    unsettled: Unsettled,
    /// Notified when the log no longer has records that the shard needs, so that it must be
    /// reloaded.
    pub(crate) reload: Notify,
    /// Cancelled when the collection is released.
    pub(crate) released: tokio_util::sync::CancellationToken,
}

impl ServedShard {
    /// A shard that is being loaded. It adds itself to `unsettled` when it needs maintenance.
    pub(crate) fn new(
        id: ShardId,
        channel: ChannelId,
        budget: &Arc<MemoryBudget>,
        unsettled: &Unsettled,
    ) -> Self {
        unsettled.add(id);
        Self {
            id,
            channel,
            state: Mutex::new(State {
                generation: 0,
                views: VecDeque::new(),
                ahead: Vec::new(),
                live: Vec::new(),
                open: HashMap::new(),
                opening: Openings::default(),
                warm: None,
                recent: VecDeque::new(),
                applied: 0,
                truncations: BTreeSet::new(),
                recent_bytes: 0,
                deletes_after: None,
                memory: budget.charge(MemoryKind::Sealed, 0),
            }),
            phase: watch::Sender::new(Phase::Loading),
            applied: AppliedLog::default(),
            warm_up: Mutex::default(),
            last_read: AtomicU64::new(0),
            searches: Mutex::default(),
            searched_queries: AtomicU64::new(0),
            changed: Notify::new(),
            check_at: Mutex::new(Some(Duration::ZERO)),
            unsettled: unsettled.clone(),
            reload: Notify::new(),
            released: tokio_util::sync::CancellationToken::new(),
        }
    }

    /// Applies the deletes of one record to all open segments, and keeps them for segments that are
    /// opened later.
    pub(crate) fn apply(&self, lsn: Lsn, ts: Timestamp, changes: ShardChanges) {
        let mut state = self.state.lock();
        state.applied += 1;
        let deletes = RecordChanges::new(state.applied, lsn, ts, changes);
        for slot in state.open.values() {
            deletes.apply_to(&slot.open.segment);
        }
        state.recent_bytes += deletes.bytes();
        state.recent.push_back(Arc::new(deletes));
        state.account();
    }

    /// Forgets every view and closes every segment, so that everything is loaded from the object
    /// store alone. Work that started before belongs to an earlier generation and is refused from
    /// now on, because it lacks deletes.
    pub(crate) fn reset(&self) {
        self.applied.lost();
        self.phase.send_replace(Phase::Loading);
        let mut state = self.state.lock();
        state.generation += 1;
        state.views.clear();
        state.ahead.clear();
        state.live.clear();
        state.open.clear();
        state.opening = Openings::default();
        state.recent.clear();
        state.recent_bytes = 0;
        state.deletes_after = None;
        // If manifests do not cover a truncation, it comes from the log again, unless the log has
        // lost it.
        state.truncations.clear();
        state.account();
    }

    /// Records that every delete after `from` has reached this shard, up to the position that the
    /// log reports from now on.
    pub(crate) fn caught_up(&self, from: Lsn, position: watch::Receiver<Lsn>) {
        self.state.lock().deletes_after = Some(from);
        self.applied.follow(position);
    }

    /// Records that the deletes after `from` have reached this shard as well, in the generation in
    /// which they were requested. Returns whether that generation is still current.
    pub(crate) fn extend_deletes(&self, generation: u64, from: Lsn) -> bool {
        let mut state = self.state.lock();
        let after = state
            .deletes_after
            .filter(|_| state.generation == generation);
        if let Some(after) = after {
            state.deletes_after = Some(after.min(from));
        }
        after.is_some()
    }

    /// The last record whose deletes this shard lacks for the segments of a view, if any. A shard
    /// initially gets only the deletes that its first views need.
    pub(crate) fn lacks_deletes_of(&self, view: &View) -> Option<Lsn> {
        let after = self.state.lock().deletes_after?;
        (!view.entries().is_empty() && view.covers() < after).then_some(after)
    }

    /// Counts the calls of [`Self::reset`].
    pub(crate) fn generation(&self) -> u64 {
        self.state.lock().generation
    }

    /// Applies a truncation.
    pub(crate) fn truncate(&self, ts: Timestamp) {
        self.state.lock().truncations.insert(ts);
    }

    /// The timestamp up to which rows are invisible to a read at `at`, because of a truncation.
    pub(crate) fn truncated_upto(&self, at: Timestamp) -> Option<Timestamp> {
        let state = self.state.lock();
        state.truncations.range(..=at).next_back().copied()
    }

    /// Creates a view whose segments may be opened from now on. The deletes that it does not cover
    /// are kept while it exists.
    pub(crate) fn new_view(
        &self,
        manifest: Option<Arc<Manifest>>,
        schema_version: i32,
    ) -> Arc<View> {
        let view = self.state.lock().new_view(manifest, schema_version);
        self.unsettled.add(self.id);
        view
    }

    /// Serves a view as the newest.
    pub(crate) fn publish(&self, view: Arc<View>, now: Duration) {
        let mut state = self.state.lock();
        if let Some((_, replaced)) = state.views.back_mut() {
            replaced.get_or_insert(now);
        }
        state
            .ahead
            .retain(|(ahead, _)| ahead.version > view.version);
        state.views.push_back((view, None));
        state.account();
        drop(state);
        self.unsettled.add(self.id);
        self.phase.send_replace(Phase::Serving);
    }

    /// Serves versions before the newest, given newest first, as if they had been replaced now:
    /// reads may still use them.
    pub(crate) fn publish_older(&self, older: Vec<Arc<View>>, now: Duration) {
        let mut state = self.state.lock();
        for view in older {
            state.views.push_front((view, Some(now)));
        }
        drop(state);
        self.unsettled.add(self.id);
    }

    /// Creates and serves a version that is newer than the newest here, for a read at `now` that
    /// started in this generation.
    ///
    /// # Errors
    /// `Conflict`: the generation has ended, and the deletes that the read waited for may not be
    /// here any more.
    pub(crate) fn serve_ahead(
        &self,
        generation: u64,
        manifest: Arc<Manifest>,
        schema_version: i32,
        now: Duration,
    ) -> Result<Arc<View>, Failure> {
        let mut state = self.state.lock();
        if state.generation != generation {
            return Err(self.not_served(manifest.version));
        }
        let mut ahead = state.ahead.iter().map(|(view, _)| view);
        if let Some(view) = ahead.find(|view| view.version == manifest.version) {
            return Ok(Arc::clone(view));
        }
        let view = state.new_view(Some(manifest), schema_version);
        state.ahead.push((Arc::clone(&view), now));
        drop(state);
        self.unsettled.add(self.id);
        Ok(view)
    }

    /// Schedules a check for assigned segments that are not open, unless an earlier check is
    /// scheduled.
    pub(crate) fn check_at(&self, at: Duration) {
        let mut check_at = self.check_at.lock();
        *check_at = Some(check_at.map_or(at, |planned| planned.min(at)));
        drop(check_at);
        self.unsettled.add(self.id);
    }

    /// Whether the scheduled check for assigned segments is due. Returns true once per scheduled
    /// check.
    pub(crate) fn take_check(&self, now: Duration) -> bool {
        self.check_at.lock().take_if(|at| *at <= now).is_some()
    }

    /// Whether maintenance has nothing to do here until something changes: only the newest version
    /// is served, and no other is read or being opened.
    pub(crate) fn is_settled(&self) -> bool {
        let is_checked = self.check_at.lock().is_none();
        let state = self.state.lock();
        let is_single = state.views.len() <= 1 && state.live.len() == state.views.len();
        is_checked && is_single && state.ahead.is_empty()
    }

    /// Stops serving versions that were replaced, and last read, at least `linger` ago. Closes the
    /// segments that no version lists any more.
    pub(crate) fn drop_expired(&self, now: Duration, linger: Duration) {
        let mut state = self.state.lock();
        let is_young = |at: Duration| now.saturating_sub(at) < linger;
        state
            .views
            .retain(|(_, replaced)| replaced.is_none_or(is_young));
        state.ahead.retain(|(_, asked)| is_young(*asked));
        let before = state.live.len();
        state.live.retain(|view| view.strong_count() > 0);
        if state.live.len() == before {
            return;
        }
        let views: Vec<Arc<View>> = state.live.iter().filter_map(Weak::upgrade).collect();
        state.close_unnamed(&views);
        // Until the shard has caught up with the log, older versions may still be added.
        if self.applied.has_caught_up() {
            state.forget_covered(&views);
        }
        state.account();
    }

    /// Closes segments that are assigned to other nodes: those not read for `linger`, and, while
    /// the rest takes more than `bytes_max`, the least recently read. A segment that was read a
    /// moment ago is never closed.
    pub(crate) fn close_spares(
        &self,
        assignment: impl Fn(SegmentId) -> bool,
        now: Duration,
        linger: Duration,
        bytes_max: u64,
    ) {
        /// Consecutive reads must not keep reopening the same segments.
        const JUST_NOW: Duration = Duration::from_secs(5);
        let mut state = self.state.lock();
        let open = state.open.iter();
        let mut spares: Vec<(Duration, SegmentId, u64)> = open
            .filter(|(id, _)| !assignment(**id))
            .map(|(id, slot)| (now.saturating_sub(slot.used), *id, slot.open.entry.bytes))
            .collect();
        spares.sort_unstable();
        let mut bytes = 0;
        for (unused, id, size) in spares {
            bytes += size;
            if unused >= linger || (bytes > bytes_max && unused > JUST_NOW) {
                state.open.remove(&id);
            }
        }
        state.account();
    }

    /// The newest view.
    pub(crate) fn newest(&self) -> Option<Arc<View>> {
        self.state.lock().views.back().map(|(v, _)| Arc::clone(v))
    }

    /// The view of a version, if it is served. This extends the time for which it is served,
    /// because other nodes that are behind may need it for a long time.
    pub(crate) fn view(&self, version: ManifestVersion, now: Duration) -> Option<Arc<View>> {
        let state = &mut *self.state.lock();
        let views = state.views.iter_mut().rev();
        let views = views.map(|(view, replaced)| (view, replaced.as_mut()));
        let ahead = state.ahead.iter_mut();
        let mut views = views.chain(ahead.map(|(view, asked)| (view, Some(asked))));
        let (view, used) = views.find(|(view, _)| view.version == version)?;
        if let Some(used) = used {
            *used = now;
        }
        Some(Arc::clone(view))
    }

    /// The open segments by id.
    pub(crate) fn open(&self) -> HashMap<SegmentId, Arc<OpenSegment>> {
        let state = self.state.lock();
        let open = state.open.iter();
        open.map(|(id, slot)| (*id, Arc::clone(&slot.open)))
            .collect()
    }

    /// Why the shard can't be loaded.
    pub(crate) fn failure(&self) -> Option<Failure> {
        match &*self.phase.borrow() {
            Phase::Failed(failure) => Some(failure.clone()),
            Phase::Loading | Phase::Serving => self.warm_up.lock().load_failure().cloned(),
        }
    }

    /// Records that the shard is in use.
    pub(crate) fn touch(&self, now: Duration) {
        let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        self.last_read.store(now, Ordering::Relaxed);
    }

    pub(crate) fn last_read(&self) -> Duration {
        Duration::from_millis(self.last_read.load(Ordering::Relaxed))
    }

    fn check_generation(&self, state: &State, view: &View) -> Result<(), Failure> {
        if state.generation == view.generation {
            return Ok(());
        }
        Err(self.not_served(view.version))
    }

    pub(crate) fn not_served(&self, version: ManifestVersion) -> Failure {
        Failure::new(
            Code::Conflict,
            format!(
                "shard {}: manifest version {version} is not served",
                self.id
            ),
        )
    }
}

#[cfg(test)]
mod tests;
