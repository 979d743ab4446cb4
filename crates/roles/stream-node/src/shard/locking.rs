//! A shard whose key is not available. It has no rows in memory, refuses reads, and only notes the
//! positions of its records. They stay in the log until a manifest covers or parks them.

use holdfast_storage::Manifest;
use holdfast_types::{Code, Failure, Lsn, Timestamp};

use super::{Shard, State, UpdateQueue};
use crate::channel_state::ChangedShards;

impl State {
    fn lock(&mut self, why: Failure) {
        self.locked = Some(why);
        self.growing.clear();
        let truncations = self.frozen.drain(..).filter_map(|it| it.truncated_at);
        let truncated = truncations.map(|(ts, _)| ts).max();
        self.forgotten_truncation = self.forgotten_truncation.max(truncated);
        self.deletes.clear();
        self.updates = UpdateQueue::default();
        self.oldest = self.oldest.max(self.newest);
    }

    pub(super) fn check_unlocked(&self) -> Result<(), Failure> {
        self.locked.clone().map_or(Ok(()), Err)
    }

    pub(super) fn first_in_log(&self) -> Option<Lsn> {
        let first = self.first_unflushed?.max(self.parked.next());
        (self.last_lsn > self.parked).then_some(first)
    }
}

impl Shard {
    /// A shard with the flushed rows of a manifest, and none of its parked records.
    pub(crate) fn flushed_in(manifest: &Manifest, changed: &ChangedShards) -> Self {
        let lsn = manifest.covers_lsn;
        let ts = manifest.covers_ts;
        Self::new(manifest.shard, manifest.version, lsn, ts, changed)
    }

    /// Drops all rows and keys from memory. Calls are refused with `why`.
    pub(crate) fn lock(&self, why: Failure) {
        let mut state = self.change();
        if state.locked.is_none() {
            tracing::warn!(
                shard = %self.id, reason = %why,
                "the shard is locked; its records are kept, and applied when its key is available"
            );
        }
        state.lock(why);
    }

    /// Refuses a shard that is locked.
    pub(crate) fn check_unlocked(&self) -> Result<(), Failure> {
        self.state.read().check_unlocked()
    }

    pub(crate) fn is_locked(&self) -> bool {
        self.state.read().locked.is_some()
    }

    /// Notes a record that can't be decrypted.
    pub(crate) fn skip(&self, lsn: Lsn, ts: Timestamp, why: &Failure) {
        if lsn <= self.covers() {
            return;
        }
        self.lock(why.clone());
        let mut state = self.change();
        if lsn > state.covers {
            // Lock again, because the shard may have been unlocked in between.
            state.lock(why.clone());
            state.advance(lsn, ts);
        }
    }

    /// Notes the parked records of a manifest. If memory lacks some, the shard is locked until they
    /// are replayed.
    pub(crate) fn learn_parked(&self, manifest: &Manifest) {
        let Some(last) = manifest.parked.last().map(|entry| entry.last_lsn) else {
            return;
        };
        let state = &mut *self.change();
        state.parked = state.parked.max(last);
        if last > state.last_lsn {
            let why = format!(
                "shard {} was locked, and is being replayed: try again",
                self.id
            );
            state.lock(Failure::new(Code::Unavailable, why));
            state.first_unflushed.get_or_insert(state.covers.next());
            state.last_lsn = last;
        }
    }

    /// The first record that is neither flushed nor parked, for which the log must be kept.
    pub(crate) fn first_in_log(&self) -> Option<Lsn> {
        self.state.read().first_in_log()
    }

    /// The position up to which the shard's records are flushed or parked.
    pub(crate) fn stored_upto(&self) -> Lsn {
        let state = self.state.read();
        state.covers.max(state.parked)
    }

    /// Whether parked records were replayed, so that a flush can replace them.
    pub(crate) fn can_flush_parked(&self) -> bool {
        let state = self.state.read();
        state.parked > state.covers && state.locked.is_none()
    }

    /// Unlocks the shard by taking the rows of `replayed`, a copy with the records up to `last`
    /// applied. Returns false if a record or a flush came in between.
    pub(crate) fn unlock(&self, replayed: &Self, last: Lsn) -> bool {
        let state = &mut *self.change();
        let replayed = &mut *replayed.state.write();
        if (state.covers, state.last_lsn) != (replayed.covers, last) {
            return false;
        }
        state.growing = std::mem::take(&mut replayed.growing);
        state.frozen = std::mem::take(&mut replayed.frozen);
        state.deletes = std::mem::take(&mut replayed.deletes);
        state.updates = std::mem::take(&mut replayed.updates);
        state.ended = replayed.ended;
        state.truncated = replayed.truncated;
        state.last_ts = state.last_ts.max(replayed.last_ts);
        state.locked = None;
        true
    }
}
