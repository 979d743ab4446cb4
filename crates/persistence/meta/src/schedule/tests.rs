//! Timing, retention, names and bytes of schedules.

use std::{collections::BTreeSet, sync::Arc};

use holdfast_proto::backup::BackupTask;
use proptest::{
    prelude::*,
    test_runner::{Config, RngSeed},
};

use super::*;
use crate::{Catalog, Job, MemoryStore, Work, codec, envelope, keys};

const HOUR: u64 = 3_600_000;

fn ms(time: &str) -> u64 {
    Timestamp::from_text(&format!("{time}:00Z"))
        .unwrap()
        .unix_ms()
}

fn hourly() -> Schedule {
    Schedule {
        template: NewBackup {
            backup: Some(BackupName {
                location: "/b".to_owned(),
                name: "h".to_owned(),
            }),
            scopes: Vec::new(),
            with_users: true,
            is_full: false,
            bytes_per_second: None,
        },
        timing: "1h".parse().unwrap(),
        retention: "last=2".parse().unwrap(),
        trial_every_ms: Some(9),
        tiering: None,
        created_ms: 5,
    }
}

#[test]
fn the_next_time_is_that_of_cron() {
    // A Tuesday.
    let now = ms("2027-01-05T10:30");
    for (text, next) in [
        ("1h", "2027-01-05T11:00"),
        ("1day", "2027-01-06T00:00"),
        ("* * * * *", "2027-01-05T10:31"),
        ("30 10 * * *", "2027-01-06T10:30"),
        ("*/20 9-17/2,23 * * *", "2027-01-05T11:00"),
        ("0 3 * * 7", "2027-01-10T03:00"),
        ("0 3 * * 0", "2027-01-10T03:00"),
        ("0 3 20 * 5", "2027-01-08T03:00"),
        ("0 3 */2 * 5", "2027-01-15T03:00"),
        ("0 0 31 2-4 *", "2027-03-31T00:00"),
        ("0 0 29 2 *", "2028-02-29T00:00"),
    ] {
        assert_eq!(
            text.parse::<Timing>().unwrap().next_after(now),
            ms(next),
            "{text}"
        );
    }
}

#[test]
fn wrong_rules_are_refused() {
    for (text, why) in [
        ("0s", "whole seconds"),
        ("1500ms", "whole seconds"),
        ("* * * *", "five fields"),
        ("60 * * * *", "no minute"),
        ("5/2 * * * *", "no minute"),
        ("* */0 * * *", "no hour"),
        ("* * * 5-2 *", "no month"),
        ("0 0 30 2 *", "never due"),
    ] {
        let refused = text.parse::<Timing>().unwrap_err();
        assert!(refused.contains(why), "{text}: {refused}");
    }
    for text in [
        "hourly",
        "hourly=0",
        "yearly=1",
        "daily=1,daily=2",
        ",",
        "daily=-1",
    ] {
        assert!(text.parse::<Retention>().is_err(), "{text}");
    }
}

#[test]
fn the_newest_backup_of_each_period_stays() {
    // Every 30 minutes for 70 days, up to a Tuesday.
    let newest = ms("2027-01-05T10:30");
    let all: BTreeSet<u64> = (0..70 * 48).map(|n| newest - n * HOUR / 2).collect();
    let kept = |rules: &str| {
        let expired = rules.parse::<Retention>().unwrap().expired(&all);
        let expired: BTreeSet<u64> = expired.into_iter().collect();
        all.difference(&expired).copied().collect::<Vec<_>>()
    };
    assert_eq!(kept("").len(), all.len());
    let expected = [
        "2026-11-30T23:30",
        "2026-12-27T23:30",
        "2026-12-31T23:30",
        "2027-01-03T23:30",
        "2027-01-04T23:30",
        "2027-01-05T09:30",
        "2027-01-05T10:00",
        "2027-01-05T10:30",
    ];
    assert_eq!(
        kept("last=2, hourly=2,daily=2,weekly=3,monthly=3"),
        expected.map(ms)
    );
}

#[test]
fn only_backups_with_its_names_belong_to_a_schedule() {
    let schedule = hourly();
    let time = ms("2027-01-05T10:30");
    assert_eq!(schedule.backup_at(time + 999).name, "h-20270105T103000Z");
    assert_eq!(schedule.time_of("h-20270105T103000Z"), Some(time));
    for other in [
        "h",
        "h-x-20270105T103000Z",
        "h-20270105T103000Z-mine",
        "h-20270105_103000Z",
    ] {
        assert_eq!(schedule.time_of(other), None, "{other}");
    }
}

#[test]
fn a_failed_backup_is_tried_again_and_a_wrong_clock_stops_nothing() {
    let next = |started_ms, problem: Option<&str>| {
        let mut status = ScheduleStatus::default();
        (status.backup.started_ms, status.backup.problem) =
            (started_ms, problem.map(str::to_owned));
        hourly().next_backup(&status, 10 * HOUR)
    };
    assert_eq!(next(0, None), 10 * HOUR);
    assert_eq!(next(10 * HOUR, None), 11 * HOUR);
    assert_eq!(next(10 * HOUR, Some("it rains")), 10 * HOUR + HOUR / 4);
    assert_eq!(next(500 * HOUR, None), 10 * HOUR);
}

#[test]
fn keys_and_bytes_stay_the_same() {
    let key = keys::schedule("h");
    let payload = b"\x0a\x0d\x0a\x0b\x0a\x07\x0a\x02/b\x12\x01h\x20\x01\x12\x021h\x1a\x06last=2\x20\x09\x28\x05";
    let value = envelope::seal("schedule/h", payload);
    assert_eq!(codec::encode(&key, &hourly()).unwrap(), value);
    assert_eq!(codec::decode::<Schedule>(&key, &value).unwrap(), hourly());
    let status = ScheduleStatus {
        trial: ScheduleStep {
            job: Some(7),
            started_ms: 6,
            good_ms: 5,
            problem: Some("x".to_owned()),
        },
        ..ScheduleStatus::default()
    };
    let key = keys::schedule_status("h");
    let payload = b"\x0a\x00\x12\x09\x08\x07\x10\x06\x18\x05\x22\x01x\x1a\x00";
    let value = envelope::seal("coordinator/schedule/h", payload);
    assert_eq!(codec::encode(&key, &status).unwrap(), value);
    assert_eq!(
        codec::decode::<ScheduleStatus>(&key, &value).unwrap(),
        status
    );
}

#[test]
fn a_storage_class_is_stored_and_applied_daily() {
    let mut schedule = hourly();
    schedule.tiering = crate::Tiering::new("Cool".to_owned(), 30 * 24 * HOUR);
    assert!(schedule.check().unwrap_err().message.contains("a folder"));
    let key = keys::schedule("h");
    let value = codec::encode(&key, &schedule).unwrap();
    let fields = b"\x28\x05\x32\x04Cool\x38\x80\x90\xfb\xd3\x09";
    assert!(value.windows(fields.len()).any(|bytes| bytes == fields));
    assert_eq!(codec::decode::<Schedule>(&key, &value).unwrap(), schedule);

    let mut status = ScheduleStatus::default();
    assert_eq!(schedule.next_transition(&status, HOUR), None);
    status.backup.good_ms = 1;
    assert_eq!(schedule.next_transition(&status, HOUR), Some(HOUR));
    assert_eq!(hourly().next_transition(&status, HOUR), None);
    status.transition.started_ms = HOUR;
    assert_eq!(schedule.next_transition(&status, HOUR), Some(25 * HOUR));
}

#[tokio::test]
async fn only_one_coordinator_starts_a_job_and_none_for_a_removed_schedule() {
    let catalog = Catalog::open(Arc::new(MemoryStore::new()), Timestamp(1));
    let catalog = catalog.await.unwrap();
    catalog.add_schedule(&hourly()).await.unwrap();
    let read = async || catalog.schedules().await.unwrap().0.remove(0);
    let start = async |read, id| {
        let work = Work::Backup(BackupTask::Create(hourly().template), Default::default());
        let status = ScheduleStatus::default();
        let jobs = [Job::new(id, work, 1)];
        catalog
            .advance_schedule(&read, &status, &jobs)
            .await
            .unwrap();
        catalog.job(id).await.unwrap().is_some()
    };
    let first = read().await;
    let second = read().await;
    assert!(start(first, 1).await && !start(second, 2).await);
    let third = read().await;
    catalog.remove_schedule("h").await.unwrap();
    assert!(!start(third, 3).await);
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn any_text_is_refused_or_read_again_as_the_same(
        when in r"(([0-9]{1,2}|\*|\*/[0-9]|[0-9]-[0-9]{1,3}|[,/é-]) ){5}|[0-9]{1,20}[smhy]",
        keep in "((last|daily|é)=?[0-9]{0,21},?){0,3}",
        now in any::<u64>(),
    ) {
        if let Ok(timing) = when.parse::<Timing>() {
            prop_assert!(timing.next_after(now) > now);
            prop_assert_eq!(timing.to_string().parse::<Timing>(), Ok(timing));
        }
        if let Ok(retention) = keep.parse::<Retention>() {
            prop_assert!(!retention.expired(&[0, now].into()).contains(&now));
            prop_assert_eq!(retention.to_string().parse::<Retention>(), Ok(retention));
        }
    }
}
