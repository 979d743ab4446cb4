//! A predicate that cannot fail proves nothing, so each one is shown something that it must refuse.

use bytes::Bytes;

use super::*;
use crate::{
    meta::{ManifestRef, SegmentState},
    testing::{disk, head, holder, node, segment, three_copies},
};

const LOG: ChannelId = ChannelId(1);

/// A log of segments with ten entries each: sealed (`s`), in object storage (`t`), trimmed (`-`),
/// open (`o`). The same three disks hold all of them.
fn view(states: &str) -> LogView {
    let mut view = LogView::default();
    for (number, state) in (1..).zip(states.chars()) {
        let first = number * 10 - 9;
        let end = Lsn(number * 10);
        let key = "1/1/a/manifest".into();
        let manifest = ManifestRef {
            key,
            bytes: 1,
            checksum: 1,
        };
        let state = match state {
            'o' => SegmentState::Open,
            's' => SegmentState::Sealed { end },
            't' => SegmentState::Tiered { end, manifest },
            _ => continue,
        };
        let descriptor = segment(first, state, three_copies());
        view.segments.insert(LogSegment(number), descriptor);
    }
    view.head = Some(head(states.len() as u64));
    view
}

fn entry(lsn: u64) -> Entry {
    let payload = Bytes::from(vec![lsn as u8; 3]);
    Entry::new(LOG, Lsn(lsn), payload)
}

/// A log that had three segments, with `released` entries that are not needed any more. The first
/// two disks have everything.
fn invariants(released: u64) -> Invariants {
    let mut invariants = Invariants::default();
    for lsn in 1..=30_u64 {
        for n in 0..2 {
            let segment = LogSegment(lsn.div_ceil(10));
            invariants.durable(LOG, segment, disk(n), &entry(lsn));
        }
    }
    for states in ["o", "so", "sso"] {
        assert_eq!(invariants.metadata(LOG, &view(states)), Ok(()));
    }
    invariants.released(LOG, Lsn(released));
    invariants
}

#[track_caller]
fn check(checked: Checked, expect: &str) {
    let problem = checked.err().map_or("holds".to_owned(), |v| {
        format!("{}: {}", v.number, v.problem)
    });
    assert!(problem.starts_with(expect), "{problem}");
}

#[test]
fn a_log_is_trimmed_only_where_it_is_not_needed() {
    let check = |released, states, expect| {
        check(invariants(released).metadata(LOG, &view(states)), expect);
    };
    check(10, "-so", "holds");
    check(9, "-so", "9: the log begins at 11");
    check(19, "--o", "9: the log begins at 21");
    check(20, "--o", "holds");
    check(30, "---", "9: the last segment 3 is gone");
}

#[test]
fn a_reader_may_only_skip_entries_that_are_not_needed() {
    check(invariants(10).skipped(LOG, Lsn(11)), "holds");
    check(
        invariants(10).skipped(LOG, Lsn(12)),
        "9: a reader skips to 12",
    );
}

#[test]
fn a_disk_deletes_only_segments_that_exist_elsewhere() {
    let check = |states, through, expect| {
        let mut invariants = invariants(10);
        assert_eq!(invariants.metadata(LOG, &view(states)), Ok(()));
        check(invariants.forgotten(LOG, LogSegment(through)), expect);
    };
    check("tso", 1, "holds");
    check("-so", 1, "holds");
    check("sso", 1, "9: a disk drops segments through 1");
    check("tso", 2, "9: a disk drops segments through 2");
    check("tto", 2, "holds");
    check("tto", 3, "9: a disk drops segments through 3");
}

#[test]
fn object_storage_keeps_what_it_was_given() {
    let mut invariants = invariants(0);
    assert_eq!(invariants.metadata(LOG, &view("tso")), Ok(()));
    check(
        invariants.metadata(LOG, &view("sso")),
        "9: object storage had segment 1",
    );
    let entries: Vec<Entry> = (1..=10).map(entry).collect();
    let uploaded = |entries: &[Entry]| invariants.uploaded(LOG, Lsn(1), Lsn(10), entries);
    check(uploaded(&entries), "holds");
    check(uploaded(&entries[..9]), "9: an upload of 1 to 10 has gaps");
    check(
        uploaded(&[&entries[..4], &entries[5..]].concat()),
        "9: an upload",
    );
    let mut other = entries.clone();
    other[4] = Entry::new(LOG, Lsn(5), Bytes::from_static(b"x"));
    check(uploaded(&other), "14: a reader saw another 5");
}

#[test]
fn new_holders_have_everything() {
    let replaced = |by: u8| {
        let mut view = view("sso");
        let copies = &mut view.segments.get_mut(&LogSegment(1)).unwrap().copies;
        copies.holders[0] = holder(&node(by, "a"));
        view
    };
    let mut invariants = invariants(0);
    check(
        invariants.metadata(LOG, &replaced(4)),
        "10: n4 is to hold segment 1 and lacks entry 10",
    );
    for (n, expect) in [(4, "10: n2 is to hold"), (2, "holds")] {
        for lsn in 1..=10 {
            invariants.durable(LOG, LogSegment(1), disk(n), &entry(lsn));
        }
        check(invariants.metadata(LOG, &replaced(4)), expect);
    }
}

#[test]
fn missing_copies_are_a_violation_after_a_quiet_time() {
    let lacking = |states, disk: u8| {
        let holds = move |_, storage: StorageId| {
            if storage.0[0] == disk {
                Lsn(9)
            } else {
                Lsn(20)
            }
        };
        invariants(0).redundancy(LOG, &view(states), holds)
    };
    check(lacking("so", 7), "holds");
    check(lacking("so", 2), "10: n2 lacks entries of segment 1");
    check(lacking("to", 2), "holds");
}
