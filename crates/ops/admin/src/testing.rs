//! Small clusters for tests, here and in the crates that show them.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_members::{Member, MemberRole, OperatorOverrides};
use holdfast_proto::internal::log_node::{NodeState as ReportedState, StatusReply};
use holdfast_quorum_wal::{
    registry::{Damaged, Nodes},
    survey::NodeReport,
};
use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};
use holdfast_wal_protocol::{
    messages::{Inspected, SegmentLen},
    meta::{LogView, SegmentState},
    testing::{copies, head, nodes, segment},
};

use crate::{
    process_status::ProcessStatus,
    report::{ChannelReport, CollectionReport, Ownership, ProblemReport, Report, RowCount},
    status::{
        LogStatus, NodeStatus, Status,
        read::{Cluster, EtcdState, EtcdUnavailable},
    },
    wal::Survey,
};

const LOG: ChannelId = ChannelId(0);

/// Creates log-nodes n0, n1, ... in these zones. The first three have log 0: a sealed segment with
/// records 1 to 9, and an open one with records 10 to 12.
pub fn cluster(zones: &[&str]) -> Survey {
    let nodes = nodes(zones);
    let copies = copies(nodes.iter().take(3));
    let ended = segment(1, SegmentState::Sealed { end: Lsn(9) }, copies.clone());
    let open = segment(10, SegmentState::Open, copies);
    let view = LogView {
        head: Some(head(2)),
        segments: [(LogSegment(1), ended), (LogSegment(2), open)].into(),
        list_ref: None,
    };
    let mut survey = Survey {
        reports: BTreeMap::new(),
        nodes: Nodes {
            nodes,
            lost_disks: Vec::new(),
        },
        logs: [(LOG, view)].into(),
        damaged: Damaged::new(),
    };
    for n in 0..zones.len() {
        reports(
            &mut survey,
            n,
            ReportedState::ReadWrite,
            if n < 3 { 12 } else { 0 },
        );
    }
    survey
}

/// Sets the report of a node: its state, and the last record that it has.
pub fn reports(survey: &mut Survey, n: usize, state: ReportedState, last: u64) {
    let node = &survey.nodes.nodes[n];
    let held = |segment, first: u64, end: u64| SegmentLen {
        segment: LogSegment(segment),
        first: Lsn(first),
        len_certain: Lsn(end),
        len_possible: Lsn(end),
        end: None,
    };
    let mut segments = vec![held(1, 1, last.min(9)), held(2, 10, last)];
    segments.retain(|held| held.len_certain >= held.first);
    let log = Inspected {
        log: LOG,
        promise: Epoch(1),
        heard: None,
        segments,
    };
    let status = StatusReply {
        storage: node.storage.0.to_vec().into(),
        state: state.into(),
        disk_bytes: 100,
        disk_free_bytes: 80,
        ..StatusReply::default()
    };
    let report = NodeReport {
        status,
        logs: [(LOG, log)].into(),
    };
    survey.reports.insert(Arc::clone(&node.node), Ok(report));
}

/// Makes a node unreachable.
pub fn make_unreachable(survey: &mut Survey, n: usize) {
    let node = Arc::clone(&survey.nodes.nodes[n].node);
    survey.reports.insert(node, Err("no answer".to_owned()));
}

/// The status of a cluster that has one problem of each kind.
pub fn example_status() -> Status {
    example().status()
}

/// The status of the example cluster while etcd does not answer.
pub fn example_status_without_etcd() -> Status {
    let etcd = Err(EtcdUnavailable {
        problem: Some("etcd: out of reach".to_owned()),
        reported_by: "s1".to_owned(),
    });
    Cluster { etcd, ..example() }.status()
}

/// A member with addresses that are derived from its name.
pub fn member(node: &str, zone: &str, roles: &[MemberRole]) -> Member {
    Member {
        node: node.into(),
        incarnation: 1,
        zone: zone.into(),
        roles: roles.to_vec(),
        address: format!("{node}:1").into(),
        public_address: if roles.contains(&MemberRole::Proxy) {
            format!("{node}:2").into()
        } else {
            "".into()
        },
        http_address: format!("{node}:3").into(),
        weight: 1.0,
        leaving: false,
        connectivity: None,
        version: "0.1.0".into(),
        memory_budget: 0,
        format_level: holdfast_meta::FormatLevel::NEWEST.number(),
    }
}

fn channel(channel: u32, part: Ownership, epoch: u64, applied: u64) -> ChannelReport {
    ChannelReport {
        channel,
        part,
        epoch,
        applied,
        archive_lag_ms: (part == Ownership::Owner && channel == 0).then_some(2_340),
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
        searches: Some(40),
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
        etcd_is_outdated: false,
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
    // This node has not learned yet that channel 1 has another owner.
    let second = stream(&[
        channel(0, Ownership::Hot, 0, 88),
        channel(1, Ownership::Owner, 2, 6),
    ]);
    let third = stream(&[channel(1, Ownership::Owner, 3, 8)]);
    let count = |id, database: &str, name: &str, rows| RowCount {
        id,
        database: database.to_owned(),
        name: name.to_owned(),
        rows,
        is_exact: true,
        indexing: None,
        search_effort: Some(1.0),
    };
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
        row_counts: Ok(vec![
            count(7, "default", "books", Some(1_200)),
            count(9, "shop", "cold", None),
        ]),
        etcd: Ok(EtcdState {
            coordinator: Some("c".into()),
            members: Vec::new(),
            overrides: OperatorOverrides {
                drained: ["s2".into(), "x".into()].into(),
                owners: [(ChannelId(1), "s3".into())].into(),
            },
            log_nodes: vec![NodeStatus {
                node: "l".into(),
                zone: "a".into(),
                roles: vec!["log-node".into()],
                address: "l:1".into(),
                state: "ok".into(),
                version: "0.1.0".into(),
                process: None,
            }],
            logs: [(0, vec![]), (1, vec![5, 6])]
                .map(|(log, under_replicated)| LogStatus {
                    log,
                    under_replicated,
                })
                .into(),
            damaged: Vec::new(),
        }),
    }
}
