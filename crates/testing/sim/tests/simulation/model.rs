//! Tests that the model rejects wrong histories, and accepts right ones.

use std::{cell::Cell, time::Duration};

use holdfast_sim::{
    model::{
        Contents, Item, Model,
        Outcome::{Acknowledged, Rejected},
        Spec, Table, View, WriteId,
    },
    rows::Row,
};
use libtest_mimic::Trial;

pub(crate) fn trials() -> Vec<Trial> {
    macro_rules! trials {
        ($($test:ident),*) => {
            vec![$(Trial::test(concat!("model::", stringify!($test)), || {
                $test(&Books::new());
                Ok(())
            })),*]
        };
    }
    trials![
        acknowledged_rows_are_there_once,
        every_field_counts,
        a_dropped_field_is_missed_only_when_it_is_back,
        rejected_writes_never_appear,
        unknown_writes_take_effect_at_most_once,
        concurrent_writes_keep_the_order_that_was_seen,
        stale_reads_see_whole_writes_without_gaps,
        a_gap_takes_only_whole_writes_after_its_start,
        a_partial_upsert_carries_its_row_over_a_gap,
        only_permitted_writes_may_be_lost,
        a_restore_brings_back_its_moment
    ]
}

fn acknowledged_rows_are_there_once(books: &Books) {
    books.write(&[1], 10);
    books.write(&[1], 11);
    assert!(!books.may_read(&[]));
    assert!(!books.may_read(&[(1, 10)]));
    assert!(!books.may_read(&[(1, 11), (1, 11)]));
    assert!(books.may_read(&[(1, 11)]));
    let counts = [0, 1, 2].map(|count| {
        books
            .model
            .check_count(&books.table, 0, count, &strong())
            .is_ok()
    });
    assert_eq!(counts, [false, true, false]);
}

fn a_dropped_field_is_missed_only_when_it_is_back(books: &Books) {
    let model = &books.model;
    let table = &books.table;
    books.acknowledge(model.begin_rows(table, &[1], Some(10), &[5]));
    let lacks = |fields: &[i64]| model.lacks_restored_field(table, &Row::new(1, 10, fields));
    assert!(!lacks(&[]));
    books.acknowledge(model.begin(Some(table), [(Item::Field(5), Some(1))]));
    assert!(lacks(&[]));
    assert!(!lacks(&[5]));
}

fn every_field_counts(books: &Books) {
    books.acknowledge(books.model.begin_rows(&books.table, &[1], Some(10), &[5]));
    let passes = |change: fn(&mut Row)| {
        let mut row = Row::new(1, 10, &[5]);
        change(&mut row);
        books
            .model
            .check_rows(&books.table, &[row], &strong())
            .is_ok()
    };
    assert!(passes(|row| row.added.extend([(6, None)])));
    assert!(!passes(|row| row.added.extend([(5, None)])));
    assert!(!passes(|row| row.vector[3] += 1.0));
    assert!(!passes(|row| row.text.clear()));
    assert!(!passes(|row| row.note = 9));
}

fn rejected_writes_never_appear(books: &Books) {
    assert!(books.model.end(books.send(&[1], 10), Rejected).is_ok());
    assert!(!books.may_read(&[(1, 10)]));
    let seen_first = books.send(&[1], 11);
    assert!(books.may_read(&[(1, 11)]));
    assert!(books.model.end(seen_first, Rejected).is_err());
}

fn unknown_writes_take_effect_at_most_once(books: &Books) {
    books.send(&[1], 10);
    assert!(books.may_read(&[]));
    books.write(&[1], 11);
    assert!(books.may_read(&[(1, 10)]));
    books.write(&[1], 12);
    assert!(!books.may_read(&[(1, 10)]));
}

fn concurrent_writes_keep_the_order_that_was_seen(books: &Books) {
    let first = books.send(&[1], 10);
    books.write(&[1], 11);
    books.acknowledge(first);
    assert!(books.may_read(&[(1, 10)]));
    assert!(!books.may_read(&[(1, 11)]));
}

fn stale_reads_see_whole_writes_without_gaps(books: &Books) {
    books.write(&[1, 2], 10);
    books.write(&[3], 11);
    let stale = View::between(Duration::ZERO, tick());
    assert!(books.may_see(&[], &stale));
    assert!(books.may_see(&[(1, 10), (2, 10)], &stale));
    assert!(!books.may_see(&[(1, 10)], &stale));
    assert!(!books.may_see(&[(3, 11)], &stale));
}

fn a_gap_takes_only_whole_writes_after_its_start(books: &Books) {
    books.write(&[1], 10);
    let from = tick();
    books.write(&[2], 11);
    books.write(&[3, 4], 12);
    let view = gap_after(from);
    assert!(books.may_see(&[(1, 10), (3, 12), (4, 12)], &view));
    assert!(!books.may_see(&[(3, 12), (4, 12)], &view));
    assert!(!books.may_see(&[(1, 10), (3, 12)], &view));
}

fn a_partial_upsert_carries_its_row_over_a_gap(books: &Books) {
    let model = &books.model;
    let table = &books.table;
    let from = tick();
    books.write(&[1, 2], 10);
    books.acknowledge(model.begin(Some(table), [(Item::Note(1), Some(11))]));
    let mut rows = [Row::new(1, 10, &[])];
    rows[0].note = 11;
    let passes = |view: &View| model.check_rows(table, &rows, view).is_ok();
    assert!(passes(&gap_after(from)));
    assert!(!passes(&View::between(from, tick())));
}

fn only_permitted_writes_may_be_lost(books: &Books) {
    books.write(&[1], 10);
    let loss = books.model.permit_loss(tick());
    books.write(&[2], 11);
    books.model.end_loss(loss);
    books.write(&[3], 12);
    assert!(books.may_read(&[(1, 10), (3, 12)]));
    assert!(!books.may_read(&[(1, 10)]));
    assert!(!books.may_read(&[(3, 12)]));
    books.model.revoke_loss(loss);
    assert!(!books.may_read(&[(1, 10), (3, 12)]));
}

fn a_restore_brings_back_its_moment(books: &Books) {
    books.write(&[1], 10);
    let moment = View::between(tick(), tick());
    books.write(&[1, 2], 11);
    let contents = books.model.contents(&books.table, &moment);
    books.acknowledge(books.model.begin_replace(&books.table, contents));
    assert!(!books.may_read(&[(1, 10), (2, 11)]));
    assert!(books.may_read(&[(1, 10)]));
}

/// A model with one collection. Rows are given as key and serial number.
struct Books {
    model: Model,
    table: Table,
}

impl Books {
    fn new() -> Self {
        let model = Model::new(tick);
        Self {
            table: model.add_table("default", "books", Spec::PLAIN, Contents::new()),
            model,
        }
    }

    fn send(&self, keys: &[i64], serial: i64) -> WriteId {
        let write = self.model.begin_rows(&self.table, keys, Some(serial), &[]);
        self.model.expect_atomic(write);
        write
    }

    fn acknowledge(&self, write: WriteId) {
        assert_eq!(self.model.end(write, Acknowledged), Ok(()));
    }

    fn write(&self, keys: &[i64], serial: i64) {
        self.acknowledge(self.send(keys, serial));
    }

    fn may_read(&self, rows: &[(i64, i64)]) -> bool {
        self.may_see(rows, &strong())
    }

    fn may_see(&self, rows: &[(i64, i64)], view: &View) -> bool {
        let rows: Vec<Row> = rows
            .iter()
            .map(|(key, serial)| Row::new(*key, *serial, &[]))
            .collect();
        self.model.check_rows(&self.table, &rows, view).is_ok()
    }
}

fn strong() -> View {
    View::strong(tick(), tick())
}

fn gap_after(from: Duration) -> View {
    View {
        may_have_gap: true,
        ..View::between(from, tick())
    }
}

/// A clock that advances whenever it is read.
fn tick() -> Duration {
    thread_local!(static SECONDS: Cell<u64> = const { Cell::new(1) });
    Duration::from_secs(SECONDS.replace(SECONDS.get() + 1))
}
