//! Checks what `holdfast ctl wal` shows.

use holdfast_admin::{
    testing::{cluster, make_unreachable, reports},
    wal::Survey,
};
use holdfast_proto::internal::log_node::NodeState as ReportedState;
use holdfast_types::ChannelId;
use holdfast_wal_protocol::{
    StorageId,
    meta::{self, BadRecord},
};

use super::*;

/// Disks that failed or lost data are not shown as `ok`, and their copies do not count.
#[test]
fn status_shows_disks_that_are_of_no_use() {
    #[track_caller]
    fn check(survey: &Survey, expect: &[&str]) {
        let text = status(&serde_json::json!(survey.summary())).unwrap();
        for part in expect {
            assert!(text.contains(part), "{part:?} is not in\n{text}");
        }
    }
    let mut survey = cluster(&["a", "b", "c"]);
    check(&survey, &["  ok  ", "all 3 there"]);
    reports(&mut survey, 1, ReportedState::DataLoss, 12);
    check(
        &survey,
        &["lost data", "a copy is missing for 2 segments: 1, 2"],
    );
    reports(&mut survey, 1, ReportedState::ReadOnly, 12);
    check(
        &survey,
        &["read-only", "a copy is missing for 2 segments: 1, 2"],
    );
}

#[test]
fn a_log_that_cannot_be_read_does_not_hide_the_others() {
    let mut survey = cluster(&["a", "b", "c"]);
    let bad = BadRecord {
        key: "wal/7/head".to_owned(),
        problem: "as the test wants it".to_owned(),
    };
    survey.damaged.insert(ChannelId(7), bad);
    let json = serde_json::json!(survey.summary());
    let text = status(&json).unwrap();
    assert!(text.contains("all 3 there"), "{text}");
    assert!(text.contains("log 7 cannot be read"), "{text}");
    assert_eq!(json["damaged"][0]["log"], 7);
    let refused = survey.segments(ChannelId(7)).err().unwrap().to_string();
    assert!(refused.contains("wal/7/head"), "{refused}");
}

/// Checks the refusal, or the description of what would be lost.
#[track_caller]
fn check(survey: &Survey, disk: &str, expect: &str) {
    let said = match survey.lost_disk(disk) {
        Ok(lost) => lost.describe(),
        Err(refused) => refused.to_string(),
    };
    assert!(said.contains(expect), "{said}");
}

#[test]
fn losses_are_listed_before_a_disk_is_given_up() {
    let mut survey = cluster(&["a", "b", "c"]);
    check(&survey, "n7", "no disk n7 is known");
    check(&survey, "n1", "n1 answers: it is not lost");
    make_unreachable(&mut survey, 1);
    check(&survey, "n1", "nothing is lost with it");
    check(
        &survey,
        &StorageId([1; 16]).to_string(),
        "nothing is lost with it",
    );
    make_unreachable(&mut survey, 2);
    reports(&mut survey, 0, ReportedState::ReadWrite, 11);
    check(
        &survey,
        "n1",
        "acknowledged after record 11 may be lost, unless n2 has them",
    );
    reports(&mut survey, 0, ReportedState::ReadWrite, 8);
    check(
        &survey,
        "n1",
        "no log-node that answers has all records from 1 to 9",
    );
    survey.nodes.lost_disks.push(meta::LostDisk {
        storage: StorageId([1; 16]),
        forfeit: true,
        reason: "".into(),
    });
    check(&survey, "n1", "n1 was given up before");
    check(&survey, "n2", "acknowledged after record 9 may be lost\n");
    // The node answers, but has lost data, so its copy does not count.
    reports(&mut survey, 2, ReportedState::DataLoss, 12);
    check(&survey, "n2", "acknowledged after record 9 may be lost\n");
}
