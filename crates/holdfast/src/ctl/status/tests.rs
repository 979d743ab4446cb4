//! Checks what `holdfast ctl status` shows.

use holdfast_members::MemberRole;

use super::*;
use crate::server::report::{CollectionReport, ProblemReport, Report};

pub(in super::super) fn member(node: &str, zone: &str, roles: &[MemberRole]) -> Member {
    Member {
        node: node.into(),
        incarnation: 1,
        zone: zone.into(),
        roles: roles.to_vec(),
        address: format!("{node}:1").into(),
        public_address: match roles.contains(&MemberRole::Proxy) {
            true => format!("{node}:2").into(),
            false => "".into(),
        },
        http_address: format!("{node}:3").into(),
        weight: 1.0,
        leaving: false,
        version: "0.1.0".into(),
    }
}

fn channel(channel: u32, part: Ownership, epoch: u64, applied: u64) -> ChannelReport {
    ChannelReport {
        channel,
        part,
        epoch,
        applied,
    }
}

fn example() -> Cluster {
    let books = CollectionReport {
        id: 7,
        database: "default".to_owned(),
        name: "books".to_owned(),
        replicas: 2,
        segments: 3,
        rows: 1000,
        bytes: 4096,
        opening: 1,
    };
    let lost = ProblemReport {
        id: 8,
        database: "default".to_owned(),
        name: "films".to_owned(),
        problem: "segments/7 is missing".to_owned(),
    };
    let status = |report| {
        Ok(ProcessStatus {
            report,
            ..ProcessStatus::default()
        })
    };
    let stream = |channels: &[ChannelReport]| {
        status(Report {
            channels: channels.to_vec(),
            problems: vec![lost.clone()],
            ..Report::default()
        })
    };
    let query = Ok(ProcessStatus {
        report: Report {
            collections: vec![books],
            problems: vec![lost.clone()],
            ..Report::default()
        },
        not_ready: Some("starting".to_owned()),
        store_is_failing: true,
    });
    let first = stream(&[
        channel(0, Ownership::Owner, 4, 90),
        channel(1, Ownership::Cold, 0, 5),
    ]);
    // It has not learned yet that channel 1 has another owner.
    let second = stream(&[
        channel(0, Ownership::Hot, 0, 88),
        channel(1, Ownership::Owner, 2, 6),
    ]);
    let third = stream(&[channel(1, Ownership::Owner, 3, 8)]);
    Cluster {
        members: vec![
            member("c", "a", &[MemberRole::Coordinator, MemberRole::Proxy]),
            member("q", "a", &[MemberRole::QueryNode]),
            member("s1", "a", &[MemberRole::StreamNode]),
            member("s2", "b", &[MemberRole::StreamNode]),
            member("s3", "c", &[MemberRole::StreamNode]),
            member("w", "a", &[MemberRole::Worker]),
        ]
        .into(),
        statuses: [
            ("c".into(), status(Report::default())),
            ("q".into(), query),
            ("s1".into(), first),
            ("s2".into(), second),
            ("s3".into(), third),
            ("w".into(), Err("refused".to_owned())),
        ]
        .into(),
        etcd: Ok(EtcdState {
            coordinator: Some("c".into()),
            overrides: OperatorOverrides {
                drained: ["s2".into(), "x".into()].into(),
                owners: [(ChannelId(1), "s3".into())].into(),
            },
            log_nodes: vec![LogNode {
                node: "l".into(),
                zone: "a".into(),
                address: "l:1".into(),
                state: "ok".to_owned(),
                version: "0.1.0".to_owned(),
            }],
            under_replicated: [(ChannelId(0), vec![]), (ChannelId(1), vec![5, 6])].into(),
            damaged: Damaged::new(),
        }),
    }
}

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

COLLECTION  REPLICAS  SEGMENTS BY QUERY-NODE
books       2         q: 3 (1 being opened)
collection films can't be served by q, s1, s2, s3: segments/7 is missing
the object store failed the last time that it was asked by q: their logs say how, holdfast store check says more

log 1: segments that lack a copy: 2 (holdfast ctl wal inspect 1)
";
    assert_eq!(example().status().text, expected);
}

#[test]
fn status_is_json_for_programs() {
    let json = example().status().json;
    assert_eq!(json["coordinator"], "c");
    assert_eq!(json["nodes"][3]["drained"], true);
    let expected = json!({
        "channel": 0, "epoch": 4, "owner": "s1", "applied": 90, "moved_to": null,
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
}

#[test]
fn without_etcd_what_processes_say_is_shown() {
    let cluster = Cluster {
        etcd: Err(EtcdUnavailable {
            problem: "etcd: out of reach".to_owned(),
            reported_by: "s1".to_owned(),
        }),
        ..example()
    };
    let Answer { text, json } = cluster.status();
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
