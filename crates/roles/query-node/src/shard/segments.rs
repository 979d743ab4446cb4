//! The open segments of a served shard.

use std::{collections::HashSet, sync::Arc, time::Duration};

use holdfast_segment::SealedSegment;
use holdfast_storage::SegmentEntry;
use holdfast_types::{Failure, SegmentId};
use metrics::counter;

use super::{ServedShard, Slot};
use crate::{
    opening::{OpeningKey, Requested},
    record_changes::RecordChanges,
    view::{Extent, OpenSegment, View},
};

impl ServedShard {
    /// Sets the segments that are loaded in advance, and how much of each.
    pub(crate) fn keep_open(&self, warm: Option<(HashSet<SegmentId>, Extent)>) {
        self.state.lock().warm = warm;
    }

    /// Returns the last read time, id and pinned bytes of open segments: the warmed-up ones if
    /// `warm`, and otherwise the on-demand ones.
    pub(crate) fn pins(&self, warm: bool) -> Vec<(Duration, SegmentId, u64)> {
        let state = self.state.lock();
        let is_warm = |open: &OpenSegment| {
            let warm = state.warm.as_ref();
            warm.is_some_and(|(ids, of)| ids.contains(&open.entry.id) && open.extent.covers(of))
        };
        let slots = state.open.values().filter(|s| is_warm(&s.open) == warm);
        slots
            .map(|slot| (slot.used, slot.open.entry.id, slot.open.pinned_bytes()))
            .collect()
    }

    /// Closes a segment. Reads that have it continue.
    pub(crate) fn close(&self, id: SegmentId) {
        let mut state = self.state.lock();
        let closed = state.open.remove(&id);
        state.account();
        // Unmapping takes a while.
        drop((state, closed));
    }

    /// The segment, if it is open as a whole, with other indexes or fields than the view has.
    pub(crate) fn outdated(&self, entry: &SegmentEntry, view: &View) -> Option<Arc<OpenSegment>> {
        let state = self.state.lock();
        let open = &state.open.get(&entry.id)?.open;
        let has_indexes = open.version >= view.version || open.has_indexes_of(entry);
        let is_current = has_indexes && open.schema_version >= view.schema_version;
        (open.extent == Extent::Whole && !is_current).then(|| Arc::clone(open))
    }

    /// The union of `extent` and what the segment has already loaded.
    pub(crate) fn extent_with(&self, id: SegmentId, extent: &Extent) -> Extent {
        let mut extent = extent.clone();
        if let Some(slot) = self.state.lock().open.get(&id) {
            extent.add_ranges(&slot.open.extent);
        }
        extent
    }

    /// Removes from `places` the open segments whose Bloom filters have none of these hashes of keys.
    pub(crate) fn retain_with_keys(&self, view: &View, places: &mut Vec<usize>, hashes: &[u64]) {
        // Each step has a loop of its own, so that its cache misses overlap.
        let ids: Vec<_> = places.iter().map(|at| view.entries()[*at].id).collect();
        let state = self.state.lock();
        let slots: Vec<_> = ids.iter().map(|id| state.open.get(id)).collect();
        let open: Vec<_> = slots.iter().map(|it| Some(&*(*it)?.open.segment)).collect();
        let mut may_have = SealedSegment::may_have_keys(&open, hashes).into_iter();
        // A lost page reads as zeros, and would hide keys.
        if !holdfast_storage::is_any_damaged() {
            places.retain(|_| may_have.next() == Some(true));
        }
    }

    /// Those of the wanted segments that are open to this extent, with every delete that was applied.
    ///
    /// # Errors
    /// `Conflict`: the view is from an earlier generation.
    pub(crate) fn lookup(
        &self,
        view: &View,
        wanted: &[&SegmentEntry],
        extent: &Extent,
        now: Duration,
    ) -> Result<Vec<Arc<OpenSegment>>, Failure> {
        self.touch(now);
        let mut state = self.state.lock();
        self.check_generation(&state, view)?;
        let mut segments = Vec::with_capacity(wanted.len());
        let mut has_lost_files = false;
        for &entry in wanted {
            if let Some(slot) = state.open.get(&entry.id)
                && let Some(file) = holdfast_scan::damaged_file(&slot.open.segment)
            {
                tracing::warn!(
                    shard = %self.id, segment = %entry.id, file,
                    "a file could not be read any more while it was in use; opening the segment \
                     again"
                );
                counter!("holdfast_query_node_files_lost_in_use_total").increment(1);
                state.open.remove(&entry.id);
                has_lost_files = true;
            }
            if let Some(slot) = state.open.get_mut(&entry.id)
                && slot.open.serves(entry, view, extent)
            {
                slot.used = now;
                segments.push(Arc::clone(slot.for_view(entry, view)));
            }
        }
        drop(state);
        if has_lost_files {
            self.check_at(now);
        }
        Ok(segments)
    }

    /// Schedules segments of a view to be opened.
    ///
    /// # Errors
    /// `Conflict`: the view is from an earlier generation.
    pub(crate) fn request_opening(
        &self,
        view: &View,
        keys: Vec<OpeningKey>,
    ) -> Result<Requested, Failure> {
        let mut state = self.state.lock();
        self.check_generation(&state, view)?;
        Ok(state.opening.request(keys))
    }

    /// The applied deletes that the manifest of a view does not cover, and the number of records
    /// applied so far.
    pub(crate) fn deletes_since(&self, view: &View) -> (u64, Vec<Arc<RecordChanges>>) {
        let state = self.state.lock();
        let recent = state.recent.iter().filter(|d| d.lsn > view.covers());
        (state.applied, recent.cloned().collect())
    }

    /// Adds segments of a view that were opened, and that have the deletes
    /// [since](Self::deletes_since) it up to record number `applied`.
    ///
    /// # Errors
    /// `Conflict`: the view is from an earlier generation.
    pub(crate) fn add_opened(
        &self,
        view: &View,
        opened: Vec<OpenSegment>,
        applied: u64,
        now: Duration,
    ) -> Result<Vec<Arc<OpenSegment>>, Failure> {
        let mut state = self.state.lock();
        self.check_generation(&state, view)?;
        let is_newest = |(newest, _): &(Arc<View>, _)| newest.version <= view.version;
        let mut needs_check = !state.views.back().is_none_or(is_newest);
        let mut added = Vec::with_capacity(opened.len());
        let missed: Vec<Arc<RecordChanges>> = state
            .recent
            .iter()
            .filter(|d| d.number > applied)
            .cloned()
            .collect();
        for open in opened {
            for deletes in &missed {
                deletes.apply_to(&open.segment);
            }
            let id = open.entry.id;
            let open = Arc::new(open);
            added.push(Arc::clone(&open));
            // The download may have finished while a read opened it by ranges.
            let is_whole = |slot: &Slot| slot.open.extent == Extent::Whole;
            if open.extent != Extent::Whole {
                if state.open.get(&id).is_some_and(is_whole) {
                    continue;
                }
                needs_check |= state
                    .warm
                    .as_ref()
                    .is_some_and(|(ids, _)| ids.contains(&id));
            }
            state.open.insert(
                id,
                Slot {
                    open,
                    used: now,
                    earlier: Vec::new(),
                },
            );
        }
        state.account();
        drop(state);
        if needs_check {
            self.check_at(now);
        }
        Ok(added)
    }

    /// Replaces a segment by the same one with other indexes. If the old one was closed meanwhile,
    /// the new one lacks deletes and is dropped.
    pub(crate) fn replace(&self, before: &Arc<OpenSegment>, open: OpenSegment) {
        let mut state = self.state.lock();
        if let Some(slot) = state.open.get_mut(&open.entry.id)
            && Arc::ptr_eq(&slot.open, before)
        {
            slot.earlier
                .push(std::mem::replace(&mut slot.open, Arc::new(open)));
        }
    }

    /// Marks segments as no longer being opened.
    pub(crate) fn end_opening(&self, generation: u64, keys: &[OpeningKey]) {
        let mut state = self.state.lock();
        if state.generation == generation {
            state.opening.end(keys);
        }
    }
}
