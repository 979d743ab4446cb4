//! Reads that share a point, and those that must not.

use holdfast_node_api::read::READ_LEASE;

use super::*;

const MS: Duration = Duration::from_millis(1);
const ANY: Guarantee = Guarantee::ANY;

/// Owners at timestamp 5, whose answers take 4 ms.
async fn world() -> World {
    let world = World::new().await;
    for node in [&world.a, &world.b] {
        let mut state = node.state.lock();
        state.applied = 5;
        state.points_in = Some(MS * 4);
        state.refuses_closing = true;
    }
    world
}

async fn read(world: &World, guarantee: Guarantee) -> Result<u64, Code> {
    let point = world.routes.shared_point(world.collection, guarantee).await;
    point
        .map(|point| point.ts.0)
        .map_err(|failure| failure.code)
}

#[tokio::test(start_paused = true)]
async fn reads_share_a_point_and_see_other_writes_within_200_ms() {
    let world = world().await;
    for elapsed in 0..1_000 {
        // Another proxy writes once a millisecond.
        world.a.state.lock().applied = 1_000 + elapsed;
        assert!(read(&world, ANY).await.unwrap() > 800 + elapsed);
        advance_clock(MS).await;
    }
    assert!(world.a.state.lock().points.len() <= 8);
    world.a.state.lock().applied = 5_000;
    advance_clock(MS * 200).await;
    assert_eq!(read(&world, ANY).await, Ok(5_000));
    let session = Guarantee::AtLeast(Timestamp(5_001));
    assert_eq!(read(&world, session).await, Ok(5_001));
}

#[tokio::test(start_paused = true)]
async fn a_point_that_was_requested_before_an_own_write_is_not_used_after_it() {
    let world = world().await;
    let after_write = async {
        advance_clock(MS).await;
        world.routes.write(world.write(0, None)).await.unwrap();
        read(&world, ANY).await
    };
    assert_eq!(tokio::join!(read(&world, ANY), after_write), (Ok(5), Ok(6)));
    assert_eq!(read(&world, ANY).await, Ok(6));
}

#[tokio::test(start_paused = true)]
async fn strong_reads_share_only_a_request_that_is_sent_after_they_began() {
    let world = world().await;
    assert_eq!(read(&world, ANY).await, Ok(5));
    let later = async {
        advance_clock(MS).await;
        world.a.state.lock().applied = 6;
        join_all((0..20).map(|_| read(&world, Guarantee::Strong))).await
    };
    let both = tokio::join!(read(&world, Guarantee::Strong), later);
    assert_eq!(both, (Ok(5), vec![Ok(6); 20]));
    assert_eq!(
        world.a.state.lock().points,
        [ANY, Guarantee::Strong, Guarantee::Strong]
    );
    assert_eq!(read(&world, ANY).await, Ok(6));
}

#[tokio::test(start_paused = true)]
async fn a_bounded_read_sees_every_write_while_the_owners_answer() {
    let world = world().await;
    let time = Timestamp::from_unix_ms(NOW_MS - 5_000);
    let bounded = Guarantee::AtLeast(time);
    for write in 1..=10 {
        // Another proxy writes.
        world.a.state.lock().applied = time.0 + write;
        let reads = join_all((0..20).map(|_| read(&world, bounded))).await;
        assert_eq!(reads, vec![Ok(time.0 + write); 20]);
    }
    // Only the first request makes the owner ask the log-nodes. In each round, the first read sends a
    // request, and the others share the next.
    let asked = world.a.state.lock().points.clone();
    assert_eq!(asked[0], bounded);
    assert_eq!(asked[1..], [Guarantee::LEASED; 20]);
    for node in [&world.a, &world.b] {
        node.state.lock().is_dead = true;
    }
    for _ in 0..2 {
        assert_eq!(read(&world, bounded).await, Ok(time.0 + 10));
    }
}

#[tokio::test(start_paused = true)]
async fn bounded_reads_reuse_a_point_only_while_all_owners_have_leased_it() {
    let time = Timestamp::from_unix_ms(NOW_MS - 5_000);
    let bounded = Guarantee::AtLeast(time);
    for all_grant in [true, false] {
        let world = world().await;
        world.a.state.lock().grants_leases = true;
        world.b.state.lock().grants_leases = all_grant;
        read(&world, bounded).await.unwrap();
        // The second read waits for the request of the first, which takes 4 ms of the lease.
        let later = async {
            advance_clock(MS).await;
            read(&world, bounded).await
        };
        let (first, second) = tokio::join!(read(&world, bounded), later);
        assert_eq!(
            [first, second, read(&world, bounded).await],
            [Ok(time.0); 3]
        );
        let requests = world.a.state.lock().points.len();
        assert_eq!(requests, if all_grant { 2 } else { 4 });

        advance_clock(READ_LEASE.saturating_sub(MS * 4)).await;
        world.a.state.lock().applied = time.0 + 1;
        assert_eq!(read(&world, bounded).await, Ok(time.0 + 1));
    }
}

#[tokio::test(start_paused = true)]
async fn without_stream_nodes_the_last_point_serves_the_levels_that_allow_it() {
    let world = world().await;
    let time = Timestamp::from_unix_ms(NOW_MS - 5_000);
    assert_eq!(read(&world, Guarantee::AtLeast(time)).await, Ok(time.0));
    for node in [&world.a, &world.b] {
        node.state.lock().is_dead = true;
    }
    advance_clock(MS * 200).await;
    assert_eq!(read(&world, Guarantee::AtLeast(time)).await, Ok(time.0));
    let later = Guarantee::AtLeast(Timestamp::from_unix_ms(NOW_MS));
    for guarantee in [later, Guarantee::Strong, Guarantee::AtLeast(time)] {
        assert_eq!(read(&world, guarantee).await, Err(Code::Unavailable));
    }
    assert_eq!(read(&world, ANY).await, Ok(time.0));
}
