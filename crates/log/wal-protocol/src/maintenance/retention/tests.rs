//! Nothing is deleted that may still be needed.

use holdfast_types::Lsn;

use super::*;
use crate::{
    meta::{ManifestRef, SegmentListRef},
    testing::{head, segment, three_copies},
};

const LOG: ChannelId = ChannelId(1);

/// A log of segments with ten entries each: sealed (`s`), in object storage (`t`), empty (`e`),
/// trimmed (`-`), and an open one at the end.
fn view(states: &str) -> LogView {
    let mut view = LogView::default();
    let mut number = 0;
    let mut add = |state: Option<SegmentState>, first| {
        number += 1;
        if let Some(state) = state {
            let descriptor = segment(first, state, three_copies());
            view.segments.insert(LogSegment(number), descriptor);
        }
    };
    let mut first = 1;
    for state in states.chars() {
        let end = Lsn(first + 9);
        let before = Lsn(first - 1);
        let state = match state {
            's' => Some(SegmentState::Sealed { end }),
            'e' => Some(SegmentState::Sealed { end: before }),
            't' => Some(SegmentState::Tiered {
                end,
                manifest: ManifestRef {
                    key: "x/wal/1/1/a/manifest".into(),
                    bytes: 1,
                    checksum: 1,
                },
            }),
            _ => None,
        };
        let empty = matches!(state, Some(SegmentState::Sealed { end }) if end == before);
        add(state, first);
        first += if empty { 0 } else { 10 };
    }
    add(Some(SegmentState::Open), first);
    view.head = Some(head(number));
    view
}

/// Each segment in object storage has 100 bytes, and has been there since the second that is its
/// number. The current time is second 1000.
#[track_caller]
fn check(states: &str, rule: (u64, u64), expect: u64) {
    let view = view(states);
    let stored = view.segments.iter().filter_map(|(segment, d)| {
        let stored = LocalCopy {
            since: Duration::from_secs(segment.0),
            bytes: 100,
        };
        matches!(d.state, SegmentState::Tiered { .. }).then_some(((LOG, *segment), stored))
    });
    let stored = stored.collect();
    let rule = LocalRetention {
        bytes: rule.0,
        age: Duration::from_secs(rule.1),
    };
    let last = view.head.as_ref().map_or(0, |head| head.segment.0);
    let held = [(LOG, (1..=last).map(LogSegment).collect())].into();
    let now = Duration::from_secs(1000);
    let dropped = droppable(&[(LOG, view)].into(), &held, &stored, rule, now);
    assert_eq!(dropped.get(&LOG).map_or(0, |s| s.0), expect, "{states}");
}

#[test]
fn only_prefixes_that_are_not_needed_are_deleted() {
    let all = (0, 0);
    let none = (1000, 5000);
    check("sss", all, 0);
    check("ttt", all, 3);
    check("ttt", none, 0);
    check("tts", all, 2);
    check("stt", all, 0);
    check("tets", all, 3);
    check("--tt", none, 2);
    check("--tt", all, 4);
    check("--st", all, 2);
    check("---", none, 3);
    // The segments of the first 2 seconds are old enough.
    check("tttt", (1000, 998), 2);
    check("tttt", (300, 5000), 1);
    check("tttt", (299, 5000), 2);
    check("tttt", (0, 5000), 4);
    check("", all, 0);
}

#[test]
fn segments_of_an_unknown_log_are_kept() {
    let held: BTreeMap<_, _> = [(LOG, vec![LogSegment(1)])].into();
    let rule = LocalRetention {
        bytes: 0,
        age: Duration::ZERO,
    };
    let no_head = [(LOG, LogView::default())].into();
    for logs in [BTreeMap::new(), no_head] {
        let dropped = droppable(&logs, &held, &BTreeMap::new(), rule, Duration::ZERO);
        assert!(dropped.is_empty());
    }
}

#[test]
fn objects_are_garbage_once_no_transaction_can_name_them() {
    let view = view("-st");
    let mine = "x/wal/1/1/a/";
    let check = |segment, folder| is_orphaned_upload(&view, LogSegment(segment), folder);
    assert!(check(1, mine), "trimmed");
    assert!(!check(2, mine), "it may still be recorded");
    assert!(!check(3, mine), "it is recorded");
    assert!(check(3, "x/wal/1/1/b/"), "another upload won");
    assert!(!check(4, mine), "open");
    assert!(!check(5, mine), "not begun");
    assert!(!is_orphaned_upload(
        &LogView::default(),
        LogSegment(1),
        mine
    ));
}

#[test]
fn a_segment_without_a_descriptor_goes_only_if_it_was_trimmed() {
    // The case, the last segment in a list that could not be read, a segment, and whether its copy
    // and its upload go. The head is at segment 4.
    let rows = [
        ("trimmed", None, 1, true),
        ("in the list", Some(1), 1, false),
        ("after the list", Some(1), 2, true),
        ("yet to begin", None, 4, false),
    ];
    let rule = LocalRetention {
        bytes: 0,
        age: Duration::ZERO,
    };
    for (name, listed, number, expected) in rows {
        let list_ref = listed.map(|through| SegmentListRef {
            through: LogSegment(through),
            end: Lsn(10),
            manifest: ManifestRef {
                key: "x/wal/1/lists/a".into(),
                bytes: 1,
                checksum: 1,
            },
        });
        let view = LogView {
            head: Some(head(4)),
            list_ref,
            ..LogView::default()
        };
        let segment = LogSegment(number);
        let is_orphaned = is_orphaned_upload(&view, segment, "x/wal/1/1/a/");
        assert_eq!(is_orphaned, expected, "{name}: the upload");
        let logs = BTreeMap::from([(LOG, view)]);
        let held = BTreeMap::from([(LOG, vec![segment])]);
        let dropped = droppable(&logs, &held, &BTreeMap::new(), rule, Duration::ZERO);
        assert_eq!(dropped.contains_key(&LOG), expected, "{name}: the copy");
    }
}

#[test]
fn a_copy_stays_until_this_node_has_opened_the_upload() {
    let logs = BTreeMap::from([(LOG, view("t"))]);
    let held = BTreeMap::from([(LOG, vec![LogSegment(1)])]);
    let rule = LocalRetention {
        bytes: 0,
        age: Duration::ZERO,
    };
    let dropped = droppable(&logs, &held, &BTreeMap::new(), rule, Duration::ZERO);
    assert!(dropped.is_empty());
}
