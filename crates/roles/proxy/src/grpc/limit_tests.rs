//! Rates and quotas under a clock that the tests move.

use std::{sync::Arc, time::Duration};

use holdfast_admission::limits::LimitOptions;
use holdfast_members::{Member, MemberRole, Members};
use holdfast_meta::{CollectionMeta, limits::Limit};
use holdfast_node_api::coordinator::StoredSegment;
use holdfast_proto::milvus::milvus::DeleteRequest;
use holdfast_runtime::ManualClock;
use holdfast_types::{Code, Failure};
use tokio::sync::watch;

use crate::{
    Proxy,
    fakes::{self, FakeComponents},
};

const MIB: f64 = (1 << 20) as f64;
const SECOND: Duration = Duration::from_secs(1);

struct World {
    proxy: Proxy,
    parts: FakeComponents,
    clock: ManualClock,
    members: watch::Sender<Arc<[Member]>>,
    /// Two collections of one database.
    a: CollectionMeta,
    b: CollectionMeta,
}

async fn world(change: impl FnOnce(&mut LimitOptions)) -> World {
    let (mut proxy, parts) = fakes::proxy().await;
    let clock = ManualClock::new(fakes::NOW_MS);
    proxy.clock = Arc::new(clock.clone());
    let mut options = LimitOptions::default();
    change(&mut options);
    let (members, list) = watch::channel::<Arc<[Member]>>(Arc::new([]));
    let a = CollectionMeta::clone(&*fakes::collection(&proxy, "a").await);
    let b = CollectionMeta::clone(&*fakes::collection(&proxy, "b").await);
    // A write then waits for its measurement however slow the machine is.
    tokio::time::pause();
    World {
        proxy: proxy.with_limits(options.into(), Members::from_watch(list)),
        parts,
        clock,
        members,
        a,
        b,
    }
}

impl World {
    /// How many of a thousand queries at once are admitted.
    fn queries(&self, collection: &CollectionMeta) -> usize {
        let admitted = |_: &u32| {
            self.proxy
                .admission
                .limiter
                .admit_read(collection, Limit::Query, 1)
                .is_ok()
        };
        (0..1_000).filter(admitted).count()
    }

    /// A request of a little more than one MiB.
    async fn write(&self, collection: &CollectionMeta, limit: Limit) -> Result<(), Code> {
        let request = DeleteRequest {
            expr: " ".repeat(1 << 20),
            ..DeleteRequest::default()
        };
        let admitted = self
            .proxy
            .admission
            .limiter
            .admit_write(collection, limit, "", &request)
            .await;
        admitted.map_err(|failure| failure.code)
    }

    /// Gives `a` a flushed segment of this size.
    fn store(&self, mebibytes: u64) {
        self.parts.script().stored = vec![StoredSegment {
            partition: self.a.partitions[0].id.0,
            bytes: mebibytes << 20,
            ..StoredSegment::default()
        }];
    }
}

fn set(collection: &mut CollectionMeta, key: &str, value: &str) {
    let properties = &mut collection.properties;
    properties.insert(key.to_owned(), value.to_owned());
}

fn member(role: MemberRole) -> Member {
    Member {
        node: "node".into(),
        incarnation: 0,
        zone: "".into(),
        roles: vec![role],
        address: "".into(),
        public_address: "".into(),
        http_address: "".into(),
        weight: 1.0,
        leaving: false,
        connectivity: None,
        version: "".into(),
        memory_budget: 0,
        format_level: holdfast_meta::FormatLevel::NEWEST.number(),
    }
}

#[tokio::test]
async fn a_rate_holds_on_average_and_saves_up_one_second() {
    let mut world = world(|options| options.collection.query_qps = 10.0).await;
    assert_eq!(world.queries(&world.a), 11, "the last one makes a debt");
    world.clock.advance(SECOND);
    assert_eq!(world.queries(&world.a), 10);
    world.clock.advance(60 * SECOND);
    assert_eq!(world.queries(&world.a), 11);

    set(&mut world.b, Limit::Query.of_collection(), "100");
    assert_eq!(world.queries(&world.b), 101);
    set(&mut world.b, Limit::Query.of_collection(), "-1");
    world.clock.advance(60 * SECOND);
    assert_eq!(world.queries(&world.b), 11, "the default again");
}

#[tokio::test]
async fn what_a_collection_refuses_costs_its_database_nothing() {
    let mut world = world(|options| options.database.query_qps = 50.0).await;
    set(&mut world.a, Limit::Query.of_collection(), "10");
    assert_eq!(world.queries(&world.a), 11);
    assert_eq!(world.queries(&world.b), 40);
}

#[tokio::test]
async fn the_live_proxies_share_a_rate() {
    let world = world(|options| options.collection.query_qps = 40.0).await;
    for (proxies, admitted) in [(4, 11), (2, 21)] {
        let mut members = vec![member(MemberRole::Proxy); proxies];
        members.push(member(MemberRole::QueryNode));
        world.members.send_replace(members.into());
        world.clock.advance(60 * SECOND);
        assert_eq!(world.queries(&world.a), admitted);
    }
}

#[tokio::test]
async fn a_large_write_passes_and_later_ones_pay_for_it() {
    let mut world = world(|options| options.collection.insert_mb = 0.1).await;
    assert_eq!(world.write(&world.a, Limit::Upsert).await, Ok(()));
    world.clock.advance(8 * SECOND);
    let refused = Err(Code::RateLimited);
    assert_eq!(world.write(&world.a, Limit::Insert).await, refused);
    assert_eq!(world.write(&world.a, Limit::Delete).await, Ok(()));
    world.clock.advance(2 * SECOND);
    assert_eq!(world.write(&world.a, Limit::Insert).await, Ok(()));

    set(&mut world.b, Limit::Upsert.of_collection(), "0");
    let for_good = Err(Code::QuotaExceeded);
    assert_eq!(world.write(&world.b, Limit::Upsert).await, for_good);
    assert_eq!(world.write(&world.b, Limit::Insert).await, Ok(()));
}

#[tokio::test]
async fn an_import_waits_for_its_rate() {
    let world = world(|options| options.database.bulk_load_mb = 1.0).await;
    let piece = async || {
        world
            .proxy
            .admission
            .limiter
            .admit_import(&world.a, "", 3.0 * MIB)
            .await
    };
    assert_eq!((piece().await, piece().await), (Ok(true), Ok(false)));
    world.clock.advance(2 * SECOND);
    assert_eq!(piece().await, Ok(true));
}

#[tokio::test]
async fn a_full_database_takes_only_deletes_and_outlasts_an_outage() {
    let world = world(|options| options.database.disk_mb = 5.0).await;
    let full = Err(Code::QuotaExceeded);
    world.store(4);
    assert_eq!(world.write(&world.b, Limit::Insert).await, Ok(()));
    world.store(5);
    world.clock.advance(SECOND);
    assert_eq!(world.write(&world.b, Limit::Insert).await, full);
    assert_eq!(world.write(&world.a, Limit::Delete).await, Ok(()));

    world.store(0);
    world.parts.script().failure = Some(Failure::new(Code::Unavailable, "down"));
    world.clock.advance(SECOND);
    assert_eq!(world.write(&world.b, Limit::Upsert).await, full);
    world.parts.script().failure = None;
    world.clock.advance(SECOND);
    assert_eq!(world.write(&world.b, Limit::Upsert).await, Ok(()));
}
