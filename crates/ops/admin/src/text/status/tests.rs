//! Checks what `holdfast status` shows.

use crate::testing::{example_status, example_status_without_etcd};
use serde_json::{Value, json};

use super::*;

#[test]
fn status_is_a_table_for_people() {
    let expected = "\
NODE  ZONE  ROLES              STATE               VERSION  ADDRESS
c     a     coordinator,proxy  ok, active          0.1.0    c:1, clients c:2
q     a     query-node         not ready           0.1.0    q:1
s1    a     stream-node        ok                  0.1.0    s1:1
s2    b     stream-node        drained             0.1.0    s2:1
s3    c     stream-node        ok                  0.1.0    s3:1
w     a     worker             does not answer     0.1.0    w:1
l     a     log-node           ok                  0.1.0    l:1
x     -     -                  drained, not there
q is not ready: starting
w does not answer: refused

CHANNEL  EPOCH  OWNER  STANDBY (RECORDS BEHIND)  MOVED TO
0        4      s1     s2 (2)                    -
1        3      s3     s1 (not ready)            s3
the archive is 2.3 s behind (channel 0)
channels that are not archived: 1

COLLECTION  ROWS  REPLICAS  SEGMENTS BY QUERY-NODE  SEARCHES
books       1200  2         q: 3 (1 being opened)   q: 100%
shop.cold   ?     0         -                       -
not all rows could be counted: a database is locked, or a node failed or did not answer in time
collection films can't be served by q, s1, s2, s3: segments/7 is missing
the object store failed the last time that it was asked by q: their logs say how, `holdfast store check` says more

log 1: segments that lack a copy: 2 (`holdfast ctl wal inspect 1`)
";
    assert_eq!(text(&example_status()), expected);
}

#[test]
fn status_is_json_for_programs() {
    let json = json!(example_status());
    assert_eq!(json["coordinator"], "c");
    assert_eq!(json["nodes"][3]["drained"], true);
    let expected = json!({
        "channel": 0, "epoch": 4, "owner": "s1", "applied": 90, "moved_to": null, "archive_lag_ms": 2340,
        "standbys": [{ "node": "s2", "hot": true, "behind": 2 }],
    });
    assert_eq!(json["channels"][0], expected);
    assert_eq!(json["collections"][0]["nodes"][0]["rows"], 1000);
    assert_eq!(json["logs"][1]["under_replicated"], json!([5, 6]));
    let problem = json!({
        "name": "films", "id": 8, "problem": "segments/7 is missing", "nodes": ["q", "s1", "s2", "s3"],
    });
    assert_eq!(json["problems"], json!([problem]));
    assert_eq!(json["without_object_store"], json!(["q"]));
    assert_eq!(json["etcd_problem"], Value::Null);
    // Round-trip through JSON, as when the status comes from a proxy.
    let read: Status = serde_json::from_value(json.clone()).unwrap();
    assert_eq!((json!(read), text(&read)), (json, text(&example_status())));
}

#[test]
fn bytes_that_are_unknown_are_not_shown_as_zero() {
    let mut status = example_status();
    let stored = json!({ "rows_bytes": 3 << 20, "indexes_bytes": 2048, "history_bytes": 0 });
    status.collections[0].stored = serde_json::from_value(stored.clone()).unwrap();
    let expected = "
STORED     ROWS     INDEXES  HISTORY WITHOUT THE ARCHIVE
books      3.0 MiB  2.0 KiB  0 B
shop.cold  ?        ?        ?
";
    assert!(text(&status).contains(expected), "{}", text(&status));
    let json = json!(status);
    assert_eq!(json["collections"][0]["stored"], stored);
    assert_eq!(json["collections"][1].get("stored"), None);
}

#[test]
fn without_etcd_what_processes_say_is_shown() {
    let status = example_status_without_etcd();
    let text = text(&status);
    let json = json!(status);
    let parts = [
        "etcd does not answer. These are the processes that s1 knows",
        "s2    b     stream-node        ok ",
        "0        4      s1     s2 (2)",
        "collection films can't be served",
    ];
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in\n{text}");
    }
    assert!(!text.contains("every copy is there"), "{text}");
    assert_eq!(json["etcd_problem"], "etcd: out of reach");
    assert_eq!(json.get("logs"), None);
}
