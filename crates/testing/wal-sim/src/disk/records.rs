//! A disk that stores records, each completely or not at all. It is fast, and exact about what is
//! durable.

use std::collections::{BTreeMap, VecDeque};

use holdfast_types::{ChannelId, LogSegment, Lsn};
use holdfast_wal_protocol::{
    Entry, NodeImage, NodeRecord, StorageId, invariants::Invariants, node::Ticket,
};

use crate::rng::Rng;

/// The durable contents.
#[derive(Clone, Debug)]
pub(crate) struct RecordDisk {
    storage: StorageId,
    pub(crate) generation: u64,
    pub(crate) image: NodeImage,
    content: BTreeMap<(ChannelId, LogSegment), Vec<Entry>>,
    /// Whether the disk lost a record without a trace, as if it had never been written.
    pub(crate) damaged: bool,
}

impl RecordDisk {
    pub(crate) fn empty(storage: StorageId) -> Self {
        Self {
            storage,
            generation: 0,
            image: NodeImage::default(),
            content: BTreeMap::new(),
            damaged: false,
        }
    }

    pub(crate) fn sync(
        &mut self,
        pending: &mut VecDeque<(Ticket, Vec<NodeRecord>)>,
        through: Ticket,
        invariants: &mut Invariants,
    ) {
        while pending.front().is_some_and(|(t, _)| *t <= through) {
            let Some((_, records)) = pending.pop_front() else {
                break;
            };
            for record in &records {
                self.apply(record, invariants);
            }
        }
    }

    fn apply(&mut self, record: &NodeRecord, invariants: &mut Invariants) {
        self.image
            .apply(record)
            .expect("a log-node only writes valid records");
        match record {
            NodeRecord::Promise { .. } => {}
            NodeRecord::SegmentOpen { log, segment, .. } => {
                self.content.insert((*log, *segment), Vec::new());
            }
            NodeRecord::Append {
                log,
                segment,
                entry,
                ..
            } => {
                let first = self.image.logs[log].segments[segment].first;
                let held = self.content.entry((*log, *segment)).or_default();
                held.truncate((entry.lsn.0 - first.0) as usize);
                held.push(entry.clone());
                invariants.durable(*log, *segment, self.storage, entry);
            }
            NodeRecord::Finish { log, segment, end } => {
                let first = self.image.logs[log].segments[segment].first;
                let held = self.content.entry((*log, *segment)).or_default();
                held.truncate((end.0 + 1 - first.0) as usize);
            }
            NodeRecord::Trim { log, segment } => {
                self.content.retain(|(of, s), _| of != log || s > segment);
            }
        }
    }

    pub(crate) fn read(
        &self,
        log: ChannelId,
        segment: LogSegment,
        from: Lsn,
        through: Lsn,
        bytes_max: usize,
    ) -> Vec<Entry> {
        let Some(held) = self.content.get(&(log, segment)) else {
            return Vec::new();
        };
        let mut bytes = 0;
        held.iter()
            .skip_while(|e| e.lsn < from)
            .take_while(|e| e.lsn <= through)
            .take_while(|e| {
                let fits = bytes == 0 || bytes + e.payload.len() <= bytes_max;
                bytes += e.payload.len();
                fits
            })
            .cloned()
            .collect()
    }

    /// Makes one record unreadable. If it is an entry, the segment ends before it, and the entry is
    /// returned. Otherwise the disk cannot be used any more.
    pub(crate) fn rot(&mut self, rng: &mut Rng) -> Option<(ChannelId, LogSegment, Lsn)> {
        if rng.chance(200_000) || self.content.is_empty() {
            self.damaged = true;
            return None;
        }
        // Mostly an entry of a log's last segment, where a loss does the most harm.
        let last = rng.chance(700_000);
        let log = self
            .content
            .keys()
            .nth(rng.below(self.content.len() as u64) as usize);
        let log = log.map(|(log, _)| *log);
        let of_log = self
            .content
            .iter_mut()
            .filter(|((l, _), _)| Some(*l) == log);
        let mut of_log: Vec<_> = of_log.filter(|(_, held)| !held.is_empty()).collect();
        if of_log.is_empty() {
            return None;
        }
        let which = if last {
            of_log.len() - 1
        } else {
            rng.below(of_log.len() as u64) as usize
        };
        let ((log, segment), held) = of_log.swap_remove(which);
        let len = held.len() as u64;
        let at = (len - 1 - rng.below(if last { len.min(8) } else { len })) as usize;
        let lsn = held[at].lsn;
        held.truncate(at);
        let state = self.image.logs.get_mut(log);
        if let Some(state) = state.and_then(|l| l.segments.get_mut(segment)) {
            state.certain = Lsn(lsn.0 - 1);
        }
        Some((*log, *segment, lsn))
    }
}
