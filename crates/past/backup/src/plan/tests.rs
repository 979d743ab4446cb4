//! Tests the comparison of plans, and how they are printed.

use super::*;

fn plan(collections: &[(i64, &str)], users: Option<&[&str]>, last: &[u64]) -> RecoveryPlan {
    let collection = |(id, name): &(i64, &str)| {
        let name = (*name).to_owned();
        (CollectionId(*id), PlannedCollection { name, rows: None })
    };
    RecoveryPlan {
        collections: collections.iter().map(collection).collect(),
        users: users.map(|names| names.iter().map(|it| (*it).to_owned()).collect()),
        last_records: (0..)
            .map(ChannelId)
            .zip(last.iter().copied().map(Lsn))
            .collect(),
        ..RecoveryPlan::default()
    }
}

#[test]
fn collections_are_compared_by_id() {
    let copy = plan(&[(1, "default.a"), (2, "default.b")], None, &[]);
    let live = plan(&[(1, "default.renamed"), (3, "default.b")], None, &[]);
    assert_eq!(copy.lacks(&live).phrases(), ["the collection default.b"]);
}

#[test]
fn a_name_that_would_mean_something_else_is_named_once() {
    let define = |plan: &mut RecoveryPlan, kind, name: &str, hash| {
        plan.definitions.insert((kind, name.to_owned()), hash);
    };
    let mut copy = plan(&[(1, "a.old"), (2, "a.same")], None, &[]);
    let mut live = plan(&[(1, "a.renamed"), (2, "a.same"), (3, "a.new")], None, &[]);
    for plan in [&mut copy, &mut live] {
        for (id, collection) in plan.collections.clone() {
            define(
                plan,
                Defined::Collection,
                &collection.name,
                id.0.unsigned_abs(),
            );
        }
    }
    define(&mut copy, Defined::Role, "reader", 1);
    define(&mut live, Defined::Role, "reader", 2);
    let expected = [
        "the collection a.new",
        "changes to the collections a.old, a.renamed",
        "changes to the role reader",
    ];
    assert_eq!(copy.lacks(&live).phrases(), expected);
    copy.definitions.clear();
    assert_eq!(copy.lacks(&live).phrases(), expected[..1]);
}

#[test]
fn a_copy_without_users_lacks_all_of_them() {
    let live = plan(&[], Some(&["a", "b", "c", "d", "e", "f", "g"]), &[]);
    assert_eq!(
        plan(&[], None, &[]).lacks(&live).phrases(),
        ["the users a, b, c, d, e and 2 more"]
    );
    assert!(live.lacks(&live).phrases().is_empty());
}

#[test]
fn a_channel_that_is_ahead_does_not_make_up_for_one_that_is_behind() {
    let live = plan(&[], None, &[10, 10, 4]);
    assert_eq!(plan(&[], None, &[15, 7]).lacks(&live).records, Some(7));
    assert_eq!(plan(&[], None, &[]).lacks(&live).records, None);
}

#[test]
fn the_printed_plan_ends_with_what_is_missing() {
    let mut copy = plan(&[(1, "default.a")], Some(&["root"]), &[3]);
    copy.missing.push("object x".to_owned());
    assert_eq!(
        copy.to_string(),
        "collections: 1\n  default.a\nusers: root\nroot keys: none\nchannel 0: up to record 3\nmissing: object x"
    );
}
