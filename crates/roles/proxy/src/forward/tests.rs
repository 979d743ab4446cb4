//! Calls at a site whose role changes. `tests/e2e/sites/test_regions.py` has real sites.

use std::pin::pin;

use futures::{FutureExt, future};
use holdfast_meta::topology::{Site, SiteId};
use holdfast_proto::milvus::{common, milvus};

use super::*;
use crate::fakes;

/// A proxy of the first of two sites.
async fn proxy(phase: Phase, primary: u32) -> Proxy {
    let (proxy, _) = fakes::proxy().await;
    set(&proxy, phase, primary).await;
    proxy
}

async fn set(proxy: &Proxy, phase: Phase, primary: u32) {
    let site = |id| Site {
        id: SiteId(id),
        address: format!("http://site-{id}"),
        ..Site::default()
    };
    let mut topology = Topology::alone(site(0));
    topology.sites.push(site(1));
    topology.groups[0].phase = phase;
    topology.groups[0].primary = SiteId(primary);
    let storing = proxy.catalog.update_topology(|_| Ok(topology.clone()));
    storing.await.unwrap();
}

/// An insert that is answered with `function` if it runs here.
async fn insert<F: Future<Output = Result<common::Status, Failure>> + Send + 'static>(
    proxy: &Proxy,
    function: impl Fn(milvus::InsertRequest) -> F + Sync,
) -> Result<(), Failure> {
    let origin = Some(Box::new(Origin::of(&MetadataMap::new())));
    let request = milvus::InsertRequest {
        num_rows: 7,
        ..Default::default()
    };
    let caller = fakes::caller("");
    let handler = |request| {
        let answer = function(crate::call::typed(request));
        async move { Ok(Reply::from(answer.await?).erase()) }.boxed()
    };
    let running = run(
        proxy,
        "Insert",
        &caller,
        origin,
        Box::new(request),
        &handler,
    );
    running.await.map(drop)
}

fn done(_: milvus::InsertRequest) -> future::Ready<Result<common::Status, Failure>> {
    future::ok(common::Status::default())
}

#[tokio::test(start_paused = true)]
async fn a_change_is_held_until_the_switchover_is_over_or_takes_too_long() {
    let proxy = proxy(Phase::Holding, 0).await;
    let late = insert(&proxy, done).await.unwrap_err();
    assert_eq!(late.code, Code::Unavailable, "{late}");

    let mut held = pin!(insert(&proxy, done));
    assert_eq!(held.as_mut().now_or_never(), None);
    assert_eq!(proxy.changes_finished().now_or_never(), Some(()));
    set(&proxy, Phase::Active, 0).await;
    assert_eq!(held.await, Ok(()));
}

#[tokio::test]
async fn a_switchover_waits_for_the_changes_that_have_begun() {
    let proxy = proxy(Phase::Active, 0).await;
    let mut begun = Box::pin(insert(&proxy, |_| future::pending()));
    assert_eq!(begun.as_mut().now_or_never(), None);
    let mut finished = pin!(proxy.changes_finished());
    assert_eq!(finished.as_mut().now_or_never(), None);
    let mut later = pin!(insert(&proxy, |_| future::pending()));
    assert_eq!(later.as_mut().now_or_never(), None);
    drop(begun);
    assert_eq!(finished.now_or_never(), Some(()));
}

#[tokio::test(start_paused = true)]
async fn only_a_change_that_did_nothing_runs_again() {
    let proxy = proxy(Phase::Active, 0).await;
    let codes = Mutex::new(vec![Code::OutcomeUnknown, Code::NotPrimary]);
    let failing = insert(&proxy, |request| {
        assert_eq!(request.num_rows, 7);
        future::err(Failure::new(codes.lock().pop().unwrap(), "no"))
    });
    assert_eq!(failing.await.unwrap_err().code, Code::OutcomeUnknown);
}

#[tokio::test]
async fn a_site_that_does_not_forward_tells_pymilvus_to_look_for_the_primary() {
    let mut standby = proxy(Phase::Active, 1).await;
    standby.options.forward_writes = false;
    let refused = insert(&standby, done).await.unwrap_err().message;
    assert!(
        refused.contains("send Insert to http://site-1"),
        "{refused}"
    );
    assert!(refused.contains(REPLICATE_VIOLATION), "{refused}");

    let fenced = proxy(Phase::Fenced, 0).await;
    let refused = insert(&fenced, done).await.unwrap_err().message;
    assert!(refused.contains(REPLICATE_VIOLATION), "{refused}");
}
