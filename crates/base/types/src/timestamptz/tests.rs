//! Times are read and shown as Milvus does it, and intervals move limits exactly.

use super::{calendar::start_of_month, *};

#[track_caller]
fn check(zone: &str, written: &str, shown: &str) {
    let zone = Zone::named(zone).unwrap();
    let micros = zone.parse(written).unwrap();
    assert_eq!(zone.format(micros), shown);
    assert_eq!(Zone::UTC.parse(shown), Ok(micros));
}

#[test]
fn every_form_is_read() {
    assert_eq!(Zone::UTC.parse("1970-01-01T00:00:01.5Z"), Ok(1_500_000));
    for (written, shown) in [
        ("2024-12-31 22:00:00", "2024-12-31T22:00:00+08:00"),
        ("2024-12-31T22:00:00", "2024-12-31T22:00:00+08:00"),
        ("2024-12-31 22:00:00Z", "2025-01-01T06:00:00+08:00"),
        ("2024-12-31T22:00:00-08:00", "2025-01-01T14:00:00+08:00"),
        ("2024-02-29 2:00:00,10+05", "2024-02-29T05:00:00.1+08:00"),
        (
            "1969-12-31T23:59:59.9999999Z",
            "1970-01-01T07:59:59.999999+08:00",
        ),
        ("0001-01-01 00:00:00", "0001-01-01T00:00:17+08:06"),
        ("1880-01-01 00:00:00+08:05:43", "1880-01-01T00:00:17+08:06"),
        ("2025-05-01", "2025-05-01T00:00:00+08:00"),
        (" 2025/05/01 10:30 ", "2025-05-01T10:30:00+08:00"),
        ("2025-05-01t10:00z", "2025-05-01T18:00:00+08:00"),
        ("2025-05-01T10:00:00.000+0000", "2025-05-01T18:00:00+08:00"),
        ("2025-05-01 10:00:00 -0130", "2025-05-01T19:30:00+08:00"),
        ("2025-05-01 10:00:00 UTC", "2025-05-01T18:00:00+08:00"),
        ("@86400.5", "1970-01-02T08:00:00.5+08:00"),
        ("9999-12-31T23:59:59Z", "10000-01-01T07:59:59+08:00"),
    ] {
        check("Asia/Shanghai", written, shown);
    }
    check(
        "Asia/Manila",
        "1800-01-01T12:00Z",
        "1800-01-01T00:00:00-12:00",
    );
    check(
        "America/New_York",
        "9999-07-01 12:00:00",
        "9999-07-01T12:00:00-04:00",
    );
}

#[test]
fn the_range_is_what_can_be_written() {
    let first = "0000-01-01T00:00:00+14:00";
    let last = "9999-12-31T23:59:59.999999-12:00";
    assert_eq!(Zone::UTC.parse(first), Ok(*RANGE.start()));
    assert_eq!(Zone::UTC.parse(last), Ok(*RANGE.end()));
    check("UTC", first, "-0001-12-31T10:00:00Z");
    check("UTC", last, "10000-01-01T11:59:59.999999Z");
    assert_eq!(
        Zone::UTC.parse("10000-01-01T12:00:00Z"),
        Err(TimeError::Range)
    );
}

#[test]
fn times_that_do_not_occur_or_occur_twice_are_read_as_in_milvus() {
    check(
        "America/New_York",
        "2024-03-10 02:30:00",
        "2024-03-10T01:30:00-05:00",
    );
    check(
        "America/New_York",
        "2024-11-03 01:30:00",
        "2024-11-03T01:30:00-04:00",
    );
    check(
        "Europe/Berlin",
        "2024-03-31 02:30:00",
        "2024-03-31T03:30:00+02:00",
    );
    check(
        "Europe/Berlin",
        "2024-10-27 02:30:00",
        "2024-10-27T02:30:00+01:00",
    );
}

#[test]
fn other_texts_are_refused() {
    for text in [
        "",
        "01/02/2025",
        "2025-01-01-05",
        "2025-01-01T00",
        "2025-01-01T00:00.5",
        "@",
        "@1746093600000",
        "2025-1-01T00:00:00Z",
        "2025-02-29T00:00:00Z",
        "2025-01-01T24:00:00Z",
        "2025-01-01T23:59:60Z",
        "2025-01-01T00:00:00.Z",
        "2025-01-01T00:00:00+8",
        "2025-01-01T00:00:00 CST",
        "2025-01-01T00:00:00+08:60",
        "2025-01-01T00:00:00 UTC+1",
        "10000-01-01T00:00:00",
        "2025-01-01T00:00:0\u{e9}",
    ] {
        assert_eq!(Zone::UTC.parse(text), Err(TimeError::Form), "{text}");
    }
    assert_eq!(Zone::UTC.parse("1746093600000"), Err(TimeError::Number));
    let too_far = Zone::UTC.parse("2025-01-01T00:00:00+15:00");
    assert_eq!(too_far, Err(TimeError::Offset(15)));
    for name in [
        "",
        "utc",
        "Local",
        "+08:00",
        "Etc/Unknown",
        "../UTC",
        "Mars/Olympus",
    ] {
        assert!(Zone::named(name).is_err(), "{name}");
    }
}

#[test]
fn intervals_are_whole_numbers_in_order() {
    assert_eq!(Interval::parse("P1Y1D"), Interval::parse("P12MT23H59M60S"));
    assert_eq!(Interval::parse("P2W1D"), Interval::parse("P15D"));
    assert_eq!(Interval::parse("P"), Some(Interval::default()));
    for text in [
        "", "1D", "P1", "PD", "P1D1W", "P-1D", "P+1D", "P1D1M", "P1H", "PT1.5S", "P20001Y",
    ] {
        assert_eq!(Interval::parse(text), None, "{text}");
    }
}

#[test]
fn thresholds_compare_as_the_sum_does() {
    const DAY: i64 = 86_400 * MICROS;
    let plus_months = |time: i64, months: i64| {
        let month = Civil::of(time / MICROS).month_number();
        time + (start_of_month(month + months) - start_of_month(month)) * MICROS
    };
    let first = Zone::UTC.parse("2023-12-01T00:00:00Z").unwrap();
    let days = |count: i64| (0..count).map(move |day| first + day * DAY);
    let mut divided = 0;
    for months in [-12_i64, -1, 0, 1, 2, 13] {
        let interval = Interval::parse(&format!("P{}M2D", months.abs())).unwrap();
        let (interval, moved) = if months < 0 {
            (-interval, -2 * DAY)
        } else {
            (interval, 2 * DAY)
        };
        for limit in days(130).map(|day| plus_months(day, months)) {
            let thresholds = interval.thresholds(limit);
            divided += usize::from(thresholds.only().is_none());
            for time in days(130) {
                let threshold = thresholds.only().unwrap_or(match time {
                    _ if time < thresholds.month.start => thresholds.before,
                    _ if time < thresholds.month.end => thresholds.within,
                    _ => thresholds.after,
                });
                let sum = plus_months(time, months) + moved;
                assert_eq!(
                    time.cmp(&threshold),
                    sum.cmp(&limit),
                    "{months} {time} {limit}"
                );
            }
        }
    }
    assert!((1..100).contains(&divided), "{divided}");
}
