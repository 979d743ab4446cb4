//! Records everything that happens: in one hash, as text if requested, and against the invariants
//! of the log.

mod uploads;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};
use holdfast_wal::{AppendError, WalEntry};
use holdfast_wal_protocol::{
    Copies, Entry, NodeRecord, StorageId,
    invariants::{Invariants, Violation, bounded},
    messages::{Answer, ProcessId, Reply},
    meta::{LogView, Phase},
};
use parking_lot::{Mutex, MutexGuard};

pub(crate) use uploads::Uploaded;

/// The counters of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Events.
    pub events: u64,
    /// Appends that were acknowledged.
    pub acknowledged: u64,
    /// Appends whose outcome is unknown.
    pub unknown: u64,
    /// Appends that were refused for good.
    pub rejected: u64,
    /// Entries that readers got.
    pub read: u64,
    /// Times that a writer was confirmed as the newest.
    pub confirmed: u64,
    /// Times that a log was opened.
    pub opened: u64,
    /// Log segments that were found in object storage.
    pub uploaded: u64,
    /// Log segments that ended because a new one was started.
    pub rolled: u64,
    /// Hosts that crashed.
    pub crashes: u64,
    /// Disks that lost data.
    pub losses: u64,
    /// Faults of all kinds.
    pub faults: u64,
}

/// Observes a run and checks it. Clones share the state.
#[derive(Clone)]
pub(crate) struct Checker(Arc<Mutex<Observed>>);

struct Observed {
    invariants: Invariants,
    violation: Option<Violation>,
    /// FNV-1a over all lines.
    hash: u64,
    trace: Option<Vec<String>>,
    now: Duration,
    counts: Counts,
    logs: BTreeMap<ChannelId, ObservedLog>,
    serials: u64,
    /// The faults are over, and nothing is provoked any more.
    faults_are_over: bool,
    /// Disks that are known to have lost data, so that their answers do not count.
    distrusted: BTreeSet<StorageId>,
}

#[derive(Default)]
struct ObservedLog {
    /// The entries that any disk was given, by log segment.
    given: BTreeMap<LogSegment, BTreeMap<Lsn, Entry>>,
    /// Every log segment that was ever in the metadata.
    segments: BTreeMap<LogSegment, (Epoch, Copies)>,
    view: LogView,
    /// All committed entries, from LSN 1 on.
    committed: Vec<Entry>,
    positions: BTreeMap<u64, Lsn>,
    rejected: BTreeSet<u64>,
    acknowledged: Lsn,
    /// The highest epoch that had an append acknowledged.
    writer: Epoch,
    /// When an append was last acknowledged.
    last_acknowledged: Duration,
    acknowledged_since: u64,
    /// The position up to which a reader has come since the faults ended.
    read_since: Lsn,
    /// The position that a reader must reach: the first record that was acknowledged after the
    /// faults ended.
    read_goal: Lsn,
    /// The log segment that was open when the faults ended.
    segment_at_end: LogSegment,
    /// The log segment that was open when all logs worked again.
    segment_when_live: LogSegment,
    uploads_seen: BTreeSet<LogSegment>,
}

/// The number that a record carries. The rest of the record is not looked at.
fn serial_of(payload: &[u8]) -> u64 {
    let head = payload.get(..8).and_then(|head| head.try_into().ok());
    head.map_or(0, u64::from_le_bytes)
}

impl fmt::Debug for Checker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Watch")
    }
}

impl Checker {
    pub(crate) fn new(traced: bool) -> Self {
        Self(Arc::new(Mutex::new(Observed {
            invariants: Invariants::default(),
            violation: None,
            hash: 0xcbf2_9ce4_8422_2325,
            trace: traced.then(Vec::new),
            now: Duration::ZERO,
            counts: Counts::default(),
            logs: BTreeMap::new(),
            serials: 0,
            faults_are_over: false,
            distrusted: BTreeSet::new(),
        })))
    }

    fn observed(&self) -> MutexGuard<'_, Observed> {
        self.0.lock()
    }

    /// Sets the simulated time.
    pub(crate) fn at(&self, now: Duration) {
        self.observed().now = now;
    }

    /// Records an event.
    pub(crate) fn note(&self, line: fmt::Arguments<'_>) {
        self.observed().note(line);
    }

    pub(crate) fn count(&self, what: impl FnOnce(&mut Counts)) {
        what(&mut self.observed().counts);
    }

    /// Records a violation; only the first one is kept.
    pub(crate) fn violated(&self, number: u8, log: ChannelId, problem: String) {
        self.observed().held(Err(Violation {
            number,
            log,
            problem,
        }));
    }

    pub(crate) fn violation(&self) -> Option<Violation> {
        self.observed().violation.clone()
    }

    pub(crate) fn counts(&self) -> Counts {
        self.observed().counts
    }

    pub(crate) fn hash(&self) -> u64 {
        self.observed().hash
    }

    pub(crate) fn take_trace(&self) -> Vec<String> {
        self.observed().trace.take().unwrap_or_default()
    }

    pub(crate) fn faults_are_over(&self) -> bool {
        self.observed().faults_are_over
    }

    pub(crate) fn end_of_faults(&self) {
        let observed = &mut *self.observed();
        observed.faults_are_over = true;
        for log in observed.logs.values_mut() {
            log.segment_at_end = log.view.last().map_or(LogSegment(0), |(last, _)| last);
            log.read_goal = Lsn(log.acknowledged.0 + 1);
        }
    }

    /// The number that the next record carries. Nothing is appended twice.
    pub(crate) fn next_serial(&self) -> u64 {
        let observed = &mut *self.observed();
        observed.serials += 1;
        observed.serials
    }

    /// How long no append to `log` has been acknowledged.
    pub(crate) fn silence(&self, log: ChannelId) -> Duration {
        let observed = &mut *self.observed();
        let last_acknowledged = observed.logs.entry(log).or_default().last_acknowledged;
        observed.now.saturating_sub(last_acknowledged)
    }

    pub(crate) fn acknowledged(&self, log: ChannelId) -> Lsn {
        self.observed().logs.entry(log).or_default().acknowledged
    }

    /// The highest epoch that had an append acknowledged.
    pub(crate) fn writer(&self, log: ChannelId) -> Epoch {
        self.observed().logs.entry(log).or_default().writer
    }

    /// Checks a confirmation that the writer of `epoch` received. When the writer asked, `newest`
    /// was the highest epoch that had an append acknowledged.
    pub(crate) fn confirmed(&self, log: ChannelId, epoch: Epoch, newest: Epoch) {
        let observed = &mut *self.observed();
        observed.note(format_args!("log {log}: {epoch} still writes"));
        observed.counts.confirmed += 1;
        if newest > epoch {
            let problem = format!("{epoch} is confirmed, and {newest} wrote before it asked");
            observed.held(Err(Violation {
                number: 7,
                log,
                problem,
            }));
        }
    }

    /// Notes that these records were submitted to a node's journal.
    pub(crate) fn given(&self, node: &str, records: &[NodeRecord]) {
        let observed = &mut *self.observed();
        for record in records {
            if let NodeRecord::Append {
                log,
                segment,
                entry,
                ..
            } = record
            {
                let given = observed.logs.entry(*log).or_default();
                let entries = given.given.entry(*segment).or_default();
                entries.insert(entry.lsn, entry.clone());
            }
            observed.note(format_args!("{node} writes {}", brief(record)));
            if let NodeRecord::Trim { log, segment } = record {
                let held = observed.invariants.forgotten(*log, *segment);
                observed.held(held);
            }
        }
    }

    /// Records that these entries are synced on a disk.
    pub(crate) fn durable<'a>(
        &self,
        disk: StorageId,
        entries: impl IntoIterator<Item = (ChannelId, LogSegment, &'a Entry)>,
    ) {
        let observed = &mut *self.observed();
        for (log, segment, entry) in entries {
            observed.invariants.durable(log, segment, disk, entry);
        }
    }

    /// Checks an answer that a node gives.
    pub(crate) fn answered(&self, node: &str, reply: &Reply) {
        let observed = &mut *self.observed();
        observed.note(format_args!("{node}: {}", brief_answer(&reply.answer)));
        if !observed.distrusted.contains(&reply.storage) {
            let held = observed.invariants.answered(reply.storage, &reply.answer);
            observed.held(held);
        }
    }

    /// Records that a disk has lost data, so that its answers are not checked.
    pub(crate) fn distrust(&self, disk: StorageId) {
        self.observed().distrusted.insert(disk);
    }

    /// Checks the number of bytes that wait for a disk.
    pub(crate) fn waiting(&self, bytes: u64, most: u64) {
        let held = bounded(ChannelId(0), "bytes that wait for a disk", bytes, most);
        self.observed().held(held);
    }

    /// Checks the number of appends without an outcome.
    pub(crate) fn undecided(&self, log: ChannelId, records: usize, most: usize) {
        let held = bounded(log, "records under way", records as u64, most as u64);
        self.observed().held(held);
    }

    /// Checks and records a log's new metadata.
    pub(crate) fn metadata(&self, log: ChannelId, view: LogView) {
        let observed = &mut *self.observed();
        if let (Some(head), Some((segment, last))) = (&view.head, view.last()) {
            let epoch = head.epoch;
            let phase = head.phase;
            let first = last.first;
            observed.note(format_args!(
                "log {log}: epoch {epoch} {phase:?}, segment {segment} from {first}"
            ));
        }
        let held = observed.invariants.metadata(log, &view);
        observed.held(held);
        let through = observed.invariants.committed_through(log);
        let state = observed.logs.entry(log).or_default();
        for (segment, descriptor) in &view.segments {
            let value = (descriptor.epoch, descriptor.copies.clone());
            state.segments.insert(*segment, value);
            if let Some(end) = descriptor.end() {
                let lsns = descriptor.first.0..=end.min(through).0;
                let entries: Vec<Entry> = lsns
                    .filter_map(|lsn| state.given.get(segment)?.get(&Lsn(lsn)).cloned())
                    .collect();
                let held = state.commit(log, &entries);
                if let Err(violation) = held {
                    observed.held(Err(violation));
                    return;
                }
            }
        }
        let before = &state.view;
        let rolled = match (&before.head, &view.head) {
            (Some(was), Some(is)) => was.epoch == is.epoch && was.segment < is.segment,
            _ => false,
        };
        let epoch = |view: &LogView| view.head.as_ref().map_or(Epoch(0), |head| head.epoch);
        if epoch(before) < epoch(&view) {
            // Another process takes the log over, and gets time to do so.
            state.last_acknowledged = observed.now;
        }
        state.view = view;
        observed.counts.rolled += u64::from(rolled && observed.violation.is_none());
    }

    /// Records that a log was opened with `last` as its last entry.
    pub(crate) fn opened(&self, log: ChannelId, epoch: Epoch, last: Lsn) {
        let observed = &mut *self.observed();
        observed.note(format_args!("log {log}: opened by {epoch} after {last}"));
        observed.counts.opened += 1;
        let now = observed.now;
        let state = observed.logs.entry(log).or_default();
        // The new writer gets time for its first append.
        state.last_acknowledged = now;
        let acknowledged = state.acknowledged;
        if last < acknowledged {
            let problem = format!("opened after {last}, and {acknowledged} was acknowledged");
            observed.held(Err(Violation {
                number: 1,
                log,
                problem,
            }));
        }
    }

    /// Checks the outcome of the append of `serial` by the writer of `epoch`.
    pub(crate) fn decided(
        &self,
        log: ChannelId,
        (epoch, owner): (Epoch, &ProcessId),
        serial: u64,
        outcome: &Result<Lsn, AppendError>,
    ) {
        let observed = &mut *self.observed();
        match outcome {
            Ok(lsn) => {
                observed.note(format_args!("log {log}: {serial} is at {lsn}, by {epoch}"));
                observed.counts.acknowledged += 1;
                let held = observed.acknowledge(log, (epoch, owner), serial, *lsn);
                observed.held(held);
            }
            Err(AppendError::Unknown(_)) => {
                observed.note(format_args!("log {log}: {serial} is unknown"));
                observed.counts.unknown += 1;
            }
            Err(error) => {
                observed.note(format_args!("log {log}: {serial} is rejected: {error}"));
                observed.counts.rejected += 1;
                let state = observed.logs.entry(log).or_default();
                state.rejected.insert(serial);
                if let Some(lsn) = state.positions.get(&serial) {
                    let problem = format!("{serial} was rejected and is at {lsn}");
                    observed.held(Err(Violation {
                        number: 2,
                        log,
                        problem,
                    }));
                }
            }
        }
    }

    /// Checks an entry that a reader received when it expected position `next`.
    pub(crate) fn delivered(&self, log: ChannelId, next: Lsn, given: &WalEntry) {
        let observed = &mut *self.observed();
        observed.counts.read += 1;
        let lsn = given.lsn;
        let epoch = given.epoch;
        observed.note(format_args!("log {log}: {lsn} of {epoch} is read"));
        let held = observed.deliver(log, next, given);
        observed.held(held);
    }

    /// Records that a reader has read everything from the first entry up to `lsn`.
    pub(crate) fn read_through(&self, log: ChannelId, lsn: Lsn) {
        let observed = &mut *self.observed();
        if observed.faults_are_over {
            let state = observed.logs.entry(log).or_default();
            state.read_since = state.read_since.max(lsn);
        }
    }

    /// Records that entries up to `upto` are no longer needed.
    pub(crate) fn released(&self, log: ChannelId, upto: Lsn) {
        let observed = &mut *self.observed();
        observed.note(format_args!("log {log}: not needed through {upto}"));
        observed.invariants.released(log, upto);
    }

    /// Checks the answer to a reader that the log begins at `first`.
    pub(crate) fn skipped(&self, log: ChannelId, first: Lsn) {
        let observed = &mut *self.observed();
        let held = observed.invariants.skipped(log, first);
        observed.held(held);
    }

    /// Whether every log works again. It must be open and acknowledge appends. It must be readable
    /// up to the last record from before the end of the faults, and beyond. The log segments that
    /// had ended by then must be in object storage.
    pub(crate) fn is_live(&self, logs: &[ChannelId], acknowledgements: u64) -> bool {
        let observed = &mut *self.observed();
        logs.iter().all(|log| {
            let state = observed.logs.entry(*log).or_default();
            let open = state.view.head.as_ref();
            open.is_some_and(|head| head.phase == Phase::Open)
                && state.acknowledged_since >= acknowledgements
                && state.read_since >= state.read_goal
                && state.read_since > Lsn(0)
                && state.is_stored()
        })
    }

    /// Describes what is missing until every log works again.
    pub(crate) fn stuck(&self, logs: &[ChannelId]) -> String {
        let observed = &mut *self.observed();
        logs.iter().fold(String::new(), |text, log| {
            let state = observed.logs.entry(*log).or_default();
            let last = state.view.last();
            format!(
                "{text} log {log}: {} acknowledged since, through {}; read through {}; head \
                 {:?}, last {last:?}, stored {};",
                state.acknowledged_since,
                state.acknowledged,
                state.read_since,
                state.view.head,
                state.is_stored()
            )
        })
    }

    /// Starts the re-replication phase, once all logs work again. Segments that are sealed by now
    /// must soon have all their copies.
    pub(crate) fn start_re_replication(&self) {
        for log in self.observed().logs.values_mut() {
            log.segment_when_live = log.view.last().map_or(LogSegment(0), |(last, _)| last);
        }
    }

    /// Checks that every log segment that was sealed before the re-replication phase is in object
    /// storage or has all its copies. `holds` returns how far a disk holds a segment.
    ///
    /// # Errors
    /// [`Violation`] of invariant 10. It counts only after the time for re-replication.
    pub(crate) fn is_fully_replicated(
        &self,
        holds: impl Fn(ChannelId, LogSegment, StorageId) -> Lsn,
    ) -> Result<(), Violation> {
        let observed = self.observed();
        for (log, state) in &observed.logs {
            let mut view = state.view.clone();
            view.segments
                .retain(|segment, _| *segment < state.segment_when_live);
            let holds = |segment, storage| holds(*log, segment, storage);
            observed.invariants.redundancy(*log, &view, holds)?;
        }
        Ok(())
    }
}

impl Observed {
    fn note(&mut self, line: fmt::Arguments<'_>) {
        let now = match crate::clock::now() {
            Duration::ZERO => self.now,
            now => now,
        };
        let line = format!("{:>9.3} {line}", now.as_secs_f64() * 1_000.0);
        self.counts.events += 1;
        for byte in line.bytes() {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        }
        if let Some(trace) = &mut self.trace {
            trace.push(line);
        }
    }

    fn held(&mut self, held: Result<(), Violation>) {
        if let Err(violation) = held {
            self.note(format_args!("VIOLATED: {violation}"));
            self.violation.get_or_insert(violation);
        }
    }

    fn acknowledge(
        &mut self,
        log: ChannelId,
        writer: (Epoch, &ProcessId),
        serial: u64,
        lsn: Lsn,
    ) -> Result<(), Violation> {
        let state = self.logs.entry(log).or_default();
        let mine = state
            .segments
            .iter()
            .filter(|(_, (epoch, _))| *epoch == writer.0);
        let segments: Vec<(LogSegment, Copies)> = mine
            .map(|(segment, (_, copies))| (*segment, copies.clone()))
            .collect();
        let from = Lsn(state.committed.len() as u64 + 1);
        let mut entries = BTreeMap::new();
        for (segment, _) in &segments {
            if let Some(given) = state.given.get(segment) {
                let new = given.range(from..).map(|(lsn, e)| (*lsn, e.clone()));
                entries.extend(new);
            }
        }
        self.invariants
            .committed(log, writer, lsn, &entries, &segments)?;
        let committed: Vec<Entry> = entries.range(..=lsn).map(|(_, e)| e.clone()).collect();
        state.commit(log, &committed)?;
        let at = usize::try_from(lsn.0.saturating_sub(1)).unwrap_or(usize::MAX);
        let found = state.committed.get(at).map(|e| serial_of(&e.payload));
        if found != Some(serial) {
            return Err(Violation {
                number: 1,
                log,
                problem: format!("{serial} is acknowledged at {lsn}, where {found:?} is"),
            });
        }
        state.acknowledged = state.acknowledged.max(lsn);
        state.writer = state.writer.max(writer.0);
        state.last_acknowledged = self.now;
        state.acknowledged_since += u64::from(self.faults_are_over);
        Ok(())
    }

    fn deliver(&self, log: ChannelId, next: Lsn, given: &WalEntry) -> Result<(), Violation> {
        let broken = |number, problem| {
            Err(Violation {
                number,
                log,
                problem,
            })
        };
        let lsn = given.lsn;
        if lsn != next {
            return broken(3, format!("a reader at {next} was given {lsn}"));
        }
        let at = usize::try_from(lsn.0.saturating_sub(1)).unwrap_or(usize::MAX);
        let state = self.logs.get(&log);
        let Some(entry) = state.and_then(|s| s.committed.get(at)) else {
            return broken(6, format!("{lsn} is shown to a reader and not committed"));
        };
        if entry.payload != given.payload {
            return broken(14, format!("a reader saw another {lsn}"));
        }
        self.invariants.delivered(log, std::slice::from_ref(entry))
    }
}

impl ObservedLog {
    /// Adds committed entries. Those that are known already are skipped.
    fn commit(&mut self, log: ChannelId, entries: &[Entry]) -> Result<(), Violation> {
        for entry in entries {
            if entry.lsn.0 != self.committed.len() as u64 + 1 {
                continue;
            }
            let serial = serial_of(&entry.payload);
            if let Some(first) = self.positions.insert(serial, entry.lsn) {
                return Err(Violation {
                    number: 2,
                    log,
                    problem: format!("{serial} is at {first} and at {}", entry.lsn),
                });
            }
            if self.rejected.contains(&serial) {
                return Err(Violation {
                    number: 2,
                    log,
                    problem: format!("{serial} was rejected and is at {}", entry.lsn),
                });
            }
            self.committed.push(entry.clone());
        }
        Ok(())
    }
}

fn brief_answer(answer: &Answer) -> String {
    match answer {
        Answer::Entries(read) => format!(
            "log {}: {} entries of segment {}, {} committed, end {:?}",
            read.log,
            read.entries.len(),
            read.segment,
            read.committed,
            read.end
        ),
        other => format!("{other:?}"),
    }
}

fn brief(record: &NodeRecord) -> String {
    match record {
        NodeRecord::Promise { log, epoch } => format!("log {log}: a promise to {epoch}"),
        NodeRecord::SegmentOpen { log, segment, open } => {
            format!("log {log}: segment {segment} of {}", open.epoch)
        }
        NodeRecord::Append {
            log,
            segment,
            epoch,
            committed,
            entry,
        } => format!(
            "log {log}: {segment}/{} by {epoch}, {committed} committed, {:08x}",
            entry.lsn, entry.checksum
        ),
        NodeRecord::Finish { log, segment, end } => {
            format!("log {log}: the end {end} of segment {segment}")
        }
        NodeRecord::Trim { log, segment } => format!("log {log}: segment {segment} is trimmed"),
    }
}
