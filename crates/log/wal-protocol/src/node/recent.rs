//! The most recent durable entries, in memory, so that readers that follow a log closely are
//! answered without the disk.

use std::collections::{BTreeMap, VecDeque};

use holdfast_types::{ChannelId, LogSegment, Lsn};

use crate::entry::Entry;

type Key = (ChannelId, LogSegment);

/// Recent entries of all logs. The oldest are evicted first.
#[derive(Clone, Debug)]
pub(super) struct Recent {
    bytes_max: u64,
    bytes: u64,
    /// Entries without gaps, each with its number in the order of arrival. No queue is empty.
    segments: BTreeMap<Key, VecDeque<(u64, Entry)>>,
    /// The segments, by the arrival number of their oldest cached entry.
    oldest: BTreeMap<u64, Key>,
    arrived: u64,
}

impl Recent {
    /// Creates a cache of about `bytes_max` bytes.
    pub(super) fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            bytes: 0,
            segments: BTreeMap::new(),
            oldest: BTreeMap::new(),
            arrived: 0,
        }
    }

    /// Adds an entry that has become durable.
    pub(super) fn add(&mut self, key: Key, entry: Entry) {
        let follows = |(_, last): &(u64, Entry)| last.lsn.next() == entry.lsn;
        if !self
            .segments
            .get(&key)
            .and_then(VecDeque::back)
            .is_some_and(follows)
        {
            self.forget(key);
        }
        self.arrived += 1;
        self.bytes += entry.memory_bytes();
        let entries = self.segments.entry(key).or_default();
        if entries.is_empty() {
            self.oldest.insert(self.arrived, key);
        }
        entries.push_back((self.arrived, entry));
        while self.bytes > self.bytes_max
            && let Some((_, key)) = self.oldest.pop_first()
        {
            self.drop_first(key);
        }
    }

    /// Returns the entries from `from` to `through`, or a prefix of them if their payloads exceed
    /// `bytes_max`. `None` if entry `from` is not in memory.
    pub(super) fn read(
        &self,
        key: Key,
        from: Lsn,
        through: Lsn,
        bytes_max: usize,
    ) -> Option<Vec<Entry>> {
        let entries = self.segments.get(&key)?;
        let (_, first) = entries.front()?;
        let skip = usize::try_from(from.0.checked_sub(first.lsn.0)?).ok()?;
        let mut bytes = 0;
        let wanted = entries.iter().skip(skip).map(|(_, entry)| entry);
        let wanted = wanted.take_while(|entry| {
            let more = bytes < bytes_max.max(1);
            bytes += entry.payload.len();
            more && entry.lsn <= through
        });
        let wanted: Vec<Entry> = wanted.cloned().collect();
        (!wanted.is_empty()).then_some(wanted)
    }

    /// Records that the segment was sealed at `end`, so that later entries are never returned.
    pub(super) fn end(&mut self, key: Key, end: Lsn) {
        let beyond =
            |entries: &VecDeque<(u64, Entry)>| entries.back().is_some_and(|(_, e)| e.lsn > end);
        if self.segments.get(&key).is_some_and(beyond) {
            // This is rare, and the disk has the remaining entries.
            self.forget(key);
        }
    }

    /// Evicts a log's trimmed segments, up to and including `through`.
    pub(super) fn trim(&mut self, log: ChannelId, through: LogSegment) {
        let trimmed = self.segments.range((log, LogSegment(0))..=(log, through));
        for key in trimmed.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.forget(key);
        }
    }

    fn forget(&mut self, key: Key) {
        let entries = self.segments.remove(&key).unwrap_or_default();
        if let Some((number, _)) = entries.front() {
            self.oldest.remove(number);
        }
        self.bytes -= entries
            .iter()
            .map(|(_, entry)| entry.memory_bytes())
            .sum::<u64>();
    }

    fn drop_first(&mut self, key: Key) {
        let Some(entries) = self.segments.get_mut(&key) else {
            return;
        };
        if let Some((_, entry)) = entries.pop_front() {
            self.bytes -= entry.memory_bytes();
        }
        match entries.front() {
            Some((number, _)) => drop(self.oldest.insert(*number, key)),
            None => drop(self.segments.remove(&key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    fn entry(log: ChannelId, lsn: u64, bytes: usize) -> Entry {
        Entry::new(log, Lsn(lsn), Bytes::from(vec![1; bytes]))
    }

    proptest! {
        /// Compares with a list of everything: reads return what was added, the newest entry is
        /// always there, and memory is limited.
        #[test]
        fn reads_return_what_was_added(
            steps in prop::collection::vec((0_u32..3, 1_u64..4, 0_usize..300, 0_u8..12), 1..200)
        ) {
            let mut recent = Recent::new(2_000);
            let mut all: BTreeMap<Key, Vec<Entry>> = BTreeMap::new();
            for (log, segment, bytes, what) in steps {
                let (log, segment) = (ChannelId(log), LogSegment(segment));
                let key = (log, segment);
                let entries = all.entry(key).or_default();
                match what {
                    0 => {
                        recent.trim(log, segment);
                        all.retain(|(l, s), _| *l != log || *s > segment);
                    }
                    1 => {
                        let end = entries.len() / 2;
                        recent.end(key, Lsn(end as u64));
                        entries.truncate(end);
                    }
                    _ => {
                        let new = entry(log, entries.len() as u64 + 1, bytes);
                        entries.push(new.clone());
                        recent.add(key, new.clone());
                        let found = recent.read(key, new.lsn, new.lsn, 1);
                        prop_assert_eq!(found, Some(vec![new]));
                    }
                }
                prop_assert!(recent.bytes <= 2_000);
                let kept = recent.segments.values().flatten().map(|(_, e)| e.memory_bytes()).sum::<u64>();
                prop_assert_eq!(recent.bytes, kept);
                prop_assert_eq!(recent.oldest.len(), recent.segments.len());
                for (key, entries) in &all {
                    for from in 1..=entries.len() + 1 {
                        let found = recent.read(*key, Lsn(from as u64), Lsn(u64::MAX), 500);
                        if let Some(found) = found {
                            prop_assert_eq!(&found[..], &entries[from - 1..from - 1 + found.len()]);
                        }
                    }
                }
            }
        }
    }
}
