//! The deleted rows, and which rows are visible at a timestamp.

use std::{
    collections::{BTreeSet, HashMap},
    ops::Range,
    sync::Arc,
};

use arrow_array::UInt64Array;
use holdfast_index::BitSet;
use holdfast_types::{
    Namespace, Pk, PkList, Timestamp, TtlCutoff, namespace::name_of_key, schema::TIMESTAMP_FIELD,
};

use super::Core;
use crate::{
    SegmentError, SegmentStats,
    fields::downcast,
    file::{
        keys::{Keys, ONLY_SLICES},
        namespaces::Namespaces,
    },
};

/// With this many versions or more, a delete of a key resumes where the last one stopped.
const MANY_VERSIONS: usize = 8;

/// The deleted rows, with the timestamp of the earliest delete of each.
#[derive(Debug)]
pub(super) struct Deletes {
    by_row: HashMap<u32, Timestamp>,
    by_time: BTreeSet<(Timestamp, u32)>,
    /// The rows that are not deleted. Copied before a change while a reader uses it.
    live: Arc<BitSet>,
    /// For keys with many versions, by their first row: the timestamp of the last delete, and the
    /// row where it stopped. Without this, a key that is written n times would cost n² steps.
    progress: HashMap<usize, (Timestamp, usize)>,
    /// Deferred deletes. Each applies only if its row is older, and the row's timestamp has not
    /// been read yet.
    undecided: BTreeSet<(u32, Timestamp)>,
    /// The deletes of a segment whose keys were not read. Each slice finds the rows of its own.
    by_key: BTreeSet<(Pk, Timestamp)>,
    /// Memory of `by_key`, in bytes.
    by_key_bytes: usize,
}

/// A set of rows.
#[derive(Clone, Debug)]
pub(super) enum RowSet {
    All,
    Some(Arc<BitSet>),
}

impl RowSet {
    pub(super) fn count(&self, rows: usize) -> usize {
        match self {
            Self::All => rows,
            Self::Some(bits) => bits.count(),
        }
    }

    /// Returns the bit set, or `None` if the set has all rows.
    pub(super) fn some(&self) -> Option<&Arc<BitSet>> {
        match self {
            Self::All => None,
            Self::Some(bits) => Some(bits),
        }
    }

    pub(super) fn into_bits(self, rows: usize) -> BitSet {
        match self {
            Self::All => BitSet::full(rows),
            Self::Some(bits) => Arc::unwrap_or_clone(bits),
        }
    }
}

impl Deletes {
    pub(super) fn new(rows: usize, deletes: Vec<(u32, Timestamp)>) -> Self {
        let mut live = BitSet::full(rows);
        for (row, _) in &deletes {
            live.clear(*row as usize);
        }
        Self {
            by_time: deletes.iter().map(|(row, ts)| (*ts, *row)).collect(),
            by_row: deletes.into_iter().collect(),
            live: Arc::new(live),
            progress: HashMap::new(),
            undecided: BTreeSet::new(),
            by_key: BTreeSet::new(),
            by_key_bytes: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_row.len()
    }

    /// Memory of the maps and the bit set, in bytes. A conservative estimate.
    pub(super) fn bytes(&self) -> usize {
        (self.by_row.capacity() + self.progress.capacity()) * 26
            + (self.by_time.len() + self.undecided.len()) * 32
            + self.live.len() / 8
            + self.by_key_bytes
    }

    pub(super) fn deleted(&self, row: u32) -> Option<Timestamp> {
        self.by_row.get(&row).copied()
    }

    pub(super) fn by_row(&self) -> Vec<(u32, Timestamp)> {
        let mut deletes: Vec<_> = self.by_row.iter().map(|(row, ts)| (*row, *ts)).collect();
        deletes.sort_unstable();
        deletes
    }

    /// Deletes those `rows` of one key that were `inserted` before `ts`. Returns how many were not
    /// deleted yet.
    pub(super) fn delete_key(
        &mut self,
        rows: Range<usize>,
        ts: Timestamp,
        inserted: impl Fn(usize) -> Timestamp,
    ) -> usize {
        let mut row = match self.progress.get(&rows.start) {
            Some(&(last, stopped)) if last <= ts => stopped,
            _ => rows.start,
        };
        let mut deleted = 0;
        while row < rows.end && inserted(row) < ts {
            deleted += usize::from(self.delete(row as u32, ts));
            row += 1;
        }
        if rows.len() >= MANY_VERSIONS {
            self.progress.insert(rows.start, (ts, row));
        }
        deleted
    }

    /// Like [`Self::delete_key`], using only the segment's timestamp range. That nearly always
    /// suffices, because most deletes come after the flush. A delete within the range is deferred.
    pub(super) fn delete_by_range(
        &mut self,
        rows: Range<usize>,
        ts: Timestamp,
        stats: &SegmentStats,
    ) -> usize {
        if ts > stats.max_ts {
            return self.delete_key(rows, ts, |_| stats.max_ts);
        }
        if ts > stats.min_ts {
            self.undecided.extend(rows.map(|row| (row as u32, ts)));
        }
        0
    }

    /// Keeps the deletes of those stored keys whose namespaces have rows in the segment.
    pub(super) fn delete_later(&mut self, keys: &PkList, ts: Timestamp, namespaces: &Namespaces) {
        let PkList::Str(keys) = keys else { return };
        for key in keys {
            let has_rows = name_of_key(key).is_some_and(|name| !namespaces.rows(name).is_empty());
            if has_rows && self.by_key.insert((Pk::Str(key.clone()), ts)) {
                self.by_key_bytes += key.len() + 2 * size_of::<(Pk, Timestamp)>();
            }
        }
    }

    /// The deletes of a namespace's `rows`, numbered from the first of them. `keys` are the keys of those rows.
    pub(super) fn of_slice(
        &self,
        namespace: &Namespace,
        rows: Range<usize>,
        keys: &Keys,
        stats: &SegmentStats,
    ) -> Self {
        let first = rows.start as u32;
        let end = rows.end as u32;
        let dead = (first..end).filter(|row| !self.live.get(*row as usize));
        let dead = dead.filter_map(|row| Some((row - first, self.deleted(row)?)));
        let mut slice = Self::new(rows.len(), dead.collect());
        let undecided = self
            .undecided
            .range((first, Timestamp::ZERO)..(end, Timestamp::ZERO));
        slice
            .undecided
            .extend(undecided.map(|(row, ts)| (row - first, *ts)));
        for (key, ts) in self
            .by_key
            .range((keys.get(0), Timestamp::ZERO)..)
            .take_while(|(key, _)| namespace.contains(key))
        {
            let versions = keys.rows(key);
            if !versions.is_empty() {
                slice.delete_by_range(versions, *ts, stats);
            }
        }
        slice
    }

    /// Marks a row as deleted at `ts`, unless it was deleted earlier. Returns whether it was not
    /// deleted before.
    fn delete(&mut self, row: u32, ts: Timestamp) -> bool {
        match self.by_row.get(&row) {
            Some(before) if *before <= ts => false,
            Some(before) => {
                self.by_time.remove(&(*before, row));
                self.by_time.insert((ts, row));
                self.by_row.insert(row, ts);
                false
            }
            None => {
                self.by_time.insert((ts, row));
                self.by_row.insert(row, ts);
                Arc::make_mut(&mut self.live).clear(row as usize);
                true
            }
        }
    }
}

impl Core {
    /// The rows that are visible at `at` and have not expired.
    pub(super) fn visible(
        &self,
        at: Timestamp,
        ttl_before: Option<TtlCutoff>,
    ) -> Result<RowSet, SegmentError> {
        if self.keys.only_namespaces().is_some() {
            return Err(SegmentError::Internal(ONLY_SLICES.to_owned()));
        }
        let cutoff = ttl_before.unwrap_or_default();
        let visible = self.visible_by_stored_values(at, cutoff)?;
        if !self.updates.concern_expiry(cutoff) {
            return Ok(visible);
        }
        let undeleted = self.visible_after(at, None)?.into_bits(self.keys.len());
        let mut visible = visible.into_bits(self.keys.len());
        let stored = |field, rows: &[u32]| self.gather_stored(field, rows);
        self.updates
            .correct_expiry((cutoff, at), &undeleted, &mut visible, &stored)?;
        Ok(RowSet::Some(visible.into()))
    }

    /// Like [`Self::visible`], if no row had updates.
    fn visible_by_stored_values(
        &self,
        at: Timestamp,
        TtlCutoff { written, field }: TtlCutoff,
    ) -> Result<RowSet, SegmentError> {
        let visible = self.visible_after(at, written)?;
        let Some((field, now)) = field else {
            return Ok(visible);
        };
        Ok(match (visible, self.unexpired(field, now)?) {
            (rows, RowSet::All) | (RowSet::All, rows) => rows,
            (RowSet::Some(mut visible), RowSet::Some(unexpired)) => {
                Arc::make_mut(&mut visible).and(&unexpired);
                RowSet::Some(visible)
            }
        })
    }

    /// The rows that are visible at `at` and were written after `ttl_before`.
    fn visible_after(
        &self,
        at: Timestamp,
        ttl_before: Option<Timestamp>,
    ) -> Result<RowSet, SegmentError> {
        let mut deletes = self.deletes.read();
        if !deletes.undecided.is_empty() {
            drop(deletes);
            self.decide_deletes()?;
            deletes = self.deletes.read();
        }
        let all_inserted = at >= self.stats.max_ts;
        let none_expired = ttl_before.is_none_or(|expired| expired < self.stats.min_ts);
        if all_inserted && none_expired {
            if deletes.by_row.is_empty() {
                return Ok(RowSet::All);
            }
            let mut later = deletes.by_time.range((at.next(), 0)..).peekable();
            // `next` saturates, so the range is wrong for the latest timestamp. No delete can be
            // after that.
            if at == Timestamp::MAX || later.peek().is_none() {
                return Ok(RowSet::Some(deletes.live.clone()));
            }
            let mut bits = BitSet::clone(&deletes.live);
            for (_, row) in later {
                bits.set(*row as usize);
            }
            return Ok(RowSet::Some(Arc::new(bits)));
        }
        let mut bits = BitSet::new(self.keys.len());
        let schema = self.read_schema.get();
        let columns = self.scalars.columns(&schema, TIMESTAMP_FIELD)?;
        for (chunk, column) in columns.iter().enumerate() {
            let timestamps = downcast::<UInt64Array>(&**column)?.values();
            for (row, inserted) in self.scalars.rows_of(chunk).zip(timestamps.iter()) {
                let inserted = Timestamp(*inserted);
                if inserted <= at && ttl_before.is_none_or(|expired| inserted > expired) {
                    bits.set(row);
                }
            }
        }
        for (_, row) in deletes.by_time.range(..=(at, u32::MAX)) {
            bits.clear(*row as usize);
        }
        Ok(RowSet::Some(Arc::new(bits)))
    }

    /// Applies the deletes that have waited for the timestamps of their rows.
    fn decide_deletes(&self) -> Result<(), SegmentError> {
        let undecided = self.deletes.read().undecided.clone();
        let rows: Vec<u32> = undecided.iter().map(|(row, _)| *row).collect();
        let inserted = self.scalars.timestamps(&rows)?;
        let mut deletes = self.deletes.write();
        for ((row, ts), inserted) in undecided.into_iter().zip(inserted) {
            if inserted < ts {
                deletes.delete(row, ts);
            }
            deletes.undecided.remove(&(row, ts));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn deletes_of_a_key_with_many_versions_take_linear_time_and_the_earliest_counts() {
        let mut deletes = Deletes::new(100, Vec::new());
        let steps = Cell::new(0);
        let inserted = |row: usize| {
            steps.update(|steps| steps + 1);
            Timestamp(row as u64 * 10)
        };
        for (after, newly_deleted) in [(7, 1), (3, 0), (5, 0)] {
            for row in 0..100 {
                let ts = Timestamp(row * 10 + after);
                assert_eq!(deletes.delete_key(0..100, ts, inserted), newly_deleted);
            }
        }
        assert!(steps.get() <= 600, "{}", steps.get());
        let earliest = (0..100_u32).map(|row| (row, Timestamp(u64::from(row) * 10 + 3)));
        assert_eq!(deletes.by_row(), earliest.collect::<Vec<_>>());
    }
}
