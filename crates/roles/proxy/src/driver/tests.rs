//! When a call starts over: at a site whose role changes, and when its name moves.
//! `tests/e2e/sites/test_regions.py` has real sites.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use async_trait::async_trait;
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::future;
use holdfast_meta::{
    CollectionMeta,
    topology::{Phase, Site, SiteId, Topology},
};
use holdfast_proto::milvus::milvus;
use holdfast_types::ChannelId;
use http::{Extensions, header::AUTHORIZATION};
use prost::Message;
use tonic::transport::Channel;

use super::*;
use crate::{
    Sites,
    call::{Replying, erased, typed},
    fakes,
    forward::REPLICATE_VIOLATION,
    grpc::access_tests::{BOOKS, world},
};

/// Makes the call `name`, with another handler, which answers with a text.
async fn drive(
    proxy: &Proxy,
    caller: &Caller,
    name: &str,
    handler: Handler,
    request: impl Message,
) -> Result<String, Failure> {
    let call = Call {
        handler,
        ..*grpc::find(name).unwrap()
    };
    let driver = Driver {
        proxy,
        call: &call,
        caller,
        headers: &HeaderMap::new(),
    };
    let message = Bytes::from(request.encode_to_vec());
    let request = (call.decode)(message.clone()).unwrap();
    let collection = NamedCollection::of(driver, &*request);
    let answered = driver.answer(request, message, collection).await?;
    let mut bytes = Vec::new();
    answered.reply.message.append_to(&mut bytes);
    Ok(String::decode(&*bytes).unwrap())
}

fn ready(answer: Result<String, Failure>) -> Replying<'static> {
    erased::<String>(future::ready(answer))
}

/// Other sites, which these tests never call.
struct Uncalled;

#[async_trait]
impl Sites for Uncalled {
    fn address(&self) -> &str {
        "http://site-0"
    }

    fn channel(&self, _: &str) -> Result<Channel, Failure> {
        unreachable!()
    }

    fn may_miss_failover(&self, _: ChannelId) -> bool {
        unreachable!()
    }

    async fn revision(&self) -> Result<u64, Failure> {
        unreachable!()
    }

    async fn catch_up(&self, _: &str, _: u64, _: u64) -> Result<(), Failure> {
        unreachable!()
    }

    async fn promote(&self, _: &str, _: bool) -> Result<(), Failure> {
        unreachable!()
    }
}

/// A proxy of the first of two sites.
async fn proxy(phase: Phase, primary: u32) -> Proxy {
    let (proxy, _) = fakes::proxy().await;
    set(&proxy, phase, primary).await;
    proxy.with_sites(Arc::new(Uncalled))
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

/// An insert that is answered by `handler` if it runs here.
async fn insert(proxy: &Proxy, handler: Handler) -> Result<(), Failure> {
    let request = milvus::InsertRequest {
        collection_name: "current".to_owned(),
        num_rows: 7,
        ..Default::default()
    };
    let answer = drive(proxy, &fakes::caller(""), "Insert", handler, request).await;
    answer.map(drop)
}

const DONE: Handler = Handler::Plain(|_, _, _| ready(Ok(String::new())));
const ENDLESS: Handler = Handler::Plain(|_, _, _| Box::pin(future::pending()));

#[tokio::test(start_paused = true)]
async fn a_change_is_held_until_the_switchover_is_over_or_takes_too_long() {
    let proxy = proxy(Phase::Holding, 0).await;
    let late = insert(&proxy, DONE).await.unwrap_err();
    assert_eq!(late.code, Code::Unavailable, "{late}");

    let mut held = pin!(insert(&proxy, DONE));
    assert_eq!(held.as_mut().now_or_never(), None);
    assert_eq!(proxy.changes_finished().now_or_never(), Some(()));
    set(&proxy, Phase::Active, 0).await;
    assert_eq!(held.await, Ok(()));
}

#[tokio::test]
async fn a_switchover_waits_for_the_changes_that_have_begun() {
    let proxy = proxy(Phase::Active, 0).await;
    let mut begun = Box::pin(insert(&proxy, ENDLESS));
    assert_eq!(begun.as_mut().now_or_never(), None);
    let mut finished = pin!(proxy.changes_finished());
    assert_eq!(finished.as_mut().now_or_never(), None);
    let mut later = pin!(insert(&proxy, ENDLESS));
    assert_eq!(later.as_mut().now_or_never(), None);
    drop(begun);
    assert_eq!(finished.now_or_never(), Some(()));
}

#[tokio::test(start_paused = true)]
async fn only_a_change_that_did_nothing_runs_again() {
    let proxy = proxy(Phase::Active, 0).await;
    static HAS_RUN: AtomicBool = AtomicBool::new(false);
    let handler = Handler::Plain(|_, _, request| {
        assert_eq!(typed::<milvus::InsertRequest>(request).num_rows, 7);
        let code = if HAS_RUN.swap(true, Relaxed) {
            Code::OutcomeUnknown
        } else {
            Code::NotPrimary
        };
        ready(Err(Failure::new(code, "no")))
    });
    let failing = insert(&proxy, handler);
    assert_eq!(failing.await.unwrap_err().code, Code::OutcomeUnknown);
}

#[tokio::test]
async fn a_site_that_does_not_forward_tells_pymilvus_to_look_for_the_primary() {
    let mut standby = proxy(Phase::Active, 1).await;
    standby.options.forward_writes = false;
    let refused = insert(&standby, DONE).await.unwrap_err().message;
    assert!(
        refused.contains("send Insert to http://site-1"),
        "{refused}"
    );
    assert!(refused.contains(REPLICATE_VIOLATION), "{refused}");

    let fenced = proxy(Phase::Fenced, 0).await;
    let refused = insert(&fenced, DONE).await.unwrap_err().message;
    assert!(refused.contains(REPLICATE_VIOLATION), "{refused}");
}

/// Points the alias `current` at [`BOOKS`], and creates its `successor`.
async fn prepare_move(proxy: &Proxy) {
    fakes::collection(proxy, "successor").await;
    let created = proxy.catalog.create_alias("default", "current", BOOKS);
    created.await.unwrap();
}

/// Moves the alias `current` to `successor`. Answers with the name of its collection, but on [`BOOKS`]
/// fails with the code, if there is one.
fn moving(proxy: &Proxy, meta: Arc<CollectionMeta>, code: Option<Code>) -> Replying<'_> {
    erased::<String>(async move {
        let moved = proxy.catalog.alter_alias("default", "current", "successor");
        moved.await?;
        match code.filter(|_| meta.name == BOOKS) {
            Some(code) => Err(Failure::new(code, "no")),
            None => Ok(meta.name.clone()),
        }
    })
}

#[tokio::test]
async fn a_read_follows_its_name_only_to_a_collection_that_its_caller_may_read() {
    for (user, expect) in [
        ("root", Ok("successor")),
        ("reader", Err(Code::Unavailable)),
    ] {
        let (proxy, keys) = world().await;
        prepare_move(&proxy).await;
        let login = STANDARD.encode(&keys[user]).parse().unwrap();
        let headers = HeaderMap::from_iter([(AUTHORIZATION, login)]);
        let extensions = Extensions::new();
        let caller = proxy.admission.caller("Query", &headers, &extensions);
        let request = milvus::QueryRequest {
            collection_name: "current".to_owned(),
            ..Default::default()
        };
        let handler = Handler::Read(|proxy, _, _, meta, _| moving(proxy, meta, None));
        let answer = drive(&proxy, &caller.await.unwrap(), "Query", handler, request).await;
        assert_eq!(answer.as_deref().map_err(|it| it.code), expect, "{user}");
    }
}

#[tokio::test]
async fn a_write_follows_its_name_only_if_nothing_was_stored() {
    async fn check(handler: call::WriteHandler, expect: Result<&str, Code>) {
        let (proxy, _) = fakes::proxy_of("proxy-1").await;
        fakes::collection(&proxy, BOOKS).await;
        prepare_move(&proxy).await;
        let request = milvus::InsertRequest {
            collection_name: "current".to_owned(),
            ..Default::default()
        };
        let handler = Handler::Write(handler);
        let answer = drive(&proxy, &fakes::caller(""), "Insert", handler, request).await;
        assert_eq!(answer.as_deref().map_err(|it| it.code), expect);
    }
    check(|proxy, _, _, meta| moving(proxy, meta, None), Ok(BOOKS)).await;
    check(
        |proxy, _, _, meta| moving(proxy, meta, Some(Code::CollectionNotFound)),
        Ok("successor"),
    )
    .await;
    check(
        |proxy, _, _, meta| moving(proxy, meta, Some(Code::OutcomeUnknown)),
        Err(Code::OutcomeUnknown),
    )
    .await;
    // Only the owner knows that the name has moved.
    check(
        |_, _, _, _| ready(Err(Failure::new(Code::CollectionNotFound, "no"))),
        Err(Code::Unavailable),
    )
    .await;
}
