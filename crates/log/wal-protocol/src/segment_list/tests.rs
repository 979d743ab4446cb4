//! Encoding of the list, when it grows and shrinks, and a reader that follows it.

use std::time::Duration;

use super::*;
use crate::{
    entry::Entry,
    messages::ClusterId,
    meta::{SegmentState, move_to_list, trim},
    reader::{Reader, ReaderAction, ReaderEvent, ReaderOptions},
    testing::{head, owner, segment, three_copies},
};

const LOG: ChannelId = ChannelId(3);

fn manifest(key: &str) -> ManifestRef {
    ManifestRef {
        key: key.into(),
        bytes: 9,
        checksum: 7,
    }
}

/// Segment `n` with three entries. Every fifth one is empty and was never stored.
fn descriptor(n: u64, first: Lsn) -> SegmentDescriptor {
    let state = if n.is_multiple_of(5) {
        SegmentState::Sealed {
            end: Lsn(first.0 - 1),
        }
    } else {
        SegmentState::Tiered {
            end: Lsn(first.0 + 2),
            manifest: manifest(&format!("segment-{n}")),
        }
    };
    segment(first.0, state, three_copies())
}

/// A log with `count` sealed segments and an open one.
fn view(count: u64) -> LogView {
    let mut view = LogView::default();
    let mut first = Lsn(1);
    for n in 1..=count {
        let descriptor = descriptor(n, first);
        first = descriptor.end().unwrap().next();
        view.segments.insert(LogSegment(n), descriptor);
    }
    let open = SegmentDescriptor {
        state: SegmentState::Open,
        ..descriptor(1, first)
    };
    view.segments.insert(LogSegment(count + 1), open);
    view.head = Some(head(count + 1));
    view
}

/// The metadata after the transaction.
fn after(view: &LogView, txn: &MetaTxn) -> LogView {
    let mut records: BTreeMap<String, Bytes> = BTreeMap::new();
    for (segment, descriptor) in &view.segments {
        let key = segment_key(LOG, *segment);
        records.insert(key.clone(), descriptor.encode(&key));
    }
    if let Some(list_ref) = &view.list_ref {
        let key = segment_list_key(LOG);
        records.insert(key.clone(), list_ref.encode(&key));
    }
    for (key, expected) in &txn.compares {
        assert_eq!(records.get(key), expected.as_ref(), "{key}");
    }
    txn.deletes.iter().for_each(|key| {
        records.remove(key);
    });
    records.extend(txn.puts.iter().cloned());
    let records = records.iter().map(|(key, value)| (key.as_str(), value));
    LogView {
        head: view.head.clone(),
        ..LogView::read(LOG, records).unwrap()
    }
}

/// A view whose old segments have all moved to the list, the list, and how often it was written.
fn log_with_list(count: u64) -> (LogView, SegmentList, u32) {
    let mut now = view(count);
    let mut list = SegmentList::default();
    let mut writes = 0;
    while let Some(longer) = extend(&now, &list) {
        writes += 1;
        let record = longer
            .reference(manifest(&format!("list-{writes}")))
            .unwrap();
        now = after(&now, &move_to_list(LOG, &now, &record).unwrap());
        list = longer;
    }
    (now, list, writes)
}

#[test]
fn a_list_survives_encoding_and_damage_is_detected() {
    let (_, list, _) = log_with_list(100);
    let bytes = list.encode(LOG, "key");
    assert_eq!(SegmentList::decode(LOG, "key", &bytes), Ok(list.clone()));
    assert!(SegmentList::decode(ChannelId(4), "key", &bytes).is_err());
    assert!(SegmentList::decode(LOG, "kez", &bytes).is_err());
    for at in 0..bytes.len() {
        assert!(SegmentList::decode(LOG, "key", &bytes[..at]).is_err());
        let mut bad = bytes.to_vec();
        bad[at] ^= 1 << (at % 8);
        assert!(SegmentList::decode(LOG, "key", &bad).is_err(), "{at}");
    }
    let mut gap = list.clone();
    gap.segments.remove(&LogSegment(2));
    assert!(SegmentList::decode(LOG, "key", &gap.encode(LOG, "key")).is_err());
    let mut open = list;
    open.segments.insert(
        LogSegment(101),
        view(100).segments[&LogSegment(101)].clone(),
    );
    assert!(SegmentList::decode(LOG, "key", &open.encode(LOG, "key")).is_err());
}

#[test]
fn the_encoding_of_version_1_does_not_change() {
    let (_, list, _) = log_with_list(100);
    let bytes = list.encode(LOG, "key");
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), (7595, 1928150910));
    let empty = SegmentList::default().encode(LOG, "key");
    assert_eq!(empty[..9], [1, 3, 0, 0, 0, 0, 0, 0, 0]);
}

#[test]
fn the_number_of_keys_is_limited_and_no_segment_is_forgotten() {
    let (now, list, writes) = log_with_list(1_000);
    assert!(
        now.segments.len() <= SEGMENT_KEYS_MAX + 1,
        "{}",
        now.segments.len()
    );
    assert!(writes < 1_000 / 15, "{writes} lists were written");
    let mut all = list.segments;
    all.extend(now.segments);
    assert_eq!(all, view(1_000).segments);
    // A segment that is not in object storage stays.
    let mut unstored = view(100);
    let third = unstored.segments.get_mut(&LogSegment(3)).unwrap();
    third.state = SegmentState::Sealed {
        end: third.end().unwrap(),
    };
    assert_eq!(extend(&unstored, &SegmentList::default()), None);
    // A list that does not belong to the log's view is not extended.
    let (now, _, _) = log_with_list(100);
    assert!(!is_due(&now));
    let mut more = view(200);
    more.list_ref.clone_from(&now.list_ref);
    assert_eq!(extend(&more, &SegmentList::default()), None);
}

#[test]
fn a_trimmed_list_is_shortened_and_finally_removed() {
    let (now, list, _) = log_with_list(1_000);
    let old = now.list_ref.clone().unwrap();
    let shorter = shorten(&list, LogSegment(500)).unwrap();
    assert_eq!(
        shorter.segments.first_key_value().unwrap().0,
        &LogSegment(501)
    );
    let new = shorter.reference(manifest("shorter")).unwrap();
    let next = after(&now, &replace(LOG, &old, &new).unwrap());
    assert_eq!(next.list_ref, Some(new));
    assert_eq!(shorten(&shorter, LogSegment(500)), None);
    assert_eq!(shorten(&shorter, old.through), None);
    let trimmed = after(&next, &trim(LOG, &next, old.through).unwrap());
    assert_eq!(trimmed.list_ref, None);
    let other = SegmentListRef {
        end: Lsn(1),
        ..old.clone()
    };
    assert_eq!(replace(LOG, &old, &other), None);
}

fn entry(lsn: Lsn) -> Entry {
    Entry::new(LOG, lsn, Bytes::from_static(b"x"))
}

#[test]
fn a_reader_follows_the_segment_list() {
    let (now, list, _) = log_with_list(200);
    let options = ReaderOptions {
        cluster: ClusterId([1; 16]),
        log: LOG,
        owner: owner(),
        zone: None,
        bytes_max: 1_000,
        resend_after: Duration::from_secs(1),
        wait_max: Duration::from_secs(1),
        poll_interval: Duration::from_secs(1),
        unread_max: Duration::from_secs(30),
    };
    let mut reader = Reader::new(options.clone(), Lsn(1));
    let mut event = ReaderEvent::Tick;
    let mut delivered = 0;
    let mut lists = 0;
    let last = view(200).segments[&LogSegment(200)].end().unwrap();
    'reading: loop {
        let actions = reader.step(
            std::mem::replace(&mut event, ReaderEvent::Tick),
            Duration::ZERO,
        );
        for action in actions {
            match action {
                ReaderAction::ReadView => event = ReaderEvent::View(now.clone()),
                ReaderAction::ReadList(manifest) => {
                    lists += 1;
                    event = ReaderEvent::Listed(manifest, list.clone());
                }
                ReaderAction::ReadStored { from, through, .. } => {
                    let entries = (from.0..=through.0).map(|lsn| entry(Lsn(lsn)));
                    event = ReaderEvent::Stored(entries.collect());
                }
                ReaderAction::Deliver { entries, .. } => delivered += entries.len() as u64,
                // The open segment.
                ReaderAction::Send { .. } => break 'reading,
                other => panic!("{other:?}"),
            }
        }
    }
    assert_eq!((delivered, lists), (last.0, 1));
    // Segments trimmed off the beginning of the list are gone.
    let shorter = shorten(&list, LogSegment(7)).unwrap();
    let mut reader = Reader::new(options, Lsn(1));
    reader.step(ReaderEvent::Tick, Duration::ZERO);
    let actions = reader.step(ReaderEvent::View(now.clone()), Duration::ZERO);
    let manifest = now.list_ref.unwrap().manifest;
    assert_eq!(actions, [ReaderAction::ReadList(manifest.clone())]);
    let first = shorter.segments[&LogSegment(8)].first;
    let actions = reader.step(ReaderEvent::Listed(manifest, shorter), Duration::ZERO);
    assert_eq!(actions, [ReaderAction::Trimmed { first }]);
}
