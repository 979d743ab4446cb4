//! The names and bytes of the history, and what pruning leaves.

use holdfast_types::DatabaseId;

use super::*;

const BOOKS: CollectionId = CollectionId(7);
const CHANGE: Kind = Kind::Change(Subject::Collection(BOOKS));

fn minute(minute: u64) -> Timestamp {
    Timestamp::from_unix_ms(minute * 60_000)
}

fn name(at: u64, kind: Kind) -> String {
    let ts = minute(at);
    Entry { ts, kind }.name(2)
}

fn bases(minutes: &[u64]) -> Vec<String> {
    let names = minutes.iter().map(|at| name(*at, Kind::Base(None)));
    names.collect()
}

#[test]
fn names_and_bytes_are_as_documented() {
    for (kind, file) in [
        (Kind::Base(None), "base"),
        (Kind::Base(Some(BOOKS)), "base.7"),
        (CHANGE, "collection.7"),
        (Kind::Change(Subject::Database(DatabaseId(3))), "database.3"),
        (Kind::Gap(Timestamp(5)), "gap.00000000000000000005"),
    ] {
        let ts = Timestamp(17);
        let expected = "history/0000000002/00000000000000000017";
        let name = Entry { ts, kind }.name(2);
        assert_eq!(name, format!("{expected}.{file}"));
        assert_eq!(Listing::new(2, vec![name]).newest(), ts);
    }
    for other in [
        "history/2/17.base",
        "history/0000000002/00000000000000000017",
        "history/0000000002/00000000000000000017.base#1",
        "history/0000000003/00000000000000000017.base",
    ] {
        let mut listing = Listing::new(2, vec![other.to_owned()]);
        assert_eq!(listing.take_obsolete(None, minute(1)), [""; 0], "{other}");
    }
    let keys = [
        ("a".to_owned(), Some(Bytes::from_static(b"b"))),
        ("c".to_owned(), None),
    ];
    let golden = Bytes::from_static(GOLDEN);
    assert_eq!(encode(Timeline::anonymous(2), &keys), golden);
    assert_eq!(decode(Timeline::anonymous(2), &golden).unwrap(), keys);
}

const GOLDEN: &[u8] = b"HFHS\x01\x00\x00\x00\x0f\x00\x00\x00\x00\x00\x00\x00\xf2\xd1\x7a\xf6\
    \x08\x02\x22\x06\x0a\x01\x61\x1a\x01\x62\x22\x03\x0a\x01\x63";

#[test]
fn bases_are_thinned_with_age_and_the_one_before_the_horizon_stays() {
    let all = [
        5, 20, 40, 50, 70, 110, 130, 181, 185, 193, 199, 231, 232, 233,
    ];
    let mut listing = Listing::new(2, bases(&all));
    listing.take_obsolete(Some(minute(30)), minute(240));
    let left = listing.bases().map(|base| base.ts.unix_ms() / 60_000);
    let left: Vec<u64> = left.collect();
    assert_eq!(left, [20, 50, 110, 130, 185, 199, 231, 232, 233]);
}

#[test]
fn every_window_keeps_the_base_that_it_begins_with() {
    // The case, and in minutes: the bases, the horizons, and the bases that are left.
    let rows = [
        ("no window", vec![10, 100], vec![], vec![]),
        ("one window", vec![10, 100, 200], vec![150], vec![100, 200]),
        ("a short history", vec![10, 20], vec![5], vec![10, 20]),
        ("thinned", vec![10, 20, 50], vec![10], vec![10, 50]),
        (
            "two windows",
            vec![10, 20, 50],
            vec![10, 30],
            vec![10, 20, 50],
        ),
    ];
    for (case, all, horizons, expected) in rows {
        let mut listing = Listing::new(2, bases(&all));
        listing.take_obsolete(horizons.into_iter().map(minute), minute(240));
        let left = listing.bases().map(|base| base.ts.unix_ms() / 60_000);
        let left: Vec<u64> = left.collect();
        assert_eq!(left, expected, "{case}");
    }
}

#[test]
fn changes_outlive_the_bases_before_them() {
    let mut names = bases(&[10, 100, 200]);
    let old_timeline = "history/0000000001/00000000000000000017.base".to_owned();
    let own = name(50, Kind::Base(Some(BOOKS)));
    names.extend([name(50, CHANGE), own.clone(), name(120, CHANGE)]);
    names.push(old_timeline.clone());
    let mut listing = Listing::new(2, names);
    assert_eq!(listing.bases_of(BOOKS, minute(60))[0].name(2), own);
    assert_eq!(listing.bases_of(CollectionId(8), minute(60)).len(), 1);
    let gone = listing.take_obsolete(Some(minute(150)), minute(300));
    assert_eq!(
        gone,
        [
            name(10, Kind::Base(None)),
            old_timeline,
            own,
            name(50, CHANGE)
        ]
    );
    let gone = listing.take_obsolete(None, minute(300));
    assert_eq!(gone, [bases(&[100, 200]), vec![name(120, CHANGE)]].concat());
}
