//! Reads that go to standbys, and those that must not.

use holdfast_segment::QuerySpec;

use super::*;

/// `a` owns all channels, and `b` is their standby. Both have applied a record of a minute ago.
async fn world() -> World {
    let world = World::new().await;
    world.set_owned(&[0, 1, 2], &[]);
    world.set_claims(&["a", "a", "a"]);
    for node in [&world.a, &world.b] {
        node.state.lock().last_record = Some(record(7, 60));
    }
    world
}

fn ago(seconds: u64) -> Timestamp {
    Timestamp::from_unix_ms(NOW_MS - seconds * 1_000)
}

fn record(lsn: u64, seconds_ago: u64) -> ChannelPoint {
    ChannelPoint {
        lsn: Lsn(lsn),
        ts: ago(seconds_ago),
    }
}

async fn count(world: &World) -> Result<u64, Failure> {
    let query = NodeQuery {
        view: world.search().view,
        segment_filter: SegmentFilter::default(),
        spec: Arc::new(QuerySpec {
            filter: None,
            keys: None,
            fields: Vec::new(),
            limit: None,
            after: None,
            at: Timestamp(1),
            ttl_before: None,
            one_per_namespace: false,
        }),
        bytes_max: None,
    };
    world.routes.count(query).await
}

/// The timestamp of a read of these shards, or why there is none.
async fn point(world: &World, only: &[u32], guarantee: Guarantee) -> Result<Timestamp, Code> {
    let shards = Shards {
        collection: world.collection,
        only: Some(only.into()),
    };
    let point = world.routes.read_point(shards, guarantee).await;
    point.map(|point| point.ts).map_err(|failure| failure.code)
}

#[tokio::test(start_paused = true)]
async fn a_standby_gets_reads_only_while_the_owner_is_busier() {
    let world = world().await;
    for node in [&world.a, &world.b] {
        node.state.lock().counts_in = Duration::from_millis(5);
    }
    for _ in 0..2 {
        assert_eq!(count(&world).await, Ok(3));
    }
    assert!(world.b.state.lock().counts.is_empty());
    let at_once = || join_all((0..6).map(|_| count(&world)));
    assert!(at_once().await.iter().all(|rows| *rows == Ok(3)));
    assert_eq!(world.a.state.lock().counts, [false; 5]);
    assert_eq!(world.b.state.lock().counts, [true; 3]);
    world.b.state.lock().is_dead = true;
    assert!(at_once().await.iter().all(|rows| *rows == Ok(3)));
}

#[tokio::test(start_paused = true)]
async fn a_read_continues_at_the_standby_when_the_owner_has_died() {
    let world = world().await;
    world.a.state.lock().is_dead = true;
    assert_eq!(count(&world).await, Ok(3));
    assert_eq!(world.b.state.lock().counts, [true]);
}

#[tokio::test(start_paused = true)]
async fn a_standby_supplies_a_point_only_if_it_satisfies_the_guarantee() {
    let world = world().await;
    world.a.state.lock().is_dead = true;
    for (guarantee, expected) in [
        (Guarantee::AtLeast(Timestamp(1)), Ok(ago(60))),
        (Guarantee::AtLeast(ago(60)), Ok(ago(60))),
        (Guarantee::AtLeast(ago(59)), Err(Code::Unavailable)),
        (Guarantee::Exactly(ago(61)), Err(Code::Unavailable)),
        (Guarantee::Strong, Err(Code::Unavailable)),
    ] {
        assert_eq!(
            point(&world, &[0], guarantee).await,
            expected,
            "{guarantee:?}"
        );
    }
    // The other channels may have much later writes.
    let any = point(&world, &[0, 1], Guarantee::AtLeast(Timestamp(1)));
    assert_eq!(any.await, Err(Code::Unavailable));
}

#[tokio::test(start_paused = true)]
async fn bounded_reads_of_idle_channels_continue_with_what_the_owner_has_confirmed() {
    let world = world().await;
    let bounded = || point(&world, &[0, 1, 2], Guarantee::AtLeast(ago(5)));
    assert_eq!(bounded().await, Ok(ago(60)));
    advance_clock(Duration::from_millis(1)).await;
    world.a.state.lock().is_dead = true;
    assert_eq!(bounded().await, Ok(ago(1)));
    world.b.state.lock().last_record = Some(record(6, 61));
    assert_eq!(bounded().await, Err(Code::Unavailable));
}

/// The read point would be that of the slower channel, and could hide rows of any age.
#[tokio::test(start_paused = true)]
async fn a_standby_supplies_no_point_if_one_channel_is_ahead_of_the_clock() {
    let world = world().await;
    world.a.state.lock().is_dead = true;
    world.b.state.lock().last_record = Some(record(8, 1));
    for (ahead_ms, expected) in [(0, Ok(ago(1))), (3_600_000, Err(Code::Unavailable))] {
        let last = ChannelPoint {
            lsn: Lsn(9),
            ts: Timestamp::from_unix_ms(NOW_MS + ahead_ms),
        };
        world.b.state.lock().applied_points.insert(1, last);
        let bounded = point(&world, &[0, 1], Guarantee::AtLeast(ago(5))).await;
        assert_eq!(bounded, expected, "{ahead_ms} ms ahead");
    }
}

#[tokio::test(start_paused = true)]
async fn a_standby_that_lacks_a_write_of_this_router_supplies_no_point() {
    let world = world().await;
    world.a.state.lock().applied = ago(30).0;
    let written = world.routes.write(world.write(0, None)).await.unwrap().ts;
    world.a.state.lock().is_dead = true;
    let any = || point(&world, &[0], Guarantee::AtLeast(Timestamp(1)));
    assert_eq!(any().await, Err(Code::Unavailable));
    world.b.state.lock().last_record = Some(ChannelPoint {
        lsn: Lsn(8),
        ts: written,
    });
    assert_eq!(any().await, Ok(written));
}

#[tokio::test(start_paused = true)]
async fn a_standby_answers_until_its_take_over_is_complete() {
    let world = world().await;
    world.a.state.lock().is_dead = true;
    world.b.state.lock().is_taking_over = true;
    world.set_claims(&["b", "a", "a"]);
    for shard in 0..3 {
        let any = point(&world, &[shard], Guarantee::AtLeast(Timestamp(1))).await;
        assert_eq!(any, Ok(ago(60)));
    }
    assert_eq!(count(&world).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn the_point_of_one_channel_hides_no_write_of_this_router_to_another() {
    let world = world().await;
    world.a.state.lock().applied = ago(1).0;
    let ts = world.routes.write(world.write(0, None)).await.unwrap().ts;
    world.a.state.lock().is_dead = true;
    let written = ChannelPoint { lsn: Lsn(8), ts };
    world.b.state.lock().applied_points = [(0, written), (1, record(8, 2))].into();
    let any = point(&world, &[0, 1], Guarantee::AtLeast(Timestamp(1)));
    assert_eq!(any.await, Err(Code::Unavailable));
}
