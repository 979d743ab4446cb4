//! How often readers ask log-nodes, and what they report for lost or unreadable entries.

use bytes::Bytes;

use super::*;
use crate::{
    gap::LOST_POSITIONS,
    testing::{disk, head, owner, segment, three_copies},
};

const LOG: ChannelId = ChannelId(1);
const SECOND: Duration = Duration::from_secs(1);

fn reader(next: u64) -> Reader {
    let options = ReaderOptions {
        cluster: ClusterId([7; 16]),
        log: LOG,
        owner: owner(),
        zone: None,
        bytes_max: 1 << 20,
        resend_after: SECOND / 2,
        wait_max: SECOND,
        poll_interval: Duration::from_millis(5),
        unread_max: 30 * SECOND,
    };
    Reader::new(options, Lsn(next))
}

fn answer(reader: &mut Reader, n: u8, lsns: std::ops::RangeInclusive<u64>, now: Duration) -> usize {
    let entry = |lsn| Entry::new(LOG, Lsn(lsn), Bytes::new());
    let reply = Reply {
        storage: disk(n),
        credits: 0,
        answer: Answer::Entries(Entries {
            log: LOG,
            segment: LogSegment(1),
            entries: lsns.map(entry).collect(),
            committed: Lsn(100),
            end: None,
        }),
    };
    let from = format!("n{n}").into();
    requests(&reader.step(ReaderEvent::Reply { from, reply }, now))
}

fn requests(actions: &[ReaderAction]) -> usize {
    let sent = actions.iter();
    sent.filter(|action| matches!(action, ReaderAction::Send { .. }))
        .count()
}

/// A reader that waits at the end of a log has asked all its log-nodes after a while. If it sent a
/// new request for each of their late answers, this would never end.
#[test]
fn a_late_answer_causes_no_further_request() {
    let mut reader = reader(1);
    let open = segment(1, SegmentState::Open, three_copies());
    let view = LogView {
        head: Some(head(1)),
        segments: [(LogSegment(1), open)].into(),
        list_ref: None,
    };
    let mut now = Duration::ZERO;
    assert_eq!(requests(&reader.step(ReaderEvent::View(view), now)), 1);
    for _ in 1..3 {
        now += SECOND;
        assert_eq!(requests(&reader.step(ReaderEvent::Tick, now)), 1);
    }
    assert_eq!(answer(&mut reader, 0, 1..=3, now), 1, "what is next");
    assert_eq!(answer(&mut reader, 1, 1..=3, now), 0);
    assert_eq!(answer(&mut reader, 2, 1..=3, now), 0);
    now += Duration::from_millis(50);
    assert_eq!(requests(&reader.step(ReaderEvent::Tick, now)), 0);
    assert_eq!(reader.next(), Lsn(4));
    // The reader continues without any further answer.
    now += SECOND;
    assert_eq!(requests(&reader.step(ReaderEvent::Tick, now)), 1);
}

/// A log whose first segment has 90 entries. The next segment begins after a gap of `gap`
/// positions.
fn view(gap: u64) -> LogView {
    let ended = segment(1, SegmentState::Sealed { end: Lsn(90) }, three_copies());
    let open = segment(91 + gap, SegmentState::Open, three_copies());
    LogView {
        head: Some(head(2)),
        segments: [(LogSegment(1), ended), (LogSegment(2), open)].into(),
        list_ref: None,
    }
}

/// Checks what a reader of this view does first when its next entry is `next`.
#[track_caller]
fn check(gap: u64, next: u64, expect: &str) {
    let mut reader = reader(next);
    let mut actions = reader.step(ReaderEvent::View(view(gap)), SECOND);
    let did = match actions.pop() {
        Some(ReaderAction::Send { request, .. }) => match request.ask {
            Ask::Read(read) => format!("reads {} of {}", read.from, read.segment),
            other => panic!("{other:?}"),
        },
        Some(ReaderAction::Lost { through, .. }) => format!("lost through {through}"),
        Some(ReaderAction::Trimmed { first }) => format!("trimmed, first is {first}"),
        other => panic!("{other:?}"),
    };
    assert_eq!(did, expect);
}

#[test]
fn a_reader_beyond_the_new_end_is_told() {
    check(0, 91, "reads 91 of 2");
    check(0, 95, "reads 95 of 2");
    let gap = LOST_POSITIONS;
    check(gap, 90, "reads 90 of 1");
    check(gap, 91, "lost through 1000000000090");
    check(gap, 92, "trimmed, first is 1000000000091");
    check(gap, 95, "trimmed, first is 1000000000091");
    check(gap, 1_000_000_000_091, "reads 1000000000091 of 2");
}

/// A log-node answers that it has nothing in the first segment after entry 40.
fn lacking_answer(n: u8) -> ReaderEvent {
    let entries = Entries {
        log: LOG,
        segment: LogSegment(1),
        entries: Vec::new(),
        committed: Lsn(40),
        end: None,
    };
    ReaderEvent::Reply {
        from: format!("n{n}").into(),
        reply: Reply {
            storage: disk(n),
            credits: 0,
            answer: Answer::Entries(entries),
        },
    }
}

/// Steps the reader for this many seconds. Returns its actions other than requests.
fn wait(reader: &mut Reader, now: &mut Duration, seconds: u32) -> Vec<ReaderAction> {
    let until = *now + seconds * SECOND;
    let mut did = Vec::new();
    while *now < until {
        *now = reader.wake_at().max(*now + SECOND / 1000);
        did.extend(reader.step(ReaderEvent::Tick, *now));
    }
    did.retain(|action| !matches!(action, ReaderAction::Send { .. } | ReaderAction::ReadView));
    did
}

/// Readers of a segment without a copy must not wait silently forever.
#[test]
fn a_reader_reports_an_entry_that_stays_unreadable() {
    let mut reader = reader(41);
    let mut now = SECOND;
    reader.step(ReaderEvent::View(view(0)), now);
    assert_eq!(wait(&mut reader, &mut now, 20), []);
    reader.step(lacking_answer(2), now);
    let did = wait(&mut reader, &mut now, 20);
    assert!(
        matches!(
            &did[0],
            ReaderAction::Unreadable {
                segment: LogSegment(1),
                ..
            }
        ),
        "{did:?}"
    );
}

#[test]
fn a_reader_that_was_busy_asks_again_before_it_gives_up() {
    let mut reader = reader(41);
    let now = SECOND;
    reader.step(ReaderEvent::View(view(0)), now);
    let did = reader.step(ReaderEvent::Tick, now + 100 * SECOND);
    assert!(matches!(did[..], [ReaderAction::Send { .. }]), "{did:?}");
}

#[test]
fn entries_are_lost_once_all_disks_that_may_have_had_them_are_given_up() {
    let mut reader = reader(41);
    let mut now = SECOND;
    reader.step(ReaderEvent::View(view(0)), now);
    reader.step(lacking_answer(2), now);
    reader.step(ReaderEvent::GivenUpDisks([disk(0)].into()), now);
    assert_eq!(wait(&mut reader, &mut now, 5), []);
    reader.step(ReaderEvent::GivenUpDisks([disk(0), disk(1)].into()), now);
    assert_eq!(
        wait(&mut reader, &mut now, 5),
        [],
        "the third disk may have received them"
    );
    reader.step(lacking_answer(2), now);
    let through = Lsn(90);
    let epoch = Epoch(1);
    let lost = ReaderAction::Lost { through, epoch };
    assert_eq!(wait(&mut reader, &mut now, 5), [lost]);
    assert_eq!(reader.next(), Lsn(91));
}
