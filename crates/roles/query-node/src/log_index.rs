//! Where the records of each shard are in a channel's log, as far as this node has read it.
//!
//! A shard that is opened needs the records after its manifest. Usually there are none, and nothing
//! is read. The index may name more records than a shard has, but never fewer.

use std::collections::HashMap;

use holdfast_history::Change;
use holdfast_types::{CollectionId, Lsn, ShardId};
use holdfast_wal::record::Record;

/// Maximum number of indexed shards, which take 12 MiB. At the limit, the half with the oldest
/// records is evicted.
const SHARDS_MAX: usize = 200_000;
/// The pseudo shard index for records that concern all shards of a collection.
const ALL_SHARDS: u32 = u32::MAX;

/// The positions of the records of one channel.
#[derive(Debug)]
pub(crate) struct LogIndex {
    /// Every record after this one is indexed, up to the follower's position.
    after: Lsn,
    shards: HashMap<ShardId, Positions>,
    /// The number of evictions so far.
    generation: u64,
}

/// Each record of a shard is at or before `earlier`, or from `first` to `last`.
#[derive(Clone, Copy, Debug)]
struct Positions {
    earlier: Lsn,
    first: Lsn,
    last: Lsn,
    /// Whether a flush began after `last`. The next record then becomes `first`.
    is_cut: bool,
}

impl Positions {
    fn add(&mut self, lsn: Lsn) {
        if lsn > self.last {
            if std::mem::take(&mut self.is_cut) {
                self.earlier = self.last;
                self.first = lsn;
            }
            self.last = lsn;
        } else if lsn < self.first {
            self.earlier = self.earlier.max(lsn);
        }
    }

    /// The first and the last position that may have a record at or after `next`.
    fn range(&self, next: Lsn) -> Option<(Lsn, Lsn)> {
        let first = if next > self.earlier {
            next.max(self.first)
        } else {
            next
        };
        (first <= self.last).then_some((first, self.last))
    }
}

impl LogIndex {
    /// An index that gets every record after `position`.
    pub(crate) fn after(position: Lsn) -> Self {
        Self {
            after: position,
            shards: HashMap::new(),
            generation: 0,
        }
    }

    /// Adds records. They may come in any order, and more than once.
    pub(crate) fn add(&mut self, records: &[(Lsn, Record)]) {
        let id = |collection: CollectionId, index: u32| ShardId { collection, index };
        for (lsn, record) in records {
            let change = Change::of(record);
            for part in &change.parts {
                if part.is_empty() {
                    self.cut(part.shard, *lsn);
                } else {
                    self.add_position(part.shard, *lsn);
                }
            }
            if change.truncates {
                self.add_position(id(change.collection, ALL_SHARDS), *lsn);
            }
        }
    }

    /// Adds a record that changes this shard.
    pub(crate) fn add_position(&mut self, shard: ShardId, lsn: Lsn) {
        if self.shards.len() >= SHARDS_MAX {
            self.forget_older_half();
        }
        let new = Positions {
            earlier: Lsn(0),
            first: lsn,
            last: lsn,
            is_cut: false,
        };
        self.shards.entry(shard).or_insert(new).add(lsn);
    }

    /// Notes the record with which a flush begins. It changes no row.
    fn cut(&mut self, shard: ShardId, lsn: Lsn) {
        if let Some(positions) = self.shards.get_mut(&shard) {
            positions.is_cut |= lsn > positions.last;
        }
    }

    fn forget_older_half(&mut self) {
        let mut lasts: Vec<Lsn> = self.shards.values().map(|known| known.last).collect();
        let middle = lasts.len() / 2;
        let median = *lasts.select_nth_unstable(middle).1;
        self.shards.retain(|_, known| known.last > median);
        self.skip_to(median);
        self.generation += 1;
    }

    /// Notes that records up to `position` were not added.
    pub(crate) fn skip_to(&mut self, position: Lsn) {
        self.after = self.after.max(position);
    }

    /// See [`Self::extend`].
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Notes that all records from `first` to `last` were added since `generation` was read.
    pub(crate) fn extend(&mut self, generation: u64, first: Lsn, last: Lsn) {
        if generation == self.generation && last >= self.after {
            self.after = self.after.min(Lsn(first.0.saturating_sub(1)));
        }
    }

    /// The part of the log from `next` to `upto` that may have records of a shard, as its first and
    /// last position. `upto` must not be beyond the follower's position.
    pub(crate) fn range(&self, shard: ShardId, next: Lsn, upto: Lsn) -> Option<(Lsn, Lsn)> {
        let all = ShardId {
            index: ALL_SHARDS,
            ..shard
        };
        let known = [shard, all].map(|id| self.shards.get(&id).and_then(|it| it.range(next)));
        let unknown = (next <= self.after).then_some((next, self.after));
        let ranges = known.into_iter().chain([unknown]).flatten();
        let (first, last) = ranges.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))?;
        (first <= upto).then_some((first, last.min(upto)))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::Timestamp;

    use super::*;

    fn shard(collection: i64) -> ShardId {
        ShardId {
            collection: CollectionId(collection),
            index: 0,
        }
    }

    fn range(index: &LogIndex, collection: i64, next: u64) -> Option<(u64, u64)> {
        let range = index.range(shard(collection), Lsn(next), Lsn(1_000));
        range.map(|(first, last)| (first.0, last.0))
    }

    #[test]
    fn only_the_records_after_the_last_flush_are_read() {
        let mut index = LogIndex::after(Lsn(10));
        index.add_position(shard(1), Lsn(20));
        index.cut(shard(1), Lsn(21));
        assert_eq!(range(&index, 1, 22), None);
        index.add_position(shard(1), Lsn(700));
        index.add_position(shard(1), Lsn(705));
        assert_eq!(range(&index, 1, 22), Some((700, 705)));
        // That flush failed.
        assert_eq!(range(&index, 1, 15), Some((15, 705)));
        assert_eq!(range(&index, 2, 11), None);
        assert_eq!(range(&index, 2, 4), Some((4, 10)));
        let truncation = Record::Truncate {
            request: None,
            ts: Timestamp(1),
            collection: CollectionId(2),
        };
        index.add(&[(Lsn(800), truncation)]);
        assert_eq!(range(&index, 2, 11), Some((800, 800)));
        assert_eq!(index.range(shard(2), Lsn(11), Lsn(799)), None);
    }

    #[test]
    fn no_record_is_left_out_in_whatever_order_they_come() {
        // Every sequence of five records and flushes at four positions.
        for sequence in 0..8_u64.pow(5) {
            let mut index = LogIndex::after(Lsn(0));
            let mut added = Vec::new();
            for step in (0..5).map(|at| (sequence >> (3 * at)) & 7) {
                let lsn = step % 4 + 1;
                if step < 4 {
                    index.add_position(shard(1), Lsn(lsn));
                    added.push(lsn);
                } else {
                    index.cut(shard(1), Lsn(lsn));
                }
            }
            for next in 1..=4 {
                let (first, last) = range(&index, 1, next).unwrap_or_default();
                let mut needed = added.iter().filter(|lsn| **lsn >= next);
                assert!(
                    needed.all(|lsn| (first..=last).contains(lsn)),
                    "{sequence:o}"
                );
            }
        }
    }

    #[test]
    fn what_was_skipped_or_forgotten_is_read_again() {
        let mut index = LogIndex::after(Lsn(10));
        index.extend(0, Lsn(2), Lsn(9));
        assert_eq!(range(&index, 9, 2), Some((2, 10)));
        index.extend(0, Lsn(2), Lsn(10));
        assert_eq!(range(&index, 9, 2), None);
        for (collection, lsn) in [(1, 11), (2, 12), (3, 13)] {
            index.add_position(shard(collection), Lsn(lsn));
        }
        index.forget_older_half();
        assert_eq!(index.shards.len(), 1);
        // A read that began before may have added what is forgotten.
        index.extend(0, Lsn(2), Lsn(13));
        assert_eq!(range(&index, 1, 11), Some((11, 12)));
        assert_eq!(range(&index, 3, 13), Some((13, 13)));
        index.skip_to(Lsn(20));
        assert_eq!(range(&index, 9, 14), Some((14, 20)));
    }
}
