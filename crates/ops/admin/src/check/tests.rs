//! Tests the tier rules by adding one defect at a time to a deployment of the highest tier.

use std::{sync::Arc, time::Duration};

use holdfast_meta::ScheduleStep;
use holdfast_region::{GroupPlan, GroupStatus, Protection, Role, SiteStatus};
use holdfast_settings::{Config, Kind};

use super::{
    Tier,
    facts::{Facts, FullSchedule, Replicated},
    rules::{DAY_MS, judge},
};
use crate::status::{
    ChannelStatus, EtcdMemberStatus, NodeStatus, SecondBucketStatus, Standby, Status,
};

const NOW_MS: u64 = 1_000 * DAY_MS;

pub(crate) fn site(name: &str, role: Role) -> SiteStatus {
    SiteStatus {
        site: name.to_owned(),
        groups: vec![GroupStatus {
            group: "default".to_owned(),
            role,
            phase: "active".to_owned(),
            primary: "east".to_owned(),
            term: 1,
            lag_seconds: 0.1,
            is_lag_unknown: false,
            lag_bytes: 0,
            arriving: Vec::new(),
            incomplete: Vec::new(),
            missing_past: Vec::new(),
            problem: String::new(),
            protection: Protection {
                is_synchronous: true,
                ..Protection::default()
            },
            plan: Some(GroupPlan::default()),
        }],
        ..SiteStatus::default()
    }
}

/// A collection whose resource groups have nodes in these zones.
fn replicated(groups: &[&str]) -> Replicated {
    let zones = |group: &&str| group.split(' ').map(Arc::from).collect();
    Replicated {
        name: "shop.books".to_owned(),
        zones: groups.iter().map(zones).collect(),
    }
}

fn etcd_member(name: &str) -> EtcdMemberStatus {
    EtcdMemberStatus {
        name: name.to_owned(),
        address: String::new(),
        state: "ok".to_owned(),
    }
}

fn flawless() -> Facts {
    let roles = "log-node proxy coordinator stream-node query-node".split(' ');
    let node = |name: &str| NodeStatus {
        node: name.to_owned(),
        zone: format!("zone-{name}"),
        roles: roles.clone().map(str::to_owned).collect(),
        state: "ok".to_owned(),
        ..NodeStatus::default()
    };
    let done = ScheduleStep {
        good_ms: NOW_MS - DAY_MS,
        ..ScheduleStep::default()
    };
    Facts {
        verdict: crate::verdict::Verdict::unknown("not asked", ""),
        now_ms: NOW_MS,
        config: Arc::new(Config {
            kind: Kind::Node,
            ..Config::default()
        }),
        status: Status {
            nodes: vec![node("a"), node("b"), node("c")],
            etcd_members: ["a", "b", "c"].map(etcd_member).into(),
            channels: vec![ChannelStatus {
                channel: 0,
                epoch: Some(1),
                owner: Some("a".to_owned()),
                applied: Some(1),
                archive_lag_ms: Some(0),
                standbys: vec![Standby {
                    node: "b".to_owned(),
                    hot: true,
                    behind: Some(0),
                }],
                moved_to: None,
            }],
            ..Status::default()
        },
        has_default_password: false,
        schedules: vec![FullSchedule {
            name: "daily".to_owned(),
            location: "offsite".to_owned(),
            backup: done.clone(),
            test_restore: done,
        }],
        with_one_replica: Vec::new(),
        replicated: vec![replicated(&["a b"]), replicated(&["a b", "c"])],
        site: SiteStatus {
            others: vec![site("west", Role::Standby)],
            ..site("east", Role::Primary)
        },
    }
}

/// With this defect the tier is `tier`, and the first finding says `problem`.
#[track_caller]
fn check(defect: impl FnOnce(&mut Facts), tier: Tier, problem: &str) {
    let mut facts = flawless();
    defect(&mut facts);
    let found = judge(&facts);
    assert_eq!(found.tier, tier, "{found:?}");
    assert_eq!(Some(found.findings[0].tier), tier.next());
    assert!(found.findings[0].problem.contains(problem), "{found:?}");
}

fn config(facts: &mut Facts) -> &mut Config {
    Arc::make_mut(&mut facts.config)
}

#[test]
fn a_flawless_deployment_has_the_highest_tier() {
    let found = judge(&flawless());
    assert_eq!(found.tier, Tier::Synchronous, "{found:?}");
    assert!(found.findings.is_empty());
}

#[test]
fn backups_must_be_recent_tried_and_protected() {
    let single = Tier::Single;
    check(|it| it.schedules.clear(), single, "no schedule");
    check(|it| it.now_ms += DAY_MS, single, "backup is 2 days old");
    check(
        |it| it.schedules[0].test_restore.good_ms = 0,
        single,
        "no scheduled test restore",
    );
    check(
        |it| it.schedules[0].test_restore.good_ms -= 40 * DAY_MS,
        single,
        "41 days",
    );
    check(
        |it| it.has_default_password = true,
        single,
        "default password",
    );
    check(
        |it| it.status.open_to_all = vec!["a".to_owned()],
        single,
        "anyone",
    );
    check(
        |it| config(it).recovery.window = Duration::ZERO,
        single,
        "window",
    );
}

#[test]
fn an_earlier_success_does_not_hide_a_failure() {
    let problem = || Some("an object is damaged".to_owned());
    check(
        |it| it.schedules[0].test_restore.problem = problem(),
        Tier::Single,
        "is damaged",
    );
    check(
        |it| it.schedules[0].backup.problem = problem(),
        Tier::Single,
        "is damaged",
    );
}

#[test]
fn a_remedy_leaves_existing_schedules_alone() {
    let mut facts = flawless();
    facts.schedules[0].test_restore.good_ms = 0;
    let remedy = &judge(&facts).findings[0].remedy;
    assert!(remedy.starts_with("holdfast backup schedule add daily2 "));
    assert!(remedy.ends_with(" --to offsite"));
}

#[test]
fn a_standby_site_does_not_judge_the_age_of_backups() {
    let mut facts = flawless();
    facts.schedules[0].backup.good_ms = 0;
    facts.site = SiteStatus {
        others: vec![site("east", Role::Primary)],
        ..site("west", Role::Standby)
    };
    let found = judge(&facts);
    assert_eq!(found.tier, Tier::Synchronous, "{found:?}");
    assert!(found.unchecked[0].contains("check the primary"));
}

#[test]
fn the_log_must_reach_a_bucket() {
    let backups = Tier::Backups;
    check(
        |it| config(it).kind = Kind::Standalone,
        backups,
        "in a folder",
    );
    check(
        |it| it.status.channels[0].archive_lag_ms = None,
        backups,
        "not archived",
    );
    check(
        |it| it.status.channels[0].archive_lag_ms = Some(90_000),
        backups,
        "90 s",
    );
}

#[test]
fn everything_that_serves_must_outlive_a_zone() {
    let bucket = Tier::Bucket;
    let two = "log-node is ready only in zone-a and zone-b";
    check(
        |it| it.status.nodes[2].zone = "zone-a".to_owned(),
        bucket,
        two,
    );
    check(
        |it| it.status.nodes[2].state = "full".to_owned(),
        bucket,
        two,
    );
    check(|it| config(it).quorum_wal.zones = 1, bucket, "zones = 1");
    check(
        |it| it.status.channels[0].standbys[0].hot = false,
        bucket,
        "channel 0",
    );
    let seven = vec![("shop".to_owned(), "books".to_owned()); 7];
    check(
        |it| it.with_one_replica = seven,
        bucket,
        "shop.books and 2 more",
    );
    let one_proxy = |it: &mut Facts| {
        for node in &mut it.status.nodes[1..] {
            node.roles.retain(|role| role != "proxy");
        }
    };
    check(one_proxy, bucket, "proxy is ready only in zone-a");
}

#[test]
fn resource_groups_must_keep_replicas_in_different_zones() {
    for groups in [&["a"][..], &["a", "a"], &["a b", "b c"]] {
        let defect = |it: &mut Facts| it.replicated.push(replicated(groups));
        check(defect, Tier::Bucket, "one zone: shop.books");
    }
}

#[test]
fn another_region_counts_only_while_it_keeps_up() {
    check(|it| it.site = SiteStatus::default(), Tier::Zones, "neither");
    let behind = |it: &mut Facts| {
        it.status.second_bucket = Some(SecondBucketStatus::default());
        it.site.others[0].groups[0].lag_seconds = 100.0;
    };
    check(behind, Tier::SecondBucket, "west: it is 100 s behind");
    let alone = |it: &mut Facts| it.site.groups[0].protection.is_synchronous = false;
    check(alone, Tier::Standby, "wait for no standby site");
}

#[test]
fn another_prefix_of_the_own_bucket_is_lost_with_it() {
    let over_a_bucket = |it: &mut Facts| {
        let store = &mut config(it).store;
        store.kind = serde_json::from_str(r#""s3""#).unwrap();
        store.s3.bucket = "own".to_owned();
    };
    let by_name = |it: &mut Facts| {
        over_a_bucket(it);
        let store = &mut config(it).store;
        let place = store.options_at("s3://own/backups").unwrap();
        store.backup_locations.insert("offsite".to_owned(), place);
    };
    check(by_name, Tier::Single, "no schedule");
    let by_url = |it: &mut Facts| {
        over_a_bucket(it);
        it.schedules[0].location = "s3://other/backups".to_owned();
        it.site = SiteStatus::default();
        it.status.second_bucket = Some(SecondBucketStatus::default());
        config(it).second_bucket.location = "s3://own/second".to_owned();
    };
    check(by_url, Tier::Zones, "in the bucket of the store");
}

#[test]
fn a_tier_has_one_name_in_flags_and_json() {
    for tier in Tier::ALL {
        assert_eq!(tier.name().parse(), Ok(tier));
        assert_eq!(serde_json::to_value(tier).unwrap(), tier.name());
    }
    assert!("gold".parse::<Tier>().unwrap_err().contains("zones"));
}

#[test]
fn the_tier_zones_needs_an_etcd_that_survives_the_loss_of_a_zone() {
    let with = |names: &'static str| {
        move |it: &mut Facts| it.status.etcd_members = names.split(' ').map(etcd_member).collect()
    };
    check(
        |it| it.status.etcd_members[1].state = "down".to_owned(),
        Tier::Bucket,
        "etcd member b is down",
    );
    check(with("x"), Tier::Bucket, "etcd has 1 member, and loses");
    check(with("x y"), Tier::Bucket, "etcd has 2 members, and loses");
    check(with("a a b"), Tier::Bucket, "etcd has 3 members, and loses");
    let mut facts = flawless();
    let is_unchecked = |facts: &Facts| judge(facts).unchecked.iter().any(|it| it.contains("etcd"));
    assert!(!is_unchecked(&facts));
    with("x y z")(&mut facts);
    assert_eq!(judge(&facts).tier, Tier::Synchronous);
    assert!(is_unchecked(&facts));
}
