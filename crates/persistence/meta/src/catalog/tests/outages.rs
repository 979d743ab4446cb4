//! What a catalog does while its store is down.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::*;
use crate::testing::{FaultyMetaStore, MetaCall, MetaFault};

/// How long a request takes to fail.
const TIMEOUT: Duration = Duration::from_secs(10);

fn down(call: MetaCall<'_>) -> Option<MetaFault> {
    (!matches!(call, MetaCall::Watch)).then_some(MetaFault::UnreachableAfter(TIMEOUT))
}

async fn over_store() -> (Arc<FaultyMetaStore>, Arc<Catalog>) {
    let store = Arc::new(FaultyMetaStore::default());
    let catalog = Catalog::open(Arc::clone(&store) as _, at(1)).await;
    (store, catalog.unwrap())
}

#[tokio::test(start_paused = true)]
async fn calls_that_wait_for_each_other_share_one_failure() {
    let (store, catalog) = over_store().await;
    store.fail(down);
    let c = new("c");
    let created = join_all((0..20).map(|_| catalog.create_collection(DB, &c, at(2)))).await;
    let allocated = join_all((0..20).map(|_| catalog.allocate_ids(1))).await;
    let failures = created.into_iter().map(Result::unwrap_err);
    for failure in failures.chain(allocated.into_iter().map(Result::unwrap_err)) {
        assert!(failure.message.contains("gone"), "{failure}");
    }
    assert_eq!(store.failures(), 2);
    store.fail(|_| None);
    catalog.create_collection(DB, &c, at(2)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn ids_come_from_the_reserve_while_the_store_is_down() {
    const COUNT: u32 = 10_000_000;
    let (store, catalog) = over_store().await;
    let same = Arc::clone(&catalog);
    let keeping = tokio::spawn(same.keep_ids_in_reserve().await.unwrap());
    let mut next = 0;
    for _ in 0..3 {
        // The clock is paused, so this ends when the reserve has been refilled.
        sleep(2 * TIMEOUT).await;
        store.fail(down);
        for _ in 0..10 {
            let first = catalog.allocate_ids(COUNT).await.unwrap();
            assert!(first >= next, "{first} after {next}");
            next = first + i64::from(COUNT);
            tokio::task::yield_now().await;
        }
        let used_up = catalog.allocate_ids(COUNT).await.unwrap_err();
        assert_eq!(used_up.code, Code::Unavailable);
        store.fail(|_| None);
    }
    let other = Catalog::open(store, at(1)).await.unwrap();
    assert!(other.allocate_ids(1).await.unwrap() >= next);
    keeping.abort();
    // A later start skips ids.
    let before = other.next_id().await.unwrap();
    drop(Arc::clone(&other).keep_ids_in_reserve().await.unwrap());
    assert!(other.allocate_ids(1).await.unwrap() >= before + (1 << 22));
}
