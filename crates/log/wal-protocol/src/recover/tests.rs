//! Where a segment ends if holders are given up, report wrong lengths or stop responding, and which
//! nodes get a copy.

use super::{last_segment::LastSegment, *};
use crate::{
    Entry,
    messages::{Answer, Ask, Authority, Entries, Read, SealReply},
    meta::SegmentState,
    place::CopyRule,
    testing::{disk, head, nodes, owner, segment, three_copies},
};

const LOG: ChannelId = ChannelId(1);
const SEGMENT: LogSegment = LogSegment(1);
const EPOCH: Epoch = Epoch(2);

/// The answer of a holder that has everything up to `len`, and was told that everything up to
/// `committed` is committed.
fn seal_reply(len: u64, committed: u64) -> SealReply {
    SealReply {
        log: LOG,
        segment: SEGMENT,
        epoch: EPOCH,
        promise: EPOCH,
        len_certain: Lsn(len),
        len_possible: Lsn(len),
        committed: Lsn(committed),
        authority: Authority::Authoritative,
    }
}

/// Checks where a segment that begins after 2 ends. `said` contains the last entry of each holder
/// that has answered, `given_up` the disks that were given up.
#[track_caller]
fn check(said: [Option<u64>; 3], committed: u64, given_up: &[u8], expect: Option<u64>) {
    let open = segment(3, SegmentState::Open, three_copies());
    let mut last = LastSegment::new(SEGMENT, open);
    for (n, len) in (0..).zip(said) {
        if let Some(len) = len {
            let from = format!("n{n}").into();
            last.on_seal_reply(&from, disk(n), seal_reply(len, committed));
        }
    }
    let given_up = given_up.iter().map(|n| LostDisk {
        storage: disk(*n),
        forfeit: true,
        reason: "".into(),
    });
    let found = last.decide(&given_up.collect::<Vec<_>>()).ok();
    assert_eq!(found.map(|end| end.0), expect);
}

/// If two disks are given up, the log must not be cut off before the third holder has reported what
/// it has.
#[test]
fn given_up_disks_do_not_outvote_other_holders() {
    check([None, None, Some(7)], 0, &[], None);
    check([None, None, None], 0, &[0, 1], None);
    check([None, None, Some(7)], 0, &[0, 1], Some(7));
    check([None, Some(5), None], 0, &[0], None);
    check([None, Some(5), Some(7)], 0, &[0], Some(7));
    check([None, None, None], 0, &[0, 1, 2], Some(2));
}

/// A disk may have lost its last entries without knowing it, while another one that has them
/// answers a moment after the end was found. A longer tail then replaces the shorter one.
#[test]
fn a_longer_tail_counts_as_long_as_no_end_is_recorded() {
    let open = segment(3, SegmentState::Open, three_copies());
    let mut last = LastSegment::new(SEGMENT, open);
    let mut hear = |n: u8, len| {
        last.on_seal_reply(&format!("n{n}").into(), disk(n), seal_reply(len, 0));
        last.decide(&[]).ok().map(|end| end.0)
    };
    assert_eq!(
        [hear(0, 5), hear(1, 4), hear(2, 7)],
        [None, Some(5), Some(7)]
    );
}

/// A disk may have lost its last entries without knowing it, while another holder is behind. If
/// that one was told that more is committed, these two must not cut off what the third one
/// acknowledged.
#[test]
fn an_end_below_a_committed_entry_waits_for_all_holders() {
    check([Some(5), Some(5), None], 5, &[], Some(5));
    check([Some(5), Some(5), None], 7, &[], None);
    check([Some(5), Some(5), Some(7)], 7, &[], Some(7));
    // No holder is left that could have more.
    check([Some(5), Some(5), Some(5)], 7, &[], Some(5));
    check([Some(5), Some(5), None], 7, &[2], Some(5));
}

/// A recovery of a log whose last segment is held by n0, n1 and n2. n3 is available as well.
struct Recovery {
    recoverer: Recoverer,
    now: Duration,
}

impl Recovery {
    fn begin() -> Self {
        let options = RecoverOptions {
            cluster: ClusterId([7; 16]),
            log: LOG,
            owner: owner(),
            epoch: EPOCH,
            batch_bytes: 1 << 20,
            resend_after: Duration::from_millis(500),
            replace_after: Duration::from_secs(3),
            copies: CopyRule::default(),
        };
        let mut recovery = Self {
            recoverer: Recoverer::new(options),
            now: Duration::ZERO,
        };
        let registered = nodes(&["a", "b", "c", "b"]);
        recovery.step(RecoverEvent::Nodes(registered, Vec::new()));
        recovery.step(RecoverEvent::Start);
        let open = segment(1, SegmentState::Open, three_copies());
        let claims = recovery.step(RecoverEvent::View(LogView {
            head: Some(head(SEGMENT.0)),
            segments: [(SEGMENT, open)].into(),
            list_ref: None,
        }));
        recovery.applied(&claims);
        assert_eq!(recovery.recoverer.epoch(), Some(EPOCH));
        recovery
    }

    fn step(&mut self, event: RecoverEvent) -> Vec<RecoverAction> {
        self.recoverer.step(event, self.now)
    }

    /// Tells the recoverer that the transaction in `actions` was applied.
    #[track_caller]
    fn applied(&mut self, actions: &[RecoverAction]) -> Vec<RecoverAction> {
        let id = actions.iter().find_map(|action| match action {
            RecoverAction::Txn { id, .. } => Some(*id),
            _ => None,
        });
        let id = id.unwrap_or_else(|| panic!("no transaction: {actions:?}"));
        let outcome = TxnOutcome::Applied;
        self.step(RecoverEvent::Txn { id, outcome })
    }

    fn answer(&mut self, n: u8, answer: Answer) -> Vec<RecoverAction> {
        let reply = Reply {
            storage: disk(n),
            credits: 0,
            answer,
        };
        let from = format!("n{n}").into();
        self.step(RecoverEvent::Reply { from, reply })
    }

    fn answer_seal(&mut self, n: u8, len: u64) -> Vec<RecoverAction> {
        self.answer(n, Answer::Sealed(vec![seal_reply(len, 0)]))
    }

    /// Answers a read as holder `n`, with the entries from `read.from` to `last`.
    fn answer_read(&mut self, n: u8, read: Read, last: u64) -> Vec<RecoverAction> {
        let entry = |lsn| Entry::new(LOG, Lsn(lsn), "row".into());
        self.answer(
            n,
            Answer::Entries(Entries {
                log: LOG,
                segment: SEGMENT,
                entries: (read.from.0..=last).map(entry).collect(),
                committed: Lsn(0),
                end: None,
            }),
        )
    }
}

fn requests(actions: &[RecoverAction]) -> Vec<(&str, &Ask)> {
    let sent = actions.iter().filter_map(|action| match action {
        RecoverAction::Send { to, request } => Some((&**to, &request.ask)),
        _ => None,
    });
    sent.collect()
}

/// Which node is read, and from which entry on.
#[track_caller]
fn read(actions: &[RecoverAction]) -> (u8, Read) {
    let found = requests(actions)
        .into_iter()
        .find_map(|(to, ask)| match ask {
            Ask::Read(read) => Some((to[1..].parse().expect("a number"), *read)),
            _ => None,
        });
    found.unwrap_or_else(|| panic!("no node is read: {actions:?}"))
}

/// If the recovery kept asking this holder for entries that it does not have, the log would never
/// open.
#[test]
fn recovery_does_not_wait_for_a_holder_that_lost_entries() {
    for forgets_promises in [false, true] {
        let mut recovery = Recovery::begin();
        recovery.answer_seal(0, 7);
        let found = recovery.answer_seal(1, 5);
        let (of, wanted) = read(&found);
        assert_eq!((of, wanted.from), (0, Lsn(6)));
        if forgets_promises {
            let authority = Authority::DataLoss;
            let lost = SealReply {
                authority,
                ..seal_reply(5, 0)
            };
            recovery.answer(0, Answer::Sealed(vec![lost]));
        } else {
            recovery.answer_read(0, wanted, 5);
        }
        let decided = recovery.answer_seal(2, 5);
        let opened = recovery.applied(&decided);
        let ended = opened.iter().find_map(|action| match action {
            RecoverAction::Opened(opened) => opened.ended,
            _ => None,
        });
        assert_eq!(ended, Some((SEGMENT, Lsn(5))));
    }
}

/// The log must open without the lost holders: the end is known, and the remaining one has all
/// entries.
#[test]
fn recovery_finishes_without_a_holder_that_left_after_answering() {
    let mut recovery = Recovery::begin();
    recovery.answer_seal(0, 7);
    recovery.answer_seal(1, 5);
    let mut sent = Vec::new();
    for _ in 0..10 {
        recovery.now += Duration::from_millis(500);
        sent = recovery.step(RecoverEvent::Tick);
        sent.extend(recovery.answer_seal(0, 7));
    }
    let (of, wanted) = read(&sent);
    let sent = recovery.answer_read(of, wanted, 7);
    let repaired = requests(&sent)
        .into_iter()
        .filter_map(|(to, ask)| match ask {
            Ask::Repair(repair) => Some((to, repair.entries.len())),
            _ => None,
        });
    assert!(
        repaired.collect::<Vec<_>>().contains(&("n3", 7)),
        "{sent:?}"
    );
}
