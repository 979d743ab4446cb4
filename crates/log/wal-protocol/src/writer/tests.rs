//! When the writer needs to be called, and how it handles an entry that is refused or large.

use std::ops::Range;

use crate::{
    messages::{Answer, Append, Ask, Heartbeat, HeartbeatReply, Reject},
    meta::SegmentState,
    place::CopyRule,
    recover::Opened,
    testing::{disk, head, nodes, owner, segment, three_copies},
};

use super::*;

const HEARTBEAT: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);

fn writer() -> Writer {
    let opened = Opened {
        head: head(1),
        descriptor: segment(1, SegmentState::Open, three_copies()),
        ended: None,
    };
    let options = WriterOptions {
        cluster: ClusterId([0; 16]),
        log: ChannelId(0),
        owner: owner(),
        window_bytes: 1 << 20,
        window_entries: 100,
        batch_bytes: 1 << 16,
        segment_bytes: 1 << 20,
        segment_age: SECOND * 60,
        heartbeat_interval: HEARTBEAT,
        resend_after: SECOND,
        lag_bytes_max: 1 << 20,
        stall_timeout: SECOND,
        roll_pause: SECOND,
        full_after: SECOND,
        copies: CopyRule::default(),
    };
    Writer::open(options, opened, Duration::ZERO).0
}

/// Each strong read requests a confirmation. If these requests delayed [`WriterEvent::Tick`], a log
/// whose nodes were full would accept no writes while it is read.
#[test]
fn questions_do_not_delay_the_next_tick() {
    let mut writer = writer();
    let mut now = Duration::ZERO;
    for token in 1..=20 {
        now += HEARTBEAT / 10;
        drop(writer.step(WriterEvent::Confirm { token }, now));
    }
    assert!(writer.wake_at() <= HEARTBEAT);
    drop(writer.step(WriterEvent::Tick, now));
    assert_eq!(writer.wake_at(), now + HEARTBEAT);
}

fn append(writer: &mut Writer, token: u64, bytes: usize, now: Duration) -> Vec<WriterAction> {
    let payload = vec![0; bytes].into();
    let append = AppendRequest { token, payload };
    writer.step(WriterEvent::Append(append), now)
}

/// The appends that are sent to the first log-node.
fn appends(actions: &[WriterAction]) -> Vec<&Append> {
    let sent = actions.iter().filter_map(|action| match action {
        WriterAction::Send { to, request } if **to == *"n0" => Some(&request.ask),
        _ => None,
    });
    sent.filter_map(|ask| match ask {
        Ask::Append(append) => Some(append),
        _ => None,
    })
    .collect()
}

fn answer(writer: &mut Writer, node: u8, answer: Answer, now: Duration) -> Vec<WriterAction> {
    answer_with(writer, node, 1 << 20, answer, now)
}

fn answer_with(
    writer: &mut Writer,
    node: u8,
    credits: u64,
    answer: Answer,
    now: Duration,
) -> Vec<WriterAction> {
    let reply = Reply {
        storage: disk(node),
        credits,
        answer,
    };
    let from = format!("n{node}").into();
    writer.step(WriterEvent::Reply { from, reply }, now)
}

fn durable(writer: &mut Writer, node: u8, lsn: u64, now: Duration) -> Vec<WriterAction> {
    let segment = writer.head().segment;
    holds(writer, node, (segment, lsn), now)
}

fn refuse(writer: &mut Writer, node: u8, why: Reject, now: Duration) -> Vec<WriterAction> {
    let refused = Answer::Rejected {
        log: ChannelId(0),
        segment: writer.head().segment,
        epoch: Epoch(1),
        why,
    };
    answer(writer, node, refused, now)
}

fn fates(actions: &[WriterAction]) -> Vec<(u64, AppendOutcome)> {
    let done = actions.iter().filter_map(|action| match action {
        WriterAction::Done { token, outcome } => Some((*token, *outcome)),
        _ => None,
    });
    done.collect()
}

/// If such an entry were resent repeatedly, from one log-node to the next, each would give up its
/// disk over it.
#[test]
fn an_entry_that_log_nodes_refuse_for_good_is_answered_with_an_error() {
    let mut writer = writer();
    let now = HEARTBEAT;
    for token in 1..=3 {
        drop(append(&mut writer, token, 10, now));
    }
    let why = Reject::TooLarge { lsn: Lsn(2) };
    let actions = refuse(&mut writer, 0, why, now);
    assert_eq!(
        fates(&actions),
        [],
        "the entry before it is not committed yet"
    );
    assert!(!writer.accepts_appends());
    let late = now + Duration::from_millis(1100);
    let again = writer.step(WriterEvent::Tick, late);
    let again = appends(&again);
    let again = again.iter().flat_map(|a| &a.entries).map(|e| e.lsn);
    assert_eq!(again.max(), Some(Lsn(1)), "it is not sent again");
    drop(durable(&mut writer, 0, 1, late));
    let actions = durable(&mut writer, 1, 1, late);
    let [(1, AppendOutcome::Done { .. })] = fates(&actions)[..] else {
        panic!("{actions:?}");
    };
    let truncation = actions.iter().find_map(|action| match action {
        WriterAction::Txn { id, .. } => Some(*id),
        _ => None,
    });
    let id = truncation.expect("the segment ends before it");
    let outcome = TxnOutcome::Applied;
    let actions = writer.step(WriterEvent::Txn { id, outcome }, late);
    let rejected = |token, why| (token, AppendOutcome::Rejected(why));
    let expected = [
        rejected(2, AppendRejected::TooLarge),
        rejected(3, AppendRejected::Busy),
    ];
    assert_eq!(fates(&actions), expected);
    drop(append(&mut writer, 4, 10, late));
    assert_eq!(writer.last(), Lsn(2));
    drop(durable(&mut writer, 0, 2, late));
    let actions = durable(&mut writer, 1, 2, late);
    let [(4, AppendOutcome::Done { lsn: Lsn(2), .. })] = fates(&actions)[..] else {
        panic!("{actions:?}");
    };
}

/// If a large entry made nodes count as slow, they would be left out, or the log would move to
/// other nodes that would then count as slow as well.
#[test]
fn one_large_entry_does_not_make_a_log_node_slow() {
    let mut writer = writer();
    let mut now = HEARTBEAT;
    for node in 0..3 {
        drop(durable(&mut writer, node, 0, now));
    }
    // More than a node may lag, and more than it can write in the usual time.
    let large = 64 << 20;
    let sent = append(&mut writer, 1, large, now);
    assert_eq!(appends(&sent).len(), 1);
    for _ in 0..15 {
        now += HEARTBEAT;
        let again = writer.step(WriterEvent::Tick, now);
        assert_eq!(appends(&again), Vec::<&Append>::new(), "it is sent once");
    }
    for node in 0..2 {
        drop(durable(&mut writer, node, 1, now));
    }
    assert_eq!(writer.committed(), Lsn(1));
    now += HEARTBEAT;
    drop(writer.step(WriterEvent::Tick, now));
    assert!(writer.buffered_bytes() > large as u64, "the third gets it");
    drop(durable(&mut writer, 2, 1, now));
    assert_eq!(writer.buffered_bytes(), 0);
}

/// The lost copy of a replaced or truncated disk must not count towards a quorum.
#[test]
fn a_lost_copy_does_not_count_towards_later_acknowledgements() {
    let len = Lsn(0);
    let storage = disk(9);
    for why in [
        Reject::LostEntries { len },
        Reject::Storage { storage },
        Reject::ReadOnly,
    ] {
        let mut writer = writer();
        drop(append(&mut writer, 1, 10, HEARTBEAT));
        drop(durable(&mut writer, 0, 1, HEARTBEAT));
        match why {
            Reject::Storage { .. } => {
                let log = ChannelId(0);
                let segment = LogSegment(1);
                let epoch = Epoch(1);
                let refused = Answer::Rejected {
                    log,
                    segment,
                    epoch,
                    why,
                };
                let reply = Reply {
                    storage,
                    credits: 0,
                    answer: refused,
                };
                let from = "n0".into();
                drop(writer.step(WriterEvent::Reply { from, reply }, HEARTBEAT));
            }
            _ => drop(refuse(&mut writer, 0, why, HEARTBEAT)),
        }
        let actions = durable(&mut writer, 1, 1, HEARTBEAT);
        assert_eq!(fates(&actions), [], "{why}: there is one copy");
        let actions = durable(&mut writer, 2, 1, HEARTBEAT);
        assert_eq!(fates(&actions).len(), 1, "{why}");
    }
}

fn transaction(actions: &[WriterAction]) -> Option<u64> {
    actions.iter().find_map(|action| match action {
        WriterAction::Txn { id, .. } => Some(*id),
        _ => None,
    })
}

/// A writer whose segment has become large with entry 1, and the next segment, which log-nodes are
/// asked to open.
fn rolling(now: Duration) -> (Writer, LogSegment) {
    let mut writer = writer();
    let registered = nodes(&["a", "b", "c"]);
    drop(writer.step(WriterEvent::Nodes(registered), HEARTBEAT));
    drop(append(&mut writer, 1, 2 << 20, HEARTBEAT));
    for node in 0..3 {
        drop(durable(&mut writer, node, 1, now));
    }
    let sent = writer.step(WriterEvent::Tick, now);
    let mut asked = appends(&sent).into_iter().map(|a| a.segment);
    let next = asked.find(|segment| *segment != LogSegment(1));
    (writer, next.expect("another segment is opened"))
}

/// Tells the writer that `node` has all entries of the segment up to `lsn`.
fn holds(
    writer: &mut Writer,
    node: u8,
    (segment, lsn): (LogSegment, u64),
    now: Duration,
) -> Vec<WriterAction> {
    let log = ChannelId(0);
    let epoch = Epoch(1);
    let lsn = Lsn(lsn);
    let held = Answer::Durable {
        log,
        segment,
        epoch,
        lsn,
    };
    answer(writer, node, held, now)
}

/// A log-node may learn the new end from a repair, before the writer does, and refuse the next
/// entry. The writer must not conclude that another one has taken over.
#[test]
fn a_roll_that_log_nodes_learn_first_is_not_a_take_over() {
    let mut now = Duration::from_secs(2);
    let (mut writer, next) = rolling(now);
    drop(holds(&mut writer, 0, (next, 1), now));
    let actions = holds(&mut writer, 1, (next, 1), now);
    let id = transaction(&actions).expect("the new segment has two holders");
    let outcome = TxnOutcome::Unknown;
    drop(writer.step(WriterEvent::Txn { id, outcome }, now));
    drop(append(&mut writer, 2, 10, now));
    now += HEARTBEAT;
    let end = Lsn(1);
    let actions = refuse(&mut writer, 0, Reject::Ended { end }, now);
    assert!(!writer.is_down(), "{actions:?}");
    assert!(actions.contains(&WriterAction::ReadView), "{actions:?}");
    let view = LogView {
        head: Some(LogHead {
            segment: next,
            ..head(1)
        }),
        ..LogView::default()
    };
    drop(writer.step(WriterEvent::View(view), now));
    assert_eq!(writer.head().segment, next);
    for node in 0..2 {
        drop(holds(&mut writer, node, (next, 2), now));
    }
    assert_eq!(writer.committed(), Lsn(2));
}

/// The new segment needs everything that is acknowledged. If its holders are always a moment later
/// than the old ones, a log that is written without a pause must still leave its segment.
#[test]
fn a_log_that_never_pauses_can_roll_to_slower_holders() {
    let mut now = Duration::from_secs(2);
    let (mut writer, next) = rolling(now);
    let mut decides = None;
    for lsn in 2..100 {
        now += HEARTBEAT / 10;
        drop(append(&mut writer, lsn, 10, now));
        for node in 0..2 {
            drop(durable(&mut writer, node, lsn, now));
        }
        for node in 0..2 {
            let actions = holds(&mut writer, node, (next, lsn - 1), now);
            decides = decides.or(transaction(&actions));
        }
        if now >= writer.wake_at() {
            drop(writer.step(WriterEvent::Tick, now));
        }
    }
    assert!(decides.is_some());
}

/// Each message after the lost one reports the gap. If each report caused everything to be sent
/// again, the messages would multiply.
#[test]
fn a_gap_is_filled_once() {
    let mut writer = writer();
    drop(durable(&mut writer, 0, 0, HEARTBEAT));
    let count = 50;
    for token in 1..=count {
        drop(append(&mut writer, token, 10, HEARTBEAT));
    }
    let mut again = 0;
    for _ in 1..count {
        let actions = refuse(&mut writer, 0, Reject::Behind { len: Lsn(0) }, HEARTBEAT);
        again += appends(&actions)
            .iter()
            .map(|a| a.entries.len())
            .sum::<usize>();
    }
    assert_eq!(again as u64, count);
    // The entries that were sent again were lost as well.
    let late = HEARTBEAT + Duration::from_secs(2);
    let actions = writer.step(WriterEvent::Tick, late);
    let last = appends(&actions).iter().flat_map(|a| &a.entries).count();
    assert_eq!(last as u64, count);
    let len = Lsn(0);
    let actions = refuse(&mut writer, 0, Reject::Behind { len }, late);
    assert!(!appends(&actions).is_empty(), "this is a new gap");
}

/// The numbers of an epoch's segments are limited, and the process must not exit when they run out.
#[test]
fn a_writer_that_runs_out_of_segment_numbers_steps_down() {
    let mut writer = writer();
    writer.attempts = 1 << 23;
    let actions = writer.step(WriterEvent::Tick, HEARTBEAT);
    let newer = Epoch(2);
    assert!(
        actions.contains(&WriterAction::SteppedDown { newer }),
        "{actions:?}"
    );
}

/// Confirms the epoch, like a log-node that answers a heartbeat.
fn confirm_heartbeat(
    writer: &mut Writer,
    node: u8,
    nonce: u64,
    now: Duration,
) -> Vec<WriterAction> {
    answer(writer, node, confirmation(nonce), now)
}

fn confirmation(nonce: u64) -> Answer {
    let at = vec![HeartbeatReply {
        log: ChannelId(0),
        epoch: Epoch(1),
        confirmed: true,
        promise: Epoch(1),
    }];
    Answer::Heartbeat { nonce, at }
}

/// The number of log-nodes that hold the segment and can continue with it.
fn usable(writer: &Writer) -> usize {
    writer.current.peers.iter().filter(|p| !p.excluded).count()
}

/// Runs the writer for a while. The first `taking` nodes accept all entries, and the first `there`
/// nodes answer heartbeats.
fn go_on(writer: &mut Writer, taking: u8, there: u8, time: Range<Duration>) {
    let mut now = time.start;
    while now < time.end {
        let mut actions = writer.step(WriterEvent::Tick, now);
        let segments: Vec<LogSegment> = writer.targets().map(|t| t.segment).collect();
        let last = writer.last.0;
        for (segment, node) in segments
            .iter()
            .flat_map(|s| (0..taking).map(move |n| (*s, n)))
        {
            actions.extend(holds(writer, node, (segment, last), now));
        }
        if let Some(id) = transaction(&actions) {
            let outcome = TxnOutcome::Applied;
            drop(writer.step(WriterEvent::Txn { id, outcome }, now));
        }
        for node in 0..there {
            drop(confirm_heartbeat(writer, node, writer.heartbeats, now));
        }
        now += HEARTBEAT;
    }
}

/// If the node were avoided for ten stall timeouts, the failure of a second log-node in the
/// meantime would stop the log.
#[test]
fn a_log_node_that_was_unavailable_is_used_again_at_once() {
    let check = |segment_bytes, there, copies| {
        let mut writer = writer();
        writer.options.segment_bytes = segment_bytes;
        // This much is carried over, so the next segment is large too.
        writer.options.batch_bytes = 4 << 20;
        drop(writer.step(WriterEvent::Nodes(nodes(&["a", "b", "c"])), HEARTBEAT));
        drop(append(&mut writer, 1, 2 << 20, HEARTBEAT));
        drop(append(&mut writer, 2, 2 << 20, HEARTBEAT));
        go_on(&mut writer, 2, there, SECOND..SECOND * 5);
        assert_eq!(usable(&writer), 2);
        go_on(&mut writer, 3, 3, SECOND * 5..SECOND * 6);
        assert_eq!(usable(&writer), copies, "{segment_bytes} {there}");
    };
    // The node is left out of the next segment, or of the rest of this one.
    check(1 << 20, 2, 3);
    check(1 << 30, 2, 3);
    // A node that is only slow has to wait. Otherwise it would be added and dropped repeatedly.
    check(1 << 20, 3, 2);
    check(1 << 30, 3, 2);
}

/// A node that has free space again must not stay avoided for ten stall timeouts.
#[test]
fn a_full_log_node_is_used_again_once_it_has_free_space() {
    for segment_bytes in [1 << 20, 1 << 30] {
        let mut writer = writer();
        writer.options.segment_bytes = segment_bytes;
        writer.options.batch_bytes = 4 << 20;
        drop(writer.step(WriterEvent::Nodes(nodes(&["a", "b", "c"])), HEARTBEAT));
        drop(append(&mut writer, 1, 2 << 20, HEARTBEAT));
        drop(refuse(&mut writer, 2, Reject::Full, HEARTBEAT));
        for tenth in 10..50 {
            let now = HEARTBEAT * tenth;
            let full = confirmation(writer.heartbeats);
            drop(answer_with(&mut writer, 2, 0, full, now));
            go_on(&mut writer, 2, 2, now..now + HEARTBEAT);
            assert_eq!(usable(&writer), 2, "{segment_bytes}");
        }
        go_on(&mut writer, 3, 3, SECOND * 5..SECOND * 7);
        assert_eq!(usable(&writer), 3, "{segment_bytes}");
    }
}

/// A segment may be as large as the window. It would then be written twice: once as the end of one
/// segment, once as the beginning of the next.
#[test]
fn a_log_written_at_full_speed_rolls_without_writing_anything_twice() {
    let mut writer = writer();
    drop(writer.step(WriterEvent::Nodes(nodes(&["a", "b", "c"])), HEARTBEAT));
    let entries = |actions: &[WriterAction]| -> Vec<(LogSegment, u64)> {
        let appends = appends(actions).into_iter();
        let entries = appends.flat_map(|a| a.entries.iter().map(move |e| (a.segment, e.lsn.0)));
        entries.collect()
    };
    let old = writer.current.segment;
    let mut now = SECOND;
    let mut sent = Vec::new();
    for token in 1..=8 {
        sent.extend(entries(&append(&mut writer, token, 1 << 17, now)));
    }
    for node in 0..3 {
        sent.extend(entries(&durable(&mut writer, node, 0, now)));
    }
    drop(writer.step(WriterEvent::Tick, now));
    let roll = writer.roll.as_ref().expect("the segment is large");
    let new = roll.target.segment;
    for node in 0..3 {
        sent.extend(entries(&holds(&mut writer, node, (old, 5), now)));
    }
    for token in 9..=12 {
        sent.extend(entries(&append(&mut writer, token, 1 << 17, now)));
    }
    for node in 0..3 {
        sent.extend(entries(&holds(&mut writer, node, (new, 12), now)));
    }
    assert_eq!(writer.committed(), Lsn(5));
    let mut actions = Vec::new();
    for node in 0..3 {
        actions.extend(holds(&mut writer, node, (old, 8), now));
    }
    sent.extend(entries(&actions));
    assert_eq!(
        writer.committed(),
        Lsn(8),
        "it is unknown which segment has the rest"
    );
    let expected = (1..=12).map(|lsn| (if lsn <= 8 { old } else { new }, lsn));
    assert_eq!(sent, expected.collect::<Vec<_>>());
    let id = transaction(&actions).expect("all that the old segment gets is committed");

    // If the metadata store does not answer, the old segment gets the entries as well.
    let mut late = writer.clone();
    now += HEARTBEAT;
    let actions = late.step(WriterEvent::Tick, now);
    assert_eq!(
        entries(&actions),
        (9..=12).map(|lsn| (old, lsn)).collect::<Vec<_>>()
    );
    drop(holds(&mut late, 0, (old, 12), now));
    drop(holds(&mut late, 1, (old, 12), now));
    assert_eq!(late.committed(), Lsn(12));

    let outcome = TxnOutcome::Applied;
    drop(writer.step(WriterEvent::Txn { id, outcome }, now));
    assert_eq!(writer.committed(), Lsn(12));
}

/// One of three is always the slowest. A log that is written at full speed must not continue with
/// only the other two because of that.
#[test]
fn appends_wait_for_a_slower_log_node_but_not_for_a_much_slower_one() {
    // The argument is the time that each node needs to write one entry.
    let check = |costs: [u32; 3], is_left: bool| {
        let mut writer = writer();
        let milli = Duration::from_millis(1);
        // For each node: until when it is writing, and the last entry that it has then.
        let mut writing = [(Duration::ZERO, 0); 3];
        let mut now = Duration::ZERO;
        while now < SECOND * 30 {
            now += milli;
            while writer.accepts_appends() {
                drop(append(&mut writer, 1, 1 << 16, now));
            }
            for (node, cost) in (0..).zip(costs) {
                let (until, held) = &mut writing[usize::from(node)];
                if now >= *until {
                    drop(durable(&mut writer, node, *held, now));
                    let lacked = writer.last.0 - *held;
                    *held = writer.last.0;
                    *until = now + milli * cost * u32::try_from(lacked).expect("few");
                }
            }
            if now >= writer.wake_at() {
                drop(writer.step(WriterEvent::Tick, now));
                let nonce = writer.heartbeats;
                (0..3).for_each(|node| drop(confirm_heartbeat(&mut writer, node, nonce, now)));
            }
        }
        assert_eq!(writer.current.peers[2].excluded, is_left, "{costs:?}");
    };
    check([5, 5, 5], false);
    check([5, 5, 8], false);
    check([5, 5, 25], true);
}

#[test]
fn answers_to_shared_heartbeats_settle_no_question() {
    let mut writer = writer();
    go_on(&mut writer, 3, 3, Duration::ZERO..SECOND);
    assert!(writer.is_idle());
    drop(writer.step(WriterEvent::Confirm { token: 1 }, SECOND));
    for (nonce, settles) in [(Heartbeat::ONE_WAY, false), (writer.heartbeats, true)] {
        for node in 0..3 {
            drop(confirm_heartbeat(&mut writer, node, nonce, SECOND));
        }
        assert_eq!(writer.is_idle(), settles);
    }
}
