//! Tests of round trips and of malformed messages.

use std::time::Duration;

use bytes::Bytes;
use holdfast_proto::internal::log_node as pb;
use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};
use holdfast_wal_protocol::{
    Copies, CopyHolder, Entry, LegacyFields, SegmentOpen, StorageId, Zone, messages::*,
};
use prost::Message;

use super::*;

const LOG: ChannelId = ChannelId(3);
const SEGMENT: LogSegment = LogSegment(4);
const EPOCH: Epoch = Epoch(5);

fn open() -> SegmentOpen {
    let holder = |n: u8| CopyHolder {
        node: format!("log-{n}").into(),
        storage: StorageId([n; 16]),
        zone: Zone(format!("zone-{n}").into()),
    };
    SegmentOpen {
        epoch: EPOCH,
        first: Lsn(7),
        copies: Copies {
            holders: (1..=3).map(holder).collect(),
            quorum: 2,
            zones: 2,
        },
    }
}

fn entries() -> Vec<Entry> {
    // An entry in the format of an earlier version.
    let legacy = LegacyFields {
        timestamp: 80,
        request: Some((1, 2)),
    };
    let payload = |text| Bytes::from_static(text);
    vec![
        Entry::new(LOG, Lsn(7), payload(b"rows")),
        Entry::with_legacy(LOG, Lsn(8), legacy, payload(b"")),
    ]
}

fn asks() -> Vec<Ask> {
    let repair = |end| {
        Ask::Repair(Repair {
            log: LOG,
            segment: SEGMENT,
            epoch: EPOCH,
            end,
            open: open(),
            entries: entries(),
        })
    };
    let append = |open, entries| {
        Ask::Append(Append {
            log: LOG,
            segment: SEGMENT,
            epoch: EPOCH,
            open,
            committed: Lsn(6),
            acknowledged: Lsn(5),
            entries,
        })
    };
    let heartbeat = LogHeartbeat {
        log: LOG,
        epoch: EPOCH,
        segment: SEGMENT,
        committed: Lsn(6),
    };
    let read = |visibility| {
        Ask::Read(Read {
            log: LOG,
            segment: SEGMENT,
            from: Lsn(7),
            visibility,
            bytes_max: 1 << 20,
            wait: visibility == Visibility::Committed,
        })
    };
    vec![
        Ask::Hello { protocol: PROTOCOL },
        append(Some(open()), entries()),
        append(None, vec![]),
        Ask::Heartbeat(Heartbeat {
            nonce: 9,
            at: vec![heartbeat, heartbeat],
        }),
        Ask::Seal(vec![SealRequest {
            log: LOG,
            segment: SEGMENT,
            epoch: EPOCH,
        }]),
        repair(None),
        repair(Some(Lsn(8))),
        Ask::Finish(Finish {
            log: LOG,
            segment: SEGMENT,
            epoch: EPOCH,
            end: Lsn(8),
        }),
        Ask::Inspect(Inspect {
            logs: vec![LOG],
            detail: Detail::Writer,
        }),
        Ask::Inspect(Inspect {
            logs: vec![ChannelId(1)],
            detail: Detail::WriterAfterSilence(Duration::from_millis(200)),
        }),
        Ask::Inspect(Inspect {
            logs: vec![LOG],
            detail: Detail::Segments,
        }),
        read(Visibility::Committed),
        read(Visibility::Durable),
        Ask::Trim {
            log: LOG,
            through: SEGMENT,
        },
    ]
}

fn answers() -> Vec<Answer> {
    let sealed = |authority| {
        Answer::Sealed(vec![SealReply {
            log: LOG,
            segment: SEGMENT,
            epoch: EPOCH,
            promise: Epoch(6),
            len_certain: Lsn(7),
            len_possible: Lsn(8),
            committed: Lsn(6),
            authority,
        }])
    };
    let inspected = |heard, end| {
        Answer::Inspected(vec![Inspected {
            log: LOG,
            promise: EPOCH,
            heard,
            segments: vec![SegmentLen {
                segment: SEGMENT,
                first: Lsn(1),
                len_certain: Lsn(7),
                len_possible: Lsn(8),
                end,
            }],
        }])
    };
    let read = |end| {
        Answer::Entries(Entries {
            log: LOG,
            segment: SEGMENT,
            entries: entries(),
            committed: Lsn(8),
            end,
        })
    };
    let mut all = vec![
        Answer::Welcome {
            protocol: PROTOCOL,
            generation: 2,
        },
        Answer::Durable {
            log: LOG,
            segment: SEGMENT,
            epoch: EPOCH,
            lsn: Lsn(8),
        },
        Answer::Heartbeat {
            nonce: 9,
            at: vec![HeartbeatReply {
                log: LOG,
                epoch: EPOCH,
                confirmed: true,
                promise: EPOCH,
            }],
        },
        sealed(Authority::Authoritative),
        sealed(Authority::DataLoss),
        Answer::Finished {
            log: LOG,
            segment: SEGMENT,
        },
        inspected(None, None),
        inspected(
            Some(LastHeartbeat {
                epoch: EPOCH,
                ago: Duration::from_millis(20),
                left: true,
            }),
            Some(Lsn(8)),
        ),
        read(None),
        read(Some(Lsn(8))),
        Answer::Trimmed {
            log: LOG,
            through: SEGMENT,
        },
    ];
    let rejects = [
        Reject::Fenced { promise: Epoch(6) },
        Reject::Behind { len: Lsn(5) },
        Reject::Busy,
        Reject::Full,
        Reject::ReadOnly,
        Reject::Unknown,
        Reject::Ended { end: Lsn(8) },
        Reject::Trimmed { through: SEGMENT },
        Reject::Storage {
            storage: StorageId([9; 16]),
        },
        Reject::Cluster,
        Reject::Protocol { ours: PROTOCOL },
        Reject::Damaged,
        Reject::CorruptEntry { lsn: Lsn(7) },
        Reject::LostEntries { len: Lsn(4) },
        Reject::TooLarge { lsn: Lsn(8) },
    ];
    all.extend(rejects.map(|why| Answer::Rejected {
        log: LOG,
        segment: SEGMENT,
        epoch: EPOCH,
        why,
    }));
    all
}

fn request(ask: Ask) -> Request {
    Request {
        cluster: ClusterId([1; 16]),
        storage: Some(StorageId([2; 16])),
        sender: ProcessId {
            node: "stream-1".into(),
            incarnation: 77,
        },
        ask,
    }
}

#[test]
fn every_request_arrives_as_it_was_sent() {
    for ask in asks() {
        let sent = request(ask);
        let bytes = request_to_wire(&sent).encode_to_vec();
        let got = request_from_wire(pb::Request::decode(&bytes[..]).unwrap());
        assert_eq!(got, Ok(sent));
    }
}

#[test]
fn every_reply_arrives_as_it_was_sent() {
    for answer in answers() {
        let sent = Reply {
            storage: StorageId([2; 16]),
            credits: 1 << 30,
            answer,
        };
        let bytes = reply_to_wire(&sent).encode_to_vec();
        let got = reply_from_wire(pb::Reply::decode(&bytes[..]).unwrap());
        assert_eq!(got, Ok(sent));
    }
}

/// During an upgrade, processes of an earlier version send fields that have no meaning here.
#[test]
fn fields_of_earlier_versions_are_ignored() {
    let timestamp = |field: u8| [&[field << 3 | 1][..], &[7; 8]].concat();
    let heartbeat = pb::LogHeartbeat {
        log: 3,
        epoch: 5,
        segment: 4,
        committed: 6,
    };
    let bytes = [heartbeat.encode_to_vec(), timestamp(5)].concat();
    assert_eq!(pb::LogHeartbeat::decode(&bytes[..]), Ok(heartbeat));
    let sealed = pb::SealedAt {
        log: 3,
        promise: 5,
        ..pb::SealedAt::default()
    };
    let restarted = vec![10 << 3, 1];
    let bytes = [sealed.encode_to_vec(), timestamp(9), restarted].concat();
    assert_eq!(pb::SealedAt::decode(&bytes[..]), Ok(sealed));
}

#[test]
fn an_entry_without_its_checksum_is_refused() {
    let mut answers = answers().into_iter();
    let entries = answers.find_map(|answer| match answer {
        Answer::Entries(entries) => Some(entries),
        _ => None,
    });
    let mut entries = entries.unwrap();
    entries.entries[1].checksum ^= 1;
    let reply = Reply {
        storage: StorageId([2; 16]),
        credits: 1 << 30,
        answer: Answer::Entries(entries),
    };
    let refused = reply_from_wire(reply_to_wire(&reply)).unwrap_err();
    assert_eq!(
        refused.to_string(),
        "entries: an entry doesn't have its checksum"
    );
}

/// A writer or reader that continued from an impossibly high position would overflow and crash its
/// process.
#[test]
fn positions_that_no_log_reaches_are_refused() {
    let log = LOG;
    let segment = SEGMENT;
    let epoch = EPOCH;
    let lsn = Lsn(u64::MAX);
    let why = Reject::Behind { len: lsn };
    for answer in [
        Answer::Durable {
            log,
            segment,
            epoch,
            lsn,
        },
        Answer::Rejected {
            log,
            segment,
            epoch,
            why,
        },
    ] {
        let reply = Reply {
            storage: StorageId([2; 16]),
            credits: 0,
            answer,
        };
        let refused = reply_from_wire(reply_to_wire(&reply)).unwrap_err();
        assert_eq!(refused.field, "answer");
    }
}

#[test]
fn forged_messages_are_refused_by_field() {
    fn check(forge: impl Fn(&mut pb::Request), field: &str) {
        let mut wire = request_to_wire(&request(asks().swap_remove(1)));
        forge(&mut wire);
        assert_eq!(request_from_wire(wire).unwrap_err().field, field);
    }
    fn open(wire: &mut pb::Request) -> &mut pb::SegmentOpen {
        match wire.ask.as_mut().unwrap() {
            pb::request::Ask::Append(append) => append.open.as_mut().unwrap(),
            other => panic!("{other:?}"),
        }
    }
    check(|w| w.cluster = Bytes::from_static(b"short"), "cluster");
    check(|w| w.storage = Some(Bytes::new()), "storage");
    check(|w| w.sender = None, "sender");
    check(|w| w.ask = None, "ask");
    check(|w| open(w).holders.clear(), "open.holders");
    check(|w| open(w).quorum = 4, "open.quorum");
    check(|w| open(w).quorum = 0, "open.quorum");
    check(|w| open(w).zones = u32::MAX, "open.quorum");
    check(|w| open(w).first = 0, "open.first");
    check(
        |w| open(w).holders[0].storage = Bytes::new(),
        "open.holders.storage",
    );
}
