//! Tests the verdict by adding one defect at a time to a server with a tested backup.

use holdfast_node_api::coordinator::{
    ComparedPlan, CopiesReport, InspectedBackup, VerifiedObjects,
};
use holdfast_region::{ModelProblem, Role, SiteStatus};

use super::{
    Safety::{Safe, Unknown, Unsafe},
    *,
};
use crate::check::{rules::DAY_MS, tests::site};

fn judged(change: impl FnOnce(&mut Facts<'_>)) -> Verdict {
    let backup = InspectedBackup {
        location: "/it's here".to_owned(),
        name: "b".to_owned(),
        age_ms: 90_000,
        test_age_ms: Some(0),
        ..InspectedBackup::default()
    };
    let mut facts = Facts {
        config: &Config::default(),
        copies: CopiesReport {
            backups: vec![backup],
            ..CopiesReport::default()
        },
        schedules: Vec::new(),
        site: SiteStatus::default(),
        unapplied_salvages: Vec::new(),
        unasked_for_salvages: Vec::new(),
        is_encrypted: false,
    };
    change(&mut facts);
    rules::judge(&facts)
}

#[track_caller]
fn check(change: impl FnOnce(&mut Facts<'_>), state: Safety, loss: &str) {
    let verdict = judged(change);
    assert_eq!(verdict.state, state, "{verdict:?}");
    assert!(verdict.loss.contains(loss), "{verdict:?}");
}

#[test]
fn a_backup_counts_if_it_is_intact_recent_and_tested() {
    check(|_| {}, Safe, "the last 1m 30s");
    check(|it| it.copies.backups.clear(), Unsafe, "everything");
    check(
        |it| it.copies.backups[0].problem = Some("gone".to_owned()),
        Unsafe,
        "everything",
    );
    check(
        |it| it.copies.backups[0].age_ms = 3 * DAY_MS,
        Unsafe,
        "3days",
    );
    check(
        |it| it.copies.backups[0].test_age_ms = Some(40 * DAY_MS),
        Unknown,
        "1m 30s",
    );
    check(|it| it.copies.unscrubbed_ms = 3 * DAY_MS, Unknown, "1m 30s");
}

#[test]
fn a_backup_must_have_the_users_and_the_restored_rows() {
    check(
        |it| it.copies.backups[0].lacks_users = true,
        Unsafe,
        "1m 30s",
    );
    check(
        |it| it.copies.backups[0].outdated_by = Some("a restore".to_owned()),
        Unsafe,
        "1m 30s",
    );
}

#[test]
fn after_a_wrong_clock_the_loss_is_only_counted_in_records() {
    let misdate = |facts: &mut Facts<'_>| {
        let backup = &mut facts.copies.backups[0];
        backup.is_misdated = true;
        backup.plan = Some(ComparedPlan {
            lost_records: Some(7),
            ..ComparedPlan::default()
        });
    };
    check(misdate, Unknown, "the last 7 log records");
}

#[test]
fn a_newer_backup_without_a_test_does_not_displace_a_tested_one() {
    let verdict = judged(|it| {
        it.copies.backups.push(InspectedBackup {
            location: "/tmp".to_owned(),
            timestamp: 1,
            ..InspectedBackup::default()
        });
    });
    assert_eq!(verdict.state, Safe);
    assert_eq!(verdict.recovery.unwrap().source, "/it's here/b");
}

#[test]
fn a_backup_is_verified_only_as_far_as_it_shares_objects_with_a_verified_one() {
    let verdict = judged(|it| {
        let backup = &mut it.copies.backups[0];
        backup.tested = "a".to_owned();
        backup.plan = Some(ComparedPlan {
            lost_records: Some(1),
            lacks: vec!["the user ann".to_owned()],
            objects: 12,
            listed_age_ms: 5_000,
        });
        backup.verified = Some(VerifiedObjects {
            objects: 9,
            age_ms: DAY_MS,
            backup: "a".to_owned(),
        });
    });
    assert_eq!(
        verdict.recovery.unwrap().findings.lines(),
        [
            "the copy lacks: 1 log record; the user ann",
            "listed: 12 objects, 5s ago",
            "verified: 9 of 12 objects, 1day ago with backup a; backup a passed a test restore 0s ago"
        ]
    );
}

#[test]
fn a_site_counts_if_it_answers_and_has_the_keys() {
    let with_west = |change: fn(&mut SiteStatus)| {
        move |facts: &mut Facts<'_>| {
            facts.site = SiteStatus {
                others: vec![site("west", Role::Standby)],
                ..site("east", Role::Primary)
            };
            facts.site.groups[0].protection.partner = "west".to_owned();
            change(&mut facts.site.others[0]);
        }
    };
    check(with_west(|_| {}), Safe, "nothing");
    check(
        with_west(|it| it.site = "north".to_owned()),
        Safe,
        "the last 1s",
    );
    check(
        with_west(|it| it.key_problems.push("database shop".to_owned())),
        Unsafe,
        "1m 30s",
    );
    check(
        with_west(|it| {
            it.model_problems.push(ModelProblem {
                collection: "shop.notes".to_owned(),
                problem: "models.openai_url".to_owned(),
            });
        }),
        Unsafe,
        "1m 30s",
    );
    check(
        with_west(|it| {
            it.groups.clear();
            it.problem = "no answer".to_owned();
        }),
        Unknown,
        "1m 30s",
    );
}

#[test]
fn a_location_is_one_word_of_the_command() {
    assert_eq!(
        judged(|_| {}).recovery.unwrap().command,
        r"holdfast bootstrap --from '/it'\''s here/b' --data-dir NEW_DIR"
    );
}

#[test]
fn the_command_for_a_named_location_asks_for_the_settings() {
    let verdict = judged(|it| it.copies.backups[0].location = "offsite".to_owned());
    assert_eq!(
        verdict.recovery.unwrap().command,
        "holdfast bootstrap --from offsite/b --data-dir NEW_DIR --config FILE"
    );
}

#[test]
fn a_second_bucket_that_takes_no_writes_counts_for_what_its_plan_has() {
    let stalled = |change: fn(&mut CopiesReport)| {
        move |facts: &mut Facts<'_>| {
            facts.copies = CopiesReport {
                second_bucket_lag_ms: Some(4_000),
                second_bucket_problems: vec!["it is full".to_owned()],
                second_bucket_plan: Some(ComparedPlan {
                    lost_records: Some(2),
                    ..ComparedPlan::default()
                }),
                ..CopiesReport::default()
            };
            change(&mut facts.copies);
        }
    };
    check(stalled(|_| {}), Unsafe, "the last 5s");
    check(
        stalled(|it| it.is_second_bucket_lag_unknown = true),
        Unsafe,
        "the last 2 log records",
    );
    check(
        stalled(|it| it.second_bucket_plan = None),
        Unsafe,
        "everything",
    );
    check(
        stalled(|it| it.is_second_bucket_unchecked = true),
        Unsafe,
        "an unknown amount",
    );
}

#[test]
fn a_copy_of_unknown_age_is_compared_by_what_it_lacks() {
    let plan = |lost_records, lacks: &[&str]| ComparedPlan {
        lost_records,
        lacks: lacks.iter().map(ToString::to_string).collect(),
        ..ComparedPlan::default()
    };
    let named = |second_bucket, backup| {
        let verdict = judged(|it| {
            it.copies.second_bucket_lag_ms = Some(0);
            it.copies.is_second_bucket_lag_unknown = true;
            it.copies.second_bucket_plan = Some(second_bucket);
            it.copies.backups[0].plan = Some(backup);
        });
        verdict.loss
    };
    let of_backup = "the last 1m 30s of writes";
    assert_eq!(
        named(plan(Some(2), &[]), plan(Some(900), &[])),
        "the last 2 log records"
    );
    assert_eq!(
        named(plan(Some(2), &[]), plan(Some(2), &["user ann"])),
        "the last 2 log records"
    );
    assert_eq!(named(plan(Some(2), &[]), plan(Some(2), &[])), of_backup);
    assert_eq!(named(plan(Some(2), &[]), plan(Some(1), &[])), of_backup);
    assert_eq!(named(plan(None, &[]), plan(Some(900), &[])), of_backup);
    assert_eq!(named(plan(Some(2), &[]), plan(None, &[])), of_backup);
}

#[test]
fn a_copy_that_vanishes_with_its_container_is_never_safe() {
    let place = || Some("in memory".to_owned());
    check(
        |it| it.copies.backups[0].volatile_place = place(),
        Unsafe,
        "1m 30s",
    );
    // The older backup is named, because it lasts.
    let with_second_bucket = |facts: &mut Facts<'_>| {
        facts.copies.second_bucket_lag_ms = Some(0);
        facts.copies.second_bucket_volatile_place = place();
    };
    check(with_second_bucket, Unsafe, "1m 30s");
}

#[test]
fn only_a_copy_on_the_own_disk_is_called_so() {
    for is_on_own_disk in [false, true] {
        let verdict = judged(|it| it.copies.backups[0].is_on_own_disk = is_on_own_disk);
        assert_eq!(verdict.state, Safe);
        let assumes = verdict.recovery.unwrap().assumes;
        assert_eq!(assumes.contains("own disk"), is_on_own_disk, "{assumes}");
    }
}
