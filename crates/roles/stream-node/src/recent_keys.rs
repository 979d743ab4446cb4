//! When a key was last written: the conflict check of a read-modify-write.
//!
//! A partial upsert reads a row, changes it and writes it back. It must fail if the key was written
//! in between. Only the recent past matters, so two generations of key hashes are kept. If the read
//! is older, the key counts as changed, and the writer reads again.
//!
//! Nothing is tracked while no write needs the check. The first write that needs it finds its keys
//! counted as changed. Tracking continues until two generations pass without a check.

use std::{collections::HashMap, sync::Arc};

use holdfast_runtime::{MemoryBudget, MemoryKind, Reservation};
use holdfast_types::{CollectionId, Namespace, Pk, Timestamp};

/// Keys per generation, which takes about 1 MiB.
const GENERATION: usize = 1 << 15;
/// Bytes per entry of the map's capacity: hash, timestamp, a control byte, and the share that a map
/// keeps free.
const ENTRY_BYTES: usize = 20;

/// The key that stands for all rows of a collection: a truncate changes them without naming any.
pub(crate) fn all_rows_of(collection: CollectionId) -> Pk {
    Pk::Int(i64::MIN ^ collection.0)
}

/// The key that stands for all rows of a namespace: its drop also concerns keys that had no row.
pub(crate) fn all_rows_in(namespace: &Namespace) -> Pk {
    namespace.end()
}

/// Timestamps of the last writes of recently written keys. A hash collision only causes a needless
/// retry.
#[derive(Debug)]
pub(crate) struct RecentKeys {
    notes: Option<Notes>,
    memory: Reservation,
}

#[derive(Debug)]
struct Notes {
    young: HashMap<u64, Timestamp>,
    old: HashMap<u64, Timestamp>,
    /// Every write after this timestamp is in `young` or `old`.
    complete_after: Timestamp,
    /// The highest timestamp in `young`.
    young_max: Timestamp,
    /// The highest timestamp in `old`.
    old_max: Timestamp,
    /// Whether a check was made since `young` was begun.
    was_checked: bool,
}

impl RecentKeys {
    /// Creates a tracker that is not tracking writes yet.
    pub(crate) fn idle(budget: &Arc<MemoryBudget>) -> Self {
        Self {
            notes: None,
            memory: budget.charge(MemoryKind::Wal, 0),
        }
    }

    /// Whether writes must be recorded.
    pub(crate) fn is_tracking(&self) -> bool {
        self.notes.is_some()
    }

    /// Tracks writes from now on. Nothing is known of those with timestamps up to `now`.
    pub(crate) fn track_after(&mut self, now: Timestamp) {
        let notes = self.notes.get_or_insert_with(|| Notes {
            young: HashMap::new(),
            old: HashMap::new(),
            complete_after: now,
            young_max: Timestamp::ZERO,
            old_max: Timestamp::ZERO,
            was_checked: true,
        });
        notes.was_checked = true;
    }

    /// Records a write, while tracking.
    pub(crate) fn record(&mut self, key: &Pk, ts: Timestamp) {
        let Some(notes) = &mut self.notes else {
            return;
        };
        if notes.young.len() >= GENERATION {
            if !notes.was_checked && !notes.old.is_empty() {
                self.notes = None;
                return;
            }
            notes.complete_after = notes.old_max.max(notes.complete_after);
            notes.old = std::mem::take(&mut notes.young);
            notes.old_max = notes.young_max;
            notes.was_checked = false;
        }
        notes.young.insert(key.stable_hash(), ts);
        notes.young_max = notes.young_max.max(ts);
    }

    /// Updates the reserved memory to what is held.
    pub(crate) fn account(&mut self) {
        let entries = self
            .notes
            .as_ref()
            .map_or(0, |notes| notes.young.capacity() + notes.old.capacity());
        let bytes = (entries * ENTRY_BYTES) as u64;
        if bytes != self.memory.bytes() {
            self.memory.resize(bytes);
        }
    }

    /// Whether the key was certainly not written after `since`. If `settled` is given, nothing with
    /// a later timestamp is stored, because such writes were refused.
    pub(crate) fn unchanged(&self, key: &Pk, since: Timestamp, settled: Option<Timestamp>) -> bool {
        let Some(notes) = &self.notes else {
            return false;
        };
        let settled = settled.unwrap_or(Timestamp::MAX);
        if since < notes.complete_after.min(settled) {
            return false;
        }
        let hash = key.stable_hash();
        let last = notes.young.get(&hash).or_else(|| notes.old.get(&hash));
        last.is_none_or(|&ts| ts <= since || ts > settled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracking(now: u64) -> RecentKeys {
        let mut keys = RecentKeys::idle(&MemoryBudget::new(1 << 30));
        keys.track_after(Timestamp(now));
        keys
    }

    fn unchanged(keys: &RecentKeys, key: i64, since: u64) -> bool {
        keys.unchanged(&Pk::Int(key), Timestamp(since), None)
    }

    #[test]
    fn a_key_is_unchanged_until_it_is_written() {
        let mut keys = tracking(5);
        assert!(unchanged(&keys, 1, 7));
        keys.record(&Pk::Int(1), Timestamp(8));
        assert!(!unchanged(&keys, 1, 7));
        assert!(unchanged(&keys, 1, 8));
        assert!(unchanged(&keys, 2, 7));
    }

    #[test]
    fn what_was_forgotten_counts_as_changed() {
        let mut keys = tracking(5);
        assert!(!unchanged(&keys, 1, 4));
        for i in 0..3 * GENERATION as u64 {
            keys.track_after(Timestamp(0));
            keys.record(&Pk::Int(i.cast_signed()), Timestamp(10 + i));
        }
        assert!(!unchanged(&keys, -1, 11));
        assert!(unchanged(&keys, -1, 10 + 3 * GENERATION as u64));
    }

    #[test]
    fn nothing_is_tracked_while_no_write_needs_the_check() {
        let budget = MemoryBudget::new(1 << 30);
        let mut keys = RecentKeys::idle(&budget);
        keys.record(&Pk::Int(1), Timestamp(6));
        assert!(!unchanged(&keys, 1, 7), "without tracking it can't know");
        keys.track_after(Timestamp(7));
        assert!(unchanged(&keys, 1, 7));
        for i in 0..2 * GENERATION as u64 {
            keys.record(&Pk::Int(i.cast_signed()), Timestamp(10 + i));
        }
        keys.account();
        let most = 2 * 2 * GENERATION * ENTRY_BYTES;
        let held = budget.used(MemoryKind::Wal);
        assert!(held > 0 && held <= most as u64, "{held}");
        for i in 0..2 * GENERATION as u64 {
            keys.record(&Pk::Int(i.cast_signed()), Timestamp(10 << 20 | i));
        }
        keys.account();
        assert!(!keys.is_tracking());
        assert_eq!(budget.used(MemoryKind::Wal), 0);
    }

    #[test]
    fn a_write_that_was_refused_changed_nothing() {
        let mut keys = tracking(9);
        keys.record(&Pk::Int(1), Timestamp(12));
        let settled = Some(Timestamp(8));
        assert!(!unchanged(&keys, 1, 8), "it may be under way");
        assert!(keys.unchanged(&Pk::Int(1), Timestamp(8), settled));
        assert!(!keys.unchanged(&Pk::Int(1), Timestamp(7), settled));
    }
}
