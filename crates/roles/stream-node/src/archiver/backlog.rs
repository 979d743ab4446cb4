//! Tracks a channel's unarchived records and how long they have been waiting.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use holdfast_runtime::{Clock, MemoryKind, Reservation};
use holdfast_storage::archive::ArchivedRecord;
use holdfast_types::Lsn;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::node::Node;

/// An archive file's size is the memory budget divided by this, within the limits below.
const FILE_SHARE: u64 = 256;
const FILE_BYTES_MIN: u64 = 256 << 10;
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Files whose records are kept in memory: the one that is being put, and the next.
const FILES_KEPT: u64 = 2;
/// A record's lag is overestimated by at most the lag at its arrival divided by this.
const LAG_PRECISION: u32 = 16;

/// The records that are not archived yet.
pub(crate) struct Backlog {
    /// Approximate maximum bytes of one file.
    pub(super) file_bytes: u64,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
    added: Notify,
    gap_noted: Notify,
}

struct State {
    /// The last record that was applied.
    last: Lsn,
    /// Every record up to here is archived, or in a gap.
    archived: Lsn,
    /// The end of the last gap, until a flush mark reaches it.
    gap: Option<Lsn>,
    /// A cache of some unarchived records, in order. The log has all of them.
    records: VecDeque<ArchivedRecord>,
    memory: Reservation,
    /// When records arrived: each entry applies to those from its position to the next entry.
    arrivals: VecDeque<(Lsn, Duration)>,
}

impl Backlog {
    /// The backlog of a log that ends at `last`. Nothing counts as archived yet.
    pub(crate) fn new(node: &Node, last: Lsn) -> Arc<Self> {
        let clock = &node.components.clock;
        let budget = &node.components.budget;
        let arrival = (last > Lsn(0)).then(|| (Lsn(1), clock.monotonic()));
        Arc::new(Self {
            file_bytes: (budget.total() / FILE_SHARE).clamp(FILE_BYTES_MIN, FILE_BYTES_MAX),
            clock: Arc::clone(clock),
            state: Mutex::new(State {
                last,
                archived: Lsn(0),
                gap: None,
                records: VecDeque::new(),
                memory: budget.charge(MemoryKind::Wal, 0),
                arrivals: arrival.into_iter().collect(),
            }),
            added: Notify::new(),
            gap_noted: Notify::new(),
        })
    }

    /// Adds the next record of the log.
    pub(crate) fn add(&self, record: ArchivedRecord) {
        let now = self.clock.monotonic();
        let mut state = self.state.lock();
        state.last = record.lsn;
        let times = state.arrivals.front().zip(state.arrivals.back());
        if times.is_none_or(|((_, oldest), (_, newest))| {
            now.saturating_sub(*newest) > now.saturating_sub(*oldest) / LAG_PRECISION
        }) {
            state.arrivals.push_back((record.lsn, now));
        }
        let bytes = state.memory.bytes() + memory_bytes(&record);
        if bytes <= FILES_KEPT * self.file_bytes {
            state.memory.resize(bytes);
            state.records.push_back(record);
        }
        drop(state);
        self.added.notify_one();
    }

    /// The position up to which the archive no longer needs the log.
    pub(crate) fn archived(&self) -> Lsn {
        self.state.lock().archived
    }

    /// How long the oldest unarchived record has been waiting.
    pub(crate) fn lag(&self) -> Duration {
        let oldest = self.state.lock().arrivals.front().map(|(_, at)| *at);
        oldest.map_or(Duration::ZERO, |at| {
            self.clock.monotonic().saturating_sub(at)
        })
    }

    /// The end of a gap in the archive. Later records can be replayed only once everything up to
    /// there is flushed.
    pub(crate) fn gap(&self) -> Option<Lsn> {
        self.state.lock().gap
    }

    pub(super) fn last(&self) -> Lsn {
        self.state.lock().last
    }

    /// The next records, as far as they are in memory and fit into a file.
    pub(super) fn next_file(&self) -> Vec<ArchivedRecord> {
        let state = self.state.lock();
        let mut next = state.archived.next();
        let mut bytes = 0;
        let records = state.records.iter().take_while(|record| {
            let fits = record.lsn == next && bytes < self.file_bytes;
            next = next.next();
            bytes += memory_bytes(record);
            fits
        });
        records.cloned().collect()
    }

    /// Records that the archive needs no record up to `upto` any more.
    pub(super) fn advance(&self, upto: Lsn) {
        let state = &mut *self.state.lock();
        state.archived = upto;
        let done = state.records.partition_point(|record| record.lsn <= upto);
        let freed: u64 = state.records.drain(..done).map(|r| memory_bytes(&r)).sum();
        state.memory.resize(state.memory.bytes() - freed);
        let reached = |(first, _): &(Lsn, Duration)| *first <= upto.next();
        let done = if upto >= state.last {
            state.arrivals.len()
        } else {
            state.arrivals.partition_point(reached).saturating_sub(1)
        };
        state.arrivals.drain(..done);
    }

    /// Frees the records in memory.
    pub(super) fn release(&self) {
        let mut state = self.state.lock();
        state.records.clear();
        state.memory.resize(0);
    }

    pub(super) fn note_gap(&self, last: Lsn) {
        let mut state = self.state.lock();
        state.gap = state.gap.max(Some(last));
        self.gap_noted.notify_one();
    }

    /// Records that a flush mark covers everything up to `marked`.
    pub(super) fn close_gap(&self, marked: Lsn) {
        self.state.lock().gap.take_if(|gap| *gap <= marked);
    }

    /// Waits until the archive has a gap. Only one task may wait at a time.
    pub(super) async fn has_gap(&self) {
        while self.gap().is_none() {
            self.gap_noted.notified().await;
        }
    }

    /// Waits until there is an unarchived record. Only one task may wait at a time.
    pub(super) async fn has_any(&self) {
        self.until(|state| state.last > state.archived).await;
    }

    /// Waits until the records fill a file, or do not fit into memory. Only one task may wait at a
    /// time.
    pub(super) async fn fills_a_file(&self) {
        self.until(|state| {
            let waiting = state.last.0.saturating_sub(state.archived.0);
            state.memory.bytes() >= self.file_bytes || waiting > state.records.len() as u64
        })
        .await;
    }

    async fn until(&self, is_reached: impl Fn(&State) -> bool) {
        while !is_reached(&self.state.lock()) {
            self.added.notified().await;
        }
    }
}

fn memory_bytes(record: &ArchivedRecord) -> u64 {
    (size_of::<ArchivedRecord>() + record.payload.len()) as u64
}
