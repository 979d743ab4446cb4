//! Two writers of the same segment, as after metadata went back in time, and a log-node that
//! restarts now and then.

use bytes::Bytes;
use proptest::{
    prelude::*,
    test_runner::{Config, RngSeed},
};

use super::*;
use crate::{
    NodeImage, NodeRecord, SegmentOpen, StorageId,
    messages::{Answer, Append, ClusterId, Repair, SETTLED},
    node::{NodeEvent, NodeOptions},
    testing::{owner, three_copies},
};

const KEY: Key = (ChannelId(1), LogSegment(1));
const EPOCH: Epoch = Epoch(3);
const CLUSTER: ClusterId = ClusterId([7; 16]);
/// The disk of `n1`.
const DISK: StorageId = StorageId([1; 16]);

/// A log-node and its disk. Each read of the disk returns only a few entries.
struct Host {
    node: Node,
    image: NodeImage,
    disk: Vec<Entry>,
    looks: usize,
}

impl Host {
    fn new() -> Self {
        let image = NodeImage::default();
        Self {
            node: open(image.clone()),
            image,
            disk: Vec::new(),
            looks: 0,
        }
    }

    fn restart(&mut self) {
        self.node = open(self.image.clone());
    }

    /// Sends entries like their writer. See [`Self::ask`].
    fn send(&mut self, entries: Vec<Entry>) -> (Answer, bool) {
        self.ask(Ask::Append(Append {
            log: KEY.0,
            segment: KEY.1,
            epoch: EPOCH,
            open: Some(segment()),
            acknowledged: Lsn(0),
            committed: Lsn(0),
            entries,
        }))
    }

    /// The answer, and whether the node reported a conflict.
    fn ask(&mut self, ask: Ask) -> (Answer, bool) {
        let request = Request {
            cluster: CLUSTER,
            storage: Some(DISK),
            sender: owner(),
            ask,
        };
        let caller = Caller(1);
        let mut events = vec![NodeEvent::Request { caller, request }];
        let mut answer = None;
        let mut contradicted = false;
        while let Some(event) = events.pop() {
            for action in self.node.step(event, Duration::ZERO) {
                match action {
                    NodeAction::Persist { ticket, records } => {
                        for record in records {
                            self.image.apply(&record).unwrap();
                            if let NodeRecord::Append { entry, .. } = record {
                                self.disk.push(entry);
                            }
                        }
                        events.push(NodeEvent::Persisted { through: ticket });
                    }
                    NodeAction::Compare {
                        caller,
                        request,
                        read,
                    } => {
                        self.looks += 1;
                        let from = usize::try_from(read.from.0).unwrap() - 1;
                        let here = self.disk[from..].iter().take(2).cloned().collect();
                        events.push(NodeEvent::Compared {
                            caller,
                            request,
                            here,
                        });
                    }
                    NodeAction::Reply { reply, .. } => answer = Some(reply.answer),
                    NodeAction::ConflictingEntry { .. } => contradicted = true,
                    NodeAction::Read { .. } | NodeAction::DropSegments { .. } => unreachable!(),
                }
            }
        }
        (answer.expect("there is an answer"), contradicted)
    }
}

fn segment() -> SegmentOpen {
    SegmentOpen {
        epoch: EPOCH,
        first: Lsn(1),
        copies: three_copies(),
    }
}

fn open(image: NodeImage) -> Node {
    let options = NodeOptions {
        cluster: CLUSTER,
        node: "n1".into(),
        storage: DISK,
        generation: 1,
        data_loss: false,
        pending_bytes_max: 1 << 20,
        read_entries_max: 100,
        recent_bytes_max: 4 << 10,
    };
    Node::open(options, image)
}

/// Both writers have the same first three entries.
fn entry(writer: u8, lsn: u64) -> Entry {
    let payload = vec![if lsn <= 3 { 0 } else { writer }];
    Entry::new(KEY.0, Lsn(lsn), Bytes::from(payload))
}

#[test]
fn the_second_writer_of_a_segment_is_not_told_that_its_entries_are_stored() {
    for restarted in [false, true] {
        let mut host = Host::new();
        host.send((1..=5).map(|lsn| entry(1, lsn)).collect());
        if restarted {
            host.restart();
        }
        let (answer, contradicted) = host.send((1..=4).map(|lsn| entry(2, lsn)).collect());
        let fenced = matches!(
            answer,
            Answer::Rejected { why: Reject::Fenced { promise }, .. } if promise > EPOCH
        );
        assert!(fenced && contradicted, "{answer:?}");
        assert_eq!(host.looks > 0, restarted);
        // The first writer continues.
        let (answer, contradicted) = host.send((4..=6).map(|lsn| entry(1, lsn)).collect());
        assert!(
            matches!(answer, Answer::Durable { lsn: Lsn(6), .. }),
            "{answer:?}"
        );
        assert!(!contradicted);
    }
}

#[test]
fn a_repair_with_different_entries_is_refused_for_a_sealed_segment() {
    let mut host = Host::new();
    host.send((1..=5).map(|lsn| entry(1, lsn)).collect());
    let (answer, contradicted) = host.ask(Ask::Repair(Repair {
        log: KEY.0,
        segment: KEY.1,
        epoch: SETTLED,
        end: Some(Lsn(5)),
        open: segment(),
        entries: (4..=5).map(|lsn| entry(2, lsn)).collect(),
    }));
    assert!(matches!(answer, Answer::Rejected { .. }), "{answer:?}");
    assert!(contradicted);
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(17), ..Config::default() })]

    /// Whatever is sent in whatever order: the node only acknowledges what is stored, and what is
    /// stored stays.
    #[test]
    fn only_stored_entries_are_acknowledged(
        steps in prop::collection::vec((1_u8..3, 1_u64..12, 0_u64..6, prop::bool::weighted(0.2)), 1..40),
    ) {
        let mut host = Host::new();
        for (writer, from, count, restarts) in steps {
            if restarts {
                host.restart();
            }
            let before = host.disk.clone();
            let sent: Vec<Entry> = (from..from + count).map(|lsn| entry(writer, lsn)).collect();
            let (answer, contradicted) = host.send(sent.clone());
            prop_assert_eq!(&host.disk[..before.len()], &before[..]);
            let differs = sent.iter().any(|e| before.iter().any(|held| held.lsn == e.lsn && held != e));
            prop_assert_eq!(contradicted, differs);
            if let Answer::Durable { .. } = answer {
                for entry in &sent {
                    prop_assert!(host.disk.contains(entry));
                }
            } else {
                prop_assert_eq!(host.disk.len(), before.len());
                let is_behind = sent.first().is_some_and(|e| e.lsn.0 > before.len() as u64 + 1);
                prop_assert!(differs || is_behind, "{:?}", answer);
            }
        }
    }
}
