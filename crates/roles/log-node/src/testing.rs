//! Plays arbitrary requests, in any order, against a log-node's state machine and journal.

pub mod scripted;

use std::{
    collections::{BTreeSet, VecDeque},
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use holdfast_disk::{Disk, SimDisk};
use holdfast_journal::{ExpectedIdentity, Journal};
use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};
use holdfast_wal_codec::{request_from_wire, request_to_wire};
use holdfast_wal_protocol::{
    Copies, CopyHolder, Entry, NodeRecord, SegmentOpen, StorageId, Zone,
    messages::{
        Append, Ask, ClusterId, Detail, Finish, Heartbeat, Inspect, LogHeartbeat, PROTOCOL,
        ProcessId, Read, Repair, Request, SETTLED, SealRequest, Visibility,
    },
    node::{Caller, FreeSpace, Node, NodeAction, NodeEvent, NodeOptions, Ticket},
};

use crate::device::read_now;

const CLUSTER: ClusterId = ClusterId([7; 16]);
const DISK: StorageId = StorageId([1; 16]);

/// Plays the events that `input` encodes on a new log-node: requests as they arrive over the
/// network, finished writes, and a disk that is full or fails.
///
/// # Panics
/// If the node panics, if its journal refuses records, or if a request that must be answered is
/// not.
pub fn play(input: &[u8]) {
    let mut simulation = Simulation::new();
    let mut draw = Draw(input);
    while !draw.0.is_empty() {
        match draw.byte() {
            0..40 => simulation.write(1 + draw.below(4)),
            40..44 => {
                let caller = Caller(draw.below(simulation.callers.max(1)));
                simulation.step(NodeEvent::Disconnected { caller });
            }
            44 => simulation.step(NodeEvent::FreeSpace(FreeSpace::Full)),
            45 => simulation.step(NodeEvent::FreeSpace(FreeSpace::Low)),
            46..48 => simulation.step(NodeEvent::FreeSpace(FreeSpace::Enough)),
            48 => {
                simulation.unwritten.clear();
                simulation.step(NodeEvent::PersistFailed);
            }
            _ => {
                let ask = simulation.ask(&mut draw);
                let sender = ProcessId {
                    node: "stream-1".into(),
                    incarnation: 1,
                };
                let request = Request {
                    cluster: CLUSTER,
                    storage: (draw.byte() < 250).then_some(DISK),
                    sender,
                    ask,
                };
                // A request that no peer can send ends its session and never reaches the node.
                if let Ok(request) = request_from_wire(request_to_wire(&request)) {
                    simulation.request(request);
                }
            }
        }
    }
    simulation.write(u64::MAX);
    assert!(
        simulation.unanswered.is_empty(),
        "no answer: {:?}",
        simulation.unanswered
    );
}

struct Simulation {
    node: Node,
    journal: Journal,
    /// Writes that the disk has not finished.
    unwritten: VecDeque<(Ticket, Vec<NodeRecord>)>,
    callers: u64,
    /// Callers that must get an answer.
    unanswered: BTreeSet<Caller>,
    now: Duration,
}

impl Simulation {
    fn new() -> Self {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let owner = ExpectedIdentity {
            cluster: CLUSTER,
            storage: None,
            fresh: (DISK, [2; 16]),
        };
        let options = holdfast_journal::Options {
            file_bytes: 64 << 10,
            batch_bytes_max: 4 << 10,
            ..holdfast_journal::Options::default()
        };
        let (journal, recovered) =
            Journal::open(disk, Path::new("/journal"), &owner, &options).expect("an empty disk");
        let options = NodeOptions {
            cluster: CLUSTER,
            node: "log-1".into(),
            storage: DISK,
            generation: 1,
            data_loss: false,
            pending_bytes_max: 4 << 10,
            read_entries_max: 4,
            recent_bytes_max: 4 << 10,
        };
        Self {
            node: Node::open(options, recovered.image),
            journal,
            unwritten: VecDeque::new(),
            callers: 0,
            unanswered: BTreeSet::new(),
            now: Duration::ZERO,
        }
    }

    fn request(&mut self, request: Request) {
        let caller = Caller(self.callers);
        self.callers += 1;
        let may_wait = matches!(&request.ask, Ask::Read(read) if read.wait);
        let is_one_way =
            matches!(&request.ask, Ask::Heartbeat(it) if it.nonce == Heartbeat::ONE_WAY);
        if !may_wait && !is_one_way {
            self.unanswered.insert(caller);
        }
        self.step(NodeEvent::Request { caller, request });
    }

    fn step(&mut self, event: NodeEvent) {
        self.now += Duration::from_millis(1);
        for action in self.node.step(event, self.now) {
            match action {
                NodeAction::Persist { ticket, records } => {
                    self.unwritten.push_back((ticket, records));
                }
                NodeAction::Reply { to, .. } => drop(self.unanswered.remove(&to)),
                NodeAction::Read { to, read, .. } => {
                    self.unanswered.remove(&to);
                    drop(read_now(&self.journal.reader(), &read));
                }
                NodeAction::Compare {
                    caller,
                    request,
                    read,
                } => {
                    let here = read_now(&self.journal.reader(), &read);
                    self.step(NodeEvent::Compared {
                        caller,
                        request,
                        here: here.unwrap_or_default(),
                    });
                }
                NodeAction::ConflictingEntry { .. } | NodeAction::DropSegments { .. } => {}
            }
        }
    }

    /// Finishes the next writes with one sync.
    fn write(&mut self, most: u64) {
        let mut done = None;
        for _ in 0..most {
            let Some((ticket, records)) = self.unwritten.pop_front() else {
                break;
            };
            let written = self.journal.append(&records);
            assert!(written.is_ok(), "{written:?}: {records:?}");
            done = Some(ticket);
        }
        if let Some(through) = done {
            self.step(NodeEvent::Persisted { through });
            assert_eq!(
                self.node.durable().logs.len(),
                self.journal.image().logs.len()
            );
        }
    }

    fn ask(&self, draw: &mut Draw<'_>) -> Ask {
        let log = draw.log();
        let segment = LogSegment(draw.number());
        let epoch = Epoch(draw.number());
        match draw.below(12) {
            0..4 => Ask::Append(Append {
                log,
                segment,
                epoch,
                open: (draw.byte() < 200).then(|| draw.open(epoch)),
                acknowledged: Lsn(draw.number() / 4),
                committed: Lsn(draw.number()),
                entries: self.entries(log, segment, draw),
            }),
            4..6 => Ask::Repair(Repair {
                log,
                segment,
                epoch: if draw.byte() < 40 { SETTLED } else { epoch },
                end: (draw.byte() < 128).then(|| Lsn(draw.number())),
                open: draw.open(epoch),
                entries: self.entries(log, segment, draw),
            }),
            6 => Ask::Heartbeat(Heartbeat {
                nonce: draw.number(),
                at: draw.some(|draw| LogHeartbeat {
                    log: draw.log(),
                    epoch: Epoch(draw.number()),
                    segment: LogSegment(draw.number()),
                    committed: Lsn(draw.number()),
                }),
            }),
            7 => Ask::Seal(draw.some(|draw| SealRequest {
                log: draw.log(),
                segment: LogSegment(draw.number()),
                epoch: Epoch(draw.number()),
            })),
            8 => Ask::Finish(Finish {
                log,
                segment,
                epoch,
                end: Lsn(draw.number()),
            }),
            9 => Ask::Read(Read {
                log,
                segment,
                from: Lsn(draw.number()),
                visibility: match draw.byte() {
                    0..128 => Visibility::Committed,
                    _ => Visibility::Durable,
                },
                bytes_max: usize::try_from(draw.number()).unwrap_or(usize::MAX),
                wait: draw.byte() < 128,
            }),
            10 => Ask::Trim {
                log,
                through: segment,
            },
            _ if draw.byte() < 32 => Ask::Hello { protocol: PROTOCOL },
            _ => Ask::Inspect(Inspect {
                logs: draw.some(Draw::log),
                detail: match draw.byte() {
                    0..128 => Detail::Writer,
                    _ => Detail::Segments,
                },
            }),
        }
    }

    /// Entries that mostly continue what the node has: otherwise hardly any would be accepted.
    fn entries(&self, log: ChannelId, segment: LogSegment, draw: &mut Draw<'_>) -> Vec<Entry> {
        let held = self.node.durable().logs.get(&log);
        let held = held.and_then(|log| log.segments.get(&segment));
        let first = match held {
            Some(held) if draw.byte() < 200 => held.certain.0 + 1,
            _ => draw.number(),
        };
        let entry = |at: u64, len: u64| {
            let payload = Bytes::from(vec![1; usize::try_from(len).unwrap_or(0)]);
            let lsn = Lsn(first.saturating_add(at));
            Entry::new(log, lsn, payload)
        };
        let count = draw.below(4);
        (0..count).map(|at| entry(at, draw.below(2000))).collect()
    }
}

/// The unread fuzz input, from which values are drawn.
struct Draw<'a>(&'a [u8]);

impl Draw<'_> {
    /// The next byte; 0 at the end.
    fn byte(&mut self) -> u8 {
        let Some((byte, rest)) = self.0.split_first() else {
            return 0;
        };
        self.0 = rest;
        *byte
    }

    fn below(&mut self, n: u64) -> u64 {
        match n {
            0..=256 => u64::from(self.byte()) % n.max(1),
            _ => (u64::from(self.byte()) << 8 | u64::from(self.byte())) % n,
        }
    }

    /// Draws a number that is either small, so that requests concern the same objects, or close to
    /// overflow.
    fn number(&mut self) -> u64 {
        match self.byte() {
            byte @ 0..240 => u64::from(byte) % 6,
            byte @ 240..245 => u64::MAX - u64::from(byte - 240),
            byte @ 245..254 => u64::MAX / 2 + 4 - u64::from(byte - 245),
            byte => u64::from(u32::MAX) + u64::from(byte - 254),
        }
    }

    fn log(&mut self) -> ChannelId {
        ChannelId(u32::from(self.byte() % 2))
    }

    fn some<T>(&mut self, make: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..self.below(5)).map(|_| make(self)).collect()
    }

    fn open(&mut self, epoch: Epoch) -> SegmentOpen {
        let holder = |n: u8| CopyHolder {
            node: format!("log-{n}").into(),
            storage: StorageId([n; 16]),
            zone: Zone(format!("zone-{n}").into()),
        };
        let first = if self.byte() < 200 { 1 } else { self.number() };
        let mut holders: Vec<CopyHolder> = (1..=3).map(holder).collect();
        if self.byte() > 250 {
            holders[1].node = "x".repeat(70_000).into();
        }
        SegmentOpen {
            epoch: if self.byte() < 240 {
                epoch
            } else {
                Epoch(self.number())
            },
            first: Lsn(first),
            copies: Copies {
                holders,
                quorum: 2,
                zones: 2,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1_000))]

        #[test]
        fn no_request_harms_a_log_node(input in proptest::collection::vec(any::<u8>(), 0..1_000)) {
            play(&input);
        }
    }
}
