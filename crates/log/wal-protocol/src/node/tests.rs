//! What a log-node answers when its disk is damaged or a request is wrong.

use std::time::Duration;

use bytes::Bytes;
use holdfast_types::{Epoch, limits::MAX_RECORD_BYTES};

use super::*;
use crate::{
    Entry, NodeImage, SegmentOpen,
    messages::{
        Answer, Append, Ask, Authority, Detail, Finish, Heartbeat, Inspect, LogHeartbeat, Reject,
        Repair, SealRequest,
    },
    testing::{owner, three_copies},
};

const LOG: ChannelId = ChannelId(1);
const SEGMENT: LogSegment = LogSegment(1);
const EPOCH: Epoch = Epoch(3);
/// The disk of `n1`.
const DISK: StorageId = StorageId([1; 16]);

fn node() -> Node {
    let options = NodeOptions {
        cluster: ClusterId([7; 16]),
        node: "n1".into(),
        storage: DISK,
        generation: 1,
        data_loss: false,
        pending_bytes_max: 1 << 20,
        read_entries_max: 100,
        recent_bytes_max: 4 << 10,
    };
    Node::open(options, NodeImage::default())
}

/// Sends a request. Returns what the disk was given, and the answer.
fn ask(node: &mut Node, ask: Ask) -> (Option<Ticket>, Option<Answer>) {
    let request = Request {
        cluster: ClusterId([7; 16]),
        storage: Some(DISK),
        sender: owner(),
        ask,
    };
    let caller = Caller(1);
    let asked = NodeEvent::Request { caller, request };
    let mut given = None;
    let mut answer = None;
    for action in node.step(asked, Duration::ZERO) {
        match action {
            NodeAction::Persist { ticket, .. } => given = Some(ticket),
            NodeAction::Reply { reply, .. } => answer = Some(reply.answer),
            NodeAction::Read { .. }
            | NodeAction::Compare { .. }
            | NodeAction::ConflictingEntry { .. }
            | NodeAction::DropSegments { .. } => {}
        }
    }
    (given, answer)
}

fn done(node: &mut Node, through: Option<Ticket>) -> Vec<NodeAction> {
    let through = through.expect("something was given to the disk");
    node.step(NodeEvent::Persisted { through }, Duration::ZERO)
}

fn open(first: u64) -> SegmentOpen {
    SegmentOpen {
        epoch: EPOCH,
        first: Lsn(first),
        copies: three_copies(),
    }
}

fn append(lsns: impl IntoIterator<Item = u64>) -> Append {
    let entry = |lsn| Entry::new(LOG, Lsn(lsn), Bytes::new());
    Append {
        log: LOG,
        segment: SEGMENT,
        epoch: EPOCH,
        open: Some(open(1)),
        acknowledged: Lsn(0),
        committed: Lsn(0),
        entries: lsns.into_iter().map(entry).collect(),
    }
}

fn finish(end: u64) -> Ask {
    Ask::Finish(Finish {
        log: LOG,
        segment: SEGMENT,
        epoch: EPOCH,
        end: Lsn(end),
    })
}

fn rejected(answer: Option<Answer>) -> Option<Reject> {
    answer.and_then(|answer| match answer {
        Answer::Rejected { why, .. } => Some(why),
        _ => None,
    })
}

/// Requests that write nothing must not wait for a disk that will never respond.
#[test]
fn a_node_with_a_failed_disk_answers_requests_that_need_no_write() {
    let mut node = node();
    let (given, _) = ask(&mut node, Ask::Append(append(1..=2)));
    done(&mut node, given);
    let (given, _) = ask(&mut node, finish(2));
    done(&mut node, given);
    let (_, waits) = ask(
        &mut node,
        Ask::Append(Append {
            segment: LogSegment(2),
            ..append([])
        }),
    );
    assert_eq!(waits, None, "the disk is still writing");
    let actions = node.step(NodeEvent::PersistFailed, Duration::ZERO);
    assert_eq!(actions.len(), 1, "{actions:?}");
    let segment = SEGMENT;
    assert_eq!(
        ask(&mut node, finish(2)).1,
        Some(Answer::Finished { log: LOG, segment })
    );
    let log = ChannelId(9);
    let through = SEGMENT;
    let trimmed = Answer::Trimmed { log, through };
    assert_eq!(ask(&mut node, Ask::Trim { log, through }).1, Some(trimmed));
    let log = LOG;
    let through = SEGMENT;
    let (_, refused) = ask(&mut node, Ask::Trim { log, through });
    assert_eq!(rejected(refused), Some(Reject::ReadOnly));
}

/// The node must refuse oversized records itself. If the journal refused them, the node would
/// mistake that for a failed disk.
#[test]
fn only_records_that_no_journal_can_store_are_refused() {
    let mut node = node();
    let edge = u64::MAX / 2;
    let open_at = |first| Append {
        segment: LogSegment(2),
        open: Some(open(first)),
        ..append([])
    };
    let far = |segment| Append {
        segment: LogSegment(segment),
        ..append([])
    };
    let forged = [
        Ask::Append(open_at(edge + 1)),
        Ask::Append(far(edge + 1)),
        Ask::Append(Append {
            committed: Lsn(edge + 1),
            ..append(1..=1)
        }),
        finish(u64::MAX),
        Ask::Trim {
            log: LOG,
            through: LogSegment(u64::MAX),
        },
    ];
    let (given, _) = ask(&mut node, Ask::Append(append(1..=1)));
    done(&mut node, given);
    for request in forged {
        let (given, answer) = ask(&mut node, request.clone());
        assert_eq!(given, None, "{request:?}");
        assert_eq!(rejected(answer), Some(Reject::Damaged), "{request:?}");
    }
    let payload = Bytes::from(vec![0; MAX_RECORD_BYTES + 1]);
    let too_large = Append {
        entries: vec![Entry::new(LOG, Lsn(2), payload)],
        ..append([])
    };
    let (given, answer) = ask(&mut node, Ask::Append(too_large));
    assert_eq!(given, None);
    let lsn = Lsn(2);
    assert_eq!(rejected(answer), Some(Reject::TooLarge { lsn }));
    let (given, _) = ask(&mut node, Ask::Append(append(1..=2)));
    assert!(given.is_some(), "it continues");
}

/// The second promise is below the first. Recording it would stop the node, for all logs.
#[test]
fn a_log_may_be_sealed_twice_in_one_request() {
    let mut node = node();
    let one = |epoch| SealRequest {
        log: LOG,
        segment: SEGMENT,
        epoch: Epoch(epoch),
    };
    let (given, _) = ask(&mut node, Ask::Seal(vec![one(9), one(8)]));
    let actions = done(&mut node, given);
    let [NodeAction::Reply { reply, .. }] = &actions[..] else {
        panic!("{actions:?}");
    };
    let Answer::Sealed(sealed) = &reply.answer else {
        panic!("{reply:?}");
    };
    let promises: Vec<Epoch> = sealed.iter().map(|s| s.promise).collect();
    assert_eq!(promises, [Epoch(9), Epoch(9)], "8 came too late");
}

/// A large entry can't wait for an empty queue, which never happens while other logs write.
#[test]
fn an_entry_above_the_limit_is_accepted_while_others_write() {
    let mut node = node();
    let of = |log: u32, bytes: usize| {
        let log = ChannelId(log);
        let payload = Bytes::from(vec![0; bytes]);
        Ask::Append(Append {
            log,
            entries: vec![Entry::new(log, Lsn(1), payload)],
            ..append([])
        })
    };
    assert!(ask(&mut node, of(1, 10)).0.is_some());
    assert!(ask(&mut node, of(2, 2 << 20)).0.is_some());
    let (_, busy) = ask(&mut node, of(3, 10));
    assert_eq!(rejected(busy), Some(Reject::Busy));
}

/// If the node answered that it had lost entries, the writer would give up a good disk.
#[test]
fn entries_beyond_a_sealed_end_do_not_count_as_lost() {
    let mut node = node();
    let (given, _) = ask(&mut node, Ask::Append(append(1..=9)));
    done(&mut node, given);
    let (given, _) = ask(&mut node, finish(5));
    done(&mut node, given);
    let next = Append {
        acknowledged: Lsn(9),
        ..append([10])
    };
    let (_, refused) = ask(&mut node, Ask::Append(next));
    assert_eq!(rejected(refused), Some(Reject::Ended { end: Lsn(5) }));
}

/// After a promise to an impossibly high epoch, no writer could ever write the log again.
#[test]
fn impossible_epochs_are_refused() {
    let mut node = node();
    let epoch = Epoch(u64::MAX);
    let log = LOG;
    let segment = SEGMENT;
    let open = SegmentOpen { epoch, ..open(1) };
    let forged = [
        Ask::Seal(vec![SealRequest {
            log,
            segment,
            epoch,
        }]),
        Ask::Append(Append {
            epoch,
            open: Some(open.clone()),
            ..append([])
        }),
        Ask::Repair(Repair {
            log,
            segment,
            epoch,
            end: None,
            open,
            entries: Vec::new(),
        }),
    ];
    for request in forged {
        let (given, answer) = ask(&mut node, request.clone());
        assert_eq!(given, None, "{request:?}");
        assert_eq!(rejected(answer), Some(Reject::Damaged), "{request:?}");
    }
    assert!(ask(&mut node, Ask::Append(append(1..=1))).0.is_some());
}

/// An answer without entries would count as proof that the segment was empty.
#[test]
fn a_disk_that_trimmed_a_segment_has_no_authority_over_it() {
    let mut node = node();
    let (given, _) = ask(&mut node, Ask::Append(append(1..=9)));
    done(&mut node, given);
    let log = LOG;
    let through = SEGMENT;
    let (given, _) = ask(&mut node, Ask::Trim { log, through });
    done(&mut node, given);
    for (segment, authority) in [
        (SEGMENT, Authority::DataLoss),
        (SEGMENT.next(), Authority::Authoritative),
    ] {
        let epoch = Epoch(9);
        let one = SealRequest {
            log,
            segment,
            epoch,
        };
        let (given, at_once) = ask(&mut node, Ask::Seal(vec![one]));
        let later = given.map(|given| done(&mut node, Some(given)));
        let later = later.into_iter().flatten().find_map(|action| match action {
            NodeAction::Reply { reply, .. } => Some(reply.answer),
            _ => None,
        });
        let Some(Answer::Sealed(at)) = at_once.or(later) else {
            panic!("no answer");
        };
        assert_eq!(at[0].authority, authority);
    }
}

const SILENCE: Duration = Duration::from_millis(200);
const WRITER: Caller = Caller(1);
const STANDBY: Caller = Caller(2);

fn request(caller: Caller, ask: Ask) -> NodeEvent {
    let request = Request {
        cluster: ClusterId([7; 16]),
        storage: Some(DISK),
        sender: owner(),
        ask,
    };
    NodeEvent::Request { caller, request }
}

fn one_way_heartbeat(epoch: Epoch) -> NodeEvent {
    let at = vec![LogHeartbeat {
        log: LOG,
        epoch,
        segment: SEGMENT,
        committed: Lsn(1),
    }];
    let nonce = Heartbeat::ONE_WAY;
    request(WRITER, Ask::Heartbeat(Heartbeat { nonce, at }))
}

/// Returns a node that has just heard the writer, and holds a standby's long-poll request about it.
fn watched_node() -> Node {
    let mut node = node();
    let (given, _) = ask(&mut node, Ask::Append(append(1..=1)));
    done(&mut node, given);
    let logs = vec![LOG];
    let detail = Detail::WriterAfterSilence(SILENCE);
    let watch = request(STANDBY, Ask::Inspect(Inspect { logs, detail }));
    assert_eq!(node.step(watch, Duration::ZERO), []);
    node
}

fn tells(actions: &[NodeAction], caller: Caller) -> bool {
    actions
        .iter()
        .any(|action| matches!(action, NodeAction::Reply { to, .. } if *to == caller))
}

#[test]
fn nothing_is_sent_until_a_writer_falls_silent() {
    let mut node = watched_node();
    for heartbeat in 1..=10 {
        assert_eq!(
            node.step(one_way_heartbeat(EPOCH), SILENCE / 2 * heartbeat),
            []
        );
    }
    assert_eq!(node.wake_at(), Some(SILENCE * 6));
    assert!(tells(&node.step(NodeEvent::Tick, SILENCE * 6), STANDBY));
    assert_eq!(node.wake_at(), None);
}

#[test]
fn a_standby_is_told_at_once_of_a_writer_that_left_or_was_replaced() {
    let seal = SealRequest {
        log: LOG,
        segment: SEGMENT,
        epoch: Epoch(4),
    };
    for event in [
        NodeEvent::Disconnected { caller: WRITER },
        request(Caller(3), Ask::Seal(vec![seal])),
    ] {
        assert!(tells(&watched_node().step(event, Duration::ZERO), STANDBY));
    }
}

#[test]
fn a_one_way_heartbeat_of_a_fenced_writer_is_answered() {
    let actions = watched_node().step(one_way_heartbeat(Epoch(2)), Duration::ZERO);
    assert!(tells(&actions, WRITER));
}
