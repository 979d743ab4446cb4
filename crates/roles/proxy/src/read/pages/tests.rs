//! Which hits a later page takes, and which pages a proxy remembers.

use holdfast_segment::{Holder, RowRef};
use holdfast_types::{Pk, RowIdx, SegmentId, Timestamp};

use super::{
    shown::{GENERATION_BYTES_MAX, KEPT_FOR},
    *,
};

const QUERY: u64 = 7;

/// Hits whose keys are also the times at which their rows were written.
fn hits(keys: &[u32]) -> Vec<Hit> {
    let hit = |&key: &u32| Hit {
        distance: 0.0,
        rank: 0.0,
        exceeds_share: false,
        pk: Pk::Int(key.into()),
        ts: Timestamp(key.into()),
        row: RowRef {
            segment: SegmentId(1),
            row: RowIdx(key),
            holder: Holder::QueryNode,
        },
        element: None,
        group: None,
    };
    keys.iter().map(hit).collect()
}

fn page(number: u32, read_at: u64, keys: &[u32]) -> Page {
    Page::of(QUERY, number, Timestamp(read_at), &hits(keys))
}

/// Checks the page `number` of two hits, after the `earlier` pages and a series of searches.
#[track_caller]
fn check(earlier: &[Page], number: u32, searches: &[&[u32]], expected: &[u32]) {
    let memory = ShownPages::default();
    memory.add(earlier.to_vec());
    let shown = Shown::on(&memory.of(QUERY));
    let mut selection = Selection::after(&shown, number, 2);
    for found in searches {
        selection.offer(hits(found));
    }
    assert_eq!(selection.page, hits(expected));
}

#[test]
fn a_page_has_the_best_rows_that_no_earlier_page_has_shown() {
    let first = [page(0, 10, &[2, 4])];
    check(&first, 1, &[&[1, 2, 3, 4, 5]], &[1, 3]);
    // The row 4 was deleted, or only the first page's search has found it.
    check(&first, 1, &[&[2, 3, 5, 6]], &[3, 5]);
    check(&first, 1, &[&[2, 4, 5], &[1, 2, 4, 5, 6]], &[5, 1]);
}

#[test]
fn a_page_leaves_room_for_earlier_pages_that_nobody_has_asked_for() {
    let found: &[&[u32]] = &[&[1, 2, 4, 5], &[1, 2, 3, 4, 5, 6, 7, 8, 9]];
    check(&[page(0, 10, &[1, 2])], 2, found, &[3, 6]);
    check(&[page(0, 10, &[1, 2])], 1, found, &[4, 5]);
    check(
        &[page(0, 10, &[1, 2]), page(2, 10, &[3, 6])],
        3,
        found,
        &[7, 8],
    );
}

#[test]
fn different_first_pages_of_the_same_rows_are_all_left_out() {
    let first = [page(0, 10, &[1, 3]), page(0, 20, &[1, 2])];
    check(&first, 1, &[&[1, 2, 3, 4, 5]], &[4, 5]);
}

#[test]
fn rows_that_new_ones_have_pushed_down_are_shown_again() {
    let found: &[&[u32]] = &[&[15, 16, 1, 2, 3, 4, 5, 6]];
    let mut pages = vec![page(0, 10, &[1, 2]), page(0, 20, &[15, 16])];
    check(&pages, 1, found, &[1, 2]);
    pages.extend([page(1, 10, &[3, 4]), page(1, 20, &[1, 2])]);
    check(&pages, 2, found, &[3, 4]);
    // A client that gets the new rows on its second page has still seen its first one.
    check(
        &[page(0, 10, &[1, 2]), page(1, 20, &[15, 16])],
        2,
        found,
        &[3, 4],
    );
}

#[tokio::test(start_paused = true)]
async fn a_page_is_forgotten_when_it_is_old_or_displaced() {
    let memory = ShownPages::default();
    let first = vec![page(0, 10, &[1, 2])];
    memory.add(first.clone());
    tokio::time::advance(KEPT_FOR).await;
    assert_eq!(memory.of(QUERY), []);

    memory.add(first.clone());
    let large = |query| Page {
        query,
        hits: vec![0; GENERATION_BYTES_MAX / 4].into(),
        ..page(0, 10, &[])
    };
    memory.add(vec![large(1)]);
    memory.add(vec![large(2)]);
    assert_eq!(memory.of(QUERY), first);
    memory.add(vec![large(3)]);
    assert_eq!(memory.of(QUERY), []);
}
