//! Completes the copies of a segment, with no more messages than that takes.

use std::collections::VecDeque;

use bytes::Bytes;

use super::*;
use crate::{
    Entry,
    messages::Entries,
    meta::SegmentState,
    testing::{copies, disk, nodes, owner, segment},
};

const LOG: ChannelId = ChannelId(1);
const SEGMENT: LogSegment = LogSegment(1);
const END: Lsn = Lsn(200);
/// Entries per answer.
const BATCH: u64 = 10;

/// Log-nodes that answer at once, in the order of the requests.
struct Nodes {
    lens: BTreeMap<StorageId, Lsn>,
    reads: usize,
}

impl Nodes {
    fn answer(&mut self, request: &Request) -> Option<Answer> {
        let len = self.lens.get_mut(&request.storage?)?;
        match &request.ask {
            Ask::Repair(repair) => {
                for entry in &repair.entries {
                    if entry.lsn == len.next() {
                        *len = entry.lsn;
                    }
                }
                Some(Answer::Durable {
                    log: LOG,
                    segment: SEGMENT,
                    epoch: SETTLED,
                    lsn: *len,
                })
            }
            Ask::Read(read) => {
                self.reads += 1;
                let last = len.0.min(read.from.0 + BATCH - 1);
                let entry = |lsn| Entry::new(LOG, Lsn(lsn), Bytes::new());
                Some(Answer::Entries(Entries {
                    log: LOG,
                    segment: SEGMENT,
                    entries: (read.from.0..=last).map(entry).collect(),
                    committed: END,
                    end: Some(END),
                }))
            }
            _ => None,
        }
    }
}

/// If every answer triggered a read of the next entries, and these went to every copy that lacks
/// them, then with two such copies the number of messages would double with each step, until
/// nothing else got through.
#[test]
fn each_entry_is_read_once_however_many_copies_lack_it() {
    let nodes = nodes(&["a", "b", "c", "a", "b"]);
    let ended = SegmentState::Sealed { end: END };
    let options = SegmentRepairOptions {
        cluster: ClusterId([7; 16]),
        owner: owner(),
        log: LOG,
        segment: SEGMENT,
        descriptor: segment(1, ended, copies(&nodes[..3])),
        copies: copies(&nodes[2..]),
        batch_bytes: 1 << 20,
        resend_after: Duration::from_secs(1),
    };
    let lens = [(2, END), (3, Lsn(0)), (4, Lsn(0))];
    let mut held = Nodes {
        lens: lens.map(|(n, len)| (disk(n), len)).into(),
        reads: 0,
    };
    let now = Duration::ZERO;
    let (mut repair, actions) = SegmentRepair::start(options, now).expect("it ended");
    let mut queue = VecDeque::from(actions);
    let recorded = loop {
        match queue
            .pop_front()
            .expect("it continues without further events")
        {
            SegmentRepairAction::Send { to, request } => {
                let storage = request.storage;
                let answer = held.answer(&request);
                if let (Some(storage), Some(answer)) = (storage, answer) {
                    let reply = Reply {
                        storage,
                        credits: 0,
                        answer,
                    };
                    queue.extend(repair.step(SegmentRepairEvent::Reply { from: to, reply }, now));
                }
            }
            SegmentRepairAction::Txn(txn) => break txn,
            other => panic!("{other:?}"),
        }
        assert!(queue.len() < 100, "{} messages are waiting", queue.len());
    };
    assert!(!recorded.puts.is_empty());
    assert!(held.lens.values().all(|len| *len == END));
    // When the first entries were requested, the length of one copy was not known yet.
    assert!(held.reads as u64 <= END.0 / BATCH + 1, "{}", held.reads);
}
